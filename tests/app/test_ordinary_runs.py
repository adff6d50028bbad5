"""For each guard of jobs, workflows, timers and schedules, an ordinary program that comes near it is accepted."""

import asyncio
import functools
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePosixPath
from uuid import UUID

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.coordination.workflows import incidents
from ropewalk.coordination.workflows.messages import Rerun
from tests.app.node.effects.journals import state_of


@pytest.fixture
def app():
    return App("shop")


def nothing() -> None:
    pass


@pytest.mark.parametrize("internal", [False, True])
@pytest.mark.parametrize(("code", "status"), [("too_large", 413), ("invalid_argument", 422), ("timeout", 422)])
def test_an_own_refusal_with_the_code_of_a_mistake_undoes_the_run(app, code, status, internal):
    undone = []

    @app.command(internal=internal)
    def upload() -> None:
        raise Refuse(code, "The photo is too large.", status)

    @app.workflow
    async def post(flow: Flow) -> None:
        await flow.do(nothing, undo=lambda: undone.append(True))
        await flow.do(upload)

    with app.test(), pytest.raises(Refuse, match="The photo is too large"):
        post.call_sync()
    assert undone == [True]


def test_a_job_may_turn_a_calls_refusal_into_its_own(app):
    @app.query
    def load() -> None:
        raise Refuse("not_found")

    @app.job
    def send() -> None:
        try:
            load.call_sync()
        except Refuse as error:
            raise Refuse("unsubscribed") from error

    with app.test(), pytest.raises(Refuse, match="unsubscribed"):
        send.call_sync()


def test_a_step_may_share_a_refusing_helper_with_a_command(app):
    def check() -> None:
        raise Refuse("blocked")

    app.command(check)

    @app.workflow
    async def pay(flow: Flow) -> None:
        await flow.do(lambda: check())

    with app.test(), pytest.raises(Refuse, match="blocked"):
        pay.call_sync()


def test_a_command_may_be_enqueued_twice_under_a_key_with_equal_arguments_in_another_form(app):
    runs = []

    @app.command(internal=True)
    def reindex(tags: set[str], weights: dict[str, Decimal], is_full: bool = False) -> None:
        runs.append(is_full)

    @app.command
    def save() -> None:
        reindex.using(key="all").enqueue({"a", "b"}, {"a": Decimal(1), "b": Decimal(2)})
        reindex.using(key="all").enqueue(weights={"b": Decimal(2), "a": Decimal(1)}, tags={"b", "a"}, is_full=False)

    with app.test():
        save.call_sync()
    assert runs == [False]


def test_a_timer_may_set_itself_again_under_its_key_and_needs_no_replace_without_one(app):
    ticks = []

    @app.command
    def tick(left: int) -> None:
        ticks.append(left)
        if left:
            options = {"key": "tick", "replace": False} if left > 1 else {}
            tick.using(after=timedelta(hours=1), **options).enqueue(left - 1)

    with app.test() as test:
        tick.call_sync(3)
        test.advance(hours=3)
    assert ticks == [3, 2, 1, 0]


def test_a_job_with_a_key_may_be_a_step_and_be_scheduled_without_reuse(app):
    runs = []

    @app.schedule("0 9 * * *")
    @app.job
    def report() -> None:
        runs.append(True)

    @app.workflow
    async def twice(flow: Flow) -> None:
        await flow.do(report, key="first", tries=3)
        await flow.do(report, key="second", tries=3)

    with app.test(now=datetime(2027, 3, 1, tzinfo=UTC)) as test:
        twice.call_sync()
        test.advance(days=1)
    assert len(runs) == 3


def test_a_scheduled_workflow_that_may_overlap_needs_no_on_failure_and_a_slow_one_misses_no_day(app):
    days = []

    @app.schedule("0 9 * * *", overlap="allow")
    @app.workflow
    async def ping(flow: Flow) -> None:
        await flow.do(nothing)

    @app.schedule("0 9 1-3 * *")
    @app.workflow(on_failure="stuck")
    async def close(flow: Flow, due: datetime) -> None:
        await flow.sleep(timedelta(hours=30))
        await flow.do(lambda day: days.append(day), due.day)

    with app.test(now=datetime(2027, 3, 1, tzinfo=UTC)) as test:
        test.advance(days=5)
    assert days == [1, 2, 3]


def test_tries_may_be_meant_for_the_undo_of_an_internal_command(app):
    reserve = app.command(name="reserve", internal=True)(nothing)

    @app.workflow
    async def order(flow: Flow) -> str:
        await flow.do(reserve, undo=nothing, tries=3)
        return "reserved"

    with app.test():
        assert order.call_sync() == "reserved"


