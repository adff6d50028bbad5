"""A node counts what it does, knows how long its writes take, and how long another has been silent."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from types import MappingProxyType
from typing import cast

import msgspec
import pytest

from ropewalk.console.cluster import NodeNote
from ropewalk.console.limits import SILENT_S
from ropewalk.console.monitor import Monitor, slow_ms_of
from ropewalk.console.service import open_own
from ropewalk.coordination.locks.service import coordination_of
from ropewalk.core.chain import Position
from ropewalk.errors import NotAccepted
from ropewalk.host.tasks import background_tasks
from ropewalk.observability.metrics import APPEND_SECONDS
from ropewalk.runtime.cluster import Cluster
from ropewalk.runtime.node.node import open_nodes
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.console.consoles import Opened
from tests.console.test_pages import with_console
from tests.runtime.cluster.test_placement import virtual
from tests.runtime.replicas.test_replicas import Counting, passed
from tests.runtime.served import counters


def appends(**within: int) -> list[int]:
    """Return counts as metrics have them: of all that took no longer than each bound."""
    return [
        sum(count for bound, count in within.items() if float(bound[1:].replace("_", ".")) <= each)
        for each in APPEND_SECONDS
    ]


@pytest.mark.parametrize(
    ("counted", "expected"),
    [
        (appends(), 0),
        (appends(s0_001=100), 1),
        (appends(s0_005=1_000, s0_25=9), 5),
        (appends(s0_005=10, s0_25=10), 247),
        (appends(s0_005=10, s60=10), 5_000),
    ],
)
def test_the_slowest_of_a_hundred_is_read_from_a_histogram(counted: list[int], expected: int) -> None:
    assert slow_ms_of(counted) == expected


def test_an_idle_node_alone_says_what_it_has() -> None:
    @with_console(coordination_of(3))
    async def _(console: Opened) -> None:
        [node] = await console.data("/nodes")
        assert (node["url"], node["leads"], node["copies"], node["silent_s"]) == (console.url, 3, 3, 0)
        [service] = await console.data("/services")
        assert [each["leader"] for each in service["partitions"]] == [node["name"]] * 3


def test_partitions_notice_that_their_servers_have_no_majority_though_nobody_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def refuse(_: bytes) -> Position:
        raise NotAccepted("The log has no leader now.")

    async def main() -> None:
        shared = SharedMemory()
        engine = shared.engine()
        async with open_nodes([counters(partitions=2)], engine) as nodes, open_own(engine) as own:
            watch = Monitor(nodes["counters"].cluster, folder=None, own=own)
            await watch.reach_logs()
            assert [each.cant_write for each in watch.note().partitions] == ["", ""]
            for storages in shared.storages.values():
                for storage in storages.values():
                    monkeypatch.setattr(storage.log, "append", refuse)
            await watch.reach_logs()
            assert [each.cant_write for each in watch.note().partitions] == ["The log has no leader now."] * 2
            monkeypatch.undo()

    asyncio.run(main())


class Answering:
    """A cluster of which some nodes answer."""

    node_name = "a"
    placement = MappingProxyType({})
    handles = ()

    def __init__(self, *names: str) -> None:
        self.names: Sequence[str] = names

    def note(self, _: str, __: Callable[[bytes], bytes]) -> None:
        pass

    async def notes(self, _: str, __: bytes) -> list[bytes]:
        return [msgspec.msgpack.encode(NodeNote(name)) for name in self.names]


def test_time_in_which_nobody_looked_does_not_count_as_silence() -> None:
    async def main() -> list[int]:
        cluster = Answering("a", "b")
        watch = Monitor(cast(Cluster, cluster), folder=None, own=None)
        loop = asyncio.get_running_loop()
        now_s = loop.time()
        silent_s = []
        for passed_s in (0, 600, 10):
            now_s += passed_s
            loop.time = lambda now_s=now_s: now_s  # type: ignore[method-assign, misc]
            silent_s.append((await watch.look()).nodes[1].silent_s)
            cluster.names = ["a"]
        return silent_s

    assert asyncio.run(main()) == [0, SILENT_S, SILENT_S + 10]


@virtual
async def test_the_consoles_log_shares_pings_on_three_nodes_and_gets_few_on_six() -> None:
    async def pings(count: int) -> int:
        shared = SharedMemory()
        shared.switchboard = counting = Counting()
        async with AsyncExitStack() as stack:
            for _ in range(count):
                engine = shared.engine()
                nodes = await stack.enter_async_context(open_nodes([counters(partitions=1)], engine))
                own = await stack.enter_async_context(open_own(engine))
                monitor = Monitor(nodes["counters"].cluster, folder=None, own=own)
                await stack.enter_async_context(background_tasks(monitor.run()))
            await passed(5)
            before = counting.pings
            await passed(5)
            return counting.pings - before

    three, six = await pings(3), await pings(6)
    # The two followers of the counter send 100.
    assert 90 <= three <= 110
    assert 180 <= six <= 220
