"""Worlds by seed: random functions on a node that dies, with a log behind a bad network. Each journal is kept to.

What branches do is drawn from one source, which they share. So a function that got its results in another order than
before would ask for other steps, and its run would be stuck.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from random import Random
from typing import Any

import pytest

from ropewalk import Flow, this_step, with_workflows
from ropewalk.coordination.workflows import activation
from ropewalk.coordination.workflows.client import (
    answer,
    cancel,
    pause,
    resume,
    retry,
    start,
    wait_workflow,
    workflow,
)
from ropewalk.coordination.workflows.state import Entry, State, What
from ropewalk.core.event_feed import Feed
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.tasks import open_tasks
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.storage.indexes import event_history
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.ports.engine import Storage
from ropewalk.testing.simulation.faults import FaultyLog, Odds
from ropewalk.testing.virtual_time import VirtualLoop, run_virtual
from tests.coordination.workflows.moments import SHOP, Outside, copy_of, passed

ODDS = Odds(refused=0.05, lost=0.05, untold=0.05, repeated=0.05, late=0.05, delay_max_s=0.02, slow=0.02)
RUNS = 3
LIVES_MAX = 6


class World(Outside):
    """What is outside of the node, and what was found to be wrong."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.random = Random(seed)
        self.inputs = [self.random.randrange(10**6) for _ in range(RUNS)]
        self.broken: list[str] = []

    async def work(self, number: int, fate: float) -> int:
        """A step: whether it is refused is certain, whether it fails is not."""
        step = this_step()
        id_, _, name = step.key.partition("/")
        journal = (await workflow(step.node, id_)).journal
        if any(each.step == name and each.what in (What.DONE, What.REFUSED, What.GAVE_UP) for each in journal):
            self.broken.append(f"{step.key} is done again")
        self.call("do")
        await passed(self.random.random())
        if fate < 0.1:
            raise Rejected("it is refused")
        if self.random.random() < 0.2:
            raise ConnectionError("nobody knows")
        return number

    async def undo(self, *_: object) -> None:
        self.call("undo")
        await passed(self.random.random())


class Faulty(MemoryEngine):
    """An engine whose logs are behind a bad network."""

    def __init__(self, stored: MemoryEngine, random: Random, spawn: Callable[..., object]) -> None:
        super().__init__()
        self._opened = stored._opened
        self._random = random
        self._spawn = spawn

    async def open(self, service: str, partition: int) -> Storage:
        storage = await super().open(service, partition)
        return storage._replace(log=FaultyLog(storage.log, self._random, ODDS, spawn=self._spawn))


def wandering(world: World) -> Callable[..., Awaitable[Any]]:
    """A function that does random things, which depend on its input and on the order of its results."""

    async def wander(flow: Flow, seed: int) -> int:
        random = Random(seed)
        numbers = iter(range(10_000))

        async def do() -> int:
            number = next(numbers)
            undo = world.undo if random.random() < 0.7 else None
            return await flow.do(world.work, number, random.random(), key=str(number), undo=undo)

        async def part(depth: int) -> int:
            match random.randrange(7 if depth else 3):
                case 0 | 1:
                    return await do()
                case 2:
                    await flow.sleep(random.random(), key=str(next(numbers)))
                    return 1
                case 3:
                    return int(await flow.wait(f"w{next(numbers)}", timeout_s=random.random()) or 0)
                case 4:
                    return sum([await part(depth - 1) for _ in range(random.randint(1, 3))])
                case 5:
                    async with asyncio.TaskGroup() as group:
                        parts = [group.create_task(part(depth - 1)) for _ in range(random.randint(1, 4))]
                    return sum([each.result() for each in parts])
                case _:
                    try:
                        return sum(await asyncio.gather(*[part(depth - 1) for _ in range(random.randint(1, 3))]))
                    except Rejected:
                        return await do()

        return sum([await part(3) for _ in range(3)])

    return wander


