"""The task that keeps a partition's live queries current in one process, while it has any.

It asks a replica for the keys that were written, and runs the queries that have read them. The replica is this
process's own, or else the leader's. One request serves all queries, and the replica keeps nothing for any of them.
It follows the other partitions that its queries have read in the same way. A feed serves one partition map: after
a split, its watchers join the feeds of their new homes.

Promise:    a run is on a state that includes the cursors, and is repeated if one passes a write meanwhile. So no
            write is missed. When the written keys are not known, and in a new term, all queries run again.
Checked by: tests/app/node/live/test_live.py, tests/app/state_machine/spanning_commands/test_queries.py
"""

import asyncio
from collections import deque
from contextlib import suppress
from contextvars import Context
from typing import Any, Final, cast

import msgspec

from ropewalk.app.callables.calls.functions import Function
from ropewalk.app.callables.calls.watchers import Update, Watcher
from ropewalk.app.database.limits import LIVE_CLOCK_S, LIVE_PAUSE_S
from ropewalk.app.database.messages import REROUTE, Call, encode_query
from ropewalk.app.database.store.read_sets import CLOCK, split_reads
from ropewalk.app.database.store.write_log import WatchedMachine, WriteLog
from ropewalk.app.node.live.shared_runs import SharedRuns
from ropewalk.app.node.rerouting import Rerouter, map_version_of, reader_for_retry
from ropewalk.core.callers import Caller
from ropewalk.core.chain import Position
from ropewalk.core.partitioning import count_of
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.host.tasks import Tasks, open_tasks
from ropewalk.observability.metrics import live_query_runs, live_query_watchers
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import PartitionHandle
from ropewalk.storage.ports.read_levels import STRONG, AtLeast, Stale

_POLL_S: Final = 0.25
"""How long a replica waits for a record. It is well below the time after which an RPC is sent again."""

_FRESH: Final = Stale(2.0)
_SILENT_S: Final = 5.0
"""A replica that is cut off must notice, so that its watchers can go to another."""

_BURST_BYTES: Final = 4 * 1_048_576
"""Size of results after which runs pause, so that streams beyond their caller's budget end before more pile up."""

_RUNS_AT_ONCE: Final = 16
_SLOW_RUN_S: Final = 0.25
"""How long other queries wait for a run, which may be long, or need a partition that is down."""


class _Cursor(msgspec.Struct, frozen=True):
    term: int
    position: int
    map_version: int = 0


_Writes = tuple[_Cursor, list[bytes] | None]

_NO_TERM: Final = -1
_NO_CURSOR: Final = _Cursor(_NO_TERM, 0)


class _Moved(Exception):
    """The end of a watcher's time in a feed, because of a split or a link's open transaction."""


class _Membership(Watcher):
    """A watcher's place in one feed. It passes results on, except a repeat of the `last` reply."""

    def __init__(self, watcher: Watcher, last: bytes | None) -> None:
        super().__init__()
        self._watcher, self.last, self.has_result = watcher, last, False
        self.has_moved = asyncio.Event()

    def put(self, update: Update) -> None:
        self.has_result = True
        if update[0] != self.last:
            self.last = update[0]
            self._watcher.put(update)

    def end(self, error: BaseException | None = None) -> None:
        if isinstance(error, _Moved):
            self.has_moved.set()
        else:
            self._watcher.end(error)


async def subscribe(
    node: Node,
    function: Function[Any, Any],
    call: Call,
    caller: Caller | None,
    watcher: Watcher,
    *,
    deadline_s: float,
) -> None:
    """Send a query's results to a watcher until cancelled. The first includes every acknowledged write."""
    query, last, rerouter = encode_query(call, caller, is_live=True), None, None
    while True:
        number, map_version = function.home_of(call, node.partitioning), count_of(node.partitioning)
        position = await _newest(node.partitions[number], deadline_s)
        if (feed := _FEEDS.get(key := (id(node), number, map_version))) is None or feed.task.done():
            feed = _FEEDS[key] = _Feed(node, number, map_version)
        feed.join(query, membership := _Membership(watcher, last), position)
        try:
            with live_query_watchers.labels(node.name, number).track_inprogress():
                await membership.has_moved.wait()
            last = membership.last
        finally:
            # A cancelled task keeps this frame until the garbage collector runs.
            membership.last = None
            feed.runs.leave(query, membership)
            if not feed.runs.queries and _FEEDS.get(key) is feed:
                _FEEDS.pop(key).task.cancel()
        if rerouter is None or membership.has_result:
            rerouter = Rerouter(node, asyncio.get_running_loop().time() + deadline_s)
        await rerouter.pause()


