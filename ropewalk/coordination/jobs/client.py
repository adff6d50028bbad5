"""Calls to a service's job queue from within its process, and the two endpoints that all workers use.

    POST /job-leases         a worker's poll: results, heartbeats, new jobs
    POST /job-leases/wait    a long poll until one of its queues has jobs

Idle workers have a third: see `standing_polls`.

Checked by: tests/coordination/jobs/test_worker.py
"""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, Any, Final, cast
from weakref import WeakKeyDictionary

import msgspec
from msgspec.structs import replace

from ropewalk.coordination.jobs import messages
from ropewalk.coordination.jobs.limits import QUEUE_PARTITIONS_MAX, WORKER_BODY_BYTES
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.messages import JobView, Poll, Polled
from ropewalk.coordination.jobs.owners import TASK_QUEUES
from ropewalk.coordination.jobs.routing import QueueRouter
from ropewalk.coordination.jobs.schedules import SCHEDULES, Schedule
from ropewalk.core.codec import decode_value, encode_message
from ropewalk.core.limits import DEADLINE_DEFAULT_S, DEADLINE_MAX_S
from ropewalk.core.machine import NO_ID
from ropewalk.core.partitioning import log_name
from ropewalk.core.release_skew import UNREPORTED_RELEASE
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host.tasks import open_tasks
from ropewalk.http.companions import companion_of
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.problems import check_worker_release
from ropewalk.http.router import Router
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.observability.traces import local_headers, told_headers, traces_all
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import PartitionHandle, ServiceHandle
from ropewalk.runtime.service.operations import DEADLINE_PARAMETER
from ropewalk.storage.ports.read_levels import ANY_STALENESS, STRONG, ReadLevel

SUFFIX: Final = "-jobs"

_CATCH_UP_S: Final = 0.1
"""How long a follower delays leased jobs to learn their traces."""

_FORM_OF_09: Final = 12
"""The `Poll.reads` of release 0.9. Its workers and earlier ones report their release in no other way."""

_PAUSED_KNOWN_S: Final = 0.05
"""How long a process goes by its last list of paused queues. Asking for each step would load the queue's leader."""

_PAUSED: Final = WeakKeyDictionary[ServiceHandle, tuple[float, set[str]]]()


class AwaitJobs(msgspec.Struct, frozen=True, omit_defaults=True):
    """Wait up to `wait_s` seconds until one of these queues has jobs to lease, or has some in a `shard`."""

    queues: list[str]
    wait_s: Annotated[float, msgspec.Meta(ge=0, le=DEADLINE_MAX_S)] = 0.0
    shard: Annotated[int, msgspec.Meta(ge=0, lt=QUEUE_PARTITIONS_MAX)] = 0


def queue_log(service_name: str) -> str:
    """Return the log of a service's job queue, to which other partitions send `Enqueue`."""
    return log_name(f"{service_name}{SUFFIX}", 0)


def queue_of(node: ServiceHandle) -> PartitionHandle:
    """Return the first partition of a service's job queues. Raises Rejected if it has none."""
    return companion_of(node, SUFFIX, made_by="with_jobs").partitions[0]


def router_of(
    node: ServiceHandle, deadline_s: float = DEADLINE_DEFAULT_S, priority: Priority = DEFAULT_PRIORITY
) -> QueueRouter:
    """Return the router for one call to a service's job queues. Raises Rejected if it has none."""
    return QueueRouter(companion_of(node, SUFFIX, made_by="with_jobs"), deadline_s, priority)


async def submit(
    node: ServiceHandle,
    command: messages.Command,
    *,
    deadline_s: float = DEADLINE_DEFAULT_S,
    priority: Priority = DEFAULT_PRIORITY,
    request_id: bytes = NO_ID,
) -> messages.Reply:
    """Apply a command to the queue, and return its reply. With a `request_id`, a repeat gets the first reply."""
    return await router_of(node, deadline_s, priority).submit(command, request_id)


async def submit_all(
    node: ServiceHandle, commands: Sequence[messages.Enqueue], *, deadline_s: float = DEADLINE_DEFAULT_S
) -> list[messages.Reply]:
    """Add jobs of one queue in one record, and return their replies."""
    return await router_of(node, deadline_s).enqueue_all(commands)


