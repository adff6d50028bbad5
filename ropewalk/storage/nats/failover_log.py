"""A log on two JetStream streams: if one loses its leader, the writer switches to the other at once.

    rw_SERVICE_0003          the same stream that a single-stream log uses
    rw_SERVICE_0003_second

NATS needs 4 to 9 seconds to elect a new stream leader. So, given enough hosts, the two stream leaders and the
partition's leader are on three different hosts. A partition with a home region gives that up for latency: the stream
in use is led in its region. With fast failover, the three leaders are in three regions.

A single-stream log moves to two streams when a node that uses two becomes its leader. Nodes that use one then reopen
it.

Promise:    that of `ropewalk.storage.failover.stream_failover`.
Checked by: tests/storage/nats/test_failover_log.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from itertools import takewhile
from typing import Final

from ropewalk.core.chain import Position
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.storage.failover.failover_log import FailoverLog
from ropewalk.storage.failover.stream_failover import is_item
from ropewalk.storage.nats.capacity import Capacity
from ropewalk.storage.nats.connection import Connection
from ropewalk.storage.nats.log import Names, NatsLog, second_of
from ropewalk.storage.ports.log import LogFull, LogRecord, Overtaken

_LEADERLESS_S: Final = 0.05
"""How long to wait for a leaderless stream. A planned leadership transfer takes only milliseconds."""


class NatsFailoverLog(FailoverLog):
    """This process's handle on one partition's two-stream log."""

    def __init__(
        self,
        connection: Connection,
        names: Names,
        *,
        replicas: int,
        release: Callable[[Position], Awaitable[Position]],
        capacity: Capacity,
        max_bytes: int | None = None,
    ) -> None:
        self._capacity = capacity
        first, second = (
            NatsLog(
                connection,
                each,
                replicas=replicas,
                release=_released,
                leaderless_s=_LEADERLESS_S,
                capacity=capacity,
                max_bytes=max_bytes,
            )
            for each in (names, second_of(names))
        )
        self.streams = first, second
        super().__init__(self.streams, release=release)

    async def open(self) -> None:
        """Open both streams, creating them if needed. The second goes first, so its failure opens neither."""
        for stream in reversed(self.streams):
            await stream.open()

    async def append(self, payload: bytes) -> Position:
        """Append a record. If it is refused for lack of storage, the error includes that reason."""
        await self._capacity.admit(len(payload))
        try:
            return await super().append(payload)
        except (NotAccepted, OutcomeUnknown) as error:
            if isinstance(error, Overtaken) or not self._capacity.refusal:
                raise
            kind = LogFull if isinstance(error, NotAccepted) else OutcomeUnknown
            raise kind(f"{error} {self._capacity.refusal}") from error

    async def append_ahead(self, payload: bytes, *, after: Position, turn: asyncio.Event) -> Position:
        """Append a record behind others in flight, unless storage is too full for it."""
        await self._capacity.admit(len(payload))
        return await super().append_ahead(payload, after=after, turn=turn)

    @property
    def copies(self) -> Sequence[Sequence[str]]:
        """Return the names of the servers that hold a replica, for each stream."""
        return [servers for stream in self.streams for servers in stream.copies]

    async def place_apart(self) -> None:
        """Move the two streams' leadership to the servers of two other hosts, one each."""
        avoided = {self.streams[0].at}
        for stream in self.streams:
            avoided.add(await stream.lead_elsewhere(avoided))

    @property
    def leader(self) -> str:
        """The server that led the stream in use when that was last placed, or "" if unknown."""
        return self.streams[self.in_use].leader

    async def place_on(self, servers: Collection[str]) -> None:
        """Move the leadership of the stream in use to one of these servers, and the standby's to another server.

        The transfer may make the writer switch streams. So the standby is moved away only once the stream in use has
        been found in place twice. Until then both may be led there, and a further switch costs nothing.
        """
        active, standby = self.streams[self.in_use], self.streams[1 - self.in_use]
        before, standby.leader = active.leader, ""
        await active.place_on(servers)
        if before and before == active.leader and active is self.streams[self.in_use]:
            await standby.lead_elsewhere({active.leader, active.at})

    @property
    def standby_leader(self) -> str:
        """The server that led the standby stream when that was last placed, or "" if unknown."""
        return self.streams[1 - self.in_use].leader

    async def place_across(self, regions: Sequence[Collection[str]]) -> None:
        """Have two of these groups of servers lead a stream each, and use the stream of the first that can.

        A call moves at most one stream, while the other has a leader, so the writer always has one to use. If the
        standby is led nearer, the writer switches to it. Swapping the leaders would make it switch too, for ever.
        """
        if not all(await asyncio.gather(*(stream.find_leader() for stream in self.streams))):
            return

        def rank(stream: NatsLog) -> int:
            return next((at for at, servers in enumerate(regions) if stream.leader in servers), len(regions))

        active, standby = self.streams[self.in_use], self.streams[1 - self.in_use]
        for stream, other in (standby, active), (active, standby):
            better = regions if rank(stream) == rank(other) else regions[: rank(stream)]
            for servers in better:
                if other.leader not in servers:
                    await stream.place_on(servers)
                    if not stream.leader:
                        return
        if rank(standby) < rank(active) and active is self.streams[self.in_use]:
            self.switch_logs()


class NatsSingleLog(NatsLog):
    """A partition's log on one stream, which another node may continue on two."""

    async def append(self, payload: bytes) -> Position:
        """Append a record, unless storage is too full for it."""
        if self._capacity is not None:
            await self._capacity.admit(len(payload))
        return await super().append(payload)

    def can_append_ahead(self, after: Position) -> bool:
        """Return True while connected. A stream then gets a connection's messages in order."""
        del after
        return self._connection.client.is_connected

    async def append_ahead(self, payload: bytes, *, after: Position, turn: asyncio.Event) -> Position:
        """Append a record behind others in flight."""
        del after, turn
        return await self.append(payload)

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        """Return up to `limit` records after `after`. Raises NotAccepted where the log switches to two streams."""
        records = await super().read(after=after, limit=limit)
        own = list(takewhile(lambda record: not is_item(record.payload), records))
        if records and not own:
            raise NotAccepted(f"The log has two streams from position {after + 1} on. This node opens it again.")
        return own


async def _released(through: Position) -> Position:
    """Return `through` unchanged: other members' retention was already checked for the whole log."""
    return through
