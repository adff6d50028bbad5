"""A check that a multi-site service's merge function is commutative, associative and idempotent.

The values come from the service itself: three isolated sites apply generated commands.

Checked by: tests/testing/simulation/test_merge_laws.py
"""

from collections.abc import Callable, Iterator
from itertools import product
from random import Random
from typing import Any

from ropewalk.core.chain import Position
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import Batch
from ropewalk.core.partitioning import PartitionId
from ropewalk.replication.sites.machine import SiteMachine
from ropewalk.replication.sites.service import at_site
from ropewalk.replication.sites.versions import newest
from ropewalk.runtime.determinism.purity import repr_of
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.testing.simulation.command_generator import CommandGenerator, CommandOf
from ropewalk.testing.verdict import Violation

_SITES = ("site1", "site2", "site3")
_COMMANDS = 30


def check_merge(service: Service, seed: int, *, command_of: CommandOf | None = None) -> Violation | None:
    """Check a service's merge function on values generated from a seed. Return a violation, or None."""
    sites = [at_site(service, name) for name in _SITES]
    machines = [site.machine(MemorySegmentStore(), PartitionId(site.name)) for site in sites]
    merge = machines[0].merge if isinstance(machines[0], SiteMachine) else None
    if merge is None or merge is newest:
        return None
    random = Random(seed)
    asks = CommandGenerator(sites[0], command_of).draw(random, len(_SITES) * _COMMANDS)
    for number, ask in enumerate(asks, 1):
        random.choice(machines).apply(Batch(Position(number), number * 10**9, [ask.request]))
    keys = sorted({key for machine in machines if isinstance(machine, SiteMachine) for key in machine.values})
    for key in keys:
        found = [machine.values.get(key) for machine in machines if isinstance(machine, SiteMachine)]
        values = [value for value in found if value is not None]
        for claim, first, second in _compared(merge, values):
            if encode_value(first) != encode_value(second):
                return Violation(
                    seed, f"{claim}: {repr_of(first)}, and {repr_of(second)}", [], "merge is " + _EXPECTED
                )
    return None


_EXPECTED = "commutative, associative and idempotent, so that all sites come to the same value"


def _compared(merge: Callable[[Any, Any], Any], values: list[Any]) -> Iterator[tuple[str, Any, Any]]:
    """Yield an error message and two values that must be equal, for each instance of a merge law."""
    for one in values:
        yield f"merge changes {repr_of(one)} when it is merged with itself", merge(one, one), one
    for one, other in product(values, repeat=2):
        told = f"merge depends on the order of {repr_of(one)} and {repr_of(other)}"
        yield told, merge(one, other), merge(other, one)
    for one, other, third in product(values, repeat=3):
        told = f"merge depends on which of {repr_of(one)}, {repr_of(other)} and {repr_of(third)} it gets first"
        yield told, merge(merge(one, other), third), merge(one, merge(other, third))