async def read(
    node: ServiceHandle,
    query: messages.Query,
    kind: Any,
    *,
    level: ReadLevel = STRONG,
    deadline_s: float = DEADLINE_DEFAULT_S,
) -> Any:
    """Ask the queue, and return the answer as the type `kind`."""
    return await router_of(node, deadline_s).read(query, kind, level)


async def await_end(
    node: ServiceHandle, id_: str, *, wait_s: float, queue: str | None = None, shard: int = 0
) -> JobView | None:
    """Return a job once it has ended, or as it is after `wait_s` seconds. Return None if it is unknown."""
    router = router_of(node)
    number = shard or router.number_of(queue)
    async with (await router.partition(number)).subscribe(f"{messages.ENDED}{id_}") as watch:
        job: JobView | None = await router.read(messages.GetJob(id_, queue), JobView | None, STRONG)
        if job is None or job.state.has_ended or not wait_s:
            return job
        if (job.shard or router.number_of(job.queue)) == number:
            now_s = asyncio.get_running_loop().time
            ends_s, has_moved = now_s() + wait_s, False
            with suppress(NotAccepted):
                has_moved = (await watch.event(deadline_s=wait_s)).event.kind == "job_moved"
            wait_s = max(0.0, ends_s - now_s()) if has_moved else 0.0
    return await await_end(node, id_, wait_s=wait_s, queue=job.queue, shard=job.shard)


async def with_moved_job(node: Node, view: messages.ScheduleView, level: ReadLevel = STRONG) -> messages.ScheduleView:
    """Return a schedule with `is_running` set if its last job runs in another partition than the schedules' own."""
    schedule = next((each for each in SCHEDULES.of(node.service) if each.settings.name == view.settings.name), None)
    if schedule is None or view.is_running or not view.last_job:
        return view
    query = messages.GetJob(view.last_job, schedule.job_at(view.through_ns).queue)
    job = await read(node, query, JobView | None, level=level)
    return replace(view, is_running=job is not None and not job.state.has_ended)


async def firing_delay_ns(node: Node, schedule: Schedule, view: messages.ScheduleView) -> int:
    """Return how long after its due time a schedule's last job was enqueued, or 0 if that is unknown."""
    query = messages.GetJob(view.last_job, schedule.job_at(view.through_ns).queue)
    job = await read(node, query, JobView | None)
    return 0 if job is None or view.last_due_ns is None else job.enqueued_ns - view.last_due_ns


async def may_be_paused(node: ServiceHandle, queue: str) -> bool:
    """Return True if a queue is paused, by the nearest replicas, or if those don't answer."""
    own = companion_of(node, SUFFIX, made_by="with_jobs")
    replicas = own.local_replicas if isinstance(own, Node) else []
    if len(replicas) == len(own.partitions):
        return any(cast(JobMachine, each.partition.machine).is_paused(queue) for each in replicas)
    now_s = asyncio.get_running_loop().time()
    if own not in _PAUSED or now_s >= _PAUSED[own][0]:
        try:
            queues = await read(node, messages.ListQueues(), list[messages.QueueView], level=ANY_STALENESS)
        except NotAccepted, OutcomeUnknown:
            return True
        _PAUSED[own] = now_s + _PAUSED_KNOWN_S, {each.name for each in queues if each.is_paused}
    return queue in _PAUSED[own][1]


def check_poll(node: ServiceHandle, poll: Poll) -> None:
    """Raise Problem if a worker is too old, and NotAccepted if the data is held."""
    if 0 < poll.reads <= _FORM_OF_09:
        check_worker_release(UNREPORTED_RELEASE)
    if isinstance(node, Node) and node.cluster.hold.is_held:
        raise NotAccepted("This data is held, so it gives no jobs to workers. See /health.", retry_after_s=5.0)


async def _poll(node: ServiceHandle, poll: Poll, terms: CallOptions) -> Polled:
    check_poll(node, poll)
    # Under overload, finishing jobs and keeping leases comes before taking new work.
    reply = await submit(node, poll, deadline_s=terms.left_s, priority=Priority.CRITICAL)
    polled = cast(Polled, reply)
    return await with_traces(node, polled, poll) if polled.jobs else polled


