"""Test clients in one region, which reach the cluster through its network and record their latencies.

    callers in region a ──► node and NATS server of a ──┐
    callers in region b ──► node and NATS server of b ──┴──► the leader

They reach a leader as a node does for its own callers, and make stale reads from their local node.

Checked by: tests/testing/cluster/test_clients.py, tests/cli/chaos/test_regions.py
"""

import asyncio
import ssl
from bisect import bisect_left
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Any, Final, Protocol, TypeVar

import httpx
import msgspec

from ropewalk.core.machine import Request
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.http.clients.httpx_clients import async_http_client
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.service.handles import Answers, ReadAnswer
from ropewalk.storage.ports.read_levels import ReadLevel
from ropewalk.testing.cluster.timeline import Harm

T = TypeVar("T")

_HTTP_S: Final = 5.0
_LOOK_S: Final = 0.1
"""How often callers check who leads, as nodes do, so that none waits long for a lost leader."""


class Runs(Protocol):
    """A callable that runs a coroutine in the network namespace from which it must connect."""

    async def __call__(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run the coroutine and return its result."""
        ...


async def run_here[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine in this task."""
    return await coroutine


class Call(msgspec.Struct, frozen=True):
    """A call's request and response times, in seconds since the clients started."""

    asked_s: float
    answered_s: float


class Callers:
    """Clients that call over one RPC transport, and read from the nodes at `urls`.

    `region` is empty if all clients are in one location. `newest_s` is the request time of the newest answered call,
    by the event loop's clock. `trusted` verifies the nodes' certificates.
    """

    def __init__(
        self,
        switchboard: RpcTransport,
        urls: Sequence[str] = (),
        *,
        region: str = "",
        runs: Runs = run_here,
        trusted: ssl.SSLContext | None = None,
    ) -> None:
        self.region = region
        self.urls = urls
        self.newest_s = 0.0
        self.calls: list[Call] = []
        self._began_s = 0.0
        self.reads_s: list[float] = []
        self._switchboard = switchboard
        self._runs = runs
        self._partitions: dict[str, RemotePartition] = {}
        self._http = async_http_client(timeout=_HTTP_S, trusted=trusted)

    async def submit(self, log: str, request: Request, *, deadline_s: float) -> Answers:
        """Submit a request to a partition. Raises as `PartitionHandle.submit` does."""
        return await self._runs(self._partition(log).submit([request], deadline_s=deadline_s))

    async def read(self, log: str, query: bytes, *, level: ReadLevel, deadline_s: float) -> ReadAnswer:
        """Read from a partition's leader. Raises as `PartitionHandle.read` does."""
        return await self._runs(self._partition(log).read(query, level=level, deadline_s=deadline_s))

    async def send(self, method: str, url: str, **options: Any) -> httpx.Response:
        """Send an HTTP request to a node. Raises TransportError if it does not respond."""
        return await self._runs(self._http.request(method, url, **options))

    async def look_for_leaders(self) -> None:
        """Poll for each partition's leader, for ever."""
        while True:
            await asyncio.sleep(_LOOK_S)
            await asyncio.gather(*map(self._look, self._partitions.values()))

    async def close(self) -> None:
        """Close the HTTP client."""
        await self._runs(self._http.aclose())

    def begin(self) -> None:
        """Reset the recorded calls, and measure time from now."""
        self._began_s = asyncio.get_running_loop().time()
        self.calls.clear()

    def answered(self, asked_s: float, answered_s: float) -> None:
        """Record a completed call, with times from the event loop's clock."""
        self.calls.append(Call(asked_s - self._began_s, answered_s - self._began_s))
        self.newest_s = max(self.newest_s, asked_s)

    def _partition(self, log: str) -> RemotePartition:
        if log not in self._partitions:
            self._partitions[log] = RemotePartition(log, self._switchboard)
        return self._partitions[log]

    async def _look(self, partition: RemotePartition) -> None:
        with suppress(NotAccepted, OutcomeUnknown):
            await self._runs(partition.ping())


class Region(msgspec.Struct, frozen=True):
    """The latencies of callers in one region, in seconds; None if there was nothing to measure.

    `usual_s` and `slow_s` are the median and 99th percentile of calls outside faults. `read_s` is the median of reads
    from the region's own node. `lost_s` is the longest time without a response while another region was lost.
    """

    name: str
    answered: int
    usual_s: float | None
    slow_s: float | None
    read_s: float | None
    lost_s: float | None


def region_of(callers: Callers, harms: Sequence[Harm]) -> Region:
    """Return the latency summary of these callers, given the faults."""
    calm = sorted(
        call.answered_s - call.asked_s
        for call in callers.calls
        if all(call.answered_s < harm.began_s or call.asked_s > harm.ended_s for harm in harms)
    )
    lost = [_pause_s(callers.calls, harm) for harm in harms if harm.region not in ("", callers.region)]
    reads_s = sorted(callers.reads_s)
    return Region(
        callers.region,
        len(callers.calls),
        _share_of(calm, 0.5),
        _share_of(calm, 0.99),
        _share_of(reads_s, 0.5),
        max(lost, default=None),
    )


async def all_answered(callers: Sequence[Callers]) -> None:
    """Wait until every group of clients has had a response to a new call."""
    now_s = asyncio.get_running_loop().time()
    while any(each.newest_s <= now_s for each in callers):
        await asyncio.sleep(_LOOK_S)


def _share_of(times_s: Sequence[float], share: float) -> float | None:
    """Return the quantile `share` of sorted times, or None if there are none."""
    return times_s[min(int(len(times_s) * share), len(times_s) - 1)] if times_s else None


def _pause_s(calls: Sequence[Call], harm: Harm) -> float:
    """Return the longest time without a response during a fault."""
    moments = sorted(call.answered_s for call in calls)
    during = moments[bisect_left(moments, harm.began_s) : bisect_left(moments, harm.ended_s)]
    return max(other - one for one, other in pairwise([harm.began_s, *during, harm.ended_s]))
