"""`with_sagas`, which adds sagas to a service.

    flights = with_sagas(flights, trip, others=[hotels])
    POST /sagas {"id": "t1", "saga": "trip", "input": {…}}

Sagas have logs of their own, `flights-sagas`, on the same engine. Their tasks go to the job queue, `flights-jobs`.

Checked by: tests/coordination/sagas/test_service.py, tests/coordination/sagas/test_versions.py
"""

import logging
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec

from ropewalk.coordination.admin_routes import restricted
from ropewalk.coordination.jobs.service import QUEUE_FEEDERS, QUEUE_SETTINGS, with_jobs
from ropewalk.coordination.sagas.client import SUFFIX
from ropewalk.coordination.sagas.definition import Saga, definitions_of
from ropewalk.coordination.sagas.findings import SagaMachine
from ropewalk.coordination.sagas.limits import SAGAS_KEPT_S, SAGAS_PAGE_MAX, STEP_TIMEOUT_MAX_S, TASK_KIND_CHARS_MAX
from ropewalk.coordination.sagas.machine import VERSION, answer, apply, check, failed
from ropewalk.coordination.sagas.messages import (
    Command,
    Forget,
    GetSaga,
    GoOn,
    ListHeldUp,
    Message,
    Query,
    Reply,
    Summary,
    View,
)
from ropewalk.coordination.sagas.routes import saga_operations
from ropewalk.coordination.sagas.state import Run, State
from ropewalk.coordination.sagas.task_jobs import TaskLimits, queue_settings
from ropewalk.coordination.sagas.task_mirror import TASK_LIMITS, mirror_tasks
from ropewalk.coordination.sagas.versions import Rules, settings_of
from ropewalk.core.callers import Permission
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import NO_ID, Request
from ropewalk.errors import Rejected, invalid
from ropewalk.http.companions import at_each_site, neighbours_of, with_companions
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.calls import ReadOnlyPartition
from ropewalk.runtime.replicas.features import refuse_apps
from ropewalk.runtime.service.arguments import as_text, check_whole
from ropewalk.runtime.service.definitions import SECONDS_MAX, check_functions, check_types
from ropewalk.runtime.service.extensions import MAY_BEGIN_EMPTY, ExtensionKey, extend
from ropewalk.runtime.service.handles import PartitionHandle, ServiceHandle
from ropewalk.runtime.service.retained_data import INVENTORY, expiring_values
from ropewalk.runtime.service.service import Companion, Service
from ropewalk.storage.indexes.event_history import UNTIL_READ

SAGAS: Final = ExtensionKey[Sequence[Saga]]("sagas", default=())
"""The saga definitions of a service."""


@at_each_site
def with_sagas(
    service: Service,
    *sagas: Saga,
    others: Sequence[Service] = (),
    kept_s: int | None = None,
    keep_ids: bool | None = None,
    partitions: int | None = None,
    needs: Permission | None = None,
    task_limits: Mapping[str, TaskLimits] | None = None,
    has_workers: bool = True,
) -> Service:
    """Return the service with sagas added, as a companion with operations under /sagas.

    Steps can call the service itself, its existing companions, and `others`, which become companions too. Keep every
    version of a definition that an unfinished saga was started with.

    An ended saga is retained for `kept_s` seconds, by default an hour, and an operator can undo it until then. With
    `keep_ids`, its id and outcome stay on disk for as long as request ids. That is the default unless you pass
    `kept_s`; without it, the id can start another saga after `kept_s`.

    `partitions` defaults to the service's partition count; after you split the service, pass the count that the sagas
    first ran with.

    `task_limits` has limits for kinds of tasks, which hold over all workers. Pass `has_workers=False` if no step is a
    task for a worker: the sagas then need no job queue.

    Under access control, `needs` is the permission to start a saga. It defaults to `write`, or to the
    service's `needs` if that closes all its commands to clients.
    """
    refuse_apps("Use an @app.workflow whose steps have `undo=`.", service, *others)
    keep_ids = kept_s is None if keep_ids is None else keep_ids
    kept_s = SAGAS_KEPT_S if kept_s is None else kept_s
    check_whole("kept_s", kept_s, least=0, most=SECONDS_MAX)
    for saga in sagas:
        _check_definition(saga)
    # A refused step stores the names of these services, so a companion that an upgrade adds must not be among them.
    there = [service, *(each.service for each in service.followers if not MAY_BEGIN_EMPTY.of(each.service))]
    rules = Rules(definitions_of(sagas), neighbours_of([*there, *others]), kept_s)
    own = Service.keyed(
        f"{service.name}{SUFFIX}",
        commands=Command,
        messages=Message,
        value=Run,
        reply=Reply,
        queries=Query,
        apply=partial(apply, rules=rules),
        shown=partial(apply, rules=msgspec.structs.replace(rules, only_shows=True)),
        answer=partial(answer, rules=rules),
        check=check,
        key=_id,
        events_kept=UNTIL_READ,
        partitions=partitions or service.partitions,
        failed=partial(failed, rules=rules),
        settings=settings_of(rules.definitions, kept_s, keeps_ids=keep_ids),
        version=VERSION,
        exact=True,
    )
    own = msgspec.structs.replace(own, machine=partial(own.machine, kind=SagaMachine))  # type: ignore[call-arg]
    own = extend(own, INVENTORY.to(expiring_values("finished sagas", timer=Forget, value=Run)))
    extended = extend(
        with_companions(service, *others, Companion(own, resume)),
        SAGAS.to([*SAGAS.of(service), *sagas]),
        operations=restricted(saga_operations(rules.definitions), [service, *others], needs),
    )
    if task_limits and not has_workers:
        raise Rejected(f"{service.name} has limits for tasks, but no workers. Leave out one of the two arguments.")
    return _with_task_queue(extended, task_limits or {}) if has_workers else extended


