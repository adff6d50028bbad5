"""A run on nodes says that clients are answered after a fault only if one was, and waits for logs to be readable."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from typing import Literal

import pytest

from ropewalk.core.chain import Position
from ropewalk.core.machine import NO_ID, Request
from ropewalk.errors import NotAccepted
from ropewalk.host.tasks import background_tasks
from ropewalk.runtime.node.node import open_node
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.ports.log import LogRecord
from ropewalk.testing.cluster.fault_run import CLIENTS, FaultListener, Progress, Ran, run_on_nodes
from ropewalk.testing.promises import Promise, State
from ropewalk.testing.verdict import Violation
from ropewalk.testing.virtual_time import run_virtual
from ropewalk.testing.workloads.transactions import TransfersOnNodes
from tests.runtime.replicas.test_replicas import passed

SECONDS = 1.0

ENOUGH = 30
"""Answers after which some values were read too."""


class Stopped(asyncio.Event):
    """Is set by Ctrl-C, and tells when somebody waits for that."""

    def __init__(self) -> None:
        super().__init__()
        self.is_awaited = asyncio.Event()

    async def wait(self) -> Literal[True]:
        self.is_awaited.set()
        return await super().wait()


class Simulation:
    """A node in memory, with one fault that `happens` to it."""

    urls: Sequence[str] = ()

    def __init__(self, happens: Callable[[Simulation], Awaitable[object]]) -> None:
        self._happens = happens
        self.node = AsyncExitStack()
        self.shared = SharedMemory()
        self.prover = self.shared.engine()
        self.stopped = Stopped()
        self.were_answered = asyncio.Event()
        self.have_asked = asyncio.Event()
        self._asking = CLIENTS

    async def harm(self, told: FaultListener) -> None:
        told("kill", "kill the node")
        await self._happens(self)

    async def are_equal(self) -> bool:
        return True

    def hear(self, progress: Progress) -> None:
        """Hear of an answer. It is a client's last one if the time is over."""
        if progress.acknowledged >= ENOUGH:
            self.were_answered.set()
        self._asking -= progress.seconds >= SECONDS
        if not self._asking:
            self.have_asked.set()

    async def run(self) -> Ran:
        transfers = TransfersOnNodes(1, coordinators=1)
        async with self.node:
            self.opened = await self.node.enter_async_context(open_node(transfers.service, self.shared.engine()))
            return await run_on_nodes(
                transfers.service,
                transfers,
                self.prover,
                self,
                seed=0,
                seconds=SECONDS,
                stopped=self.stopped,
                on_progress=self.hear,
                is_simulated=True,
            )


def ran(happens: Callable[[Simulation], Awaitable[object]]) -> Ran:
    async def main() -> Ran:
        return await Simulation(happens).run()

    return run_virtual(main())


def test_clients_ask_again_after_a_fault_that_outlasts_them() -> None:
    async def end_for_good(simulation: Simulation) -> None:
        await simulation.have_asked.wait()
        await simulation.node.aclose()

    assert ran(lambda simulation: simulation.have_asked.wait()).promises[Promise.BACK] is State.HELD
    assert ran(end_for_good).promises[Promise.BACK] is State.BROKEN


@pytest.mark.parametrize(("writes", "state"), [(False, State.HELD), (True, State.BROKEN)])
def test_a_service_is_at_rest_despite_strong_reads_but_not_despite_commands(writes, state) -> None:
    async def poll(simulation):
        bank = simulation.opened.partitions[0]
        commands = (each for log, each in TransfersOnNodes(1, coordinators=1).opening() if log == "bank/0")
        command = next(commands).command
        while True:
            await passed(1.5)
            await (bank.submit([Request(NO_ID, command)]) if writes else bank.position())

    async def begin(simulation):
        await simulation.have_asked.wait()
        await simulation.node.enter_async_context(background_tasks(poll(simulation)))

    assert ran(begin).promises[Promise.BACK] is state


def test_ctrl_c_in_a_fault_breaks_no_promise_and_leaves_one_unknown() -> None:
    async def stop(simulation: Simulation) -> None:
        await simulation.were_answered.wait()
        log = simulation.shared.storages["bank", 0][simulation.prover].log
        read, readable_s = log.read, asyncio.get_running_loop().time() + 10.0

        async def read_later(*, after: Position, limit: int) -> Sequence[LogRecord]:
            if asyncio.get_running_loop().time() < readable_s:
                raise NotAccepted("The log has no leader now.")
            return await read(after=after, limit=limit)

        log.read = read_later  # type: ignore[method-assign]
        simulation.stopped.set()
        await asyncio.Event().wait()

    promises = ran(stop).promises
    assert [each for each in promises if promises[each] is not State.HELD] == [Promise.BACK]


def test_ctrl_c_is_heard_while_a_fault_outlasts_the_clients() -> None:
    async def stop_late(simulation: Simulation) -> None:
        await simulation.have_asked.wait()
        await simulation.stopped.is_awaited.wait()
        simulation.stopped.set()
        await asyncio.Event().wait()

    assert ran(stop_late).promises[Promise.BACK] is State.UNKNOWN


def test_a_run_that_ends_early_tells_how_long_clients_asked() -> None:
    async def end_for_good(simulation: Simulation) -> None:
        await simulation.were_answered.wait()
        await simulation.node.aclose()

    found = ran(end_for_good)
    assert isinstance(found.verdict, Violation)
    assert found.timeline.seconds >= found.timeline.answered_s[-1] > 0.0
    assert found.timeline.longest_pause().seconds > SECONDS
