"""A home with fast failover has its logs led by two other regions, or is refused with the reason."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from ropewalk.errors import NotAccepted, Rejected
from ropewalk.host.tasks import open_tasks
from ropewalk.runtime.cluster import Member, PartitionAt
from ropewalk.runtime.cluster.fast_failover import check_fast_failover, readiness
from ropewalk.runtime.cluster.home_regions import HomeRegions
from ropewalk.runtime.cluster.region_distances import RegionDistances
from ropewalk.storage.local.shared_memory import SharedMemory, SharedMemoryEngine, SharedMemoryLog
from tests.runtime.cluster.test_home_regions import LOGS, Regions, cluster
from tests.runtime.cluster.test_placement import virtual
from tests.runtime.replicas.test_replicas import passed

REGIONS = ("eu", "us", "ap")
"""Each has a node and a server of the same name."""

STORED = b'{"regions":{"shop":"eu","shop/3":"eu","shop/4":""},"fast_failover":["shop"]}'


class TwoStreams(SharedMemoryLog):
    copies = (REGIONS, REGIONS)
    leader = standby_leader = ""

    async def place_apart(self):
        pass

    async def place_on(self, servers):
        [self.leader] = servers

    async def place_across(self, regions):
        if len(regions) > 1:
            [self.leader], [self.standby_leader] = regions


class RegionalEngine(SharedMemoryEngine):
    async def open(self, service, partition):
        storage = await super().open(service, partition)
        storage.log.__class__ = TwoStreams
        return storage


@asynccontextmanager
async def on_two_streams():
    async with open_tasks() as tasks:
        nodes = Regions(tasks, REGIONS, 3)
        for number, region in enumerate(REGIONS):
            nodes.engines[number] = RegionalEngine(nodes.shared)
            nodes.engines[number].server = region
        await nodes.start(0, 1, 2)
        yield nodes
        await nodes.stop(*nodes.running)


def members(regions=REGIONS, **partition):
    led = replace(PartitionAt("shop/0", True, 1, 1, copies=TwoStreams.copies), **partition)
    return [Member(name, None, False, [led] if name == "eu" else [], region=name, server=name) for name in regions]


@virtual
async def test_only_homes_with_the_option_have_their_logs_elsewhere_also_after_a_restart():
    async def ready():
        await passed(12)
        assert nodes.regions() == ["ap"] * 4
        return [*readiness(dict.fromkeys(LOGS, "ap"), await nodes[0].cluster.nodes()).values()]

    async with on_two_streams() as nodes:
        await nodes[0].cluster.set_home("counters/1", "ap")
        await nodes[0].cluster.set_home("counters", "ap", fast_failover=True)
        assert await ready() == [True, False, True, True]
        await nodes.stop(0, 1, 2)
        await nodes.start(0, 1, 2)
        assert await ready() == [True, False, True, True]
        assert not nodes[2].cluster.warnings
        await nodes[1].cluster.set_home("counters", "ap")
        assert await ready() == [False] * 4
        assert b"fast_failover" not in nodes.shared.home_regions[1]


@virtual
async def test_a_refusal_stores_nothing():
    async with cluster() as nodes:
        for region, option, message in (
            ("eu", True, "needs NATS. On PostgreSQL"),
            (None, True, "needs a home region"),
            ("eu", "no", "True or False"),
        ):
            with pytest.raises(Rejected, match=message):
                await nodes[0].cluster.set_home(None, region, fast_failover=option)
        assert nodes.shared.home_regions == (0, b"")


@pytest.mark.parametrize(
    ("found", "error", "message"),
    [
        (members(copies=[REGIONS]), Rejected, "Its log has one stream"),
        (members(("eu", "us")), Rejected, "needs three regions.* only in eu and us"),
        (members(copies=[REGIONS, ("eu", "eu-2", "us")]), Rejected, "needs copies in three regions"),
        ([replace(each, server="eu") for each in members()], Rejected, "that a node there lists first"),
        ([*members()[:2], replace(members()[2], server="")], NotAccepted, "its NATS server in ap"),
        (members(leads=False), NotAccepted, "shop/0 has no leader now"),
        (members(copies=[REGIONS, ("us", "ap")], log_leader="us"), NotAccepted, "not all known yet"),
        (members(copies=[("us", "ap")] * 2, log_leader="us", standby_leader="ap"), Rejected, "copies in three"),
    ],
)
def test_a_refusal_names_the_reason(found, error, message):
    with pytest.raises(error, match=message):
        check_fast_failover("eu", ["shop/0"], found, {})


def test_a_partition_is_ready_only_with_its_three_leaders_in_three_regions():
    ready = {
        (home, active, standby)
        for home in REGIONS
        for active in (*REGIONS, "")
        for standby in (*REGIONS, "")
        if readiness({"shop/0": home}, members(log_leader=active, standby_leader=standby))["shop/0"]
    }
    assert ready == {("eu", "us", "ap"), ("eu", "ap", "us")}


def test_the_stored_option_is_inherited_and_a_log_that_cannot_have_it_is_reported():
    shared, homes = SharedMemory(), HomeRegions()
    shared.home_regions, homes.store = (7, STORED), shared.engine()
    asyncio.run(homes.refresh())
    assert [*filter(homes.has_fast_failover, ["shop/3", "shop/4", "shop/99", "shopping/0"])] == ["shop/99"]
    found = members(copies=[REGIONS])
    [warning] = homes.warnings("eu", found[0].partitions, found)
    assert warning.startswith("There is no fast failover from eu for shop/0")


@virtual
async def test_regions_are_ordered_by_distance_and_not_by_jitter():
    async def order(**trips_ms):
        rpc.request = lambda name, _: passed(trips_ms[name] / 1_000)
        await distances.measure({region: region for region in trips_ms})
        return distances.nearest_first

    rpc = SimpleNamespace()
    distances = RegionDistances(rpc)
    assert await order(ap=60, us=30, sa=9_000) == ["us", "ap", "sa"]
    assert await order(ap=60, us=400) == ["us", "ap"]
    assert await order(ap=28, us=30) == ["us", "ap"]
    assert await order(ap=20, us=30) == ["ap", "us"]
