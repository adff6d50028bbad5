"""Crashes without kills: what was stored and what was done outside, kept for each moment at which a node may die.

A run goes on to its end on an engine that copies everything before and after each record. Then the program is started
again from each copy, as if it had died there.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from copy import deepcopy
from typing import Any, NamedTuple

import msgspec

from ropewalk import Applied, Entry, Service, this_step, with_workflows
from ropewalk.coordination.workflows.client import workflow
from ropewalk.coordination.workflows.state import What
from ropewalk.core.chain import Position
from ropewalk.errors import Rejected
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.log import Log, LogRecord
from ropewalk.testing.virtual_time import VirtualLoop, run_virtual
from tests.support.waiting import Wait

DAY_S = 86_400


class Count(msgspec.Struct, frozen=True, tag=True):
    name: str


def count(counts: Any, entry: Entry[Count]) -> Applied[int]:
    new = counts.get(entry.command.name, 0) + 1
    return Applied(new, {entry.command.name: new})


SHOP = Service.keyed("shop", commands=Count, value=int, reply=int, apply=count, key=lambda about: about.name)


class Outside:
    """A provider: every call that it got, in order, as WHAT KEY."""

    def __init__(self) -> None:
        self.calls: list[str] = []

    def call(self, what: str) -> None:
        self.calls.append(f"{what} {this_step().key}")

    def count(self, call: str) -> int:
        return self.calls.count(call)

    @property
    def counts(self) -> Counter[str]:
        return Counter(self.calls)


async def noted(node: Node, id_: str, what: What, step: str = "") -> None:
    """The journal of a run says this."""
    wait = Wait()
    while not any((each.what, each.step) == (what, step) for each in (await workflow(node, id_)).journal):
        await wait.pause(0.01)


async def day_over(node: Node, id_: str) -> None:
    """The run has slept for a day, in a moment."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    await noted(node, id_, What.SLEEPING, "sleep")
    if not any(each.what is What.SLEPT for each in (await workflow(node, id_)).journal):
        loop.leap(DAY_S)


async def passed(seconds: float) -> None:
    """So much time passes."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await asyncio.Event().wait()


class Moment(NamedTuple):
    """What is there if the node dies at some time."""

    at: str
    engine: MemoryEngine
    calls: list[str]
    now_s: float


def copy_of(engine: MemoryEngine) -> MemoryEngine:
    """An engine with what is stored now."""
    copy = MemoryEngine()
    copy._opened = deepcopy(engine._opened)
    return copy


class Copying(MemoryEngine):
    """Copies itself, and what was done outside, before and after each record of a service."""

    def __init__(self, service: str, outside: Outside) -> None:
        super().__init__()
        self.moments: list[Moment] = []
        self._service = service
        self._outside = outside

    def copy(self, at: str) -> None:
        now_s = asyncio.get_running_loop().time()
        self.moments.append(Moment(at, copy_of(self), [*self._outside.calls], now_s))

    async def open(self, service: str, partition: int) -> Storage:
        storage = await super().open(service, partition)
        return storage._replace(log=_Copied(storage.log, self)) if service == self._service else storage


class _Copied:
    def __init__(self, log: Log, engine: Copying) -> None:
        self._log = log
        self._engine = engine

    async def append(self, payload: bytes) -> Position:
        number = await self._log.last() + 1
        self._engine.copy(f"before record {number}")
        position = await self._log.append(payload)
        self._engine.copy(f"after record {number}")
        return position

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        return await self._log.read(after=after, limit=limit)

    async def last(self) -> Position:
        return await self._log.last()

    async def skip(self, *, through: Position) -> None:
        raise NotImplementedError(f"nothing is copied here, through {through} or at all")

    async def trim(self, *, through: Position) -> None:
        await self._log.trim(through=through)

    async def close(self) -> None:
        await self._log.close()


@asynccontextmanager
async def shop(*functions: Callable[..., Awaitable[Any]], engine: MemoryEngine | None = None) -> AsyncIterator[Node]:
    """A node with these workflows, in virtual time."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    service = with_workflows(SHOP, *functions)
    async with open_node(service, engine or MemoryEngine(), clock_ns=loop.now_ns, check=False) as node:
        yield node


Story = Callable[[Node], Awaitable[None]]


def die_at_each_record(
    outside: Outside, *functions: Callable[..., Awaitable[Any]], begin: Story, end: Story
) -> list[Moment]:
    """Run a story to its end. Then, from each moment at which the node may have died, run its end again.

    `end` must be right whatever was done before.
    """

    async def whole() -> list[Moment]:
        engine = Copying("shop-workflows", outside)
        async with shop(*functions, engine=engine) as node:
            await begin(node)
            engine.moments.clear()
            await end(node)
            return engine.moments

    async def rest(moment: Moment) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        loop.leap(moment.now_s)
        async with shop(*functions, engine=moment.engine) as node:
            try:
                await end(node)
            except (AssertionError, Rejected) as error:
                error.add_note(f"The node had died {moment.at}. Calls: {outside.calls}")
                raise

    moments = run_virtual(whole())
    for moment in moments:
        outside.calls[:] = moment.calls
        run_virtual(rest(moment))
    return moments