@pytest.mark.parametrize("value", [False, 0, "", [], {"reason": None}])
def test_a_signal_may_be_empty_and_may_come_with_the_start_of_a_reused_key(app, value):
    @app.workflow(reuse="new")
    async def review(flow: Flow) -> list[object]:
        return [await flow.wait("verdict", timeout_s=60)]

    @app.command
    def decide() -> None:
        review.using(key="7").enqueue()
        review.answer("7", "verdict", value)

    with app.test() as test:
        for _ in range(2):
            decide.call_sync()
            assert review.run_with_key("7").result_sync() == [value]
        assert incidents.listed(state_of(test)) == []


def test_equal_signals_are_no_incidents_if_they_are_queued_or_one_webhook_is_resent(app):
    @app.workflow(queued=["paid"], reuse="never")
    async def collect(flow: Flow) -> list[int | None]:
        return [await flow.wait("paid", timeout_s=60, type=int) for _ in range(3)]

    @app.command
    def paid() -> None:
        collect.answer("7", "paid", 100)

    with app.test() as test:
        run = collect.using(key="7").start_sync()
        for event in "a", "a", "b":
            paid.using(key=event).call_sync()
        assert (run.result_sync(), incidents.listed(state_of(test))) == ([100, 100, None], [])


class Color(Enum):
    RED = "red"


@dataclass
class Box:
    size: Decimal


@pytest.mark.parametrize(
    "value",
    [(1, "a"), {1: {2}}, b"\xff", Color.RED, [Box(Decimal(1))], UUID(int=7), timedelta(1), PurePosixPath("a"), 2**70],
    ids=repr,
)
def test_a_step_without_annotations_may_take_and_return_usual_values(app, value):
    def echo(given):
        return given

    @app.workflow
    async def copy(flow: Flow) -> bool:
        result = await flow.do(echo, value)
        await flow.sleep(60)
        return result == value

    with app.test():
        assert copy.call_sync()


def test_an_undo_may_be_renamed_and_decorated_by_a_generator_while_its_run_waits():
    undone = []

    @contextmanager
    def session():
        yield

    @session()
    def give_back() -> None:
        undone.append(True)

    def release(undo):
        app = App("shop")

        @app.workflow
        async def child(flow: Flow) -> None:
            pass

        @app.workflow
        async def order(flow: Flow) -> None:
            await flow.do(child, undo=undo)
            await flow.sleep(60)
            raise Refuse("no")

        return app, order

    app, order = release(nothing)
    with app.test() as test:
        order.start_sync()
        test.restart(release(give_back)[0])
        test.advance(minutes=2)
    assert undone == [True]


def test_a_generator_that_a_decorator_collects_is_no_stream(app):
    def collected(function):
        @functools.wraps(function)
        def collect():
            return list(function())

        return collect

    @app.job
    @collected
    def rows() -> list[str]:
        yield "x" * 300_000

    @app.job
    def words() -> Iterator[str]:
        yield from ["word"] * 2_000

    with app.test():
        assert (len(rows.call_sync()[0]), len(words.call_sync())) == (300_000, 2_000)


def test_a_workflow_may_be_dropped_once_its_runs_with_an_undo_have_ended(app):
    @app.workflow
    async def order(flow: Flow, is_paid: bool) -> None:
        await (flow.do(nothing, undo=nothing) if is_paid else flow.sleep(60))

    with app.test() as test:
        order.call_sync(True)
        order.start_sync(False)
        test.restart(later := App("shop", dropped=["order"]))
        assert test._code is later.code


def test_the_key_of_a_forgotten_run_may_start_a_new_one_at_once(app):
    @app.job(reuse="new")
    def export() -> str:
        return "exported"

    @app.command
    def erase() -> None:
        export.forget("ada")

    with app.test():
        export.using(key="ada").call_sync()
        erase.call_sync()
        assert export.using(key="ada").call_sync() == "exported"


def test_a_retry_from_the_name_of_parallel_functions_needs_no_acceptance(app):
    asked = []

    def classify(text: str) -> None:
        asked.append(text)

    @app.workflow
    async def triage(flow: Flow) -> None:
        await asyncio.gather(*(flow.do(classify, each) for each in "ab"))

    with app.test() as test:
        run = triage.start_sync()
        test._worker._write_journal(Rerun(run.id, "classify", "ada"))
        test.advance()
    assert sorted(asked) == ["a", "a", "b", "b"]
