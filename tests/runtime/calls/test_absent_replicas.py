"""Operations give the whole answer on a node that lacks some or all partitions."""

import asyncio
from contextlib import AsyncExitStack, aclosing, asynccontextmanager

import pytest
from msgspec.structs import replace

from ropewalk import open_engine, open_node
from ropewalk.core.codec import decode_value, encode_message
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown
from ropewalk.host.tasks import background_tasks, open_tasks
from ropewalk.http.application import Edge
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.runtime import Placement
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.backups.restore import restore
from ropewalk.runtime.clocks.guarded_clock import GuardedClock
from ropewalk.runtime.cluster.pins import LEASE_S, RemotePin
from ropewalk.runtime.cluster.rewind import rewind
from ropewalk.runtime.node.node import open_nodes
from ropewalk.runtime.replicas.worker import Worker
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import MemoryRpcTransport, SharedMemory
from ropewalk.storage.ports.read_levels import STRONG, AtLeast, Stale
from ropewalk.storage.transfer.backup_format import read_frames
from ropewalk.testing.virtual_time import virtual_loop
from tests.access.test_purge import FILLER, MARKER, Put, backup_of, notes
from tests.coordination.rooms import Tell, rooms
from tests.runtime.clocks.test_guarded_clock import REMINDERS, YEAR_S, Remind, S
from tests.runtime.cluster.test_placement import KEYS, Nodes, add_to_all, cluster, virtual
from tests.runtime.replicas.test_replicas import passed
from tests.runtime.service.test_handles import COUNTERS, Add
from tests.storage.nats.conftest import one_server  # noqa: F401
from tests.support import patient_httpx as httpx
from tests.support.waiting import until

LOGS = ["counters/0", "counters/1", "counters/2"]


@asynccontextmanager
async def with_empty_node(service=COUNTERS, *, replicas=1, **options):
    """Run three nodes, of which node 2 has no replica."""
    async with cluster(3, service, placement=Placement(replicas=replicas), **options) as nodes:
        await nodes[0].cluster.drain("node-2", empty=True)
        await nodes.settle(copies=replicas)
        yield nodes


async def frames_of(pieces):
    for frame in read_frames(iter(pieces), where="the backup"):
        yield frame


async def values(node):
    return {(await node.get(key)).value for key in KEYS}


@virtual
async def test_a_backup_from_other_nodes_restores_into_a_cluster_of_another_size():
    async with with_empty_node() as nodes:
        await add_to_all(nodes[0])
        async with open_backup(nodes[2]) as backup:
            await add_to_all(nodes[0])
            pieces = [each async for each in backup.pieces()]
    async with open_tasks() as tasks:
        restored = Nodes(tasks, COUNTERS, {})
        await restore(frames_of(pieces), restored.shared.engine(), on_part=lambda _: None)
        assert not restored.shared.roster
        await restored.start(0, 1, 2, 3)
        await restored.settle()
        assert await values(restored[3]) == {1}
        await restored.stop(0, 1, 2, 3)


@virtual
async def test_a_slow_backup_holds_off_the_drop_of_the_replicas_that_it_reads():
    async with with_empty_node() as nodes:
        before = nodes.loads()[1]
        async with open_backup(nodes[2]) as backup:
            await nodes[0].cluster.drain("node-1", empty=True)
            await passed(LEASE_S + 5)
            assert nodes.loads()[1] == before > 0
            assert len([each async for each in backup.frames()]) > len(LOGS)
        await nodes.settle(copies=1)
        assert nodes.loads()[1] == 0


@virtual
async def test_a_pin_that_is_not_renewed_expires():
    async with cluster(1, COUNTERS) as nodes:
        checkpoints = nodes[0].replicas[0].replica.checkpoints
        pin = RemotePin(nodes.shared.switchboard, "node-0")
        assert await pin.acquire("backup", "counters/0")
        assert checkpoints.is_read
        await passed(LEASE_S + 1)
        assert not checkpoints.is_read
        with pytest.raises(NotAccepted, match="heard nothing from this node for 60 s"):
            await pin.renew()


