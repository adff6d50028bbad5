"""The number of partitions of a service that leaves it to its stored data, as apps do.

A service always runs with the number that its data was created with. After online splits, any number from that one
up to the present one may be given, so a start command needs no change, and may have one.

Checked by: tests/app/state_machine/spanning_commands/test_count.py
"""

from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from ropewalk.core.chain import START
from ropewalk.core.placement import Roster, logs_of
from ropewalk.errors import Damaged, Rejected
from ropewalk.runtime.partition.recovery import borrow_snapshot, created_with
from ropewalk.runtime.replicas.topology import can_grow
from ropewalk.runtime.service.extensions import ExtensionKey, extend
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.storage.ports.engine import Engine, InspectableEngine

ADOPTS_PARTITIONS: Final = ExtensionKey[bool]("ropewalk.adopts_partitions", default=False)
"""True for a service that runs on as many partitions as its data has. Its own number is only for new data."""


def is_app(service: Service) -> bool:
    """Return True for the service of an `App`."""
    return "ropewalk.app_code" in service.extensions


def with_partitions(service: Service, partitions: int) -> Service:
    """Return the service with exactly this number of partitions. Raises Rejected if the number is invalid."""
    sized = extend(replace(service, partitions=partitions), ADOPTS_PARTITIONS.to(False))
    sized.__post_init__()
    return sized


def adopting(service: Service, stored: int, logs: int = 0) -> Service:
    """Return the service with the `stored` number of partitions, if it adopts that. 0 means that the data is new.

    `logs` is the number after online splits. Raises Rejected if a split service was given one that it never had.
    """
    if stored in (0, service.partitions):
        return service
    if ADOPTS_PARTITIONS.of(service) or stored < service.partitions <= logs:
        return with_partitions(service, stored)
    if logs > stored:
        raise Rejected(
            f"{service.name} has {logs} partitions, but was started with {service.partitions}. Start it with {logs}. "
            "For more, then run `ropewalk split --url URL --partitions N`."
        )
    return service


async def as_stored(service: Service, engine: Engine, roster: Roster) -> Service:
    """Return the service with the number of partitions that it has in an engine, if it adopts that."""
    if any(is_app(each.service) for each in service.followers):
        companions = [
            replace(each, service=await as_stored(each.service, engine, roster)) if is_app(each.service) else each
            for each in service.followers
        ]
        if any(new.service is not old.service for new, old in zip(companions, service.followers, strict=True)):
            service = replace(service, followers=companions)
    if not (ADOPTS_PARTITIONS.of(service) or can_grow(service)):
        return service
    # The roster comes first: opening a partition would give this node a replica of it.
    counts = {each.services[service.name].partitions for each in roster.values() if service.name in each.services}
    if len(counts) == 1:
        stored = counts.pop()
        return adopting(service, stored, logs_of(roster, service.name, stored))
    if isinstance(engine, InspectableEngine) and not await engine.has_records(service.name, 0):
        return service
    # Recovery reports damage, with the partition's name.
    with suppress(Damaged):
        storage = await engine.open(service.name, 0)
        await borrow_snapshot(storage)
        if stored := await created_with(storage):
            logs, is_other = stored, stored != service.partitions and not ADOPTS_PARTITIONS.of(service)
            while is_other and await has_records(engine, service.name, logs):
                logs += 1
            return adopting(service, stored, logs)
    return service


async def has_records(engine: Engine, service: str, number: int) -> bool:
    """Return True if a partition that doesn't run here is known to have records. This creates no files for it."""
    if isinstance(engine, InspectableEngine):
        return await engine.has_records(service, number)
    is_on_disk = isinstance(engine, SqliteEngine) and (service, number) in engine.partitions()
    if not (is_on_disk or isinstance(engine, MemoryEngine)):
        return False
    return await (await engine.open(service, number)).log.last() > START