async def with_traces(node: ServiceHandle, polled: Polled, poll: Poll) -> Polled:
    """Add to each leased job the trace of its cause, which the partition keeps under the job's number."""
    router, contexts = router_of(node, _CATCH_UP_S), dict[int, bytes]()
    numbers = defaultdict[str, list[int]](list)
    for job in polled.jobs:
        numbers[job.queue].append(job.number)
    for partition, queues in ({poll.shard: [*numbers]} if poll.shard else router.by_partition(numbers)).items():
        own = [number for name in queues for number in numbers[name]]
        # The jobs are leased, and matter more than their traces.
        with suppress(NotAccepted):
            traces = await _TRACES.of(await router.partition(partition), own, deadline_s=_CATCH_UP_S)
            contexts.update(zip(own, traces, strict=True))
    jobs, is_own_worker = (
        [*polled.jobs],
        isinstance(node, Node) and poll.worker.rpartition(":")[0] == node.cluster.name,
    )
    for at, job in enumerate(jobs):
        if context := contexts.get(job.number):
            # A saga's task passes its trace on to other programs.
            is_local = is_own_worker and not job.queue.startswith(TASK_QUEUES)
            jobs[at] = replace(job, trace=told_headers(context) or (local_headers(context) if is_local else {}))
    return replace(polled, jobs=jobs)


async def _traces(replica: LocalPartition, numbers: Sequence[int]) -> list[bytes]:
    if traces_all() and not replica.leads:
        # A follower may not have applied the newest jobs yet.
        with suppress(TimeoutError, NotAccepted):
            async with asyncio.timeout(_CATCH_UP_S):
                await replica.read_snapshot(lambda *_: None, level=STRONG)
    return [replica.partition.traces.of_timer(number) for number in numbers]


_TRACES: Final = Inspection("jobs.traces", _traces, question=list[int], result=list[bytes])


async def _takes_limits(_replica: LocalPartition, _: None) -> bool:
    return True


Inspection("jobs.takes_limits", _takes_limits, question=None, result=bool)
"""A node of release 0.12 defers each `job.limit` until all of the queue's logs have answered this."""


async def _await_jobs(node: ServiceHandle, asked: AwaitJobs, _: CallOptions) -> bool:
    if asked.shard:
        return await _await_in(node, asked.shard, asked)
    groups = router_of(node).by_partition(asked.queues)
    if len(groups) <= 1:
        return await _await_in(node, next(iter(groups), 0), asked)
    async with open_tasks() as tasks:
        waits = [tasks.create_task(_await_in(node, n, replace(asked, queues=each))) for n, each in groups.items()]

        def end_others(ended: asyncio.Task[bool]) -> None:
            if not ended.cancelled() and ended.exception() is None and (ended.result() or asked.wait_s):
                for each in waits:
                    each.cancel()

        for wait in waits:
            wait.add_done_callback(end_others)
    return any(each.result() for each in waits if not each.cancelled())


async def _await_in(node: ServiceHandle, number: int, asked: AwaitJobs) -> bool:
    now_s, router = asyncio.get_running_loop().time, router_of(node)
    until_s, subjects = now_s() + asked.wait_s, {f"{messages.READY}{name}" for name in asked.queues}
    partition, query = await router.partition(number), messages.HasReadyJobs(asked.queues)
    async with partition.subscribe(messages.READY) as watch:
        if asked.shard:
            if decode_value((await partition.read(encode_message(query), level=ANY_STALENESS)).answer, bool):
                return True
        elif await router.read(query, bool, ANY_STALENESS):
            return True
        elif router.by_partition(asked.queues).keys() - {number}:
            # A queue has moved. The caller asks again, and then waits there.
            return False
        with suppress(NotAccepted):
            while (await watch.event(deadline_s=max(0.0, until_s - now_s()))).event.subject not in subjects:
                if now_s() >= until_s and not watch.has_news:
                    return False
            return True
    return False


WORKER_ROUTER: Final = Router(group="jobs", write_terms=(DEADLINE_PARAMETER,), read_needs="work", write_needs="work")
POLL: Final = WORKER_ROUTER.endpoint(
    "/job-leases",
    "For workers: record results, renew leases, and lease jobs",
    handler=_poll,
    method="POST",
    body_bytes_max=WORKER_BODY_BYTES,
)
AWAIT_JOBS: Final = WORKER_ROUTER.endpoint(
    "/job-leases/wait",
    "For workers: wait until a queue has jobs to lease",
    handler=_await_jobs,
    method="POST",
    changes=False,
    waits=True,
)
