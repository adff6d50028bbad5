"""The lifecycle of a partition with a replica in this process: recovery, leading, following and stopping.

    load ──► lead ──(another leads)──► follow ──(take_lead)──► lead …

`ropewalk.runtime.partition.election` decides its role. This module does the I/O for each role.

Checked by: tests/runtime/partition/test_leader.py, tests/runtime/replicas/test_replicas.py,
            ropewalk.testing.simulation.single_partition
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    suppress,
)
from functools import partial
from typing import Any, Final, Protocol, cast

from ropewalk.core.chain import Position
from ropewalk.core.limits import LEADER_BUSY_MAX_S, TERM_ATTEMPTS_MAX
from ropewalk.core.lsm.sstable import DamagedFile
from ropewalk.core.machine import IncompatibleCode, Machine
from ropewalk.core.partition import Partition
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError, described, sentence
from ropewalk.host.io_timeouts import IoTimeout
from ropewalk.host.tasks import Tasks, fail_future, is_set_within, open_tasks, shielded
from ropewalk.host.wake_event import WakeEvent
from ropewalk.net.rpc import Blocked
from ropewalk.net.transport import Transport
from ropewalk.observability.metrics import PartitionMetrics
from ropewalk.runtime.clocks.monotonic_clock import SteadyClock
from ropewalk.runtime.partition import election
from ropewalk.runtime.partition import leader as leaders
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.runtime.partition.checkpoint_uploader import CheckpointUploader
from ropewalk.runtime.partition.checkpoints import SCRUB_AFTER_S
from ropewalk.runtime.partition.election import ElectionAction, ElectionEvent, ElectionState, Role, SendPing, Tick
from ropewalk.runtime.partition.evaluator import Sequencer
from ropewalk.runtime.partition.heartbeats import Heartbeats
from ropewalk.runtime.partition.leader import Deposed
from ropewalk.runtime.partition.leader_watch import (
    FOLLOWER_SLEEP_S,
    PING_S,
    LeaderWatch,
    PingedLeader,
    SleepingFollower,
)
from ropewalk.runtime.partition.recovery import has_other_copies, replace_snapshots
from ropewalk.runtime.partition.relief import LeaderRelief
from ropewalk.runtime.partition.replica import Replica
from ropewalk.runtime.partition.writer import Identity
from ropewalk.runtime.service.handles import PartitionHandle
from ropewalk.storage.indexes.event_history import EventsKept
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.log import LogFull, Overtaken, SharedLog, Trimmed

LOG = logging.getLogger("ropewalk")
CLUSTER_LOG = logging.getLogger("ropewalk.cluster")

_FOLLOW_S: Final = 0.1
"""How often a follower polls a log that can't notify it of new records."""

_FOLLOW_READ_S: Final = 0.01
"""How often a follower polls the log while a reader waits for a newer state."""

_NOTICED_S: Final = 0.002

_FIRST_TERM_S: Final = 30.0
"""How long a start retries the first term of a shared log. Its servers may be electing a leader, for up to 9 s."""

_FIRST_TERM_AGAIN_S: Final = 0.2

_TAKE_ATTEMPTS_MAX: Final = 2
"""A follower's attempts to take over a leaderless partition.

The first often follows an outdated record, because a dying leader may not have announced its last one.
"""


class TransientFailure(NotAccepted):
    """A partition stopped for a reason that may be temporary, and will restart."""


class Resuming(TransientFailure):
    """A read-only replica stopped in order to load again, since the code that had outdated it is gone."""


class MachineFailure(NotAccepted):
    """A partition stopped because its machine raised an exception."""


class RemoteLeader(PartitionHandle, PingedLeader, Protocol):
    """A follower's interface to a partition's leader in another process.

    A read-only replica, whose program lacks code, also forwards reads and event subscriptions to it. `missed` is
    called when a caller finds that there is no leader.
    """

    missed: Callable[[], None]
    readers: int
    """How many queries in batches wait for the leader's position."""

    async def forget_before(self, time_ns: int) -> Position:
        """Have the leader write a `Purge` note, and return its record's position."""
        ...


