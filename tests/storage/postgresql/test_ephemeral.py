"""Ephemeral instances come and go without an operator, and the database alone has all that they acknowledged."""

import asyncio
import re
import signal
from itertools import count

import pytest

from ropewalk import open_node
from ropewalk.core.chain import Position
from ropewalk.runtime.cluster.replica_mover import Placement
from ropewalk.runtime.replicas.partition_count import with_partitions
from ropewalk.storage.urls import open_engine
from tests.cli.running import asked, ropewalk, running
from tests.runtime.service.test_handles import COUNTERS, Add
from tests.storage.postgresql import shop
from tests.support import patient_httpx as httpx
from tests.support.waiting import until, until_sync

NUMBERS = count()
SHOP = "tests.storage.postgresql.shop:app"


class Deployment:
    """A namespace of its own, and the URL that all its instances have."""

    def __init__(self, database, folder):
        self.namespace = f"ephemeral{next(NUMBERS)}"
        self.url = database.url(folder, more=f"&ephemeral=on&namespace={self.namespace}")
        self._database = database

    def column(self, query):
        return [row[0] for row in self._database.run(f"SET search_path = ropewalk_{self.namespace}", query)]

    def members(self):
        tables = "instances", "roster", "needs"
        return set(self.column(" UNION ".join(f"SELECT member FROM {table}" for table in tables)))

    def serving(self, *words, more=""):
        return running("serve", SHOP, "--engine", self.url + more, *words)


@pytest.fixture
def deployment(database, tmp_path, monkeypatch):
    # A pause of the machine must not cut short the upload at an exit.
    monkeypatch.setattr("ropewalk.runtime.partition.checkpoint_uploader._EXIT_S", 60.0)
    return Deployment(database, tmp_path)


def sell(url, keys="abcdefgh"):
    """Sell each item once, and return the distinct counts."""
    with httpx.Client(base_url=url) as client:
        return {client.post("/commands/sell", json={"id": key}).raise_for_status().json()["reply"] for key in keys}


@pytest.mark.anyio
async def test_an_instance_that_exits_leaves_nothing_behind(deployment):
    async with open_node(COUNTERS, open_engine(deployment.url)) as node:
        async with open_node(COUNTERS, engine := open_engine(deployment.url)) as other:
            await other.call(Add("a", 1))
            await until(lambda: knows(node, 2))
            assert deployment.members() == {node.cluster.name, other.cluster.name}
        assert deployment.members() == {node.cluster.name}
        assert not engine.folder.exists()
        await until(lambda: knows(node, 1))
        assert {name for log in await node.cluster.purge() for name in log.nodes} == {node.cluster.name}
    assert not deployment.members()


async def knows(node, instances):
    return len(await node.cluster.members()) == instances and not node.cluster.silent


@pytest.mark.anyio
async def test_short_lives_trim_the_log_but_only_behind_the_checkpoints(deployment):
    for life in range(1, 4):
        async with open_node(COUNTERS, open_engine(deployment.url)) as node:
            for replica in node.local_replicas:
                storage = replica.replica.storage
                catalog = await storage.archive.catalog()
                assert len(catalog.entries) == life - 1
                assert [*await storage.snapshots.positions()] == catalog.positions[-1:]
                query = f"SELECT trimmed FROM logs WHERE partition = {replica.identity.partition}"
                assert deployment.column(query) == [catalog.trim_limit]
            assert (await node.call(Add("a", 1))).value == life


@pytest.mark.anyio
async def test_a_follower_uploads_nothing_at_its_exit(deployment):
    single = with_partitions(COUNTERS, 1)
    async with open_node(single, open_engine(deployment.url)):
        async with open_node(single, open_engine(deployment.url)) as canary:
            await canary.call(Add("a", 1))
        assert not deployment.column("SELECT log FROM checkpoint_catalogs")


@pytest.mark.anyio
async def test_an_instance_that_was_removed_holds_its_logs_again(deployment):
    engine = open_engine(deployment.url)
    try:
        log = (await engine.open("held", 0)).log
        await log.append(b"first")
        await log.trim(through=Position(1))
        deployment.column("DELETE FROM instances; DELETE FROM needs")
        assert await until(lambda: deployment.column("SELECT through FROM needs"), every_s=0.1) == [1]
    finally:
        await engine.close()


@pytest.mark.anyio
@pytest.mark.third_tier
async def test_a_frozen_leader_holds_back_no_purge_and_rejoins_without_its_old_files(deployment, tmp_path):
    # A growing pool could freeze with a connection that is not yet marked as its own.
    with deployment.serving(more="&lease=2&pool_size=1&application_name=frozen") as frozen:
        assert sell(frozen.url) == {1}
        asked(frozen, "backup", str(tmp_path / "backup"))
        [name] = deployment.members()
        [snapshot] = tmp_path.glob(".instances/*/shop/0000/snapshots/*")
        async with shop.app.open(open_engine(deployment.url)) as other:
            await until(lambda: knows(other, 2))
            frozen.process.send_signal(signal.SIGSTOP)
            await until(lambda: name not in deployment.members(), every_s=0.1)
            connections = "SELECT pid FROM pg_stat_activity WHERE application_name = 'frozen'"
            await until(lambda: not deployment.column(connections), every_s=0.1)
            assert {await shop.sell.call(key) for key in "abcdefgh"} == {2}
            await other.cluster.purge()
            frozen.process.send_signal(signal.SIGCONT)
            await until(lambda: name in deployment.column("SELECT member FROM roster"), every_s=0.1)
            await until(lambda: not snapshot.exists())
        until_sync(lambda: httpx.get(f"{frozen.url}/health").is_success, every_s=0.1)
        assert sell(frozen.url) == {3}


