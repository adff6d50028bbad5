"""The rules of version 14: incidents stay, and no signal, refusal or cancellation is taken for another."""

from typing import Any

import pytest

from ropewalk.coordination.jobs.messages import A_COMMAND, Enqueue, Issued, JobEnded, JobState
from ropewalk.coordination.workflows import messages as m
from ropewalk.coordination.workflows.state import HAS_UNDO, LATER_ATTEMPT, RunTerms, What
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import Received
from tests.coordination.workflows.test_dispatch import Runs, S
from tests.coordination.workflows.test_reruns import rerun_sample

DAY = 86_400 * S
TERMS = RunTerms(reuse="new", is_keyed=True)
VERSIONS = pytest.mark.parametrize("version", [13, 14])


def runs_of(version: int) -> Runs:
    runs = Runs()
    runs.version = version
    return runs


def send(runs: Runs, message: Any, sender: str = "shop/0") -> None:
    runs.apply([], [Received(sender, encode_value(message))])


def wait(runs: Runs, duration_ns: int) -> None:
    runs.now_ns += duration_ns
    runs.apply([], [])


def pay(runs: Runs, euros: int) -> None:
    send(runs, m.Answer("k", "paid", euros, keyed_id="r", issued=Issued("shop/0", runs.now_ns)))


def enqueue(runs: Runs) -> None:
    issued = Issued("shop/0", runs.now_ns)
    send(runs, m.StartWithOptions("r", "order", terms=TERMS, issued=issued, replaces_cancelled=True))


def fail_and_refuse(runs: Runs, activation: Enqueue) -> None:
    """Let a step's job fail with receipts, and then be refused."""
    job = Enqueue("-", "charge", b"{}")
    runs.note(activation, What.ENQUEUED, "charge", job=job, value=HAS_UNDO, sticks=True)
    id_ = runs.jobs.pop().id
    send(runs, JobEnded(id_, JobState.FAILED, error="OSError", failures=1, receipts=b"\x80"), "shop-jobs/0")
    runs.note(activation, What.ENQUEUED, "charge", job=job.with_options(receipts=b"\x80"), value=HAS_UNDO, serial=1)
    send(runs, JobEnded(id_, JobState.REJECTED, error="Refuse: declined"), "shop-jobs/0")


@VERSIONS
def test_an_incident_stays_until_it_is_discarded(version: int) -> None:
    runs = runs_of(version)
    runs.start("r")
    for euros in 1, 2, 3:
        pay(runs, euros)
    wait(runs, 30 * DAY)
    incidents = runs.view("r").incidents
    assert len(incidents) == (2 if version == 14 else 0)
    if incidents:
        assert runs.say(m.DiscardIncidents("r", [incidents[0].cursor])) == 1
        assert [each.kind for each in runs.machine.findings(runs.now_ns)] == ["workflow_incidents"]
        assert runs.say(m.DiscardIncidents("r")) == 1
    assert list(runs.machine.findings(runs.now_ns)) == []


@VERSIONS
def test_each_equal_signal_of_a_command_is_an_incident(version: int) -> None:
    runs = runs_of(version)
    runs.start("r")
    for _ in range(3):
        pay(runs, 50)
    assert [each.value for each in runs.view("r").incidents] == ([50, 50] if version == 14 else [])


@VERSIONS
def test_only_the_first_run_of_a_key_takes_an_earlier_signal(version: int) -> None:
    runs, taken = runs_of(version), []
    for _ in range(2):
        pay(runs, 50)
        wait(runs, S)
        enqueue(runs)
        taken.append(any(each.what is What.ANSWERED for each in runs.view("r").journal))
        runs.note(runs.jobs.pop(), What.COMPLETED)
        wait(runs, 2 * DAY)
    assert taken == [True, version < 14]


@VERSIONS
@pytest.mark.parametrize("who", ["ada", A_COMMAND])
def test_only_a_command_cancels_the_run_that_is_to_replace_a_cancelled_one(version: int, who: str) -> None:
    runs = runs_of(version)
    enqueue(runs)
    runs.say(m.Operate("r", What.CANCELLED, A_COMMAND))
    enqueue(runs)
    runs.say(m.Operate("r", What.CANCELLED, who))
    runs.note(runs.jobs[0], What.COMPENSATED)
    assert (runs.view("r").summary.state == "running") == (version == 14 and who == "ada")


@VERSIONS
def test_a_steps_job_passes_on_its_receipts_and_its_doubt(version: int) -> None:
    runs = runs_of(version)
    fail_and_refuse(runs, runs.start("r"))
    assert runs.jobs[-1].options.receipts == (b"\x80" if version == 14 else b"")
    assert runs.view("r").journal[-1].who == (LATER_ATTEMPT if version == 14 else "")


def sample() -> bytes:
    """Return `stored/version-14.msgpack`."""
    runs = runs_of(14)
    enqueue(runs)
    fail_and_refuse(runs, activation := runs.jobs.pop())
    for _ in range(3):
        pay(runs, 50)
    middle, parts = len(runs.log), runs.machine.save().parts
    runs.note(activation, What.REFUSED, "pack", is_doubtful=True)
    runs.note(activation, What.COMPLETED)
    wait(runs, 30 * DAY)
    pay(runs, 60)
    enqueue(runs)
    runs.say(m.DiscardIncidents("r"))
    rerun_sample(runs)
    log = [(batch, outcome.replies, outcome.sent, outcome.events) for batch, outcome in runs.log]
    return encode_value((log, middle, parts, runs.machine.digest()))
