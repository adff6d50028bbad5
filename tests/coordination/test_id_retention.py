"""Sagas and transactions keep their ids and outcomes for as long as request ids, after their records are gone."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import msgspec
import pytest

from ropewalk.coordination.sagas.client import compensate, run, saga, sagas, start, wait_saga
from ropewalk.coordination.sagas.messages import GetSaga, Start, StartWith
from ropewalk.coordination.sagas.service import with_sagas
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.transactions.client import transact, transaction, transactions
from ropewalk.coordination.transactions.messages import Ask
from ropewalk.core.codec import encode_value
from ropewalk.core.keyed_state.tombstones import TombstoneStore
from ropewalk.core.lsm import ordered_store
from ropewalk.core.lsm.ordered_store import OrderedStore, StoreSizes
from ropewalk.core.machine import Batch, Received
from ropewalk.errors import Rejected
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.node.node import open_node
from ropewalk.runtime.replicas.repartition import split_together
from ropewalk.runtime.service.retention import keep_request_ids
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine, open_folder
from ropewalk.testing.workloads.transactions import Deposit, Move, bank
from ropewalk.testing.workloads.travel_services import TRIP, Stock, Trip, houses, travel
from tests.coordination.joined import Joined
from tests.runtime.backups.test_backup import restored
from tests.support.waiting import until

HOUR_NS = 3_600 * 10**9
BOOKED, REFUSED = Trip("t1", "F1", "H1"), Trip("t2", "F2", "H1")


@asynccontextmanager
async def at_hour(hour, service, engine, **options):
    """Open a node at a later time. Its first record fires the timers that are due."""
    async with open_node(service, engine, clock_ns=lambda: hour * HOUR_NS, **options) as node:
        yield node


async def two_trips(node):
    await node.call(Stock("F1", 5))
    await node.companions["hotels"].call(Stock("H1", 5))
    return [await run(node, "trip", each, id_=each.id) for each in (BOOKED, REFUSED)]


def received(node, companion, message):
    """Return the outcome of a message from another partition. The node must not go on afterwards."""
    partition = node.companions[companion].replicas[0].partition
    messages = [Received("flights/0", encode_value(message), b"tag")]
    settings, period_ns = partition.machine.settings, partition.replies.retention.period_ns
    batch = Batch(1, partition.time_ns, [], messages, settings=settings, ids_kept_ns=period_ns)
    return partition.machine.apply(batch)


@pytest.mark.parametrize("hours", [24, 48])
def test_a_transaction_runs_once_in_the_period_and_again_after_it(hours):
    async def main():
        engine, options = MemoryEngine(), {"request_ids": keep_request_ids(for_s=hours * 3_600)}
        moves = [Move("m1", "ada", "bob", 4), Move("m2", "ada", "bob", 99)]
        async with at_hour(1, bank(1), engine, **options) as node:
            await node.call(Deposit("ada", 10))
            first = [await transact(node, each) for each in moves]
        for hour in 2, hours:
            async with at_hour(hour, bank(1), engine, **options) as node:
                assert await transactions(node, is_open=False) == []
                assert [await transact(node, each) for each in moves] == first
                assert await transaction(node, "m2") == first[1]
                with pytest.raises(Rejected, match="already used"):
                    await transact(node, Move("m1", "ada", "bob", 5))
                asked = [received(node, "bank-transactions", Ask(id_)).replies[0] for id_ in ("m1", "m2", "m3")]
                assert list(map(msgspec.msgpack.decode, asked)) == ["committed", "aborted", "aborted"]
                assert (await node.get("bob")).value.balance == 4
        async with at_hour(hours + 2, bank(1), engine, **options) as node:
            await transact(node, moves[0])
            assert (await node.get("bob")).value.balance == 8

    asyncio.run(main())


def test_a_saga_runs_once_in_the_period_and_again_after_it():
    async def main():
        engine = MemoryEngine()
        async with at_hour(1, travel(), engine) as node:
            first = await two_trips(node)
        assert [each.state for each in first] == [State.COMPLETED, State.COMPENSATED]
        for hour in 3, 25:
            async with at_hour(hour, travel(), engine) as node:
                assert await sagas(node) == []
                assert [await run(node, "trip", each, id_=each.id) for each in (BOOKED, REFUSED)] == first
                assert await wait_saga(node, "t2") == first[1]
                assert not (await saga(node, "t1")).steps
                for name, trip in ("trip", REFUSED), ("paid_trip", BOOKED):
                    with pytest.raises(Rejected, match="already used"):
                        await start(node, name, trip, id_="t1")
                with pytest.raises(Rejected, match="Only its outcome is remembered"):
                    await compensate(node, "t1", who="ada", why="too late")
                again = StartWith("t2", "trip", msgspec.to_builtins(REFUSED), {"flight": "booked"})
                outcome = received(node, "flights-sagas", again)
                assert msgspec.msgpack.decode(outcome.replies[0])["reason"] == "id_used"
                assert [each.kind for each in outcome.events] == ["compensated"]
        async with at_hour(26, travel(), engine) as node:
            assert (await run(node, "trip", REFUSED, id_="t2")).began_ns == 26 * HOUR_NS

    asyncio.run(main())


def test_a_purge_leaves_the_ids_of_sagas_used_for_their_period_but_not_readable(tmp_path):
    async def main():
        engine, id_ = SqliteEngine(tmp_path), "ada@example.org"
        async with at_hour(1, travel(), engine) as node:
            await two_trips(node)
            await run(node, "trip", Trip("t3", "F1", "H1"), id_=id_)
        for hour in 3, 25:
            async with at_hour(hour, travel(), SqliteEngine(tmp_path)) as node:
                await until(lambda: not len(node.companions["flights-sagas"].replicas[0].partition.machine._state))
                await node.cluster.purge()
                with pytest.raises(Rejected, match="already used"):
                    await start(node, "trip", BOOKED, id_=id_)
                tombstones = node.companions["flights-sagas"].replicas[0].partition.machine._tombstones
                assert id_.encode() not in repr(list(tombstones.store.items())).encode()
        async with at_hour(26, travel(), SqliteEngine(tmp_path)) as node:
            assert (await start(node, "trip", BOOKED, id_=id_)).began_ns == 26 * HOUR_NS

    asyncio.run(main())


def test_a_purge_leaves_the_id_of_a_transaction_used():
    async def main():
        engine, move = MemoryEngine(), Move("m1", "ada", "bob", 4)
        async with at_hour(1, bank(1), engine) as node:
            await node.call(Deposit("ada", 10))
            await transact(node, move)
        async with at_hour(3, bank(1), engine) as node:
            assert await transactions(node, is_open=False) == []
            await node.companions["bank-transactions"].partitions[0].forget_before(3 * HOUR_NS)
            with pytest.raises(Rejected, match="already used"):
                await transact(node, move)
            assert (await node.get("bob")).value.balance == 4

    asyncio.run(main())


def test_stored_tombstones_keep_their_keys_used():
    """The first key's tombstone was purged, and the second's outlasts purges."""
    tombstones = TombstoneStore(OrderedStore())
    tombstones.advance(HOUR_NS, 24 * HOUR_NS)
    tombstones.put(b"c", b"\x03", age_ns=0)
    tombstones.store.put(bytes.fromhex("ffca978112ca1bbdcafac231b39a23dc4d"), HOUR_NS.to_bytes(9) * 2)
    tombstones.store.put(b"b", HOUR_NS.to_bytes(9) + b"\xc1\x02")
    assert [tombstones.get(key) for key in "abc"] == [None, b"\x02", b"\x03"]
    tombstones.purge(2 * HOUR_NS)
    tombstones.advance(2 * HOUR_NS, 24 * HOUR_NS)
    assert [(tombstones.get(key), tombstones.is_purged(key)) for key in "abc"] == [
        (None, True),
        (None, True),
        (None, False),
    ]


def test_a_repeat_is_recognised_after_its_version_was_removed():
    async def main():
        engine = MemoryEngine()
        async with at_hour(1, travel(TRIP), engine) as node:
            first, _ = await two_trips(node)
        async with at_hour(3, travel(msgspec.structs.replace(TRIP, version=2)), engine) as node:
            reordered = dict(reversed(msgspec.to_builtins(BOOKED).items()))
            assert await run(node, "trip", reordered, id_="t1") == first

    asyncio.run(main())


@pytest.mark.parametrize(("keep_ids", "began_hour"), [(None, 3), (True, 1)])
def test_an_explicit_retention_frees_the_id_unless_it_is_to_be_kept(keep_ids, began_hour):
    async def main():
        engine = MemoryEngine()
        service = with_sagas(houses("flights", 1), TRIP, others=[houses("hotels", 1)], kept_s=60, keep_ids=keep_ids)
        async with at_hour(1, service, engine) as node:
            await two_trips(node)
        async with at_hour(3, service, engine) as node:
            assert (await run(node, "trip", REFUSED, id_="t2")).began_ns == began_hour * HOUR_NS

    asyncio.run(main())


def test_records_without_a_retention_leave_no_tombstone():
    joined = Joined(travel())
    joined.call("flights-sagas", Start("t1", "trip", msgspec.to_builtins(BOOKED)))
    joined.settle()
    joined.pass_time(3_600)
    assert joined.read("flights-sagas", GetSaga("t1"))["reason"] == "unknown"


def test_tombstones_are_in_files_and_outlast_a_backup_and_a_split(tmp_path, monkeypatch):
    monkeypatch.setattr(ordered_store, "StoreSizes", partial(StoreSizes, inline_bytes=100))
    moves = [Move(f"m{number}", "ada", "bob", 1) for number in range(12)]

    async def check(node, first):
        assert [await transact(node, each) for each in moves] == first
        assert (await node.get("bob")).value.balance == len(moves)

    async def main():
        async with at_hour(1, bank(1), SqliteEngine(tmp_path / "one")) as node:
            await node.call(Deposit("ada", 100))
            first = [await transact(node, each) for each in moves]
        async with at_hour(2, bank(1), SqliteEngine(tmp_path / "one")) as node:
            await check(node, first)
        assert list(tmp_path.rglob("tombstones-*.sst*"))
        async with at_hour(3, bank(1), SqliteEngine(tmp_path / "one")) as node, open_backup(node) as backup:
            whole = b"".join([piece async for piece in backup.pieces()])
        async with at_hour(4, bank(1), await restored(whole, MemoryEngine())) as node:
            await check(node, first)
        async with at_hour(4, bank(1), SqliteEngine(tmp_path / "one")) as node:
            # A split needs all messages acknowledged.
            await until(
                lambda: not any(each.partition.mailbox.waiting for each in node.cluster.partitions.values()),
                every_s=0,
            )
        together = list(bank(1).together())
        async with open_folder(tmp_path / "one") as one, open_folder(tmp_path / "two") as two:
            await split_together(together, one, two, partitions=2, on_part=lambda _: None, after=bank(2))
        async with at_hour(5, bank(2), SqliteEngine(tmp_path / "two")) as node:
            await check(node, first)
            machines = [each.partition.machine for each in node.companions["bank-transactions"].replicas]
            counts = [len(list(each._tombstones.store.items())) for each in machines]
            assert sum(counts) == len(moves) > max(counts)

    asyncio.run(main())
