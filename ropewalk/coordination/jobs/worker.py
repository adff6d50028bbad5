"""The worker: it leases jobs, runs their handlers, and reports the results.

It has one exchange with the queue at a time (`messages.Poll`), which carries all results, heartbeats and new jobs.
So a busy worker costs one record for many jobs. One with free slots waits with a long poll. An idle one also leaves
its next poll with the leader (`standing_polls`), which any later exchange overtakes.

A node also has a worker for each shard that it leads. They share the slots of its main worker, which has precedence.

A node's worker may also begin a job that the queue doesn't have yet. A poll claims its lease once it has taken
long, or has a result that its sender needs.

Promise:    a result is reported until the queue has recorded or refused it; a job is cancelled when its lease is
            lost, or can't be renewed in time; a stopping worker finishes its jobs or hands them back; a result that
            the queue can't take fails only its own job.
Not given:  stopping a job that ignores cancellation, blocks the event loop, or runs in a thread.
Checked by: tests/coordination/jobs/test_worker.py
"""

import asyncio
import logging
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, nullcontext, suppress
from contextvars import copy_context
from functools import partial
from secrets import token_hex
from time import perf_counter
from typing import Final, NamedTuple

import msgspec

from ropewalk.coordination.jobs.client import AWAIT_JOBS, POLL, AwaitJobs
from ropewalk.coordination.jobs.limits import (
    ERROR_CHARS_MAX,
    JOB_ID_CHARS_MAX,
    JOB_LEASE_S,
    JOBS_AT_ONCE_MAX,
    POLL_BYTES,
    STANDING_POLL_MAX_S,
    VALUE_BYTES_MAX,
    WORKER_LISTED_S,
)
from ropewalk.coordination.jobs.messages import (
    AFTER_EARLIER_ATTEMPT,
    AttemptOutcome,
    AttemptResult,
    Declined,
    Define,
    Enqueue,
    FinalFailure,
    LeasedJob,
    Poll,
    Polled,
    QueueSettings,
    ScheduleSettings,
    Stamped,
    UnstorableResult,
)
from ropewalk.coordination.jobs.owners import WORKFLOW_QUEUES
from ropewalk.coordination.jobs.receipts import changed_receipts
from ropewalk.coordination.jobs.releases import ACTIVATION_FORM
from ropewalk.coordination.jobs.retry_after import pause_ms_of
from ropewalk.coordination.jobs.standing_polls import STANDING_POLL, StandingPoll
from ropewalk.coordination.jobs.value_sizes import size_problem
from ropewalk.errors import Failed, NotAccepted, OutcomeUnknown, Rejected, described
from ropewalk.host.linger import Linger
from ropewalk.host.retry_loops import RetryLoop
from ropewalk.host.tasks import background_tasks, is_set_within
from ropewalk.http.clients.client import WAIT_S, Reachable, ServiceClient, connect
from ropewalk.http.problems import blames_content
from ropewalk.observability.function_meters import FunctionMeter, FunctionMeters
from ropewalk.observability.sentry_scopes import attempt_scope
from ropewalk.observability.tracebacks import format_frames
from ropewalk.observability.traces import continued

LOG = logging.getLogger("ropewalk")

CONCURRENCY: Final = 100
"""How many jobs one worker runs at once, by default."""

GRACE_S: Final = 20.0
"""How long a stopping worker lets its jobs finish. Kubernetes kills a process after 30 seconds."""

_AGAIN_S: Final = 0.2
_EMPTY_POLLS_MAX: Final = 8
"""After so many in a row, a worker pauses between polls: the queue may keep its jobs for another release."""

_STANDING_INTERVAL_MAX_S: Final = 1.0
"""The least time between standing polls doubles up to this while they bring no job."""

_LEAVE_S: Final = 2.0
_HEARTBEATS: Final = 5
"""Polls in the time of one lease."""

_HOLDING_BYTES: Final = POLL_BYTES // 2
"""The room in a poll for the ids of running jobs: about 5,000 usual ones. A larger poll could be refused."""

_HELD_OVERHEAD_BYTES: Final = 10

_NEARLY_IDLE_JOBS: Final = 8
"""From so many running jobs, a worker leaves it to the queue to divide new ones among all workers."""

_MAIN_SLOTS_MIN: Final = 8
"""The slots that the workers of shards leave free. When slots are scarce, only the main worker leases jobs."""

