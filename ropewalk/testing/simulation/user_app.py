"""Random testing of a user's app: generated calls, retries, waits and restarts, with all checks of `App.test`.

Replicas run none of an app's code, so no fault of storage or network can show a mistake in it: they are simulated
once for all apps (`ropewalk.testing.workloads.app_journal`). What matters here is the order of calls and timers.

Promise:    the same seed gives the same run and the same story, also if commands use `uuid4`, `random` or `secrets`.
Not given:  the same if they use the system's clock; calls of jobs and function steps, which do I/O: see
            `outside_world`.
Checked by: tests/app/proving/test_prove.py, test_prove_workflows.py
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
from ropewalk.app.callables.calls.functions import Command, Function, Options
from ropewalk.app.callables.workflows import Workflow
from ropewalk.app.database.messages import value_in
from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.transactions.tables import Table
from ropewalk.app.errors import AppUsageError, Refuse, line_that_raised
from ropewalk.app.testing import AppTest
from ropewalk.errors import Rejected
from ropewalk.runtime.determinism.purity import repr_of
from ropewalk.testing.simulation.call_generator import CallGenerator, foreign_handlers
from ropewalk.testing.simulation.outside_world import OutsideWorld, Signal, is_used_in_source
from ropewalk.testing.simulation.user_service import shortest
from ropewalk.testing.verdict import SUCCEEDED, Passed, Suspicion, Violation
from ropewalk.testing.virtual_time import seeded

STEPS: Final = 60

_START: Final = datetime(2027, 1, 1, tzinfo=UTC)
_WAITS: Final = 0.08
_RESTARTS: Final = 0.02
_RETRIES: Final = 0.05
_WORKFLOW_EVENTS: Final = 0.25
_WAKE_UPS: Final = (1, 1, 2, 4, 12)
"""How many due times pass at once. A step that fails needs ten, and a fixed duration may have thousands."""
_FILL_STEPS: Final = 20
_REPLY_CHARS: Final = 100
EXPECTED: Final = "invariants hold after each command, calls return or refuse, and enqueued commands return"


class _Step(msgspec.Struct, frozen=True):
    """A call, a wait, a followed table's row, a signal, or else a restart. `seed` is for random numbers and keys."""

    seed: int
    function: Function[Any, Any] | None = None
    arguments: bytes = b""
    wait: timedelta | None = None
    row: tuple[TableDefinition, Any] | None = None
    signal: Signal | None = None
    wake_ups: int = 0


def run_app(app: App, seed: int, *, shortens_warning: bool = False) -> Passed | Violation:
    """Run and check one random story. A failure comes with the shortest one found.

    One that needs invented values is only a warning. Raises Rejected if no call can be generated.
    """
    first = run = _played(app, seed, None, invents=True)
    warning = None
    if first.failure and first.world.invented:
        # Invented values must neither excuse a violation, nor hide a later one.
        if not (run := _played(app, seed, first.steps, invents=False)).failure:
            run = _played(app, seed, None, invents=False)
        shown = _shortened(app, seed, first) if shortens_warning and not run.failure else first
        invented = sorted(shown.world.invented or first.world.invented)
        warning = Suspicion(seed, shown.kind, shown.failure, invented, shown.story)
    if run.failure:
        shown = _shortened(app, seed, run)
        # No story lets an undo refuse, so only the shortest tells whether one without its commands is the cause.
        if not shown.world.invented:
            return Violation(seed, shown.failure, run.story, EXPECTED, shown.story)
        warning = Suspicion(seed, shown.kind, shown.failure, sorted(shown.world.invented), shown.story)
    steps, replaced = first.world.outcomes(), sorted(first.world.replaced | run.world.replaced)
    return Passed(
        seed, run.story, calls=dict(run.calls), steps=steps, replaced=replaced, warning=warning, **run.counts
    )


def _played(app: App, seed: int, steps: Sequence[_Step] | None, *, invents: bool) -> _Run:
    """Take these steps, or else random ones, until one shows a mistake."""
    with _running(app, seed, invents=invents) as run:
        all(map(run.take, _steps(app, run, Random(seed)) if steps is None else steps))
    return run


