"""`work` and `working`, which run the tasks of sagas with your handlers, on the job queue's worker.

    async def charge(task: TaskView) -> object:
        card = task.data_as(Card)
        return await provider.charge(card.token, card.cents, idempotency_key=task.key)      # {"charged": true}, say

    async with working("http://127.0.0.1:8080", {"charge": charge}): ...

A handler's return value is the task's reply, and the step's `done` decides whether it means success. An exception
leaves the outcome unknown, so the task is redelivered to any worker: after a second, then after pauses that double up
to 30 seconds. A handler may therefore be called again for work it already did, with the same `task.key` and a higher
`task.attempts`. A handler is cancelled when its lease is lost, and when its worker stops.

If the request that started the saga is traced, the handler and its calls run in a span of that trace.

Promise:    a finished task's reply is delivered, however many retries that takes; a worker holds at most `at_once`
            tasks, and renews their leases while it works on them.
Not given:  that a handler is called once, or by one worker at a time: a paused worker loses its lease.
Checked by: tests/coordination/sagas/test_tasks.py, test_worker.py
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from secrets import token_hex
from typing import Final

import msgspec

from ropewalk.coordination.jobs.messages import LeasedJob
from ropewalk.coordination.jobs.worker import JobKind, WorkerContext, running_jobs
from ropewalk.coordination.sagas.client import LEASE_S
from ropewalk.coordination.sagas.messages import TaskView
from ropewalk.coordination.sagas.routes import ANSWER, Answering
from ropewalk.coordination.sagas.task_client import TaskClient
from ropewalk.coordination.sagas.task_jobs import ARGUMENTS, queue_settings
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, described
from ropewalk.host.retry_loops import RetryLoop
from ropewalk.host.signals import cancelled_by, unhandled
from ropewalk.host.tasks import background_tasks
from ropewalk.http.clients.client import Reachable, ServiceClient, connect
from ropewalk.observability.traces import continued

Handler = Callable[[TaskView], Awaitable[object]]

_AGAIN_S: Final = 1.0

_LEAVE_S: Final = 2.0
"""Time a stopping worker has to deliver its last answers. If that fails, their tasks are redelivered."""


class TaskNotAnswered(Exception):
    """A refusal during a task. Unlike `Rejected`, it doesn't end the job: only an answer does."""


@asynccontextmanager
async def working(
    at: Reachable, handlers: Mapping[str, Handler], *, at_once: int = 10, lease_s: float = LEASE_S, who: str = ""
) -> AsyncIterator[None]:
    """Run tasks with `handlers` while the block runs. `at` is a node or the URL of a service with sagas."""
    async with background_tasks(_work(at, handlers, at_once=at_once, lease_s=lease_s, who=who)):
        yield


async def work(
    at: Reachable, handlers: Mapping[str, Handler], *, at_once: int = 10, lease_s: float = LEASE_S, who: str = ""
) -> None:
    """Run tasks with `handlers` until cancelled.

    A termination signal that the program does not handle also cancels it. Raises Rejected if there are no tasks that
    it may run, or the service has no job queue.
    """
    with cancelled_by(unhandled()):
        await _work(at, handlers, at_once=at_once, lease_s=lease_s, who=who)


async def _work(at: Reachable, handlers: Mapping[str, Handler], *, at_once: int, lease_s: float, who: str) -> None:
    if at_once < 1 or not handlers:
        raise Rejected(f"Can't work on {at_once} tasks of {len(handlers)} kinds. Use at least one task and one kind.")
    async with connect(at) as client:
        runner = _TaskRunner(client, handlers, who)
        kinds = [JobKind(queue_settings(kind), runner.run, has_grace=False) for kind in handlers]
        try:
            async with running_jobs(at, kinds, concurrency=at_once, lease_s=lease_s, grace_s=0.0, name=who):
                await asyncio.Event().wait()
        finally:
            await runner.leave()


class _TaskRunner:
    """The handler of the tasks' jobs. It delivers an answer even if the job's lease ends meanwhile."""

    def __init__(self, client: ServiceClient, handlers: Mapping[str, Handler], who: str) -> None:
        self._client, self._handlers, self._who = client, handlers, who
        self._tasks = TaskClient(client)
        self._retries = RetryLoop("", pause_s=_AGAIN_S, on=(NotAccepted, OutcomeUnknown))
        self._deliveries: dict[str, tuple[Answering, asyncio.Task[None]]] = {}

    async def run(self, _: WorkerContext, job: LeasedJob) -> bytes:
        """Run and answer a job's task, unless it is settled already."""
        try:
            if job.id in self._deliveries:
                await asyncio.shield(self._deliveries[job.id][1])
            else:
                await self._handle(job)
        except Rejected as refusal:
            raise TaskNotAnswered(described(refusal)).with_traceback(refusal.__traceback__) from None
        return b""

    async def _handle(self, job: LeasedJob) -> None:
        arguments = ARGUMENTS.decode(job.arguments)
        for found in await self._retries.run(partial(self._tasks.find, arguments.task)):
            task = msgspec.structs.replace(found, attempts=job.attempt, trace=arguments.trace)
            with continued(f"task {task.kind}", task.trace, task=task.key):
                # Through JSON, so that it means the same over a node and over HTTP.
                reply = msgspec.json.decode(msgspec.json.encode(await self._handlers[task.kind](task)))
                answering = Answering(task.id, task.step, reply, task.tries, self._who)
                delivery = asyncio.get_running_loop().create_task(self._deliver(job.id, answering))
                self._deliveries[job.id] = answering, delivery
                await asyncio.shield(delivery)

    async def _deliver(self, id_: str, answering: Answering) -> None:
        """Send an answer until the service responds."""
        try:
            # With a key, the client also tries another connection or node when one is silent.
            await self._retries.run(partial(self._tasks.answer, answering, key=token_hex(8)))
        finally:
            self._deliveries.pop(id_, None)

    async def leave(self) -> None:
        """Try once more to deliver the remaining answers."""
        remaining = [*self._deliveries.values()]
        for _, delivery in remaining:
            delivery.cancel()
        await self._tasks.aclose()
        with suppress(TimeoutError, NotAccepted, OutcomeUnknown):
            async with asyncio.timeout(_LEAVE_S):
                for answering, _ in remaining:
                    with suppress(Rejected):
                        await self._client.ask(ANSWER, answering)