_UNCLAIMED_MAX: Final = 400
"""The jobs that a worker may have without leases. One poll must be able to claim them all."""

SETTLED: Final = b'{"is_settled":true}'
"""The result of a job whose sender knows its end already. Unless the queue has that job, it is not reported."""


class _Unclaimed(NamedTuple):
    """A job that runs without a lease, and the timers that cause its claim, and that stop it if that fails."""

    job: Enqueue
    timers: Sequence[asyncio.TimerHandle]
    is_over: asyncio.Event
    """Set once it has a lease, or needs none any more."""


class WorkerContext(NamedTuple):
    """The connections of a worker: the node or URLs that it was given, and its client of that service."""

    at: Reachable
    client: ServiceClient


Handler = Callable[[WorkerContext, LeasedJob], Awaitable[bytes | Stamped]]
"""A function that runs a job, and returns its result as JSON. `Rejected` ends it; other errors are retried."""


class JobKind(msgspec.Struct, frozen=True):
    """A queue's settings, and the handler of its jobs. An attempt that takes more than `timeout_s` fails.

    Without `has_grace`, a stopping worker hands its jobs back at once. With `needs_node`, nodes run it even if they
    leave other jobs to workers. `encode_refusal` returns the JSON that is stored as a rejected job's result.
    `weight` is how much a running job counts against the worker's concurrency. `runs_to_end` tells, for a job's id,
    whether its cancellation must wait for the handler, because that can't stop the work.
    """

    settings: QueueSettings
    handler: Handler
    timeout_s: float | None = None
    has_grace: bool = True
    needs_node: bool = False
    encode_refusal: Callable[[Rejected], bytes] = lambda _: b""
    weight: float = 1.0
    runs_to_end: Callable[[str], bool] = lambda _: False
    release: Callable[[], bytes] = bytes
    types: Callable[[], bytes] = bytes
    newer: Callable[[], tuple[bytes, ...]] = tuple
    deployed: Callable[[], tuple[bytes, ...]] = tuple
    """For an app's jobs: see `releases.Releases`."""
    meter: FunctionMeter | None = None
    """Counts the attempts of an app's job for the console."""
    close: Callable[[ServiceClient], Awaitable[None]] | None = None
    """Releases what the handler has kept for the worker with this client, once that has stopped."""
    runs_in_shards: bool = False
    """True if an attempt needs nothing from its queue but its lease, and no limit counts it."""


def definition_of(
    kinds: Sequence[JobKind], schedules: list[ScheduleSettings], others: Sequence[QueueSettings] = ()
) -> Define:
    """Return the command that puts some kinds of jobs, schedules and `others` among the queues into force."""
    types = {each.settings.name: each.types() for each in kinds if each.release()}
    release = max([each.release() for each in kinds], default=b"")
    newer, deployed = next(((each.newer(), each.deployed()) for each in kinds if each.release()), ((), ()))
    queues = [*(each.settings for each in kinds), *others]
    return Define(queues, schedules, release, types, newer=newer, deployed=deployed)


@asynccontextmanager
async def running_jobs(
    at: Reachable,
    kinds: Sequence[JobKind],
    *,
    concurrency: int = CONCURRENCY,
    lease_s: float = JOB_LEASE_S,
    grace_s: float = GRACE_S,
    name: str = "",
    lock: str = "",
    shard: int = 0,
    main: Worker | None = None,
    awaits_limits: bool = False,
) -> AsyncIterator[Worker]:
    """Run jobs of these kinds while the block runs. `at` is a node, or the URLs of a service's nodes.

    When the block ends, running jobs get `grace_s` seconds to finish, and are then handed back.
    For `lock` and `shard`, see `Poll`. A shard's worker shares the slots of the `main` one.
    One that `awaits_limits` takes no job of a kind until the queue has that kind's limits.
    """
    if concurrency < 1 or not kinds:
        raise Rejected(f"Can't run {concurrency} jobs of {len(kinds)} kinds. Use at least one job and one kind.")
    async with connect(at) as client, AsyncExitStack() as stack:
        for close in {kind.close for kind in kinds if kind.close is not None}:
            stack.push_async_callback(close, client)
        nodes = [client]
        if isinstance(at, Sequence) and not isinstance(at, str):
            nodes = [await stack.enter_async_context(connect(url)) for url in at]
        worker = Worker(
            WorkerContext(at, client),
            kinds,
            concurrency=concurrency,
            lease_s=lease_s,
            name=name,
            lock=lock,
            shard=shard,
        )
        if awaits_limits:
            worker.limited = tuple(each.settings for each in kinds if each.settings.has_limits)
        if main is not None:
            stack.enter_context(worker.sharing_slots_of(main))
        # A standing poll would keep the shared slots for seconds.
        standing = [] if shard else [worker.stand_for_ever(nodes)]
        try:
            async with background_tasks(worker.poll_for_ever(), worker.await_jobs_for_ever(), *standing):
                try:
                    yield worker
                finally:
                    await worker.drain(grace_s)
        finally:
            await worker.leave()


