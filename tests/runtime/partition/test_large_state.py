"""A state that outgrows its snapshot lives in ordered stores, and keeps every guarantee of a small one."""

import asyncio
from functools import partial

import msgspec
import pytest

from ropewalk import Applied, At, Service, open_node
from ropewalk.core.lsm import ordered_store
from ropewalk.core.lsm.ordered_store import StoreSizes
from ropewalk.errors import Damaged, RopewalkError
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.replicas.audit import audit
from ropewalk.runtime.replicas.repartition import split
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine, open_folder
from tests.runtime.backups.test_backup import restored

KEYS = 5_000
BOTH = pytest.mark.parametrize("on_disk", [False, True], ids=["in memory", "on disk"])


class Customer(msgspec.Struct):
    orders: list[int]


class Loyal(msgspec.Struct):
    orders: list[int]
    points: int = 0


class Fill(msgspec.Struct, frozen=True, tag=True):
    key: str
    first: int
    last: int
    remind: bool = False


class Order(msgspec.Struct, frozen=True, tag=True):
    key: str
    in_place: bool = False


def apply(value, state, entry):
    command = entry.command
    if isinstance(command, Fill):
        names = [f"c{number}" for number in range(command.first, command.last)]
        timers = [At(2**62 + number, Order(name)) for number, name in enumerate(names) if command.remind]
        return Applied(len(state), {name: value([1]) for name in names}, timers)
    customer = state[command.key]
    if command.in_place:
        customer.orders.append(2)
        return Applied(len(customer.orders))
    changed = {"points": 7} if value is Loyal else {"orders": [*customer.orders, 2]}
    return Applied(len(customer.orders), {command.key: msgspec.structs.replace(customer, **changed)})


def shop(on_disk, value=Customer, partitions=1):
    return Service.keyed(
        "shop",
        commands=Fill | Order,
        value=value,
        reply=int,
        apply=lambda state, entry: apply(value, state, entry),
        key=lambda command: command.key,
        on_disk=on_disk,
        partitions=partitions,
    )


@pytest.fixture(autouse=True)
def small_stores(monkeypatch):
    sizes = partial(StoreSizes, memtable_bytes=100_000, inline_bytes=1_000, file_bytes=20_000, step_bytes=1_000)
    monkeypatch.setattr(ordered_store, "StoreSizes", sizes)


def opened(service, folder):
    return open_node(service, SqliteEngine(folder), check=False)


async def fill(service, folder):
    async with opened(service, folder) as node:
        for first in range(0, KEYS, 500):
            await node.call(Fill("", first, first + 500, remind=True))
        for number in range(30):
            await node.call(Order(f"c{number}"), request_id=f"order-{number}")
        # A node writes no last snapshot if it stops during another.
        await node.replicas[0].replica.checkpoints.wait_saved()
        return node.replicas[0].partition.machine.digest()


async def check(node):
    assert (await node.call(Order("c3"), request_id="order-3")).value == 1
    assert [(await node.get(key)).value.orders for key in ("c3", f"c{KEYS - 1}")] == [[1, 2], [1]]


def files(folder, store="values"):
    return set(folder.rglob(f"{store}-*.sst.blob"))


@BOTH
def test_values_timers_and_replies_survive_a_restart_in_either_mode(tmp_path, on_disk):
    async def main():
        digest = await fill(shop(on_disk), tmp_path)
        assert all(files(tmp_path, store) for store in ("values", "timers", "replies"))
        async with opened(shop(not on_disk), tmp_path) as node:
            assert node.replicas[0].partition.machine.digest() == digest
            await check(node)
            assert (await node.call(Fill("", 0, 0))).value == KEYS

    asyncio.run(main())


@BOTH
def test_a_checkpoint_writes_only_what_changed(tmp_path, on_disk):
    async def main():
        await fill(shop(on_disk), tmp_path)
        before = files(tmp_path)
        async with opened(shop(on_disk), tmp_path) as node:
            await node.call(Order("c77"))
        assert files(tmp_path) <= before

    asyncio.run(main())


@BOTH
def test_a_backup_and_a_split_have_everything(tmp_path, on_disk):
    async def main():
        await fill(shop(on_disk), tmp_path / "one")
        async with opened(shop(on_disk), tmp_path / "one") as node, open_backup(node) as backup:
            whole = b"".join([piece async for piece in backup.pieces()])
        async with open_node(shop(on_disk), await restored(whole, MemoryEngine()), check=False) as node:
            await check(node)
        async with open_folder(tmp_path / "one") as one, open_folder(tmp_path / "two") as two:
            parts = await split(shop(on_disk), one, two, partitions=2, on_part=lambda _: None)
        assert sum(part.things for part in parts) == 2 * KEYS
        async with opened(shop(on_disk, partitions=2), tmp_path / "two") as node:
            await check(node)

    asyncio.run(main())


