"""The messages of accepted payments are found by when their money moved, for ever."""

import msgspec
import pytest

from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.payments.instant import archive as archives
from ropewalk.systems.payments.instant.archive import Archive
from ropewalk.systems.payments.iso20022.model import Agent, CreditTransfer, Party
from ropewalk.systems.payments.iso20022.money import Amount

PIECE = 3


def transfer(number: int) -> CreditTransfer:
    """A message as it is decoded: with lists for what comes several times."""
    given = CreditTransfer(
        message_id=f"M{number}",
        created="2026-11-25T10:15:00Z",
        uetr=f"00000000-0000-4000-8000-{number:012}",
        end_to_end_id=f"INVOICE {number}",
        amount=Amount("USD", 1),
        debtor=Party("ADA"),
        debtor_agent=Agent("991000122"),
        creditor=Party("BOB"),
        creditor_agent=Agent("992000231"),
        remittance=["ROPE"],
    )
    return msgspec.convert(msgspec.to_builtins(given), CreditTransfer)


@pytest.fixture(autouse=True)
def _small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archives, "ARCHIVE_PIECE", PIECE)


def filled(shelf: MemorySegmentStore, count: int) -> Archive:
    """An archive of payments that each moved money at two timestamps: 10 and 11, 20 and 21, …"""
    archive = Archive(shelf)
    for number in range(1, count + 1):
        archive.add(transfer(number), end_ns=10 * number + 1)
    return archive


@pytest.mark.parametrize("count", [1, PIECE, 2 * PIECE + 1])
def test_each_payment_is_found_by_any_time_at_which_it_moved_money(count: int) -> None:
    shelf = MemorySegmentStore()
    archive = filled(shelf, count)
    restarted = Archive(shelf)
    restarted.load({"archive": archive.save()}, "archive")
    assert len(restarted.blobs()) == count // PIECE
    for each in (archive, restarted):
        for number in reversed(range(1, count + 1)):
            for moved_ns in (10 * number, 10 * number + 1):
                assert each.find(transfer(number).uetr, moved_ns=moved_ns) == transfer(number)


def test_money_that_moved_for_something_else_leads_to_no_payment() -> None:
    archive = filled(MemorySegmentStore(), PIECE + 1)
    assert archive.find(transfer(2).uetr, moved_ns=10) is None
    assert archive.find(transfer(2).uetr, moved_ns=99) is None


def test_a_snapshot_without_an_archive_begins_an_empty_one() -> None:
    archive = filled(MemorySegmentStore(), 1)
    archive.load({}, "archive")
    assert archive.find(transfer(1).uetr, moved_ns=10) is None


def test_a_closed_archive_keeps_nothing() -> None:
    archive = Archive(MemorySegmentStore())
    archive.is_open = False
    archive.add(transfer(1), end_ns=11)
    assert archive.find(transfer(1).uetr, moved_ns=11) is None
