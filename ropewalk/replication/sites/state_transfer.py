"""State transfer, for sites that were away for longer than changes are retained.

The sender takes a snapshot and holds it until the peer has read it in parts. The peer stores the parts in its own log
and adopts them in one step, so no reader sees a change before its causes. It receives one state at a time. Parts of
an interrupted transfer are deleted when the next one begins, or when the site restarts.

Checked by: tests/replication/sites/test_exchange.py, test_state_transfer.py
"""

import asyncio

import msgspec

from ropewalk.core.codec import checksum, encode_value
from ropewalk.errors import NotAccepted
from ropewalk.replication.sites.changes import ASK_STATE, Adoption, Piece
from ropewalk.replication.sites.limits import STATE_HELD_S, STATE_PART_BYTES, STATES_HELD_MAX
from ropewalk.replication.sites.merge import arrive, forget_pieces, submit
from ropewalk.replication.sites.protocol import AskedState, StatePart
from ropewalk.runtime.service.handles import ServiceHandle


class _Held(msgspec.Struct):
    own: str
    through: int
    content: bytes
    checksum: bytes
    asked_s: float


class _Taken(msgspec.Struct):
    site: str
    state: bytes
    heard_s: float


class StateTransfers:
    """The state transfers in progress: outgoing ones by peer and partition, and incoming ones by partition."""

    def __init__(self) -> None:
        self._held: dict[tuple[str, int], _Held] = {}
        self._taken: dict[int, _Taken] = {}
        """The incoming state transfer of each partition."""

    async def give(self, node: ServiceHandle, asked: AskedState, *, site: str, own: str) -> StatePart:
        """Return the requested part of this site's state. `own` is the site's name in changes.

        Raises NotAccepted if the peer took too long and must restart the transfer.
        """
        now_s = asyncio.get_running_loop().time()
        self._held = {reader: each for reader, each in self._held.items() if now_s - each.asked_s < STATE_HELD_S}
        reader = asked.site, asked.partition
        if asked.start == 0:
            if len(self._held.keys() - {reader}) >= STATES_HELD_MAX:
                raise NotAccepted(f"{site} gives its state to {STATES_HELD_MAX} other sites now.", retry_after_s=1.0)
            query = ASK_STATE + encode_value(asked.clock)
            content, through = await node.partitions[asked.partition].read_snapshot(
                lambda answer, last: (answer(query), last)
            )
            self._held[reader] = _Held(own, through, content, checksum(content), now_s)
        held = self._held.get(reader)
        if held is None:
            raise NotAccepted(
                f"{asked.site} did not ask for the next part of the state in time. It has to begin again."
            )
        held.asked_s = now_s
        content = held.content[asked.start : asked.start + STATE_PART_BYTES]
        part = StatePart(
            site,
            held.own,
            held.through,
            asked.start,
            len(held.content),
            held.checksum,
            content,
            partition=asked.partition,
            partitions=asked.partitions,
        )
        if part.is_last:
            del self._held[reader]
        return part

    def may_take(self, site: str, partition: int) -> bool:
        """Return True unless another peer's transfer to this partition is in progress."""
        taken = self._taken.get(partition)
        is_silent = taken is not None and asyncio.get_running_loop().time() - taken.heard_s >= STATE_HELD_S
        return taken is None or taken.site == site or is_silent

    async def take(self, node: ServiceHandle, part: StatePart) -> None:
        """Store a part of a peer's state, and adopt the whole after the last part.

        Raises NotAccepted if the peer must restart or wait for another transfer, or its state contradicts the local
        one.
        """
        number, now_s = part.partition, asyncio.get_running_loop().time()
        if part.start == 0:
            if not self.may_take(part.site, number):
                raise NotAccepted(
                    f"The state of {self._taken[number].site} is being taken over. That of {part.site} has to wait.",
                    retry_after_s=1.0,
                )
            self._taken[number] = _Taken(part.site, part.checksum, now_s)
            await forget_pieces(node.partitions[number])
        taken = self._taken.get(number)
        if taken is None or (taken.site, taken.state) != (part.site, part.checksum):
            raise NotAccepted(f"The first parts of the state of {part.site} are missing. It has to begin again.")
        taken.heard_s = now_s
        try:
            await take_part(node, part)
        finally:
            if part.is_last:
                self._taken.pop(number, None)


async def take_part(node: ServiceHandle, part: StatePart) -> None:
    """Store a part of a peer's state, and adopt the whole after the last part.

    Raises NotAccepted if it contradicts the local state.
    """
    number = part.start // STATE_PART_BYTES
    partition = node.partitions[part.partition]
    await submit(partition, encode_value(Piece(part.checksum, number, part.content)))
    if not part.is_last:
        return
    arrived = await arrive(partition, Adoption(part.checksum, number + 1, part.own, part.through))
    if arrived.problem:
        raise NotAccepted(arrived.problem)
