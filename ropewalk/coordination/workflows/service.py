"""A service with workflows: async functions that survive crashes.

    shop = with_workflows(shop, order)
    POST /workflows {"id": "o1", "workflow": "order", "input": {…}}

The journals of the runs are in logs of their own, `shop-workflows`, on the same engine. The functions run as jobs
of the service's queue, `shop-jobs`.

Checked by: tests/coordination/workflows/
"""

import asyncio
import itertools
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

import msgspec

from ropewalk.coordination.admin_routes import restricted
from ropewalk.coordination.jobs import client as jobs
from ropewalk.coordination.jobs.limits import KEEP_MAX_S
from ropewalk.coordination.jobs.messages import Enqueue, LeasedJob
from ropewalk.coordination.jobs.schedules import Schedule
from ropewalk.coordination.jobs.service import DROPPED_QUEUES, with_jobs
from ropewalk.coordination.jobs.shard_marks import shard_of
from ropewalk.coordination.jobs.value_sizes import size_problem
from ropewalk.coordination.jobs.worker import SETTLED, Handler, JobKind, WorkerContext
from ropewalk.coordination.workflows import direct_starts, incidents, overdue, repeated_starts
from ropewalk.coordination.workflows.activation import Workflows, activate
from ropewalk.coordination.workflows.client import RUN_TERMS, SUFFIX
from ropewalk.coordination.workflows.dispatch import WorkflowSettings, queue_settings
from ropewalk.coordination.workflows.drop_watch import follow_drops
from ropewalk.coordination.workflows.flow import Call, Function, StepTarget, WorkflowUsageError
from ropewalk.coordination.workflows.journal_client import WORKER_ENDPOINTS, JournalClients
from ropewalk.coordination.workflows.limits import WORKFLOWS_KEPT_S
from ropewalk.coordination.workflows.machine import VERSION, WorkflowMachine, answer, apply, check
from ropewalk.coordination.workflows.messages import (
    Adopt,
    Command,
    ConfirmTimer,
    Forget,
    ForgetHistory,
    ForgetIncident,
    ListOverdue,
    ListRepeatedStarts,
    Message,
    Query,
    Reply,
    Start,
    Timer,
    queue_name,
)
from ropewalk.coordination.workflows.replay import Workflow, workflow_of
from ropewalk.coordination.workflows.routes import workflow_operations
from ropewalk.coordination.workflows.schedules import START_KIND
from ropewalk.coordination.workflows.shard_leaders import serve_led_shards
from ropewalk.coordination.workflows.shards import AppJournalMachine
from ropewalk.coordination.workflows.state import (
    DROPPED,
    INCIDENT_COUNT,
    PARTITION,
    IncidentCount,
    Overdue,
    RepeatedStart,
    State,
    Value,
    home_of,
)
from ropewalk.core.callers import Permission
from ropewalk.core.codec import decode_value, encode_value
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.retry_loops import retry
from ropewalk.host.tasks import open_tasks
from ropewalk.http.companions import at_each_site, with_companions
from ropewalk.http.endpoints import operations_of
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.replicas.features import refuse_apps
from ropewalk.runtime.replicas.topology import SPLITS_ONLINE
from ropewalk.runtime.service.extensions import SHARD_OF, SHARDED_WITH, ExtensionKey, extend
from ropewalk.runtime.service.handles import PartitionHandle, ServiceHandle
from ropewalk.runtime.service.retained_data import INVENTORY, RetainedData, expiring_values
from ropewalk.runtime.service.service import Companion, Service
from ropewalk.storage.indexes.event_history import UNTIL_READ
from ropewalk.storage.ports.read_levels import ANY_STALENESS

LOG = logging.getLogger("ropewalk")

WORKFLOWS: Final = ExtensionKey[Sequence[Function | Workflow]]("workflows", default=())
"""The workflow functions of a service."""

DeliveryBarrier = Callable[[ServiceHandle, ServiceHandle], Awaitable[None]]

BEFORE_TIMEOUTS: Final = ExtensionKey[DeliveryBarrier | None]("ropewalk.before_timeouts", default=None)
"""A function of a service and its journal that waits for answers in transit. Set it before `with_workflows`."""

TIMEOUTS_WAIT_S: Final = ExtensionKey[Callable[[], int]]("ropewalk.timeouts_wait_s", default=int)
"""Returns how long that function may take without any fault. Overdue timers are reported so much later."""

_CONFIRM_PAUSE_S: Final = 0.05
"""The pause after a round of timeouts. Each round reads all partitions, so the next ones gather meanwhile."""

_OVERDUE_POLL_S: Final = 30.0