def test_split_and_trimmed_data_outlives_all_instances_and_is_restored(deployment, database, tmp_path):
    backup = str(tmp_path / "backup")
    with deployment.serving() as first:
        assert sell(first.url) == {1}
        asked(first, "split", "--partitions", "2")
        assert first.stop() == 0
    asyncio.run(purge(deployment))
    with deployment.serving() as killed:
        assert sell(killed.url) == {2}
        [name] = deployment.members()
    assert all(deployment.column("SELECT trimmed FROM logs WHERE service = 'shop'"))
    # As if a minute had passed: the next instance learns nothing from the roster.
    deployment.column("UPDATE instances SET renewed = renewed - interval '1 min'")
    with deployment.serving() as successor:
        assert sell(successor.url) == {3}
        until_sync(lambda: name not in deployment.members(), every_s=0.1)
        asked(successor, "backup", backup)
    restored = Deployment(database, tmp_path)
    assert ropewalk("restore", backup, "--engine", restored.url).returncode == 0
    assert not restored.members()
    with restored.serving() as instance:
        assert sell(instance.url) == {4}


async def purge(deployment):
    async with shop.app.open(open_engine(deployment.url)) as node:
        assert len(node.local_replicas) == 2, "A start must load, and so check, the partitions of a split."
        await node.cluster.purge()


def test_a_killed_instance_goes_before_its_lease_ends_and_its_archive_continues(deployment, tmp_path):
    archive = str(tmp_path / "archive")
    (tmp_path / "archive").mkdir()
    with deployment.serving("--archive", archive, more="&lease=3600") as killed:
        until_sync(lambda: [*tmp_path.glob("archive/timelines/*/bases/[0-9]*")])
        assert sell(killed.url) == {1}
        [name] = deployment.members()
    with deployment.serving("--archive", archive) as successor:
        until_sync(lambda: name not in deployment.members(), every_s=0.1)
        assert sell(successor.url) == {2}
        assert successor.stop() == 0
    assert len([*tmp_path.glob("archive/timelines/*")]) == 1
    copy = f"sqlite:{tmp_path / 'copy'}"
    assert ropewalk("restore", archive, "--engine", copy).returncode == 0
    with running("serve", SHOP, "--engine", copy) as restored:
        assert sell(restored.url) == {3}


@pytest.mark.anyio
async def test_an_instance_takes_the_only_replicas_of_one_that_has_left(deployment):
    def instance():
        return open_node(COUNTERS, open_engine(deployment.url), placement=Placement(replicas=1))

    async with instance() as node:
        async with instance() as other:
            await until(lambda: len(node.local_replicas) < COUNTERS.partitions)
            assert {(await other.call(Add(key, 1))).value for key in "abcdefgh"} == {1}
        assert {(await node.call(Add(key, 1))).value for key in "abcdefgh"} == {2}


@pytest.mark.anyio
async def test_a_lasting_node_forgets_an_instance_but_is_not_forgotten_itself(deployment):
    async with open_node(COUNTERS, open_engine(f"{deployment.url}&ephemeral=off")) as node:
        async with open_node(COUNTERS, open_engine(deployment.url)):
            await until(lambda: knows(node, 2))
        await until(lambda: knows(node, 1))
    async with open_node(COUNTERS, open_engine(deployment.url)) as instance:
        assert deployment.members() == {node.cluster.name, instance.cluster.name}


def test_the_workers_of_a_node_are_one_instance(deployment, tmp_path):
    with deployment.serving("--workers", "2", "--partitions", "2") as instance:
        assert sell(instance.url) == {1}
        assert len(deployment.members()) == len([*tmp_path.glob(".instances/*")]) == 1
        assert instance.stop() == 0
    assert not [*tmp_path.glob(".instances/*")]


@pytest.mark.anyio
async def test_short_lives_trim_the_log_after_a_switch_from_a_lasting_uploader(deployment):
    single = with_partitions(COUNTERS, 1)
    async with open_node(single, open_engine(f"{deployment.url}&ephemeral=off")) as node:
        [replica] = node.local_replicas
        await replica.save_snapshot()
        [inherited] = await until(replica.replica.storage.archive.positions)
    deployment.column("UPDATE needs SET said = said - interval '25 hours'")
    for _ in range(2):
        async with open_node(single, open_engine(deployment.url)) as instance:
            await instance.call(Add("a", 1))
    [trimmed] = deployment.column("SELECT trimmed FROM logs")
    assert trimmed > inherited


@pytest.mark.anyio
async def test_a_node_without_checkpoints_keeps_the_records_that_instances_need(deployment, caplog):
    single = with_partitions(COUNTERS, 1)
    lasting = open_engine(deployment.url.replace("ephemeral=on", "checkpoints=off"))
    try:
        log = (await lasting.open(single.name, 0)).log
        for life in 1, 2, 3:
            async with open_node(single, open_engine(deployment.url)) as node:
                limit = (await node.replicas[0].replica.storage.archive.catalog()).newest
                assert (await node.call(Add("a", 1))).value == life
            await log.trim(through=await log.last())
            assert deployment.column("SELECT trimmed FROM logs") == [limit]
        [advice] = re.findall(r"DROP TABLE \w+\.instances", caplog.text)
        deployment.column(advice)
        await log.trim(through=await log.last())
        assert deployment.column("SELECT last - trimmed FROM logs") == [0]
    finally:
        await lasting.close()
