"""Totals equal a scan through splits, cascades, expiry, imports, repairs, migrations, restores and kills."""

import asyncio
from contextlib import aclosing, asynccontextmanager, suppress
from copy import deepcopy
from decimal import Decimal
from random import Random

import msgspec
import pytest

from ropewalk import Refuse
from ropewalk.app.database.messages import Call
from ropewalk.app.database.store.schema import TOTALS
from ropewalk.app.database.transactions import range_totals
from ropewalk.app.node.admin.repair_calls import send_built_in
from ropewalk.app.node.split_control.splitter import AppSplitter
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.app.state_machine.execution.import_messages import ImportCycle
from ropewalk.app.state_machine.execution.imports import IMPORT
from ropewalk.app.state_machine.splits.resharder import Resharder
from ropewalk.app.state_machine.state import AppState
from ropewalk.core.partitioning import count_of
from ropewalk.errors import Rejected
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.backups.restore import restore
from ropewalk.runtime.replicas import repartition
from ropewalk.runtime.service.online_split import SplitRequest
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, seeded, virtual_loop
from tests.app.database.totals.sales import CUSTOMERS, DAYS, STATES, Order, sales, summed
from tests.app.state_machine.repairs.store import administer
from tests.app.state_machine.spanning_commands.test_split import at_rest
from tests.runtime.partition.test_leader import seconds_pass
from tests.support.waiting import until

IDS = range(30)
ACTIONS = {"put": 20, "price": 8, "move": 8, "delete": 4, "expire": 3, "lapse": 1, "cascade": 1, "refuse": 1}
ACTIONS["compare"] = 1
INCIDENTS = "split", "cancelled_split", "imported", "repaired", "restored", "migration", "redefinition", "move"


