"""On several nodes, a busy app's plain jobs run in the process that has enqueued them."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import dataclass
from random import Random
from types import SimpleNamespace

import pytest

from ropewalk import App, Refuse, open_engine, open_node, this_step
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.app.node.preflight.cluster import AppDeployRules
from ropewalk.cli.data import restored_work
from ropewalk.coordination.jobs import client, messages
from ropewalk.coordination.jobs.service import queue_service
from ropewalk.coordination.jobs.worker import CONCURRENCY, Worker
from ropewalk.core.machine import Batch, Received
from ropewalk.core.mailbox import Retention
from ropewalk.core.pausable import run_to_end
from ropewalk.errors import OutcomeUnknown, Rejected
from ropewalk.http import serving
from ropewalk.runtime.cluster import Placement
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.state_machine.spanning_commands.test_rerouting import network  # noqa: F401
from tests.coordination.jobs.test_operating import command
from tests.support.splitting import split
from tests.support.waiting import until

REQUEST_IDS_S = 60


@dataclass
class Customer:
    id: int


def new_log():
    return SimpleNamespace(begun=Counter(), running=0, most_running=0, starts=[])


def mailer(log, at_once=None):
    app = App("mailer", partitions=3)
    customers = app.table(Customer)
    app.code.shards_from = 10

    @app.job(at_once=at_once)
    async def send(id: int, seconds: float, failures: int) -> int:
        log.begun[key := this_step().key] += 1
        log.running += 1
        log.most_running = max(log.most_running, log.running)
        log.starts.append((at_once, log.running))
        try:
            await asyncio.sleep(seconds)
        finally:
            log.running -= 1
        if log.begun[key] <= failures:
            raise ConnectionError
        return id

    @app.command
    def order(id: int, seconds: float = 0, failures: int = 0) -> str:
        customers.put(Customer(id))
        return send.enqueue(id, seconds, failures)

    @app.command
    def cancel(id: int, job: str) -> None:
        customers.put(Customer(id))
        app.cancel(job)

    @app.command(unique_key=True)
    def import_customer(id: int) -> str:
        customers.put(Customer(id))
        return send.enqueue(0, 0, 0)

    return SimpleNamespace(**locals())


class Cluster:
    """Nodes on one shared memory, which the test can stop and start."""

    def __init__(self):
        self.log = new_log()
        self.shared, self.nodes = SharedMemory(), []

    async def start(self, **options):
        m, stack = mailer(self.log, **options), AsyncExitStack()
        opening = open_node(
            m.app.service(),
            self.shared.engine(),
            clock_ns=virtual_loop().now_ns,
            check=False,
            placement=Placement(),
            request_ids=Retention(period_ns=REQUEST_IDS_S * 10**9),
        )
        m.node, m.stop = await stack.enter_async_context(opening), stack.aclose
        stack.enter_context(m.app.using_backend(EmbeddedBackend(m.node)))
        self.nodes.append(m)
        return m

    async def kill(self, m):
        """End a node's leaderships and jobs at once, without a word to the others."""
        self.nodes.remove(m)
        m.node.cluster._balancer.leave = lambda: asyncio.sleep(0)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Worker, "drain", lambda worker, _: asyncio.sleep(0, worker._stop_all()))
            patch.setattr(Worker, "leave", lambda _: asyncio.sleep(0))
            await m.stop()

    async def depth(self):
        [queue] = await client.read(self.nodes[-1].node, messages.ListQueues(), list[messages.QueueView])
        return queue


def on_a_sharded_cluster(test):
    async def main():
        cluster = Cluster()
        try:
            for _ in range(3):
                m = await cluster.start()
            await asyncio.sleep(12)
            assert len(m.node.companions["mailer-jobs"].partitions) == 1
            await asyncio.gather(*(m.order.call(number) for number in range(30)))
            await asyncio.sleep(20)
            assert len(m.node.companions["mailer-jobs"].partitions) == 4
            async with asyncio.timeout(3_000):
                await test(cluster, m)
        finally:
            for each in reversed(cluster.nodes):
                await each.stop()

    run_virtual(main())


async def partition_of(m, id_):
    return (await client.read(m.node, messages.GetJob(id_), messages.JobView | None)).shard


