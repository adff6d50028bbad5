"""Testing under faults: deterministic simulation, conformance checks, and fault injection on real nodes."""

from typing import TYPE_CHECKING

from ropewalk.exports import lazy_exports

if TYPE_CHECKING:
    from ropewalk.testing.checkers.causality import KEYS, State, Write
    from ropewalk.testing.checkers.history import Acknowledged
    from ropewalk.testing.cluster.sites import SiteProcesses
    from ropewalk.testing.machine_checks import check_machine
    from ropewalk.testing.simulation.blobs import run_blobs
    from ropewalk.testing.simulation.selection import Simulations
    from ropewalk.testing.simulation.sites import PATIENCE_S, SiteProtocol, run_sites
    from ropewalk.testing.simulation.subscribers import Subscription
    from ropewalk.testing.verdict import Passed, Violation
    from ropewalk.testing.workload import Asked, Cut, Oracle, PartitionedWorkload, Workload
else:
    __getattr__, __dir__ = lazy_exports(__name__)

__all__ = [
    "KEYS",
    "PATIENCE_S",
    "Acknowledged",
    "Asked",
    "Cut",
    "Oracle",
    "PartitionedWorkload",
    "Passed",
    "Simulations",
    "SiteProcesses",
    "SiteProtocol",
    "State",
    "Subscription",
    "Violation",
    "Workload",
    "Write",
    "check_machine",
    "run_blobs",
    "run_sites",
]
