"""Transfer of snapshots and their blobs between nodes, in chunks, over an RPC transport.

    SnapshotServer     serves a member's snapshots of one partition, under a name like snapshots/bank/0/host-a
    RemoteSnapshots    its client, a `SnapshotSource`; `copy_snapshot` verifies what arrives

Checked by: tests/storage/test_snapshot_transfer.py, tests/storage/test_conformance.py
"""

import asyncio
import re
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from ropewalk.core.chain import Position
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.net.rpc import RpcTransport
from ropewalk.storage.ports.snapshots import SnapshotSource

_PIECE_BYTES: Final = 512 * 1_024
"""The chunk size for snapshot transfers, which is below any server's `max_payload`."""

_PIECE_S: Final = 10.0

_NAMESAKE_TRIES: Final = 5
_NAMESAKE_S: Final = 1.0


def member_of(folder: Path) -> str:
    """Return a node's default name, made from the host and folder names. It is stable across restarts."""
    return re.sub(r"[^A-Za-z0-9-]+", "-", f"{socket.gethostname()}-{folder.resolve().name}").strip("-")


async def check_name(switchboard: RpcTransport, name: str, *, member: str) -> None:
    """Raise Rejected if another process already serves this member's snapshots under `name`.

    Two nodes with the same name would share one retention position, so one could lose records that it has yet to
    read.
    """
    for _ in range(_NAMESAKE_TRIES):
        try:
            await switchboard.ask(name, msgspec.msgpack.encode(_Wanted()), deadline_s=_NAMESAKE_S)
        except NotAccepted, OutcomeUnknown:
            return
        # It may be the process before this one, which is just stopping.
        await asyncio.sleep(_NAMESAKE_S)
    raise Rejected(
        f"Another node named {member} runs. Give each node its own name and folder: put name=NAME&folder=FOLDER into "
        "the URL of the engine."
    )


async def snapshots_of(switchboard: RpcTransport, name: str, *, deadline_s: float) -> Sequence[int] | None:
    """Return the positions of a member's snapshots, or None if it does not respond."""
    try:
        answer = await switchboard.ask(name, msgspec.msgpack.encode(_Wanted()), deadline_s=deadline_s)
    except NotAccepted, OutcomeUnknown:
        return None
    return msgspec.msgpack.decode(answer, type=_Piece).positions


class _Wanted(msgspec.Struct, frozen=True, array_like=True):
    """A request for a chunk of a snapshot, or of the named `blob`; with neither, for all snapshot positions."""

    position: int = 0
    blob: str = ""
    start: int = 0


class _Piece(msgspec.Struct, frozen=True, array_like=True):
    content: bytes = b""
    size: int = 0
    positions: Sequence[int] = ()
    damaged: str = ""


class SnapshotServer:
    """A server for other members' requests for one partition's snapshots."""

    def __init__(self, stored: SnapshotSource) -> None:
        self._stored = stored
        self._last: tuple[_Wanted, bytes | memoryview] = (_Wanted(), b"")

    async def answer(self, asked: bytes) -> bytes:
        """Handle an encoded request, and return the encoded response."""
        wanted = msgspec.msgpack.decode(asked, type=_Wanted)
        try:
            return msgspec.msgpack.encode(await self._piece(wanted))
        except RopewalkError as error:
            return msgspec.msgpack.encode(_Piece(damaged=str(error)))

    async def _piece(self, wanted: _Wanted) -> _Piece:
        if not wanted.position and not wanted.blob:
            return _Piece(positions=await self._stored.positions())
        whole = msgspec.structs.replace(wanted, start=0)
        if self._last[0] != whole:
            # It is asked for piece by piece, and read once.
            content = await (
                self._stored.blob(wanted.blob) if wanted.blob else self._stored.read(Position(wanted.position))
            )
            self._last = (whole, content)
        content = self._last[1]
        end = wanted.start + _PIECE_BYTES
        if end >= len(content):
            self._last = (_Wanted(), b"")
        return _Piece(bytes(content[wanted.start : end]), len(content))


class RemoteSnapshots:
    """A client that fetches another member's snapshots over RPC."""

    def __init__(self, switchboard: RpcTransport, name: str) -> None:
        self._switchboard = switchboard
        self._name = name

    async def positions(self) -> Sequence[Position]:
        """Return the positions of the member's snapshots, ascending; empty if it is unreachable."""
        try:
            return [Position(each) for each in (await self._ask(_Wanted())).positions]
        except RopewalkError:
            return []

    async def read(self, position: Position) -> bytes:
        """Return a snapshot as it is stored. Raises Damaged if it can't be read."""
        return await self._whole(_Wanted(position))

    async def blob(self, name: str) -> bytes:
        """Return a blob that a snapshot needs. Raises Damaged if it can't be read."""
        return await self._whole(_Wanted(blob=name))

    async def _whole(self, wanted: _Wanted) -> bytes:
        found = bytearray()
        while True:
            piece = await self._ask(msgspec.structs.replace(wanted, start=len(found)))
            found += piece.content
            if len(found) >= piece.size:
                return bytes(found)

    async def _ask(self, wanted: _Wanted) -> _Piece:
        answer = await self._switchboard.ask(self._name, msgspec.msgpack.encode(wanted), deadline_s=_PIECE_S)
        piece = msgspec.msgpack.decode(answer, type=_Piece)
        if piece.damaged:
            raise Damaged(f"{self._name}: {piece.damaged}")
        return piece
