"""Queries on a node whose app has several partitions. Each takes the first of three ways that gives it one moment.

    at once         it reads only unlocked keys of its own partition, or partitions whose only replica is here
    validated       it reads snapshots, and then finds that none of its keys has been written or locked since
    at a barrier    the leaders that it needs wait between two records until all have pinned a snapshot

The last always ends, whatever is written meanwhile. It holds writers for a round trip, never while the query runs.
A causally closed cut would not do: a caller can write to one partition and then to another, and no log shows that
order. While a split has switched only some of a query's partitions to its map, the answer is REROUTE.

A Strong query that finds a row expired before the logs do runs again, at the same time, until they have passed it.
Until then a renewal may be in flight, or come from a leader whose clock is behind.

A long query starts again on snapshots, and gives way: see `query_pacing`. If it loses a snapshot,
it runs once more without giving way, unless it uses SQL.

Promise:    a Strong query is strictly serializable. A weaker one sees an earlier moment, with whole commands.
Checked by: tests/app/state_machine/spanning_commands/test_queries.py, tests/app/state_machine/test_long_queries.py
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection
from contextlib import closing, suppress
from contextvars import Context
from functools import lru_cache, partial
from typing import Any, Final, TypeVar

import msgspec

from ropewalk.app.database.key_placement.placement import Placement
from ropewalk.app.database.limits import (
    LONG_QUERIES_MAX,
    QUERY_BARRIER_S,
    QUERY_BARRIER_S_MAX,
    REMOTE_QUERIES_MAX,
    SHORT_QUERY_S,
)
from ropewalk.app.database.messages import QUERY_CALLS, REROUTE
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.overlay import Readable
from ropewalk.app.database.store.schema import TableSchema
from ropewalk.app.node.rerouting import map_version_of
from ropewalk.app.node.spanning_queries.local_snapshots import LocalSnapshot, PinnedPresent
from ropewalk.app.node.spanning_queries.long_queries import QueryPlaces, TooManyReports, while_caller_stays
from ropewalk.app.node.spanning_queries.snapshot_requests import (
    IS_CURRENT,
    PIN,
    RESUME,
    UNPIN,
    Pin,
    PinnedState,
    RemoteStore,
    Resume,
    machine_of,
)
from ropewalk.app.state_machine.query_pacing import LongQuery, Pacer, Probe, Slicer, Sprint
from ropewalk.app.state_machine.query_runner import UNCERTAINTY_NS
from ropewalk.app.state_machine.spanning_commands.query_view import MissingPartitions, Moment, SnapshotState
from ropewalk.app.state_machine.spanning_locks.lock_messages import Commit
from ropewalk.core.chain import Position
from ropewalk.core.partitioning import PartitionId, log_name
from ropewalk.errors import Damaged, Failed, NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.host.suspendable import run_suspendable, wait_on_loop
from ropewalk.host.time_slices import time_slices
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.calls.placed_partition import level_at, replica_of
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import PartitionHandle, ReadAnswer, UnfinishedRead
from ropewalk.storage.ports.read_levels import ANY_STALENESS, STRONG, ReadLevel

T = TypeVar("T")

_RETRY_S: Final = 0.05
_FIRST_RETRY_S: Final = 0.002
_UNPIN_S: Final = 0.1
"""How long unused snapshots are collected for one request. Waiting queries can still share them."""

_LOSSES_MAX: Final = 5
"""The snapshots that a query with SQL may lose. Each of its runs resumes the copy of the one before."""

_PLACEMENTS_CACHED: Final = 1_024

_SLICED_PAGE_ROWS: Final = 64
"""A page is read from all partitions without a pause. Those of other processes stay large, to save round trips."""

_Obstacle = MissingPartitions | LongQuery
"""The reasons for which a query can't end at once."""


class _MixedMaps(Exception):
    """A query has met partitions from both sides of a split's switch."""


class _Snapshots(msgspec.Struct):
    """Pinned states by partition. Those of a barrier are the leaders', and have the `commits` by home and owner."""

    states: dict[int, PinnedState] = {}
    commits: dict[tuple[int, int], list[Commit] | None] = {}
    are_of_barrier: bool = False
    users: int = 0