_INCIDENTS_PAUSE_S: Final = 10.0
"""The shortest time between two warnings about a partition's incidents."""

_WEIGHT: Final = 0.1
"""An activation's share of a worker's slot. It mostly waits, and must leave room for the jobs that it waits for."""


@at_each_site
def with_workflows(
    service: Service,
    *functions: Function | Workflow,
    kept_s: int = WORKFLOWS_KEPT_S,
    partitions: int | None = None,
    needs: Permission | None = None,
    schedules: Sequence[Schedule] = (),
    wrap: Callable[[Handler], Handler] = lambda handler: handler,
) -> Service:
    """Return the service with workflows, and routes under /workflows.

    Each function becomes a workflow of the same name. An ended run is retained for `kept_s` seconds, and until then
    its id can't start another. `partitions` is the workflows' partition count, by default the service's. After
    splitting the service, pass the original count. `schedules` start runs: see `workflow_schedule`. `wrap` decorates
    the handler of the workflows' jobs, for example to set context variables for the steps.

    Under access control, `needs` is the permission to start a run. It defaults to `write`, or to the
    service's `needs` if that closes all its commands to clients.

    Raises Rejected if two functions have the same name, or one can't be a workflow.
    """
    refuse_apps("Use @app.workflow.", service)
    if WORKFLOWS.of(service):
        raise Rejected(f"{service.name} has workflows already. Give all functions to one `with_workflows`.")
    if type(kept_s) is not int or not 0 <= kept_s <= KEEP_MAX_S:
        raise Rejected(f"Can't remember runs for {kept_s!r} s. Use 0 to {KEEP_MAX_S}.")
    workflows: dict[str, Workflow] = {}
    for function in functions:
        workflow = workflow_of(function)
        if workflows.setdefault(workflow.name, workflow) is not workflow:
            raise Rejected(f"Two workflows are named {workflow.name!r}. Rename one of the functions.")
    barrier, count = BEFORE_TIMEOUTS.of(service), partitions or service.partitions
    own = journal_service(
        service.name,
        workflows,
        kept_s=kept_s,
        partitions=count,
        defers_timeouts=bool(barrier),
        timeouts_wait_s=TIMEOUTS_WAIT_S.of(service),
    )
    kinds = [*workflow_kinds(workflows.values(), wrap=wrap), *([START_KIND] if schedules else [])]
    lead = partial(_lead, barrier, workflows) if barrier else _adopt_old_runs
    service = with_companions(service, Companion(own, lead, partial(_run_directly, workflows) if barrier else None))
    return extend(
        with_jobs(service, *kinds, schedules=schedules, is_recoverable=True),
        WORKFLOWS.to(functions),
        RUN_TERMS.to({name: each.terms for name, each in workflows.items() if each.terms}),
        operations=[*restricted(workflow_operations(workflows), [service], needs), *operations_of(WORKER_ENDPOINTS)],
    )


def with_idle_journal(service: Service, barrier: DeliveryBarrier) -> Service:
    """Return a service that no longer has workflows with their journal, and with its routes if it has dropped any."""
    own = journal_service(service.name, {}, defers_timeouts=True)
    if not DROPPED_QUEUES.of(service):
        return extend(service, companions=[Companion(own)])
    # The permissions that the workflows needed are gone with their code.
    operations = restricted(workflow_operations({}), [service], "admin")
    return extend(service, operations=operations, companions=[Companion(own, partial(_lead, barrier, {}))])


def journal_service(
    name: str,
    workflows: Workflows,
    *,
    kept_s: int = WORKFLOWS_KEPT_S,
    partitions: int = 1,
    defers_timeouts: bool = False,
    timeouts_wait_s: Callable[[], int] = int,
) -> Service:
    """Return the companion that stores the runs of the service `name`. That of an app `defers_timeouts`."""
    own = PartitionId(f"{name}{SUFFIX}", partitions=partitions)
    retentions = {key: each.kept_s for key, each in sorted(workflows.items()) if each.kept_s not in (0, kept_s)}
    queue = PartitionId(f"{name}{jobs.SUFFIX}")
    settings = WorkflowSettings(kept_s, own, queue, defers_timeouts, retentions, checks_follows=True)
    service = Service.keyed(
        own.service,
        commands=Command,
        messages=Timer | Message,
        value=Value,
        reply=Reply,
        queries=Query,
        apply=apply,
        answer=answer,
        check=check,
        key=_id,
        partition_key=home_of,
        events_kept=UNTIL_READ,
        version=VERSION,
        on_disk=True,
        exact=True,
        settings=encode_value(settings),
        partitions=partitions,
        vet=partial(_vet, workflows),
    )
    service = extend(service, INVENTORY.to(_inventory))
    if defers_timeouts:
        service = extend(service, SPLITS_ONLINE.to(True), SHARDED_WITH.to(name), SHARD_OF.to(_shard_named_by))
    kind = AppJournalMachine if defers_timeouts else WorkflowMachine
    # Its deadlines are timers. The times in its values are history.
    options = {"kind": partial(kind, timeouts_wait_s=timeouts_wait_s), "rewound": lambda value, _: value}
    return msgspec.structs.replace(service, machine=partial(service.machine, **options))