def test_jobs_run_in_shards_and_are_awaited_listed_paused_and_cancelled():
    async def test(cluster, m):
        now_s, began_s = virtual_loop().time, virtual_loop().time()
        ids = [await m.order.call(number, 1, number % 2) for number in range(12)]
        assert [await m.send.run_with_id(each).result() for each in ids] == [*range(12)]
        assert now_s() - began_s < 4.5
        assert {await partition_of(m, each) for each in ids[1::2]} == {0}
        assert len({await partition_of(m, each) for each in ids[::2]} - {0}) >= 2
        page = await client.read(m.node, messages.ListJobs("send"), messages.JobPage)
        assert len(page.items) == (await cluster.depth()).done == 42

        slow = await m.order.call(1, 100)
        await m.cancel.call(2, slow)
        with pytest.raises(Refuse, match="cancelled"):
            await m.send.run_with_id(slow).result()

        assert await partition_of(m, slow)

        await client.submit(m.node, messages.PauseQueue("send"))
        ids = [await m.order.call(number) for number in range(6)]
        await asyncio.sleep(5)
        assert ((await cluster.depth()).waiting, cluster.log.begun.keys() & ids) == (6, set())
        await client.submit(m.node, messages.PauseQueue("send", is_paused=False))
        assert [await m.send.run_with_id(each).result() for each in ids] == [*range(6)]

    on_a_sharded_cluster(test)


@pytest.mark.usefixtures("network")
def test_a_job_whose_id_can_come_again_runs_once():
    async def test(cluster, m):
        ids = set()
        for number in range(4):
            ids.add(await m.import_customer.using(key="row 7").call(number))
            await asyncio.sleep(2 * REQUEST_IDS_S)
            # A partition forgets old replies when it stores a new one.
            await asyncio.gather(*(m.order.call(each) for each in range(9)))
        assert [cluster.log.begun[each] for each in ids] == [1]

    on_a_sharded_cluster(test)


@pytest.mark.usefixtures("network")
def test_a_node_runs_no_more_jobs_at_once_with_a_shard_and_starts_urgent_ones_first():
    async def test(cluster, m):
        ids = await asyncio.gather(*(m.order.call(number, 10 + number / 100) for number in range(700)))
        await asyncio.sleep(5)
        assert cluster.log.most_running == 3 * CONCURRENCY
        urgent = await m.send.using(priority=1).start(0, 0, 0)
        for each in [urgent.id, *ids]:
            await m.send.run_with_id(each).result()
        assert cluster.log.most_running == 3 * CONCURRENCY
        # Of the 400 that wait, other nodes may begin a few while its lease is on the way to one.
        assert [*cluster.log.begun].index(urgent.id) - (30 + 3 * CONCURRENCY) in range(10)

    on_a_sharded_cluster(test)


def test_a_running_nodes_deploy_check_sees_the_jobs_in_shards_of_which_it_has_no_replica():
    async def test(cluster, m):
        without_job = App("mailer", partitions=3)
        without_job.table(Customer)
        rules = AppDeployRules(without_job.code)
        replicas = {each.log_name: each.partition for each in m.node.local_replicas}

        async def refusal():
            await asyncio.sleep(2)
            copies = await rules.absent_partitions(replicas, cluster.shared.engine())
            return run_to_end(rules.refusal({**replicas, **copies}))

        assert await refusal() == ""
        id_ = await m.order.call(1, 100)
        assert "Runs of the job send wait" in await refusal()
        assert await partition_of(m, id_)

    on_a_sharded_cluster(test)


@pytest.mark.usefixtures("network")
@pytest.mark.parametrize("seed", range(2))
def test_each_job_ends_once_through_failovers_a_split_and_a_rolling_deploy_that_adds_a_limit(seed):
    async def test(cluster, m):
        draw, ids = Random(seed), {}

        async def order_until(done):
            while not done():
                number = draw.randrange(100)
                ordering = cluster.nodes[-1].order.using(deadline_s=60)
                ids[await ordering.call(number, draw.choice([0, 0.1, 0.5]), draw.choice([0, 0, 1]))] = number
                await asyncio.sleep(0.3)

        async def change():
            await split(m.node, partitions=4)
            for _ in range(2):
                await asyncio.sleep(draw.uniform(1, 5))
                await cluster.kill(cluster.nodes[0])
                await asyncio.sleep(draw.uniform(0, 10))
                await cluster.start()
            for old in cluster.nodes[:3]:
                await cluster.start(at_once=2)
                await asyncio.sleep(3)
                await old.stop()

        async with asyncio.TaskGroup() as tasks:
            changing = tasks.create_task(change())
            await order_until(changing.done)
        await asyncio.sleep(5)
        new, cluster.log.most_running = cluster.nodes[-1], 0
        ids |= dict(zip(await asyncio.gather(*(new.order.call(n, 1) for n in range(12))), range(12), strict=True))
        assert {each: await new.send.run_with_id(each).result() for each in ids} == ids
        assert ((await cluster.depth()).done, cluster.log.most_running) == (30 + len(ids), 2)

    on_a_sharded_cluster(test)


