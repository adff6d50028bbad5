"""A partition is led in its home region whenever that region can lead."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from ropewalk import open_node
from ropewalk.core.partitioning import partition_of
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.host.tasks import background_tasks, open_tasks
from ropewalk.runtime import Placement
from ropewalk.runtime.cluster import Member, PartitionAt
from ropewalk.runtime.cluster.home_regions import HomeRegions
from ropewalk.runtime.service.service import Companion
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.runtime.cluster.test_placement import Nodes, virtual
from tests.runtime.replicas.test_replicas import passed
from tests.runtime.service.test_handles import COUNTERS, Add

SERVICE = replace(COUNTERS, partitions=3, followers=[Companion(replace(COUNTERS, name="tally", partitions=1))])
LOGS = ["counters/0", "counters/1", "counters/2", "tally/0"]
STORED = b'{"regions":{"shop":"eu-west","shop/3":"us-east","shop/4":""}}'


class Regions(Nodes):
    def __init__(self, tasks, regions, replicas):
        super().__init__(tasks, SERVICE, {})
        self._placements = [Placement(replicas, region) for region in regions]

    async def start(self, *numbers):
        for number in numbers:
            await super().start(number, placement=self._placements[number])

    def leaders(self):
        clusters = [node.cluster for node in self.running.values()]
        return {log: each for each in clusters for log, local in each.partitions.items() if local.leads}

    def regions(self):
        return [self.leaders()[log].region for log in LOGS]

    def terms(self):
        return {log: each.partitions[log].partition.term for log, each in self.leaders().items()}


@asynccontextmanager
async def cluster(regions=("eu", "us", "ap"), replicas=3):
    async with open_tasks() as tasks:
        nodes = Regions(tasks, regions, replicas)
        await nodes.start(*range(len(regions)))
        yield nodes
        await nodes.stop(*nodes.running)


@virtual
async def test_a_service_and_its_companion_move_home_and_stay_and_no_call_fails():
    async with cluster() as nodes:
        values = []

        async def call():
            while True:
                values.append((await nodes[0].call(Add("visits", 1))).value)
                await passed(0.05)

        async with background_tasks(call()):
            assert await nodes[1].cluster.set_home("counters", "ap") == dict.fromkeys(LOGS, "ap")
            await passed(3)
        terms = nodes.terms()
        await passed(20)
        assert (nodes.regions(), nodes.terms()) == (["ap"] * 4, terms)
        assert values == [*range(1, max(20, len(values)) + 1)]


@virtual
async def test_a_home_that_is_far_from_the_log_takes_over_from_a_busy_leader():
    async with cluster() as nodes:
        log = nodes[2].cluster.partitions["counters/0"].replica.storage.log
        key = next(key for key in "abcdefgh" if partition_of(key, 3) == 0)

        async def append_from_afar(payload, append=log.append):
            await passed(0.08)
            return await append(payload)

        async def call():
            while True:
                await nodes[0].call(Add(key, 1))
                await passed(0.02)

        log.append = append_from_afar
        async with background_tasks(call()):
            await nodes[0].cluster.set_home("counters/0", "ap")
            await passed(3)
            assert nodes.regions()[0] == "ap"


@virtual
async def test_homes_outlast_a_restart_of_all_nodes_and_the_loss_of_their_region():
    async with cluster() as nodes:
        await nodes[0].cluster.set_home("counters/1", "us")
        await nodes[0].cluster.set_home(None, "ap")
        await nodes.stop(0, 1, 2)
        await nodes.start(0, 1)
        await passed(12)
        assert (await nodes[0].call(Add("visits", 1))).value == 1
        assert "No node in ap can lead counters/" in nodes[0].cluster.warnings[0]
        await nodes.start(2)
        await passed(12)
        assert nodes.regions() == ["ap", "us", "ap", "ap"]
        assert not nodes[0].cluster.warnings


@virtual
async def test_leadership_evens_out_again_when_the_homes_are_removed():
    async with cluster() as nodes:
        await nodes[0].cluster.set_home("counters", "eu")
        assert await nodes[0].cluster.set_home("counters/2", None) == {}
        await passed(12)
        assert [region == "eu" for region in nodes.regions()] == [True, True, False, True]
        assert await nodes[0].cluster.set_home("counters", "eu") == dict.fromkeys(LOGS, "eu")
        await nodes[1].cluster.set_home("tally/0", "eu")
        assert await nodes[2].cluster.set_home("counters", None) == {}
        await passed(20)
        assert {*nodes.regions()} == {"eu", "us", "ap"}


@virtual
async def test_balancing_and_draining_stay_within_the_home_region():
    async with cluster(("eu", "eu", "us")) as nodes:
        await nodes[0].cluster.set_home(None, "eu")
        await passed(20)
        assert Counter(each.name for each in nodes.leaders().values()) == {"node-0": 2, "node-1": 2}
        await nodes[0].cluster.drain("node-0")
        assert nodes.regions() == ["eu"] * 4
        await nodes[0].cluster.drain("node-1")
        await passed(12)
        assert nodes.regions() == ["us"] * 4


@virtual
async def test_a_home_region_without_a_replica_gets_one():
    async with cluster(("eu", "us", "ap", "sa"), replicas=2) as nodes:
        await nodes.settle(copies=2)
        assert nodes.loads()[3] < 4
        await nodes[0].cluster.set_home(None, "sa")
        await nodes.settle(copies=2)
        await passed(12)
        assert nodes.regions() == ["sa"] * 4


@virtual
async def test_a_node_that_missed_a_change_learns_of_it_before_it_balances():
    async with cluster() as nodes:
        await passed(1)
        await nodes[1].cluster.homes.change(["counters"], "us")
        await nodes[0].cluster.balance()
        assert nodes.regions() == ["us"] * 4


@virtual
async def test_wrong_requests_are_refused_before_anything_changes():
    async with cluster() as nodes:
        own = nodes[0].cluster
        await own.drain("node-2")
        for target, region, error, message in (
            (None, "EU", Rejected, "No node is in the region 'EU'. The regions are ap, eu, us."),
            (None, "", Rejected, "No node is in the region ''"),
            ("", "eu", Rejected, "There is no service ''"),
            ("shop", None, Rejected, "The services are counters, tally."),
            ("counters/3", "eu", Rejected, "The last of counters is counters/2."),
            ("counters", "ap", NotAccepted, "No node in ap can lead counters now"),
        ):
            with pytest.raises(error, match=message):
                await own.set_home(target, region)
        assert nodes.shared.home_regions == (0, b"")
        await own.set_home("counters/0", "eu")
        with pytest.raises(Rejected, match="node-1 is outside eu, the home region of counters/0"):
            await own.move("counters/0", "node-1")
    async with open_node(SERVICE, MemoryEngine()) as alone:
        with pytest.raises(Rejected, match="Home regions need a cluster"):
            await alone.cluster.set_home(None, "eu")


def stored_homes():
    shared, homes = SharedMemory(), HomeRegions()
    shared.home_regions, homes.store = (7, STORED), shared.engine()
    asyncio.run(homes.refresh())
    return homes


def test_stored_homes_open_and_a_new_partition_inherits_its_services():
    homes = stored_homes().of_all(["shop/3", "shop/4", "shop/99", "shopping/0"])
    assert homes == {"shop/3": "us-east", "shop/99": "eu-west"}


def test_a_home_without_a_copy_of_the_log_is_reported():
    led = [PartitionAt(f"shop/{n}", True, 1, 1, copies=[names]) for n, names in enumerate((["a", "b"], ["b", "c"]))]
    [warning] = stored_homes().warnings("eu-west", led, [Member("n", None, False, led, region="eu-west", server="a")])
    assert warning.startswith("No NATS server in eu-west has the log of shop/1,")
