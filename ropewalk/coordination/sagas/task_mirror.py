"""The mirror that keeps a job in the queue for each pending task of a saga.

    sagas ──event of a new task──► Enqueue
          ──comparison, while any task is open──► Enqueue if its job is missing, RemoveJobs if it was answered

The sagas' state is the source of truth, so an empty or lost queue is rebuilt from it. The mirror runs on the node
that leads the queue, and compares everything when it starts.

Promise:    each pending task gets a job, and the job of a settled task goes away.
Not given:  that every job has a pending task at every moment. Look the task up before you run it.
Checked by: tests/coordination/sagas/test_task_jobs.py, test_tasks.py
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Final
from weakref import WeakKeyDictionary

import msgspec
from opentelemetry import trace

from ropewalk.coordination.jobs import messages as jobs
from ropewalk.coordination.jobs.client import queue_of, read
from ropewalk.coordination.sagas.limits import TASK_KIND_CHARS_MAX
from ropewalk.coordination.sagas.messages import TASK, GetTasks, ListTaskNames, TaskName, TaskView
from ropewalk.coordination.sagas.task_jobs import ARGUMENTS, QUEUE_PREFIX, TaskLimits, enqueue_command, job_of
from ropewalk.core.codec import encode_message, encode_value
from ropewalk.core.machine import NO_ID, Request
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.host.tasks import open_tasks
from ropewalk.observability.traces import told_headers, traces_all
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.extensions import ExtensionKey
from ropewalk.runtime.service.handles import FeedPage, PartitionHandle, Queries, ServiceHandle
from ropewalk.storage.ports.read_levels import ANY_STALENESS

TASK_LIMITS: Final = ExtensionKey[Mapping[str, TaskLimits]]("ropewalk.task_limits", default={})
"""The limits of a service's tasks, by kind."""

_CHUNK: Final = 200
"""How many tasks one command or query names."""

_COMPARE_S: Final = 2.0
_COMPARE_EACH_S: Final = 0.002
"""The pause between two comparisons, and its growth for each open task. Comparing takes about 2 % of the time."""

_IDLE_S: Final = 60.0
_AGAIN_S: Final = 0.5

CATCH_UP_S: Final = 1.0
"""How long a caller waits for the mirror of another node to catch up."""

_BATCH_S: Final = 0.01
"""The pause after events without a task, so that a busy service doesn't wake the mirror for each record."""

_NAMES: Final = msgspec.msgpack.Decoder(list[TaskName])
_TASKS: Final = msgspec.msgpack.Decoder(list[TaskView])
_JOB: Final[msgspec.msgpack.Decoder[jobs.JobView | None]] = msgspec.msgpack.Decoder(jobs.JobView | None)

_Traces = Mapping[TaskName, Mapping[str, str]]


