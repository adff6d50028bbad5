"""The other regions in the order of their distance from this node, by measured round trips.

Checked by: tests/runtime/cluster/test_fast_failover.py
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from ropewalk.errors import RopewalkError
from ropewalk.runtime.cluster.rpc import ClusterRpc, NodeRequest

_TRIP_MAX_S: Final = 1.0
"""The timeout of a request, and the distance of a region that has never answered."""

_SAMPLES_MAX: Final = 24
"""The shortest of so many round trips counts, since a busy node answers late."""

_MARGIN_S: Final = 0.005
"""How much nearer a region must be to overtake another. Equally distant ones then keep their order."""


class RegionDistances:
    """One node's recent round trips to each region. `nearest_first` lists those of the last `measure`."""

    def __init__(self, rpc: ClusterRpc) -> None:
        self._rpc = rpc
        self._trips_s: defaultdict[str, deque[float]] = defaultdict(lambda: deque(maxlen=_SAMPLES_MAX))
        self.nearest_first: list[str] = []

    async def measure(self, names: Mapping[str, str]) -> None:
        """Time a request to the member that `names` has for each region, and forget all other regions."""
        await asyncio.gather(*(self._time(region, name) for region, name in names.items()))
        for region in self._trips_s.keys() - names.keys():
            del self._trips_s[region]
        ranks = {region: rank for rank, region in enumerate(self.nearest_first)}

        def distance_s(region: str) -> float:
            return min(self._trips_s[region], default=_TRIP_MAX_S) + _MARGIN_S * ranks.get(region, len(ranks))

        self.nearest_first = sorted(names, key=distance_s)

    async def _time(self, region: str, name: str) -> None:
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        with suppress(RopewalkError, TimeoutError):
            async with asyncio.timeout(_TRIP_MAX_S):
                await self._rpc.request(name, NodeRequest())
            self._trips_s[region].append(now_s() - began_s)