class PartitionLifecycle:
    """The role of a local partition, and the loop that carries it out. `LocalPartition` adds the calls.

    It outlives its replica: a stopped partition is recovered with a new one. With `may_lead`, it takes over a
    leaderless partition at once, and otherwise only if no other process does for some seconds. `elsewhere` reaches
    the leader when that is another process. `announced` makes this process reachable once it leads; the exit stack it
    yields is closed when another takes over.
    """

    def __init__(
        self,
        machine: Machine,
        storage: Storage,
        identity: Identity,
        *,
        now_ns: Callable[[], int],
        bounds: Bounds,
        transport: Transport | None,
        accept_replay: bool = False,
        elsewhere: RemoteLeader | None = None,
        announced: Callable[[Any], AbstractAsyncContextManager[AsyncExitStack]] | None = None,
        events_kept: EventsKept | None = None,
        heartbeats: Heartbeats | None = None,
        leader_watch: LeaderWatch | None = None,
        sequencer: Sequencer | None = None,
    ) -> None:
        self._sequencer = sequencer
        self.relief = None if sequencer is None or elsewhere is None else LeaderRelief()
        """Set if other nodes can do most of a call's work, for as long as the service has one partition."""
        self.leader_watch = leader_watch or LeaderWatch()
        self._silent_since_s: float | None = None
        """When a shared ping began whose timeout has just woken this follower."""
        self._heartbeats = heartbeats or Heartbeats()
        self.identity = identity
        self.uploader: CheckpointUploader | None = None
        self._events_kept = events_kept
        self._elsewhere = elsewhere
        if elsewhere is not None:
            elsewhere.missed = self._on_leader_missed
        self._is_shared = isinstance(storage.log, SharedLog)
        self._announced = announced
        self._reachable = AsyncExitStack()
        """The RPC registrations of this leader. Closing them waits for their calls, so those are ended first."""
        self.may_lead = True
        self.is_handed_over = True
        """False if its leader stops without a handover, so that a takeover is no sign of a failure."""
        self.wait_for_older: Callable[[], Coroutine[object, object, None]] | None = None
        """Waits until no process with an older program is left to take over. They get the first chance."""
        self._older_wait: asyncio.Task[None] | None = None
        """The call of `wait_for_older` since the leader was lost."""
        self.defers_to_schema = False
        """True if this code would change the stored schema, and a process that wouldn't can take over."""
        self.awaits_old_release = False
        """True if it must not take over unasked, since that would begin a migration which may yet be withdrawn."""
        self.expects_leader = False
        """True if a read-only replica lets calls wait for a leader, since some running code can become one."""
        self.before_reload: Callable[[], None] = lambda: None
        """Called when the replica stops in order to become read-only, or to resume."""
        self._is_resuming = False
        self.idle_wait_s = 0.0
        """A longer wait between an idle follower's pings, for a partition with many followers."""
        self._now_s = asyncio.get_running_loop().time
        self._election = ElectionState()
        self._rank_ns = election.rank_ns(identity.log_name, identity.writer)
        self.metrics = PartitionMetrics(identity.service, identity.partition)
        self.clock_ns = now_ns
        self._clock = SteadyClock(now_ns, now_s=self._now_s)
        self._followed_time_ns: int | None = None
        self._bounds = bounds
        self._transport = transport
        self._tasks: Tasks
        self._arrived = WakeEvent()
        self.replica = self._new_replica(machine, storage, accept_replay=accept_replay)
        self._leader = self._new_leader(self.replica)
        self._lead_asked: asyncio.Future[None] | None = None
        """The outcome of the attempt to open a term, while the role is candidate or challenger."""
        self._lacks: IncompatibleCode | None = None
        self._blocked_because = ""
        """Why this process can't connect to the leader, while the election `is_blocked`."""
        self._damaged_file: DamagedFile | None = None
        """The damage that stopped this partition, until an intact snapshot is copied."""
        self._be_ready()

    def _be_ready(self) -> None:
        self._step(ElectionEvent.RESTARTED)
        self._is_resuming = False
        self._ready = asyncio.Event()
        self._ended = asyncio.Event()
        self.stopped_because: RopewalkError | None = None
        self.restart_failure = ""
        """Why the last attempt to recover this stopped partition failed. Its supervisor sets it."""

    @property
    def log_name(self) -> str:
        """The name of the partition's log."""
        return self.identity.log_name

    @property
    def partition(self) -> Partition:
        """The local replica's state."""
        return self.replica.partition

    @property
    def leads(self) -> bool:
        """True while this process leads the partition."""
        return self._election.role is Role.LEADER

    @property
    def only_shows(self) -> bool:
        """True if this program lacks code that the log was written with, so this process never leads."""
        return self._lacks is not None

    @property
    def _is_only_shown(self) -> bool:
        """True if this process lacks the code to lead the partition, and no other process leads it."""
        return self._lacks is not None and (
            self._elsewhere is None or (self.is_abandoned and not self.expects_leader)
        )

    @property
    def is_leaderless(self) -> bool:
        """True if the leader has missed this follower's last ping."""
        return self._election.leaderless_ns is not None

    @property
    def is_abandoned(self) -> bool:
        """True if the partition has had no leader for longer than a takeover needs."""
        return self._election.is_abandoned(self._monotonic_ns())

    @property
    def _defers(self) -> bool:
        return self.defers_to_schema or self.awaits_old_release or not self.may_lead

    @property
    def has_ended(self) -> bool:
        """True if this process no longer leads or follows the partition."""
        return self._election.has_ended

    @property
    def has_failed(self) -> bool:
        """True if it has ended because of a fault, which is `stopped_because`."""
        return self._election.role is Role.FAILED

    @property
    def may_come_back(self) -> bool:
        """True if the partition may restart: its failure is transient, or another process can lead it."""
        is_led = self._elsewhere is not None and isinstance(self.stopped_because, IncompatibleCode)
        return isinstance(self.stopped_because, TransientFailure) or is_led

    async def recover(self, *, prepare_lead: Callable[[], Awaitable[bool]] | None = None) -> None:
        """Load the newest good snapshot, apply the tail of the log, and open a term unless another process leads.

        `prepare_lead` returns True if a process with an older program could lead. That gets the first chance.
        """
        await self.replica.load()
        if self._elsewhere is not None:
            has_older = prepare_lead is not None and await prepare_lead()
            if has_older or self._defers or await self._is_led(self.replica):
                self.stopped_because = self._led_elsewhere()
                return
        try:
            await self._open_term_at_start()
        except LogFull as error:
            # It follows until there is room: only a node that runs writes snapshots and trims the logs.
            self.stopped_because = error
            return
        except NotAccepted as error:
            # The first term of a new log must be opened before any partition runs: see `missing_partitions`.
            applied = self.partition.applied
            if self._elsewhere is None or not applied.position or self.partition.head != applied:
                raise
            LOG.warning("Can't lead %s now. %s This node follows, and tries again.", self.log_name, error)
            self.stopped_because = error
            return
        self._step(ElectionEvent.TERM_OPENED)

    async def _open_term_at_start(self) -> None:
        """Open a term. Retry while a shared log is empty and refuses it, since there is no leader to follow."""
        ends_s = self._now_s() + _FIRST_TERM_S
        while True:
            try:
                await self._leader.open_term()
            except NotAccepted as error:
                is_first = self._elsewhere is not None and not self.partition.head.position
                if not is_first or isinstance(error, LogFull) or self._now_s() >= ends_s:
                    raise
                await asyncio.sleep(_FIRST_TERM_AGAIN_S)
                with suppress(NotAccepted):
                    await self.replica.catch_up()
                if self.partition.head.position:
                    # Another node has opened it.
                    raise
            else:
                return

    def reset(self, machine: Machine) -> None:
        """Discard the state of a failed `recover`, so that it can be repeated with a new `machine`."""
        failed = self.replica
        self.replica = self._new_replica(machine, failed.storage, accept_replay=self.partition.results.accepts_others)
        self.replica.opinion = failed.opinion
        self._leader = self._new_leader(self.replica)

    async def show(self, machine: Machine, lacks: IncompatibleCode, storage: Storage | None = None) -> bool:
        """Switch to read-only mode with a new `machine`. Return False if the machine does not support that."""
        replica = self._new_replica(machine, storage or self.replica.storage)
        if not await replica.load_to_show():
            return False
        self._be_ready()
        self.replica, self._lacks, self.stopped_because = replica, lacks, lacks
        is_led = await self._is_led(replica)
        self._step(ElectionEvent.LEADER_ASSUMED if is_led else ElectionEvent.LEADER_ABSENT)
        if is_led or self.expects_leader:
            CLUSTER_LOG.info("%s is left to other nodes. %s", self.log_name, lacks)
        else:
            LOG.error("%s can only be read now. %s", self.log_name, lacks)
        return True

    def resume(self) -> None:
        """Stop this read-only replica, so that its supervisor loads it as a start does."""
        self._is_resuming = True
        self._arrived.set()

    async def recover_again(self, machine: Machine, storage: Storage) -> None:
        """Recover a stopped partition from storage, ready for `run`.

        It leads again, unless another process does or should; then it follows. Raises as `recover` does, and then
        nothing has changed.
        """
        if self._damaged_file is not None:
            await replace_snapshots(storage, self._damaged_file)
            self._damaged_file = None
        replica = self._new_replica(machine, storage)
        leader = self._new_leader(replica)
        replica.opinion = self.replica.opinion
        await replica.load()
        if replica.partition.time_ns != self.partition.time_ns:
            # Others have led meanwhile, and may have set the time back.
            self._clock.restart(from_ns=replica.partition.time_ns)
        defers = self._defers or self.only_shows or replica.is_upgrading
        leads = self._elsewhere is None or not (defers or await self._is_led(replica))
        if leads:
            await leader.open_term()
        self.replica, self._leader = replica, leader
        self._lacks = None
        self._be_ready()
        self._step(ElectionEvent.TERM_OPENED if leads else ElectionEvent.LEADER_ASSUMED)
        self.stopped_because = None if leads else self._led_elsewhere()

    async def take_lead(self) -> None:
        """Take over leadership from any current leader, and return once this process leads.

        Raises NotAccepted if other processes keep winning, or the partition has stopped.
        """
        while self.leads:
            # It may have been deposed unnoticed: a record that counts proves that it was not.
            with suppress(NotAccepted):
                await self._leader.newest()
                return
            await asyncio.sleep(_NOTICED_S)
        if not self._election.follows or self._lacks is not None:
            raise self._refusal()
        self._step(ElectionEvent.LEAD_REQUESTED)
        self._lead_asked = self._lead_asked or asyncio.get_running_loop().create_future()
        await shielded(self._lead_asked)

    async def wait_deposed(self) -> None:
        """Wait until this process has noticed that another process has taken over."""
        while self.leads:
            self._leader.look()
            await asyncio.sleep(_NOTICED_S)

    async def run(self, tasks: Tasks) -> None:
        """Lead or follow until stopped, or until an error occurs that no retry fixes."""
        self._tasks = tasks
        name = self.log_name
        if self._lacks is not None and self._elsewhere is None:
            return self._end(self._lacks)
        checkpoints = self.replica.checkpoints
        beside = [tasks.create_task(checkpoints.check_blobs(after_s=SCRUB_AFTER_S))]
        # One that only shows the state would hold the log for ever. With a newer program it copies a snapshot.
        if self._is_shared and self._lacks is None:
            beside.append(tasks.create_task(checkpoints.hold_log()))
            if (nearly_full := self.replica.storage.nearly_full) is not None:
                beside.append(tasks.create_task(checkpoints.make_room(nearly_full, wake=self._arrived.set)))
            if (archive := self.replica.storage.archive) is not None:
                self.uploader = CheckpointUploader(checkpoints, self.replica.storage, archive, log_name=name)
                beside.append(tasks.create_task(self.uploader.run()))
        try:
            while not self.has_ended:
                if self.leads:
                    with (
                        self._heartbeats.leading(name, self.partition.term),
                        self.leader_watch.leading(name, self.partition, self._leader.look),
                    ):
                        await self._lead()
                elif self._election.is_stopping:
                    self._step(ElectionEvent.DRAINED)
                elif self._is_resuming:
                    return self._end(Resuming(f"{name} is being loaded again, to resume."))
                elif self._lead_asked is not None:
                    await self._take_lead(self._lead_asked)
                else:
                    await self._follow()
            self._end(NotAccepted(f"{name} has stopped."))
        except asyncio.CancelledError:
            self._end(NotAccepted(f"{name} was cancelled."))
            raise
        except (NotAccepted, OutcomeUnknown, OSError, Trimmed) as error:
            # A replica that was cut off while the log was trimmed starts again with another one's snapshot.
            where = f"{name} stopped after position {self.partition.applied.position}"
            LOG.error("%s: %s", where, error)
            self._end(TransientFailure(f"{where}: {error}"))
        except RopewalkError as error:
            # Old code becomes read-only in every rolling deploy, and `show` reports that.
            if not (isinstance(error, IncompatibleCode) and self.expects_leader):
                LOG.error("%s stopped after position %d: %s", name, self.partition.applied.position, error)
            if isinstance(error, DamagedFile) and has_other_copies(self.replica.storage):
                self._damaged_file = error
                self._end(TransientFailure(f"{name} has a damaged file, and is copying an intact snapshot."))
            else:
                self._end(error)
        except Exception as error:
            # The supervisor: whatever a machine raises stops its own partition and nothing else.
            where = f"{name} stopped after position {self.partition.applied.position}"
            LOG.exception(where)
            fix = "Fix the service's code and start it again."
            self._end(MachineFailure(f"{where}: {sentence(described(error))} {fix}"))
        finally:
            for each in beside:
                each.cancel()
            await self._reachable.aclose()

    async def wait_ready(self) -> None:
        """Wait until the partition serves local and remote callers, or has stopped."""
        await self._ready.wait()

    async def wait_stopped(self) -> None:
        """Wait until the partition has stopped and none of its tasks uses its storage."""
        await self._ended.wait()
        # A snapshot may still be written, or an append repeated: both would meet a log that was closed.
        await self._tasks.wait_ended()

    async def stop(self, *, saves: bool = True) -> None:
        """Stop accepting calls, answer the accepted ones, and write a snapshot unless `saves` is false."""
        self._step(ElectionEvent.STOP_REQUESTED)
        self._leader.stop()
        await self._ended.wait()
        checkpoints = self.replica.checkpoints
        is_drained = self._election.role is Role.STOPPED
        if not is_drained or checkpoints.is_saving or self.partition.results.has_unnoted_failures:
            return
        if self._lacks is not None or not saves:
            # The state is one for readers only.
            return
        if self.partition.applied.position > checkpoints.newest:
            await checkpoints.save(self.partition)

    async def _lead(self) -> None:
        """Serve calls until told to stop, or until another process leads."""
        self.metrics.leads.set(1)
        if self.uploader is not None:
            self.uploader.note_leading()
        term = await self._reachable.enter_async_context(
            AsyncExitStack() if self._announced is None else self._announced(self)
        )
        self._ready.set()
        if self._elsewhere is not None:
            self._tasks.create_task(_end_waits(self._elsewhere))
        try:
            await self._leader.serve(self._tasks)
            self._step(ElectionEvent.DRAINED)
        except Deposed as error:
            # Usually a handover. After a failure, the successor has logged a warning.
            CLUSTER_LOG.info("%s This one follows.", error)
            self._step(ElectionEvent.DEPOSED)
            if muted_s := self._heartbeats.muted_s:
                LOG.warning(
                    "%s got no heartbeat for %.1f s, probably as C code held the GIL.", self.log_name, muted_s
                )
                self._step(election.Muted(round(muted_s * 1e9)))
            self.stopped_because = error
            self._leader.end(error)
            self.metrics.leads.set(0)
            await self._end_term(term)

    async def _end_term(self, term: AsyncExitStack) -> None:
        """Finish the pending requests to this leader. A Strong read among them needs the next one's records."""
        ended = asyncio.Event()

        async def catch_up() -> None:
            while not ended.is_set():
                await self._catch_up()
                await is_set_within(ended, _FOLLOW_S)

        async with open_tasks() as tasks:
            timer = asyncio.get_running_loop().call_later(_FOLLOW_S, lambda: tasks.create_task(catch_up()))
            try:
                await term.aclose()
            finally:
                timer.cancel()
                ended.set()

    async def _take_lead(self, asked: asyncio.Future[None]) -> None:
        """Try to open a term. On failure, keep following unless a record was only partly applied.

        Two followers of a leaderless partition may try at once. The first wins, and the other yields.
        """
        self._silent_since_s = None
        # Stop answering to the name of its last term.
        await self._reachable.aclose()
        self._continue_time()
        leader, term = self._new_leader(self.replica), self.partition.term
        began_ns = self._monotonic_ns()
        try:
            await self.replica.catch_up()
            insists = self._election.role is Role.CHALLENGER
            if not insists and self.partition.term > term:
                raise NotAccepted(f"Another process leads {self.log_name} now.")
            await leader.open_term(
                give_up=lambda: self._election.is_stopping,
                attempts_max=TERM_ATTEMPTS_MAX if insists else _TAKE_ATTEMPTS_MAX,
                yields=not insists,
            )
        except NotAccepted as error:
            if self.partition.head != self.partition.applied:
                # A record may have taken half its effect, for example where the disk refused a blob.
                raise
            self._step(ElectionEvent.LOG_FULL if isinstance(error, LogFull) else ElectionEvent.TERM_REFUSED)
            if isinstance(error, Overtaken) or self.partition.term > term:
                self._step(election.Outrun(self._monotonic_ns() - began_ns))
            fail_future(asked, error)
        else:
            self._leader, self.stopped_because = leader, None
            self._step(ElectionEvent.TERM_OPENED)
            asked.set_result(None)
        # After any other error the partition stops, and tells who asked.
        self._lead_asked = None

    async def _follow(self) -> None:
        """Apply the leader's new records, and wait for more."""
        replica = self.replica
        if replica.damage is not None:
            raise replica.damage
        self._arrived.clear()
        silent_since_s, self._silent_since_s, read_through = self._silent_since_s, None, self.partition.read_through
        await self._catch_up()
        self._continue_time()
        if self._lacks is not None or replica.look_for_failures():
            replica.listeners.tell(self.partition.applied_through)
            if replica.checkpoints.is_due and self._lacks is None:
                self._tasks.create_task(replica.checkpoints.save(self.partition))
        self._ready.set()
        if self._elsewhere is not None and (ping := self._step(self._tick())) is not None:
            is_current = False
            if silent_since_s is not None and self.partition.read_through == read_through:
                self._elsewhere.note_silence()
                self._report_failed_ping(ElectionEvent.PING_TIMED_OUT, began_s=silent_since_s)
            else:
                is_current = await self._ping(self._elsewhere, ends_ns=ping.ends_ns)
            if self._lead_asked is not None:
                return
            if is_current and self._may_sleep:
                await self._sleep(self._elsewhere)
                return
        if self._is_shared:
            log = cast(SharedLog, replica.storage.log)
            wait_s = self._election.ping_interval_ns / 1e9
            if self._election.leaderless_ns is None and not replica.readers.waiting:
                wait_s = max(wait_s, self.idle_wait_s)
            await self._arrived.wait_or(partial(log.wait, after=self.partition.read_through, deadline_s=wait_s))
        else:
            await is_set_within(self._arrived, _FOLLOW_READ_S if replica.readers.waiting else _FOLLOW_S)

    @property
    def _may_sleep(self) -> bool:
        is_busy = self.replica.readers.waiting or self.replica.checkpoints.is_saving
        return self._is_shared and self.leader_watch.is_running and self.idle_wait_s <= PING_S and not is_busy

    async def _sleep(self, elsewhere: RemoteLeader) -> None:
        """Wait for records or callers, and leave the pings to the `LeaderWatch`."""
        log, partition = cast(SharedLog, self.replica.storage.log), self.partition
        follower = SleepingFollower(elsewhere, partition.applied.position, self._on_leader_missed)
        with self.leader_watch.sleeping(partition.leader, self.log_name, follower):
            await self._arrived.wait_or(partial(log.wait, after=partition.read_through, deadline_s=FOLLOWER_SLEEP_S))
        self._silent_since_s = follower.silent_since_s

    def _continue_time(self) -> None:
        """Resync the clock to the newest record, so that time continues from it if this node takes over."""
        if self.partition.time_ns != self._followed_time_ns:
            self._followed_time_ns = self.partition.time_ns
            self._clock.restart(from_ns=self._followed_time_ns)

    async def _catch_up(self) -> None:
        """Apply new records, and report them to the election as a sign of a leader."""
        read_through, term = self.partition.read_through, self.partition.term
        await self.replica.catch_up()
        if self.partition.term != term:
            self._step(ElectionEvent.NEW_TERM_READ)
        elif self.partition.read_through > read_through:
            self._step(ElectionEvent.RECORDS_READ)

    def _on_leader_missed(self) -> None:
        self._step(ElectionEvent.LEADER_MISSED)

    def _tick(self) -> Tick:
        return Tick(
            self._rank_ns,
            can_lead=self._lacks is None and not self.awaits_old_release,
            is_drained=not self.may_lead,
            defers_to_older=self._defers_to_older(),
            defers_to_schema=self.defers_to_schema,
        )

    def _defers_to_older(self) -> bool:
        """Return True while an older process may take over. Without a leader, begin to find that out."""
        if self.wait_for_older is None or not self.replica.is_upgrading:
            return False
        if self._older_wait is None and self.is_leaderless:
            self._older_wait = self._tasks.create_task(self.wait_for_older())
        return self._older_wait is None or not self._older_wait.done()

    async def _ping(self, elsewhere: RemoteLeader, *, ends_ns: int | None) -> bool:
        """Ping the leader, and report the outcome. Return True if it is at the same position as this replica."""
        began_s = self._now_s()
        try:
            async with IoTimeout(None if ends_ns is None else ends_ns / 1e9 - began_s):
                [position] = await elsewhere.ping([self.log_name])
        except Blocked as error:
            self._blocked_because = sentence(error)
            self._step(ElectionEvent.PING_BLOCKED)
        except NotAccepted:
            self._report_failed_ping(ElectionEvent.PING_REFUSED, began_s=began_s)
        except OutcomeUnknown, TimeoutError:
            # It may be busy. Then its records show that it is there.
            await self._catch_up()
            self._report_failed_ping(ElectionEvent.PING_TIMED_OUT, began_s=began_s)
        else:
            self._step(ElectionEvent.PING_ANSWERED)
            return position == self.partition.applied.position
        return False

    def _report_failed_ping(self, failure: ElectionEvent, *, began_s: float) -> None:
        """Report a failed ping to the election, after the events that may explain it."""
        if (heartbeat := self._heartbeats.latest(self.log_name, self.partition.term)) is not None:
            self._step(heartbeat)
        if self._heartbeats.was_blocked(within_s=self._now_s() - began_s):
            self._step(ElectionEvent.RESUMED)
        self._step(failure)

    async def _is_led(self, replica: Replica) -> bool:
        """Return True if another process leads the partition, even one too busy to respond to a ping."""
        if self._elsewhere is None:
            return False
        try:
            await self._elsewhere.ping()
        except Blocked, OutcomeUnknown:
            return True
        except NotAccepted:
            return await self._heartbeats.is_busy(self.log_name, replica.partition.term)
        return True

    def _step(self, event: election.ElectionInput) -> SendPing | None:
        """Report an event to the election and execute its action. A ping is returned, for the caller to await."""
        self._election, action = election.step(self._election, event, self._monotonic_ns())
        if self._older_wait is not None and (self.has_ended or not self.is_leaderless):
            self._older_wait.cancel()
            self._older_wait = None
        match action:
            case ElectionAction.WAKE:
                self._arrived.set()
            case ElectionAction.TAKE_OVER:
                if self._election.is_leader_stuck:
                    message = "The leader of %s has been blocked for over %g s. This one takes over."
                    LOG.warning(message, self.log_name, LEADER_BUSY_MAX_S)
                else:
                    level = logging.WARNING if self.is_handed_over else logging.INFO
                    LOG.log(level, "No process leads %s. This one takes over.", self.log_name)
                self._lead_asked = self._lead_asked or asyncio.get_running_loop().create_future()
            case ElectionAction.STOP_LEADER:
                self._leader.stop()
            case _:
                return action
        return None

    def _monotonic_ns(self) -> int:
        return round(self._now_s() * 1e9)

    def _new_replica(self, machine: Machine, storage: Storage, *, accept_replay: bool = False) -> Replica:
        replica = Replica(
            machine,
            storage,
            self.identity,
            arrived=self._arrived,
            snapshot_log_bytes=self._bounds.snapshot_log_bytes,
            accept_replay=accept_replay,
            events_kept=self._events_kept,
        )
        replica.partition.own_retention = self._bounds.retention
        replica.checkpoints.hold = self._bounds.log_hold
        return replica

    def _new_leader(self, replica: Replica) -> leaders.Leader:
        return leaders.Leader(
            replica,
            now_ns=self.clock_ns,
            clock=self._clock,
            bounds=self._bounds,
            transport=self._transport,
            arrived=self._arrived,
            metrics=self.metrics,
            may_sleep=self.leader_watch.is_pinged_steadily,
            sequencer=self._sequencer,
        )

    def _led_elsewhere(self) -> Deposed:
        return Deposed(f"Another process leads {self.log_name}.")

    def _refusal(self) -> NotAccepted:
        return NotAccepted(str(self.stopped_because or f"{self.log_name} is shutting down."), retry_after_s=1.0)

    def _end(self, because: RopewalkError) -> None:
        if isinstance(because, IncompatibleCode | Resuming):
            self.before_reload()
        self.stopped_because = because
        self._step(ElectionEvent.ENDED)
        self._leader.end(because)
        refusal = self._refusal()
        if self._lacks is None or self._elsewhere is not None:
            self.replica.close(refusal)
        fail_future(self._lead_asked, refusal)
        # It may start again, and must not take the lead then for somebody who was refused.
        self._lead_asked = None
        self.metrics.leads.set(0)
        self._ready.set()
        self._ended.set()


async def _end_waits(elsewhere: RemoteLeader) -> None:
    """Release local callers that still wait for the previous leader, now that this process leads."""
    with suppress(NotAccepted, OutcomeUnknown):
        await elsewhere.ping()
