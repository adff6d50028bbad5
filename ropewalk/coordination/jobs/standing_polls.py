"""Standing polls: the polls of idle workers, which a queue's leader keeps until a job arrives for them.

    long poll        [Enqueue] ──► "a job is ready" ──► the worker polls ──► [Poll] ──► the job starts
    standing poll    [Enqueue, Poll] ──► the job starts

So a job starts after one record instead of two. A worker keeps its long poll open too, for all other jobs. A poll
stands only in the leader's own process, where a closed connection withdraws it at once.

Promise:    a standing poll is written at most once, and never leases a job's last try; the poll that has waited
            longest gets the next job.
Not given:  that its worker is alive. A frozen one delays the jobs of one record by a lease, which may use a try.
Checked by: tests/coordination/jobs/test_standing_polls.py
"""

import asyncio
from collections.abc import Iterable, Sequence
from typing import Annotated, Final, NamedTuple, cast

import msgspec
from msgspec.structs import replace

from ropewalk.coordination.jobs.client import WORKER_ROUTER, check_poll, router_of, submit, with_traces
from ropewalk.coordination.jobs.limits import STANDING_POLL_MAX_S, WORKERS_MAX
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.messages import LeasedJob, Moved, Poll, Polled
from ropewalk.core.codec import encode_message
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.core.machine import NO_ID, Request
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.http.endpoints import CallOptions
from ropewalk.net.disconnects import CALLER
from ropewalk.net.resilience.admission import Priority
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import Answers, ServiceHandle

_REPLIES: Final[msgspec.msgpack.Decoder[Polled | Moved]] = msgspec.msgpack.Decoder(Polled | Moved)


class StandingPoll(msgspec.Struct, frozen=True):
    """An idle worker's next poll, to be written with a job that arrives within `wait_s` seconds.

    A later poll of the worker overtakes it, and gets any jobs that it has leased.
    """

    poll: Poll
    wait_s: Annotated[float, msgspec.Meta(ge=0, le=STANDING_POLL_MAX_S)]


class StandingReply(msgspec.Struct, frozen=True):
    """The `jobs` that a standing poll has leased. Their leases began at least `waited_s` after it was sent.

    It `is_declined` unless the answering process leads a partition that has all of the poll's queues.
    """

    jobs: Sequence[LeasedJob] = ()
    waited_s: float = 0.0
    is_declined: bool = False


class _Submitted(NamedTuple):
    """A standing poll that has joined a record, at the event loop's time `at_s`."""

    answers: asyncio.Future[Answers]
    at_s: float


class _Waiter(NamedTuple):
    """A standing poll, and the future that ends its wait."""

    poll: Poll
    submitted: asyncio.Future[_Submitted | None]

    def withdraw(self) -> None:
        """End the wait without a record, unless it has ended."""
        if not self.submitted.done():
            self.submitted.set_result(None)


class _IdleWorkers:
    """The standing polls at one leader, oldest first. It is the leader's `RecordHook` while there are any."""

    def __init__(self, replica: LocalPartition) -> None:
        self._replica = replica
        self._loop = asyncio.get_running_loop()
        self._waiters: dict[str, _Waiter] = {}

    async def wait(self, poll: Poll, wait_s: float) -> _Submitted | None:
        """Keep a poll until it joins a record. Return None if it times out, is overtaken, or loses its connection."""
        if earlier := self._waiters.pop(poll.worker, None):
            earlier.withdraw()
        if len(self._waiters) >= WORKERS_MAX:
            raise NotAccepted(f"{WORKERS_MAX:,} workers have standing polls already. Use a long poll.")
        waiter = self._waiters[poll.worker] = _Waiter(poll, self._loop.create_future())
        timer = self._loop.call_later(wait_s, waiter.withdraw)
        self._replica.record_hook = self
        connection = CALLER.get()
        if connection is not None:
            connection.waits[waiter.submitted] = lambda _: waiter.withdraw()
        try:
            return await waiter.submitted
        finally:
            timer.cancel()
            if connection is not None:
                connection.waits.pop(waiter.submitted, None)
            if self._waiters.get(poll.worker) is waiter:
                del self._waiters[poll.worker]
            if not self._waiters and self._replica.record_hook is self:
                self._replica.record_hook = None

    def __call__(self, commands: Iterable[bytes]) -> None:
        """Add as many polls to the next record as its new jobs need."""
        machine = cast(JobMachine, self._replica.partition.machine)
        new_jobs, polling_workers = machine.preview(commands, now_ns=self._replica.clock_ns())
        for worker in polling_workers:
            if overtaken := self._waiters.get(worker):
                overtaken.withdraw()
        for waiter in self._waiters.values():
            if not any(new_jobs.values()):
                return
            if waiter.submitted.done():
                continue
            room = waiter.poll.limit
            for queue, count in new_jobs.items():
                if queue in waiter.poll.queues:
                    taken = min(room, count)
                    new_jobs[queue] -= taken
                    room -= taken
            if room < waiter.poll.limit:
                self._submit(waiter)

    def _submit(self, waiter: _Waiter) -> None:
        request = Request(NO_ID, encode_message(replace(waiter.poll, is_standing=True)))
        try:
            answers = self._replica.enqueue_here([request], deadline_s=DEADLINE_DEFAULT_S, priority=Priority.CRITICAL)
        except NotAccepted, Rejected:
            waiter.withdraw()
        else:
            waiter.submitted.set_result(_Submitted(answers, self._loop.time()))


async def _stand(node: ServiceHandle, standing: StandingPoll, terms: CallOptions) -> StandingReply:
    poll = standing.poll
    check_poll(node, poll)
    if not (poll.worker and poll.number) or poll.holding or poll.results or poll.is_leaving:
        raise Rejected("A standing poll needs `worker` and `number`, and can only lease jobs. Use POST /job-leases.")
    received_s = asyncio.get_running_loop().time()
    replica = None if poll.shard else await _local_leader(node, poll.queues)
    if replica is None:
        return StandingReply(is_declined=True)
    idle_workers = cast("_IdleWorkers | None", replica.record_hook) or _IdleWorkers(replica)
    submitted = await idle_workers.wait(poll, standing.wait_s)
    if submitted is None:
        return StandingReply()
    # An ASGI server reports a closed connection only on request. Asking takes no time while the record is written.
    is_gone = await terms.is_gone()
    reply = _REPLIES.decode((await submitted.answers).replies[0] or b"")
    if isinstance(reply, Moved) or not reply.jobs:
        return StandingReply()
    if is_gone:
        await submit(node, replace(poll, is_leaving=True), priority=Priority.CRITICAL)
        return StandingReply()
    traced = await with_traces(node, reply, poll)
    return StandingReply(traced.jobs, submitted.at_s - received_s)


async def _local_leader(node: ServiceHandle, queues: Sequence[str]) -> LocalPartition | None:
    """Return the partition that has all these queues, if there is one and this process leads it."""
    router = router_of(node)
    numbers = [*router.by_partition(queues)]
    if len(numbers) != 1:
        return None
    replica = replica_of(await router.partition(numbers[0]))
    if replica is None or not replica.leads:
        return None
    return replica


STANDING_POLL: Final = WORKER_ROUTER.endpoint(
    "/job-leases/next",
    "For idle workers: lease the next jobs as they are enqueued",
    handler=_stand,
    method="POST",
    waits=True,
)
