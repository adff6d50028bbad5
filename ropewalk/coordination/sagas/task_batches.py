"""The endpoints that look up and answer many tasks in one request, with one read or record for each partition.

    POST /saga-tasks/find-all      [{"kind": "charge", "id": "t1", "step": "card", "tries": 1}, …]
    POST /saga-tasks/answer-all    [{"id": "t1", "step": "card", "tries": 1, "reply": "charged"}, …]

A batch reports only its successes. The worker repeats any other item at its own route, and gets that item's error.

Promise:    an item that is refused, or whose partition is unavailable, fails no other; an answer is logged as its
            caller's.
Not given:  that an answer ends its task's job. The worker's next poll does.
Checked by: tests/coordination/sagas/test_task_batches.py
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated, Final, cast

import msgspec

from ropewalk.coordination.admin_routes import admin_router
from ropewalk.coordination.sagas.client import SUFFIX
from ropewalk.coordination.sagas.limits import TASKS_PAGE_MAX
from ropewalk.coordination.sagas.messages import Answer, Summary, TaskName, TaskView
from ropewalk.coordination.sagas.task_leases import pending_tasks
from ropewalk.core.callers import signed_by
from ropewalk.core.codec import decode_value
from ropewalk.core.machine import Request
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.http.companions import companion_of
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.submission import checked_reply
from ropewalk.runtime.service.handles import PartitionHandle, ServiceHandle, Types
from ropewalk.runtime.service.scatter_gather import ask_each

_PARTITION_S: Final = 1.0
"""How long one partition may delay the items of others."""


class TaskNames(msgspec.Struct, frozen=True):
    """The tasks to look up."""

    items: Sequence[TaskName]


class TaskAnswer(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The result of a step's task. It must name its attempt in `tries`, so that a repeated batch changes nothing."""

    id: str
    step: str
    reply: object
    tries: Annotated[int, msgspec.Meta(ge=1)]
    who: str = ""


class TaskAnswers(msgspec.Struct, frozen=True):
    """The answers to submit."""

    items: Sequence[TaskAnswer]


async def _find_all(node: ServiceHandle, given: TaskNames, terms: CallOptions) -> list[list[TaskView] | None]:
    """Return for each name a list with its task, an empty list if it is settled, or None if that is unknown."""

    async def find(partition: PartitionHandle, names: Sequence[TaskName], deadline_s: float) -> list[list[TaskView]]:
        pending = {task.name: task for task in await pending_tasks(partition, names, deadline_s=deadline_s)}
        return [[pending[name]] if name in pending else [] for name in names]

    return await _at_partitions(_sagas_of(node), given.items, find, terms)


async def _answer_all(node: ServiceHandle, given: TaskAnswers, terms: CallOptions) -> list[bool]:
    """Return True for each answer that is known to be accepted."""
    sagas = _sagas_of(node)
    reply_type = cast(Types, sagas.types).reply

    async def submit(partition: PartitionHandle, answers: Sequence[TaskAnswer], deadline_s: float) -> list[object]:
        requests: list[Request] = []
        places = []
        for answer in answers:
            command = signed_by(Answer(**msgspec.structs.asdict(answer)), terms.caller)
            requests += sagas.requests_of(command, caller=terms.caller)
            places.append(len(requests) - 1)
        replies = (await partition.submit(requests, deadline_s=deadline_s)).replies
        return [decode_value(checked_reply(replies[place], requests[place].id), reply_type) for place in places]

    return [isinstance(reply, Summary) for reply in await _at_partitions(sagas, given.items, submit, terms)]


def _sagas_of(node: ServiceHandle) -> ServiceHandle:
    return companion_of(node, SUFFIX, made_by="with_sagas")


async def _at_partitions[Item: (TaskName, TaskAnswer), Result](
    sagas: ServiceHandle,
    items: Sequence[Item],
    call: Callable[[PartitionHandle, Sequence[Item], float], Awaitable[Sequence[Result]]],
    terms: CallOptions,
) -> list[Result | None]:
    """Call each partition with its items and a deadline. Return each item's result, or None if its call failed."""
    if len(items) > TASKS_PAGE_MAX:
        raise Rejected(f"A batch may have {TASKS_PAGE_MAX} tasks, not {len(items)}. Send several.")
    places: dict[int, list[int]] = {}
    for place, item in enumerate(items):
        places.setdefault(sagas.partition_of(item.id), []).append(place)
    numbers = list(places)
    partitions = [sagas.partitions[number] for number in numbers]
    deadline_s = terms.left_s if len(numbers) == 1 else min(terms.left_s, _PARTITION_S)
    results: list[Result | None] = [None] * len(items)

    async def call_partition(index: int) -> None:
        own_places = places[numbers[index]]
        try:
            own_results = await call(partitions[index], [items[place] for place in own_places], deadline_s)
        except Rejected, NotAccepted, OutcomeUnknown:
            return
        for place, result in zip(own_places, own_results, strict=True):
            results[place] = result

    await ask_each(partitions, call_partition)
    return results


_ROUTER: Final = admin_router(group="sagas")

FIND_ALL: Final = _ROUTER.endpoint(
    "/saga-tasks/find-all",
    "Get the tasks that some jobs name; null means that a task must be looked up alone",
    handler=_find_all,
    method="POST",
    content="items",
    is_batch=True,
    terms=(),
    changes=False,
    needs="work",
)
ANSWER_ALL: Final = _ROUTER.endpoint(
    "/saga-tasks/answer-all",
    "Answer the tasks of jobs that the worker will report; false means that an answer must be sent alone",
    handler=_answer_all,
    method="POST",
    content="items",
    is_batch=True,
    terms=(),
    needs="work",
)
