"""The job queue and the journal keep messages that arrive before their run, and replay a stored sample of that."""

from pathlib import Path

import pytest

from ropewalk.coordination.jobs import messages as jobs
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.messages import Issued
from ropewalk.coordination.workflows import messages as m
from ropewalk.coordination.workflows.limits import ANSWER_KEPT_S, EARLY_MAX
from ropewalk.coordination.workflows.state import What
from ropewalk.core.codec import decode_value, encode_value
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import Batch, Received
from tests.coordination.jobs.test_splits import SETTINGS, Partitions
from tests.coordination.workflows.test_dispatch import Runs, S


def mail(*commands):
    return [Received("shop/0", encode_value(each)) for each in commands]


@pytest.fixture
def runs():
    runs = Runs()
    runs.version = 4
    return runs


@pytest.mark.parametrize(
    ("version", "start", "state"),
    [
        (4, Issued(), "cancelled"),
        (4, Issued("other", 4), "cancelled"),
        (4, Issued("other", 5), "waiting"),
        (4, Issued("shop", 4), "waiting"),
        (3, Issued(), "waiting"),
    ],
)
def test_a_cancellation_outlasts_a_split_and_stops_only_a_start_that_it_overtook(version, start, state):
    queues = Partitions(2)
    queues.version = version
    queues.submit(jobs.Define(SETTINGS, []))
    queues.write(0, mail=[("shop/0", encode_value(jobs.CancelJobs(["a"], issued=Issued("shop", 5))))])
    queues.submit(jobs.SplitQueue("fax"))
    for _ in range(10):
        queues.deliver(10)
        queues.write(0)
    queues.write(0, mail=[("shop/1", encode_value(jobs.Enqueue("a", "fax", b"{}", issued=start)))])
    queues.deliver(10)
    assert queues.read(jobs.GetJob("a"), jobs.JobView, 1).state == state
    queues.time_ns += 86_400 * S
    queues.write(0)
    assert not [*queues.machines[0].store.items(b"")]


def test_the_dead_letter_of_an_answer_can_be_retried_once_its_run_has_started(runs):
    runs.apply([], mail(m.Answer("7", "go", 1, keyed_id="order:7")))
    runs.now_ns += ANSWER_KEPT_S * S
    runs.apply([], [])
    [failure] = runs.apply([], []).failures
    runs.start("order:7")
    assert len(runs.view("order:7").journal) == 1
    assert not runs.apply([], [Received("", failure.command)]).failures
    assert runs.view("order:7").journal[-1].value == 1


@pytest.mark.parametrize(("version", "answered"), [(14, "order:k"), (15, "own")])
def test_a_stored_answer_reaches_its_callers_run_from_version_15(runs, version, answered):
    runs.version, ids = version, ["order:k", "own"]
    for id_ in ids:
        runs.say(m.Start(id_, "order"))
    stored = {"type": "workflow_answer", "id": "k", "name": "go", "value": 2, "keyed_id": "order:k"}
    assert not runs.apply([], mail(stored | {"callers_id": "own"})).failures
    assert [each for each in ids if runs.view(each).journal[-1].value == 2] == [answered]


@pytest.mark.parametrize("has_started", [False, True])
def test_an_answer_over_the_limit_is_a_dead_letter(runs, has_started):
    if has_started:
        runs.start("r")
    answers = [m.Answer("r", str(number), keyed_id="order:r") for number in range(EARLY_MAX + 1)]
    assert [each.index for each in runs.apply([], mail(*answers)).failures] == [EARLY_MAX]


@pytest.mark.parametrize("version", [1, 3, 4, 5])
def test_replicas_keep_the_types_of_an_answer_only_if_all_of_them_can(version):
    plain, stamped = Runs(), Runs()
    for runs, extra in (plain, {}), (stamped, {"types": b"{}"}):
        runs.version = version
        runs.say(m.Start("r", "order", None))
        runs.apply([], mail({"type": "workflow_answer", "id": "r", "name": "go", "value": 2, **extra}))
        assert runs.view("r").journal[-1].value == 2
    assert (plain.machine.digest() == stamped.machine.digest()) == (version < 5)


def test_a_held_wait_times_out_within_a_minute_of_its_resumption(runs):
    runs.note(runs.start("r"), What.WAITING, "go", wait_ns=S)
    for is_held in True, True, False:
        runs.say(m.HoldTimeouts(is_held))
        runs.now_ns += 60 * S
        runs.apply([], [])
        assert bool(runs.view("r").waits_for) == is_held


@pytest.mark.parametrize("name", ["jobs", "workflows"])
@pytest.mark.parametrize("is_restored", [False, True])
def test_the_stored_sample_gives_the_same_state(name, is_restored):
    sample = (Path(__file__).parent / name / "stored/early-messages.msgpack").read_bytes()
    early, snapshot, start, digest = decode_value(sample, tuple[Batch, dict[str, bytes], Batch, bytes])
    machine = JobMachine("jobs", OrderedStore()) if name == "jobs" else Runs().machine
    machine.load(snapshot) if is_restored else machine.apply(early)
    machine.apply(start)
    assert machine.digest() == digest