class Worker:
    """One worker's leases and running jobs. Create it with `running_jobs`."""

    def __init__(
        self,
        context: WorkerContext,
        kinds: Sequence[JobKind],
        *,
        concurrency: int,
        lease_s: float,
        name: str,
        lock: str = "",
        shard: int = 0,
    ) -> None:
        # The random part tells a restarted worker from its predecessor, whose leases it must not take for its own.
        self.name = f"{(name or f'{socket.gethostname()}:{os.getpid()}')[:128]}:{token_hex(4)}"
        self._context, self.lock, self._shard = context, lock, shard
        self._kinds = {kind.settings.name: kind for kind in kinds}
        self.limited: tuple[QueueSettings, ...] = ()
        """See `Poll.limited`."""
        self._left: set[str] = set()
        """The queues whose new jobs it leaves to other workers."""
        self._unfinished: set[str] = set()
        """The queues of the jobs that it has started since it last had none."""
        own = FunctionMeters()
        self._meters = {name: kind.meter or own.of("job", name) for name, kind in self._kinds.items()}
        self.release = max([kind.release() for kind in kinds], default=b"")
        self._concurrency, self._lease_s = concurrency, lease_s
        self._loop = asyncio.get_running_loop()
        self._running: dict[tuple[str, int], tuple[LeasedJob, asyncio.Task[None]]] = {}
        self._stopped: dict[tuple[str, int], AttemptResult] = {}
        self._cancelled: set[tuple[str, int]] = set()
        self._results: list[AttemptResult] = []
        self._unclaimed: dict[tuple[str, int], _Unclaimed] = {}
        self._claiming: set[tuple[str, int]] = set()
        """The unclaimed jobs that a poll has named, so the queue may know them."""
        self._variables = copy_context()
        self._has_news, self._is_idle, self._has_room = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._expiry: asyncio.TimerHandle | None = None
        self._next_poll: asyncio.TimerHandle | None = None
        self._may_stand = asyncio.Event()
        """Set while this worker has no job, no result to report and no exchange in progress."""
        self._is_draining = False
        self._draining_since_s = 0.0
        self._peers: list[Worker] = [self]
        """The workers that share its slots. The first is the main one."""
        self._requested = 0
        """The most jobs that its unanswered polls may bring."""
        self._demand = _MAIN_SLOTS_MIN
        """The slots that it may ask for as the main worker beside others, and that those leave to it."""
        self._lacks_room = False
        self._polls = 0
        self._linger = Linger()
        self._started_max: int | None = None
        self.started = 0
        """The number of attempts that this worker has started. Each sets `has_started`."""
        self.has_started = asyncio.Event()

    @property
    def is_half_free(self) -> bool:
        """True if this worker would take jobs for at least half of its slots now."""
        return not self._left and 2 * self._room() >= self._concurrency

    @property
    def queues(self) -> Sequence[str]:
        """The queues whose jobs this worker can run."""
        return [*self._kinds]

    @property
    def left_queues(self) -> Collection[str]:
        """The queues whose new jobs it leaves to other workers."""
        return self._left

    @property
    def has_jobs(self) -> bool:
        """True if it runs a job, or has a result to report."""
        return bool(self._running or self._results)

    @contextmanager
    def sharing_slots_of(self, main: Worker) -> Iterator[None]:
        """Count this worker's jobs and those of another against one concurrency, during the block."""
        self._peers, self._concurrency = main._peers, main._concurrency
        self._peers.append(self)
        # Its standing poll asks for all slots, so a new poll must overtake that.
        main._has_news.set()
        try:
            yield
        finally:
            self._peers.remove(self)
            self._offer_room()

    def is_nearly_idle_for(self, queue: str) -> bool:
        """Return True if this worker would take a queue's next job, and runs few others."""
        if queue not in self._kinds or queue in self._left or self._started_max is not None:
            return False
        return len(self._running) + len(self._results) < min(_NEARLY_IDLE_JOBS, self._concurrency)

    @property
    def unclaimed_room(self) -> int:
        """The number of further jobs that it may begin without leases. Half of its slots are kept for the queue."""
        load = self._load + sum([peer._load for peer in self._peers if peer is not self])
        return 0 if self._is_draining or 2 * load >= self._concurrency else _UNCLAIMED_MAX - len(self._unclaimed)

    def start_unclaimed(
        self, job: Enqueue, *, newer: tuple[bytes, ...], since_s: float, trace: dict[str, str]
    ) -> bool:
        """Begin a job that its sender leaves to this worker for a lease from `since_s`. Return False if it can't."""
        claim_s, held = since_s + self._lease_s / _HEARTBEATS, (job.id, 1)
        if self._is_draining or self._loop.time() >= claim_s:
            return False
        timers = (
            self._loop.call_at(claim_s, self._claim_soon, held),
            self._loop.call_at(since_s + self._lease_s, self._give_up_lease, held),
        )
        self._unclaimed[held] = _Unclaimed(job, timers, asyncio.Event())
        if self._started_max is not None:
            # The quota is for the queue's jobs.
            self._started_max += 1
        leased = LeasedJob(job.id, job.queue, job.arguments, 1, 0, newer=newer, trace=trace)
        # Not in the caller's context, which may have its identity, its deadline or its own job.
        self._variables.copy().run(self._begin, [leased])
        return True

    async def claim(self, held: tuple[str, int], *, within_s: float) -> None:
        """Wait for the lease of an attempt, if that runs here without one."""
        if (unclaimed := self._unclaimed.get(held)) is not None:
            self._claim_soon(held)
            await is_set_within(unclaimed.is_over, within_s)

    def _claim_soon(self, held: tuple[str, int]) -> None:
        self._claiming.add(held)
        self._has_news.set()

    def leave_to_others(self, queues: Collection[str]) -> None:
        """Take no new job from these queues, until the next call. Running jobs go on."""
        left = self._kinds.keys() & queues
        if left != self._left:
            self._left = left
            # A new poll overtakes the standing one.
            self._has_news.set()

    def set_quota(self, starts: int | None) -> None:
        """Lease only so many more jobs until the next call, or with None any number."""
        if self._started_max is not None and self.started >= self._started_max:
            self._has_news.set()
        if starts is not None and self._may_stand.is_set() and starts < self._free:
            # The standing poll asks for more, so a new poll must overtake it.
            self._has_news.set()
        self._started_max = None if starts is None else self.started + starts

    async def poll_for_ever(self) -> None:
        """Exchange results and leases with the queue, until cancelled. Raises Rejected if the service refuses it."""
        retries = RetryLoop(
            f"Worker {self.name}: ", pause_s=_AGAIN_S, on=(NotAccepted, OutcomeUnknown), warns_once=True
        )
        while True:
            # Under load, more results and new jobs then share the poll. One that is half full goes at once.
            if 0 < 2 * len(self._results) < self._concurrency and (
                wait_s := self._linger.seconds(len(self._results) + len(self._running))
            ):
                await asyncio.sleep(wait_s)
            self._has_news.clear()
            await retries.run(self._poll)
            # Short jobs end in their first step. Then the next poll follows at once, and no long poll is needed.
            await asyncio.sleep(0)
            self._lacks_room = False
            self._offer_room()
            if not self._results:
                self._lacks_room = not self._free
                if not self._lacks_room:
                    self._has_room.set()
                    if not self._running:
                        self._may_stand.set()
                self._schedule_poll()
                try:
                    await self._has_news.wait()
                finally:
                    self._may_stand.clear()
                    self._unschedule_poll()

    def _offer_room(self) -> None:
        """Let the peers that had no free slot wait for jobs again, if they have one now."""
        for peer in self._peers:
            if peer._lacks_room and peer._free:
                peer._lacks_room = False
                peer._has_room.set()

    def _schedule_poll(self) -> None:
        """Set the time of the next poll, which renews the leases, or keeps an idle worker listed."""
        quiet_s = WORKER_LISTED_S / 3
        if self._running:
            quiet_s = min(quiet_s, self._lease_s / _HEARTBEATS)
        self._unschedule_poll()
        self._next_poll = self._loop.call_later(quiet_s, self._has_news.set)

    def _unschedule_poll(self) -> None:
        if self._next_poll is not None:
            self._next_poll.cancel()

    async def await_jobs_for_ever(self) -> None:
        """Cause a poll whenever this worker has room and one of its queues has jobs, until cancelled."""
        asked = AwaitJobs([*self._kinds], WAIT_S, self._shard)
        started, empty_polls = 0, 0
        while True:
            await self._has_room.wait()
            started, empty_polls = self.started, empty_polls + 1 if started == self.started else 0
            again_s = self._loop.time() + _AGAIN_S
            with suppress(NotAccepted, OutcomeUnknown):
                if await self._context.client.ask(AWAIT_JOBS, asked):
                    self._has_room.clear()
                    self._has_news.set()
                    if empty_polls < _EMPTY_POLLS_MAX:
                        continue
            # A node whose queue has stopped answers at once.
            await asyncio.sleep(again_s - self._loop.time())

    async def stand_for_ever(self, nodes: Sequence[ServiceClient]) -> None:
        """Keep a standing poll while this worker is idle, until cancelled. It tries the nodes until one takes it."""
        while True:
            again_s = self._loop.time() + STANDING_POLL_MAX_S
            for node in nodes:
                try:
                    await self._stand_at(node)
                except OutcomeUnknown:
                    # The next poll gets any jobs that were leased.
                    self._has_news.set()
                except NotAccepted, Rejected:
                    # `poll_for_ever` reports the fault.
                    continue
            await asyncio.sleep(again_s - self._loop.time())

    async def _stand_at(self, node: ServiceClient) -> None:
        """Send standing polls to a node, and start their jobs, until it declines one."""
        # If a reply is lost, its leases must outlast the wait and the deadline.
        wait_s = min(STANDING_POLL_MAX_S, self._lease_s / 3)
        interval_s = _AGAIN_S
        while True:
            while not self._may_stand.is_set():
                await self._may_stand.wait()
            sent_s = self._loop.time()
            poll = self._new_poll(self._free)
            # Without a key, so that the client doesn't repeat it: a repeat would wait while its jobs are leased.
            reply = await node.ask(STANDING_POLL, StandingPoll(poll, wait_s), deadline_s=max(1.0, wait_s))
            if reply.is_declined:
                return
            is_overtaken = poll.number != self._polls
            if reply.jobs and not is_overtaken:
                self._may_stand.clear()
                self._start(reply.jobs, renewed_s=sent_s + reply.waited_s)
                self._schedule_poll()
                interval_s = _AGAIN_S
            else:
                # Under load, most standing polls would be overtaken.
                await asyncio.sleep(sent_s + interval_s - self._loop.time())
                interval_s = min(2 * interval_s, _STANDING_INTERVAL_MAX_S, wait_s)

    def begin_drain(self) -> None:
        """Take no more jobs, and begin the grace period of the running ones, unless that has begun."""
        if not self._is_draining:
            self._is_draining, self._draining_since_s = True, self._loop.time()
        for held, (job, _) in self._running.items():
            if not self._kinds[job.queue].has_grace:
                self._stop(held)

    async def drain(self, grace_s: float) -> None:
        """Take no more jobs, let the running ones finish for up to `grace_s` seconds, and stop the others."""
        self.begin_drain()
        try:
            if self._running:
                await is_set_within(self._is_idle, max(0.0, self._draining_since_s + grace_s - self._loop.time()))
        finally:
            self._stop_all()

    async def leave(self) -> None:
        """Report the last results, and hand back all other jobs. If that fails, their leases expire."""
        if self._expiry is not None:
            self._expiry.cancel()
        with suppress(TimeoutError, NotAccepted, OutcomeUnknown, Rejected):
            async with asyncio.timeout(2 * _LEAVE_S):
                if self._running:
                    await is_set_within(self._is_idle, _LEAVE_S)
                await self._poll(is_leaving=True)
                while self._results:
                    await self._poll(is_leaving=True)

    @property
    def _free(self) -> int:
        if len(self._peers) > 1 and self is self._peers[0]:
            return min(self._room(), self._demand)
        return self._room()

    @property
    def _load(self) -> float:
        return sum([self._kinds[job.queue].weight for job, _ in self._running.values()])

    def _room(self) -> int:
        if self._is_draining:
            return 0
        listed_bytes = sum(len(id_.encode()) + _HELD_OVERHEAD_BYTES for id_, _ in self._running)
        listable = (_HOLDING_BYTES - listed_bytes) // (JOB_ID_CHARS_MAX + _HELD_OVERHEAD_BYTES)
        load = self._load
        for peer in self._peers:
            if peer is not self:
                load += peer._load + max(peer._requested, peer._demand if peer is self._peers[0] else 0)
        quota = listable if self._started_max is None else self._started_max - self.started
        return max(0, min(int(self._concurrency - load), listable, quota))

    async def _poll(self, *, is_leaving: bool = False) -> None:
        await self._exchange(_first(self._results), is_leaving=is_leaving)

    async def _exchange(self, results: Sequence[AttemptResult], *, is_leaving: bool) -> None:
        """Report the oldest results, renew the leases, and start new jobs."""
        sent_s = self._loop.time()
        # Claiming all would give each a result to report, and so cause further polls, which would claim further jobs.
        self._claiming.update([held for held in self._unclaimed if is_leaving or held not in self._running])
        claiming = [held for held in self._unclaimed if held in self._claiming]
        holding = [held for held in self._running if held not in self._unclaimed or held in self._claiming]
        holding += [(each.id, each.attempt) for each in self._results[len(results) :]]
        # Results that wait for a later poll keep their jobs' places, or large ones would pile up without a bound.
        limit = max(0, self._free - (len(self._results) - len(results)))
        claims = [self._unclaimed[held].job for held in claiming]
        self._unfinished.update([job.queue for job in claims])
        poll = self._new_poll(limit, holding, results, is_leaving=is_leaving)
        if claims:
            poll = msgspec.structs.replace(poll, claims=claims)
        try:
            polled = await self._send(poll)
        except Rejected as error:
            if not (results and blames_content(error)):
                raise
            # Without any result, this raises if the fault is the worker's own.
            await self._exchange(results[: len(results) // 2], is_leaving=is_leaving)
            if len(results) == 1:
                self._results[0] = _substitute(results[0], error)
            self._has_news.set()
            return
        del self._results[: len(results)]
        for held in claiming:
            self._forget_unclaimed(held)
        for id_, attempt in polled.refused:
            LOG.warning("The result of attempt %d of the job %s is refused: its lease had ended.", attempt, id_)
        for held in polled.stop:
            if held in self._running and self._kinds[self._running[held][0].queue].runs_to_end(held[0]):
                self._cancelled.add(held)
            else:
                self._stop(held)
        self._start(polled.jobs, renewed_s=sent_s)
        if poll.limit < limit:
            await self._poll_remaining_queues(renewed_s=sent_s)

    async def _poll_remaining_queues(self, *, renewed_s: float) -> None:
        """Lease jobs that no other worker is to run. A job from a queue that is left may be waiting for one."""
        holding = [*self._running, *((each.id, each.attempt) for each in self._results)]
        queues = [name for name in self._kinds if name not in self._left]
        limit = self._free - len(self._results)
        if queues and limit > 0:
            poll = msgspec.structs.replace(self._new_poll(0, holding), queues=queues, limit=limit)
            self._requested = limit
            # It may miss the partitions of running jobs. So it counts as no renewal, and its `stop` means nothing.
            self._start((await self._send(poll)).jobs, renewed_s=renewed_s)

    def _new_poll(
        self,
        limit: int,
        holding: Sequence[tuple[str, int]] = (),
        results: Sequence[AttemptResult] = (),
        *,
        is_leaving: bool = False,
    ) -> Poll:
        self._polls += 1
        lease_ms = max(1, round(self._lease_s * 1_000))
        queues = list(self._kinds)
        if not holding and not results:
            self._unfinished.clear()
        if self._left & self._unfinished:
            # A poll reaches only the partitions of the queues that it names.
            limit = 0
        elif self._left:
            queues = [name for name in queues if name not in self._left]
        self._requested = max(self._requested, limit)
        return Poll(
            self.name, queues, limit, lease_ms, holding, results, is_leaving, self._polls, self.release,
            lock=self.lock, reads=ACTIVATION_FORM, shard=self._shard, limited=self.limited,
        )  # fmt: skip

    def _start(self, jobs: Sequence[LeasedJob], *, renewed_s: float) -> None:
        """Start the jobs of a poll, which has renewed all leases at `renewed_s` or later."""
        if self._expiry is not None:
            self._expiry.cancel()
        self._requested = 0
        self._demand = max(_MAIN_SLOTS_MIN, self._demand // 2, min(2 * len(jobs), self._concurrency // 2))
        until_s = renewed_s + self._lease_s
        # Jobs that are not started here are sent again, or released, by the next poll.
        if self._loop.time() >= until_s:
            self._has_news.set()
        elif jobs and not self._is_draining:
            self._begin(jobs)
        if self._running:
            self._expiry = self._loop.call_at(until_s, self._give_up_leases)

    def _begin(self, jobs: Sequence[LeasedJob]) -> None:
        self.started += len(jobs)
        self.has_started.set()
        self._is_idle.clear()
        self._unfinished.update([job.queue for job in jobs])
        for job in jobs:
            task = self._loop.create_task(self._run(job))
            self._running[job.id, job.attempt] = job, task
            task.add_done_callback(partial(self._note_end, job))

    def _forget_unclaimed(self, held: tuple[str, int]) -> None:
        if (unclaimed := self._unclaimed.pop(held, None)) is not None:
            self._claiming.discard(held)
            unclaimed.is_over.set()
            for timer in unclaimed.timers:
                timer.cancel()

    async def _send(self, poll: Poll) -> Polled:
        # With a key, the client also tries another connection or node when one is silent.
        return await self._context.client.ask(POLL, poll, key=token_hex(8), deadline_s=max(1.0, self._lease_s / 3))

    def _give_up_leases(self) -> None:
        for held in self._running:
            if held not in self._unclaimed:
                self._give_up_lease(held)

    def _give_up_lease(self, held: tuple[str, int]) -> None:
        # This uses a try. Otherwise a job that blocks the event loop for longer than a lease could run for ever.
        error = f"The worker could not renew its lease in {self._lease_s:g} s. It was cut off, frozen or blocked."
        self._stop(held, AttemptOutcome.LOST, error)

    def _stop(
        self, held: tuple[str, int], outcome: AttemptOutcome = AttemptOutcome.RELEASED, error: str = ""
    ) -> None:
        if held in self._running and held not in self._stopped:
            self._stopped[held] = AttemptResult(*held, outcome, error=error)
            self._running[held][1].cancel()

    def _stop_all(self) -> None:
        for held in list(self._running):
            self._stop(held)

    async def _run(self, job: LeasedJob) -> None:
        kind, held = self._kinds[job.queue], (job.id, job.attempt)
        if held not in self._running:
            # An eager task begins before `_start` has registered it.
            await asyncio.sleep(0)
        meter, began_s = self._meters[job.queue], perf_counter()
        timeout = None if kind.timeout_s is None else asyncio.timeout(kind.timeout_s)
        with attempt_scope(meter, job.id, job.attempt):
            try:
                if timeout is None and not job.trace:
                    result = await kind.handler(self._context, job)
                else:
                    async with timeout or nullcontext():
                        with continued(f"job {job.queue}", job.trace, job=job.id):
                            result = await kind.handler(self._context, job)
                report = report_of(job, result)
                meter.succeed(job.id)
            except BaseException as error:
                # The supervisor: whatever a job raises, even SystemExit, costs only its own attempt.
                if isinstance(error, KeyboardInterrupt | GeneratorExit):
                    raise
                report = self._failure(
                    job, error, timeout_s=kind.timeout_s if timeout and timeout.expired() else None
                )
                if receipts := changed_receipts():
                    report = msgspec.structs.replace(report, receipts=receipts)
        meter.time(perf_counter() - began_s)
        del self._running[held]
        if held in self._unclaimed and held not in self._claiming and report.result is SETTLED:
            self._forget_unclaimed(held)
        else:
            is_cancelled = held in self._cancelled
            self._results.append(AttemptResult(*held, AttemptOutcome.RELEASED) if is_cancelled else report)

    def _failure(self, job: LeasedJob, error: BaseException, *, timeout_s: float | None) -> AttemptResult:
        if (job.id, job.attempt) in self._stopped:
            return self._stopped[job.id, job.attempt]
        if isinstance(error, Declined):
            return report_of(job, error)
        meter = self._meters[job.queue]
        if timeout_s is not None:
            error = TimeoutError(f"The attempt took more than {timeout_s:g} s.").with_traceback(error.__traceback__)
        elif isinstance(error, Rejected) and not isinstance(error, Failed):
            if isinstance(error, UnstorableResult):
                meter.report(error, "The job %s (%s) is rejected: %s", job.id, job.queue, error, affected=job.id)
            else:
                meter.refused += 1
            return rejection_of(job, error, self._kinds[job.queue].encode_refusal(error))
        line = "The job %s (%s) failed at attempt %d: %s", job.id, job.queue, job.attempt, described(error)
        if not meter.report(error, *line, affected=job.id):
            LOG.warning(*line)
        return failure_of(job, error, meter.roots)

    def _note_end(self, job: LeasedJob, _: object) -> None:
        held = job.id, job.attempt
        if self._running.pop(held, None) is not None:
            # It was cancelled before its first step.
            self._results.append(AttemptResult(*held, AttemptOutcome.RELEASED))
        self._stopped.pop(held, None)
        self._cancelled.discard(held)
        # A settled job has no result. Its place needs a poll only if the worker has stopped waiting for jobs.
        if job.number or self._results or not self._has_room.is_set():
            self._has_news.set()
        else:
            self._offer_room()
        if not self._running:
            self._is_idle.set()


def report_of(job: LeasedJob, outcome: bytes | Stamped | Declined) -> AttemptResult:
    """Return the report of an attempt that has not failed. Raises Rejected if its result is too large to store."""
    if isinstance(outcome, Declined):
        reason = str(outcome)[:ERROR_CHARS_MAX]
        return AttemptResult(job.id, job.attempt, AttemptOutcome.RELEASED, error=reason, is_declined=True)
    result, stamp = (outcome.value, outcome.stamp) if isinstance(outcome, Stamped) else (outcome, b"")
    if len(result) > VALUE_BYTES_MAX:
        raise UnstorableResult(size_problem(f"The job {job.queue} ran, but its result", len(result)))
    return AttemptResult(job.id, job.attempt, AttemptOutcome.DONE, result, "", stamp)


def rejection_of(job: LeasedJob, error: Rejected, refusal: bytes) -> AttemptResult:
    """Return the report of a refused attempt. A step's error ends with why it may have taken effect all the same."""
    text = error_text(error, has_frames=False)
    if job.id.startswith(WORKFLOW_QUEUES) and job.attempt > 1:
        text += AFTER_EARLIER_ATTEMPT
    return AttemptResult(job.id, job.attempt, AttemptOutcome.REJECTED, refusal, text)


def failure_of(job: LeasedJob, error: BaseException, roots: tuple[str, ...]) -> AttemptResult:
    """Return the report of a failed attempt. For `roots`, see `error_text`."""
    text = error_text(error, roots=roots)
    is_final = isinstance(error, FinalFailure)
    pause_ms = pause_ms_of(error)
    return AttemptResult(job.id, job.attempt, AttemptOutcome.FAILED, error=text, is_final=is_final, pause_ms=pause_ms)


def error_text(error: BaseException, *, has_frames: bool = True, roots: tuple[str, ...] = ()) -> str:
    """Return an exception's type and message, followed by the frames that fit. Files below `roots` are the user's."""
    summary = described(error)[:ERROR_CHARS_MAX].encode(errors="backslashreplace").decode()[: ERROR_CHARS_MAX // 2]
    frames = format_frames(error, roots, chars_max=ERROR_CHARS_MAX - len(summary) - 1) if has_frames else ""
    return f"{summary}\n{frames}".rstrip()


def _substitute(result: AttemptResult, error: Rejected) -> AttemptResult:
    """Return the report to send in place of one that the queue has rejected. Raise the error if this was that."""
    mistake = UnstorableResult(f"The job ran, but the queue can't take its result: {error}")
    outcome = AttemptOutcome.REJECTED if result.outcome is AttemptOutcome.DONE else result.outcome
    text = error_text(mistake, has_frames=False)
    substitute = msgspec.structs.replace(result, outcome=outcome, result=b"", error=text, stamp=b"", receipts=b"")
    if substitute == result:
        raise error
    LOG.warning("The report of attempt %d of the job %s is replaced. %s", result.attempt, result.id, text)
    return substitute


def _first(results: Sequence[AttemptResult]) -> list[AttemptResult]:
    """Return as many results as fit one poll, and at least one."""
    first, size = list[AttemptResult](), 0
    for result in results[:JOBS_AT_ONCE_MAX]:
        size += len(result.id) + len(result.result) + len(result.stamp) + len(result.receipts) + 4 * len(result.error)
        if first and size > POLL_BYTES:
            break
        first.append(result)
    return first
