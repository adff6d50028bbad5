"""A damaged blob is noticed when it is read and by the check after a start, and no snapshot takes it for sound."""

import asyncio
import errno
import logging
import os
from pathlib import Path

import numpy as np
import pytest

from ropewalk.core.chain import Position
from ropewalk.core.codec import checksum
from ropewalk.core.machine import Saved
from ropewalk.errors import Damaged
from ropewalk.runtime.partition.checkpoints import Checkpoints
from ropewalk.storage.local.files import FileSegmentStore, FileSnapshots
from ropewalk.storage.local.memory import MemoryLog, MemorySegmentStore
from ropewalk.storage.ports.checksums import PIECE_BYTES, sums_of
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.segment_store import Blob, Sums, open_draft
from ropewalk.storage.ports.snapshots import read_snapshot, write_snapshot
from ropewalk.systems.payments.ledger.layout import ACCOUNT, TRANSFER, ids_of, rows_of
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.ledger.statuses import TransferStatus

CONTENT = np.random.default_rng(1).bytes(3 * PIECE_BYTES + 100)


def flip(path: Path, place: int) -> None:
    content = bytearray(path.read_bytes())
    content[place] ^= 1
    path.write_bytes(content)


def kept(folder: Path, *, has_pieces: bool = True) -> Path:
    """Put a blob on a shelf, and write a snapshot that needs it; older ones have no sums of pieces."""

    async def main() -> None:
        shelf = FileSegmentStore(folder / "shelf")
        shelf.put("rows", CONTENT)
        if not has_pieces:
            shelf.open("rows").sums = Sums(await FileSegmentStore(folder / "shelf").sync("rows"))
        await write_snapshot(
            FileSnapshots(folder / "snapshots"), shelf, position=Position(1), saved=Saved({}, ["rows"])
        )

    asyncio.run(main())
    return folder / "shelf/rows.blob"


async def started(folder: Path) -> FileSegmentStore:
    """Open the shelf in what stands for a new process, and read the snapshot."""
    shelf = FileSegmentStore(folder / "shelf")
    await read_snapshot(FileSnapshots(folder / "snapshots"), shelf, Position(1))
    return shelf