class _Feed:
    def __init__(self, node: Node, number: int, map_version: int) -> None:
        self._node, self._number, self._map_version = node, number, map_version
        self.runs, self.has_work = SharedRuns(), asyncio.Event()
        self._is_partitioned = map_version > 1
        self._cursors: dict[int, _Cursor] = {}
        self._polls: dict[int, asyncio.Task[_Writes]] = {}
        self._running: set[bytes] = set()
        self._outdated: set[bytes] = set()
        """The running queries that must run again."""
        self._newest_read = self._joins = self._new_bytes = 0
        # It outlives the request of its first watcher, so it must not have that one's trace or connection.
        self.task = asyncio.get_running_loop().create_task(self._follow(), context=Context())
        self.task.add_done_callback(self._end_watchers)

    @property
    def _partition(self) -> PartitionHandle:
        # A process that takes over a shared folder gets new handles.
        return self._node.partitions[self._number]

    def join(self, query: bytes, watcher: Watcher, position: Position) -> None:
        """Add a watcher whose first result must include a position of this partition."""
        if self._is_partitioned:
            # No position shows what other partitions have acknowledged, so it waits for a new run.
            self._joins, self._newest_read = self._joins + 1, max(self._newest_read, position)
            self.runs.join(query, watcher, self._joins)
            self.runs.stale.add(query)
            self._outdated |= self._running & {query}
        else:
            self.runs.join(query, watcher, position)
        self.has_work.set()

    def _end_watchers(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        for query in list(self.runs.queries):
            self.runs.end(query, error)

    async def _follow(self) -> None:
        now_s = asyncio.get_running_loop().time
        self._cursors[self._number], _ = await self._poll(self._number)
        ticks_s = now_s() + LIVE_CLOCK_S
        async with open_tasks() as tasks:
            while True:
                self.has_work.clear()
                began_s = now_s()
                self._take_polls()
                if self._cursors[self._number].map_version > self._map_version:
                    raise _Moved
                if began_s >= ticks_s:
                    ticks_s = began_s + LIVE_CLOCK_S
                    self.runs.invalidate([CLOCK])
                stale = sorted(self.runs.stale - self._running)
                await self._run_all(deque(filter(self._is_due, stale)), tasks)
                self._admit()
                # Commands keep at least half of the time, and writes that nobody watches are examined in bulk.
                await asyncio.sleep(max(LIVE_PAUSE_S, now_s() - began_s) if stale else 2 * LIVE_PAUSE_S)
                self._start_polls(tasks)
                await self.has_work.wait()

    def _is_due(self, query: bytes) -> bool:
        """Return False while no watcher could take the result, which would then count in no budget."""
        return self._is_partitioned or self.runs.has_taker(query, self._cursors[self._number].position)

    def _admit(self) -> None:
        if not self._is_partitioned:
            self.runs.admit(self._cursors[self._number].position)

    async def _run_all(self, queries: deque[bytes], tasks: Tasks) -> None:
        async def run_next() -> None:
            if queries and self._new_bytes < _BURST_BYTES and (query := queries.popleft()) in self.runs.queries:
                await self._run(query)

        self._new_bytes = 0
        while queries:
            runs = [tasks.create_task(run_next()) for _ in range(min(len(queries), _RUNS_AT_ONCE))]
            for slow in (await asyncio.wait(runs, timeout=_SLOW_RUN_S))[1]:
                slow.add_done_callback(lambda _: self.has_work.set())
            if queries and self._new_bytes >= _BURST_BYTES:
                self._admit()
                await asyncio.sleep(LIVE_PAUSE_S)
                self._new_bytes = 0

    def _take_polls(self) -> None:
        for number in [number for number, poll in self._polls.items() if poll.done()]:
            self._cursors[number], written = self._polls.pop(number).result()
            self.runs.invalidate(written, None if number == self._number else number)
            if written != []:
                self._outdated |= self._running

    def _start_polls(self, tasks: Tasks) -> None:
        for number in range(self._map_version):
            if number not in self._polls and (number == self._number or self.runs.have_read(number)):
                self._polls[number] = tasks.create_task(self._poll(number))
                self._polls[number].add_done_callback(lambda _: self.has_work.set())

    async def _poll(self, number: int) -> _Writes:
        try:
            async with asyncio.timeout(_SILENT_S):
                return await _WRITES.of(self._node.partitions[number], self._cursors.get(number, _NO_CURSOR))
        except (RopewalkError, TimeoutError) as error:
            # The leader is changing, or is silent.
            await asyncio.sleep(_POLL_S)
            if number != self._number:
                return _NO_CURSOR, None
            if not isinstance(error, NotAccepted | OutcomeUnknown | TimeoutError):
                raise
            return _Cursor(_NO_TERM, await _newest(self._partition, _SILENT_S)), None

    async def _run(self, query: bytes) -> None:
        partition, joins = self._partition, self._joins
        position = Position(max(self._cursors[self._number].position, self._newest_read))
        # Of other nodes only the leader is asked, since a deploy there shows as a new term.
        level = STRONG if replica_of(partition) is None else AtLeast(partition.token(position))
        live_query_runs.labels(self._node.name, self._number).inc()
        self._running.add(query)
        try:
            read = await partition.read(query, level=level)
            if REROUTE in read.answer and (leader := reader_for_retry(self._node, partition)) is not partition:
                read = await leader.read(query, level=level)
        except RopewalkError as error:
            self.runs.end(query, _unanswered(partition) if isinstance(error, OutcomeUnknown) else error)
        else:
            if REROUTE in read.answer and split_reads(read.answer)[0] == REROUTE:
                self.runs.end(query, _Moved())
            self._newest_read = max(self._newest_read, read.position)
            self._new_bytes += len(read.answer)
            self.runs.publish(query, read.answer, str(partition.token(read.position)))
            if self._is_partitioned:
                self.runs.admit(joins, only=query)
            elif query in self._outdated:
                # Under steady writes a long query is never current, but its new watchers need a first result.
                self.runs.admit(read.position, only=query)
            if query in self._outdated and query in self.runs.queries:
                self.runs.stale.add(query)
        self._running.discard(query)
        self._outdated.discard(query)


_FEEDS: Final[dict[tuple[int, int, int], _Feed]] = {}
"""The feeds that have watchers, by their node's `id`, their partition and their map's version."""


async def _newest(partition: PartitionHandle, deadline_s: float) -> Position:
    try:
        async with asyncio.timeout(deadline_s):
            return await partition.position()
    except (OutcomeUnknown, TimeoutError) as error:
        raise _unanswered(partition) from error


def _unanswered(partition: PartitionHandle) -> NotAccepted:
    return NotAccepted(f"The leader of {partition.log_name} doesn't answer. Retry.", retry_after_s=1.0)


async def _writes_after(local: LocalPartition, cursor: _Cursor) -> _Writes:
    """Return a replica's cursor and the keys written since an earlier one, after a short wait if there are none."""
    await local.read_snapshot(lambda *_: None, level=_FRESH)
    partition = local.partition
    machine = cast(WatchedMachine, partition.machine)
    log = machine.write_log = machine.write_log or WriteLog(partition.applied_through)
    if cursor.term == partition.term and cursor.position >= partition.applied_through:
        applied = asyncio.Event()
        log.listeners.add(applied.set)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(_POLL_S):
                    await applied.wait()
        finally:
            log.listeners.remove(applied.set)
    reached = _Cursor(partition.term, partition.applied_through, map_version_of(local))
    is_known = cursor.term == partition.term and machine.write_log is log
    return reached, log.keys_after(cursor.position) if is_known else None


_WRITES: Final = Inspection("app.writes_after", _writes_after, question=_Cursor, result=_Writes)
