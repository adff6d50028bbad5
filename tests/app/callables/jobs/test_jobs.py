"""An app's jobs and schedules: in a test, embedded, over HTTP, and in a worker's process."""

import asyncio
import json
import socket
import subprocess
import sys
from contextlib import ExitStack, asynccontextmanager, contextmanager
from datetime import UTC, datetime, timedelta

import pytest

from ropewalk import App, Refuse
from ropewalk.app import AppUsageError
from ropewalk.coordination.jobs import client
from ropewalk.errors import Failed, OutcomeUnknown, Rejected
from ropewalk.host.background_loop import BackgroundLoop
from ropewalk.http.application import Edge
from ropewalk.http.server import serving_application
from ropewalk.testing.simulation.user_app import run_app
from ropewalk.testing.verdict import Passed
from tests.app.mail import mail
from tests.cli.running import ROOT
from tests.support import patient_httpx as httpx

NOW = datetime(2027, 3, 27, tzinfo=UTC)


@contextmanager
def served(app=None, **options):
    @asynccontextmanager
    async def serve():
        async with (
            (app or mail().app).open("memory:", **options) as node,
            serving_application(Edge(node), port=0) as url,
        ):
            yield url

    thread = BackgroundLoop(serve, name="server")
    try:
        yield thread.resource()
    finally:
        thread.close()


@pytest.fixture(params=["test", "embedded", "shared", "connected"])
def m(request, tmp_path):
    m = mail()
    with ExitStack() as stack:
        if request.param == "shared":
            stack.enter_context(mail().app.open(f"sqlite:{tmp_path}"))
            stack.enter_context(m.app.open(f"sqlite:{tmp_path}"))
        elif request.param == "connected":
            stack.enter_context(m.app.connect(stack.enter_context(served())))
        else:
            stack.enter_context(m.app.test() if request.param == "test" else m.app.open("memory:"))
        yield m


def test_jobs_behave_alike_however_the_app_is_reached(m):
    run = m.send.using(key="é 1", priority=3).start_sync("ada")
    assert run.result_sync() == run.id == m.send.using(key="é 1").call_sync("ada")
    assert asyncio.run(m.send.call("ben")) == m.key_of.call_sync("ben") != run.id
    assert m.in_thread.call_sync("cy")[1] == m.key_of.call_sync("copy of cy")
    with pytest.raises(Refuse, match="key_reused"):
        m.send.using(key="é 1").start_sync("ben")
    with pytest.raises(Refuse) as refused:
        m.send.call_sync("nobody")
    assert (refused.value.code, refused.value.detail, refused.value.status) == ("no_address", "Unknown.", 404)
    with pytest.raises(Rejected, match=r"^Blocked\.$"):
        m.send.call_sync("spam")
    with pytest.raises((Failed, TimeoutError)):
        m.hang.call_sync()
    with pytest.raises(Refuse, match="not_found"):
        m.hang.run_with_id(run.id).result_sync()
    with pytest.raises(Refuse, match="not_found"):
        m.send.run_with_id("send:unknown").result_sync()
    enqueued = m.register.call_sync("eve")
    assert m.send.run_with_id(enqueued).result_sync() == enqueued
    with pytest.raises(Refuse, match="too_large"):
        m.send.start_sync("x" * 1_000_000)
    for delay in {"after": timedelta(days=1)}, {"at": datetime(2200, 1, 1, tzinfo=UTC)}:
        later = m.send.using(**delay).start_sync("dan")
        with pytest.raises(OutcomeUnknown, match="goes on"):
            later.result_sync(timeout_s=0)
        m.cancel.call_sync("dan", later.id)
        with pytest.raises(Refuse, match="cancelled"):
            later.result_sync()


def test_a_command_s_job_runs_on_a_node_and_has_a_new_id_when_the_log_begins_again():
    async def main():
        m = mail(partitions=2)
        async with m.app.open("memory:"):
            id_ = await m.register.call("ada")
            assert await m.send.run_with_id(id_).result() == id_
            return id_

    assert asyncio.run(main()) != asyncio.run(main())


def test_a_job_runs_only_if_its_command_counts_and_survives_a_restart():
    m = mail(partitions=2)
    with m.app.test() as test:
        with pytest.raises(Refuse):
            m.register.call_sync("ada", refuses=True)
        id_ = m.register.call_sync("ben", 10)
        m.cancel.call_sync("cy", m.register.call_sync("cy", 10))
        test.restart()
        test.advance(minutes=9)
        assert m.attempts == []
        test.advance(minutes=1)
        assert m.attempts == ["ben"]
        assert [each.key for each in test.rows(m.letters)] == [id_]


def test_tries_survive_a_restart_and_the_last_exception_reaches_the_test():
    m = mail()
    with m.app.test() as test:
        id_ = m.register.call_sync("down")
        test.restart()
        test.advance(seconds=2)
        assert len(m.attempts) == 2
        with pytest.raises(ConnectionError):
            test.advance(hours=1)
        with pytest.raises(Failed, match=r"dead letter \(ConnectionError\)"):
            m.send.run_with_id(id_).result_sync()
        assert len(m.attempts) == 3


def test_a_rate_counts_for_each_value_of_per_and_higher_priorities_run_first(tmp_path):
    app, file = App("shop"), tmp_path / "calls"

    @app.job(rate="1/m", per="customer", reuse="same")
    def call(customer: str, number: int) -> None:
        with file.open("a") as lines:
            lines.write(f"{customer}{number} ")

    @app.command
    def order() -> None:
        call.enqueue("a", 1)
        call.using(priority=1).enqueue("a", 2)
        call.using(key="once").enqueue("b", 1)
        call.using(key="once").enqueue("b", 1)

    with app.test() as test:
        order.call_sync()
        assert file.read_text() == "a2 b1 "
        test.advance(minutes=5)
        assert file.read_text() == "a2 b1 a1 "


