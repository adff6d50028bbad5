"""A replica: one partition's state in this process, kept up to date from its log, and its readers.

    log ──► admit, apply ──► readers at a position, event listeners, snapshots

A leader writes the log and applies what it wrote (`ropewalk.runtime.partition.leader`); every other process follows.
Both use the same replica, so a deposed leader continues from where it was, and can lead again.

Promise:    a read is answered from a state that satisfies its level; a record in which a command raised is not
            exposed until the log records that failure, since a fixed program would get another result.
Checked by: tests/runtime/partition/test_reads.py, tests/runtime/replicas/test_replicas.py,
            ropewalk.testing.simulation.single_partition
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import Final, Protocol, TypeVar

from ropewalk.core.chain import START, Position
from ropewalk.core.codec import Stored, encode_value
from ropewalk.core.dead_letters import SEND_AGAIN, SETTLE_BY_HAND
from ropewalk.core.deduplication import Reply
from ropewalk.core.event_feed import NumberedEvent
from ropewalk.core.keyed import KeyedMachine
from ropewalk.core.limits import EVENTS_READ_MAX
from ropewalk.core.machine import Failure, Machine, MultiSite, Outcome, Saved, Step
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.core.sealed_values import is_sealed_value
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import Damaged, NotAccepted, NotDeterministic, Rejected, RopewalkError
from ropewalk.host.tasks import fail_future
from ropewalk.host.time_slices import run_in_slices
from ropewalk.observability.containment import CONTAINED
from ropewalk.runtime.partition.checkpoints import Checkpoints
from ropewalk.runtime.partition.event_waiters import EventWaiters
from ropewalk.runtime.partition.read_waiters import ReadWaiters
from ropewalk.runtime.partition.recovery import catch_up, recover, shape_of
from ropewalk.runtime.partition.writer import Identity
from ropewalk.runtime.service.handles import ReadAnswer
from ropewalk.storage.indexes.event_history import EventsKept, feed_with
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.log import ExclusiveLog, SharedLog
from ropewalk.storage.ports.read_levels import STRONG, AtLeast, ReadLevel, Stale

LOG = logging.getLogger("ropewalk")

T = TypeVar("T")

_UNKNOWN_AGE_S: Final = 1e9
"""The age of a state that no leader has confirmed yet. It is finite, because it is sent as JSON."""

_ANY_KEY = encode_value("")

_NO_SITES: Final[Mapping[str, Position]] = {}


class ReferenceResults(Protocol):
    """The results of a second process for the same records: see `ropewalk.runtime.determinism.determinism_check`."""

    @property
    def difference(self) -> object | None:
        """The first difference found, or None. Its text is meant for the machine's author."""
        ...

    def begin(self, place: PartitionId, saved: Saved) -> None:
        """Start a partition in the second process from a snapshot."""
        ...

    def watch(self, place: PartitionId, machine: Machine) -> None:
        """Start checking that the machine's `apply` is pure."""
        ...

    def tell(
        self, place: PartitionId, stored: Stored, replies: Sequence[Reply | Failure], *, outcome: Outcome | None
    ) -> None:
        """Have the second process apply a valid record too, and compare the replies."""
        ...


