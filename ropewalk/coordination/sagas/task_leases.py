"""Leases on tasks for callers that take, extend and answer them one request at a time, such as HTTP workers.

They are leases of the job queue without a worker's name. So they survive a restart and a failover, and count against
the same limits as those of `work`.

Promise:    a task is leased to one caller at a time; a task that was settled is handed to nobody.
Not given:  that a task is done once. It is handed out again when its lease expires.
Checked by: tests/coordination/sagas/test_tasks.py, test_endpoints.py, test_nodes.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, cast
from weakref import WeakKeyDictionary

import msgspec

from ropewalk.coordination.jobs import messages as jobs
from ropewalk.coordination.jobs.client import AWAIT_JOBS, SUFFIX, AwaitJobs, queue_of, read, submit
from ropewalk.coordination.sagas.messages import GetTasks, TaskName, TaskView
from ropewalk.coordination.sagas.task_jobs import ARGUMENTS, QUEUE_PREFIX, job_of
from ropewalk.coordination.sagas.task_mirror import CATCH_UP_S, chunks, mirrors_of, request_catch_up
from ropewalk.core.codec import encode_value
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.http.companions import ANYBODY
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.handles import PartitionHandle, ServiceHandle
from ropewalk.storage.ports.read_levels import ANY_STALENESS

IsGone = Callable[[], Awaitable[bool]]
"""A check whether a waiting worker has disconnected. A task leased to it would idle until expiry."""

_FIRST_LEASE_S: Final = 30.0
"""The longest first lease, and so the delay of a task whose caller is cancelled while it is being leased."""

_UNCHECKED_S: Final = 1.0
"""The delay of a task that can't be looked up, because its saga's partition is unavailable."""

_END_S: Final = 1.0
"""How long an answer waits for its job to end. After that, the mirror removes the job."""

_TASKS: Final = msgspec.msgpack.Decoder(list[TaskView])

_EXTENDING: Final[WeakKeyDictionary[ServiceHandle, asyncio.Task[None]]] = WeakKeyDictionary()
"""Each node's latest call of `extend_soon`, which follows the earlier ones."""


def has_queue(node: ServiceHandle) -> bool:
    """Return True if a service has a job queue."""
    return f"{node.name}{SUFFIX}" in node.companions


async def lease_tasks(
    node: ServiceHandle,
    own: ServiceHandle,
    kinds: Sequence[str],
    *,
    limit: int,
    lease_s: float,
    wait_s: float,
    is_gone: IsGone,
) -> list[TaskView]:
    """Lease up to `limit` tasks of the sagas `own`, waiting up to `wait_s` for the first.

    Raises NotAccepted if no task is found while some partition is unavailable.
    """
    now_s = asyncio.get_running_loop().time
    until_s, queues = now_s() + wait_s, [f"{QUEUE_PREFIX}{kind}" for kind in dict.fromkeys(kinds)]
    await wait_extended(node)
    failures = await _catch_up(node, own, wait_s=wait_s)
    while await AWAIT_JOBS.give(node, AwaitJobs(queues, max(0.0, until_s - now_s())), ANYBODY):
        if await is_gone():
            return []
        poll = jobs.Poll("", queues, limit, _milliseconds(min(lease_s, _FIRST_LEASE_S)))
        leased = cast(jobs.Polled, await submit(node, poll)).jobs
        try:
            if tasks := await _tasks_of(node, own, leased, failures):
                if lease_s > _FIRST_LEASE_S:
                    await extend_leases(node, [task.name for task in tasks], lease_s=lease_s)
                return tasks
        except asyncio.CancelledError, RopewalkError:
            extend_soon(node, [ARGUMENTS.decode(job.arguments).task for job in leased], lease_s=0.0)
            raise
        if now_s() >= until_s and (failures or not leased):
            break
    if failures:
        raise failures[0]
    return []


async def _catch_up(node: ServiceHandle, own: ServiceHandle, *, wait_s: float) -> list[NotAccepted]:
    """Have the newest tasks enqueued, so that a caller finds the one it has just caused."""
    if not isinstance(node, Node):
        return []
    queue, failures = queue_of(node), []
    leads = [(local := replica_of(each)) is not None and local.leads for each in (queue, *own.partitions)]
    # A caller that waits long enough gets it without this round trip.
    if wait_s < CATCH_UP_S and not all(leads):
        await request_catch_up(node)
    if leads[0]:
        for mirror in mirrors_of(node, own):
            try:
                await mirror.catch_up(queue)
            except NotAccepted as error:
                failures.append(error)
    return failures