def scheduling():
    app, ran = App("night"), []

    @app.schedule("30 2 * * *", tz="Europe/Berlin")
    @app.job
    async def report(due: datetime) -> None:
        ran.append(due.isoformat())

    @app.schedule("0 12 * * *")
    @app.command(internal=True)
    def expire() -> None:
        app.publish("expired", app.now().isoformat())

    return app, ran, expire


def test_schedules_fire_once_for_each_due_time_also_when_clocks_go_forward():
    app, ran, expire = scheduling()
    with app.test(now=NOW) as test:
        test.advance(hours=12)
        test.restart()
        test.advance(days=1)
        assert ran == ["2027-03-27T02:30:00+01:00", "2027-03-28T03:00:00+02:00"]
        assert [each.subject for each in test.events] == ["2027-03-27T12:00:00+00:00", "2027-03-28T12:00:00+00:00"]
        with pytest.raises(Rejected, match="callers may send"):
            expire.call_sync()


def test_a_node_without_work_still_runs_scheduled_commands():
    async def main():
        app, _, _ = scheduling()
        async with app.open("memory:", work=False) as node:
            job = app.code.schedules["expire"].job_at(0)
            await client.submit(node, job)
            assert (await client.await_end(node, job.id, wait_s=60)).state == "done"

    asyncio.run(main())


def test_prove_runs_no_job():
    m = mail()
    assert isinstance(run_app(m.app, 0), Passed)
    assert m.attempts == []


@pytest.mark.parametrize(
    "options",
    [{"rate": "100"}, {"rate": "0/s"}, {"per": "who"}, {"tries": 0}, {"at_once": 0}, {"timeout_s": 0},
     {"priority": "high"}, {"needs": "all"}, {"name": "send"}, {"name": "register"}],
    ids=str,
)  # fmt: skip
def test_a_bad_job_is_refused_with_its_cause_and_line(options):
    def job(to: str) -> None: ...

    [value] = options.values()
    with pytest.raises(AppUsageError, match=rf"^test_jobs\.py, line \d+: .*{value}"):
        mail().app.job(**options)(job)


@pytest.mark.parametrize(
    ("cron", "options", "job", "cause"),
    [("61 * * * *", {}, "hang", "cron line"), ("* * * * *", {"tz": "Mars"}, "hang", "Mars"),
     ("* * * * *", {"missed": "some"}, "hang", "some"), ("* * * * *", {}, "send", "`to`"),
     ("* * * * *", {}, "key_of", "above an @app.job")],
)  # fmt: skip
def test_a_bad_schedule_is_refused_with_its_cause_and_line(cron, options, job, cause):
    m = mail()
    with pytest.raises(AppUsageError, match=rf"^\w+\.py, line \d+: .*{cause}"):
        m.app.schedule(cron, **options)(getattr(m, job))


def test_a_worker_runs_the_jobs_of_a_node_without_work_and_ends_at_sigterm():
    m = mail()
    with served(work=False) as url, m.app.connect(url), socket.socket() as down:
        run = m.in_thread.start_sync("ada")
        down.bind(("127.0.0.1", 0))
        words = [sys.executable, "-m", "ropewalk", "work", "tests.app.mail:app", "--json"]
        for each in (f"http://127.0.0.1:{down.getsockname()[1]}", url, f"http://localhost:{down.getsockname()[1]}"):
            words += ["--url", each]
        with subprocess.Popen([*words, "--only", "in_thread", "--only", "send"], cwd=ROOT, stdout=-1) as worker:
            try:
                assert json.loads(worker.stdout.readline())["jobs"] == ["send", "in_thread"]
                assert run.result_sync(timeout_s=120)[0] == worker.pid
                worker.terminate()
                assert worker.wait(120) == 0
            finally:
                worker.kill()


def test_concurrent_starts_over_http_each_get_their_own_run_or_refusal():
    m = mail()

    async def start_all():
        starts = [m.send.using(key=f'"{number}').start(f"to {number}") for number in range(20)]
        return await asyncio.gather(*starts, return_exceptions=True)

    with served() as url, m.app.connect(url):
        m.send.using(key='"7').start_sync("another")
        runs = asyncio.run(start_all())
        assert runs.pop(7).code == "key_reused"
        assert [run.id for run in runs] == [f'send:"{number}' for number in range(20) if number != 7]
        assert runs[-1].result_sync() == m.key_of.call_sync("to 19")


def test_a_batch_starts_its_jobs_unless_one_is_invalid():
    ada, ben = ({"key": to, "arguments": {"to": to}} for to in ("ada", "ben"))
    with served(work=False) as url, httpx.Client(base_url=url) as http:
        for batch in [], [ada] * 257, [ada, {**ben, "key": "a\n"}], [ada, {**ben, "arguments": {"to": 1}}]:
            assert http.post("/job-runs/send/batch", json=batch).status_code in (400, 422)
        assert http.get("/jobs").json()["items"] == []
        started = http.post("/job-runs/send/batch?priority=3", json=[ada, ben, ada])
        assert started.json()["answer"] == ["send:ada", "send:ben", "send:ada"]
        assert [each["priority"] for each in http.get("/jobs").json()["items"]] == [3, 3]
