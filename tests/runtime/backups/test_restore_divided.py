"""A backup is restored into more partitions: nothing is lost on the way, and all goes on."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import nullcontext
from pathlib import Path

import pytest

from ropewalk import Applied, open_node
from ropewalk.coordination.transactions.client import transact
from ropewalk.errors import Rejected
from ropewalk.http.companions import CallOptions
from ropewalk.runtime import BACKUP_BLOBS, BackupBlobs, extend
from ropewalk.runtime.backups.restore import restore_divided
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.extensions import BACKUP_OMITS
from ropewalk.runtime.service.service import Service
from ropewalk.storage.blobs.files import FileBlobs
from ropewalk.storage.blobs.port import BlobRef
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.workloads.transactions import Account, Deposit, Move, bank
from tests.runtime.backups.test_backup import FULL, PURSES, at_rest, back_up, fill, frames_of, paying, run
from tests.runtime.town import Fill, PayLater, town
from tests.support.waiting import Wait, until

NAMES = [f"name-{number}" for number in range(12)]


async def divided(backup: bytes, service: Service, partitions: int) -> MemoryEngine:
    engine = MemoryEngine()
    await restore_divided(frames_of(backup), engine, service, partitions=partitions, on_part=lambda _: None)
    return engine


def test_money_that_was_on_its_way_arrives_in_the_new_partitions() -> None:
    async def body() -> None:
        async with open_node(town(2), MemoryEngine(), check=False) as node:
            await fill(node)
            first = await node.call(Fill("ada", 5), request_id=b"1" * 16)
            async with paying(node):
                backup = await back_up(node)
        async with open_node(town(6), await divided(backup, town(6), 6), check=False) as node:
            assert await at_rest(node) == FULL * len(PURSES)
            assert (await node.call(Fill("ada", 5), request_id=b"1" * 16)).value == first.value
            assert (await node.get("ada")).value == 5

    run(body)


def test_no_timer_fires_before_the_service_is_started() -> None:
    async def body() -> None:
        async with open_node(town(2), MemoryEngine(), check=False, clock_ns=lambda: 1) as node:
            await node.call(Fill("ada", 5))
            await node.call(PayLater("ada", "ben", 3, 50))
            backup = await back_up(node)
        engine = await divided(backup, town(2), 4)
        async with open_node(town(4), engine, check=False, clock_ns=lambda: 2) as node:
            assert (await node.get("ada")).value == 5
        async with open_node(town(4), engine, check=False, clock_ns=lambda: 50) as node:
            wait = Wait()
            while (await node.get("ben")).value != 3:
                await wait.pause(0)

    run(body)


async def move_all(node: Node, moved: dict[str, int], *, begin: int) -> None:
    """Begin transactions until the block that counts them ends."""
    for number in range(begin, begin + 40):
        source, target = NAMES[number % 12], NAMES[(number * 5 + 1) % 12]
        if source != target:
            await transact(node, Move(f"m{number}", source, target, 1), caller=CallOptions(deadline_s=20))
            moved[f"m{number}"] = number


def test_transactions_that_were_open_end_and_new_ones_begin() -> None:
    async def total(node: Node) -> int:
        accounts: Mapping[str, Account] = {name: (await node.get(name)).value for name in NAMES}
        return sum(account.balance for account in accounts.values())

    async def body() -> None:
        moved: dict[str, int] = {}
        async with open_node(bank(2), MemoryEngine(), check=False) as node:
            for name in NAMES:
                await node.call(Deposit(name, 100))
            async with asyncio.TaskGroup() as tasks:
                for begin in (0, 100, 200):
                    tasks.create_task(move_all(node, moved, begin=begin))
                await until(lambda: len(moved) >= 10, every_s=0)
                backup = await back_up(node)
        after = bank(4, coordinators=2)
        async with open_node(after, await divided(backup, bank(2), 4), check=False) as node:
            assert await total(node) == 100 * len(NAMES)
            await move_all(node, moved, begin=300)
            assert await total(node) == 100 * len(NAMES)

    run(body)


def test_another_program_or_number_is_refused() -> None:
    async def body() -> None:
        async with open_node(town(2), MemoryEngine(), check=False) as node:
            backup = await back_up(node)
        with pytest.raises(Rejected, match="The backup has town, but the program has bank, "):
            await divided(backup, bank(2), 4)
        async with open_node(bank(2), MemoryEngine(), check=False) as node:
            with pytest.raises(Rejected, match="bank has 2 partitions in the backup, but 4 in the program"):
                await divided(await back_up(node), bank(4, coordinators=2), 4)
        with pytest.raises(Rejected, match=r"town has 2 partitions and can't be divided into 3\. Use a multiple"):
            await divided(backup, town(2), 3)

    run(body)


@pytest.mark.anyio
async def test_blobs_are_restored_with_the_new_partitions(tmp_path: Path) -> None:
    async def photo() -> AsyncIterator[bytes]:
        yield b"a photo"

    async def referenced() -> Mapping[str, BlobRef]:
        return {"photo": ref}

    store = FileBlobs(tmp_path / "old")
    ref = await store.put(photo(), bytes_max=100)
    service = extend(town(2), BACKUP_BLOBS.to(lambda _: nullcontext(BackupBlobs(store, referenced))))
    async with open_node(service, MemoryEngine(), check=False) as node:
        await node.call(Fill("ada", 5))
        backup = await back_up(node)
    with pytest.raises(Rejected, match="local folder"):
        await divided(backup, service, 4)
    engine = MemoryEngine()
    head = await restore_divided(frames_of(backup), engine, service, partitions=4, on_part=print, folder=tmp_path)
    assert head.blobs == 1
    assert [each.read_bytes() for each in (tmp_path / "blobs").rglob("*") if each.is_file()] == [b"a photo"]
    async with open_node(town(4), engine, check=False) as node:
        assert (await node.get("ada")).value == 5


@pytest.mark.anyio
async def test_a_service_with_unregistered_blobs_has_no_backup_until_it_names_them() -> None:
    service = Service.keyed("albums", commands=Fill, value=dict[str, list[BlobRef]], apply=lambda *_: Applied(None))
    async with open_node(service, MemoryEngine(), check=False) as node:
        with pytest.raises(Rejected, match="BACKUP_BLOBS"):
            await back_up(node)
    async with open_node(extend(service, BACKUP_OMITS.to(("photos",))), MemoryEngine(), check=False) as node:
        assert await back_up(node)
