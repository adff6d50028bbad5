"""Client functions to start sagas, wait for them, and recover stuck ones.

    await start(node, "trip", Trip(…), id_="t1")
    summary = await wait_saga(node, "t1")

Promise:    the same id starts one saga; a saga that was started goes on whatever is killed.
Checked by: tests/coordination/sagas/test_service.py
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus
from typing import Final

import msgspec

from ropewalk.coordination.run_client import RunClient
from ropewalk.coordination.sagas.limits import SAGAS_PAGE_MAX, TASKS_PAGE_MAX
from ropewalk.coordination.sagas.messages import (
    COMPENSATED,
    COMPLETED,
    STUCK,
    Answer,
    Compensate,
    GetSaga,
    Listed,
    ListSagas,
    ListTasks,
    Resolve,
    Retry,
    Start,
    Summary,
    TaskName,
    TaskView,
    View,
)
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.sagas.task_jobs import job_id
from ropewalk.coordination.sagas.task_leases import (
    IsGone,
    end_job,
    extend_leases,
    has_queue,
    lease_tasks,
    pending_task,
)
from ropewalk.core.limits import DEADLINE_DEFAULT_S, DEADLINE_MAX_S
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, invalid
from ropewalk.http.companions import ANYBODY, list_all, list_by_id
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.problems import Problem
from ropewalk.runtime.service.arguments import check_deadline
from ropewalk.runtime.service.handles import ServiceHandle

SUFFIX: Final = "-sagas"

LEASE_S: Final = 30.0
"""The default duration of a worker's lease on a task."""

LEASE_MAX_S: Final = 86_400.0

_EVENT_WAIT_S: Final = 1.0
"""How long `watch_saga` waits before it reads the saga. Most sagas end sooner, and cost no read."""

_SAGAS: Final = RunClient(
    noun="Saga",
    suffix=SUFFIX,
    made_by="with_sagas",
    summary=Summary,
    ended=(COMPLETED, COMPENSATED, STUCK),
    conflicts=("not_stuck", "not_running", "not_open", "not_asked", "unknown_definition"),
)


async def start(
    node: ServiceHandle, saga: str, input_: object, *, id_: str, caller: CallOptions = ANYBODY
) -> Summary:
    """Start a saga unless it already exists, and return its summary. Raises Rejected on a refusal."""
    return await _SAGAS.call(node, Start(id_, saga, input_), caller)


async def run(node: ServiceHandle, saga: str, input_: object, *, id_: str, caller: CallOptions = ANYBODY) -> Summary:
    """Start a saga, and wait until it has ended or is stuck.

    Raises Rejected or NotAccepted if it was not started, and OutcomeUnknown if it is still running at the deadline.
    """
    async with _SAGAS.watch(node, id_) as watch:
        summary = await start(node, saga, input_, id_=id_, caller=caller)
        try:
            return await _SAGAS.wait(watch, id_, summary, deadline_s=caller.deadline_s)
        except NotAccepted as error:
            raise OutcomeUnknown(str(error)) from error


@asynccontextmanager
async def watch_saga(node: ServiceHandle, id_: str) -> AsyncIterator[Callable[[float], Awaitable[Summary]]]:
    """Subscribe to a saga that a service will start in the block, and yield a function to wait for it.

    The function takes a timeout in seconds, and returns the summary once the saga has ended or is stuck. It raises
    OutcomeUnknown on a timeout.
    """
    async with _SAGAS.watch(node, id_) as watch:

        async def wait(deadline_s: float) -> Summary:
            left_s = max(0.0, deadline_s)
            try:
                async with asyncio.timeout(left_s):
                    with suppress(NotAccepted):
                        return await _SAGAS.wait(watch, id_, deadline_s=min(left_s / 2, _EVENT_WAIT_S))
                    # A repeated start of a saga that has ended publishes no event.
                    summary = None
                    with suppress(Problem, NotAccepted):
                        summary = (await saga(node, id_)).summary
                    return await _SAGAS.wait(watch, id_, summary, deadline_s=left_s)
            except (NotAccepted, TimeoutError) as error:
                raise OutcomeUnknown(f"Saga {id_} has not ended within {deadline_s:.3g} s.") from error

        yield wait


async def wait_saga(node: ServiceHandle, id_: str, *, deadline_s: float = DEADLINE_DEFAULT_S) -> Summary:
    """Wait until a saga has ended or is stuck, and return its summary. Raises NotAccepted on a timeout."""
    check_deadline(deadline_s)
    async with _SAGAS.watch(node, id_) as watch:
        return await _SAGAS.wait(watch, id_, (await saga(node, id_)).summary, deadline_s=deadline_s)


async def saga(node: ServiceHandle, id_: str) -> View:
    """Return a saga with its history. Raises Rejected if its id is unknown or forgotten.

    After the saga's retention, the view has only its summary.
    """
    found = (await _SAGAS.companion(node).ask(GetSaga(id_))).value
    if isinstance(found, dict) and found.get("reason") == "unknown":
        raise Problem(HTTPStatus.NOT_FOUND, "unknown", str(found["detail"]))
    return msgspec.convert(found, View)


