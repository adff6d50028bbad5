"""Nodes share out partitions while the service answers: they join, are emptied, and are lost."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from ropewalk import open_node
from ropewalk.errors import Rejected
from ropewalk.host.tasks import background_tasks, open_tasks
from ropewalk.runtime import Bounds, Placement
from ropewalk.runtime.calls.placed_partition import NoReplica
from ropewalk.storage.local.shared_memory import CommonLog, SharedMemory
from ropewalk.storage.ports.read_levels import AtLeast, Stale
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.replicas.test_replicas import passed
from tests.runtime.service.test_handles import COUNTERS, Add
from tests.support.waiting import Wait, until

SERVICE = replace(COUNTERS, partitions=12)
KEYS = [f"key-{n}" for n in range(40)]


class Nodes:
    """Nodes on shared memory that start and stop in any order."""

    def __init__(self, tasks, service, options):
        self.shared, self.running, self.engines = SharedMemory(), {}, {}
        self._tasks, self._service, self._options, self._ends = tasks, service, options, {}

    def __getitem__(self, number):
        return self.running[number]

    async def start(self, *numbers, **options):
        for number in numbers:
            engine = self.engines.setdefault(number, self.shared.engine())
            engine.member = f"node-{number}"
            opened, stop = asyncio.Event(), asyncio.Event()
            self._ends[number] = stop, self._tasks.create_task(self._run(number, opened, stop, options))
            await opened.wait()

    async def _run(self, number, opened, stop, options):
        options = {"bounds": Bounds(snapshot_log_bytes=2_000), **self._options, **options}
        async with open_node(self._service, self.engines[number], clock_ns=virtual_loop().now_ns, **options) as node:
            self.running[number] = node
            opened.set()
            await stop.wait()

    async def stop(self, *numbers):
        for number in numbers:
            stop, task = self._ends.pop(number)
            stop.set()
            await task
            del self.running[number]

    def loads(self):
        return {number: len(node.cluster.partitions) for number, node in self.running.items()}

    def copies(self):
        return Counter(log for node in self.running.values() for log in node.cluster.partitions)

    async def settle(self, *, copies=3):
        """Wait until each partition is on the nodes that its placement names."""
        async with asyncio.timeout(3_000):
            await passed(0.5)
            await until(lambda: self._is_settled(copies), every_s=0.5)

    def _is_settled(self, copies):
        placements = [node.cluster.mover.placement for node in self.running.values()]
        have = {
            log: sorted(node.cluster.name for node in self.running.values() if log in node.cluster.partitions)
            for log in next(iter(self.running.values())).cluster.handles
        }
        return all(each == have for each in placements) and {len(names) for names in have.values()} == {copies}


@asynccontextmanager
async def cluster(count, service=SERVICE, **options):
    async with open_tasks() as tasks:
        nodes = Nodes(tasks, service, options)
        await nodes.start(*range(count))
        await nodes.settle(copies=min(count, options.get("placement", Placement()).replicas or 3))
        yield nodes
        await nodes.stop(*nodes.running)


def virtual(test):
    def run():
        run_virtual(test())

    return run


async def add_to_all(node):
    return [(await node.call(Add(key, 1))).value for key in KEYS]


@virtual
async def test_three_nodes_become_six_and_then_three_and_no_call_fails():
    async with cluster(3) as nodes:
        rounds, least = [], []

        async def call():
            while True:
                rounds.append(set(await add_to_all(nodes[len(rounds) % 3])))
                least.append(min(nodes.copies().values()))
                await passed(0.05)

        async with background_tasks(call()):
            await nodes.start(3, 4, 5)
            await nodes.settle()
            assert max(nodes.loads().values()) <= 7
            for number in (3, 4, 5):
                await nodes[0].cluster.drain(f"node-{number}", empty=True)
            await nodes.settle()
            assert nodes.loads() == {0: 12, 1: 12, 2: 12, 3: 0, 4: 0, 5: 0}
            await nodes.stop(3, 4, 5)
        assert rounds == [{n} for n in range(1, len(rounds) + 1)]
        assert min(least) == 3
        assert all(each.is_equal and len(each.digests) == 3 for each in await nodes[0].cluster.verify())


@virtual
async def test_a_node_without_replicas_answers_at_every_read_level():
    async with cluster(4) as nodes:
        await nodes[0].cluster.drain("node-3", empty=True)
        await nodes.settle()
        reply = await nodes[3].call(Add("visits", 2))
        for level in ({}, {"level": AtLeast(reply.token)}, {"level": Stale(5)}):
            assert (await nodes[3].get("visits", **level)).value == 2
        assert (await nodes[3].keys()).keys == ["visits"]
        with pytest.raises(NoReplica, match="no replica of counters/0"):
            _ = nodes[3].replicas[0].partition


@virtual
async def test_an_emptied_node_stays_empty_after_a_restart_until_it_is_undrained():
    async with cluster(4) as nodes:
        await nodes[0].cluster.drain("node-3", empty=True)
        await nodes.settle()
        await nodes.stop(3)
        await nodes.start(3)
        await passed(6)
        assert nodes.loads()[3] == 0
        assert not any(nodes.engines[3] in each.not_needed for each in nodes.shared.logs.values())
        await nodes[0].cluster.drain("node-3", drained=False)
        await passed(6)
        assert nodes.loads()[3] >= 8


@virtual
async def test_the_last_node_is_not_emptied():
    async with cluster(1) as nodes:
        with pytest.raises(Rejected, match="No other node can take the replicas of node-0"):
            await nodes[0].cluster.drain("node-0", empty=True)
        assert not nodes[0].cluster.is_drained


@virtual
async def test_a_restart_moves_nothing_and_a_node_that_is_gone_for_long_is_replaced():
    async with cluster(5, placement=Placement(replace_after_s=9)) as nodes:
        await add_to_all(nodes[0])
        before = nodes.loads()
        await nodes.stop(4)
        await passed(6)
        await nodes.start(4)
        assert nodes.loads() == before
        await nodes.stop(4)
        await passed(6)
        assert min(nodes.copies().values()) == 2
        await nodes.settle()
        assert "node-4" not in nodes.shared.roster
        assert set(await add_to_all(nodes[1])) == {2}
        await nodes.start(4)
        await nodes.settle()
        assert nodes.loads() == before


@virtual
async def test_a_partition_whose_nodes_are_all_down_is_served_by_another_long_before_they_are_replaced():
    async with cluster(3, placement=Placement(replicas=1)) as nodes:
        await add_to_all(nodes[0])
        await nodes.stop(2)
        await passed(30)
        assert set(await add_to_all(nodes[0])) == {2}
        assert "node-2" in nodes.shared.roster


@virtual
async def test_a_new_node_that_finds_two_of_three_running_takes_every_partition_at_once():
    async with cluster(3) as nodes:
        await nodes.stop(2)
        await nodes.start(3)
        await passed(6)
        assert nodes.loads() == {0: 12, 1: 12, 3: 12}


@virtual
async def test_replicas_are_in_different_regions():
    async with cluster(1) as nodes:
        await nodes.stop(0)
        for number in range(6):
            await nodes.start(number, placement=Placement(region=f"region-{number % 3}"))
        await nodes.settle()
        for names in nodes[0].cluster.mover.placement.values():
            assert {int(name[-1]) % 3 for name in names} == {0, 1, 2}


@virtual
async def test_a_lost_log_gets_no_new_replica_that_would_begin_empty():
    async with cluster(3) as nodes:
        await add_to_all(nodes[0])
        nodes.shared.logs.update({key: CommonLog() for key in nodes.shared.logs})
        await nodes.start(3)
        await passed(22)
        assert nodes.loads() == {0: 12, 1: 12, 2: 12, 3: 0}
        assert "is empty, but other nodes have run it before" in nodes[3].cluster.warnings[0]


@virtual
async def test_a_subscription_and_a_long_poll_go_on_when_their_replica_is_dropped():
    async with cluster(4) as nodes:
        number = next(n for n, node in nodes.running.items() if node.at("visits").local is not None)
        handle = nodes[number].at("visits")
        async with handle.subscribe("visits") as watch, open_tasks() as tasks:
            waiting = (
                tasks.create_task(watch.event(deadline_s=60)),
                tasks.create_task(handle.read_events(0, wait_s=60)),
            )
            await nodes[0].cluster.drain(f"node-{number}", empty=True)
            await nodes.settle()
            await nodes[0].call(Add("visits", 1))
            event, page = await asyncio.gather(*waiting)
        assert handle.local is None
        assert (event.number, page.events) == (1, [event])


@virtual
async def test_leadership_is_even_half_a_minute_after_nodes_have_joined():
    async with cluster(1, replace(SERVICE, partitions=20)) as nodes:
        await nodes.start(1, 2, 3, 4)
        async with asyncio.timeout(30):
            wait = Wait()
            while {len(member.leading) for member in await nodes[0].cluster.members()} - {3, 4, 5}:
                await wait.pause(1)


@virtual
async def test_a_move_to_a_node_without_a_replica_names_those_that_have_one():
    async with cluster(2, placement=Placement(replicas=1)) as nodes:
        log = next(iter(nodes[0].cluster.partitions))
        with pytest.raises(Rejected, match=f"node-1 has no replica of {log}, .* Choose one of node-0"):
            await nodes[1].cluster.move(log, "node-1")


@virtual
async def test_a_drained_node_opens_no_term_for_a_replica_that_it_adds():
    async with cluster(2, replace(SERVICE, partitions=2), placement=Placement(replicas=1)) as nodes:
        [log] = nodes[1].cluster.partitions
        await nodes.stop(1)
        await nodes[0].cluster.drain("node-0")
        await until(lambda: log in nodes[0].cluster.partitions, every_s=0.5)
        assert not nodes[0].cluster.partitions[log].leads


@virtual
async def test_a_machine_that_raises_while_its_replica_is_added_stops_nothing_else():
    def machine(*arguments):
        if is_broken:
            raise KeyError("tariffs")
        return COUNTERS.machine(*arguments)

    is_broken = False
    async with cluster(2, replace(SERVICE, machine=machine), placement=Placement(replicas=1)) as nodes:
        is_broken = True
        await nodes[0].cluster.drain("node-1", empty=True)
        await until(lambda: nodes[0].cluster.warnings, every_s=0.5)
        assert "tariffs" in nodes[0].cluster.warnings[0]
        assert set(await add_to_all(nodes[0])) == {1}
        is_broken = False
        await nodes.settle(copies=1)


@pytest.mark.parametrize("settings", [{"replicas": 0}, {"replicas": "3"}, {"replace_after_s": 0}])
def test_invalid_settings_are_refused(settings):
    with pytest.raises(Rejected, match=next(iter(settings))):
        Placement(**settings)
