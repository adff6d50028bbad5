"""Runs orders whose runs have no key: `python -m tests.effects.sharded_orders --seeds 50`, or `--seed 7`.

The journal's shards open at some moment, and the app is split. The node is killed, or loses its disk, and with it
perhaps those two changes. Customers resend their requests after each start, so one order's run may begin in several
partitions of the journal. Each order must be charged once, shipped once, and announced under one key.
"""

import asyncio
from collections import Counter, defaultdict
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from types import SimpleNamespace

from ropewalk import App, Flow, this_step
from ropewalk.app.node.background.run_shards import open_shards
from ropewalk.coordination.jobs.shard_marks import shard_of
from ropewalk.coordination.workflows import client as runs
from ropewalk.coordination.workflows.state import State
from ropewalk.testing.virtual_time import run_virtual, seeded, virtual_loop
from tests.effects.machines import Machine, pause
from tests.effects.provider import Provider
from tests.support.seed_runs import seeds_command
from tests.support.splitting import split

ENDS = "stops", "kills", "kills", "lost disks", "lost disks"


@dataclass
class Order:
    id: str
    run: str = ""
    closings: int = 0


def shop(post, announced):
    app = App("shop")
    orders = app.table(Order)

    async def charge(id: str) -> None:
        await post("/charges", this_step().key, order=id)

    @app.job
    async def ship(id: str) -> None:
        await post("/shipments", this_step().key, order=id)

    @app.job
    async def announce(id: str) -> None:
        announced[id].add(this_step().key)

    @app.command(internal=True)
    def close(id: str) -> None:
        orders[id].closings += 1
        announce.enqueue(id)

    @app.workflow
    async def deliver(flow: Flow, id: str) -> None:
        await flow.do(ship, id)

    @app.workflow
    async def fulfil(flow: Flow, id: str) -> None:
        await flow.do(charge, id)
        if int(id) % 2:
            await flow.wait("approve", timeout_s=10**6)
        await flow.do(deliver, id)
        await flow.do(close, id)

    @app.command
    def place(id: str) -> str:
        orders.put(Order(id, run := fulfil.enqueue(id)))
        return run

    @app.command
    def approve(id: str) -> None:
        fulfil.answer(orders[id].run, "approve", True)

    @app.query
    def load(id: str) -> Order:
        return orders[id]

    return SimpleNamespace(**locals())


class ShardedOrderHistory:
    def __init__(self, seed):
        self.seed, self.random = seed, Random(seed)
        self.provider, self.announced = Provider(self.random, self.note, self.require), defaultdict(set)
        self.provider.take_effect = self.take_effect
        self.effects, self.shards = Counter(), {}
        self.trace, self.violations, self.totals = [], [], Counter()

    def run(self):
        """Return the violations."""
        with seeded(self.seed), TemporaryDirectory() as folder:
            run_virtual(self.play(Path(folder)))
        return self.violations

    def note(self, kind, detail=""):
        self.totals[kind] += 1
        self.trace.append(f"{virtual_loop().time():9.2f} {kind}: {detail}")

    def require(self, holds, violation):
        if not holds:
            self.violations.append(violation)
            self.note("VIOLATION", violation)

    def take_effect(self, path, key, body):
        self.note(path[1:], f"{key} {body}")
        self.effects[path, body["order"]] += 1
        self.require(self.effects[path, body["order"]] == 1, f"The order {body['order']} has {path} twice.")

    async def play(self, folder):
        self.machine = Machine(folder)
        async with self.process():
            await pause(2)
        for end in self.random.sample(ENDS, len(ENDS)):
            async with self.process():
                await self.serve(end)
            if end == "lost disks":
                await self.machine.replace_disk()
        async with self.process():
            await self.finish()

    @asynccontextmanager
    async def process(self):
        async def post(path, key, **body):
            if killed.is_set():
                raise ConnectionError
            await self.provider.post(path, key, **body)

        killed = self.killed = asyncio.Event()
        self.shop = shop(post, self.announced)
        async with self.machine.running(self.shop.app, partitions=2) as self.node:
            for order in [*self.shards]:
                await self.place(order)
            yield

    async def place(self, order=None):
        order = order or str(len(self.shards))
        shard = shard_of(await self.shop.place.using(key=order, deadline_s=60).call(order))
        if self.shards.get(order, shard) != shard:
            self.note("orders in another shard", order)
        self.shards[order] = shard
        self.note("orders in shards" if shard else "orders", order)

    async def approve(self):
        if self.shards:
            self.note("approvals", order := self.random.choice([*self.shards][-4:]))
            await self.shop.approve.using(deadline_s=60).call(order)

    async def grow(self):
        if len(self.node.partitions) < 4 and self.random.random() < 0.4:
            self.note("splits")
            await split(self.node, partitions=len(self.node.partitions) + 1)
        self.note("openings of shards", await open_shards(self.node))

    async def serve(self, end):
        for number in range(9):
            # What follows is lost with the disk.
            self.machine.bucket.is_down |= end == "lost disks" and number == 1
            grows = number == 1 and (end == "lost disks" or self.random.random() < 0.6)
            await (self.grow if grows else self.random.choice([self.place] * 2 + [self.approve]))()
            await pause(self.random.expovariate(self.random.choice([100, 3, 0.7])))
        if end != "stops":
            await pause(self.random.choice([0, 0.1] if end == "kills" else [0, 3, 3]))
            self.killed.set()
            self.machine.kill()
        self.note(end)

    async def finish(self):
        self.provider.fault_rate = 0
        for order in self.shards:
            await self.shop.approve.call(order)
        for _ in range(40):
            await pause(3)
            if not (
                unfinished := [each for each in await runs.workflows(self.node) if each.state != State.COMPLETED]
            ):
                break
            virtual_loop().leap(20)
        await pause(3)
        self.require(not unfinished, f"Runs have not completed: {unfinished}")
        for order in self.shards:
            counts = [self.effects[path, order] for path in ("/charges", "/shipments")]
            counts += len(self.announced[order]), (await self.shop.load.call(order)).closings
            self.require(counts == [1] * 4, f"The order {order} has {counts} charges, shipments, keys and closings.")
        for replica in self.node.cluster.partitions.values():
            replica.partition.machine.check()


if __name__ == "__main__":
    seeds_command(ShardedOrderHistory, __doc__, "Each order was charged, shipped and announced once.")()