_UNFINISHED: Final = (
    ((State.RUNNING, State.COMPENSATING), "unfinished workflow runs", None),
    ((State.STUCK, State.PAUSED, DROPPED), "stuck or paused workflow runs", "ropewalk workflow abandon"),
)


async def _inventory(machine: WorkflowMachine) -> list[RetainedData]:
    runs = [*await expiring_values("finished workflow runs", timer=Forget, value=Value)(machine)]
    for states, kind, command in _UNFINISHED:
        count, after = 0, ""
        while ids := machine.run_ids(states, after):
            count, after = count + len(ids), ids[-1]
            await asyncio.sleep(0)
        runs.append(RetainedData(kind, count, removed_by=command))
    count, after = 0, ""
    while keys := machine.incident_keys(after):
        count, after = count + len(keys), keys[-1]
        await asyncio.sleep(0)
    return [*runs, RetainedData("workflow incidents", count, removed_by="ropewalk workflow discard-incidents")]


def workflow_kinds(
    workflows: Iterable[Workflow], *, wrap: Callable[[Handler], Handler] = lambda handler: handler
) -> list[JobKind]:
    """Return the kinds of jobs with which a worker runs these workflows."""
    named, clients = {each.name: each for each in workflows}, JournalClients()
    is_app = any(each.terms for each in named.values())

    async def handle(context: WorkerContext, job: LeasedJob) -> bytes:
        node = None if isinstance(context.at, str | Sequence) else context.at
        async with clients.shared(context.client, shard_of(job.id) if is_app else 0) as journal:
            if job.number:
                return await activate(job, named, journal, node=node)
            watcher = direct_starts.EndWatcher(journal)
            parked = await activate(job, named, watcher, node=node)
            return SETTLED if watcher.has_ended else parked

    return [
        JobKind(queue_settings(name), wrap(handle), has_grace=False, weight=_WEIGHT, close=clients.close)
        for name in named
    ]


def job_step(kind: JobKind) -> StepTarget[Any]:
    """Return a kind of job of `with_jobs` as a step for `flow.do`. Its one argument and its result are JSON data."""
    return _JobStep(kind)


class _JobStep(msgspec.Struct, frozen=True):
    kind: JobKind

    def as_call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Call[Any]:
        settings = self.kind.settings
        if len(args) != 1 or kwargs:
            raise WorkflowUsageError(f"Give the job {settings.name} one argument.")
        arguments = msgspec.json.encode(args[0])
        if problem := size_problem(f"The input of {settings.name}", len(arguments)):
            raise WorkflowUsageError(problem)
        job = Enqueue(settings.name, settings.name, arguments, settings=settings)
        return Call(settings.name, arguments, job, msgspec.json.decode)


async def _lead(barrier: DeliveryBarrier, workflows: Workflows, node: Node, own: Node) -> None:
    await _adopt_old_runs(node, own)
    async with open_tasks() as tasks:
        tasks.create_task(follow_drops(node, own, dropped=DROPPED_QUEUES.of(node.service), defined=workflows.keys()))
        for number in itertools.count():
            await own.wait_for_partitions(number)
            each = own.partitions[number]
            tasks.create_task(_confirm_timers(each, partial(barrier, node, own)))
            tasks.create_task(direct_starts.reclaim_orphans(own, each))
            tasks.create_task(_compare_starts(each, workflows))
            tasks.create_task(_log_incidents(each, own.name, own.cluster.attention.now_ns))


async def _run_directly(workflows: Workflows, node: Node, own: Node) -> None:
    async with open_tasks() as tasks:
        tasks.create_task(direct_starts.reclaim_own(node, own))
        await serve_led_shards(node, own, [*map(queue_name, workflows)])


