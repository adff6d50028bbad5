"""An app's workflows: in a test, embedded, over HTTP, and in a worker's process."""

import asyncio
import gc
import json
import shutil
import subprocess
import sys
from contextlib import ExitStack
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from weakref import WeakSet

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app import AppUsageError
from ropewalk.coordination.workflows.flow import WorkflowUsageError
from ropewalk.coordination.workflows.replay import Replay
from ropewalk.errors import Damaged, Failed, OutcomeUnknown, Rejected
from tests.app.callables.jobs.test_jobs import served
from tests.app.onboarding import Account, nightly, onboarding
from tests.cli.running import ROOT
from tests.support.waiting import until_sync

DAY_S = 86_400


@pytest.fixture(params=["test", "embedded", "shared", "connected"])
def o(request, tmp_path):
    o = onboarding(partitions=2)
    with ExitStack() as stack:
        if request.param == "shared":
            stack.enter_context(onboarding(partitions=2).app.open(f"sqlite:{tmp_path}"))
            stack.enter_context(o.app.open(f"sqlite:{tmp_path}"))
        elif request.param == "connected":
            stack.enter_context(o.app.connect(stack.enter_context(served(onboarding(partitions=2).app))))
        else:
            stack.enter_context(o.app.test() if request.param == "test" else o.app.open("memory:"))
        yield o


def code_of(work, *args):
    with pytest.raises(Refuse) as refused:
        work(*args)
    return refused.value.code


def test_workflows_behave_alike_however_the_app_is_reached(o):
    ada, keyed = Account(id="ada", limit=Decimal("1.50")), o.onboard.using(key="a/é")
    run = keyed.start_sync(ada)
    assert run.result_sync()[0] == Account(id="ada", limit=Decimal("1.50"), opened=date(2027, 1, 1))
    assert asyncio.run(keyed.call(ada)) == run.result_sync()
    assert o.limit_of.call_sync("ada") == Decimal("1.50")
    assert code_of(keyed.start_sync, Account(id="ben")) == "key_reused"
    assert o.onboard.run_with_id(o.apply.call_sync("ben")).result_sync()[0].limit == 5
    with pytest.raises(Refuse) as refused:
        o.onboard.call_sync(Account(id="cy", limit=Decimal(101)))
    assert (refused.value.code, refused.value.detail, refused.value.status) == ("too_much", "Ask for less.", 422)
    with pytest.raises(Rejected, match=r"^A step has used its tries\.$"):
        o.onboard.call_sync(Account(id="down"))
    assert o.limit_of.call_sync("down") is None
    assert code_of(o.approval.run_with_id(run.id).result_sync) == "not_found"
    assert code_of(o.approval.run_with_id("approval:none").answer_sync, "approve", True) == "not_found"
    assert code_of(o.onboard.start_sync, Account(id="x" * 1_000_000)) == "too_large"


def test_a_delayed_run_keeps_an_early_answer_and_can_be_cancelled(o):
    late = o.approval.using(after=timedelta(days=9), priority=3).start_sync(DAY_S)
    due = o.approval.using(at=datetime(2020, 1, 1, tzinfo=UTC)).start_sync(DAY_S)
    for run in (late, due):
        run.answer_sync("approve", True)
    assert due.result_sync() is True
    with pytest.raises(OutcomeUnknown, match="goes on"):
        late.result_sync(timeout_s=0)
    o.withdraw.call_sync(late.id)
    assert code_of(late.result_sync) == "cancelled"


def test_only_the_first_workflow_of_an_app_begins_empty_without_a_warning(tmp_path, caplog):
    def warnings_of_a_start(*, has_workflow):
        app = App("mail")

        @app.command
        def write() -> None: ...

        async def greet(flow: Flow) -> None: ...

        if has_workflow:
            app.workflow(greet)
        caplog.clear()
        with app.open(f"sqlite:{tmp_path}"):
            for _ in range(2):
                write.call_sync()
        return [each.split()[0] for each in caplog.messages if "has no data" in each]

    assert warnings_of_a_start(has_workflow=False) == warnings_of_a_start(has_workflow=True) == []
    shutil.rmtree(tmp_path / "mail-workflows")
    with pytest.raises(Damaged, match="mail-workflows has run in"):
        warnings_of_a_start(has_workflow=True)


def test_a_run_is_answered_and_cancelled_from_outside_and_from_a_command(o):
    first, second = o.approval.start_sync(DAY_S), o.approval.start_sync(DAY_S)
    with pytest.raises(OutcomeUnknown, match="goes on"):
        first.result_sync(timeout_s=0)
    asyncio.run(first.answer("approve", True))
    o.approve.call_sync(second.id)
    assert (first.result_sync(), second.result_sync()) == (True, True)
    assert code_of(first.answer_sync, "approve", False) in ("answered", "ended")
    run = o.onboard.start_sync(Account(id="ada"), DAY_S)
    until_sync(lambda: o.limit_of.call_sync("ada") is not None)
    o.withdraw.call_sync(run.id)
    assert code_of(run.result_sync) == "cancelled"
    assert o.limit_of.call_sync("ada") is None


def test_a_run_begins_only_if_its_command_counts_and_follows_the_test_s_time_across_restarts():
    o = onboarding()
    with o.app.test() as test:
        assert code_of(o.apply.call_sync, "ben", 0, True) == "no"
        o.apply.call_sync("ada", 3_600)
        o.apply.call_sync("ada", 3_600)
        test.restart()
        assert o.calls == ["greet ada"]
        test.advance(minutes=59)
        test.restart()
        assert o.calls == ["greet ada"] * 2
        test.advance(minutes=2)
        assert o.calls == ["greet ada"] * 2 + ["stamp ada"] * 2
        assert [each.limit for each in test.rows(o.accounts)] == [10]
        o.apply.call_sync("down", 1)
        test.advance(seconds=1.5)
        assert o.calls.count("stamp down") == 1
        test.advance(seconds=1)
        assert o.calls.count("stamp down") == 2


