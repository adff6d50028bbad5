"""A simulation of workflows on three nodes of the real runtime, each with its worker.

    clients: start, answer, pause, cancel ──► any node ──► journals (two partitions) ◄──► the job queue ──► workers

Nodes are killed, frozen and cut off. Each run does random steps, jobs, sleeps, waits and children, some in parallel.
A wait has no timeout within the simulation, so a lost wake-up strands its run. Each attempt of a step returns another
value, so a second result would be seen.

Promise:    every acknowledged run ends, and none is stuck; a step has one result, which is the one that every replay
            gets; a cancelled run undoes its steps; children end with their parent.
Not given:  workers in other processes, which `ropewalk.testing.workloads.jobs` simulates.
Checked by: tests/testing/canaries/test_workflows.py
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random
from typing import Any, Final, TypeVar

import msgspec

from ropewalk.coordination.jobs.messages import Enqueue, LeasedJob, QueueSettings
from ropewalk.coordination.jobs.service import with_jobs
from ropewalk.coordination.jobs.worker import JobKind, WorkerContext
from ropewalk.coordination.workflows import client
from ropewalk.coordination.workflows.flow import Call, Child, Flow, this_step
from ropewalk.coordination.workflows.messages import Listed, View
from ropewalk.coordination.workflows.service import with_workflows
from ropewalk.coordination.workflows.state import State, What
from ropewalk.core.keyed import Applied
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, invariant
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.service import Service
from ropewalk.testing.cluster.simulated_nodes import SimulatedCluster, seeded_urandom
from ropewalk.testing.simulation.harness import Activity
from ropewalk.testing.verdict import Passed, Violation

T = TypeVar("T")

_RUNS: Final = 6
_NEVER_S: Final = 30 * 86_400
_SETTLE_S: Final = 300
_STRANDED_S: Final = 40
"""How long no run may change before the check begins: over two leases, with the pauses between their tries."""

_ENDED: Final = (State.COMPLETED, State.COMPENSATED)
_RESULTS: Final = (What.DONE, What.REFUSED, What.GAVE_UP)
_STOPS: Final = (What.CANCELLED, What.COMPENSATING, What.COMPLETED)
_SHIPPING: Final = QueueSettings("ship", tries=3, at_once=2)


def run_workflows(seed: int) -> Passed | Violation:
    """Run and check one simulation of workflows."""
    with seeded_urandom(Random(seed)):
        return _Workflows(seed).run()


class _Unused(msgspec.Struct, frozen=True, tag=True):
    """The command of the service that the workflows belong to. Nobody sends it."""

    key: str


class _Target:
    """A job or a child as the target of `Flow.do`."""

    def __init__(self, name: str, target: Enqueue | Child) -> None:
        self._call = Call(name, b"", target, msgspec.json.decode)

    def as_call(self, *_: object) -> Call[object]:
        """Return the call."""
        return self._call


class _Workflows(SimulatedCluster):
    faults = 4

    def __init__(self, seed: int) -> None:
        shop = Service.keyed("shop", commands=_Unused, value=int, apply=lambda *_: Applied(None))
        shop = with_jobs(shop, JobKind(_SHIPPING, self._ship))
        shop = with_workflows(shop, self.order, self.doomed, self.abandoned, partitions=2)
        super().__init__(shop, seed, nodes=3, kinds=("kill", "stop", "cut"))
        self._attempts = count(1)
        self._started: list[str] = []
        self._received: dict[tuple[str, str], set[object]] = {}
        self._undone: set[str] = set()
        self._views: dict[str, View] = {}

    # The workflows and their steps.

    async def order(self, flow: Flow, plan: tuple[int, int]) -> int:
        """Do random steps. `plan` has their seed, and how many generations of children may follow."""
        random, keys = Random(plan[0]), map(str, count())

        async def do(name: str, target: Any, **options: Any) -> None:
            key = next(keys)
            result = await flow.do(target, key=key, **options)
            self._received.setdefault((flow.id, f"{name}/{key}"), set()).add(result)

        async def part(kind: int) -> None:
            match kind:
                case 0 | 1:
                    await do("charge", self.charge, undo=self.refund if kind else None, tries=3)
                case 2:
                    await do("ship", _Target("ship", Enqueue("ship", _SHIPPING.name, b"{}")))
                case 3 if plan[1]:
                    await do("order", _Target("order", Child("order", [random.randrange(10**6), plan[1] - 1])))
                case _:
                    await flow.sleep(random.choice((0.001, 0.3, 3.0)), key=next(keys))

        for stage in range(3):
            async with asyncio.TaskGroup() as group:
                for _ in range(random.randint(1, 2)):
                    group.create_task(part(random.randrange(5)))
            if stage == 0 and flow.id.startswith("order-") and plan[1]:
                await flow.wait("approve", timeout_s=_NEVER_S)
        return plan[0]

    async def doomed(self, flow: Flow, generations: int) -> None:
        """Wait for a descendant that ends only if it is cancelled."""
        await flow.do(self.charge, undo=self.refund)
        child = Child("doomed", generations - 1) if generations else Child("abandoned", 0)
        target: Any = _Target("child", child)
        await flow.do(target)

    async def abandoned(self, flow: Flow, _: int) -> None:
        """Wait for an answer that nobody gives."""
        await flow.wait("nothing", timeout_s=_NEVER_S)

    async def charge(self) -> int:
        """Take some time, and perhaps fail. Return a number that no other attempt returns."""
        return await self._attempt(this_step().key)

    async def refund(self) -> None:
        """Undo a charge."""
        self._undone.add(this_step().undoes or "")

    async def _ship(self, _: WorkerContext, job: LeasedJob) -> bytes:
        return b"%d" % await self._attempt(job.id)

    async def _attempt(self, key: str) -> int:
        number = next(self._attempts)
        self.note(f"attempt {number} is one of {key}")
        await asyncio.sleep(self.random.choice((0.0, 0.05, 1.0)))
        if self.strikes(0.03):
            raise Rejected("The provider refuses it.")
        if self.strikes(0.15):
            raise OSError("The provider is down.")
        return number

    # The clients, the faults and the checks.

    def clients(self) -> Iterable[Activity]:
        return map(self._client, range(_RUNS))

    async def _client(self, number: int) -> None:
        name = "order" if number % 3 else "doomed"
        id_, input_ = f"{name}-{number}", [self.random.randrange(10**6), 1] if number % 3 else number % 2
        await asyncio.sleep(self.random.uniform(0, 4))
        await self._ask(lambda node: client.start(node, name, input_, id_=id_))
        self.note(f"{id_} has started")
        self.counts["acknowledged"] += 1
        self._started.append(id_)
        acts: list[Callable[[Node], Awaitable[object]]] = []
        if self.random.random() < 0.3:
            acts += [
                lambda node: client.pause(node, id_, who="ada"),
                lambda node: client.resume(node, id_, who="ada"),
            ]
        if name == "doomed" or self.random.random() < 0.2:
            acts.append(lambda node: client.cancel(node, id_, who="ada"))
        else:
            acts.append(lambda node: client.answer(node, id_, "approve", True))
        for act in acts:
            await asyncio.sleep(self.random.random() * self.random.choice((1, 8)))
            # The run may have ended, or this is the repeat of a request that took effect.
            with suppress(Rejected):
                await self._ask(act)

    async def _ask(self, request: Callable[[Node], Awaitable[T]]) -> T:
        """Send a request to random nodes until one gives a certain answer."""
        while True:
            if (node := self.random.choice(self.hosts).node) is not None:
                try:
                    return await request(node)
                except NotAccepted, OutcomeUnknown:
                    self.counts["unknown"] += 1
            await asyncio.sleep(0.2)

    async def inject_fault(self) -> None:
        await asyncio.sleep(self.random.uniform(0, 3))
        await self.harm(lambda kind, *_: self.counts.update(crashes=kind == "kill", cut_off=kind == "cut"))

    async def settle(self) -> None:
        began_s = changed_s = self.now_s()
        runs: list[Listed] = []
        while self.now_s() < min(began_s + _SETTLE_S, changed_s + _STRANDED_S):
            await asyncio.sleep(1)
            before, runs = runs, await self._ask(partial(client.workflows, limit=1_000))
            if runs != before:
                changed_s = self.now_s()
            elif all(each.state in (*_ENDED, State.STUCK) for each in runs):
                break
        for run in runs:
            self._views[run.id] = await self._ask(partial(client.workflow, id_=run.id))
        for host in self.hosts:
            self.kill(host)

    async def check(self) -> None:
        for id_ in self._started:
            invariant(id_ in self._views, "an acknowledged run is not lost", run=id_)
        for id_, view in self._views.items():
            parent = self._views[view.parent].journal if view.parent else ()
            is_orphan = any(each.what in _STOPS for each in parent)
            has_ended = view.summary.state in _ENDED
            invariant(has_ended or not is_orphan, "children end with their parent", run=id_, parent=view.parent)
        for id_, view in self._views.items():
            invariant(not view.summary.stuck, "no run gets stuck", run=id_, why=view.summary.stuck)
            last = view.journal[-1]
            invariant(view.summary.state in _ENDED, "every run ends", run=id_, last=f"{last.what} {last.step}")
            self._check_journal(id_, view)

    def _check_journal(self, id_: str, view: View) -> None:
        steps = {what: {each.step for each in view.journal if each.what is what} for what in What}
        results = Counter(each.step for each in view.journal if each.what in _RESULTS)
        invariant(max(results.values(), default=1) == 1, "a step's result is recorded once", run=id_)
        recorded = {each.step: each.value for each in view.journal if each.what is What.DONE}
        for (run, step), received in self._received.items():
            is_recorded = run != id_ or received == {recorded.get(step)}
            invariant(is_recorded, "every replay gets a step's recorded result", run=id_, step=step)
        due = steps[What.BEGUN] - steps[What.REFUSED] if view.summary.state is State.COMPENSATED else set()
        is_undone = steps[What.UNDONE] == due and all(f"{id_}/{step}" in self._undone for step in due)
        invariant(is_undone, "a compensated run has undone its steps, and no other has", run=id_)
        for entry in view.journal:
            if entry.what is What.CHILD_STARTED:
                invariant(entry.who in self._views, "a child is not lost", run=id_, child=entry.who)
