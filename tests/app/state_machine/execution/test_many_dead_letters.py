"""Dead letters that outgrow a snapshot lie in files, and every operation still finds all of them."""

import asyncio
import zlib
from dataclasses import dataclass
from pathlib import Path

import msgspec

from ropewalk import App, Applied, At, Refuse, Service
from ropewalk.app.node.admin.failed_timers import TimerFilter, failed_timers
from ropewalk.core.limits import ASIDE_LISTED_MAX
from ropewalk.http.application import Edge
from ropewalk.http.builtin_routes.dead_letter_routes import Retried, RetryAside, retry_aside
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.partition import purge
from ropewalk.runtime.replicas.repartition import split
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import open_folder
from tests.runtime.backups.test_backup import restored
from tests.runtime.calls.test_absent_replicas import with_empty_node
from tests.runtime.cluster.test_placement import virtual
from tests.support import patient_httpx as httpx
from tests.support.dead_letters import listed_aside
from tests.support.waiting import until

SAMPLE = Path(__file__).parents[2] / "stored" / "dead-letters.zlib"
"""A backup, compressed, after `fail_all` and a snapshot."""

DOCUMENTS = 8


@dataclass
class Converted:
    name: str
    size: int


def documents(*, is_broken=False, partitions=1):
    app = App("documents", partitions=partitions)
    converted = app.table(Converted, key="name")

    @app.command
    def convert(name: str, text: str) -> None:
        if is_broken:
            raise Refuse("broken")
        converted.add(Converted(name, len(text)))

    @app.command
    def upload(name: str) -> None:
        convert.using(key=name).enqueue(name, f"<{name}>" * 120_000)

    @app.command
    def withdraw(name: str) -> None:
        convert.cancel(name)

    @app.query
    def sizes() -> dict[str, int]:
        return {each.name: each.size for each in converted}

    return app, upload, withdraw, sizes


def count_in(node):
    return sum(len(each.partition.aside) for each in node.replicas)


async def fail_all(node, upload):
    for number in range(DOCUMENTS):
        await upload.call(f"doc{number}")
    await until(lambda: count_in(node) == DOCUMENTS)


async def check_and_mend(engine, *, partitions=1):
    app, _, withdraw, sizes = documents(partitions=partitions)
    async with app.open(engine) as node:
        assert len([*listed_aside(node)]) == DOCUMENTS
        assert (await failed_timers(node, TimerFilter(key="doc3"))).counts == {"convert": 1}
        await withdraw.call("doc3")
        await until(lambda: count_in(node) == DOCUMENTS - 1)
        result = await retry_aside(node, RetryAside())
        assert (result.tried, result.left) == (DOCUMENTS - 1, 0)
        expected = {f"doc{number}": 720_000 for number in range(DOCUMENTS) if number != 3}

        async def is_done():
            return await sizes.call() == expected

        await until(is_done)


async def backup_of(node):
    async with open_backup(node) as backup:
        return b"".join([piece async for piece in backup.pieces()])


def files_in(folder):
    return list(folder.rglob("dead-letters-*"))


def test_a_restart_a_backup_and_a_split_keep_them(tmp_path):
    async def main():
        app, upload, *_ = documents(is_broken=True)
        async with app.open(f"sqlite:{tmp_path}/one") as node:
            await fail_all(node, upload)
            # Each gets a new number, and is not retried a second time.
            result = await retry_aside(node, RetryAside())
            assert (result.tried, result.left + result.pending) == (DOCUMENTS, DOCUMENTS)
            await until(lambda: count_in(node) == DOCUMENTS)
        async with app.open(f"sqlite:{tmp_path}/one") as node:
            await node.replicas[0].save_snapshot()
            backup = await backup_of(node)
        assert files_in(tmp_path / "one")
        await check_and_mend(await restored(backup, MemoryEngine()))
        async with open_folder(tmp_path / "one") as one, open_folder(tmp_path / "two") as two:
            await split(app.service(), one, two, partitions=2, on_part=lambda _: None)
        await check_and_mend(f"sqlite:{tmp_path}/two", partitions=2)

    asyncio.run(main())


def test_stored_files_of_dead_letters_keep_their_meaning():
    async def main():
        backup = zlib.decompress(SAMPLE.read_bytes())
        assert b"dead-letters-0" in backup
        await check_and_mend(await restored(backup, MemoryEngine()))

    asyncio.run(main())


def test_a_purge_leaves_a_removed_one_in_no_file_that_a_snapshot_needs():
    async def main():
        app, upload, withdraw, _ = documents(is_broken=True)
        async with app.open("memory:") as node:
            [local] = node.replicas

            def stored():
                names = local.partition.aside.save().finished().blobs
                return b"".join(local.replica.storage.shelf.get(name) for name in names)

            await fail_all(node, upload)
            assert b"<doc3>" in stored()
            await withdraw.call("doc3")
            await until(lambda: count_in(node) == DOCUMENTS - 1)
            await purge.rewrite_stores(local, after=await purge.mark(local))
            assert (b"<doc3>" in stored(), b"<doc4>" in stored()) == (False, True)

    asyncio.run(main())


class Plan(msgspec.Struct, frozen=True, tag=True):
    count: int


class Ring(msgspec.Struct, frozen=True, tag=True):
    number: int
    text: str


@virtual
async def test_any_node_lists_and_retries_more_than_a_page_and_a_new_replica_gets_them():
    broken, count = [True], ASIDE_LISTED_MAX + 100

    def apply(state, entry):
        if isinstance(entry.command, Plan):
            return Applied(0, {}, [At(0, Ring(number, "x" * 2_000)) for number in range(entry.command.count)])
        if broken and entry.command.number < count - 10:
            raise KeyError("broken")
        return Applied(0, {str(entry.command.number): 1})

    async def listed(node):
        numbers, after = [], "0"
        async with httpx.AsyncClient(transport=httpx.ASGITransport(Edge(node)), base_url="http://bells") as client:
            while after is not None:
                page = (await client.get("/aside", params={"after": after, "limit": 600})).json()
                numbers, after = numbers + [each["number"] for each in page["items"]], page["next"]
        return numbers

    service = Service.keyed("bells", commands=Plan | Ring, value=int, reply=int, apply=apply)
    async with with_empty_node(service, replicas=2) as nodes:
        await nodes[0].call(Plan(count))
        await until(lambda: count_in(nodes[0]) == count_in(nodes[1]) == count - 10)
        assert await listed(nodes[0]) == await listed(nodes[2]) == list(range(1, count - 9))
        assert await retry_aside(nodes[2], RetryAside()) == Retried(count - 10, count - 10)
        assert await retry_aside(nodes[0], RetryAside(numbers=[1, count - 10, count])) == Retried(2, 2)

        for number in 0, 1:
            await nodes[number].replicas[0].save_snapshot()
        await nodes[0].cluster.drain("node-2", drained=False)
        await nodes[0].cluster.drain("node-0", empty=True)
        await nodes.settle(copies=2)
        [joined] = nodes[2].replicas
        assert any(name.startswith("dead-letters") for name in joined.replica.storage.shelf.names())
        await until(lambda: joined.partition.digest() == nodes[1].replicas[0].partition.digest())

        broken.clear()
        assert await retry_aside(nodes[2], RetryAside()) == Retried(count - 10, 0)
        assert ((await nodes[2].get("0")).value, await listed(nodes[2])) == (1, [])
