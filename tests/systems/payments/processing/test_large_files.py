"""Large ACH files, and many small ones, are processed in short steps, with the results of the earlier rules."""

import lzma
from functools import cache
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ropewalk.core import checksum
from ropewalk.storage.local.files import FileSegmentStore
from ropewalk.systems.payments.ach import samples
from ropewalk.systems.payments.ach.builder import returned
from ropewalk.systems.payments.ach.reader import Validator, write
from ropewalk.systems.payments.machine import PaymentsMachine
from ropewalk.systems.payments.processing import messages
from ropewalk.systems.payments.processing.deliveries import Piece
from ropewalk.systems.payments.processing.file_contents import FileContents
from ropewalk.systems.payments.processing.limits import FILES_STEP, PART_BYTES_MAX, USUAL_STEPS, Steps
from ropewalk.systems.payments.processing.messages import FileAccepted, SendPart, SubmitFile
from ropewalk.systems.payments.rule_versions import ACH_STEPS_ARE_SHORT
from tests.systems.payments.processing.branches import Branches
from tests.systems.payments.processing.town import CAPSTAN, HARBOR, MEADOW, Town, batch_of, file_of, sweep, unneeded

ENTRIES = 35_000
PART_LINES = PART_BYTES_MAX // 95 + 1
SHORT = Steps(entries=16, answers=8, archived_bytes=100)
EARLIER = ACH_STEPS_ARE_SHORT - 1


@cache
def large() -> bytes:
    return write(samples.bulk(ENTRIES))


def upload(content: bytes, **options: Any) -> list[Any]:
    name, starts = checksum(content), range(0, len(content), PART_BYTES_MAX)
    parts = [SendPart(name, part, content[start : start + PART_BYTES_MAX]) for part, start in enumerate(starts)]
    return [*parts, SubmitFile(upload=name, parts=len(parts), **options)]


def opened(town: Any) -> Any:
    """Open banks with their own books, and CAPSTAN, which has no accounts and so returns everything."""
    for bank in sorted({HARBOR, MEADOW, CAPSTAN, *(each.routing_number for each in samples.INSTITUTIONS)}):
        town.do(messages.OpenInstitution(bank, "BANK", own_books=bank != CAPSTAN))
    return town


def send(town: Any, commands: list[Any]) -> Any:
    return [town.do(each) for each in commands][-1]


def restart(town: Town, steps: Steps = USUAL_STEPS) -> None:
    sweep(town.shelf, unneeded(town.shelf, town.machine))
    parts, town.machine = town.machine.save().parts, PaymentsMachine(town.shelf, steps=steps)
    town.machine.load(parts)


