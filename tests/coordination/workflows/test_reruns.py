"""The machine's rules for a retry from a step."""

from typing import Any

import pytest

from ropewalk.coordination.jobs.messages import Enqueue, JobState, LeasedJob, Poll, RemoveJobs
from ropewalk.coordination.jobs.releases import can_read
from ropewalk.coordination.workflows import messages as m
from ropewalk.coordination.workflows.state import State, What
from tests.coordination.workflows.test_dispatch import Runs, S

JOB = Enqueue("-", "mail", b"{}")


def new_runs() -> Runs:
    runs = Runs()
    runs.version = 14
    return runs


def stick(runs: Runs, activation: Enqueue) -> None:
    runs.end(activation, seen=runs.note(activation, What.STUCK, why="bug"))


def rerun(runs: Runs, step: str, id_: str = "r", **options: Any) -> Any:
    return runs.say(m.Rerun(id_, step, "ada", "typo", **options))


def kinds(runs: Runs) -> list[str]:
    return [f"{each.what} {each.step}".strip() for each in runs.view("r").journal]


def test_a_parallel_step_that_began_earlier_keeps_its_later_end() -> None:
    runs = new_runs()
    first = runs.start("r")
    runs.note(first, What.BEGUN, "charge")
    runs.note(first, What.DONE, "classify/1", is_repeatable=True)
    runs.note(first, What.DONE, "charge")
    runs.note(first, What.DONE, "classify/2", is_repeatable=True)
    runs.note(first, What.COMPLETED)
    assert rerun(runs, "classify").state is State.RUNNING
    assert kinds(runs)[1:] == [
        "begun charge", "discarded classify/1", "done charge", "discarded classify/2", "discarded", "retried",
    ]  # fmt: skip


def test_a_discarded_steps_timer_does_not_end_its_next_sleep() -> None:
    runs = new_runs()
    activation = runs.start("r")
    for _ in range(2):
        runs.note(activation, What.SLEEPING, "nap", wait_ns=10 * S)
        stick(runs, activation)
        runs.now_ns += 3 * S
        rerun(runs, "nap")
        activation = runs.jobs.pop()
    runs.note(activation, What.SLEEPING, "nap", wait_ns=10 * S)
    slept = []
    for seconds in 9, 1:
        runs.now_ns += seconds * S
        runs.apply([], [])
        slept.append("slept nap" in kinds(runs))
    assert slept == [False, True]


def test_an_earlier_wait_of_an_ended_run_begins_again() -> None:
    runs = new_runs()
    first = runs.start("r")
    runs.note(first, What.SLEEPING, "deadline", wait_ns=S)
    runs.note(first, What.DONE, "classify", is_repeatable=True)
    runs.note(first, What.COMPLETED)
    rerun(runs, "classify")
    assert kinds(runs)[1] == "discarded deadline"


def test_a_failed_job_is_removed_and_its_end_reaches_no_later_job() -> None:
    runs = new_runs()
    first = runs.start("r")
    runs.note(first, What.ENQUEUED, "mail", job=JOB, sticks=True, is_repeatable=True)
    runs.end(failed := runs.jobs.pop(), JobState.FAILED)
    stick(runs, first)
    rerun(runs, "mail")
    removal, activation = runs.jobs
    runs.note(activation, What.ENQUEUED, "mail", job=JOB)
    runs.end(failed, result=b"1")
    runs.end(runs.jobs.pop(), result=b"2")
    assert (removal, runs.view("r").journal[-1].value) == (RemoveJobs([failed.id]), 2)


@pytest.mark.parametrize(
    ("notes", "reason"),
    [
        ([(What.DONE, "pay", {})], "has_effects"),
        ([(What.ATTEMPT_FAILED, "pay", {"serial": 1}), (What.REFUSED, "pay", {})], "has_effects"),
        ([(What.DONE, "pay", {"is_repeatable": True})], None),
        ([(What.REFUSED, "pay", {})], None),
        ([(What.ENQUEUED, "mail", {"job": JOB, "is_repeatable": True})], "unfinished"),
        ([(What.STEP_CANCELLED, "charge", {})], "bad_input"),
        ([(What.COMPENSATING, "", {})], "not_stuck"),
    ],
)
def test_a_retry_that_could_do_harm_is_refused_and_changes_nothing(notes: list[Any], reason: str | None) -> None:
    runs = new_runs()
    first = runs.start("r")
    runs.note(first, What.BEGUN, "charge")
    runs.note(first, What.DONE, "classify", is_repeatable=True)
    for what, step, fields in notes:
        runs.note(first, what, step, **fields)
    stick(runs, first)
    before = kinds(runs)
    assert getattr(rerun(runs, "classify"), "reason", None) == reason
    assert (kinds(runs) == before) == bool(reason)
    assert isinstance(rerun(runs, "classify", accepts=True), m.Summary) == (reason == "has_effects")


def test_a_run_is_retried_only_from_its_own_step_and_once_its_worker_has_left() -> None:
    runs = new_runs()
    first = runs.start("r")
    runs.note(first, What.DONE, "classify", is_repeatable=True)
    assert rerun(runs, "classify").reason == "not_stuck"
    seen = runs.note(first, What.STUCK, why="bug")
    assert rerun(runs, "classify").reason == "active"
    runs.end(first, seen=seen)
    assert rerun(runs, "clasify").detail == "The run has no step 'clasify'. It has classify."
    assert rerun(runs, "classify", if_state=State.COMPLETED).reason == "not_running"
    assert rerun(runs, "classify", "other").reason == "unknown"


def test_a_worker_of_the_last_release_gets_no_run_with_discarded_steps() -> None:
    runs = new_runs()
    first = runs.start("r")
    runs.note(first, What.DONE, "classify", is_repeatable=True)
    runs.note(first, What.COMPLETED)
    rerun(runs, "classify")
    leased = [LeasedJob(each.id, each.queue, each.arguments, 1, 1) for each in (first, runs.jobs.pop())]
    assert [can_read(Poll("w", [], 1, 1, reads=12), each) for each in leased] == [True, False]


def rerun_sample(runs: Runs) -> None:
    """Add the records of a run that is retried twice from a step, for `stored/version-14.msgpack`."""
    activation = runs.start("again")
    for end in What.STUCK, What.COMPLETED:
        runs.note(activation, What.ENQUEUED, "mail", job=JOB, is_repeatable=True)
        runs.end(runs.jobs.pop(), result=b"1")
        runs.note(activation, What.WAITING, "approve", wait_ns=S)
        runs.say(m.Answer("again", "approve", True))
        runs.note(activation, What.DONE, "pay")
        runs.end(activation, seen=runs.note(activation, end, why="bug"))
        assert rerun(runs, "mail", "again").reason == "has_effects"
        rerun(runs, "mail", "again", accepts=True)
        activation = runs.jobs.pop()
    runs.note(activation, What.SLEEPING, "approve", wait_ns=2 * S)
    runs.now_ns += 2 * S
    runs.apply([], [])
