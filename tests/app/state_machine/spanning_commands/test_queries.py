"""Queries see one moment, with partitions in one process, in two workers, and in a cluster."""

import asyncio
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from dataclasses import dataclass, make_dataclass
from datetime import timedelta
from functools import partial
from itertools import count
from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from ropewalk import App
from ropewalk.app import Migration
from ropewalk.app.database.key_placement.placement import Content, owner_of
from ropewalk.app.database.store import read_snapshots
from ropewalk.app.database.store.keys import END, encode_key
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.app.state_machine.spanning_commands.participant import LockParticipant
from ropewalk.app.state_machine.spanning_locks.lock_messages import Commit, decode_mail
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.errors import Bug, Failed, NotAccepted
from ropewalk.host.tasks import background_tasks
from ropewalk.runtime.calls.rpc_server import RpcServer
from ropewalk.runtime.cluster import Placement
from ropewalk.runtime.node.node import open_nodes
from ropewalk.runtime.replicas.replica_set import ReplicaSet
from ropewalk.runtime.replicas.worker import Worker
from ropewalk.storage.local.memory import MemoryEngine, MemoryLog
from ropewalk.storage.local.shared_memory import MemoryRpcTransport, SharedMemory
from ropewalk.storage.ports.read_levels import ANY_STALENESS, STRONG, AtLeast
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.replicas.test_replicas import passed
from tests.support.waiting import until

LAYOUTS = ["process", "workers", "cluster"]
A, B, C, D = IDS = [next(id_ for id_ in count() if owner_of(encode_key(id_), 4) == number) for number in range(4)]
"""An id in each partition."""


@dataclass
class Account:
    id: int
    email: str
    balance: int = 0


@dataclass
class Fee:
    id: int


def bank():
    app = App("bank")
    accounts, fees = app.table(Account, history=timedelta(days=1)), app.table(Fee, replicated=True)
    by_email, by_balance = accounts.unique("email"), accounts.index("balance")
    command, query = app.command(partition_by="home"), app.query(partition_by="home")

    @command
    def register(home: int, ids: list[int], padding: int = 0) -> None:
        for id_ in ids:
            accounts.add(Account(id_, f"{id_}@" + "x" * padding))
        fees.put(Fee(home))

    @command
    def add(home: int, amounts: dict[int, int]) -> None:
        for id_, amount in amounts.items():
            accounts[id_].balance += amount

    @query
    def balances(home: int, ids: list[int]) -> list[int]:
        with suppress(BaseException):
            return [accounts[each].balance for each in ids]
        return []

    @query
    def totals(home: int) -> tuple[int, int, int]:
        return sum(each.balance for each in accounts), sum(each.balance for each in by_balance.find()), len(accounts)

    @query
    def history(home: int, email: str) -> list[int]:
        return [each.row.balance for each in accounts.history(by_email.get(email).id)]

    @query
    def listed(home: int) -> list[list[int]]:
        ranges = accounts.all(), accounts.all().reversed(), by_balance.find().reversed(), by_email.find()
        return [[each.id for each in rows] for rows in ranges]

    return SimpleNamespace(**locals())


@pytest.fixture(autouse=True)
def network(monkeypatch):
    """Appends, reads of logs and requests take random times. Commits don't arrive while it `holds_commits`."""
    random, state, deliver = Random(1), SimpleNamespace(holds_commits=False), ReplicaSet.deliver

    def delayed(function):
        async def run(*arguments, **options):
            await passed(random.choice((0.0002, 0.001, 0.005)))
            result = await function(*arguments, **options)
            await passed(random.choice((0.0002, 0.001)))
            return result

        return run

    async def deliver_unless_held(self, delivery):
        messages = (message for each in delivery.letters for message in decode_mail(each.command))
        if state.holds_commits and any(isinstance(each, Commit) for each in messages):
            raise NotAccepted("The link is cut.")
        return await deliver(self, delivery)

    monkeypatch.setattr(MemoryLog, "append", delayed(MemoryLog.append))
    monkeypatch.setattr(MemoryRpcTransport, "ask", delayed(MemoryRpcTransport.ask))
    monkeypatch.setattr(ReplicaSet, "deliver", deliver_unless_held)
    return state


@asynccontextmanager
async def running(app, layout, engine=None):
    """Run an app on four partitions, and yield all replicas. Calls go to the last process."""
    service = msgspec.structs.replace(app.service(), partitions=4)
    engine, shared, rpc, nodes = engine or MemoryEngine(), SharedMemory(), MemoryRpcTransport(), []
    start = partial(open_nodes, [service], clock_ns=virtual_loop().now_ns, check=False)
    async with AsyncExitStack() as stack:
        if layout == "workers":
            async with start(engine):
                pass
        for number in range(LAYOUTS.index(layout) + 1):
            worker = Worker(number, 2, [service], rpc=rpc, barrier=lambda _: asyncio.sleep(0), homes={})
            if layout == "cluster":
                opening = start(shared.engine(), placement=Placement(replicas=2))
            else:
                opening = start(engine, worker=worker if layout == "workers" else None)
            nodes.append((await stack.enter_async_context(opening))[app.name])
            for replica in nodes[-1].local_replicas if layout == "workers" else ():
                await stack.enter_async_context(RpcServer(replica).reachable(rpc))
        async with asyncio.timeout(600):
            await until(
                lambda: layout != "cluster" or all(0 < len(each.local_replicas) < 4 for each in nodes), every_s=1
            )
            with app.using_backend(EmbeddedBackend(nodes[-1])):
                yield [replica for each in nodes for replica in each.local_replicas]


