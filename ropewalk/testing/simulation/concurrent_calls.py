"""`ropewalk prove --partitions`: concurrent, generated calls of a user's app, with faults and then without.

With faults, callers have short deadlines, retry and give up. Without, each call must end in its first deadline, so
that no timeout hides a deadlock. Before each phase, time skips to the next timer.

Promise:    the same seed gives the same run.
Checked by: tests/app/state_machine/spanning_commands/test_prove.py, tests/testing/canaries/test_app_partitions.py
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterable
from contextlib import suppress
from random import Random
from typing import Final

import msgspec

from ropewalk.app.application import App
from ropewalk.app.callables.calls.functions import Command
from ropewalk.app.database.messages import Call, value_in
from ropewalk.app.database.transactions.queue import TRANSFERS
from ropewalk.app.errors import Refuse
from ropewalk.app.state_machine.followed_tables.messages import LINK_STEP, FillTable, LinkStep
from ropewalk.core.limits import REQUEST_IDS_KEPT_S
from ropewalk.core.machine import Step
from ropewalk.core.partitioning import count_of
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.testing.checkers.history import Broken
from ropewalk.testing.checkers.serializability import AppMistake
from ropewalk.testing.simulation.app_partitions import PATIENCE_S, AppSimulation
from ropewalk.testing.simulation.call_generator import CallGenerator
from ropewalk.testing.simulation.harness import Activity
from ropewalk.testing.simulation.user_app import EXPECTED, callable_functions
from ropewalk.testing.verdict import SUCCEEDED, Passed, Violation
from ropewalk.testing.virtual_time import seeded, virtual_loop

_CALLERS: Final = 8
_CALLS_EACH: Final = 4
_SPLIT_ROUNDS_MAX: Final = 6
_RETRIED_ONE_IN: Final = 3
_DEADLINES_S: Final = (0.02, 0.3, 2.0, 2.0)
_GIVES_UP: Final = 0.1
_SENT_TWICE: Final = 0.1
_LEAP_MAX_S: Final = 35 * 86_400
"""Beyond two such leaps, the virtual clock loses nanoseconds."""


def run_concurrently(app: App, seed: int, *, partitions: int, splits: bool = False) -> Passed | Violation:
    """Run and check one simulation. Raises Rejected if the app can't be compared with a serial run.

    If it `splits`, it begins with fewer partitions, and grows during the calls.
    """
    simulation = _ConcurrentCalls(app, Random(seed).randrange(1, partitions) if splits else partitions, seed)
    simulation.grows_to = partitions
    with seeded(seed):
        verdict = simulation.run()
    if isinstance(verdict, Passed):
        return msgspec.structs.replace(verdict, calls=dict(simulation.calls))
    kind, _, message = verdict.claim.partition(": ")
    if kind == Rejected.__name__:
        raise Rejected(message)
    if kind == AppMistake.__name__:
        return Violation(seed, message, verdict.trace, EXPECTED, simulation.serial.story)
    return verdict


class RetryingCallers(AppSimulation):
    """A simulation whose callers retry, send calls twice, and may give up while there are faults."""

    def __init__(self, app: App, partitions: int, seed: int, *, is_calm: bool = False) -> None:
        super().__init__(app, partitions, seed, is_calm=is_calm)
        self._sent: dict[bytes, tuple[Call, float]] = {}
        self._refused: dict[bytes, str] = {}
        """The requests of which each attempt so far was told that it had no effect."""

    async def call(self, call: Call) -> bytes | None:
        """Return the checked reply of a command or query, or None if its caller has given up."""
        id_ = self.random.randbytes(16)
        self._refused[id_], self._sent[id_] = call.name, (call, self.now_s())
        if call.name in self.app.code.commands and self.strikes(_SENT_TWICE):
            self.spawn(self._duplicate(call, id_))
        return await self._call(call, id_)

    async def retry_some(self) -> None:
        """Send committed commands again. They must meet their stored replies."""
        for id_ in list(self.replies)[::_RETRIED_ONE_IN]:
            call, sent_s = self._sent[id_]
            # A leap to a timer may have outlasted the reply.
            if self.now_s() - sent_s < REQUEST_IDS_KEPT_S - 2 * PATIENCE_S:
                await self._call(call, id_)

    async def _call(self, call: Call, id_: bytes) -> bytes | None:
        ends_s = self.now_s() + PATIENCE_S
        while True:
            try:
                return await self._attempt(call, id_)
            except (NotAccepted, OutcomeUnknown) as error:
                if self.is_calm and self.now_s() >= ends_s:
                    raise Broken(f"every call ends [{error}]") from error
                if self.strikes(_GIVES_UP):
                    return None
            await asyncio.sleep(self.random.random() * 0.2)

    async def _duplicate(self, call: Call, id_: bytes) -> None:
        with suppress(NotAccepted, OutcomeUnknown):
            await self._attempt(call, id_)

    async def _attempt(self, call: Call, id_: bytes) -> bytes:
        deadline_s = PATIENCE_S if self.is_calm else self.random.choice(_DEADLINES_S)
        if call.name in self.app.code.queries:
            return await self.query(call, deadline_s=deadline_s)
        try:
            [reply] = await self.submit([(id_, call)], deadline_s=deadline_s)
        except OutcomeUnknown:
            self.counts["unknown"] += 1
            self._refused.pop(id_, None)
            raise
        self._refused.pop(id_, None)
        return reply

    async def check(self) -> None:
        """Also check the calls that were never accepted."""
        await super().check()
        for id_, name in self._refused.items():
            if id_ in self.replies:
                raise Broken(f"a call that was not accepted has no effect [{name}]")


class _ConcurrentCalls(RetryingCallers):
    def __init__(self, app: App, partitions: int, seed: int) -> None:
        super().__init__(app, partitions, seed)
        self.grows_to = partitions
        self.calls: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._generator = CallGenerator(app.code, self.random)
        self._functions = callable_functions(app)
        self._weights = [
            self.random.choice((1, 2, 6)) if isinstance(each, Command) else 2 for each in self._functions
        ]

    def clients(self) -> Iterable[Activity]:
        return [self._phases()]

    async def _phases(self) -> None:
        for phase, has_faults in enumerate((True, True, False)):
            if not has_faults:
                self.end_faults()
                await self.settle()
            if 0 < (due_in_s := self.next_due_in_s or 0) < _LEAP_MAX_S:
                virtual_loop().leap(due_in_s + self.random.random())
            if phase == 1 and self.grows_to > len(self.partitions):
                await self._split()
            await self._call_at_once()
        if self.grows_to > self.partitions[0].place.partitions:
            await self.retry_some()

    async def _split(self) -> None:
        await self.begin_split(partitions=self.grows_to)
        for _ in range(_SPLIT_ROUNDS_MAX):
            if count_of(self.partitioning) < self.grows_to:
                await self._call_at_once()

    async def _call_at_once(self) -> None:
        for table, row in self._generator.followed_rows(2):
            step = LinkStep(FillTable(table.name, [table.codec.dump(row)]))
            await self.call(Call(LINK_STEP, msgspec.json.encode(step)))
        await asyncio.wait([self.tasks.create_task(self._caller()) for _ in range(_CALLERS)])

    async def _caller(self) -> None:
        for _ in range(_CALLS_EACH):
            self._generator.rows = self.serial.rows()
            [function] = self.random.choices(self._functions, self._weights)
            call = function.call_from(msgspec.json.encode(self._generator.arguments_for(function)))
            used = self._generator.used
            if (reply := await self.call(call)) is None:
                continue
            try:
                result, outcome = value_in(reply), SUCCEEDED
            except Refuse as refusal:
                result, outcome = None, refusal.code
            self._generator.learn(function, result, used)
            self.calls[function.name][outcome] += 1
            self.counts["acknowledged" if isinstance(function, Command) else "reads"] += 1

    async def check(self) -> None:
        await super().check()
        for failure in self.failures:
            # Injected crashes can hit one command several times in a row, which is no mistake of the app's.
            if failure.step is not Step.TIMER or TRANSFERS.decode(failure.command).key not in self.blamed:
                raise AppMistake(f"An enqueued command has become a dead letter: {failure.error}")