class History:
    """One seed's incidents. Each has a start of its own, which a kill may cut short."""

    def __init__(self, seed):
        self.random, self.engine, self.partitions = Random(seed), MemoryEngine(), 1 + seed % 2
        self.release = {"migrations": 0, "has_totals": True, "is_replicated": False, "version": 1}
        self.is_divided_offline = seed % 4 < 2
        self.compared_rows = 0

    def order(self):
        draw = self.random
        euros = draw.choice(
            [None, Decimal("0.10"), Decimal(draw.randrange(-(10**9), 10**30)).scaleb(-draw.randrange(4))]
        )
        state, day, tags = draw.choice(STATES), draw.choice([None, *DAYS]), draw.sample(range(3), draw.randrange(3))
        return Order(draw.choice(IDS), draw.choice(CUSTOMERS), state, day, euros, draw.randrange(-2, 4), tags)

    async def play(self):
        async with self.running():
            await self.code.change.call([("put", self.order()) for _ in IDS])
            await at_rest(self.node)
        if self.is_divided_offline:
            source, self.engine = self.engine, MemoryEngine()
            service = msgspec.structs.replace(sales().app.service(), partitions=self.partitions)
            self.partitions *= 2
            await repartition.split(service, source, self.engine, partitions=self.partitions, on_part=id)
        for name in self.random.sample(INCIDENTS, len(INCIDENTS)):
            await getattr(self, name)()
        async with self.running():
            await self.code.clear.call()
            await until(lambda: not self.totals())

    @asynccontextmanager
    async def running(self, *, may_die=False):
        self.code, engine, write = sales(**self.release), self.engine, AppState._write
        records_left = self.random.randint(5, 40) if may_die and self.random.random() < 0.7 else -1

        def write_or_die(*arguments):
            """Keep the engine as it is at one record. The node goes on with a copy that is thrown away."""
            nonlocal records_left
            records_left -= 1
            if not records_left:
                self.engine = MemoryEngine()
                self.engine._opened = deepcopy(engine._opened)
            write(*arguments)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(AppState, "_write", write_or_die)
            async with self.code.app.open(engine, clock_ns=virtual_loop().now_ns, **self.options()) as self.node:
                await self.settle()
                yield
                await self.check()

    def options(self):
        return {} if self.engine._opened else {"partitions": self.partitions}

    def totals(self):
        return [key for each in self.node.replicas for key, _ in each.partition.machine.store.items(TOTALS, b"b")]

    async def write(self, commands=3):
        for _ in range(commands):
            actions = self.random.choices([*ACTIONS], [*ACTIONS.values()], k=3)
            with suppress(Refuse):
                await self.code.change.using(deadline_s=60).call([(each, self.order()) for each in actions])

    async def under_load(self, *work):
        await asyncio.gather(*work, self.write(), self.write(), self.code.audit.using(deadline_s=60).call())

    async def check(self):
        self.compared_rows += await self.code.audit.using(deadline_s=60).call()
        for replica in self.node.replicas:
            replica.partition.machine.check()

    async def settle(self):
        await until(lambda: not self.node.replicas[0].partition.machine.topology.is_splitting)
        await self.node.refresh_topology(deadline_s=60)

    async def begin_split(self):
        await until(lambda: not any(each.partition.machine.schema.is_migrating for each in self.node.replicas))
        splitter = AppSplitter(self.code.app.code, self.node)
        await splitter.begin(SplitRequest(count_of(self.node.partitioning) + 1), None)
        return splitter

    # The incidents.

    async def split(self):
        async with self.running(may_die=True), aclosing(self.code.revenue.watch()) as revenues:
            await anext(revenues)
            await self.begin_split()
            await self.under_load(self.settle())
            await seconds_pass(1)
            await self.code.load.call(Order(-1, 0, "a", 1, Decimal(1), 1, []))
            expected = summed(await self.code.all_orders.call(), "euros")
            async with asyncio.timeout(60):
                while await anext(revenues) != expected:
                    pass

    async def cancelled_split(self):
        async with self.running():
            splitter = await self.begin_split()
            await self.write(1)
            with suppress(Rejected):
                await splitter.cancel(None)
            await self.under_load(self.settle())

    async def imported(self):
        rows = [msgspec.Raw(msgspec.json.encode({"order": self.order()})) for _ in range(8)]
        async with self.running():
            call = Call(IMPORT, msgspec.json.encode(ImportCycle("load", "file", rows)))
            await self.under_load(send_built_in(self.node, call, b"import".ljust(16), None, self.node.partitions[0]))

    async def repaired(self):
        def repair(admin):
            changed = admin.apply(admin.plan("Order", [{"id": each, "euros": "7.000"} for each in IDS[::2]]))
            admin.apply(admin.plan("Order", [{"id": each} for each in IDS[::5]], deletes=True))
            admin.call("audit")
            admin.undo(changed.id)

        async with self.running():
            await administer(self.node, self.code, repair)

    async def restored(self):
        async def back_up():
            async with open_backup(self.node) as backup:
                await restore(backup.frames(), engine, on_part=len)

        engine = MemoryEngine()
        async with self.running():
            await self.under_load(back_up())
        self.engine = engine

    async def deploy(self, **changes):
        self.release |= changes | {"version": self.release["version"] + 1}
        async with self.running(may_die=True):
            await self.under_load()
        async with self.running():
            await until(lambda: not any(each.partition.machine.schema.is_migrating for each in self.node.replicas))

    async def migration(self):
        await self.deploy(migrations=1)

    async def redefinition(self):
        for has_totals in False, True:
            await self.deploy(has_totals=has_totals)

    async def move(self):
        for is_replicated in (True, False)[: self.random.randint(1, 2)]:
            await self.deploy(is_replicated=is_replicated)


@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.third_tier) for each in range(1, 12))])
def test_totals_equal_a_scan(seed, monkeypatch):
    monkeypatch.setattr(Resharder, "keys_per_step", 16)
    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 16)
    monkeypatch.setattr(migrations, "INDEX_BUILD_ROWS", 8)
    monkeypatch.setattr(range_totals, "_FIRST_PAGE_GROUPS", 2)
    history = History(seed)
    with seeded(seed):
        run_virtual(history.play())
    assert history.compared_rows > 100