@pytest.mark.parametrize(("overlap", "hours"), [("skip", [1, 3]), ("allow", [1, 2, 3, 4])])
def test_a_schedule_skips_its_times_while_the_run_goes_on(overlap, hours):
    app, began = nightly(overlap)
    with app.test(now=datetime(2027, 1, 1, tzinfo=UTC)) as test:
        test.advance(hours=4)
    assert began == hours


def test_a_workflow_waits_for_a_timedelta():
    app = App("reminders")

    @app.workflow
    async def remind(flow: Flow) -> None:
        await flow.sleep(timedelta(days=2))
        await flow.wait("paid", timeout_s=timedelta(days=1))
        await flow.do(note)

    @app.command
    def note() -> None:
        times.append(app.now())

    times = []
    with app.test() as test:
        note.call_sync()
        remind.start_sync()
        test.advance(timedelta(days=4))
    assert round((times[-1] - times[0]) / timedelta(hours=1)) == 72


def test_a_mistake_in_a_workflow_reaches_the_test_and_leaves_the_run_stuck(caplog):
    o = onboarding()

    @o.app.workflow(reuse="same")
    async def wrong(flow: Flow, how: str) -> int:
        if how == "call":
            await o.limit_of.call("ada")
        elif how == "option":
            await flow.do(o.greet.using(after=timedelta(1)), "ada")
        elif how == "foreign":
            await flow.do(onboarding().greet, "ada")
        elif how == "twice":
            await flow.sleep(0, key="nap")
            await flow.sleep(0, key="nap")
        return how

    causes = {"call": "each replay", "option": "after=", "foreign": "own app", "result": "annotation", "twice": "two"}
    with o.app.test():
        for how, cause in causes.items():
            with pytest.raises((AppUsageError, WorkflowUsageError), match=cause):
                wrong.using(key=how).call_sync(how)
            with pytest.raises(Failed, match="is stuck"):
                wrong.run_with_id(f"wrong:{how}").result_sync()
            assert f"run wrong:{how} is stuck" in caplog.text
        with pytest.raises(AppUsageError, match="whole number of 32 bits"):
            wrong.using(priority=2**31)
        with pytest.raises(Rejected, match="callers may send"):
            o.close.call_sync("ada", Decimal(1))


def not_async(flow: Flow) -> None: ...
async def no_flow(id: str) -> None: ...
async def nothing() -> None: ...
async def bare(flow: Flow, id) -> None: ...
async def greet(flow: Flow) -> None: ...


@pytest.mark.parametrize(
    ("function", "cause"),
    [(not_async, "async def"), (no_flow, "first"), (nothing, "first"), (bare, "`id`"), (greet, "already defined")],
)
def test_a_bad_workflow_is_refused_with_its_cause_and_line(function, cause):
    with pytest.raises(AppUsageError, match=rf"^test_workflows\.py, line \d+: .*{cause}"):
        onboarding().app.workflow(function)


def test_a_run_survives_a_restart_and_a_deploy_that_lacks_it_is_refused(tmp_path):
    def version(function=None):
        app = App("onboarding")
        return app, function and app.workflow(name="approval")(function)

    async def retyped(flow: Flow, wait_s: date) -> bool: ...

    engine, (app, approval) = f"sqlite:{tmp_path}", version(onboarding().approval.function)
    with app.open(engine):
        run = approval.start_sync(DAY_S)
    for function, cause in (None, "no such workflow"), (retyped, "`wait_s` has no unit"):
        with pytest.raises(Rejected, match=cause), version(function)[0].open(engine):
            pass
    with app.open(engine):
        run.answer_sync("approve", True)
        assert run.result_sync()
    with version()[0].open(engine):
        pass


def test_a_worker_runs_the_workflows_of_a_node_without_work():
    o = onboarding()
    with served(onboarding().app, work=False) as url, o.app.connect(url):
        run, undone = o.onboard.start_sync(Account(id="ada")), o.onboard.start_sync(Account(id="down"))
        words = [sys.executable, "-m", "ropewalk", "work", "tests.app.onboarding:app", "--url", url, "--json"]
        only = ["--only", "onboard", "--only", "approval", "--only", "greet"]
        with subprocess.Popen([*words, *only], cwd=ROOT, stdout=subprocess.PIPE) as worker:
            try:
                assert json.loads(worker.stdout.readline())["jobs"] == ["greet", "approval", "onboard"]
                assert run.result_sync(timeout_s=120)[1] == worker.pid
                with pytest.raises(Rejected, match="tries"):
                    undone.result_sync(timeout_s=120)
                assert o.limit_of.call_sync("down") is None
            finally:
                worker.kill()


def test_an_ended_run_is_freed_without_the_garbage_collector(monkeypatch):
    app, alive, take = App("mail"), WeakSet(), Replay.take

    async def send(name: str) -> str:
        alive.add(asyncio.current_task())
        return name

    @app.workflow
    async def greet(flow: Flow, name: str) -> str:
        alive.update([asyncio.current_task(), asyncio.get_running_loop()])
        return await flow.do(send, name)

    monkeypatch.setattr(Replay, "take", lambda self, entry: alive.add(self) or take(self, entry))
    with app.open("memory:"), ExitStack() as stack:
        gc.disable()
        stack.callback(gc.enable)
        assert greet.call_sync("ada") == "ada"
        until_sync(lambda: not alive)