@pytest.mark.second_tier
@pytest.mark.usefixtures("network")
@pytest.mark.parametrize("stopped_together", [1, 3])
def test_no_node_starts_a_job_beyond_the_limit_that_its_deploy_has_added(stopped_together):
    async def test(cluster, m):
        await asyncio.gather(*(m.order.call(number, 2 + number / 300) for number in range(900)))
        for _ in range(3 // stopped_together):
            for old in cluster.nodes[:stopped_together]:
                await cluster.kill(old)
            await asyncio.gather(*(cluster.start(at_once=3) for _ in range(stopped_together)))
            await asyncio.sleep(1)
        await asyncio.sleep(60)
        assert max(running for at_once, running in cluster.log.starts if at_once is None) > 3
        assert max(running for at_once, running in cluster.log.starts if at_once == 3) == 3

    on_a_sharded_cluster(test)


def test_a_backup_restores_the_jobs_of_shards_paused_and_a_deploy_is_checked_against_them(tmp_path):
    log, restored = new_log(), f"sqlite:{tmp_path}/restored"

    async def main():
        m, without_job = mailer(log), App("mailer", partitions=3)
        without_job.table(Customer)
        async with open_node(m.app.service(), open_engine(f"sqlite:{tmp_path}/data")) as node, serving(node) as url:
            with m.app.using_backend(EmbeddedBackend(node)):
                await client.submit(node, messages.AddShards(2))
                await until(lambda: all(each.partition.machine.route_jobs for each in node.local_replicas))
                id_ = await m.order.call(7, 3)
                await until(lambda: log.running)
                await command("backup", tmp_path / "backup", "--url", url)
                assert await partition_of(SimpleNamespace(node=node), id_)
        await command("restore", tmp_path / "backup", "--engine", restored)
        with pytest.raises(Rejected, match="Runs of the job send wait"):
            async with without_job.open(restored):
                pass
        async with m.app.open(restored):
            with pytest.raises(OutcomeUnknown):
                await m.send.run_with_id(id_).result(timeout_s=0.5)
        assert log.begun[id_] == 1
        await command("resume", "--engine", restored)
        async with m.app.open(restored):
            assert await m.send.run_with_id(id_).result(timeout_s=60) == 7

    asyncio.run(main())


@pytest.mark.parametrize("in_transit", ["its opening", "its first queue", "a resumption"])
def test_a_paused_restore_lets_no_late_announcement_start_a_shards_jobs(in_transit):
    changes = [messages.AddShards(1), messages.PauseQueue("send"), messages.PauseQueue("send", is_paused=False)]
    delivered, undelivered = {
        "its opening": ([], changes[:1]),
        "its first queue": ([changes[1], changes[0]], changes[2:]),
        "a resumption": (changes[:2], changes[2:]),
    }[in_transit]

    async def main():
        engine, service = open_engine("memory:"), queue_service("mailer")
        async with open_node(mailer(None).app.service(), engine, clock_ns=virtual_loop().now_ns, check=False) as node:
            for change in delivered:
                await asyncio.sleep(1)
                await client.submit(node, change)
            await asyncio.sleep(1)
        await restored_work._write(service, await engine.open(service.name, 0), undelivered)
        await restored_work._jobs("mailer", engine, virtual_loop().now_ns(), pauses=True)
        shard = await restored_work._recovered(service, await engine.open(service.name, 1), 1)
        mail = await restored_work._undelivered(service, engine, 1)
        assert "send" not in shard.machine.local_queues
        for delivery in mail[shard.mailbox.taken_in(mail[0].sender) - mail[0].first + 1 :]:
            letters = [Received(delivery.sender, each.command) for each in delivery.letters]
            shard.machine.apply(Batch(shard.applied.position, shard.time_ns, (), letters, shard.machine.version))
            assert "send" not in shard.machine.local_queues

    run_virtual(main())