class Replica:
    """One partition's state and its waiting readers. `arrived` wakes the loop that brings it up to date.

    `may_tell` is set while everything applied may be exposed to clients. `damage` is damage that a read ran into.
    """

    def __init__(
        self,
        machine: Machine,
        storage: Storage,
        identity: Identity,
        *,
        arrived: asyncio.Event,
        snapshot_log_bytes: int,
        accept_replay: bool = False,
        events_kept: EventsKept | None = None,
    ) -> None:
        self.identity = identity
        self.storage = storage
        self._is_shared = isinstance(storage.log, SharedLog)
        self._exclusive_log = storage.log if isinstance(storage.log, ExclusiveLog) and not self._is_shared else None
        self.partition = Partition(machine, feed=feed_with(events_kept, storage.shelf), shape=shape_of(machine))
        self.partition.results.accepts_others = accept_replay
        if self.partition.evaluating is not None:
            self.partition.evaluating.is_only_replica = not self._is_shared
        self._exchanging = machine if isinstance(machine, MultiSite) else None
        self._token_of: tuple[Position, Mapping[str, Position]] = START, {}
        self._token = VectorClock()
        self.readers = ReadWaiters(arrived=arrived)
        self.listeners = EventWaiters(self.partition.feed)
        self.checkpoints = Checkpoints(
            storage,
            log_name=identity.log_name,
            every_bytes=snapshot_log_bytes,
            is_wanted=lambda: self.partition.is_worth_saving,
        )
        self.may_tell = asyncio.Event()
        self.may_tell.set()
        self.opinion: ReferenceResults | None = None
        self.damage: Damaged | None = None
        self.raised = 0
        self.after_apply: list[Callable[[], None]] = []
        """Hooks that are called after each record that this replica applies as the leader."""
        self._arrived = arrived
        self._failure: RopewalkError | None = None
        self._digests_wanted: list[tuple[Position, asyncio.Future[tuple[Position, Iterator[bytes]]]]] = []
        self._now_s = asyncio.get_running_loop().time
        # A server that has just started may give only the beginning of a shared log, as if that were all of it.
        self.current_at_s = self._now_s() - (_UNKNOWN_AGE_S if self._is_shared else 0.0)

    @property
    def has_sites(self) -> bool:
        """True if tokens include other sites' positions."""
        return self._exchanging is not None

    async def load(self) -> None:
        """Load the newest intact snapshot, and replay the log. Raises Damaged on corrupt data."""
        recovered = await recover(self.partition, self.storage, self.identity.place, cleans=True)
        for damaged in recovered.damaged:
            LOG.warning("%s: %s Using an older snapshot.", self.identity.log_name, damaged.reason)
        if self.partition.evaluating is not None:
            if self._is_shared:
                # It may read all rows, while this node has calls to answer and a lease to renew.
                await run_in_slices(self.partition.evaluating.check_start())
            else:
                self.partition.evaluating.check_code(is_starting=True)
        replayed = self.partition.read_through - recovered.position
        self.checkpoints.note_replay(records=replayed, size=recovered.log_bytes)
        for damaged in recovered.damaged:
            await self.storage.snapshots.remove(damaged.position)
            if damaged.file:
                self.storage.shelf.remove(damaged.file)
        self.checkpoints.newest = recovered.position
        if self.partition.results.differences:
            for difference in self.partition.results.differences:
                LOG.warning("%s. This was accepted.", difference)
            # The records are not applied again, so the next start needs no such permission.
            await self.checkpoints.save(self.partition)
        self.partition.results.accepts_others = False
        self.listeners.tell(self.partition.applied_through)

    async def load_to_show(self) -> bool:
        """Recover in read-only mode, for a program that lacks some of the log's code.

        Return False if unsupported.
        """
        if not self.partition.only_show():
            return False
        await recover(self.partition, self.storage, self.identity.place)
        self.listeners.tell(self.partition.applied_through)
        return True

    async def catch_up(self) -> None:
        """Apply the log's new records, and release the readers that waited for them."""
        began_s, before = self._now_s(), self.partition.read_through
        self.checkpoints.log_bytes += await catch_up(self.partition, self.storage.log, on_applied=self._tell_digest)
        self.checkpoints.log_records += self.partition.read_through - before
        if self.partition.evaluating is not None:
            self.partition.evaluating.check_code(is_starting=False)
        if not self._is_shared:
            self.current_at_s = began_s
        self.release()

    def release(self) -> None:
        """Release the readers whose position is now applied."""
        self.readers.release(through=self.partition.applied_through)

    def look_for_failures(self) -> bool:
        """Return whether the applied state may be shown to clients, and update `may_tell`.

        It may not while a command's failure is not yet recorded in the log.
        """
        if self.partition.results.has_unnoted_failures:
            self.may_tell.clear()
            return False
        self.may_tell.set()
        return True

    def apply(self, stored: Stored) -> Sequence[Reply | Failure]:
        """Apply a committed record, and return its replies.

        Raises NotDeterministic if the determinism check has found a difference.
        """
        replies = self.partition.apply(stored)
        for hook in self.after_apply:
            hook()
        if self._digests_wanted:
            self._tell_digest(stored.link.position)
        if (traces := self.partition.traces).error is not None:
            CONTAINED.report(traces.error)
            traces.error = None
        if self.partition.failures:
            self._report(self.partition.failures, stored.link.position)
        if self.opinion is not None:
            self.opinion.tell(self.identity.place, stored, replies, outcome=self.partition.outcome)
            if self.opinion.difference is not None:
                raise NotDeterministic(str(self.opinion.difference))
        return replies

    @property
    def is_upgrading(self) -> bool:
        """True if the program that has written the log so far couldn't read this one's records."""
        return self.partition.term > 0 and self.partition.program.is_newer_than(self.partition.written_by)

    async def begin_digest(self, position: Position) -> tuple[Position, Iterator[bytes]]:
        """Wait for the first valid record from `position` on. Return its position and `Partition.digest_in_steps`.

        All replicas give the same digest. Raises NotAccepted if this one is already past `position`, has stopped, or
        has a program that can't apply all records.
        """
        self._check_open()
        if self.partition.only_shows:
            raise NotAccepted(f"Its program can't apply all records of {self.identity.log_name}.")
        if self.partition.applied.position >= position:
            raise NotAccepted(f"{self.identity.log_name} is already past position {position}.")
        wanted: asyncio.Future[tuple[Position, Iterator[bytes]]] = asyncio.get_running_loop().create_future()
        self._digests_wanted.append((position, wanted))
        return await wanted

    def _tell_digest(self, position: Position) -> None:
        for each in [each for each in self._digests_wanted if each[0] <= position]:
            self._digests_wanted.remove(each)
            if not each[1].done():
                each[1].set_result((position, self.partition.digest_in_steps()))

    async def read(
        self, query: bytes, *, level: ReadLevel = STRONG, deadline_s: float, newest: Callable[[], Awaitable[Position]]
    ) -> ReadAnswer:
        """Answer a query from a state that satisfies `level`.

        `newest` returns the position for a Strong read.
        """
        if level is STRONG or not self._satisfies(level):
            await self.reach(level, deadline_s=deadline_s, newest=newest)
        return ReadAnswer(self._answer(query), self.partition.applied.position)

    async def reach(self, level: ReadLevel, *, deadline_s: float, newest: Callable[[], Awaitable[Position]]) -> None:
        """Wait until the state satisfies `level`. The caller may then `read_now`, until it awaits anything else."""
        if level is not STRONG and self._satisfies(level):
            return
        try:
            async with asyncio.timeout(deadline_s):
                await self._wait_for(level, newest)
        except TimeoutError:
            log_name, missing = self.identity.log_name, self._missing(level)
            lacks = f"receive what the token includes of {' and '.join(missing)}" if missing else f"reach {level}"
            raise NotAccepted(f"{log_name} did not {lacks} within {deadline_s:.3g} s.") from None

    def reach_at_once(self) -> bool:
        """Do as `reach` does for a Strong read at the log's end. Return False if that would wait or fail."""
        if self._exclusive_log is None or self._failure is not None or not self.may_tell.is_set():
            return False
        last = self._exclusive_log.known_last()
        if last is None or last > self.partition.applied_through:
            return False
        self.current_at_s = self._now_s()
        return True

    def read_now(self, query: bytes) -> ReadAnswer:
        """Answer a query from the applied state."""
        return ReadAnswer(self._answer(query), self.partition.applied.position)

    async def read_snapshot(
        self,
        look: Callable[[Callable[[bytes], bytes], int], T],
        *,
        level: ReadLevel,
        newest: Callable[[], Awaitable[Position]],
    ) -> T:
        """Call `look` on one consistent state, with a query function and the last event's number."""
        await self._wait_for(level, newest)
        return look(self._answer, self.partition.feed.last)

    async def keys(
        self,
        *,
        after: str | None,
        limit: int,
        level: ReadLevel,
        deadline_s: float,
        newest: Callable[[], Awaitable[Position]],
    ) -> tuple[Sequence[str], Position]:
        """Return the first `limit` keys after `after`, and the position of the state that was read."""
        machine = self.partition.machine
        if not isinstance(machine, KeyedMachine):
            raise Rejected(f"{self.identity.service} can't list keys.")
        # Only to reach the state: nothing else runs between this answer and the first step.
        reached = await self.read(_ANY_KEY, level=level, deadline_s=deadline_s, newest=newest)
        page: Sequence[str] = ()
        for found in machine.keys(after=after, limit=limit):
            page = found
            await asyncio.sleep(0)
            self._check_open()
        return page, reached.position

    def events(self, after: int, *, limit: int = EVENTS_READ_MAX) -> list[NumberedEvent]:
        """Return the events after number `after`. Raises Rejected if they are no longer retained."""
        limit = min(limit, EVENTS_READ_MAX, max(0, self.listeners.told - after))
        events, machine = self.partition.feed.behind(after, limit=limit), self.partition.evaluating
        if machine is None:
            return events
        return [
            NumberedEvent(each.number, each.time_ns, machine.opened_event(each.event))
            if is_sealed_value(each.event.data)
            else each
            for each in events
        ]

    def token(self, position: Position) -> VectorClock:
        """Return the consistency token for a position, including other sites' positions."""
        # The commands of one record get the same.
        of = position, _NO_SITES if self._exchanging is None else self._exchanging.clock
        if self._token_of[0] != position or self._token_of[1] is not of[1]:
            self._token_of, self._token = of, VectorClock({**of[1], self.identity.log_name: position})
        return self._token

    def close(self, because: RopewalkError) -> None:
        """Fail all waiting readers, listeners and digest requests with `because`."""
        self._failure = because
        self.readers.fail(because)
        self.listeners.fail(because)
        for _, wanted in self._digests_wanted:
            fail_future(wanted, because)
        self._digests_wanted.clear()
        self.may_tell.set()

    def _answer(self, query: bytes) -> bytes:
        try:
            return self.partition.machine.read(query)
        except Damaged as error:
            # What a read meets, the next record may meet too, and would be applied to a wrong state.
            self.damage = error
            self._arrived.set()
            raise

    def _satisfies(self, level: ReadLevel) -> bool:
        """Return True if the current state satisfies `level` without waiting. A Strong read never does."""
        if self._failure is not None or not self.may_tell.is_set():
            return False
        match level:
            case Stale(max_age_s):
                return self._now_s() - self.current_at_s <= max_age_s
            case AtLeast(token):
                is_reached = token.at(self.identity.log_name) <= self.partition.applied_through
                return is_reached and not self._missing(level)
            case _:
                return False

    def _missing(self, level: ReadLevel) -> Sequence[str]:
        """Return the sites whose changes a reader's consistency token includes but this state lacks."""
        if self._exchanging is None or not isinstance(level, AtLeast):
            return ()
        return self._exchanging.missing(level.token)

    async def _wait_for(self, level: ReadLevel, newest: Callable[[], Awaitable[Position]]) -> None:
        self._check_open()
        current_at_s = self.current_at_s
        match level:
            case AtLeast(token):
                position = token.at(self.identity.log_name)
                if self._exchanging is not None and position > self.partition.applied_through:
                    # A site that lost its log goes on with a new, shorter one. `missing` knows what came back.
                    position = min(position, await newest())
            case Stale(max_age_s) if self._now_s() - current_at_s <= max_age_s:
                position = START
            case _:
                current_at_s = self._now_s()
                position = await newest()
        if position > self.partition.applied_through:
            await self.readers.wait_until(position)
        while self._missing(level):
            await self.readers.wait_until(Position(self.partition.applied_through + 1))
        self.current_at_s = max(self.current_at_s, current_at_s)
        if not self.may_tell.is_set():
            await self.may_tell.wait()
        # If the replica has stopped meanwhile, its successor may have deleted its files.
        self._check_open()

    @property
    def age_s(self) -> float:
        """Return the seconds since this replica was last known to be up to date."""
        return self._now_s() - self.current_at_s

    def _check_open(self) -> None:
        if self._failure is not None:
            raise self._failure.with_traceback(None)

    def _report(self, failures: Sequence[Failure], position: Position) -> None:
        """Log the commands that raised. Callers get few details, and senders of messages none."""
        self.raised += len(failures)
        for failure in failures:
            if failure.is_answered:
                then = "The service has handled it."
            elif failure.step is Step.REQUEST:
                then = "Its caller got an internal error. Nothing was changed."
            elif SETTLE_BY_HAND in failure.error or SEND_AGAIN in failure.error:
                then = "See `ropewalk dead-letters list`."
            else:
                then = "It is now a dead letter. Fix the service's code, then run `ropewalk dead-letters retry`."
            is_enqueued = failure.step is Step.TIMER and self.partition.evaluating is not None
            what = "an enqueued command" if is_enqueued else f"a {failure.step.name.lower()}"
            where = f"{self.identity.log_name}: {what} at position {position}"
            level = logging.ERROR
            if self.partition.evaluating is not None and failure.step in (Step.REQUEST, Step.TIMER):
                # The leader has logged the exception when it ran the command, within a rate limit.
                level = logging.WARNING if is_enqueued else logging.DEBUG
            LOG.log(level, "%s raised %s (%s). %s", where, failure.error, failure.line, then)
