"""The harness of all simulations: the seed, virtual time, the trace, the phases of a run, and the verdict.

    start ──► clients run while faults are injected ──► the faults end ──► settle ──► check ──► verdict

A simulation is a subclass that fills in the phases. It draws all randomness from `random`.

Promise:    the same seed gives the same run, so a failure is reproduced by its seed.
Not given:  that a promise holds because no seed broke it.
Checked by: tests/testing/simulation/, tests/testing/canaries/
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable
from functools import cached_property
from random import Random
from typing import Any

from ropewalk.host.tasks import Tasks
from ropewalk.observability.traces import CONTEXTS_ONLY
from ropewalk.testing.simulation.faults import CALM, Odds, draw_odds
from ropewalk.testing.verdict import TRACE_LINES, Passed, Violation, run_judged
from ropewalk.testing.virtual_time import virtual_loop

Activity = Coroutine[Any, Any, None]


class SimulationContext:
    """The state that the parts of a simulation share. `counts` has the fields of `Passed`."""

    seed = 0

    def __init__(self, random: Random, *, is_calm: bool = False) -> None:
        self.random = random
        self.is_calm = is_calm
        self.counts: Counter[str] = Counter()
        self.trace: list[str] = []
        self.tasks: Tasks

    @cached_property
    def odds(self) -> Odds:
        """The odds of storage faults, drawn at first use."""
        return CALM if self.is_calm else draw_odds(self.random)

    def now_s(self) -> float:
        """Return the virtual seconds since the run began."""
        return virtual_loop().time()

    def note(self, what: str) -> None:
        """Add a line to the trace."""
        self.trace.append(f"{self.now_s():9.4f}  {what}")

    def strikes(self, probability: float) -> bool:
        """Return True with the given probability, to inject a fault. Always False once faults have ended."""
        return not self.is_calm and self.random.random() < probability

    def spawn(self, late: Activity) -> None:
        """Start a task that outlives its caller."""
        try:
            self.tasks.create_task(late)
        except RuntimeError:
            # The run is ending because a check failed, so nothing arrives any more.
            late.close()


class Harness(SimulationContext):
    """One run of a simulation. `inject_fault` is called `faults` times, one call after the other."""

    faults = 0

    def __init__(self, seed: int, *, is_calm: bool = False) -> None:
        super().__init__(Random(seed), is_calm=is_calm)
        self.seed = seed

    def run(self) -> Passed | Violation:
        """Run the simulation in virtual time, and return its verdict."""

        async def judged() -> Passed:
            await self.run_phases()
            return Passed(
                self.seed, self.trace[-TRACE_LINES:], calls={}, steps={}, replaced=(), warning=None, **self.counts
            )

        return run_judged(judged, seed=self.seed, random=self.random, trace=self.trace)

    async def run_phases(self) -> None:
        """Run all phases. Raises an exception group if a check or a task fails."""
        CONTEXTS_ONLY.set(True)
        async with Tasks() as self.tasks:
            await self.start()
            background = [self.tasks.create_task(each) for each in self.background()]
            clients = [self.tasks.create_task(each) for each in self.clients()]
            for _ in range(self.faults):
                await self.inject_fault()
            for client in clients:
                await client
            for task in background:
                task.cancel()
            self.is_calm = True
            self.note("the clients are done, and the faults end")
            await self.settle()
            await self.check()
            for task in [*self.tasks.running]:
                task.cancel()

    async def start(self) -> None:
        """Start the system under test."""

    def background(self) -> Iterable[Activity]:
        """Return the background coroutines, which are cancelled when the clients are done."""
        return ()

    def clients(self) -> Iterable[Activity]:
        """Return the simulated clients' coroutines, which run to completion."""
        return ()

    async def inject_fault(self) -> None:
        """Inject the next fault."""

    async def settle(self) -> None:
        """Let the system recover without faults."""

    async def check(self) -> None:
        """Raise an error if a promise is broken."""


class Process:
    """A simulated process that can crash, and restart on its existing disk. It runs `main`."""

    def __init__(self, context: SimulationContext, main: Callable[[], Activity]) -> None:
        self._context = context
        self._main = main
        self.task: asyncio.Task[None]

    def start(self) -> None:
        """Start the process."""
        self.task = self._context.tasks.create_task(self._main())

    def crash(self, name: str) -> None:
        """End the process at once, and record the crash."""
        self._context.counts["crashes"] += 1
        self._context.note(f"{name} crashes")
        self.task.cancel()
