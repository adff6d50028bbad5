"""`ropewalk prove` runs an app's workflows, with generated outcomes in place of their I/O."""

import json
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.cli.proving.prove_coverage import app_report, tell_app_report
from ropewalk.testing.simulation.user_app import run_app
from ropewalk.testing.verdict import SUCCEEDED, Passed, Violation

CALLED = []


@dataclass
class Order:
    id: str
    holds: int = 1


@dataclass
class Quote:
    cents: int


async def charge() -> None:
    CALLED.append("charge")


def refund() -> None:
    CALLED.append("refund")


async def withdraw(reason: str) -> None:
    CALLED.append("withdraw")


def quote() -> Quote:
    CALLED.append("quote")


def shop(mistake="", on_failure="compensate", **options):
    app = App("shop")
    orders = app.table(Order)

    @app.around_job
    def hook():
        yield CALLED.append("hook")

    @app.job(tries=2)
    def ship() -> None:
        CALLED.append("ship")

    @app.command(internal=True)
    def release(id: str) -> None:
        orders[id].holds -= 1

    @app.command(internal=True)
    def hold(id: str) -> None:
        orders[id].holds += 1

    @app.workflow(on_failure=on_failure, **options)
    async def fulfil(flow: Flow, id: str) -> None:
        await flow.do(release, id, undo=release if mistake == "undo" else hold)
        await flow.do(charge, undo=refund, tries=2)
        await flow.sleep(600)
        await flow.do(quote, undo=partial(withdraw, "unused"), tries=1)
        if mistake == "after a result":
            await flow.do(release, id)
        if await flow.wait("approve", timeout_s=86_400) is None:
            raise Refuse("late")
        await flow.do(ship)

    @app.command
    def place(id: str) -> None:
        if len(list(orders.all())) >= 6:
            raise Refuse("full")
        fulfil.enqueue(orders.add(Order(id)).id)

    @app.invariant
    def released_once() -> bool:
        return all(each.holds >= 0 for each in orders.all())

    return app


def test_workflows_run_to_both_ends_repeatably_and_without_their_i_o():
    app = shop()
    verdicts = [run_app(app, seed) for seed in range(3)]
    assert run_app(app, 0) == verdicts[0]
    assert all(isinstance(each, Passed) for each in verdicts), verdicts
    report = json.loads(json.dumps(app_report(app, verdicts, is_simulated=True)))
    assert report["replaced"] == ["charge", "quote", "refund", "ship", "withdraw"]
    assert report["never_succeeded"] == report["warnings"] == CALLED == []
    assert report["steps"]["fulfil"]["refused"]
    assert any("failed" in each for each in report["steps"].values())
    assert app.code.stand_ins is None


def test_a_run_that_is_stuck_on_an_injected_failure_is_no_violation(monkeypatch):
    monkeypatch.setattr("ropewalk.testing.simulation.outside_world._FAILS", 0.4)
    verdict = run_app(shop(on_failure="stuck"), 0)
    assert isinstance(verdict, Passed), verdict.claim
    assert verdict.warning is None
    assert verdict.steps["charge"]["unfinished"]


def test_a_wrong_undo_is_a_violation_although_other_runs_have_invented_results():
    found = run_app(shop("undo"), 0)
    assert isinstance(found, Violation)
    assert "released_once" in found.claim
    assert sum(line.startswith("place(") for line in found.story) == 1
    assert not any("Quote(" in line for line in found.story)


def test_a_violation_that_needs_an_invented_result_is_a_warning(capsys):
    verdict = run_app(app := shop("after a result"), 0, shortens_warning=True)
    assert verdict.warning.invented == ["result of quote"]
    tell_app_report(app, [verdict], words="", shows_stories=True)
    output = capsys.readouterr().out
    for part in (
        "Never succeeded: fulfil",
        "WARNING in seed 0",
        "released_once",
        "quote  →  Quote(",
        "never called: charge",
    ):
        assert part in output


@pytest.mark.parametrize("has_command", [False, True])
def test_a_workflow_that_no_command_starts_is_started_directly(has_command):
    app = App("sums")

    @app.workflow
    async def divide(flow: Flow, by: bool) -> float:
        return 1 / by

    if has_command:
        app.command(name="idle")(idle)
    verdict = run_app(app, 0)
    assert "ZeroDivisionError" in (verdict.warning if has_command else verdict).claim


def idle() -> None: ...


def test_a_command_answers_a_run_and_no_answer_is_invented_then():
    app, runs = App("desk"), []

    @app.workflow
    async def review(flow: Flow) -> None:
        answer = await flow.wait("approve", timeout_s=60)
        assert answer in ("yes", None)
        if not answer:
            raise Refuse("late")

    @app.command
    def submit() -> None:
        if len(runs) < 12:
            runs.append(review.enqueue())

    @app.command
    def approve() -> None:
        if len(runs) % 2:
            review.answer(runs[-1], "approve", "yes")

    verdict = run_app(app, 0)
    assert verdict.warning is None
    assert verdict.steps["review"].keys() == {SUCCEEDED, "refused"}


def recording_shop(kind):
    """Return a shop whose steps record their effects with commands, unless their `kind` is a mistake."""
    app = App("shop")
    orders = app.table(Order)

    @app.command
    def settle(id: str) -> None:
        orders[id].holds = 0

    async def helper(id):
        await settle.call(id)

    async def direct(id: str) -> None:
        await settle.using(key=id).call(id)

    async def indirect(id: str) -> None:
        await helper(id)

    async def forgetful(id: str) -> None:
        await CALLED.settle(id)

    @app.command(internal=True)
    def close(id: str) -> None:
        assert not orders[id].holds

    @app.workflow
    async def attempt(flow: Flow, id: str) -> None:
        await flow.do(exists, id, undo=direct)
        raise Refuse("unwanted")

    @app.query
    def exists(id: str) -> bool:
        return id in orders

    step = {"job": app.job(direct), "helper": indirect, "forgetful": forgetful, "undo": attempt}.get(kind, direct)

    @app.workflow
    async def fulfil(flow: Flow, id: str) -> None:
        with suppress(*[Refuse] * (kind in ("undo", "careless"))):
            await flow.do(step, id)
        await flow.do(close, id)

    @app.command
    def place(id: str) -> None:
        fulfil.enqueue(orders.add(Order(id)).id)

    return app


@pytest.mark.parametrize("kind", ["job", "helper", "undo"])
def test_a_violation_that_needs_a_success_without_its_commands_is_a_warning(kind):
    result = run_app(recording_shop(kind), 0)
    assert isinstance(result, Passed)
    assert f"success of {'indirect' if kind == 'helper' else 'direct'} without settle" in result.warning.invented


@pytest.mark.parametrize("kind", ["forgetful", "careless"])
def test_a_step_that_names_no_command_or_that_refuses_excuses_nothing(kind):
    assert isinstance(run_app(recording_shop(kind), 0), Violation)