@virtual
async def test_no_operation_succeeds_without_a_partition_whose_node_has_stopped():
    async with with_empty_node() as nodes:
        lost = sorted(nodes[1].cluster.partitions)
        async with open_backup(nodes[2]) as backup:
            await nodes.stop(1)
            pieces = [each async for each in backup.pieces()]
        with pytest.raises(Damaged, match=f"incomplete: Can't read {lost[0]} from node-1"):
            list(read_frames(iter(pieces), where="the backup"))
        assert [each.log for each in await nodes[2].cluster.verify() if not each.is_equal] == lost
        for operation in backup_of(nodes[2]), rewind(nodes[2].cluster):
            with pytest.raises(NotAccepted, match=f"No replica of {lost[0]} answers"):
                await operation
        with pytest.raises(NotAccepted, match="Nothing was purged"):
            await nodes[2].cluster.purge()


@virtual
async def test_verify_compares_all_partitions_while_replicas_move():
    async with with_empty_node(replicas=2) as nodes:
        results = []

        async def verify():
            while True:
                results.append(await nodes[2].cluster.verify())
                await passed(0.2)

        async with background_tasks(verify()):
            await nodes.start(3)
            await nodes[0].cluster.drain("node-1", empty=True)
            await nodes.settle(copies=2)
        for result in [*results, await nodes[1].cluster.verify()]:
            assert [each.log for each in result] == LOGS
            assert all(each.is_equal and len(each.digests) >= 2 and not each.missing for each in result)


class GatedSubscriber:
    """A subscriber that has received nothing until it is opened."""

    subscriber = "mailer"

    def __init__(self):
        self.is_asked, self.is_open = asyncio.Event(), False

    async def has_received(self, *_):
        self.is_asked.set()
        return self.is_open


@virtual
async def test_a_purge_reaches_every_replica_and_none_is_added_meanwhile():
    async with with_empty_node(notes(), replicas=2) as nodes:
        await nodes[2].call(Put(MARKER, MARKER))
        await nodes[2].call(Put(MARKER))
        assert MARKER.encode() in await backup_of(nodes[2])
        subscriber = GatedSubscriber()
        with nodes[2].cluster.reading_events(subscriber):
            async with open_tasks() as tasks:
                purging = tasks.create_task(nodes[2].cluster.purge())
                await subscriber.is_asked.wait()
                await nodes[0].cluster.drain("node-2", drained=False)
                await nodes[0].cluster.drain("node-1", empty=True)
                await passed(6)
                assert nodes.loads() == {0: 1, 1: 1, 2: 0}
                subscriber.is_open = True
        assert [each.nodes for each in purging.result()] == [["node-0", "node-1"]]
        await nodes.settle(copies=2)
        assert MARKER.encode() not in await backup_of(nodes[0]) + await backup_of(nodes[2])


@virtual
async def test_a_rewind_sets_back_partitions_on_other_nodes():
    true_ns, wrong_ns = virtual_loop().now_ns, YEAR_S * S
    async with AsyncExitStack() as stack:
        shared, nodes = SharedMemory(), []
        for _ in range(2):
            clock = GuardedClock(lambda: true_ns() + wrong_ns, uptime_ns=true_ns)
            opening = open_node(REMINDERS, shared.engine(), clock_ns=clock, placement=Placement(replicas=1))
            nodes.append(await stack.enter_async_context(opening))
        await passed(10)
        [empty] = [node for node in nodes if not node.local_replicas]
        wrong_ns = 0
        assert [each.partition for each in await rewind(empty.cluster)] == ["reminders/0"]
        assert (await empty.call(Remind("now"))).value - true_ns() < 10 * S


@virtual
async def test_dead_letters_are_listed_and_retried_and_health_names_the_partitions_elsewhere():
    async with with_empty_node(rooms(partitions=2), replicas=2) as nodes:
        # These need more than one page between the nodes.
        for room in ("a" * 200_000, "b" * 200_000, "c" * 200_000):
            await nodes[2].call(Tell(room, 0))
        await passed(1)
        async with httpx.AsyncClient(
            transport=httpx.ASGITransport(Edge(nodes[2])), base_url="http://rooms"
        ) as client:
            assert (await client.post("/aside/retry", json={})).json() == {"tried": 3, "left": 3}
            assert [each["attempts"] for each in (await client.get("/aside")).json()["items"]] == [2, 2, 2]
            health = (await client.get("/health")).json()
        assert (health["serves"], health["partitions"], health["elsewhere"]) == (True, [], [0, 1])
        assert health_of(nodes[0]).elsewhere == []


