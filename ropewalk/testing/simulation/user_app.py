"""Random testing of a user's app: generated calls, retries, waits and restarts, with all checks of `App.test`.

Replicas run none of an app's code, so no fault of storage or network can show a mistake in it: they are simulated
once for all apps (`ropewalk.testing.workloads.app_journal`). What matters here is the order of calls and timers.

Promise:    the same seed gives the same run and the same story, also if commands use `uuid4`, `random` or `secrets`.
Not given:  the same if they use the system's clock; running jobs, which do I/O.
Checked by: tests/app/test_prove.py
"""

import logging
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any, Final

import msgspec

from ropewalk.app.application import App
from ropewalk.app.calls.functions import Command, Function, Options
from ropewalk.app.errors import AppUsageError, Refuse, line_that_raised
from ropewalk.app.messages import value_in
from ropewalk.app.rows.definitions import TableDefinition
from ropewalk.app.testing import AppTest
from ropewalk.app.transactions.tables import Table
from ropewalk.errors import Rejected
from ropewalk.runtime.purity import repr_of
from ropewalk.testing.simulation.call_generator import CallGenerator
from ropewalk.testing.simulation.user_service import shortest
from ropewalk.testing.verdict import SUCCEEDED, Passed, Violation
from ropewalk.testing.virtual_time import seeded

STEPS: Final = 60

_START: Final = datetime(2027, 1, 1, tzinfo=UTC)
_WAITS: Final = 0.08
_RESTARTS: Final = 0.02
_RETRIES: Final = 0.05
_FILL_STEPS: Final = 20
_REPLY_CHARS: Final = 100
EXPECTED: Final = "invariants hold after each command, calls return or refuse, and enqueued commands return"


class _Step(msgspec.Struct, frozen=True):
    """A call, a wait, a followed table's row, or else a restart. `seed` is for its random numbers and its key."""

    seed: int
    function: Function[Any, Any] | None = None
    arguments: bytes = b""
    wait: timedelta | None = None
    row: tuple[TableDefinition, Any] | None = None


def run_app(app: App, seed: int) -> Passed | Violation:
    """Run and check one random story. A failure comes with the shortest one found.

    Raises Rejected if no call can be generated.
    """
    with _running(app) as run:
        steps = []
        for step in _steps(app, run, Random(seed)):
            steps.append(step)
            if not run.take(step):
                break
    if not run.failure:
        return Passed(seed, run.story, calls=dict(run.calls), **run.counts)
    found = run

    def breaks(fewer: Sequence[_Step]) -> bool:
        nonlocal found
        with _running(app) as again:
            all(map(again.take, fewer))
        if again.kind == run.kind:
            found = again
        return again.kind == run.kind

    # Leaving out one step can make an earlier one unnecessary.
    shortest(shortest(steps, breaks), breaks)
    return Violation(seed, found.failure, run.story, EXPECTED, found.story)


def callable_functions(app: App) -> list[Function[Any, Any]]:
    """Return the commands that callers may send, and the queries. Raises Rejected if there is no such command."""
    commands = [each for each in app.code.commands.values() if not each.is_internal]
    if not commands:
        raise Rejected(f"{app.name} has no command that callers may send, so there is nothing to prove.")
    return [*commands, *app.code.queries.values()]


def _steps(app: App, run: "_Run", random: Random) -> Iterator[_Step]:
    """Yield steps that fit the state, each after the one before was taken."""
    generator, functions = CallGenerator(app.code, random), callable_functions(app)
    # Each run favours other functions, and so reaches states that an even mix rarely does.
    weights = [random.choice((1, 2, 6)) if isinstance(each, Command) else 1 for each in functions]
    tables = {name: Table[Any](each) for name, each in app.code.tables.items()}
    for number in range(STEPS):
        for row in () if number % _FILL_STEPS else generator.followed_rows(2):
            yield _Step(random.getrandbits(64), row=row)
        seed, chance = random.getrandbits(64), random.random()
        if chance < _RESTARTS:
            yield _Step(seed)
        elif chance < _RESTARTS + _WAITS:
            yield _Step(seed, wait=run.test.next_due_in or timedelta(hours=random.choice((1, 25))))
        else:
            for name, table in tables.items():
                rows = map(table.definition.codec.dump, run.test.rows(table))
                generator.rows[name] = list(map(msgspec.json.decode, rows))
            [function] = random.choices(functions, weights)
            step = _Step(seed, function, msgspec.json.encode(generator.arguments_for(function)))
            yield step
            generator.learn(function, run.result, generator.used)
            if isinstance(function, Command) and random.random() < _RETRIES:
                yield step
    for _ in range(5):
        if wait := run.test.next_due_in:
            yield _Step(random.getrandbits(64), wait=wait)