def _with_task_queue(service: Service, limits: Mapping[str, TaskLimits]) -> Service:
    """Return the service with a job queue that mirrors its sagas' tasks. Raises Rejected if a limit is invalid."""
    if not isinstance(limits, Mapping):
        raise invalid("task_limits", limits, "a dict with a TaskLimits for each kind")
    for kind, each in limits.items():
        if not 1 <= len(as_text("kind of a task", kind)) <= TASK_KIND_CHARS_MAX:
            raise invalid("kind of a task", kind, f"1 to {TASK_KIND_CHARS_MAX} characters")
        if not isinstance(each, TaskLimits):
            raise invalid(f"limits of the task {kind!r}:", each, "a TaskLimits")
        check_whole(f"at_once of the task {kind!r}:", each.at_once, least=0, most=2**31)
        check_whole(f"rate of the task {kind!r}:", each.rate, least=0, most=2**31)
        check_whole(f"period_s of the task {kind!r}:", each.period_s, least=1, most=STEP_TIMEOUT_MAX_S)
    return extend(
        with_jobs(service, is_recoverable=True),
        TASK_LIMITS.to(limits),
        QUEUE_SETTINGS.to([*QUEUE_SETTINGS.of(service), *map(queue_settings, limits, limits.values())]),
        QUEUE_FEEDERS.to([*QUEUE_FEEDERS.of(service), _mirror]),
    )


def _check_definition(saga: Saga) -> None:
    """Raise Rejected if a saga definition has invalid names, types, functions or durations."""
    if not isinstance(saga, Saga):
        raise invalid("saga", saga, "a Saga")
    owner = f"saga {as_text('name of a saga', saga.name)!r}"
    check_whole(f"version of {owner}:", saga.version, least=0, most=2**63 - 1)
    check_types(owner, input=saga.input)
    for step in saga.steps:
        of_step = f"step {as_text('name of a step', step.name)!r} of {owner}"
        check_functions(of_step, do=step.do, undo=step.undo)
        if step.timeout_s is not None:
            check_whole(f"timeout_s of {of_step}:", step.timeout_s, least=1, most=SECONDS_MAX)
        if step.retries:
            check_whole(f"pause_s of {of_step}:", step.pause_s, least=1, most=SECONDS_MAX)


async def _mirror(node: Node) -> None:
    await mirror_tasks(node, node.companions[f"{node.name}{SUFFIX}"])


def _id(message: msgspec.Struct) -> str:
    return str(getattr(message, "id", ""))


# Resumption of blocked sagas when a node starts, with a warning for those that stay blocked.
#
# A saga is blocked if its definition is missing, or if one of the definition's functions raised. It is shown as stuck
# until a program starts that has the definition, or in which the function is fixed.

LOG = logging.getLogger("ropewalk")

_REPORTED_MAX: Final = 20
"""The number of stuck sagas that are logged individually. The rest are only counted."""

_IDS: Final = msgspec.msgpack.Decoder(list[str])
_REPLIES: Final = msgspec.msgpack.Decoder(Reply)


async def resume(_: ServiceHandle, own: ServiceHandle) -> None:
    """Resume the sagas that this program unblocks, and log those that remain stuck."""
    stuck = 0
    for partition in own.partitions:
        async for summary in _resumed(partition):
            stuck += 1
            if stuck <= _REPORTED_MAX:
                LOG.warning(
                    "Saga %s (%s, version %d) is stuck: %s. It continues when a program that has the definition "
                    "is started",
                    summary.id,
                    summary.saga,
                    summary.version,
                    summary.stuck,
                )
    if stuck > _REPORTED_MAX:
        LOG.warning("%d more sagas are stuck. See `ropewalk saga list --state stuck`", stuck - _REPORTED_MAX)


async def _resumed(partition: PartitionHandle) -> AsyncIterator[Summary]:
    """Resume one partition's blocked sagas, and yield those that remain stuck."""
    after = ""
    while ids := _IDS.decode((await partition.read(encode_value(ListHeldUp(after, SAGAS_PAGE_MAX)))).answer):
        after = ids[-1]
        try:
            answers = await partition.submit([Request(NO_ID, encode_value(GoOn(id_))) for id_ in ids])
        except ReadOnlyPartition:
            for id_ in ids:
                shown = await partition.read(encode_value(GetSaga(id_)))
                yield msgspec.msgpack.decode(shown.answer, type=View).summary
            continue
        for reply in answers.replies:
            summary = _REPLIES.decode(reply) if reply else None
            if isinstance(summary, Summary) and summary.state is State.STUCK:
                yield summary
