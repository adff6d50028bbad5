"""The machine's rules of versions 12 and 13: the backlog of unread signals, and the comparison of repeated starts."""

import pytest

from ropewalk.coordination.jobs.messages import Enqueue, LeasedJob, Poll
from ropewalk.coordination.jobs.releases import can_read
from ropewalk.coordination.workflows import messages as m
from ropewalk.coordination.workflows.limits import COMPARISON_KEPT_S
from ropewalk.coordination.workflows.service import _id
from ropewalk.coordination.workflows.state import RepeatedStart, What, home_of
from ropewalk.core.codec import decode_value, encode_value
from ropewalk.core.machine import Received
from tests.coordination.workflows.test_continuation import TERMS, continue_
from tests.coordination.workflows.test_dispatch import Runs, S


def started(version: int = 12) -> tuple[Runs, Enqueue]:
    runs = Runs(defers_timeouts=True)
    runs.version = version
    runs.say(m.Start("r", "order", 1, stamp=b"old", terms=TERMS))
    return runs, runs.jobs.pop()


def with_backlog(count: int, version: int = 12) -> tuple[Runs, Enqueue]:
    runs, job = started(version)
    runs.apply([m.Answer("r", "said", number) for number in range(count)] + [m.Answer("r", "late", "x")], [])
    continue_(runs, job)
    return runs, runs.jobs.pop()


def journal(runs: Runs, **options: bool) -> list[tuple[What, bytes]]:
    pages: list[m.JournalPage] = []
    while not pages or pages[-1].next:
        query = m.GetJournal("r", pages[-1].next if pages else "", **options)
        pages.append(decode_value(runs.machine.read(encode_value(query)), m.JournalPage))
    return [(each.what, each.value) for page in pages for each in page.entries]


def turn(runs: Runs, job: Enqueue) -> Enqueue:
    """Read one queued signal, and continue."""
    number = runs.note(job, What.WAITING, "said#wait1", signal="said", wait_ns=S)
    runs.note(job, What.RECEIVED, "said#wait1", digest=(number - 1).to_bytes(4))
    continue_(runs, job)
    return runs.jobs.pop()


def enqueue(runs: Runs, input_: int, stamp: bytes = b"new") -> None:
    start = m.StartWithOptions("r", "order", input_, replaces_cancelled=True, stamp=stamp, terms=TERMS)
    runs.apply([], [Received("shop/0", encode_value(start))])


def repeated_starts(runs: Runs) -> list[RepeatedStart]:
    return decode_value(runs.machine.read(encode_value(m.ListRepeatedStarts())), list[RepeatedStart])


def failures(runs: Runs) -> list[str]:
    return [each.error for _, outcome in runs.log for each in outcome.failures]


def test_a_turn_reads_and_writes_as_much_with_a_long_backlog_as_with_a_short_one() -> None:
    def cost(count: int) -> tuple[int, int]:
        runs, job = with_backlog(count)
        before = len(runs.log)
        turn(runs, job)
        return len(journal(runs)), sum(len(each) for _, outcome in runs.log[before:] for each in outcome.written)

    assert cost(3) == cost(100)


def test_the_signals_that_version_11_has_carried_move_to_the_backlog() -> None:
    runs, job = with_backlog(2, version=11)
    assert len(journal(runs)) == 4
    runs.version = 12
    continue_(runs, job)
    assert len(journal(runs)) == 1
    assert [each.value for each in runs.view("r").journal[1:]] == [0, 1, "x"]


def continue_by(runs: Runs, job: Enqueue, *, is_earlier_worker: bool) -> Enqueue:
    runs.note(job, What.CONTINUED, value=encode_value(2), terms=TERMS, reads_backlog=not is_earlier_worker)
    return runs.jobs.pop()


@pytest.mark.parametrize(
    ("version", "is_earlier_worker", "has_backlog"),
    [(11, False, False), (12, True, True), (13, True, False), (13, False, True)],
)
def test_a_worker_of_release_0_8_can_run_the_runs_that_it_continues(
    version: int, is_earlier_worker: bool, has_backlog: bool
) -> None:
    runs, job = started(version)
    runs.apply([m.Answer("r", "said", 0), m.Answer("r", "late", "x")], [])
    job = continue_by(runs, job, is_earlier_worker=is_earlier_worker)
    is_readable = can_read(Poll("w", [], 1, 1, reads=11), LeasedJob(job.id, job.queue, job.arguments, 1, 1))
    assert (is_readable, len(journal(runs))) == ((False, 1) if has_backlog else (True, 3))
    assert [each.value for each in runs.view("r").journal[1:]] == [0, "x"]


def test_a_backlog_is_kept_if_an_earlier_node_has_dropped_the_workers_mark() -> None:
    runs, job = with_backlog(2)
    runs.version = 13
    runs.say(m.Answer("r", "other", "y"))
    continue_by(runs, job, is_earlier_worker=True)
    assert len(journal(runs)) == 1
    assert [each.value for each in runs.view("r").journal[1:]] == [0, 1, "x", "y"]


def test_a_fetched_signal_that_is_copied_unread_stays_behind_an_earlier_one() -> None:
    runs, job = started(13)
    runs.say(m.Answer("r", "said", 0))
    job = continue_by(runs, job, is_earlier_worker=False)
    runs.apply([m.Answer("r", "late", "x"), m.Answer("r", "said", 1)], [])
    number = runs.note(job, What.WAITING, "said#wait1", signal="said", wait_ns=S)
    runs.note(job, What.RECEIVED, "said#wait1", digest=(number - 1).to_bytes(4))
    runs.note(job, What.WAITING, "said#wait2", signal="said", wait_ns=S)
    for _ in range(2):
        job = continue_by(runs, job, is_earlier_worker=True)
        assert [each.value for each in runs.view("r").journal[1:]] == ["x", 1]


