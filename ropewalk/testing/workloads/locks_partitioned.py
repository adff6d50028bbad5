"""A coordination workload in five independent partitions, with the same few names in each.

In addition to each partition's oracle and client history, the holders are recorded after every record, to check that
a fencing token never changes its owner.

Checked by: tests/testing/simulation/test_multi_partition.py, tests/testing/canaries/test_multi_partition.py
"""

from collections.abc import Sequence
from random import Random
from typing import Final, cast

import msgspec

from ropewalk.coordination.locks.messages import Claims, GetClaims, Kind
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import Machine, Request
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import invariant
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.testing.checkers.history import Acknowledged
from ropewalk.testing.workload import Asked, Cut
from ropewalk.testing.workloads.locks import ELECTION, POOL, Coordination
from ropewalk.testing.workloads.locks_history import LOCKS
from ropewalk.testing.workloads.locks_oracle import CoordinationJudge

_PLACES: Final[Sequence[PartitionId]] = [PartitionId(Coordination.name, number, 5) for number in range(5)]
_CLAIMS: Final = (*(("lock", name) for name in LOCKS), ("semaphore", POOL), ("election", ELECTION))
_QUERIES: Final = {f"{kind}:{name}": encode_value(GetClaims(name, cast(Kind, kind))) for kind, name in _CLAIMS}
_ANSWERS: Final = msgspec.msgpack.Decoder(Claims)


class PartitionedCoordination:
    """The five-partition coordination workload, which records the holder of every fencing token."""

    places = _PLACES
    quiet_s = 5.0

    def __init__(self) -> None:
        self._one = Coordination()
        self._holders: dict[tuple[str, int], tuple[str, str]] = {}

    def machine(self, shelf: SegmentStore, place: PartitionId) -> Machine:
        return self._one.machine(shelf, place)

    def opening(self) -> Sequence[Asked]:
        return [(place.log_name, request) for place in _PLACES for request in self._one.opening()]

    def request(self, random: Random) -> Asked:
        return random.choice(_PLACES).log_name, self._one.request(random)

    def query(self, random: Random) -> tuple[str, bytes]:
        return random.choice(_PLACES).log_name, self._one.query(random)

    def judge(self, _: PartitionId) -> CoordinationJudge:
        return self._one.judge()

    def check_clients(self, acknowledged: Sequence[Acknowledged], written: Sequence[Request]) -> None:
        self._one.check_clients(acknowledged, written)

    def check(self, cut: Cut) -> None:
        for log, machine in cut.machines.items():
            for claim, query in _QUERIES.items():
                for holder in _ANSWERS.decode(machine.read(query)).held:
                    mine = claim, holder.session
                    whose = self._holders.setdefault((log, holder.token), mine)
                    invariant(
                        whose == mine,
                        "no two hold one fencing token",
                        log=log,
                        token=holder.token,
                        whose=whose,
                        mine=mine,
                    )
