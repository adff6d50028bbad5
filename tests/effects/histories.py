"""A seed's orders in the app of the book's "Charge a card once", checked against the books of a provider.

A real node with an archive runs in virtual time. Customers place, approve, cancel and repeat orders, while requests
time out, steps have bugs, versions are deployed and rolled back, and the node is killed or loses its disk.

At no time may an order be paid twice, or be shipped and unpaid. One that is lost with the disk has had no effect.
When all is quiet, each is paid once and shipped, or fully refunded, or visibly stuck. Then an operator ends the stuck
runs, and some orders are placed once more, and must ship.

Even seeds run the book's code as it is. In odd ones steps have fewer tries, and some are jobs.
A call inside a step may also be refused after its effect, and a run that is listed as retrying counts as visibly
stuck. In three of seven seeds, runs continue as new.
"""

import asyncio
import re
import sys
from collections import Counter
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from types import ModuleType, SimpleNamespace

from ropewalk import Refuse
from ropewalk.coordination.jobs.client import read, submit
from ropewalk.coordination.jobs.messages import JobPage, ListJobs, ListQueues, QueueView, RetryJobs
from ropewalk.coordination.workflows import client as runs
from ropewalk.coordination.workflows.messages import run_of_job
from ropewalk.coordination.workflows.state import State
from ropewalk.errors import Rejected
from ropewalk.testing.virtual_time import run_virtual, seeded, virtual_loop
from tests.effects.continuations import continuation_edits, repeated_reminders
from tests.effects.machines import Machine, pause
from tests.effects.provider import Provider

CHAPTER = Path(__file__).parents[2] / "docs/book/workflows.md"
ENDS, CALLS = ("stops", "kills", "kills", "lost disks", "lost disks"), 12
UNDER_WAY = State.RUNNING, State.COMPENSATING
LARGE_VALUES = (
    ("    is_closed: bool = False\n", '    is_closed: bool = False\n    note: str = ""\n'),
    ("Order(id, cents)", "Order(id, cents, note=id.ljust(200_000))"),
    ("charge, id, order.cents", "charge, id, order.cents, order.note"),
    ("cents: int) -> str:\n", "cents: int, note: str) -> str:\n    assert note == id.ljust(200_000)\n"),
    ("refund(id: str, cents: int", "refund(id: str, cents: int, note: str"),
    ('"approve", True', '"approve", "y" * 600_000'),
)
"""In every fifth seed, a step's result, the arguments of a step and its undo, and an answer are large."""

NESTED_REFUSALS = (
    ("import asyncio\n", "import asyncio\nimport contextlib\n"),
    (
        "@app.command\ndef place(",
        """@app.command(internal=True)
def sabotage(id: str) -> None:
    close(id)
    fulfil.cancel(id)
    fulfil.using(key=f"ghost {id}").enqueue(id)
    fulfil.answer(id, "approve", False)
    raise Refuse("nested")


@app.command
def place(""",
    ),
    (
        "\n    fulfil.using(key=id).enqueue(",
        "\n    with contextlib.suppress(Refuse):\n        sabotage(id)\n    fulfil.using(key=id).enqueue(",
    ),
)
"""In half of the seeds, placing an order first calls a command that would spoil it, and catches its refusal."""


def sources(edits):
    """Return the book's two versions of its app."""
    first, diff = re.findall(
        r"^```(?:python|diff) shop\.py\n(.*?)^```", CHAPTER.read_text(), re.DOTALL | re.MULTILINE
    )
    old, new = ("\n".join(line[1:] for line in diff.splitlines() if line[0] != other) for other in "+-")
    assert old in first
    versions = {1: first, 2: first.replace(old, new)}
    for old, new in [("import provider\n", ""), *edits]:
        assert old in versions[2], old
        versions = {number: each.replace(old, new) for number, each in versions.items()}
    return versions