class TaskMirror:
    """The mirror of one partition of the sagas. `_open` has the tasks that are pending or may still have a job."""

    def __init__(self, sagas: PartitionHandle, limits: Mapping[str, TaskLimits]) -> None:
        self._sagas, self._limits = sagas, limits
        self._lock = asyncio.Lock()
        self._after: int | None = None
        self._open: dict[TaskName, None] = {}

    async def run(self, queue: PartitionHandle, queued: Sequence[TaskName]) -> None:
        """Mirror the tasks until cancelled. `queued` are those that the queue had at the start."""
        now_s = asyncio.get_running_loop().time
        self._open.update(dict.fromkeys(queued))
        compare_s = now_s() + _COMPARE_S
        try:
            while True:
                try:
                    if not await self.catch_up(queue):
                        await asyncio.sleep(_BATCH_S)
                    if now_s() >= compare_s:
                        for chunk in chunks([*self._open]):
                            async with self._lock:
                                await self._compare(queue, chunk, {})
                            # New tasks don't wait for the comparison of many old ones.
                            await self.catch_up(queue)
                        compare_s = now_s() + _COMPARE_S + _COMPARE_EACH_S * len(self._open)
                    wait_s = max(_BATCH_S, compare_s - now_s()) if self._open else _IDLE_S
                    # If events were missed, the next `catch_up` deals with it.
                    with suppress(Rejected):
                        await self._sagas.read_events(self._after, limit=1, wait_s=wait_s)
                except NotAccepted, OutcomeUnknown:
                    await asyncio.sleep(_AGAIN_S)
        finally:
            self._after, self._open = None, {}

    async def catch_up(self, queue: PartitionHandle) -> bool:
        """Enqueue the tasks that were issued since the last call, and return True if there were any."""
        has_tasks = False
        async with self._lock:
            while (page := await self._next_page(queue)).events:
                tasks = dict(_tasks_in(page))
                self._open.update(dict.fromkeys(tasks))
                await self._enqueue(queue, tasks)
                self._after, has_tasks = page.events[-1].number, has_tasks or bool(tasks)
                if self._after == page.last:
                    break
        return has_tasks

    async def _next_page(self, queue: PartitionHandle) -> FeedPage:
        """Return the next events. At the start, or if they are no longer retained, compare all tasks first."""
        while True:
            if self._after is not None:
                with suppress(Rejected):
                    return await self._sagas.read_events(self._after)
            query = encode_value(ListTaskNames())
            [listed], last = await self._sagas.read_snapshot(Queries([query]))
            names = _NAMES.decode(listed)
            self._open.update(dict.fromkeys(names))
            await self._compare(queue, names, await self._traces(through=last) if names and traces_all() else {})
            self._after = last

    async def _traces(self, *, through: int) -> _Traces:
        """Return the trace headers of the tasks whose events are still retained."""
        traces: dict[TaskName, Mapping[str, str]] = {}
        after = (await self._sagas.read_events(None)).oldest - 1
        with suppress(Rejected):
            while after < through and (page := await self._sagas.read_events(after)).events:
                traces.update(_tasks_in(page))
                after = page.events[-1].number
        return traces

    async def _compare(self, queue: PartitionHandle, names: Sequence[TaskName], traces: _Traces) -> None:
        """Add the missing jobs of these tasks, and remove the waiting jobs of those that are settled."""
        for chunk in chunks(names):
            states = await _job_states(queue, chunk)
            [answer], last = await self._sagas.read_snapshot(Queries([encode_value(GetTasks(chunk))]))
            if last < (self._after or 0):
                raise NotAccepted(f"{self._sagas.log_name} answers from event {last}, before event {self._after}.")
            pending = {task.name for task in _TASKS.decode(answer)}
            missing = [name for name in chunk if name in pending and name not in states]
            await self._enqueue(queue, {name: traces.get(name, {}) for name in missing})
            # A running job is left to its worker, or until its lease ends.
            settled = [name for name in chunk if name not in pending and states.get(name) != jobs.JobState.RUNNING]
            if ids := [job_of(name) for name in settled if name in states]:
                await _submit(queue, [jobs.RemoveJobs(ids)])
            for name in settled:
                self._open.pop(name, None)
            await asyncio.sleep(0)

    async def _enqueue(self, queue: PartitionHandle, tasks: _Traces) -> None:
        for chunk in chunks([*tasks]):
            await _submit(queue, [enqueue_command(name, tasks[name], self._limits.get(name.kind)) for name in chunk])


_MIRRORS: Final[WeakKeyDictionary[PartitionHandle, list[TaskMirror]]] = WeakKeyDictionary()


def mirrors_of(node: Node, own: ServiceHandle) -> list[TaskMirror]:
    """Return this process's mirror of each partition of the sagas `own`, creating them on first use."""
    if (queue := queue_of(node)) not in _MIRRORS:
        _MIRRORS[queue] = [TaskMirror(each, TASK_LIMITS.of(node.service)) for each in own.partitions]
    return _MIRRORS[queue]