async def _log_incidents(partition: PartitionHandle, name: str, now_ns: Callable[[], int]) -> None:
    """Warn whenever a partition has new incidents, until cancelled."""
    logged = None
    while True:
        with suppress(NotAccepted, OutcomeUnknown):
            async with partition.subscribe(incidents.SUBJECT) as watch:
                read = await partition.read(encode_value(INCIDENT_COUNT), level=ANY_STALENESS)
                if (counted := decode_value(read.answer, IncidentCount | None)) == logged:
                    await watch.event(deadline_s=_OVERDUE_POLL_S)
                    continue
            warn_of_incidents(logged := counted, name, now_ns())
            await asyncio.sleep(_INCIDENTS_PAUSE_S)
        await asyncio.sleep(_CONFIRM_PAUSE_S)


def warn_of_incidents(counted: Value | None, name: str, now_ns: int) -> None:
    """Log a warning for a partition's `IncidentCount`."""
    if text := incidents.warning(counted, name, now_ns):
        LOG.warning("%s", text)


async def _confirm_timers(partition: PartitionHandle, barrier: Callable[[], Awaitable[None]]) -> None:
    """Let overdue timers take effect once all earlier answers have arrived, until cancelled."""
    while True:
        # These errors pass with an election or an overload, and the machine reports timers that wait for long.
        with suppress(NotAccepted, OutcomeUnknown):
            async with partition.subscribe(overdue.SUBJECT) as watch:
                read = await partition.read(encode_value(ListOverdue()), level=ANY_STALENESS)
                if not (timers := decode_value(read.answer, list[Overdue])):
                    await watch.event(deadline_s=_OVERDUE_POLL_S)
                    continue
            await barrier()
            commands = [ConfirmTimer(each.id, each.began_ns, each.step, each.due_ns) for each in timers]
            await _submit_in_order(partition, [Request(NO_ID, encode_value(each)) for each in commands])
        await asyncio.sleep(_CONFIRM_PAUSE_S)


async def _compare_starts(partition: PartitionHandle, workflows: Workflows) -> None:
    """Settle the `repeated_starts` with this node's migrations, until cancelled."""
    comparisons = {name: each.compare_inputs for name, each in workflows.items()}
    while True:
        with suppress(NotAccepted, OutcomeUnknown):
            async with partition.subscribe(repeated_starts.SUBJECT) as watch:
                read = await partition.read(encode_value(ListRepeatedStarts()), level=ANY_STALENESS)
                if not (starts := decode_value(read.answer, list[RepeatedStart])):
                    await watch.event(deadline_s=_OVERDUE_POLL_S)
                    continue
            if commands := repeated_starts.verdicts(starts, comparisons):
                await _submit_in_order(partition, [Request(NO_ID, encode_value(each)) for each in commands])
            else:
                # They wait for a leader with newer code.
                await asyncio.sleep(_OVERDUE_POLL_S)
        await asyncio.sleep(_CONFIRM_PAUSE_S)


async def _submit_in_order(partition: PartitionHandle, requests: Sequence[Request]) -> None:
    """Submit requests that are safe to repeat, in halves if they don't fit one record."""
    try:
        await partition.submit(requests)
    except Rejected:
        if not (half := len(requests) // 2):
            raise
        await _submit_in_order(partition, requests[:half])
        await _submit_in_order(partition, requests[half:])


async def _adopt_old_runs(_: ServiceHandle, own: ServiceHandle) -> None:
    """Move the runs that release 0.2.0 has stored onto the job queue."""

    async def adopt(partition: PartitionHandle) -> None:
        while (await partition.read(encode_value(PARTITION))).answer != encode_value(None):
            await partition.submit([Request(NO_ID, encode_value(Adopt()))])

    async with open_tasks() as tasks:
        # Shards are newer than that.
        for each in own.partitions[: cast(Node, own).service.partitions]:
            tasks.create_task(retry(partial(adopt, each), pause_s=1.0, on=(NotAccepted, OutcomeUnknown)))


def _vet(workflows: Mapping[str, Workflow], command: Command) -> None:
    """Raise Rejected if a `Start` names an unknown workflow or has invalid input."""
    if not isinstance(command, Start):
        return
    workflow = workflows.get(command.workflow)
    if workflow is None:
        known = ", ".join(sorted(workflows)) or "with_workflows to add one"
        raise Rejected(f"There is no workflow {command.workflow!r} here. Use {known}.")
    try:
        msgspec.convert(command.input, workflow.input)
    except msgspec.ValidationError as error:
        raise Rejected(f"Invalid input of {workflow.name}: {error}") from error


def _shard_named_by(message: object) -> int:
    id_ = getattr(message, "id", None)
    return shard_of(id_) if isinstance(id_, str) else 0


def _id(message: msgspec.Struct) -> str:
    if isinstance(message, Forget | ForgetIncident | ForgetHistory):
        return home_of(message.id) or ""
    return str(getattr(message, "id", ""))