@pytest.fixture
def validated(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The number of records in each slice that is validated."""
    counts, advance = [], Validator.advance
    large()

    def counted(self: Validator, rows: Any, stop: int | None = None) -> Any:
        counts.append((stop or len(rows)) - self.lines)
        return advance(self, rows, stop)

    monkeypatch.setattr(Validator, "advance", counted)
    return counts


def test_the_last_command_reads_only_the_end_and_no_draft_is_left(tmp_path: Path, validated: list[int]) -> None:
    town = Town()
    town.machine = PaymentsMachine(FileSegmentStore(tmp_path))
    *parts, submit = upload(large())
    send(opened(town), parts)
    assert len(town.machine.processing.state.files) == 0
    validated.clear()
    assert town.do(submit).entries == ENTRIES
    assert 0 < sum(validated) < PART_LINES
    assert {each.suffix for each in tmp_path.iterdir()} == {".blob"}


def test_restarts_and_disorder_among_the_parts_change_nothing() -> None:
    *parts, submit = upload(large())
    wrong = msgspec.structs.replace(parts[1], content=parts[2].content)
    commands = [parts[0], wrong, parts[3], submit, parts[2], submit, parts[1], parts[0], submit]
    outcomes = []
    for restarts in ((), (2,), range(len(commands))):
        town, replies = opened(Town()), []
        for number, command in enumerate(commands):
            if number in restarts:
                restart(town)
            replies.append(town.do(command))
        outcomes.append((replies, town.machine.digest(), contents(town)))
    assert outcomes[0] == outcomes[1] == outcomes[2]
    earlier = opened(Town())
    earlier.version = EARLIER
    assert ([earlier.do(each) for each in commands], contents(earlier)) == (replies, contents(town))
    assert isinstance(replies[-1], FileAccepted)


def contents(town: Town) -> list[bytes]:
    return [checksum(town.shelf.get(name)) for name in town.machine.processing.state.files.blobs()]


def test_a_wrong_cent_near_the_end_refuses_the_whole_file() -> None:
    content, town = bytearray(large()), opened(Town())
    content[content.rindex(b"\n6") + 39] ^= 1
    refused = send(town, upload(bytes(content)))
    assert [each.record for each in refused.errors] == ["batch_control", "file_control"]
    assert (len(town.machine.processing.state.files), town.machine.save().blobs) == (0, [])


@pytest.mark.parametrize("restarts", [False, True])
def test_a_held_file_is_released_without_reading_it_then(validated: list[int], restarts: bool) -> None:
    town = opened(Town())
    send(town, upload(large()))
    held = send(town, upload(large()[:33] + b"9" + large()[34:], holds_repeats=True)).held
    if restarts:
        restart(town)
        for _ in upload(large()):
            town.batch([])
    validated.clear()
    assert town.do(messages.DecideHeld(held, True, "ADA")).entries == ENTRIES
    assert sum(validated) < PART_LINES


def test_a_large_file_that_was_deleted_is_not_paid_again() -> None:
    town = opened(Town(retention_days=90))
    send(town, upload(large()))
    town.at("2027-06-01 09:00")
    assert send(town, upload(large().replace(b"\n", b"\r\n"))).reason == "expired"


def test_each_shard_reads_a_file_for_two_once(validated: list[int]) -> None:
    town = opened(Branches(4, seed=1))
    content = file_of(payroll(HARBOR, 12_000), payroll(MEADOW, 3))
    home = town._shard(HARBOR)
    validated.clear()
    for command in upload(content):
        town._told(home, command)
    town.settle()
    accepted = messages.decode_reply(town._read(home, messages.GetSubmission(checksum(content))))
    stored = [each.machine.processing.state.files for each in town.shards]
    assert sorted(files[0].entries.size for files in stored if len(files)) == [3, 12_000]
    assert (accepted.entries, sum(validated)) == (12_003, 2 * content.count(b"\n"))


def payroll(sender: str, entries: int) -> Any:
    batch = batch_of("PPD", odfi=sender, first_sequence=4_090)
    for row in range(entries):
        receiver = (MEADOW, CAPSTAN, HARBOR)[row % 3]
        batch.add(transaction_code=22, routing_number=receiver, account="1", amount_cents=5, individual_name="A")
    return batch


def two_windows(rules: int) -> Town:
    """Queue a window of two payrolls, and one of returns."""
    town, returns = Town(steps=SHORT), batch_of("PPD", odfi=MEADOW)
    town.version = rules
    opened(town)
    for row in range(0, 30, 3):
        addenda = [returned("R03", trace=int(HARBOR[:8]) * 10**7 + 4_090 + row, rdfi=int(MEADOW[:8]))]
        returns.add(
            transaction_code=21,
            routing_number=HARBOR,
            account="1",
            amount_cents=5,
            individual_name="A",
            addenda=addenda,
        )
    window = messages.RunWindow(4 * 10**18)
    files = [SubmitFile(file_of(payroll(bank, 30), origin=bank)) for bank in (HARBOR, MEADOW)]
    send(town, [*files, window, SubmitFile(file_of(returns, modifier="R")), window])
    return town


def delivery(town: Town, window: int, bank: str) -> bytes:
    pieces = msgspec.msgpack.decode(town.ask(messages.ListPieces(window, bank)), type=list[Piece])
    return msgspec.msgpack.decode(town.ask(messages.GetPieces(window, [each.key for each in pieces], 1)))


def outputs(town: Town, window: int) -> list[bytes]:
    queries = [messages.GetReturnFile(0, HARBOR), messages.ListReturnFiles(0), messages.ListEntries(1)]
    return [*(delivery(town, window, bank) for bank in (HARBOR, MEADOW)), *map(town.ask, queries)]


def test_with_a_restart_after_each_step_banks_get_the_bytes_of_the_earlier_rules() -> None:
    earlier, town, parts = two_windows(EARLIER), two_windows(ACH_STEPS_ARE_SHORT), set()
    earlier.settle()
    expected = [outputs(earlier, window) for window in (0, 1)]
    while town.wakes_at_ns is not None:
        town.batch([])
        restart(town, SHORT)
        parts |= {*town.machine.save().parts}
        if closed := town.machine.processing.state.windows.closed:
            assert outputs(town, closed - 1) == expected[closed - 1]
    assert parts - {*town.machine.save().parts} == {"ach.slice", "ach.buffered"}
    assert delivery(town, 1, HARBOR).count(b"\n799R03") == 10


def test_stored_snapshots_from_the_middle_of_a_window_go_on() -> None:
    """The sample has two snapshots of `two_windows`: within a slice, and just after the first window has closed."""
    *snapshots, expected = msgspec.msgpack.decode(
        lzma.decompress((Path(__file__).parent / "stored/rules-11.xz").read_bytes())
    )
    for parts in snapshots:
        town = Town(steps=SHORT)
        town.machine.load(parts)
        town.batch([])
        town.settle()
        assert [outputs(town, window) for window in (0, 1)] == expected


def test_small_files_are_archived_in_steps_and_no_download_loads_them(monkeypatch: pytest.MonkeyPatch) -> None:
    town, content, count = opened(Town()), file_of(payroll(HARBOR, 1)), FILES_STEP + 2
    files = [SubmitFile(content[:29] + b"%02d%02d" % divmod(each, 60) + content[33:]) for each in range(count)]
    town.batch([messages.encode_command(each) for each in [*files, messages.RunWindow()]])
    state = town.machine.processing.state
    while not state.windows.closed:
        town.batch([])
    assert len(state.files.unsettled) == 2
    restart(town)
    town.settle()
    assert not town.machine.processing.state.files.unsettled
    monkeypatch.delattr(FileContents, "get")
    assert delivery(town, 0, MEADOW).count(b"\n6") == count