@BOTH
def test_damage_in_a_file_of_the_newest_checkpoint_is_survived(tmp_path, on_disk, caplog):
    async def main():
        await fill(shop(on_disk), tmp_path)
        before = files(tmp_path)
        async with opened(shop(on_disk), tmp_path) as node:
            await node.call(Fill("", KEYS, KEYS + 50))
        damaged = max(files(tmp_path) - before)
        damaged.write_bytes(bytes(damaged.stat().st_size))
        async with opened(shop(on_disk), tmp_path) as node:
            assert (await node.get(f"c{KEYS + 49}")).value.orders == [1]
        assert "Using an older snapshot" in caplog.text

    asyncio.run(main())


@BOTH
def test_damage_in_a_shared_file_is_named_and_never_served(tmp_path, on_disk):
    async def main():
        await fill(shop(on_disk), tmp_path)
        async with opened(shop(on_disk), tmp_path) as node:
            await node.call(Order("c77"))
        for damaged in files(tmp_path):
            damaged.write_bytes(bytes(damaged.stat().st_size))
        async with open_folder(tmp_path) as engine:
            assert (await audit(await engine.open("shop", 0))).damages
        with pytest.raises(RopewalkError, match=r"values-.*\.sst is damaged"):
            async with opened(shop(on_disk), tmp_path) as node:
                await node.get("c1000")

    asyncio.run(main())


@BOTH
def test_an_older_type_keeps_the_fields_of_a_newer_one(tmp_path, on_disk):
    async def main():
        await fill(shop(on_disk), tmp_path)
        for value in (Loyal, Customer, Customer):
            async with opened(shop(on_disk, value), tmp_path) as node:
                await node.call(Order("c77"))
        async with opened(shop(on_disk, Loyal), tmp_path) as node:
            assert (await node.get("c77")).value == Loyal([1, 2, 2], 7)

    asyncio.run(main())


@BOTH
def test_a_type_that_can_not_read_the_values_does_not_start(tmp_path, on_disk):
    async def main():
        await fill(shop(on_disk), tmp_path)
        with pytest.raises(Damaged, match="can't be read as str"):
            async with opened(shop(on_disk, str), tmp_path):
                pass

    asyncio.run(main())


def test_a_value_that_is_changed_in_place_is_still_saved(tmp_path):
    async def main():
        await fill(shop(False), tmp_path)
        async with opened(shop(False), tmp_path) as node:
            await node.call(Order("c77", in_place=True))
        async with opened(shop(False), tmp_path) as node:
            assert (await node.get("c77")).value.orders == [1, 2]

    asyncio.run(main())


def test_starts_that_fail_do_not_pile_up_files(tmp_path):
    class Picky(Loyal):
        def __post_init__(self):
            read.append(None)
            if len(read) > KEYS:
                raise ValueError("not this one")

    async def main():
        await fill(shop(True), tmp_path)
        counts = [len(files(tmp_path))]
        for _ in range(2):
            # The changed type rewrites the values until it meets one that it can't read.
            read[:] = [None] * (KEYS // 2)
            with pytest.raises(Damaged, match="not this one"):
                async with opened(shop(True, Picky), tmp_path):
                    pass
            counts.append(len(files(tmp_path)))
        assert counts[0] < counts[1] == counts[2]
        async with opened(shop(True), tmp_path) as node:
            await check(node)

    read = []
    asyncio.run(main())


def test_a_record_that_took_half_its_effect_is_never_saved(tmp_path):
    async def main():
        await fill(shop(True), tmp_path)
        async with opened(shop(True), tmp_path) as node:
            [local] = node.replicas
            intact = {file: file.read_bytes() for file in files(tmp_path)}
            for file in intact:
                file.unlink()
            # The first key is new and beyond all files, so it is written before the second is looked up.
            with pytest.raises(RopewalkError):
                await node.call(Fill("", 9_999, 10_001))
            for file, content in intact.items():
                file.write_bytes(content)
            # As a backup does that has waited for another checkpoint meanwhile.
            await local.replica.checkpoints.save(local.partition)
        async with opened(shop(True), tmp_path) as node:
            assert node.replicas[0].replica.checkpoints.newest < local.partition.applied.position

    asyncio.run(main())