async def mirror_tasks(node: Node, own: ServiceHandle) -> None:
    """Mirror the tasks of the sagas `own` into the queue of `node`, until cancelled."""
    queued, switchboard = await _queued(node), node.cluster.switchboard

    async def answer(_: bytes) -> bytes:
        for partition, mirror in zip(own.partitions, mirrors_of(node, own), strict=True):
            with suppress(RopewalkError):
                # A follower first applies what its leader has acknowledged.
                await partition.read_events(None)
                await mirror.catch_up(queue_of(node))
        return b"done"

    async with AsyncExitStack() as stack, open_tasks() as tasks:
        if switchboard is not None:
            await stack.enter_async_context(switchboard.answering(_mirror_at(node), answer))
        for number, mirror in enumerate(mirrors_of(node, own)):
            mine = [name for name in queued if own.partition_of(name.id) == number]
            tasks.create_task(mirror.run(queue_of(node), mine))


async def request_catch_up(node: Node) -> None:
    """Have the cluster's mirror enqueue all tasks issued so far. If it doesn't answer, they are enqueued later."""
    if (switchboard := node.cluster.switchboard) is not None:
        with suppress(NotAccepted, OutcomeUnknown):
            await switchboard.ask(_mirror_at(node), b"catch up", deadline_s=CATCH_UP_S)


def _mirror_at(node: Node) -> str:
    return f"{queue_of(node).log_name}/task-mirror"


async def _queued(node: Node) -> list[TaskName]:
    """Return the tasks that have jobs. Some may have been settled while no mirror ran."""
    names = []
    for queue in await read(node, jobs.ListQueues(), list[jobs.QueueView]):
        left = queue.waiting + queue.delayed + queue.running if queue.name.startswith(QUEUE_PREFIX) else 0
        query = jobs.ListJobs(queue.name, limit=_CHUNK)
        while left > 0:
            page: jobs.JobPage = await read(node, query, jobs.JobPage, level=ANY_STALENESS)
            found = await _jobs(queue_of(node), [each.id for each in page.items])
            names += [ARGUMENTS.decode(job.arguments).task for job in found if job is not None]
            left = 0 if page.next is None else left - len(page.items)
            query = msgspec.structs.replace(query, before=page.next)
            await asyncio.sleep(0)
    return names


def chunks[T](items: Sequence[T]) -> Iterator[list[T]]:
    """Yield tasks or ids in lists that fit one command."""
    for start in range(0, len(items), _CHUNK):
        yield [*items[start : start + _CHUNK]]


def _tasks_in(page: FeedPage) -> Iterator[tuple[TaskName, Mapping[str, str]]]:
    """Yield the tasks that a page of events announces, each with its trace headers."""
    for numbered in page.events:
        if numbered.event.kind == TASK:
            # A definition may publish events of any kind, including this one.
            with suppress(msgspec.DecodeError):
                name = msgspec.msgpack.decode(numbered.event.data, type=TaskName)
                if len(name.kind) <= TASK_KIND_CHARS_MAX:
                    yield name, told_headers(page.traces.get(numbered.number, b""))


async def _jobs(queue: PartitionHandle, ids: Sequence[str]) -> list[jobs.JobView | None]:
    answers, _ = await queue.read_snapshot(Queries([encode_message(jobs.GetJob(id_)) for id_ in ids]))
    return [_JOB.decode(each) for each in answers]


async def _job_states(queue: PartitionHandle, names: Sequence[TaskName]) -> dict[TaskName, jobs.JobState]:
    found = await _jobs(queue, [job_of(name) for name in names])
    return {name: job.state for name, job in zip(names, found, strict=True) if job is not None}


async def _submit(queue: PartitionHandle, commands: Sequence[jobs.Command]) -> None:
    # The jobs don't belong to the trace of a worker's request that made the mirror catch up.
    with trace.use_span(trace.INVALID_SPAN):
        await queue.submit([Request(NO_ID, encode_message(each)) for each in commands])