class _Run:
    """An app under test. `failure` describes its mistake, and `kind` is equal for two runs with the same one."""

    def __init__(self, test: AppTest) -> None:
        self.test = test
        self.story: list[str] = []
        self.calls: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self.counts = Counter[str]()
        self.result: bytes | None = None
        self.failure = self.kind = ""
        self._keys: set[int] = set()

    def take(self, step: _Step) -> bool:
        """Take a step. Return False if it has shown a mistake."""
        try:
            # With a seed for each step, an id stays when other steps are left out.
            with seeded(step.seed):
                if step.function is not None:
                    self._call(step.function, step)
                elif step.row is not None:
                    self.story.append(f"test.put({step.row[0].name}, {repr_of(step.row[1])})")
                    # A unique value may be taken.
                    with suppress(Refuse):
                        self.test.put(Table[Any](step.row[0]), step.row[1])
                elif step.wait is not None:
                    self.story.append(f"test.advance(seconds={step.wait.total_seconds():.15g})")
                    self.test.advance(step.wait)
                else:
                    self.story.append("test.restart()")
                    self.counts["crashes"] += 1
                    self.test.restart()
        except Exception as error:  # noqa: BLE001 - whatever the app's code raises
            self.fail(error)
        return not self.failure

    def fail(self, error: Exception) -> None:
        """Note a mistake."""
        self.kind = f"{type(error).__name__} ({line_that_raised(error)})"
        self.failure = self.kind + (f": {error}" if str(error) else "")
        if isinstance(error, Refuse):
            self.failure += " Nobody waits for this refusal: an enqueued command that refuses becomes a dead letter."
        elif isinstance(error, AppUsageError) or "the invariant" in str(error):
            self.failure = str(error)
            self.kind += self.failure.partition(":")[0]

    def _call(self, function: Function[Any, Any], step: _Step) -> None:
        self.result, is_retry = None, step.seed in self._keys
        self._keys.add(step.seed)
        shown = ", ".join(f"{name}={repr_of(each)}" for name, each in function.arguments_in(step.arguments).items())
        self.story.append(f"{'a retry of ' * is_retry}{function.name}({shown})")
        reply = self.test.call_sync(function, function.call_from(step.arguments), Options(key=str(step.seed)))
        self.counts["acknowledged" if isinstance(function, Command) else "reads"] += 1
        try:
            self.result, outcome = value_in(reply), SUCCEEDED
            if self.result != b"null":
                self.story[-1] += f"  →  {repr_of(function.result_in(reply), _REPLY_CHARS)}"
        except Refuse as refusal:
            outcome = refusal.code
            self.story[-1] += f"  →  refused: {outcome}"
        if not is_retry:
            self.calls[function.name][outcome] += 1


@contextmanager
def _running(app: App) -> Iterator[_Run]:
    """Start the app on empty tables, with Ropewalk's log silenced."""
    log = logging.getLogger("ropewalk")
    level = log.level
    log.setLevel(logging.CRITICAL)
    try:
        with ExitStack() as stack:
            try:
                test = stack.enter_context(app.test(now=_START, work=False))
            except Exception as error:
                where = line_that_raised(error)
                raise Rejected(
                    f"{app.name} fails on empty tables: {type(error).__name__} ({where}) {error}"
                ) from error
            yield _Run(test)
    finally:
        log.setLevel(level)
