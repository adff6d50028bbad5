"""Targets of `prove --nodes`: a service's start command and workload.

Checked by: tests/cli/chaos/test_nodes.py
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import repeat
from random import Random
from typing import Any, NamedTuple

from ropewalk.app.application import App
from ropewalk.app.callables.registry import Registry
from ropewalk.cli.proving.chaos.access import PROVER
from ropewalk.cli_toolkit.registry import load_part, parts
from ropewalk.core.machine import Request
from ropewalk.errors import Rejected
from ropewalk.runtime.service.service import Service
from ropewalk.testing.checkers.history import Acknowledged, ChecksClientHistory
from ropewalk.testing.cluster.app_workload import AppWorkload
from ropewalk.testing.cluster.fault_run import Shown, Typed, Workload
from ropewalk.testing.simulation.command_generator import CommandOf
from ropewalk.testing.workload import Asked, Cut, PartitionedWorkload
from ropewalk.testing.workload import Workload as Simulated


class ChaosTarget(NamedTuple):
    """A service under test, with the command that starts its nodes and the workload to run.

    `guarded` is the code of an app that is to run under access control.
    """

    words: Sequence[str]
    service: Service
    workload: Workload
    guarded: Registry | None = None


def own_on_nodes(name: str, service: Service, command_of: CommandOf | None) -> ChaosTarget:
    """Return the target for a user's own service. `name` is MODULE:SERVICE."""
    return ChaosTarget(["serve", name], service, Typed(service, command_of))


def app_on_nodes(name: str, app: App, *, has_access: bool, partitions: int | None = None) -> ChaosTarget:
    """Return the target for a user's app. `name` is MODULE:APP."""
    workload = AppWorkload(app, PROVER if has_access else None, partitions=partitions)
    # The checks replay the logs that exist at the start.
    words = ["serve", name, "--shards-from", "0", *(["--partitions", str(partitions)] if partitions else [])]
    return ChaosTarget(words, workload.service, workload, app.code if has_access else None)


def on_nodes(name: str) -> ChaosTarget:
    """Return the target for an installed system. Raises Rejected if it runs only in simulation."""
    references = parts(lambda _, system: system.nodes)
    if name not in references:
        *others, last = "MODULE:SERVICE", *references
        raise Rejected(f"{name} runs in simulation only. Use {', '.join(others)} or {last}.")
    target: ChaosTarget = load_part(name, references[name])()
    return target


def coordination_on_nodes() -> ChaosTarget:
    """Return the `prove --nodes` target for the coordination service.

    It is defined here because the coordination package is in a lower layer than its workload.
    """
    from ropewalk.coordination.locks.service import coordination_of
    from ropewalk.testing.workloads.locks import Coordination

    return ChaosTarget(["up", "coordination"], coordination_of(1), SingleLogOnNodes("coordination", Coordination()))


class SingleLogOnNodes:
    """An adapter that runs a simulation's workload on real nodes.

    Such workloads have few keys and tight limits, so that requests conflict. `paths` maps a query's first byte to its
    HTTP path.
    """

    def __init__(self, service: str, workload: Simulated, paths: Mapping[Any, str] | None = None) -> None:
        self._paths = paths or {}
        self._log = f"{service}/0"
        self._workload = workload
        self._random = Random(0)

    def opening(self) -> Sequence[Asked]:
        return [(self._log, request) for request in self._workload.opening()]

    def requests(self, random: Random) -> Iterator[Asked]:
        while True:
            yield self._log, self._workload.request(random)

    def query(self, _: Asked) -> bytes:
        return self._workload.query(self._random)

    def shown(self, _: Asked, query: bytes) -> Shown | None:
        return Shown(self._paths[query[0]], query[1:]) if self._paths else None

    def check(self, _: Cut) -> None:
        pass

    def check_clients(self, acknowledged: Sequence[Acknowledged], written: Sequence[Request]) -> None:
        if isinstance(self._workload, ChecksClientHistory):
            self._workload.check_clients(acknowledged, written)


class PartitionedOnNodes:
    """An adapter that runs multi-partition simulation workloads on real nodes.

    Invariants are checked across all partitions once they are idle.
    """

    def __init__(self, *workloads: PartitionedWorkload) -> None:
        self._workloads = workloads
        self._random = Random(0)

    def opening(self) -> Sequence[Asked]:
        return [asked for each in self._workloads for asked in each.opening()]

    def requests(self, random: Random) -> Iterator[Asked]:
        while True:
            yield random.choice(self._workloads).request(random)

    def query(self, asked: Asked) -> bytes:
        queries = (self._random.choice(self._workloads).query(self._random) for _ in repeat(None))
        return next(query for log, query in queries if log == asked[0])

    def check(self, cut: Cut) -> None:
        if cut.is_at_rest:
            for each in self._workloads:
                each.check(cut)