class OrderHistory:
    def __init__(self, seed, edits=()):
        self.seed, self.random, self.partitions = seed, Random(seed), (1, 1, 3)[seed % 3]
        if seed % 7 in (2, 5, 6):
            edits = [*edits, *continuation_edits(self.random)]
        if seed % 2:
            jobs = [each for each in ("charge", "refund", "ship", "recall") if self.random.random() < 0.5]
            edits = [*edits, *((f", undo={each}", f", tries=2, undo={each}") for each in ("refund", "recall"))]
            tries = None if seed % 4 == 3 else 2
            edits += [(f"async def {each}(", f"@app.job(tries={tries})\nasync def {each}(") for each in jobs]
        if seed % 5 == 4:
            edits = [*edits, *LARGE_VALUES]
        if seed % 4 in (1, 2):
            edits = [*edits, *NESTED_REFUSALS]
        self.sources, self.provider = sources(edits), Provider(self.random, self.note, self.require)
        self.orders, self.placed, self.version = [], 0, 1
        self.trace, self.violations, self.totals = [str(edits)], [], Counter()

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

    async def play(self, folder):
        self.machine = Machine(folder)
        versions = [1, *self.random.choices([1, 2], k=len(ENDS) - 1)]
        for version, end in zip(versions, self.random.sample(ENDS, len(ENDS)), strict=True):
            async with self.process(version):
                await self.serve(end)
            if end == "lost disks":
                await self.machine.replace_disk()
            # Approvals time out in an hour, and ended runs are forgotten in a day.
            virtual_loop().leap(self.random.choice([0, 0, 1, 1, 20, 4_000, 90_000]))
            if self.violations:
                return
        async with self.process(2):
            await self.finish()

    @asynccontextmanager
    async def process(self, version):
        async def post(path, key, **body):
            if killed.is_set():
                raise ConnectionError
            reply = await self.provider.post(path, key, **body)
            if self.random.random() < self.provider.fault_rate / 3:
                self.note("escaped refusals", f"{path} {key}")
                await self.shop.load.call("an unknown order")
            return reply

        self.note(("restarts", "deploys", "rollbacks")[version - self.version], version)
        killed = self.killed = asyncio.Event()
        self.shop = sys.modules["simulated_shop"] = ModuleType("simulated_shop")
        self.version, self.shop.provider = version, SimpleNamespace(**self.outside_services(post))
        exec(self.sources[version], vars(self.shop))
        async with self.machine.running(self.shop.app, partitions=self.partitions) as self.node:
            await self.find_lost_orders()
            yield

    def outside_services(self, post):
        return {"post": post}

    async def find_lost_orders(self):
        for order in list(self.orders):
            try:
                await self.shop.load.call(order)
            except Refuse:
                self.note("lost orders", order)
                self.require(order not in self.provider.orders.values(), f"The lost order {order} has had an effect.")
                self.orders.remove(order)

    # Under faults.

    async def serve(self, end):
        def kill():
            if not self.killed.is_set():
                self.killed.set()
                self.machine.kill()
                self.note(end)

        random, bucket, timers = self.random, self.machine.bucket, []
        self.provider.broken = random.choice(["", "", "", "/charges", "/shipments", "/refunds"])
        for number in range(CALLS):
            if number == CALLS - 4 and end != "stops":
                delay_s = random.choice([0, random.uniform(0, 0.4)])
                self.provider.after_effect = lambda s=delay_s: timers.append(virtual_loop().call_later(s, kill))
            if random.random() < (0.3 if bucket.is_down else 0.04) and self.node.cluster.archive.restorable:
                bucket.is_down = not bucket.is_down
                self.note("archive outages" if bucket.is_down else "archive recoveries")
            await random.choice([self.place] * 3 + [self.approve] * 3 + [self.cancel] * 2 + [self.operate])()
            await pause(random.expovariate(random.choice([100, 3, 0.4])))
            if self.killed.is_set():
                break
        self.provider.after_effect, bucket.is_down = lambda: None, False
        for each in timers:
            each.cancel()
        self.note(end) if end == "stops" else kill()

    def recent_order(self):
        return str(max(0, self.placed - int(self.random.expovariate(0.5))))

    async def place(self):
        is_new = self.random.random() < 0.45
        self.placed += is_new
        order = str(self.placed) if is_new else self.recent_order()
        self.note("reused keys" if order in self.orders else "orders", order)
        if order not in self.orders:
            self.orders.append(order)
        await self.shop.place.call(order, 500)

    async def approve(self):
        self.note("approvals", order := self.recent_order())
        await self.shop.approve.call(order)

    async def cancel(self):
        self.note("cancellations", order := self.recent_order())
        await self.shop.cancel.call(order)

    async def retrying(self):
        """Return the runs that are listed as retrying, each with the job that is, or else None."""
        jobs = (await read(self.node, ListJobs(retrying=True, hidden=("workflow/",)), JobPage)).items
        listed = await runs.workflows(self.node, retrying=True)
        return {run_of_job(job.id): job.id for job in jobs} | {run.id: None for run in listed}

    async def operate(self):
        for run, job in (await self.retrying()).items():
            self.note("ended pauses", job or run)
            with suppress(Rejected):
                await (submit(self.node, RetryJobs([job])) if job else runs.retry(self.node, run, who="an operator"))
        for run in await runs.workflows(self.node, state=State.STUCK):
            action = self.random.choice([runs.retry, runs.cancel])
            self.note(f"stuck runs to {action.__name__}", f"{run.id}: {run.stuck}")
            # A run that is being undone can only be retried. Others are no longer stuck by then, and refuse that.
            for each in dict.fromkeys([action, runs.retry]):
                with suppress(Rejected):
                    await each(self.node, run.id, who="an operator")

    # When all is quiet.

    async def finish(self):
        self.provider.fault_rate = 0
        stuck = await self.check_orders()
        self.provider.broken = ""
        if stuck:
            await self.operate()
            stuck = await self.check_orders()
        self.require(not stuck, f"{stuck} stay stuck.")
        repeated = self.random.sample(self.orders, min(4, len(self.orders)))
        for order in repeated:
            await self.shop.place.call(order, 500)
        await pause(1)
        for order in repeated:
            await self.shop.approve.call(order)
        await self.check_orders(must_ship=repeated)
        self.require(not (twice := repeated_reminders(self.provider)), f"Two reminders follow each of {twice}.")
        for replica in self.node.cluster.partitions.values():
            replica.partition.machine.check()

    async def check_orders(self, *, must_ship=()):
        """Let all runs end, compare the orders with the provider's books, and return the stuck ones."""
        failing = set()
        for turn in range(60):
            await pause(2)
            if not await self.running_jobs():
                # A leap of over a minute also stalls the archive.
                virtual_loop().leap(4_000 if turn % 8 == 3 else 50)
                await pause(0.5)
                under_way = {each.id for each in await runs.workflows(self.node) if each.state in UNDER_WAY}
                failing = set(await self.retrying()) if self.provider.broken and turn > 8 else set()
                if under_way <= failing:
                    break
        states = {each.id.removeprefix("fulfil:"): each.state for each in await runs.workflows(self.node)}
        stuck = [order for order, state in states.items() if state is State.STUCK and not must_ship]
        stuck += [each.removeprefix("fulfil:") for each in sorted(failing)]
        for order in sorted({*self.orders, *self.provider.orders.values()}):
            state, books = states.get(order), self.provider.counts(order)
            is_closed = order in self.orders and (await self.shop.load.call(order)).is_closed
            self.note(
                f"checks of {'stuck' if order in stuck else 'shipped' if is_closed else 'unpaid'} orders", order
            )
            is_right = (
                state not in UNDER_WAY and books == (is_closed, is_closed) and (is_closed or order not in must_ship)
            )
            problem = (
                f"The order {order} ends {state}, {is_closed=}, with {books[0]} charges and {books[1]} shipments."
            )
            self.require(is_right or order in stuck, problem)
        return stuck

    async def running_jobs(self):
        return sum(each.running + each.waiting for each in await read(self.node, ListQueues(), list[QueueView]))