async def _tasks_of(
    node: ServiceHandle, own: ServiceHandle, leased: Sequence[jobs.LeasedJob], failures: list[NotAccepted]
) -> list[TaskView]:
    """Return the pending tasks of leased jobs, and remove the other jobs. Add errors to `failures`."""
    named = [(ARGUMENTS.decode(job.arguments), job.attempt) for job in leased]
    pending: dict[TaskName, TaskView] = {}
    for partition, names in _by_partition(own, [each.task for each, _ in named]).items():
        try:
            pending |= {task.name: task for task in await pending_tasks(partition, names)}
        except NotAccepted as error:
            failures.append(error)
            await extend_leases(node, names, lease_s=_UNCHECKED_S)
        else:
            if settled := [job_of(name) for name in names if name not in pending]:
                await submit(node, jobs.RemoveJobs(settled))
    return [
        msgspec.structs.replace(pending[each.task], attempts=attempt, trace=each.trace)
        for each, attempt in named
        if each.task in pending
    ]


async def pending_task(own: ServiceHandle, name: TaskName) -> TaskView | None:
    """Return a task of the sagas `own`, or None if it waits for no answer."""
    return next(iter(await pending_tasks(own.partitions[own.partition_of(name.id)], [name])), None)


async def pending_tasks(
    partition: PartitionHandle, names: Sequence[TaskName], *, deadline_s: float = DEADLINE_DEFAULT_S
) -> list[TaskView]:
    """Return those of a partition's tasks that wait for an answer."""
    return _TASKS.decode((await partition.read(encode_value(GetTasks(names)), deadline_s=deadline_s)).answer)


def _by_partition(own: ServiceHandle, names: Sequence[TaskName]) -> dict[PartitionHandle, list[TaskName]]:
    grouped: dict[PartitionHandle, list[TaskName]] = {}
    for name in names:
        grouped.setdefault(own.partitions[own.partition_of(name.id)], []).append(name)
    return grouped


async def extend_leases(node: ServiceHandle, names: Sequence[TaskName], *, lease_s: float) -> None:
    """Let the leases on tasks end `lease_s` from now. Tasks without a lease are ignored."""
    for ids in chunks([job_of(name) for name in names]):
        await submit(node, jobs.Extend(ids, _milliseconds(lease_s)))


def extend_soon(node: ServiceHandle, names: Sequence[TaskName], *, lease_s: float) -> None:
    """Extend leases in the background, after earlier calls. If that fails, they end as before."""
    earlier = _EXTENDING.get(node)

    async def extend() -> None:
        if earlier is not None:
            await asyncio.wait([earlier])
        with suppress(NotAccepted, OutcomeUnknown):
            await extend_leases(node, names, lease_s=lease_s)

    _EXTENDING[node] = asyncio.get_running_loop().create_task(extend())


async def wait_extended(node: ServiceHandle) -> None:
    """Wait for the earlier calls of `extend_soon`."""
    if (extending := _EXTENDING.get(node)) is not None:
        await asyncio.wait([extending])


async def end_job(node: ServiceHandle, id_: str) -> None:
    """End the job of an answered task, so that it frees its place. A named worker reports its own job."""
    with suppress(NotAccepted, OutcomeUnknown):
        job = await read(node, jobs.GetJob(id_), jobs.JobView | None, level=ANY_STALENESS, deadline_s=_END_S)
        if job is not None and job.state is not jobs.JobState.RUNNING:
            await submit(node, jobs.RemoveJobs([id_]), deadline_s=_END_S)
        elif job is not None and not job.attempts[-1].worker:
            result = jobs.AttemptResult(id_, job.attempts[-1].number, jobs.AttemptOutcome.DONE)
            await submit(node, jobs.Poll("", [job.queue], 0, 1, results=[result]), deadline_s=_END_S)


def _milliseconds(seconds: float) -> int:
    return max(1, round(seconds * 1_000))
