"""The group of nodes: who is listed, in simulated time and for real."""

import asyncio
import logging
from random import Random
from types import SimpleNamespace

import pytest

from ropewalk import open_engine, open_node
from ropewalk.errors import Rejected
from ropewalk.host.ports import claim_ports
from ropewalk.host.tasks import background_tasks
from ropewalk.http.server import serving
from ropewalk.net.gossip.udp import gossiping
from ropewalk.replication.caches.group import EdgeState, Group, Role, _find_others
from ropewalk.replication.caches.limits import PERIOD_S
from ropewalk.testing.gossip.group import Group as Simulated
from ropewalk.testing.gossip.statistics import acquainted
from ropewalk.testing.virtual_time import run_virtual
from tests.replication.caches.books import books
from tests.support.waiting import until


def free_url() -> str:
    """Return the URL of a port that nobody gossips at."""
    return f"http://127.0.0.1:{claim_ports(1)[0]}"


@pytest.mark.parametrize("members", [2, 4, 9])
@pytest.mark.parametrize("loss", [0.0, 0.05])
def test_a_killed_node_is_no_longer_listed_by_anybody_after_5_s(members: int, loss: float) -> None:
    for seed in range(15):
        group = Simulated(Random(seed), loss=loss, period_s=PERIOD_S)
        sites = acquainted(group, members)
        group.run(5 + Random(seed).random())
        killed = sites[seed % members]
        killed.is_up = False
        group.run(5)
        assert [site.name for site in group.up if killed.name in site.gossip.roster.members] == []
        assert all(len(site.gossip.roster.members) == members - 2 for site in group.up), f"seed {seed}: a false alarm"


def test_an_edge_knows_another_node_if_its_own_is_killed_a_second_after_finding_that() -> None:
    for seed in range(50):
        group = Simulated(Random(seed), loss=0.0, period_s=PERIOD_S)
        node, other = group.start("node", ("10.0.0.1", 1)), group.start("other", ("10.0.0.2", 1))
        edge = group.start("edge", ("10.0.0.3", 1), seeds=[node.gossip.own.address])
        group.run(2 + 2 * Random(seed).random())
        group.carry_out(node, node.gossip.join([other.gossip.own.address]))
        group.run(1)
        node.is_up = False
        group.run(5)
        assert list(edge.gossip.roster.members) == ["other"], f"seed {seed}"


def test_a_node_that_misses_the_first_lookups_is_a_seed_within_two_seconds() -> None:
    async def main() -> None:
        seeds: list[str] = []
        now_s = asyncio.get_running_loop().time

        async def look_up() -> list[SimpleNamespace]:
            is_busy = now_s() < 1.0
            return [] if is_busy else [SimpleNamespace(url="http://10.0.0.2:8080")]

        cluster = SimpleNamespace(url="http://10.0.0.1:8080", members=look_up)
        async with background_tasks(_find_others(SimpleNamespace(join=seeds.extend), cluster)):
            assert await until(lambda: seeds) == ["10.0.0.2:8080"]
            assert now_s() < 2.0

    run_virtual(main())


def test_an_edge_that_stops_says_so_first_and_then_leaves() -> None:
    async def main() -> None:
        node, edge = Group(), Group()
        node_url, edge_url = free_url(), free_url()
        listed = [EdgeState(edge_url, "up")]
        seen: list[list[EdgeState]] = []
        async with asyncio.timeout(30.0), node.joined(node_url, Role.NODE):
            async with edge.joined(edge_url, Role.EDGE, join=[node_url]):

                async def is_listed() -> bool:
                    assert edge.edges == listed
                    return node.edges == listed and edge.urls(Role.NODE) == [node_url]

                await until(is_listed)

                async def look() -> None:
                    await node.watch(lambda: seen.append(node.edges))

                looking = asyncio.get_running_loop().create_task(look())

            async def is_gone() -> bool:
                return node.edges == []

            await until(is_gone)
            looking.cancel()
        assert [EdgeState(edge_url, "draining")] in seen

    asyncio.run(main())


def test_a_member_of_another_kind_is_not_asked() -> None:
    async def main() -> None:
        group, url = Group(), free_url()
        async with asyncio.timeout(30.0), group.joined(url, Role.PROXY):
            known = [url.removeprefix("http://")]
            good = gossiping("a", port=0, join=known, services=["edge"], url="http://a.example", period_s=PERIOD_S)
            async with good, gossiping("b", port=0, join=known, services=["edge"], url="b", period_s=PERIOD_S):

                async def are_there() -> bool:
                    return len(group.edges) == 2

                await until(are_there)
                assert group.urls(Role.EDGE) == ["http://a.example"]

    asyncio.run(main())


def test_who_listens_everywhere_says_where_others_find_it(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        group = Group()
        with pytest.raises(Rejected, match="Set ROPEWALK_ADVERTISE to a name"):
            async with group.joined("http://0.0.0.0:9", Role.EDGE):
                pass
        async with open_node(books(), open_engine("memory:")) as node, serving(node, port=0) as url:
            node.cluster.url = url.replace("127.0.0.1", "0.0.0.0")
            with caplog.at_level(logging.WARNING):
                async with group.joined_by(node) as place:
                    assert place == ""
            assert "Edge nodes can't join" in caplog.text
            monkeypatch.setenv("ROPEWALK_ADVERTISE", "localhost")
            async with group.joined_by(node) as place:
                assert place.endswith(node.cluster.url.rpartition(":")[2])
                assert [each.url for each in await node.cluster.members()] == [url.replace("127.0.0.1", "localhost")]

    asyncio.run(main())