async def sagas(
    node: ServiceHandle, *, state: State | None = None, after: str = "", limit: int = 100
) -> list[Listed]:
    """List sagas in id order, starting after `after`, optionally only those in one state."""
    query = ListSagas(state, after, min(limit, SAGAS_PAGE_MAX))
    return await list_by_id(_SAGAS.companion(node), query, Listed, limit=limit)


async def retry(node: ServiceHandle, id_: str, *, who: str, why: str = "", caller: CallOptions = ANYBODY) -> Summary:
    """Retry the failed work of a stuck saga. Raises Rejected if the saga is not stuck."""
    return await _SAGAS.call(node, Retry(id_, who, why), caller)


async def compensate(node: ServiceHandle, id_: str, *, who: str, why: str, caller: CallOptions = ANYBODY) -> Summary:
    """Undo the steps of a running or completed saga. Raises Rejected if compensation has already begun."""
    return await _SAGAS.call(node, Compensate(id_, who, why), caller)


async def resolve(
    node: ServiceHandle, id_: str, step: str, *, who: str, why: str, caller: CallOptions = ANYBODY
) -> Summary:
    """Mark a step as undone after an operator has handled it manually. Raises Rejected if it is not open."""
    return await _SAGAS.call(node, Resolve(id_, step, who, why), caller)


async def take(
    node: ServiceHandle,
    kinds: Sequence[str],
    *,
    limit: int = 1,
    lease_s: float = LEASE_S,
    wait_s: float = 0.0,
    is_gone: IsGone = ANYBODY.is_gone,
) -> list[TaskView]:
    """Lease up to `limit` tasks of the given kinds for `lease_s`, waiting up to `wait_s` for the first.

    `is_gone` is checked before any task is handed out. Raises Rejected if an argument exceeds its limit, and
    NotAccepted if no task was found while some partition is unavailable.
    """
    if isinstance(kinds, str):
        raise invalid("kinds", kinds, "a list of kinds")
    if not (kinds and 1 <= limit <= TASKS_PAGE_MAX):
        raise Rejected(
            f"Can't take {limit} tasks of {len(kinds)} kinds. Ask for 1 to {TASKS_PAGE_MAX} tasks, of at "
            "least one kind."
        )
    if not (0 < lease_s <= LEASE_MAX_S and 0 <= wait_s <= DEADLINE_MAX_S):
        raise Rejected(f"A lease can last up to {LEASE_MAX_S:g} s, and a call can wait up to {DEADLINE_MAX_S:g} s.")
    own = _SAGAS.companion(node)
    if not has_queue(node):
        await asyncio.sleep(wait_s)
        return []
    return await lease_tasks(node, own, kinds, limit=limit, lease_s=lease_s, wait_s=wait_s, is_gone=is_gone)


async def keep(node: ServiceHandle, names: Sequence[TaskName], *, lease_s: float = LEASE_S) -> None:
    """Extend the leases on tasks to `lease_s` from now. Tasks whose leases have ended are ignored."""
    _check_lease(lease_s)
    _SAGAS.companion(node)
    if has_queue(node):
        await extend_leases(node, names, lease_s=lease_s)


async def find_task(node: ServiceHandle, name: TaskName) -> TaskView | None:
    """Return a task with its data, or None if it waits for no answer."""
    return await pending_task(_SAGAS.companion(node), name)


def _check_lease(lease_s: float) -> None:
    if not 0 < lease_s <= LEASE_MAX_S:
        raise Rejected(f"A lease can last up to {LEASE_MAX_S:g} s.")


async def answer(
    node: ServiceHandle,
    id_: str,
    step: str,
    *,
    reply: object,
    tries: int = 0,
    who: str = "",
    caller: CallOptions = ANYBODY,
) -> Summary:
    """Submit the result of a step's task. Only the first answer counts.

    `tries` is the number of the attempt being answered, or 0 for the current one. Raises Rejected if the step is not
    waiting for an answer.
    """
    summary: Summary = await _SAGAS.call(node, Answer(id_, step, reply, tries, who), caller)
    if has_queue(node):
        # The answer has taken effect. If its job is not ended here, the mirror removes it.
        with suppress(NotAccepted, OutcomeUnknown, Rejected):
            await end_job(node, job_id(id_, step, tries or await _answered_tries(node, id_, step)))
    return summary


async def _answered_tries(node: ServiceHandle, id_: str, step: str) -> int:
    """Return the number of a step's latest attempt that waits for no answer."""
    steps = (await saga(node, id_)).steps
    return next((each.tries - bool(each.task) for each in steps if each.name == step), 0)


async def tasks(node: ServiceHandle, *, kind: str | None = None, after: str = "", limit: int = 100) -> list[TaskView]:
    """List unanswered tasks in order of saga id, starting after the saga `after`.

    Returns the tasks of up to `limit` sagas, at most 100 (`TASKS_PAGE_MAX`).
    """
    limit = min(limit, TASKS_PAGE_MAX)
    listed = await list_all(_SAGAS.companion(node), ListTasks(kind, after, limit), TaskView)
    chosen = {*sorted({each.id for each in listed})[:limit]}
    return sorted([each for each in listed if each.id in chosen], key=lambda each: each.id)
