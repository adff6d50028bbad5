"""Lookup of the service to repartition for `ropewalk split` and `restore --partitions`.

The service is given as MODULE:SERVICE, or by the name of an installed system.

Checked by: tests/cli/test_split.py, test_backup.py
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple

import click
from msgspec.structs import replace

from ropewalk.cli.launch.serve import found_service
from ropewalk.cli_toolkit.registry import INSTALLED, load_part
from ropewalk.cli_toolkit.terminal import reporting
from ropewalk.core.machine import Growing
from ropewalk.errors import Rejected
from ropewalk.runtime.backups.restore import settled
from ropewalk.runtime.replicas.partition_count import ADOPTS_PARTITIONS
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.memory import MemorySegmentStore


class Program(NamedTuple):
    """A service to repartition, with its current partitions.

    `after` is the service as it will run afterwards, if its companions change too. `settle` finishes pending work
    before the split.
    """

    service: Service
    after: Service | None = None
    settle: Callable[[Mapping[str, ServiceHandle]], Awaitable[None]] = settled


def to_divide(name: str, *, held: Mapping[str, int], partitions: int) -> Program:
    """Look up the service to repartition by name. `held` has each service's current partition count."""
    system = INSTALLED.get(name)
    if system is not None:
        if system.repartition is not None:
            with reporting(Rejected):
                program: Program = load_part(name, system.repartition)(held, partitions)
            return program
        if system.service is None:
            raise click.UsageError(
                f"{name} always has one partition. To restore it, leave out the name and --partitions."
            )
        return Program(load_part(name, system.service, Service))
    found = found_service(name)
    if isinstance(found.machine(MemorySegmentStore(), found.places[0]), Growing):
        raise click.UsageError(f"Use the name `payments` instead of {name}.")
    # The service runs for a moment to deliver its messages. It must not start jobs then.
    followers = [replace(each, on_every_node=None) for each in found.followers]
    return Program(replace(found, followers=followers))


def next_step(name: str, service: str, partitions: int) -> str:
    """Return instructions for starting a repartitioned service. `name` is as for `to_divide`."""
    system = INSTALLED.get(name)
    if system is not None and system.repartition is not None:
        return f"Next: start it with --partitions {partitions}. {system.repartition_note}".rstrip()
    if system is None and ADOPTS_PARTITIONS.of(found_service(name)):
        return f"Next: start {service}. If you pass a number of partitions, change it to {partitions}."
    return f"Next: set partitions={partitions} in the code of {service}, and start it."
