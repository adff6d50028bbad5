"""A start on NATS or PostgreSQL names a lost log and a partition that was restored alone, and nothing else."""

import asyncio
import shutil
from contextlib import AsyncExitStack

import msgspec
import pytest

from ropewalk import open_node
from ropewalk.core.placement import RosterEntry
from ropewalk.errors import Damaged
from ropewalk.host.tasks import background_tasks
from ropewalk.storage.local.memory import MemoryEngine
from tests.runtime.town import SOURCE, TARGET, Fill, Pay, town
from tests.storage.nats.conftest import one_server  # noqa: F401
from tests.storage.postgresql.conftest import database  # noqa: F401
from tests.storage.test_checkpoint_archive import Cluster, cluster  # noqa: F401
from tests.support.waiting import until


async def logs_after_each_payment():
    copies = []
    async with open_node(town(5), MemoryEngine(), check=False) as node:
        await node.call(Fill(SOURCE, 10))
        for _ in range(2):
            await node.call(Pay(SOURCE, TARGET, 1))
            await until(lambda: not any(each.partition.mailbox.waiting for each in node.replicas))
            copies.append([await each.replica.storage.log.read(after=0, limit=100) for each in node.replicas])
    return copies


@pytest.mark.parametrize("older", [[4], [2], range(5)], ids=["sender", "receiver", "all"])
def test_partitions_start_only_from_one_moment(cluster, older):  # noqa: F811
    async def balance():
        old, new = await logs_after_each_payment()
        engine = cluster.engine("a")
        for number in range(5):
            log = (await engine.open("town", number)).log
            for record in (old if number in older else new)[number]:
                await log.append(record.payload)
        await engine.close()
        async with open_node(town(5), cluster.engine("a")) as node:
            return (await node.get(SOURCE)).value

    if len(older) == 5:
        assert asyncio.run(balance()) == 9
    else:
        with pytest.raises(Damaged, match=f"town/{older[0]} is older than the other partitions"):
            asyncio.run(balance())


def test_a_node_starts_while_another_sends_messages(cluster):  # noqa: F811
    async def pay(node):
        while True:
            await node.call(Pay(SOURCE, TARGET, 0))
            await node.call(Pay(TARGET, SOURCE, 0))

    async def main():
        async with open_node(town(5), cluster.engine("a")) as first:
            for purse in (SOURCE, TARGET):
                await first.call(Fill(purse, 1))
            async with AsyncExitStack() as stack:
                async with background_tasks(pay(first)):
                    second = await stack.enter_async_context(open_node(town(5), cluster.engine("b")))
                assert (await second.get(TARGET)).value == 1

    asyncio.run(main())


@pytest.mark.parametrize("evidence", ["roster", "folder"])
def test_a_lost_log_is_refused_until_its_loss_is_accepted(cluster, evidence, monkeypatch):  # noqa: F811
    monkeypatch.setattr("ropewalk.runtime.replicas.older_partitions._BEHIND_S", 0)
    emptied = Cluster(cluster._url.partition("&namespace")[0], cluster.folder / "emptied")

    async def main():
        async with open_node(town(1), engine := cluster.engine("a")) as node:
            await node.call(Fill(SOURCE, 1))
            await until(lambda: "a" in node.cluster.mover.roster)
            empty = emptied.engine("a")
            if evidence == "roster":
                await empty.read_roster()
                await empty.write_roster_entry((await engine.read_roster())["a"])
            else:
                shutil.copytree(engine.folder / "town", empty.folder / "town")
                # This is the stored format.
                assert (empty.folder / "town/0000/written").read_bytes() == b""
            await empty.close()
        for _ in range(2):
            with pytest.raises(Damaged, match="town has run in this cluster, but its log is missing"):
                async with open_node(town(1), emptied.engine("a")):
                    pass
        monkeypatch.setenv("ROPEWALK_ACCEPT_LOSS", "1")
        async with open_node(town(1), emptied.engine("a")) as node:
            assert (await node.get(SOURCE)).value is None

    asyncio.run(main())


def test_a_new_service_may_begin_on_an_emptied_node(cluster, monkeypatch):  # noqa: F811
    monkeypatch.setattr("ropewalk.runtime.replicas.older_partitions._BEHIND_S", 0)

    async def main():
        await (engine := cluster.engine("a")).read_roster()
        await engine.write_roster_entry(msgspec.json.encode(RosterEntry({}, is_emptied=True)))
        async with open_node(town(1), engine) as emptied:
            await until(lambda: "town" in emptied.cluster.mover.roster["a"].services)
            async with open_node(town(1), cluster.engine("b")) as node:
                await node.call(Fill(SOURCE, 1))
                assert (await node.get(SOURCE)).value == 1

    asyncio.run(main())


def test_a_log_from_before_the_last_start_is_refused_without_any_message(cluster, monkeypatch):  # noqa: F811
    monkeypatch.setattr("ropewalk.runtime.replicas.older_partitions._BEHIND_S", 0)
    restored = Cluster(cluster._url.partition("&namespace")[0], cluster.folder / "restored")

    async def main():
        async with open_node(town(2), cluster.engine("a")) as node:
            await node.call(Fill(SOURCE, 1))
            older = await node.replicas[1].replica.storage.log.read(after=0, limit=100)
        async with open_node(town(2), engine := cluster.engine("a")) as node:
            newer = await node.replicas[0].replica.storage.log.read(after=0, limit=100)
            target = restored.engine("a")
            await target.identity_register.swap(b"", await engine.identity_register.read())
        for number, records in enumerate([newer, older]):
            log = (await target.open("town", number)).log
            for record in records:
                await log.append(record.payload)
        await target.close()
        for _ in range(2):
            with pytest.raises(Damaged, match="town/1 is from before the last start"):
                await open_node(town(2), restored.engine("a")).__aenter__()
        monkeypatch.setenv("ROPEWALK_ACCEPT_LOSS", "1")
        for _ in range(2):
            async with open_node(town(2), restored.engine("a")):
                monkeypatch.delenv("ROPEWALK_ACCEPT_LOSS", raising=False)

    asyncio.run(main())