async def live(world: World, stored: MemoryEngine, *, is_last: bool) -> MemoryEngine:
    """Start a node with what is stored, and return what is stored when it dies."""
    async with open_tasks() as late, AsyncExitStack() as stack:
        node = await opened(world, Faulty(stored, world.random, late.create_task), stack)
        async with open_tasks() as tasks:
            working = tasks.create_task(work(world, node))
            await passed(world.random.random() * 6)
            working.cancel()
        if is_last:
            await end(world, node)
        calls, dead = [*world.calls], copy_of(stored)
    # What the node did while it was closed has never been.
    world.calls[:] = calls
    return dead


async def opened(world: World, engine: MemoryEngine, stack: AsyncExitStack) -> Node:
    """Start the node, as often as the disk is too full for that."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    service = with_workflows(SHOP, wandering(world))
    while True:
        with suppress(NotAccepted):
            node = open_node(service, engine, clock_ns=loop.now_ns, check=False)
            return await stack.enter_async_context(node)


async def begin(world: World, node: Node) -> None:
    for number, seed in enumerate(world.inputs):
        await told(partial(start, node, "wander", seed, id_=f"r{number}"))


async def work(world: World, node: Node) -> None:
    """Start the runs, and disturb them."""
    await begin(world, node)
    while True:
        await passed(world.random.random())
        act = world.random.choice((pause, resume, resume, cancel, retry))
        id_ = f"r{world.random.randrange(RUNS)}"
        if act is not cancel or world.random.random() < 0.1:
            await told(partial(act, node, id_, who="ada"))
        await told(partial(answer, node, id_, f"w{world.random.randrange(20)}", 1))


async def told(ask: Callable[[], Awaitable[object]]) -> None:
    """Ask until the answer is certain. A refusal is one."""
    while True:
        with suppress(NotAccepted, OutcomeUnknown):
            with suppress(Rejected):
                await ask()
            return


async def end(world: World, node: Node) -> None:
    """Wait until all runs have ended, and look at what they have left."""
    await begin(world, node)
    for number in range(RUNS):
        id_ = f"r{number}"
        await told(partial(resume, node, id_, who="ada"))
        summary = await wait_workflow(node, id_, deadline_s=3_600)
        if summary.stuck:
            world.broken.append(f"{id_} is stuck: {summary.stuck}")
        journal = (await workflow(node, id_)).journal
        said = {what: {each.step for each in journal if each.what is what} for what in What}
        due = said[What.BEGUN] - said[What.REFUSED] if summary.state is State.COMPENSATED else set()
        if said[What.UNDONE] != due:
            world.broken.append(f"{id_} is {summary.state}, and has undone {said[What.UNDONE]} instead of {due}")
        if missing := [step for step in due if not world.count(f"undo {id_}/undo:{step}")]:
            world.broken.append(f"{id_} says that {missing} are undone, and they are not")


def run(seed: int, monkeypatch: pytest.MonkeyPatch) -> World:
    """Run the world of a seed through all lives of its node. Some of them forget events before they are read."""
    world = World(seed)
    monkeypatch.setattr(event_history, "Feed", partial(Feed, count_max=world.random.choice([2, 10, 1_000])))

    async def main() -> None:
        stored = MemoryEngine()
        lives = world.random.randint(1, LIVES_MAX)
        for number in range(lives):
            stored = await live(world, stored, is_last=number == lives - 1)

    run_virtual(main(), shuffle=Random(seed))
    return world


@pytest.mark.parametrize("seed", range(20))
def test_each_world_keeps_to_its_journals(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    assert run(seed, monkeypatch).broken == []


def test_steps_that_begin_before_the_journal_is_read_are_found_out(monkeypatch: pytest.MonkeyPatch) -> None:
    take = activation._Run.take

    def take_and_begin(self: activation._Run, entry: Entry) -> None:
        take(self, entry)
        self._go_on()

    monkeypatch.setattr(activation._Run, "take", take_and_begin)
    assert any("is done again" in what for seed in range(20) for what in run(seed, monkeypatch).broken)
