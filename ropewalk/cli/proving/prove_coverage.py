"""The part of `ropewalk prove`'s report that says how much of an app the simulations have reached.

Checked by: tests/app/proving/test_prove.py, test_prove_workflows.py
"""

from collections import Counter
from collections.abc import Sequence

import msgspec

from ropewalk.app.application import App
from ropewalk.cli_toolkit.terminal import say
from ropewalk.testing.simulation.user_app import simulated_functions, unchecked_handlers
from ropewalk.testing.verdict import SUCCEEDED, Passed, Suspicion, Violation


class _Coverage:
    """The outcomes of each function in the simulations that passed, and the shortest warning of each kind."""

    def __init__(self, app: App, passed: Sequence[Passed]) -> None:
        called = [each.name for each in simulated_functions(app) if each.name not in app.code.workflows]
        steps = [*app.code.workflows, *sorted({name for each in passed for name in each.steps})]
        self.calls = {
            name: sum((Counter(each.calls.get(name)) for each in passed), Counter[str]()) for name in called
        }
        self.steps = {name: sum((Counter(each.steps.get(name)) for each in passed), Counter[str]()) for name in steps}
        self.replaced = sorted({name for each in passed for name in each.replaced})
        self.never_succeeded = [name for name, outcomes in self.steps.items() if not outcomes[SUCCEEDED]]
        self.warnings: dict[str, Suspicion] = {}
        for warning in sorted((each.warning for each in passed if each.warning), key=lambda each: len(each.story)):
            self.warnings.setdefault(warning.kind, warning)


def app_report(app: App | None, results: Sequence[Passed | Violation], *, is_simulated: bool) -> dict[str, object]:
    """Return the members that an app adds to the output of `--json`."""
    unchecked = [] if app is None else unchecked_handlers(app)
    report: dict[str, object] = {"unchecked_handlers": unchecked} if unchecked else {}
    if (coverage := _coverage(app, results)) is None:
        return report
    calls = {name: {"succeeded": each.pop(SUCCEEDED, 0), "refused": each} for name, each in coverage.calls.items()}
    if not (coverage.steps and is_simulated):
        return report | {"calls": calls}
    return report | {
        "calls": calls,
        "steps": {name: {"succeeded": each.pop(SUCCEEDED, 0), **each} for name, each in coverage.steps.items()},
        "replaced": coverage.replaced,
        "never_succeeded": coverage.never_succeeded,
        "warnings": msgspec.to_builtins([*coverage.warnings.values()]),
    }


def tell_app_report(
    app: App | None, results: Sequence[Passed | Violation], *, words: str, shows_stories: bool
) -> None:
    """Print an app's calls, steps and warnings. `words` begin the command that repeats a seed."""
    if (coverage := _coverage(app, results)) is None:
        return
    _tell_outcomes(coverage.calls, "refused: ")
    tell_unchecked_handlers(app)
    if untested := [name for name, each in coverage.calls.items() if 20 * each[SUCCEEDED] <= each.total()]:
        say(
            f"Hardly any call of {', '.join(untested)} succeeded, so little is proved of that. Run more --seeds, or "
            "give the parameters' types `examples`."
        )
    if coverage.steps:
        say("Workflows and their steps:")
        _tell_outcomes(coverage.steps, "")
    if coverage.replaced:
        say(f"Replaced by generated outcomes, and never called: {', '.join(coverage.replaced)}.")
    if coverage.never_succeeded:
        say(f"Never succeeded: {', '.join(coverage.never_succeeded)}. Nothing is proved of what follows them.")
    for warning in coverage.warnings.values():
        say(f"WARNING in seed {warning.seed}: {warning.claim}")
        say(f"  it came after invented values, which may never occur: {', '.join(warning.invented)}")
        if shows_stories:
            say("\n    ".join(["  what led to it:", *warning.story]))
        else:
            say(f"  see what led to it with: {words} --seed {warning.seed}")


def tell_unchecked_handlers(app: App | None) -> None:
    """Name the event handlers of an app that a run has not called."""
    if app is not None and (names := ", ".join(unchecked_handlers(app))):
        say(f"Not checked: the event handlers {names}. A simulation, with --nodes 1, calls them.")


def _coverage(app: App | None, results: Sequence[Passed | Violation]) -> _Coverage | None:
    passed = [each for each in results if isinstance(each, Passed)]
    return _Coverage(app, passed) if app is not None and passed else None


def _tell_outcomes(functions: dict[str, Counter[str]], label: str) -> None:
    for name, outcomes in functions.items():
        others = ", ".join(f"{count:,} {code}" for code, count in outcomes.most_common() if code != SUCCEEDED)
        line = f"{name:{max(map(len, functions))}}  {outcomes[SUCCEEDED]:5,} of {outcomes.total():5,} succeeded"
        say(f"{line}; {label}{others}" if others else line)