def _shortened(app: App, seed: int, run: _Run) -> _Run:
    found = run

    def breaks(fewer: Sequence[_Step]) -> bool:
        nonlocal found
        again = _played(app, seed, fewer, invents=run.world.invents)
        if is_same := again.kind == run.kind and again.world.invented <= found.world.invented:
            found = again
        return is_same

    # Leaving out one step can make an earlier one unnecessary.
    shortest(shortest(run.steps, breaks), breaks)
    return found


def simulated_functions(app: App) -> list[Function[Any, Any]]:
    """Return `callable_functions`, and the workflows that only callers seem to start. Raises Rejected as it does."""
    workflows = [
        each for name, each in app.code.workflows.items() if not is_used_in_source(app.code, name, "enqueue")
    ]
    if app.code.workflows and not _has_public_commands(app):
        return [*(workflows or app.code.workflows.values()), *app.code.queries.values()]
    return [*callable_functions(app), *workflows]


def _has_public_commands(app: App) -> bool:
    return not all(each.is_internal for each in app.code.commands.values())


def callable_functions(app: App) -> list[Function[Any, Any]]:
    """Return the commands that callers may send, and the queries. Raises Rejected if there is no such command."""
    commands = [each for each in app.code.commands.values() if not each.is_internal]
    if not commands:
        names = ", ".join(unchecked_handlers(app))
        advice = f" To simulate its event handlers ({names}), use --nodes 1." if names else ""
        raise Rejected(f"{app.name} has no command that callers may send, so there is nothing to prove.{advice}")
    return [*commands, *app.code.queries.values()]


@contextmanager
def calling_handlers(app: App) -> Iterator[None]:
    """Let simulations call an app's event handlers as they call its other commands, until the block ends."""
    handlers = [app.code.commands[name] for name in unchecked_handlers(app)]
    for each in handlers:
        each.is_internal = False
    try:
        yield
    finally:
        for each in handlers:
            each.is_internal = True


def unchecked_handlers(app: App) -> list[str]:
    """Return the event handlers that simulations don't call."""
    return [name for name in foreign_handlers(app.code) if app.code.commands[name].is_internal]


def _steps(app: App, run: _Run, random: Random) -> Iterator[_Step]:
    """Yield steps that fit the state, each after the one before was taken."""
    generator, functions = CallGenerator(app.code, random), simulated_functions(app)
    # Each run favours other functions, and so reaches states that an even mix rarely does.
    weights = [random.choice((1, 2, 6)) if isinstance(each, Command) else 1 for each in functions]
    tables = {name: Table[Any](each) for name, each in app.code.tables.items()}
    for number in range(STEPS):
        for row in () if number % _FILL_STEPS else generator.followed_rows(2):
            yield _Step(random.getrandbits(64), row=row)
        if app.code.workflows and random.random() < _WORKFLOW_EVENTS:
            signal = run.world.signal(random) if random.random() < 0.6 else None
            yield _Step(random.getrandbits(64), signal=signal, wake_ups=0 if signal else random.choice(_WAKE_UPS))
        seed, chance = random.getrandbits(64), random.random()
        if chance < _RESTARTS:
            yield _Step(seed)
        elif chance < _RESTARTS + _WAITS:
            yield _Step(seed, wait=run.test.next_due_in or timedelta(hours=random.choice((1, 25))))
        else:
            for name, table in tables.items():
                rows = map(table.definition.codec.dump, run.test.rows(table))
                generator.rows[name] = list(map(msgspec.json.decode, rows))
            generator.now = run.test.now
            [function] = random.choices(functions, weights)
            step = _Step(seed, function, msgspec.json.encode(generator.arguments_for(function)))
            yield step
            generator.learn(function, run.result, generator.used)
            if isinstance(function, Command) and random.random() < _RETRIES:
                yield step
    if app.code.workflows:
        yield _Step(random.getrandbits(64), wake_ups=2 * max(_WAKE_UPS))
    for _ in range(5):
        if wait := run.test.next_due_in:
            yield _Step(random.getrandbits(64), wait=wait)