def test_each_changed_bit_changes_the_sum_of_its_piece_alone() -> None:
    sums = sums_of(memoryview(CONTENT))
    assert len(sums) == 4 * 8
    for place in range(0, len(CONTENT), 997):
        changed = bytearray(CONTENT)
        changed[place] ^= 1 << place % 8
        found = sums_of(memoryview(changed))
        differ = [piece for piece in range(4) if found[8 * piece :][:8] != sums[8 * piece :][:8]]
        assert differ == [place // PIECE_BYTES]


def test_a_part_is_compared_when_it_is_first_read_and_only_that_part(tmp_path: Path) -> None:
    flip(kept(tmp_path), 2 * PIECE_BYTES + 5)
    blob = asyncio.run(started(tmp_path)).open("rows")
    blob.check(0, 2 * PIECE_BYTES)
    blob.check(3 * PIECE_BYTES)
    for _ in range(2):
        with pytest.raises(Damaged, match=r"rows\.blob is damaged\. Restore it from any backup"):
            blob.check(2 * PIECE_BYTES + 70, 2 * PIECE_BYTES + 71)


@pytest.mark.parametrize("has_pieces", [True, False])
def test_a_damaged_blob_is_not_read_as_a_whole(tmp_path: Path, *, has_pieces: bool) -> None:
    path = kept(tmp_path, has_pieces=has_pieces)
    assert bytes(asyncio.run(started(tmp_path)).get("rows")) == CONTENT
    flip(path, len(CONTENT) - 1)
    with pytest.raises(Damaged, match="is damaged"):
        asyncio.run(started(tmp_path)).get("rows")


@pytest.mark.parametrize("has_pieces", [True, False])
def test_the_check_after_a_start_finds_damage_that_nobody_reads(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, *, has_pieces: bool
) -> None:
    async def failure() -> str:
        storage = Storage(MemoryLog(), FileSnapshots(tmp_path / "snapshots"), await started(tmp_path))
        checkpoints = Checkpoints(storage, log_name="bank/0")
        await checkpoints.check_blobs()
        return str(checkpoints.failure)

    path = kept(tmp_path, has_pieces=has_pieces)
    assert asyncio.run(failure()) == "None"
    flip(path, 7)
    assert f"{path} is damaged" in asyncio.run(failure())
    assert [record.levelno for record in caplog.records] == [logging.ERROR]


def test_a_later_snapshot_does_not_take_damage_for_what_was_written(tmp_path: Path) -> None:
    async def main() -> None:
        shelf = await started(tmp_path)
        snapshots = FileSnapshots(tmp_path / "snapshots")
        await write_snapshot(snapshots, shelf, position=Position(2), saved=Saved({}, ["rows"]))
        again = FileSegmentStore(tmp_path / "shelf")
        await read_snapshot(snapshots, again, Position(2))
        with pytest.raises(Damaged):
            again.get("rows")

    flip(kept(tmp_path), 7)
    asyncio.run(main())


def test_a_blob_that_is_put_again_is_believed(tmp_path: Path) -> None:
    flip(kept(tmp_path), 7)
    shelf = asyncio.run(started(tmp_path))
    shelf.put("rows", CONTENT)
    assert bytes(shelf.get("rows")) == CONTENT


def test_a_block_that_the_disk_can_not_read_is_damage_and_no_signal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unreadable(*_: int) -> bytes:
        raise OSError(errno.EIO, "Input/output error")

    kept(tmp_path)
    shelf = asyncio.run(started(tmp_path))
    monkeypatch.setattr(os, "pread", unreadable)
    with pytest.raises(Damaged, match=r"rows\.blob can't be read"):
        shelf.get("rows")


def test_an_empty_blob_has_nothing_to_damage() -> None:
    blob = Blob("empty", memoryview(b""))
    blob.expect(Sums(checksum(b"")))
    blob.check()
    assert blob.is_checked


TRANSFERS = 600


def small(shelf: FileSegmentStore) -> Ledger:
    return Ledger(shelf, segment_rows=8, piece_entries=64)


def ledger_kept(folder: Path) -> list[Path]:
    """A ledger with many sealed transfers, and a snapshot of it. Return its blobs."""

    async def main() -> None:
        shelf = FileSegmentStore(folder / "shelf")
        ledger = small(shelf)
        ledger.create_accounts(rows_of(ACCOUNT, [{"id": n, "ledger": 1, "code": 1} for n in (1, 2)]), time_ns=1)
        for first in range(1, TRANSFERS, 10):
            assert set(ledger.create_transfers(transfers(first), time_ns=2)["status"]) == {TransferStatus.CREATED}
        await write_snapshot(FileSnapshots(folder / "snapshots"), shelf, position=Position(1), saved=ledger.save())

    asyncio.run(main())
    return sorted((folder / "shelf").glob("*.blob"))


def transfers(first: int, count: int = 10) -> np.ndarray:
    """Return transfers whose ids begin with `first`."""
    rows = np.zeros(count, TRANSFER)
    rows["id_low"] = np.arange(first, first + count)
    rows["debit_account_id_low"], rows["credit_account_id_low"] = 1, 2
    rows["amount_low"], rows["ledger"], rows["code"] = 1, 1, 1
    return rows


def test_no_transfer_is_missing_or_made_twice_whichever_blob_is_damaged(tmp_path: Path) -> None:
    async def loaded() -> Ledger:
        shelf = FileSegmentStore(tmp_path / "shelf")
        snapshot = await read_snapshot(FileSnapshots(tmp_path / "snapshots"), shelf, Position(1))
        ledger = small(shelf)
        ledger.load(snapshot.parts)
        return ledger

    noticed = 0
    random = np.random.default_rng(2)
    for path in ledger_kept(tmp_path):
        place = int(random.integers(path.stat().st_size))
        flip(path, place)
        try:
            ledger = asyncio.run(loaded())
            assert ledger.lookup_transfers(ids_of(range(1, TRANSFERS + 1))).size == TRANSFERS
            again = ledger.create_transfers(transfers(1, TRANSFERS), time_ns=3)
            assert set(again["status"]) == {TransferStatus.EXISTS}
        except Damaged:
            noticed += 1
        flip(path, place)
    assert noticed > 50


@pytest.mark.parametrize("on_disk", [False, True])
def test_a_draft_is_a_blob_once_committed_and_otherwise_leaves_nothing(tmp_path: Path, on_disk: bool) -> None:
    shelf = FileSegmentStore(tmp_path) if on_disk else MemorySegmentStore()
    draft, dropped, views = open_draft(shelf), open_draft(shelf), []
    for part in (b"", b"one", b"two", CONTENT):
        draft.append(part)
        dropped.append(b"other")
        views.append(draft.view())
    assert shelf.names() == []
    draft.commit("whole")
    del draft, dropped
    assert views == [b"", b"one", b"onetwo", shelf.get("whole")]
    assert asyncio.run(shelf.sync("whole")) == checksum(b"onetwo" + CONTENT)
    assert os.listdir(tmp_path) == ["whole.blob"] * on_disk