def everywhere(test):
    @pytest.mark.parametrize("layout", LAYOUTS)
    def run(layout, network):
        async def main():
            b = bank()
            async with running(b.app, layout) as b.replicas:
                b.network = network
                await b.register.call(A, IDS)
                await passed(1)
                await test(b)

        run_virtual(main())

    return run


async def stop(b, partition):
    for replica in sorted(b.replicas, key=lambda each: each.leads):
        if replica.identity.partition == partition:
            await replica.stop()


@everywhere
async def test_scans_and_hot_rows_end_under_steady_transfers_and_see_them_whole(b):
    random, paid = Random(2), []

    async def transfers():
        while True:
            await b.add.call(random.choice(IDS), {random.choice(IDS[1:]): -1, A: 1})
            paid.append(1)

    async def reads(level):
        for home in IDS * 2:
            assert await b.totals.using(level=level).call(home) == (0, 0, 4)
            assert len(paid) <= (await b.balances.call(A, [A]))[0]
            await passed(0.02)

    async with background_tasks(*[transfers() for _ in range(6)]):
        await asyncio.gather(reads(STRONG), reads(STRONG), reads(ANY_STALENESS))
    assert len(paid) > 5


@everywhere
async def test_a_query_keeps_the_order_of_one_callers_unrelated_commands(b):
    async def writes():
        while True:
            for id_ in IDS:
                await b.add.call(id_, {id_: 1})

    async with background_tasks(writes()):
        for home in IDS * 8:
            seen = await b.balances.call(home, IDS)
            assert seen == sorted(seen, reverse=True)
            assert seen[0] - seen[-1] <= 1
            await passed(0.002)
    assert seen[-1] > 1


@everywhere
async def test_an_acknowledged_command_is_seen_before_its_commit_arrives(b):
    b.network.holds_commits = True
    await b.add.call(A, {B: 5, C: -5})
    await b.register.call(D, [100, 101, 102])
    assert await b.balances.call(B, [B]) == [5]
    assert await b.totals.call(D) == (0, 0, 7)
    assert await b.history.call(D, f"{C}@") == [-5, 0]
    assert (await b.listed.call(C))[0] == sorted([*IDS, 100, 101, 102])


def test_a_follower_that_lags_hides_no_remote_write_from_a_token_or_a_strong_query(monkeypatch, network):
    b, read = bank(), MemoryLog.read

    async def late(*arguments, **options):
        await passed(0.1)
        return await read(*arguments, **options)

    async def main():
        async with running(b.app, "cluster") as replicas:
            await b.register.call(A, IDS)
            follower = next(each for each in b.app._backend.node.local_replicas if not each.leads)
            log, number = follower.replica.storage.log, follower.identity.partition
            await passed(1)
            monkeypatch.setattr(log, "read", partial(late, log._common))
            await b.add.call(IDS[number - 1], {IDS[number]: 1})
            home = next(each for each in replicas if each.identity.partition == (number - 1) % 4 and each.leads)
            for level, expected in (ANY_STALENESS, 0), (AtLeast(home.token(home.partition.applied.position)), 1):
                assert await b.balances.using(level=level).call(IDS[number], [IDS[number]]) == [expected]
            await passed(2)
            network.holds_commits = True
            await b.add.call(IDS[number - 1], {IDS[number]: 1})
            neighbor = next(each for each in b.app._backend.node.local_replicas if each is not follower)
            assert await b.balances.call(IDS[neighbor.identity.partition], [IDS[number]]) == [2]

    run_virtual(main())


@everywhere
async def test_a_partition_that_is_down_fails_only_the_queries_that_need_it_or_its_locks(b):
    b.network.holds_commits = True
    await b.add.call(D, {C: 1})
    await stop(b, 3)
    assert await b.balances.call(C, [A, B]) == [0, 0]
    for id_ in C, D:
        with pytest.raises(NotAccepted, match="waiting for partition 3,"):
            await b.balances.using(deadline_s=1).call(A, [id_])


@everywhere
async def test_long_scans_are_in_order_and_their_snapshots_are_released(b):
    await b.register.call(A, more := list(range(100, 500)), 500)
    ids = sorted(IDS + more)
    assert await b.listed.call(B) == [ids, ids[::-1], ids[::-1], sorted(ids, key="{}@".format)]
    assert await b.balances.call(C, ids[::-1]) == [0] * len(ids)
    await passed(1)
    assert not any(each.partition.machine.snapshots.pinned for each in b.replicas)


