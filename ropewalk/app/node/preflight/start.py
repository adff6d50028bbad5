"""The deploy check of a starting node. It loads other logs only if the deploy can affect their waiting work.

Promise:    a start with unchanged code reads no other log.
Checked by: tests/app/node/preflight/test_preflight.py, test_job_deploys.py,
            tests/app/node/background/test_connected.py
"""

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import cast

from ropewalk.app.callables.registry import Registry
from ropewalk.app.node.preflight.check import StoredApp, check_deploy, has_subscriptions
from ropewalk.app.state_machine.deploys.deploy_checks import changed_functions
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import RopewalkError
from ropewalk.runtime.partition.recovery import recover
from ropewalk.runtime.replicas.partition_count import has_records
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.roster import PlacingEngine
from ropewalk.storage.ports.engine import Engine

LOG = logging.getLogger("ropewalk")


async def check_start(
    other_apps: Sequence[Service],
    replicas: Sequence[Partition],
    engine: Engine,
    running: Sequence[Partition],
    check_moves: Callable[[Sequence[AppMachine]], Awaitable[None]],
) -> None:
    """Raise Rejected unless the code of an app's recovered replicas may start: see `START_CHECK`."""
    partitions = [each for each in replicas if not cast(AppMachine, each.machine).topology.is_dormant]
    if not partitions:
        # The stored parameters are in the replicas, and the nodes that have them check.
        return
    machines = [cast(AppMachine, each.machine) for each in partitions]
    code, queue, journal = machines[0].code, None, None
    for machine, partition in zip(machines, partitions, strict=True):
        machine.last_event_at_start = partition.feed.last
    others = await _partitions_of(machines[0].name, _affected(code, machines, other_apps), running, engine)
    # Also for an app without jobs, which may have had some. Others don't import the queue.
    if code.jobs or any(each.has_stored_jobs for each in machines):
        from ropewalk.app.node.preflight.jobs import affected_logs

        queue, journal = await affected_logs(code, partitions, engine)
    check_deploy(code, StoredApp(machines, partitions, queue, journal, others))
    # Last, since it freezes tables in PostgreSQL.
    await check_moves(machines)


def _affected(code: Registry, machines: Sequence[AppMachine], apps: Sequence[Service]) -> Sequence[Service]:
    """Return the apps that may hold calls or events which this deploy would misread."""
    if not apps or any(changed_functions(each.schema, code) for each in machines):
        return apps
    if not has_subscriptions(code):
        return []
    from ropewalk.app.node.preflight.events import apps_sharing_rows

    names = apps_sharing_rows(code, machines)
    return [each for each in apps if each.name in names]


async def _partitions_of(
    name: str, others: Sequence[Service], running: Sequence[Partition], engine: Engine
) -> list[Partition]:
    """Return the partitions of other apps for the start check of the app `name`."""
    senders: list[Partition] = []
    for service in others:
        senders += (started := [each for each in running if each.machine.name == service.name])
        # In a cluster, opening a partition would give this node a replica of it.
        if not started and not isinstance(engine, PlacingEngine):
            try:
                senders += await _private_copies(service, engine)
            except RopewalkError as error:
                # If this lasts, the app's own recovery reports it.
                LOG.warning("%s can't check the calls that wait in %s: %s", name, service.name, error)
    return senders


async def _private_copies(service: Service, engine: Engine) -> list[Partition]:
    copies: list[Partition] = []
    while await has_records(engine, service.name, len(copies)):
        place = PartitionId(service.name, len(copies), service.partitions)
        storage = await engine.open(service.name, place.partition)
        copies.append(Partition(service.machine(storage.shelf, place)))
        await recover(copies[-1], storage, place)
    return copies
