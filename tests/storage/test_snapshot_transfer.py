"""Snapshots arrive at another machine as they were, or not at all."""

import asyncio

import pytest

from ropewalk.core.chain import Position
from ropewalk.core.machine import Saved
from ropewalk.errors import Damaged, Rejected
from ropewalk.storage.local.memory import MemorySegmentStore, MemorySnapshots
from ropewalk.storage.local.shared_memory import MemoryRpcTransport
from ropewalk.storage.ports.snapshots import StoredSnapshots, copy_snapshot, read_snapshot, write_snapshot
from ropewalk.storage.transfer import snapshot_transfer
from ropewalk.testing.virtual_time import run_virtual

STATE = bytes(range(256)) * 40


def test_a_snapshot_travels_in_pieces_with_its_blobs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_transfer, "_PIECE_BYTES", 1_000)

    async def scenario() -> None:
        switchboard, snapshots, shelf = MemoryRpcTransport(), MemorySnapshots(), MemorySegmentStore()
        shelf.put("settled", STATE)
        await write_snapshot(snapshots, shelf, position=Position(7), saved=Saved({"state": STATE}, ["settled"]))
        giving = snapshot_transfer.SnapshotServer(StoredSnapshots(snapshots, shelf))
        source = snapshot_transfer.RemoteSnapshots(switchboard, "snapshots/host-a")
        assert await source.positions() == [], "a member that is away has none"
        async with switchboard.answering("snapshots/host-a", giving.answer):
            assert await source.positions() == [7]
            own, blobs = MemorySnapshots(), MemorySegmentStore()
            await copy_snapshot(source, Position(7), own, blobs)
            copied = await read_snapshot(own, blobs, Position(7))
            assert (bytes(copied.parts["state"]), bytes(blobs.get("settled"))) == (STATE, STATE)
            with pytest.raises(Damaged):
                await source.read(Position(8))
            shelf.put("settled", STATE[1:])
            with pytest.raises(Damaged, match="damaged blob"):
                await copy_snapshot(source, Position(7), MemorySnapshots(), MemorySegmentStore())

    asyncio.run(scenario())


def test_a_member_is_refused_while_another_one_has_its_name() -> None:
    async def scenario() -> None:
        switchboard = MemoryRpcTransport()
        giving = snapshot_transfer.SnapshotServer(StoredSnapshots(MemorySnapshots(), MemorySegmentStore()))
        async with switchboard.answering("snapshots/host-a", giving.answer):
            with pytest.raises(Rejected, match="Another node named host-a runs"):
                await snapshot_transfer.check_name(switchboard, "snapshots/host-a", member="host-a")
        await snapshot_transfer.check_name(switchboard, "snapshots/host-a", member="host-a")

    run_virtual(scenario())