@virtual
async def test_any_replica_that_is_fresh_enough_answers_while_no_node_leads():
    service = replace(COUNTERS, partitions=1)
    async with with_empty_node(service, replicas=2) as nodes:
        token = (await nodes[2].call(Add("visits", 2))).token
        await passed(6)
        await nodes[2].get("visits", level=Stale(600))
        await passed(1)
        [leader] = [number for number in (0, 1) if nodes[number].replicas[0].leads]
        log = nodes[1 - leader].replicas[0].replica.storage.log
        append, may_append = log.append, asyncio.Event()

        async def append_later(payload):
            await may_append.wait()
            return await append(payload)

        log.append = append_later
        await nodes.stop(leader)
        for level in Stale(600), AtLeast(token):
            assert (await nodes[2].get("visits", level=level)).value == 2
            assert (await nodes[2].keys(level=level)).keys == ["visits"]
            answer = (
                await nodes[2].partitions[0].read_snapshot(lambda ask, _: ask(encode_message("visits")), level=level)
            )
            assert decode_value(answer, int) == 2
        with pytest.raises(NotAccepted, match="No replica of counters/0 reached the read level"):
            await nodes[2].get("visits", level=Stale(0.001), deadline_s=1)
        assert not nodes[1 - leader].replicas[0].leads
        may_append.set()


@virtual
async def test_a_worker_backs_up_purges_and_rewinds_the_partitions_of_the_others():
    service, true_ns, wrong_ns = REMINDERS, virtual_loop().now_ns, YEAR_S * S
    rpc = MemoryRpcTransport()
    async with AsyncExitStack() as stack:
        nodes = []
        for number in range(2):
            worker = Worker(number, 2, [service], rpc=rpc, barrier=lambda _: passed(0), homes={})
            clock = GuardedClock(lambda: true_ns() + wrong_ns, uptime_ns=true_ns)
            opening = open_nodes([service], MemoryEngine(), clock_ns=clock, worker=worker, check=False)
            nodes.append((await stack.enter_async_context(opening))[service.name])
        cluster, wrong_ns = nodes[1].cluster, 0
        await nodes[1].call(Remind(MARKER, 60))
        assert MARKER.encode() in await backup_of(nodes[1])
        assert [each.partition for each in await rewind(cluster)] == ["reminders/0"]
        assert [each.nodes for each in await cluster.purge()] == [[cluster.node_name]]
        assert [(each.log, each.digests) for each in await cluster.verify()] == [("reminders/0", {})]


def test_a_node_on_nats_streams_a_backup_that_is_larger_than_a_message(one_server, tmp_path):  # noqa: F811
    async def main():
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            nodes = []
            for name in ("one", "other"):
                url = f"nats://{one_server.addresses[0]}?monitor=off&replicas=1&name={name}&folder={tmp_path / name}"
                opening = open_node(notes(on_disk=True), open_engine(url), placement=Placement(replicas=1))
                nodes.append(await stack.enter_async_context(opening))
            await nodes[0].cluster.drain("other", empty=True)
            await until(lambda: not nodes[1].local_replicas and nodes[0].local_replicas)
            for number in range(12):
                await nodes[1].call(Put(f"key {number}", FILLER))
            engine = MemoryEngine()
            async with open_backup(nodes[1]) as backup, aclosing(backup.frames()) as frames:
                await restore(frames, engine, on_part=lambda _: None)
        async with open_node(notes(on_disk=True), engine, check=False) as restored:
            assert {(await restored.get(f"key {number}")).value for number in range(12)} == {FILLER}

    asyncio.run(main())


@pytest.mark.parametrize("level", [STRONG, Stale(60)])
def test_a_slow_query_that_is_forwarded_runs_once(level):
    @virtual
    async def scenario():
        async with with_empty_node() as nodes, open_tasks() as tasks:
            await add_to_all(nodes[0])
            [leader] = [each.local for each in (nodes[0].at(KEYS[0]), nodes[1].at(KEYS[0])) if each.leads]
            read, runs = leader.read, []

            async def read_slowly(query, **options):
                runs.append(query)
                await passed(9)
                return await read(query, **options)

            async def ask_another_process(name, request, *, deadline_s):
                # There, the handler goes on when its caller gives up.
                response = tasks.create_task(ask(name, request, deadline_s=60))
                await asyncio.wait([response], timeout=deadline_s)
                if not response.done():
                    raise OutcomeUnknown("No response.")
                return response.result()

            rpc = nodes[2].at(KEYS[0]).remote._switchboard
            ask, rpc.ask, leader.read = rpc.ask, ask_another_process, read_slowly
            assert (await nodes[2].get(KEYS[0], level=level)).value == 1
            assert len(runs) == 1
            rpc.ask = ask

    scenario()
