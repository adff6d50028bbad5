"""Situations in which users of other job systems lost or doubled work. Each test cites the report."""

import asyncio

from ropewalk.coordination.jobs import messages as m
from ropewalk.coordination.jobs import running_jobs
from ropewalk.coordination.jobs.client import await_end, submit
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.messages import AttemptOutcome, JobState
from ropewalk.coordination.jobs.schedules import plan
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.testing.virtual_time import run_virtual
from tests.coordination.jobs.test_machine import Queue, S
from tests.coordination.jobs.test_schedules import fired, ns, schedule
from tests.coordination.jobs.test_worker import kind, node_with


def restart(queue: Queue) -> None:
    parts, queue.machine = queue.machine.save().parts, JobMachine("jobs", OrderedStore())
    queue.machine.load(parts)
    queue.do()


def test_a_job_that_is_due_long_after_a_lease_would_end_runs_once() -> None:
    """A delayed task was delivered again at each visibility timeout: https://github.com/celery/celery/issues/4766"""
    queue, leased = Queue(), []
    queue.add("a", due_ns=queue.now_ns + 6 * 3_600 * S)
    for hour in range(12):
        for worker in "wv":
            for id_ in queue.take(worker):
                leased.append(hour)
                queue.end(id_, worker=worker)
        queue.wait(3_600)
    assert leased == [6]


def test_the_job_of_a_killed_worker_runs_on_another() -> None:
    """A task was acknowledged though its process ran out of memory: https://github.com/celery/celery/issues/1628"""
    queue = Queue()
    queue.add("a")
    queue.take("killed")
    queue.wait(20)
    assert queue.take() == ["a"]
    queue.end("a")
    assert [each.outcome for each in queue.job("a").attempts] == [AttemptOutcome.LOST, AttemptOutcome.DONE]


def test_a_cancellation_holds_though_no_worker_heard_of_it() -> None:
    """Offline Celery workers missed a task's revocation: https://github.com/hatchet-dev/hatchet/issues/1010"""
    queue = Queue()
    queue.add("running", "waiting")
    queue.take("offline", 1)
    queue.do(m.CancelJobs(["running", "waiting"]))
    restart(queue)
    queue.wait(60)
    assert (queue.take(), queue.poll("offline").stop) == ([], [("running", 1)])
    assert [queue.job(id_).state for id_ in ("running", "waiting")] == 2 * [JobState.CANCELLED]


def test_a_job_that_never_reaches_its_worker_is_kept_and_frees_its_place() -> None:
    """Tasks dropped during assignment kept their slots: https://github.com/hatchet-dev/hatchet/issues/4494"""
    queue, done = Queue(at_once=1), []
    queue.add("a", "b", per="ada")
    queue.do(m.Poll("deaf", ["mail"], 1, 15_000))
    queue.wait(20)
    while ids := queue.take():
        done += ids
        queue.end(*ids)
    assert sorted(done) == ["a", "b"]


def test_two_workers_cannot_both_recover_a_job() -> None:
    """A second recovery ran a job from a stale list: https://github.com/dbos-inc/dbos-transact-py/issues/742"""
    queue = Queue()
    queue.add("a")
    queue.take("dead")
    queue.wait(20)
    assert queue.ask(m.HasReadyJobs(["mail"]), bool)
    queue.do(*(m.Poll(worker, ["mail"], 1, 15_000) for worker in "wv"))
    assert [(each.worker, each.outcome) for each in queue.job("a").attempts[1:]] == [("w", None)]


def test_a_lease_from_before_a_restart_still_expires() -> None:
    """A reload lost the heartbeat timers of running activities: https://github.com/temporalio/temporal/pull/771"""
    queue = Queue()
    queue.add("a")
    queue.take("silent")
    queue.wait(10)
    queue.poll("silent")
    restart(queue)
    queue.wait(14)
    assert queue.job("a").state is JobState.RUNNING
    queue.wait(5)
    assert queue.take() == ["a"]


def test_a_job_that_is_on_its_way_to_a_stopping_worker_uses_no_try() -> None:
    """A shutdown interrupted a poll, and lost its task: https://github.com/temporalio/sdk-rust/issues/1080"""
    poll = m.Poll("stopping", ["mail"], 1, 15_000, number=1)
    leave = m.Poll("stopping", ["mail"], 0, 15_000, is_leaving=True, number=2)
    for order in ((poll, leave), (leave, poll)):
        queue = Queue(tries=1)
        queue.add("a")
        queue.do(*order)
        assert queue.take() == ["a"]


def test_a_job_that_outlasts_its_lease_during_a_shutdown_runs_once() -> None:
    """A rolling restart repeated long activities: https://github.com/temporalio/sdk-python/issues/367"""

    async def main() -> None:
        began = asyncio.Event()

        async def mail(*_) -> bytes:
            began.set()
            return await asyncio.sleep(40, b"1")

        async with node_with(kind(mail), works=False) as node:
            async with running_jobs(node, [kind(mail)], grace_s=60):
                await submit(node, m.Enqueue("a", "mail", b"{}"))
                await began.wait()
            job = await await_end(node, "a", wait_s=0)
        assert [each.outcome for each in job.attempts] == [AttemptOutcome.DONE]

    run_virtual(main())


def test_a_deploy_keeps_a_time_that_is_due_and_has_not_fired() -> None:
    """An update to the same schedule lost a pending run: https://github.com/temporalio/temporal/issues/4866"""
    queue, hourly = Queue(), schedule()
    queue.now_ns = ns("2027-01-01T00:30Z")
    queue.do(m.Define([], [hourly.settings]))
    queue.now_ns = ns("2027-01-01T01:00:10Z")
    queue.do(m.Define([], [hourly.settings]))
    [view] = queue.ask(m.ListSchedules(), list[m.ScheduleView])
    queue.do(plan(hourly, view, now_ns=queue.now_ns))
    assert queue.job("report@2027-01-01T01:00:00Z").state is JobState.WAITING


def test_a_midnight_schedule_skips_no_day_when_clocks_go_forward() -> None:
    """The day after the change was skipped: https://github.com/agronholm/apscheduler/issues/606"""
    midnight = schedule("0 0 * * *", "America/Los_Angeles")
    assert fired(midnight, "2022-03-13T00:00-08:00", "2022-03-14T00:00-07:00") == ["2022-03-14T00:00:00-07:00"]