class QueryCoordinator:
    """The queries of one replica, their `home`. `handle_of` returns a partition of the app by its number."""

    def __init__(self, home: LocalPartition, handle_of: Callable[[int], PartitionHandle]) -> None:
        self.home, self.handle_of = home, handle_of
        self._now_s = asyncio.get_running_loop().time
        self.slices = time_slices()
        self.long_queries = QueryPlaces(LONG_QUERIES_MAX)
        self.placement_of = lru_cache(_PLACEMENTS_CACHED)(self._placement_of)
        self.threads = QueryPlaces(REMOTE_QUERIES_MAX)
        self.turn, self.next_barrier_s, self.barriers = asyncio.Lock(), 0.0, 0
        self.last_barrier: tuple[int, float, _Snapshots] = 0, 0.0, _Snapshots()
        """Its number, when its snapshots expire, and those. The queries that began before it can share them."""
        self._left: list[_Snapshots] = []

    async def __call__(self, query: bytes, level: ReadLevel, deadline_s: float) -> ReadAnswer:
        """Answer an encoded query. Raises NotAccepted if a partition that it needs doesn't answer in time."""
        ends_s = self._now_s() + deadline_s
        if level is not STRONG or not self.home.reach_at_once():
            await self.home.reach(level_at(self.home, level), deadline_s=deadline_s)
        outcome = self.begin(level, query)
        if isinstance(outcome, ReadAnswer):
            return outcome
        return await outcome(max(0.0, ends_s - self._now_s()))

    def begin(self, level: ReadLevel, query: bytes) -> ReadAnswer | UnfinishedRead:
        """Run a query on the replica, which has just reached `level`, as far as it can without waiting."""
        try:
            answer, uncertain_ns = self._read_now(query)
        except (MissingPartitions, LongQuery) as obstacle:
            return partial(self._finish, query, level, obstacle.with_traceback(None))
        if not uncertain_ns or level != STRONG:
            return answer
        return partial(self._when_certain, query, uncertain_ns)

    def _read_now(self, query: bytes, *, is_probe: bool = True) -> tuple[ReadAnswer, int]:
        """Return a query's answer from the applied state, and its `QueryRunner.uncertain_ns`."""
        replica = self.home.replica
        machine: Any = replica.partition.machine
        machine.queries.next_pacer = Probe(self.slices.clock) if is_probe else Sprint()
        return replica.read_now(query), machine.queries.uncertain_ns

    async def _finish(self, query: bytes, level: ReadLevel, obstacle: _Obstacle, deadline_s: float) -> ReadAnswer:
        async with while_caller_stays():
            answer, uncertain_ns = await self._answer(query, deadline_s, obstacle)
        if not uncertain_ns or level != STRONG:
            return answer
        return await self._when_certain(query, uncertain_ns, deadline_s)

    async def _when_certain(self, query: bytes, uncertain_ns: int, deadline_s: float) -> ReadAnswer:
        """Repeat a Strong query at the same time, until no row that it has found expired can be renewed."""
        query = msgspec.msgpack.encode(msgspec.structs.replace(QUERY_CALLS.decode(query), time_ns=uncertain_ns))
        now_s, pause_s = asyncio.get_running_loop().time, _FIRST_RETRY_S
        began_s = now_s()
        while True:
            await asyncio.sleep(pause_s)
            if (left_s := began_s + deadline_s - now_s()) <= _RETRY_S:
                raise NotAccepted("A row of this query has just expired, and its log is behind.", retry_after_s=0.1)
            answer, uncertain_ns = await self._answer(query, left_s)
            # A log that can't be written must not stop its queries.
            if not uncertain_ns or now_s() - began_s >= UNCERTAINTY_NS / 1e9:
                return answer
            pause_s *= 2

    async def _answer(
        self, query: bytes, deadline_s: float, obstacle: _Obstacle | None = None
    ) -> tuple[ReadAnswer, int]:
        """Answer a query whose first run has met an obstacle, or else a Strong one. Return as `_read_now` does."""
        # Its error must reach a caller on another node before that one gives up.
        ends_s = self._now_s() + deadline_s - min(deadline_s / 10, _RETRY_S)
        if obstacle is None:
            await self.home.reach(STRONG, deadline_s=deadline_s)
            try:
                return self._read_now(query)
            except (MissingPartitions, LongQuery) as error:
                obstacle = error.with_traceback(None)
        if isinstance(obstacle, LongQuery):
            try:
                return await self._answer_long(query, deadline_s)
            except MissingPartitions as error:
                obstacle = error.with_traceback(None)
        spanning = _SpanningQuery(self, query, ends_s, obstacle)
        try:
            async with asyncio.timeout_at(ends_s):
                return await spanning.answer(), spanning.uncertain_ns
        except _MixedMaps:
            return ReadAnswer(REROUTE, self.home.partition.applied.position), 0
        except TimeoutError:
            detail = f"A query of {self.home.identity.service} did not end within {deadline_s:.3g} s."
            raise NotAccepted(f"{detail} {spanning.obstacle}", retry_after_s=1.0) from None
        except Failed as error:
            machine_of(self.home).queries.log_failure(query, error)
            raise
        finally:
            self.leave(spanning.snapshots)

    async def _answer_long(self, query: bytes, deadline_s: float) -> tuple[ReadAnswer, int]:
        """Answer a query that needs only this process's present state. The deadline doesn't limit its run."""
        # The replica has reached the query's level, but may have stopped since.
        until_readable = partial(self.home.reach, ANY_STALENESS, deadline_s=max(deadline_s, _RETRY_S))
        async with self.long_queries.place() as become_report:
            await until_readable()
            losses = 0
            while True:
                map_version = map_version_of(self.home)
                try:
                    return await self._read_in_slices(query, become_report)
                except MissingPartitions, TooManyReports:
                    raise
                except (NotAccepted, Damaged) as error:
                    loss, losses = error, losses + 1
                    await until_readable()
                # A split ends all snapshots, but only once. Anything else might end the next one too.
                if map_version_of(self.home) == map_version:
                    with suppress(LongQuery):
                        return self._read_now(query, is_probe=False)
                    if losses >= _LOSSES_MAX:
                        raise loss

    async def _read_in_slices(self, query: bytes, become_report: Callable[[], None]) -> tuple[ReadAnswer, int]:
        queries = machine_of(self.home).queries
        with closing(PinnedPresent(self.home, lambda number: replica_of(self.handle_of(number)))) as pinned:

            def run() -> bytes:
                queries.next_pacer = Slicer(
                    self.slices,
                    pinned.may_pause,
                    pinned.check,
                    become_report=become_report,
                    page_rows=_SLICED_PAGE_ROWS,
                )
                return queries.read_at(pinned.moment, query)

            try:
                answer = await run_suspendable(run)
            except Failed as error:
                queries.log_failure(query, error)
                raise
        return ReadAnswer(answer, pinned.position), queries.uncertain_ns

    def leave(self, snapshots: _Snapshots) -> None:
        """End a query's use of snapshots. If nobody uses them, they are unpinned soon, or else they expire."""
        snapshots.users -= 1
        if not self._left:
            asyncio.get_running_loop().call_later(_UNPIN_S, self._unpin_unused, context=Context())
        self._left.append(snapshots)

    def _unpin_unused(self) -> None:
        pins, left, self._left = defaultdict(list), self._left, []
        for snapshots in left:
            while snapshots.states and not snapshots.users:
                number, state = snapshots.states.popitem()
                pins[number, snapshots.are_of_barrier].append((state.position, state.reader))
        for (number, on_leader), each in pins.items():
            self.home.start_task(self._unpin(number, each, on_leader=on_leader))

    async def _unpin(self, number: int, pins: list[tuple[int, bytes]], *, on_leader: bool) -> None:
        with suppress(RopewalkError):
            await UNPIN.of(self.handle_of(number), pins, deadline_s=_UNPIN_S, on_leader=on_leader)

    def _placement_of(self, home: PartitionId, number: int, encoded: bytes) -> Placement:
        """Return another partition's keyspaces, without the tables that this code can't read there."""
        machine, tables = machine_of(self.home), []
        for name, schema in msgspec.msgpack.decode(encoded, type=dict[str, TableSchema]).items():
            with suppress(KeyError):
                tables.append(StoredTable(machine.code.tables[name], schema))
        return Placement(tables, msgspec.structs.replace(home, partition=number))


