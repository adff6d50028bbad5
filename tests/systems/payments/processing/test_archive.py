"""Settled ACH files leave memory, stay usable, open from stored snapshots, and are deleted after their period."""

import lzma
from pathlib import Path

import msgspec
import pytest

from ropewalk.core import StoreSizes
from ropewalk.errors import Rejected
from ropewalk.systems.payments.ach.builder import returned
from ropewalk.systems.payments.processing import archive, messages
from ropewalk.systems.payments.processing.archive import Table
from ropewalk.systems.payments.service import payments_with
from tests.systems.payments.processing.billing import ORIGINAL, Billing, history
from tests.systems.payments.processing.town import HARBOR, MEADOW, Town, sweep, unneeded


def kept(billing: Billing) -> list[int]:
    return [each["file"] for each in billing.ask(messages.ListFiles())]


def test_settled_files_leave_nothing_in_memory() -> None:
    town = Town()
    billing, sizes = Billing(town), set()
    for _ in range(12):
        billing.send("CLUB", cents=1)
        saved = town.machine.processing.state.save_memory()
        sizes.add((sum(map(len, saved.parts.values())), len(saved.blobs)))
    assert len(sizes) == 1
    assert kept(billing) == list(range(12))


def test_an_entry_deep_in_a_large_file_is_returned_after_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    in_memory = Town()
    history(in_memory)
    monkeypatch.setattr(archive, "_SIZES", StoreSizes(memtable_bytes=4_096, inline_bytes=0, step_bytes=512))
    town = Town()
    billing = history(town)
    sweep(town.shelf, unneeded(town.shelf, town.machine))
    town.machine.load(town.machine.save().parts)
    assert town.machine.digest() == in_memory.machine.digest()
    addendum = returned("R03", trace=ORIGINAL["trace"] + 5_299, rdfi=ORIGINAL["rdfi"])
    billing.send("CLUB", addendum, code=26, cents=0, sender=MEADOW)
    assert [each["row"] for each in billing.ask(messages.ListEntries(4, state="returned"))] == [1_300]


@pytest.mark.parametrize("rules", [7, 8, 9])
def test_a_stored_snapshot_opens_as_its_log_replays_and_goes_on(rules: int) -> None:
    """Each sample has the parts and blobs of `history`. Release 0.3.0 wrote that of rules 7."""
    stored = lzma.decompress((Path(__file__).parent / "stored" / f"rules-{rules}.xz").read_bytes())
    (parts, blobs), town = msgspec.msgpack.decode(stored), Town()
    town.version = rules
    billing = history(town)
    digest = town.machine.digest()
    sweep(town.shelf, town.shelf.names())
    for name, content in blobs.items():
        town.shelf.put(name, content)
    town.machine.load(parts)
    assert town.machine.digest() == digest
    sweep(town.shelf, unneeded(town.shelf, town.machine))
    town.version = town.machine.version
    billing.send_return("CLUB")
    assert billing.balances() == [0, 999]
    assert b"799R03" in billing.ask(messages.GetReturnFile(2, HARBOR))


def test_the_retention_period_counts_from_the_last_return_and_leaves_only_totals() -> None:
    town = Town(retention_days=90)
    billing = history(town)
    town.at("2027-01-05 09:00")
    billing.send_return("CLUB")
    town.at("2027-02-22 09:00")
    assert kept(billing) == [0, 1, 2, 3, 4, 5]
    town.at("2027-02-23 09:00")
    assert kept(billing) == [0, 5]
    assert billing.ask(messages.ListReturnFiles(2)) == billing.ask(messages.GetPurposes([(1, 0)])) == []
    town.at("2027-05-01 09:00")
    assert {key[0] for key, _ in town.machine.processing.state.archive.items()} == {Table.WINDOWS, Table.DELETED}
    assert (town.machine.save().blobs, billing.balances()) == ([], [0, 999])


def test_with_a_retention_period_a_full_memtable_asks_for_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive, "_SIZES", StoreSizes(memtable_bytes=4_096, inline_bytes=0, step_bytes=512))
    town = Town(retention_days=90)
    history(town)
    assert town.machine.is_worth_saving
    town.machine.save()
    assert not town.machine.is_worth_saving


def test_a_deleted_file_is_not_paid_again() -> None:
    billing = Billing(Town(retention_days=90))
    billing.send("CLUB")
    billing.town.at("2027-05-01 09:00")
    reply = billing.town.do(messages.SubmitFile(billing.last.replace(b"\n", b"\r\n")))
    assert isinstance(reply, messages.Refused)
    assert reply.reason == "expired"


def test_files_are_kept_by_default_and_always_while_they_can_be_returned() -> None:
    billing = history(Town())
    billing.town.at("2036-01-01 09:00")
    billing.town.batch([])
    assert len(kept(billing)) == 5
    with pytest.raises(Rejected, match="Use 90 to"):
        payments_with(retention_days=30)
