"""A simulation of one partition of the real runtime on faulty storage, in virtual time, from one seed.

It is a multi-partition simulation (`ropewalk.testing.simulation.multi_partition`) with one partition and no links.
The clients' history is checked against the log, and against replicas restored from every snapshot.

Promise:    the same seed gives the same run, so a failure is reproduced by its seed.
Not given:  that a promise holds because no seed broke it.
Checked by: tests/testing/simulation/test_single_partition.py, tests/testing/canaries/
"""

from collections.abc import Sequence
from random import Random

from ropewalk.core.machine import Machine, Request
from ropewalk.core.partitioning import PartitionId
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.testing.checkers.history import Acknowledged, ChecksClientHistory
from ropewalk.testing.simulation.multi_partition import Simulation
from ropewalk.testing.verdict import Passed, Violation
from ropewalk.testing.workload import Asked, Course, Cut, Oracle, Workload

CLIENTS = 4
REQUESTS_EACH = 40


def run_single_partition(workload: Workload, seed: int) -> Passed | Violation:
    """Run and check the single-partition simulation for a seed."""
    return Simulation(_OnePartition(workload), seed, Course(CLIENTS, REQUESTS_EACH, has_links=False)).run()


class _OnePartition:
    """An adapter from a `Workload` to a `PartitionedWorkload`."""

    quiet_s = 0.0

    def __init__(self, workload: Workload) -> None:
        self.places: Sequence[PartitionId] = [PartitionId(workload.name)]
        self._log = self.places[0].log_name
        self._workload = workload

    def machine(self, shelf: SegmentStore, place: PartitionId) -> Machine:
        return self._workload.machine(shelf, place)

    def opening(self) -> Sequence[Asked]:
        return [(self._log, request) for request in self._workload.opening()]

    def request(self, random: Random) -> Asked:
        return self._log, self._workload.request(random)

    def query(self, random: Random) -> tuple[str, bytes]:
        return self._log, self._workload.query(random)

    def judge(self, _: PartitionId) -> Oracle | None:
        return self._workload.judge()

    def check(self, _: Cut) -> None:
        """Do nothing: one partition has no joint invariants."""

    def check_clients(self, acknowledged: Sequence[Acknowledged], written: Sequence[Request]) -> None:
        if isinstance(self._workload, ChecksClientHistory):
            self._workload.check_clients(acknowledged, written)
