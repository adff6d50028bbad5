"""Companions that a service's code lacks, but its data has, such as the job queue of a release that was rolled back.

They run all the same, so that they receive their messages, and are in backups and splits.

Checked by: tests/app/state_machine/deploys/test_rollbacks.py
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from ropewalk.runtime.replicas.partition_count import has_records
from ropewalk.runtime.service.extensions import ExtensionKey
from ropewalk.runtime.service.service import Service
from ropewalk.storage.ports.engine import Engine

STORED_COMPANIONS: Final = ExtensionKey[Mapping[str, Callable[[Service], Service]]](
    "ropewalk.stored_companions", default={}
)
"""The companions that run only if they have data, by name. Each function returns a service with its companion."""


async def stored_companions(services: Sequence[Service], engine: Engine) -> list[str]:
    """Return the names of the companions that only an engine's data has."""
    return [name for name in _absent(services) if await has_records(engine, name, 0)]


def with_stored_companions(services: Sequence[Service], stored: Collection[str]) -> list[Service]:
    """Return a node's services, with each of their absent companions whose name is among the `stored`."""
    names = {name for name in _absent(services) if name in stored}

    def completed(service: Service) -> Service:
        if names.isdisjoint(_absent([service])):
            return service
        followers = [replace(each, service=completed(each.service)) for each in service.followers]
        service = replace(service, followers=followers)
        for name, add in STORED_COMPANIONS.of(service).items():
            if name in names:
                service = add(service)
        return service

    return list(map(completed, services) if names else services)


def _absent(services: Sequence[Service]) -> list[str]:
    present = {each.name: each for service in services for each in service.together()}
    return [name for each in present.values() for name in STORED_COMPANIONS.of(each) if name not in present]