class _Run:
    """An app under test. `failure` describes its mistake, and `kind` is equal for two runs with the same one."""

    def __init__(self, app: App, test: AppTest, world: OutsideWorld, story: list[str]) -> None:
        self._app, self.test, self.world, self.story = app, test, world, story
        self.steps: list[_Step] = []
        self.calls: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self.counts = Counter[str]()
        self.result: bytes | None = None
        self.failure = self.kind = ""
        self._keys: set[int] = set()

    def take(self, step: _Step) -> bool:
        """Take a step. Return False if it has shown a mistake."""
        self.steps.append(step)
        if invented := self._invented_in(step):
            self.result = None
            if not self.world.invents:
                return True
            self.world.invented.add(invented)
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
                elif step.signal is not None:
                    self._answer(step.signal)
                elif step.wake_ups:
                    self._wake_up(step.wake_ups)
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

    def _invented_in(self, step: _Step) -> str:
        """Name a step's values if they bypass the app's commands, which may be the only real source."""
        if step.signal is not None:
            return f"answer to {step.signal.name}"
        if isinstance(step.function, Workflow) and _has_public_commands(self._app):
            return f"start of {step.function.name}"
        return ""

    def _answer(self, signal: Signal) -> None:
        workflow, id_, name, value = signal
        self.story.append(f"{workflow}.run_with_id({id_!r}).answer_sync({name!r}, {repr_of(value)})")
        function = self._app.code.workflows[workflow]
        self.test.call_sync(function, function.answer_call(id_, name, value), Options())

    def _wake_up(self, times: int) -> None:
        at, passed = len(self.story), timedelta(0)
        for _ in range(times):
            if (wait := self.test.next_due_in) is not None:
                passed += wait
                self.story[at : at + 1] = [f"test.advance(seconds={passed.total_seconds():.15g})"]
                self.test.advance(wait)

    def _call(self, function: Function[Any, Any], step: _Step) -> None:
        self.result, is_retry = None, step.seed in self._keys
        self._keys.add(step.seed)
        shown = ", ".join(f"{name}={repr_of(each)}" for name, each in function.arguments_in(step.arguments).items())
        line = len(self.story)
        self.story.append(f"{'a retry of ' * is_retry}{function.name}({shown})")
        reply = self.test.call_sync(function, function.call_from(step.arguments), Options(key=str(step.seed)))
        self.counts["acknowledged" if isinstance(function, Command | Workflow) else "reads"] += 1
        try:
            self.result, outcome = value_in(reply), SUCCEEDED
            if self.result != b"null" and not isinstance(function, Workflow):
                self.story[line] += f"  →  {repr_of(function.result_in(reply), _REPLY_CHARS)}"
        except Refuse as refusal:
            outcome = refusal.code
            self.story[line] += f"  →  refused: {outcome}"
        if not is_retry:
            self.calls[function.name][outcome] += 1


@contextmanager
def _running(app: App, seed: int, *, invents: bool) -> Iterator[_Run]:
    """Start the app on empty tables, with Ropewalk's log silenced."""
    log = logging.getLogger("ropewalk")
    level = log.level
    log.setLevel(logging.CRITICAL)
    try:
        with ExitStack() as stack:
            story: list[str] = []
            world = app.code.stand_ins = OutsideWorld(app.code, seed, story, invents=invents)
            stack.callback(setattr, app.code, "stand_ins", None)
            stack.callback(world.close)
            try:
                test = stack.enter_context(app.test(now=_START, work=bool(app.code.workflows)))
            except Exception as error:
                where = line_that_raised(error)
                raise Rejected(
                    f"{app.name} fails on empty tables: {type(error).__name__} ({where}) {error}"
                ) from error
            yield _Run(app, test, world, story)
    finally:
        log.setLevel(level)
