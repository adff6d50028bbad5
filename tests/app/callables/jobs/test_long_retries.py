"""An app's default retries last for hours, and operators see them and can end a pause."""

import asyncio
import json
from contextlib import suppress
from datetime import UTC, datetime
from itertools import pairwise
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.coordination.jobs import transitions
from ropewalk.coordination.jobs.messages import JobPage, ListJobs, RetryJobs
from ropewalk.coordination.workflows import activation, client
from ropewalk.coordination.workflows.messages import Operate
from ropewalk.coordination.workflows.state import State, What
from ropewalk.errors import Failed
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.effects.journals import view, virtual_node
from tests.console.test_pages import with_console
from tests.coordination.jobs.test_operating import command
from tests.effects.machines import pause
from tests.support.waiting import Wait

HOUR_S = 3_600
FORMS = "step", "job", "command", "undo", "undo job", "child"


def shop(form, *, overlap=None, steps=1, **options):
    app, attempts = App("shop"), []

    def send() -> None:
        attempts.append(s.now_s())
        if s.is_down:
            raise OSError("The provider is down.")

    async def plain() -> None:
        send()

    async def nothing() -> None: ...

    @app.workflow(on_failure="compensate")
    async def child(flow: Flow) -> None:
        await flow.do(plain)

    job = app.job(plain, name="mail", tries=options.get("tries"))
    targets = {"job": job, "undo job": job, "command": app.command(send, internal=True), "child": child}

    @app.workflow(on_failure="stuck")
    async def order(flow: Flow) -> None:
        await flow.sleep(0.001)
        if "undo" in form:
            await flow.do(nothing, undo=targets.get(form, plain), **options)
            raise Refuse("late")
        await asyncio.gather(*(flow.do(targets.get(form, plain), key=str(n), **options) for n in range(steps)))

    if overlap:
        app.schedule("1 0 1 1 *", overlap=overlap)(job if form == "own job" else order)
    s = SimpleNamespace(**locals(), is_down=True, now_s=float)
    return s


def attempts_in_a_day(s):
    with s.app.test(now=datetime(2027, 1, 1, tzinfo=UTC)) as test:
        s.now_s = lambda: test.now.timestamp()
        if not s.overlap:
            s.order.start_sync()
        while test.now.day == 1:
            with suppress(Failed, OSError):
                test.advance(hours=12)
    return s.attempts


@pytest.mark.parametrize(("form", "options"), [*((each, {}) for each in FORMS), ("step", {"pause_s": 0})])
def test_work_without_tries_keeps_trying_for_about_eight_hours(form, options):
    attempts = attempts_in_a_day(shop(form, **options))
    assert 7.5 * HOUR_S < attempts[-1] - attempts[0] < 8.5 * HOUR_S
    assert 500 < max(later - earlier for earlier, later in pairwise(attempts)) < 601


@pytest.mark.parametrize("form", ["step", "job"])
@pytest.mark.parametrize("overlap", [None, "skip"])
def test_declared_tries_stay_as_they_are(form, overlap):
    assert len(attempts_in_a_day(shop(form, tries=12, overlap=overlap))) == 12


@pytest.mark.parametrize("form", [*FORMS, "own job"])
def test_work_that_holds_up_a_schedule_has_ten_tries(form):
    assert len(attempts_in_a_day(shop(form, overlap="skip"))) == 10


@pytest.mark.parametrize("form", ["step", "own job"])
def test_scheduled_work_that_may_overlap_keeps_trying(form):
    assert len(attempts_in_a_day(shop(form, overlap="allow"))) > 50


def test_a_run_whose_journal_takes_no_more_failures_is_still_parked(monkeypatch):
    monkeypatch.setattr(activation, "FAILURES_MAX", 10)
    attempts = attempts_in_a_day(shop("step", steps=3))
    assert 7.5 * HOUR_S < attempts[-1] - attempts[0] < 8.5 * HOUR_S
    assert len(attempts) < 3 * 65


def kinds_of_findings(test):
    return [each.kind for partition in test._partitions[1:] for each in partition.machine.findings(test._now_ns)]


@pytest.mark.parametrize("form", ["step", "undo", "job", "undo job"])
def test_an_operator_ends_a_pause_and_the_used_tries_stay_counted(form):
    def end_pause():
        jobs = test._worker._ask(ListJobs(retrying=True), JobPage).items
        assert (len(jobs), bool(view(test, id_).retrying_step)) == ((1, False) if "job" in form else (0, True))
        if jobs:
            test._worker.submit(RetryJobs([jobs[0].id]))
        else:
            test._worker._write_journal(Operate(id_, What.RETRIED, "ada"))
        test.advance()

    s = shop(form)
    with s.app.test() as test:
        id_ = s.order.start_sync().id
        test.advance(hours=1)
        test.restart()
        s.attempts.clear()
        end_pause()
        test.advance(minutes=7)
        assert (len(s.attempts), kinds_of_findings(test)) == (1, ["retrying"])
        s.is_down = False
        end_pause()
        assert view(test, id_).summary.state is (State.COMPENSATED if "undo" in form else State.COMPLETED)
        assert kinds_of_findings(test) == []


def test_a_job_stores_a_repeated_traceback_only_for_its_first_and_last_attempts():
    s = shop("own job")
    with s.app.test() as test:
        id_ = s.job.start_sync().id
        test.advance(hours=1)
        errors = [each.error for each in test._worker.job(id_).attempts]
    assert ["in send" in each for each in errors] == [True] * 9 + [False] * (len(errors) - 10) + [True]
    assert errors[10] == "OSError: The provider is down."


def test_a_pause_ends_while_another_step_keeps_the_run_in_its_worker():
    s = shop("step")

    async def slow() -> None:
        await pause(100)

    @s.app.workflow
    async def both(flow: Flow) -> None:
        await asyncio.gather(flow.do(s.plain, pause_s=600), flow.do(slow))

    async def main():
        async with virtual_node(s.app) as node:
            run = await both.start()
            await pause(5)
            assert [each.retrying_step for each in await client.workflows(node, retrying=True)] == ["plain"]
            s.is_down = False
            await client.retry(node, run.id, who="ada")
            await pause(5)
            assert (len(s.attempts), await client.workflows(node, retrying=True)) == (2, [])

    run_virtual(main())


@pytest.mark.parametrize(
    ("form", "selection", "shown"),
    [
        ("step", "workflow retry --workflow order --step plain", "workflow list --state retrying"),
        ("job", "job retry --queue mail", "job queues"),
    ],
)
def test_the_command_line_lists_retrying_work_and_ends_its_pauses(form, selection, shown, monkeypatch):
    monkeypatch.setattr(transitions, "pause_ns", lambda *_: 600 * 10**9)
    s = shop(form, pause_s=600)

    @with_console(s.app.service())
    async def _(console):
        async def cli(words, code=0):
            return await command(*words.split(), "--url", console.url, code=code)

        node = console.nodes["shop"]
        await client.start(node, "order", {}, id_="a")
        wait = Wait()
        while not (listed := await cli("job list --state retrying --json")):
            await wait.pause()
        assert json.loads(listed)["queue"] in ("mail", "workflow/order")
        assert "retrying" in await cli(shown)
        s.is_down = False
        assert "1 retried" in await cli(f"{selection} --state retrying")
        assert (await client.wait_workflow(node, "a", deadline_s=60)).state is State.COMPLETED
        await cli(f"{selection} --state retrying", 1)
