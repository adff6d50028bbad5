"""The one list of reasons for which code must not start on an app's stored data.

    caller                    its data
    `preflight.start`         this node's replicas, and the other logs that the deploy affects
    `preflight.cluster`       the running replicas of an old node that is about to resume
    `ropewalk schema check`   a copy from a backup
    `AppTest.restart`         the test's logs

Promise:    equal data and code get the same verdict from each.
Checked by: tests/app/node/preflight/test_preflight.py
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from ropewalk.app.callables.registry import Registry
from ropewalk.app.node.preflight.in_transit import transit_problems
from ropewalk.app.state_machine.deploys import deploy_checks
from ropewalk.app.state_machine.deploys.waiting_values import deploy_of
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.app.state_machine.state import AppState
from ropewalk.core.machine import Machine
from ropewalk.core.partition import Partition
from ropewalk.core.pausable import Pausable, run_to_end

if TYPE_CHECKING:
    from ropewalk.coordination.jobs.machine import JobMachine


class StoredApp(NamedTuple):
    """An app's `machines` in their `partitions`, its jobs, its workflows' runs, and the partitions of `others`."""

    machines: Sequence[AppState]
    partitions: Sequence[Partition]
    queue: Sequence[JobMachine] | None
    journal: Sequence[Machine] | None
    others: Sequence[Partition]
    running_queue: Sequence[Partition] = ()
    """The partitions of the `queue`, if the jobs on their way between them have not been delivered."""


def check_deploy(code: Registry, stored: StoredApp, *, partitions: int = 1) -> None:
    """Raise Rejected with the `refusals`, if there are any."""
    if reasons := run_to_end(refusals(code, stored, partitions=partitions)):
        raise deploy_checks.refused_start(stored.machines[0].name, reasons)


def refusals(
    code: Registry, stored: StoredApp, *, partitions: int = 1, check_rows: deploy_checks.RowCheck | None = None
) -> Pausable[list[str]]:
    """Return why code that declares this number of partitions must not start, each reason with what to do."""
    reasons = list(_count_problems(stored, partitions))
    for machine in stored.machines:
        # A replica has checked its own code as it loaded, unless that is outdated.
        if not (isinstance(machine, AppMachine) and machine.code is code) or machine.deployment.only_shows:
            reasons += yield from deploy_checks.problems(
                machine.schema, code, machine.store, machine.place, check_rows=check_rows
            )
    deploy = deploy_of(code, [(each.schema, each.store) for each in stored.machines])
    for machine in stored.machines if deploy.inner_classes else ():
        reasons += yield from deploy_checks.queue_problems(
            code, machine.store, deploy._replace(schema=machine.schema)
        )
    reasons += yield from transit_problems(code, stored.machines, stored.others)
    # An app without events or jobs doesn't import their modules.
    if has_subscriptions(code):
        from ropewalk.app.node.preflight.events import event_problems

        reasons += event_problems(code, stored.machines, [*stored.partitions, *stored.others])
    if stored.queue is not None or stored.journal is not None:
        from ropewalk.app.node.preflight.jobs import job_problems

        reasons += job_problems(
            code,
            stored.partitions,
            stored.queue,
            stored.journal,
            senders=stored.others,
            undelivered=stored.running_queue,
            deploy=deploy,
        )
    return list(dict.fromkeys(reasons))


def unchecked(code: Registry, stored: StoredApp) -> Iterator[str]:
    """Yield each part of a deploy that `refusals` can't judge without other code or data."""
    name, others = stored.machines[0].name, {each.machine.name for each in stored.others}
    for other in sorted(others - code.colocated.keys()):
        yield f"Rows in unread events between {name} and {other}. Name the code of {other} with --together."
    for source in code.sources.values():
        if source.at or source.name not in (name, *others):
            yield f"The unread events of {source.name}, which is not an app in this data."
    for other in sorted(code.colocated.keys() - {name, *others, *code.sources}):
        yield f"The calls and events between {name} and {other}, which is not in this data."
    for table, before in stored.machines[0].schema.tables.items():
        if before.follows and table in code.tables and not code.tables[table].follows:
            yield f"Whether {table} has all rows of {before.follows}. A start with --link compares them."


def has_subscriptions(code: Registry) -> bool:
    """Return True if the app, or one that runs with it, subscribes to events."""
    return any(each.sources for each in (code, *code.colocated.values()))


def _count_problems(stored: StoredApp, declared: int) -> Iterator[str]:
    created = stored.partitions[0].partitions if stored.partitions else len(stored.machines)
    if declared != 1 and not created <= declared <= stored.machines[0].topology.logs:
        yield (
            f"The data has {len(stored.machines)} partitions, but the code has {declared}. Keep the number, or "
            "divide the data with `ropewalk split` first."
        )