@everywhere
async def test_an_exception_reaches_the_caller(b):
    for home in IDS:
        with pytest.raises(Failed, match="AttributeError"):
            await b.history.call(home, "nobody@")


@everywhere
async def test_a_live_query_shows_whole_commands_in_order_from_any_partition(b):
    async def transfers():
        for home in IDS * 5:
            await b.add.call(home, {B: 1, C: -1})

    async with aclosing(b.balances.watch(A, [B, C])) as results, background_tasks(transfers()):
        last = -1
        while last < 20:
            received, paid = await anext(results)
            assert last < received == -paid
            last = received
        await passed(1)
        b.network.holds_commits = True
        await b.add.call(D, {B: 1, C: -1})
        async with aclosing(b.balances.watch(A, [B, C])) as joined:
            assert await anext(joined) == [21, -21]


@everywhere
async def test_a_live_query_does_not_wait_for_one_whose_partition_is_down(b):
    async with aclosing(b.balances.watch(A, [D])) as stuck, aclosing(b.balances.watch(A, [B])) as results:
        assert await anext(stuck) == await anext(results) == [0]
        await stop(b, 3)
        for balance in range(1, 5):
            await passed(2)
            await b.add.call(B, {B: 1})
            async with asyncio.timeout(2):
                assert await anext(results) == [balance]


@pytest.mark.parametrize("layout", LAYOUTS[:2])
def test_rows_are_migrated_as_their_own_partition_would(layout, monkeypatch):
    def version(name, *migrations):
        app, row = App("shop", migrations=migrations), make_dataclass("Item", [("id", int), (name, int)])
        items = app.table(row, history=timedelta(days=1))

        @app.command(partition_by="id")
        def put(id: int, value: int) -> None:
            items.put(row(id, value))

        @app.query(partition_by="home")
        def values(home: int) -> list[list[int]]:
            rows = [[items[id_], *[each.row for each in items.history(id_)]] for id_ in IDS]
            return [[getattr(each, name) for each in versions] for versions in rows]

        return app, put, values

    async def main():
        engine, (app, put, _) = MemoryEngine(), version("price")
        async with running(app, "process", engine):
            for value in 1, 2:
                await asyncio.gather(*[put.call(id_, value) for id_ in IDS])
        monkeypatch.setattr(LockParticipant, "has_outdated_locks", property(lambda self: self.placement.own >= 2))
        app, _, values = version("cents", Migration(1, "Item", renamed={"price": "cents"}))
        async with running(app, layout, engine) as replicas:
            await passed(0.2)
            for home in IDS:
                assert await values.call(home) == [[2, 2, 1]] * 4
            assert sum(each.partition.machine.schema.tables["Item"].backfill.migrates for each in replicas) == 2

    run_virtual(main())


def test_the_oldest_snapshot_ends_at_the_limit(monkeypatch):
    monkeypatch.setattr(read_snapshots, "READ_SNAPSHOT_BYTES_MAX", 2_500)
    snapshots = read_snapshots.ReadSnapshots(store := OrderedStore())
    for position in range(4):
        snapshots.pin(position, b"reader")
        snapshots.before_write(position + 1, [b"key"])
        store.put(b"key", b"%d" % (position + 1) * 1_000)
    assert [snapshots.at(position).get(b"key")[:1] for position in (2, 3)] == [b"2", b"3"]
    with pytest.raises(NotAccepted, match="limit of 2500 bytes"):
        snapshots.at(1)


def test_in_a_test_invariants_rows_and_live_queries_cover_all_partitions():
    b = bank()

    @b.app.invariant
    def no_money_is_lost() -> bool:
        return sum(each.balance for each in b.accounts) == 0

    async def main():
        async with asyncio.timeout(60), aclosing(b.balances.watch(A, [B, C])) as results:
            assert await anext(results) == [0, 0]
            await b.add.call(D, {B: 1, C: -1})
            assert await anext(results) == [1, -1]

    with b.app.test(partitions=4) as test:
        b.register.call_sync(A, IDS)
        asyncio.run(main())
        assert ([each.id for each in test.rows(b.accounts)], test.rows(b.fees)) == (sorted(IDS), [Fee(A)])
        with pytest.raises(AssertionError, match="no_money_is_lost"):
            b.add.call_sync(D, {D: 1})


@pytest.mark.parametrize(
    ("name", "content", "claim"), [("Account", Content.UNIQUE, "index agrees"), ("Fee", Content.ROWS, "are equal")]
)
def test_a_test_notices_a_lost_unique_entry_and_a_lost_copy(name, content, claim):
    b = bank()
    with b.app.test(partitions=4) as test:
        b.register.call_sync(A, list(range(40)))
        machine = test._machines[3]
        [space] = [each for each in machine.placement.by_id.values() if (each.name, each.content) == (name, content)]
        machine.store.delete(machine.store.page(space.prefix, space.prefix + END, limit=1)[0][0])
        with pytest.raises(Bug, match=claim):
            b.add.call_sync(A, {})
