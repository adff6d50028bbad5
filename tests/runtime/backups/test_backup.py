"""A backup of a service that runs is the state of one moment, and what is restored from it goes on."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import islice
from pathlib import Path

import pytest

from ropewalk import open_node
from ropewalk.coordination.transactions.client import transact
from ropewalk.coordination.two_phase_commit import Decision
from ropewalk.core.consistent_cut import Reached, reached
from ropewalk.errors import Damaged, NotAccepted, Rejected
from ropewalk.http.companions import CallOptions
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.backups.restore import restore
from ropewalk.runtime.cluster import Cluster
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.storage.ports.engine import Engine
from ropewalk.storage.ports.read_levels import AtLeast
from ropewalk.storage.transfer.backup_format import Frame, read_frames
from ropewalk.testing.workloads.transactions import Account, Deposit, Move, bank
from tests.runtime.town import Fill, Pay, town
from tests.support.waiting import Wait, until

PURSES = [f"purse-{number}" for number in range(20)]
FULL = 1_000


async def back_up(node: Node) -> bytes:
    async with open_backup(node) as backup:
        return b"".join([piece async for piece in backup.pieces()])


async def frames_of(backup: bytes, *, count: int | None = None) -> AsyncIterator[Frame]:
    for frame in islice(read_frames(iter([backup]), where="the backup"), count):
        yield frame


async def restored(backup: bytes, engine: Engine) -> Engine:
    await restore(frames_of(backup), engine, on_part=lambda _: None)
    return engine


async def fill(node: Node) -> None:
    for purse in PURSES:
        await node.call(Fill(purse, FULL))


@asynccontextmanager
async def paying(*nodes: Node) -> AsyncIterator[list[int]]:
    """Have money on its way between all purses, through all nodes, until the block ends."""
    paid = [0] * len(PURSES)
    is_over = False

    async def pay(number: int) -> None:
        node = nodes[number % len(nodes)]
        while not is_over:
            source, target = PURSES[number], PURSES[(number + 1 + paid[number] % 7) % len(PURSES)]
            if (await node.call(Pay(source, target, 1))).value == "sent":
                paid[number] += 1
            # Who is paid nothing for a while lets others pay.
            await asyncio.sleep(0)

    async with asyncio.TaskGroup() as tasks:
        for number in range(len(PURSES)):
            tasks.create_task(pay(number))
        await until(lambda: all(paid), every_s=0)
        yield paid
        is_over = True


async def at_rest(node: Node) -> int:
    """All the money, once none is on its way."""
    await until(lambda: not any(leader.partition.mailbox.waiting for leader in node.replicas), every_s=0)
    return sum([(await node.get(purse)).value for purse in PURSES])


def run(body: Callable[[], Awaitable[None]]) -> None:
    async def main() -> None:
        async with asyncio.timeout(60):
            await body()

    asyncio.run(main())


def test_money_that_moves_during_the_backup_is_in_it_once() -> None:
    async def body() -> None:
        async with open_node(town(4), MemoryEngine(), check=False) as node:
            await fill(node)
            async with paying(node):
                backups = [await back_up(node) for _ in range(5)]
            assert await at_rest(node) == FULL * len(PURSES)
        for backup in backups:
            async with open_node(town(4), await restored(backup, MemoryEngine()), check=False) as node:
                assert await at_rest(node) == FULL * len(PURSES)

    run(body)


def test_money_that_moves_between_processes_is_in_it_once() -> None:
    async def body() -> None:
        shared = SharedMemory()
        async with open_node(town(4), shared.engine()) as one, open_node(town(4), shared.engine()) as other:
            for log in ("town/1", "town/3"):
                await one.cluster.move(log, "member-2")
            await fill(one)
            async with paying(one, other):
                backups = [await back_up(node) for node in (one, other, one, other)]
            assert await at_rest(one) == FULL * len(PURSES)
        for backup in backups:
            async with open_node(town(4), await restored(backup, MemoryEngine()), check=False) as node:
                assert await at_rest(node) == FULL * len(PURSES)

    run(body)


def test_a_cut_that_is_not_of_one_moment_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    """What would happen without: the partitions are looked at one after the other."""

    async def one_after_the_other(cluster: Cluster, **_: bool) -> dict[str, Reached]:
        cut = {}
        for log, each in reversed(cluster.partitions.items()):
            cut[log] = reached(each.partition)
            for _ in range(200):
                await asyncio.sleep(0)
        return cut

    monkeypatch.setattr(Cluster, "cut", one_after_the_other)

    async def body() -> None:
        async with open_node(town(4), MemoryEngine(), check=False) as node:
            await fill(node)
            async with paying(node):
                with pytest.raises(Damaged, match="not from one moment: town/"):
                    await back_up(node)

    run(body)


def test_a_repeat_of_a_request_from_before_gets_the_first_answer(tmp_path: Path) -> None:
    async def body() -> None:
        async with open_node(town(2), SqliteEngine(tmp_path / "a")) as node:
            first = await node.call(Fill("ada", 5), request_id=b"1" * 16)
            for _ in range(300):
                await node.call(Fill("ben", 1))
            backup = await back_up(node)
            await node.call(Fill("ada", 1))
        async with open_node(town(2), await restored(backup, SqliteEngine(tmp_path / "b"))) as node:
            assert (await node.call(Fill("ada", 5), request_id=b"1" * 16)).value == first.value
            assert (await node.get("ada", level=AtLeast(first.token))).value == 5
            assert (await node.get("ben")).value == 300

    run(body)


def test_companions_are_in_it_and_transactions_go_on() -> None:
    async def body() -> None:
        async with open_node(bank(2), MemoryEngine(), check=False) as node:
            for name in ("ada", "bob"):
                await node.call(Deposit(name, 10))
            await transact(node, Move("m1", "ada", "bob", 1), caller=CallOptions(deadline_s=5))
            backup = await back_up(node)
        async with open_node(bank(2), await restored(backup, MemoryEngine()), check=False) as node:
            # The same id again: it is known.
            for id_ in ("m1", "m2"):
                moved = await transact(node, Move(id_, "ada", "bob", 1), caller=CallOptions(deadline_s=5))
                assert moved.decision == Decision.COMMITTED
            assert [(await node.get(name)).value for name in ("ada", "bob")] == [Account(8), Account(12)]

    run(body)


def test_nothing_that_a_backup_reads_is_forgotten_meanwhile(tmp_path: Path) -> None:
    async def body() -> None:
        bounds = Bounds(snapshot_log_bytes=1)
        async with open_node(town(1), SqliteEngine(tmp_path), bounds=bounds) as node:
            await node.call(Fill("ada", 1))
            async with open_backup(node) as backup:
                for _ in range(20):
                    await node.call(Fill("ada", 1))
                    await node.replicas[0].replica.checkpoints.wait_saved()
                whole = b"".join([piece async for piece in backup.pieces()])
            for _ in range(8):
                await node.call(Fill("ada", 1))
                await node.replicas[0].replica.checkpoints.wait_saved()
            assert len(await node.replicas[0].replica.storage.snapshots.positions()) <= 3
        async with open_node(town(1), await restored(whole, MemoryEngine()), check=False) as node:
            assert (await node.get("ada")).value == 1

    run(body)


def test_an_engine_with_data_is_refused_and_left_as_it_is(tmp_path: Path) -> None:
    async def body() -> None:
        async with open_node(town(2), SqliteEngine(tmp_path)) as node:
            await node.call(Fill("ada", 1))
            backup = await back_up(node)
        for engine in (SqliteEngine(tmp_path), MemoryEngine()):
            if isinstance(engine, MemoryEngine):
                await restored(backup, engine)
            with pytest.raises(Rejected, match=r"already has data of town\. Nothing was changed"):
                await restored(backup, engine)
            async with open_node(town(2), engine) as node:
                assert (await node.get("ada")).value == 1

    run(body)


def test_no_service_starts_from_a_restore_that_was_cut_off(tmp_path: Path) -> None:
    async def body() -> None:
        async with open_node(bank(2), MemoryEngine(), check=False) as node:
            await node.call(Deposit("ada", 10))
            backup = await back_up(node)
        frames = len([frame async for frame in frames_of(backup)])
        for count in range(1, frames - 1):
            engine = MemoryEngine()
            with pytest.raises(Damaged, match="The backup has NoneType where"):
                await restore(frames_of(backup, count=count), engine, on_part=lambda _: None)
            with pytest.raises(Damaged, match="were deleted"):
                async with open_node(bank(2), engine, check=False):
                    pass

    run(body)


def test_what_is_damaged_on_disk_ends_the_backup_with_the_reason(tmp_path: Path) -> None:
    async def body() -> None:
        async with open_node(town(1), SqliteEngine(tmp_path)) as node:
            await node.call(Fill("ada", 1))
            async with open_backup(node) as backup:
                [snapshot] = tmp_path.rglob("*.snapshot")
                content = bytearray(snapshot.read_bytes())
                content[-1] ^= 1
                snapshot.write_bytes(content)
                broken = b"".join([piece async for piece in backup.pieces()])
            with pytest.raises(Damaged, match=r"incomplete: The snapshot at position \d has a damaged part"):
                await restored(broken, MemoryEngine())

    run(body)


def test_a_partition_that_has_stopped_is_not_backed_up() -> None:
    async def body() -> None:
        async with open_node(town(2), MemoryEngine(), check=False) as node:
            await node.replicas[1].stop()
            with pytest.raises(NotAccepted, match="town/1 has stopped"):
                await back_up(node)

    run(body)


def test_a_backup_of_the_first_release_that_had_them_can_be_restored() -> None:
    """Ada had paid 3 of her 10 to Ben, who will pay one back. If this fails, the format needs a new number."""
    file = Path(__file__).parents[2] / "storage" / "format-1.backup"

    async def body() -> None:
        engine = await restored(file.read_bytes(), MemoryEngine())
        async with open_node(town(2), engine, check=False, clock_ns=lambda: 50) as node:
            wait = Wait()
            while [(await node.get(name)).value for name in ("ada", "ben")] != [8, 12]:
                await wait.pause(0)
            assert (await node.call(Fill("ada", 10), request_id=b"1" * 16)).value == "filled"
            assert (await node.get("ada")).value == 8

    run(body)


async def check_a_refused_restore_joins_nobody(
    open_member: Callable[[str], Engine], caplog: pytest.LogCaptureFixture
) -> None:
    """Check on a shared engine that the refused node gives no warning, and gets no hold on the log."""
    service = town(1)
    async with open_node(service, open_member("first"), check=False) as node:
        backup = await back_up(node)
    caplog.clear()
    refused = open_member("refused")
    try:
        with pytest.raises(Rejected, match="already has data"):
            await restored(backup, refused)
    finally:
        await refused.close()
    assert caplog.messages == []
    first = open_member("first")
    try:
        assert not (await first.open(service.name, 0)).others
    finally:
        await first.close()