def test_a_repeated_note_fetches_no_second_signal() -> None:
    runs, job = with_backlog(3)
    assert [runs.note(job, What.WAITING, "said#wait1", signal="said", wait_ns=S) for _ in range(2)] == [3, 3]
    assert [what for what, _ in journal(runs)] == [What.WAITING, What.SIGNALLED, What.STARTED]


def test_the_pages_with_the_backlog_have_each_signal_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ropewalk.coordination.workflows.queries.JOURNAL_PAGE_MAX", 2)
    runs, _ = with_backlog(3)
    runs.say(m.Answer("r", "said", 3))
    values = [decode_value(value, object) for _, value in journal(runs, with_backlog=True)[1:]]
    assert values == [0, 1, 2, "x", 3]


@pytest.mark.parametrize(("reads", "expected"), [(11, False), (12, True)])
def test_a_worker_that_would_misorder_racing_waits_gets_no_run_with_a_backlog(reads: int, expected: bool) -> None:
    _, job = with_backlog(1)
    assert can_read(Poll("w", [], 1, 1, reads=reads), LeasedJob(job.id, job.queue, job.arguments, 1, 1)) is expected


def test_the_backlog_and_a_repeated_start_move_with_their_id_in_a_split() -> None:
    runs, _ = with_backlog(2)
    enqueue(runs, 7)
    [row] = repeated_starts(runs)
    assert {*map(home_of, runs.machine._state), _id(m.SettleStart("r", row.key, is_repeat=True))} == {"r"}


def test_a_successor_gets_nothing_of_the_backlog() -> None:
    runs, job = with_backlog(2)
    runs.say(m.Operate("r", What.CANCELLED, "ada"))
    enqueue(runs, 7)
    runs.note(job, What.COMPENSATING)
    runs.note(job, What.COMPENSATED)
    view = runs.view("r")
    assert (view.input, view.unread_signals, [each.value for each in view.incidents]) == (7, 0, [0, 1, "x"])


def test_an_accepted_repeat_needs_no_second_comparison_also_in_later_runs() -> None:
    runs, job = started()
    enqueue(runs, 7)
    [row] = repeated_starts(runs)
    runs.say(m.SettleStart("r", row.key, is_repeat=True))
    continue_(runs, job)
    enqueue(runs, 7)
    assert (repeated_starts(runs), failures(runs)) == ([], [])
    enqueue(runs, 7, b"newer")
    assert len(repeated_starts(runs)) == 1


def test_a_conflict_starts_nothing_although_the_run_was_cancelled_meanwhile() -> None:
    runs, _ = started()
    enqueue(runs, 7)
    runs.say(m.Operate("r", What.CANCELLED, "ada"))
    runs.say(m.SettleStart("r", repeated_starts(runs)[0].key, is_repeat=False))
    [failure] = failures(runs)
    assert "already used" in failure
    assert runs.machine._state["r"].successor == ()
    assert not any(isinstance(each, RepeatedStart) for each in runs.machine._state.values())


def test_a_start_that_nobody_compares_becomes_a_dead_letter() -> None:
    runs, _ = started()
    enqueue(runs, 7)
    runs.now_ns += COMPARISON_KEPT_S * S
    runs.apply([], [])
    assert (repeated_starts(runs), len(failures(runs))) == ([], 1)


@pytest.mark.parametrize(("version", "stamp"), [(11, b"new"), (12, b"old")])
def test_a_start_under_earlier_rules_or_from_the_same_code_is_refused_at_once(version: int, stamp: bytes) -> None:
    runs, _ = started(version)
    enqueue(runs, 7, stamp)
    assert (repeated_starts(runs), len(failures(runs))) == ([], 1)


def sample() -> bytes:
    """Return `stored/version-12.msgpack`."""
    runs, job = with_backlog(3)
    runs.say(m.Answer("r", "said", 3))
    runs.apply([m.Answer("r", f"early-{number}", None) for number in range(50)], [])
    enqueue(runs, 7)
    middle, parts = len(runs.log), runs.machine.save().parts
    runs.say(m.SettleStart("r", repeated_starts(runs)[0].key, is_repeat=True))
    enqueue(runs, 8)
    runs.say(m.SettleStart("r", repeated_starts(runs)[0].key, is_repeat=False))
    runs.note(job := turn(runs, job), What.WAITING, "late", wait_ns=S)
    runs.note(job, What.CONTINUED, value=encode_value(3), terms=TERMS, drops_unread=True)
    runs.note(runs.jobs.pop(), What.COMPLETED)
    runs.now_ns += 2 * 86_400 * S
    runs.apply([], [])
    log = [(batch, outcome.replies, outcome.sent, outcome.events) for batch, outcome in runs.log]
    return encode_value((log, middle, parts, runs.machine.digest()))


def sample_of_version_13() -> bytes:
    """Return `stored/version-13.msgpack`."""
    runs, job = started(13)
    runs.apply([m.Answer("r", "said", 0), m.Answer("r", "late", "x")], [])
    job = continue_by(runs, job, is_earlier_worker=True)
    middle, parts = len(runs.log), runs.machine.save().parts
    runs.say(m.Answer("r", "said", 1))
    job = continue_by(runs, job, is_earlier_worker=False)
    continue_by(runs, job, is_earlier_worker=True)
    log = [(batch, outcome.replies, outcome.sent, outcome.events) for batch, outcome in runs.log]
    return encode_value((log, middle, parts, runs.machine.digest()))