class _SpanningQuery:
    """One query that needs snapshots. It runs again whenever it needs a further partition."""

    def __init__(
        self, coordinator: QueryCoordinator, query: bytes, ends_s: float, missing: MissingPartitions
    ) -> None:
        self._coordinator, self._query, self._ends_s = coordinator, query, ends_s
        self._home, self._own = coordinator.home, coordinator.home.identity.partition
        self._now_s = asyncio.get_running_loop().time
        self._needed, self._needs_barrier = {self._own, *missing.partitions}, missing.is_locked
        self._barriers_before, self._hold_s = coordinator.barriers, QUERY_BARRIER_S
        self._reached, self._awaited = {self._own}, set[int]()
        self._error, self._map_version = "", map_version_of(self._home)
        self.snapshots, self.uncertain_ns = _Snapshots(users=1), 0
        self._is_long = False
        self._pauses_end_s = (self._now_s() + ends_s) / 2
        """It keeps the second half of its time for itself, so that giving way doesn't cost it its answer."""

    @property
    def obstacle(self) -> str:
        """Why the query has not ended, for its caller."""
        if not self._awaited:
            return self._error or "It was waiting for other queries that span partitions."
        numbers = ", ".join(map(str, sorted(self._awaited)))
        return (
            f"It was waiting for partition {numbers}, which has or has locked some of its rows. That is down or "
            f"overloaded (see /health), or the query reads too much for its deadline. {self._error}"
        ).rstrip()

    async def answer(self) -> ReadAnswer:
        """Run the query until it has seen one moment."""
        while True:
            try:
                if self._needs_barrier:
                    self._use(snapshots := await self._at_barrier())
                    answer = await self._run(self._moment(snapshots), snapshots)
                    return ReadAnswer(answer, Position(snapshots.states[self._own].position))
                if (validated := await self._validated(self.snapshots)) is not None:
                    return validated
                self._needs_barrier = True
            except MissingPartitions as missing:
                self._needed |= missing.partitions
                self._needs_barrier |= missing.is_locked
            except LongQuery:
                # Its reads would hardly be current when it ends.
                self._is_long = self._needs_barrier = True
            except (NotAccepted, OutcomeUnknown) as error:
                self._use(_Snapshots())
                self._error, self._reached = str(error), set()
                self._barriers_before = self._coordinator.barriers
                await asyncio.sleep(_RETRY_S)

    def _use(self, snapshots: _Snapshots) -> None:
        snapshots.users += 1
        self._coordinator.leave(self.snapshots)
        self.snapshots = snapshots

    async def _validated(self, snapshots: _Snapshots) -> ReadAnswer | None:
        """Run the query on snapshots of different moments, and return its answer if its reads are still current."""
        states, pin = snapshots.states, Pin(self._left_s)

        async def add(number: int) -> None:
            states[number] = await self._ask(PIN, number, pin)

        await self._each(self._needed - states.keys(), add)
        if not self._has_one_map(snapshots):
            # A replica may only be lagging.
            return None
        moment, answer, failure = self._moment(snapshots), b"", None
        try:
            answer = await self._run(moment, snapshots)
        except Failed as error:
            failure = error
        reads = {number: (states[number].position, each.reads) for number, each in moment.recordings.items()}
        are_current = await self._each(reads, lambda number: self._ask(IS_CURRENT, number, reads[number]))
        self._reached |= reads.keys()
        if not all(are_current.values()):
            return None
        if failure is not None:
            raise failure
        return ReadAnswer(answer, self._home.partition.applied.position)

    async def _at_barrier(self) -> _Snapshots:
        """Return snapshots of one moment since the query began."""
        coordinator = self._coordinator
        # No leader should wait for one that is down.
        await self._each(self._needed - self._reached, lambda number: self._handle(number).position())
        self._reached |= self._needed
        async with coordinator.turn:
            number, expires_s, snapshots = coordinator.last_barrier
            is_shared = number > self._barriers_before and expires_s > self._now_s() + self._left_s / 2
            if is_shared and self._needed <= snapshots.states.keys():
                return snapshots
            await asyncio.sleep(max(0.0, coordinator.next_barrier_s - self._now_s()))
            coordinator.barriers += 1
            began_s = self._now_s()
            try:
                async with asyncio.timeout(4 * self._hold_s):
                    snapshots = await self._pin_together()
            except (TimeoutError, NotAccepted, OutcomeUnknown) as error:
                self._hold_s = min(2 * self._hold_s, QUERY_BARRIER_S_MAX)
                raise NotAccepted(f"Its partitions could not take snapshots at one moment. {error}") from error
            finally:
                # Commands keep most of the time.
                coordinator.next_barrier_s = self._now_s() + min(self._now_s() - began_s, self._hold_s)
            coordinator.last_barrier = coordinator.barriers, self._ends_s, snapshots
            return snapshots

    async def _pin_together(self) -> _Snapshots:
        """Hold the leaders, and release them when all have pinned. After a failure, their holds expire."""
        names = {number: log_name(self._home.identity.service, number) for number in self._needed}
        pin = Pin(self._left_s, self._hold_s)
        states = await self._each(names, lambda number: self._ask(PIN, number, pin, on_leader=True))

        def resume(home: int) -> Awaitable[dict[str, list[Commit] | None]]:
            accepted = {names[owner]: state.accepted.get(names[home], 0) for owner, state in states.items()}
            return self._ask(RESUME, home, Resume(states[home].reader, accepted), on_leader=True)

        outboxes = await self._each(names, resume)
        commits = {(home, owner): outboxes[home][name] for home in names for owner, name in names.items()}
        if None in commits.values():
            raise NotAccepted("One has lost messages that it had accepted: see /health.")
        return _Snapshots(states, commits, are_of_barrier=True)

    def _moment(self, snapshots: _Snapshots) -> Moment:
        states = {}
        for number, pinned in snapshots.states.items():
            placement, replica = (
                self._coordinator.placement_of(machine_of(self._home).place, number, pinned.tables),
                replica_of(self._handle(number)),
            )
            store: Readable
            if replica is not None and machine_of(replica).snapshots.has_pin(pinned.position, pinned.reader):
                store = LocalSnapshot(machine_of(replica).snapshots, pinned.position)
            else:
                store = RemoteStore(pinned.position, placement, partial(self._fetch, number))
            states[number] = SnapshotState(placement, store, pinned.write_locks, pinned.time_ns, pinned.has_waiters)
        time_ns = max(each.time_ns for each in states.values())
        return Moment(states.get, lambda *pair: snapshots.commits.get(pair), not snapshots.are_of_barrier, time_ns)

    def _has_one_map(self, snapshots: _Snapshots) -> bool:
        versions = {map_version_of(self._home), *(each.map_version for each in snapshots.states.values())}
        return versions == {self._map_version}

    async def _run(self, moment: Moment, snapshots: _Snapshots) -> bytes:
        def run(pacer: Pacer | None) -> bytes:
            # Only now, since the home may switch while the query waits for a thread.
            if not self._has_one_map(snapshots):
                raise _MixedMaps
            queries = machine_of(self._home).queries
            queries.next_pacer = pacer
            answer, self.uncertain_ns = (
                queries.read_at(moment, self._query, timeout_s=timeout_s),
                queries.uncertain_ns,
            )
            return answer

        # Snapshots that contradict each other may cause an endless loop.
        timeout_s = max(self._left_s, 1.0)
        coordinator = self._coordinator
        stores = [state.store for state in map(moment.state_of, snapshots.states) if state]
        is_remote = any(isinstance(each, RemoteStore) for each in stores)
        if not is_remote and not self._is_long:
            return run(Probe(coordinator.slices.clock))
        async with (coordinator.threads if is_remote else coordinator.long_queries).place() as become_report:
            slicer = self._slicer(stores)
            slicer.become_report = become_report
            try:
                return await run_suspendable(partial(run, slicer))
            except NotAccepted as error:
                if not isinstance(error, MissingPartitions):
                    self._pauses_end_s = 0.0
                raise

    def _slicer(self, stores: Collection[Readable]) -> Slicer:
        slices = self._coordinator.slices
        local = [each.snapshots for each in stores if isinstance(each, LocalSnapshot)]

        def may_pause() -> bool:
            return self._now_s() < self._pauses_end_s and not any(each.is_nearly_full for each in local)

        if len(local) == len(stores):
            return Slicer(slices, may_pause, page_rows=_SLICED_PAGE_ROWS)
        # A query that reads other processes has had no probe, and may be short.
        return Slicer(slices, may_pause, ends_s=slices.clock() + SHORT_QUERY_S)

    def _fetch(self, number: int, request: Inspection[Any, T], question: object) -> T:
        self._awaited = {number}
        fetched = wait_on_loop(lambda: self._ask(request, number, question, on_leader=True))
        self._awaited = set()
        return fetched

    async def _each(self, numbers: Collection[int], ask: Callable[[int], Awaitable[T]]) -> dict[int, T]:
        """Ask partitions at once, and note which have not answered."""
        self._awaited, answers, errors = set(numbers), {}, []

        async def one(number: int) -> None:
            try:
                answers[number] = await ask(number)
                self._awaited.discard(number)
            except RopewalkError as error:
                errors.append(error)

        await asyncio.gather(*map(one, sorted(numbers)))
        if errors:
            raise NotAccepted(str(errors[0])) from errors[0]
        return answers

    def _ask(
        self, request: Inspection[Any, T], number: int, question: object, *, on_leader: bool = False
    ) -> Awaitable[T]:
        return request.of(self._handle(number), question, deadline_s=self._left_s, on_leader=on_leader)

    def _handle(self, number: int) -> PartitionHandle:
        return self._home if number == self._own else self._coordinator.handle_of(number)

    @property
    def _left_s(self) -> float:
        return max(self._ends_s - self._now_s(), _RETRY_S)
