"""The job queue's rules, with a clock that the test moves."""

from collections import Counter
from random import Random

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ropewalk.coordination.jobs import messages as m
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.messages import AttemptOutcome as Outcome
from ropewalk.coordination.jobs.messages import JobState, QueueSettings
from ropewalk.coordination.jobs.transitions import Transitions
from ropewalk.core.chain import Position
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import NO_ID, Batch, Received, Request
from ropewalk.errors import Rejected

S = 10**9


class Queue:
    """A machine with one queue, `mail`. Workers keep their leases until they report."""

    def __init__(self, version: int = JobMachine.version, **rules: int) -> None:
        self.version = version
        self.machine, self.now_ns, self.wakes_ns = JobMachine("jobs", OrderedStore()), 1_000 * S, None
        self.held: dict[str, list[tuple[str, int]]] = {}
        self.sent, self.events = [], []
        self.do(m.Define([QueueSettings("mail", **rules)], []))

    def do(self, *commands: object, messages: tuple = ()):
        requests = [Request(NO_ID, msgspec.msgpack.encode(each)) for each in commands]
        self.outcome = self.machine.apply(Batch(Position(1), self.now_ns, requests, messages, self.version))
        self.machine.check()
        self.wakes_ns = self.outcome.wakes_at_ns
        self.sent += self.outcome.sent
        self.events += self.outcome.events
        return msgspec.msgpack.decode(self.outcome.replies[-1], type=m.Reply) if commands else None

    def ask(self, query: object, kind: object):
        return msgspec.msgpack.decode(self.machine.read(msgspec.msgpack.encode(query)), type=kind)

    def add(self, *ids: str, queue: str = "mail", **options: object):
        return self.do(*(m.Enqueue(id_, queue, b"{}", **options) for id_ in ids))

    def poll(self, worker: str = "w", limit: int = 100, results=(), lease_s: int = 15, queues=("mail",)) -> m.Polled:
        ended = [(each.id, each.attempt) for each in results]
        held = [each for each in self.held.get(worker, []) if each not in ended]
        polled = self.do(m.Poll(worker, list(queues), limit, lease_s * 1_000, held, list(results)))
        self.held[worker] = [*held, *((job.id, job.attempt) for job in polled.jobs)]
        return polled

    def take(self, worker: str = "w", limit: int = 100, **options: object) -> list[str]:
        return [job.id for job in self.poll(worker, limit, **options).jobs]

    def end(self, id_: str, outcome: Outcome = Outcome.DONE, worker: str = "w", error: str = "") -> m.Polled:
        attempt = dict(self.held[worker])[id_]
        return self.poll(worker, 0, [m.AttemptResult(id_, attempt, outcome, worker.encode(), error)])

    def wait(self, seconds: float) -> None:
        end_ns = self.now_ns + int(seconds * S)
        while self.wakes_ns is not None and self.wakes_ns <= end_ns:
            self.now_ns = max(self.now_ns, self.wakes_ns)
            self.do()
        self.now_ns = end_ns

    def job(self, id_: str) -> m.JobView | None:
        return self.ask(m.GetJob(id_), m.JobView | None)

    def depth(self) -> m.QueueView:
        return self.ask(m.ListQueues(self.now_ns), list[m.QueueView])[0]


def test_a_known_id_gives_the_same_job_and_other_arguments_are_refused() -> None:
    queue = Queue()
    assert [queue.add("a").is_new, queue.add("a").is_new] == [True, False]
    assert queue.do(m.Enqueue("a", "mail", b"[]")).reason == "id_used"
    assert queue.take() == ["a"]


def test_higher_priorities_come_first_also_across_queues_and_equal_queues_take_turns() -> None:
    queue = Queue()
    queue.add("a", "b")
    queue.add("urgent", priority=5)
    queue.add("x", "y", queue="sms", settings=QueueSettings("sms"))
    queue.add("z", queue="sms", priority=1)
    assert queue.take(queues=("mail", "sms")) == ["urgent", "z", "a", "x", "b", "y"]


@pytest.mark.parametrize("rules", [{}, {"at_once": 7}, {"rate": 9, "rate_period_ns": S}])
def test_leasing_in_bulk_gives_the_replies_and_state_of_leasing_one_by_one(rules, monkeypatch) -> None:
    def history() -> list[object]:
        queue, random, seen = Queue(**rules), Random(1), []
        for _ in range(40):
            ids = [str(random.randrange(300)) for _ in range(random.randrange(1, 14))]
            per, priority = random.choice(["a", *[""] * 9]), random.randrange(2)
            queue.do(*(m.Enqueue(id_, "mail", bytes(int(id_) % 40), per, priority) for id_ in ids))
            queue.do(m.RemoveJobs([str(random.randrange(300)) for _ in range(30)]))
            results = [m.AttemptResult(*each, random.choice([*Outcome])) for each in queue.held.get("w", [])[2:]]
            seen += [queue.poll(limit=random.randrange(25), results=results), queue.machine.digest()]
            queue.wait(0.4)
        return [*seen, queue.events]

    monkeypatch.setattr("ropewalk.coordination.jobs.limits.POLL_BYTES", 200)
    in_bulk = history()
    monkeypatch.setattr(Transitions, "_lease_in_bulk", lambda _, _queue, _lane, _poll, _jobs, size, *__: size)
    assert history() == in_bulk


def test_at_once_holds_over_all_workers() -> None:
    queue = Queue(at_once=2)
    queue.add("a", "b", "c")
    assert [queue.take("w", 1), queue.take("v"), queue.take("u")] == [["a"], ["b"], []]
    queue.end("a")
    assert queue.take("u") == ["c"]


def test_a_value_with_many_jobs_does_not_hold_up_one_with_a_single_job() -> None:
    queue = Queue()
    queue.add(*map(str, range(1_000)), per="big")
    queue.add("single", per="small")
    assert queue.take(limit=3) == ["0", "single", "1"]


def test_a_rate_counts_for_each_value_and_its_end_announces_the_queue() -> None:
    queue = Queue(rate=2, rate_period_ns=10 * S)
    queue.add("a", "b", "c", per="ada")
    queue.add("d", per="ben")
    assert queue.take() == ["a", "d", "b"]
    queue.events.clear()
    queue.wait(9.9)
    assert (queue.take(), queue.events) == ([], [])
    queue.wait(0.1)
    assert [each.subject for each in queue.events] == ["ready/mail"]
    assert queue.take() == ["c"]


def test_pauses_double_with_jitter_and_a_dead_letter_has_every_error() -> None:
    queue = Queue(tries=3)
    queue.add("a")
    for number, pause_s in ((1, 1), (2, 2)):
        queue.take()
        queue.end("a", Outcome.FAILED, error=f"error {number}")
        assert pause_s * S < queue.job("a").due_ns - queue.now_ns <= 1.25 * pause_s * S
        assert queue.take() == []
        queue.wait(1.25 * pause_s)
    queue.take()
    queue.end("a", Outcome.FAILED, error="error 3")
    queue.wait(30 * 86_400)
    assert (queue.job("a").state, queue.depth().failed) == (JobState.FAILED, 1)
    assert [each.error for each in queue.job("a").attempts] == ["error 1", "error 2", "error 3"]
    assert queue.do(m.RetryJobs(["a", "b"], "ada")).count == 1
    assert [job.attempt for job in queue.poll().jobs] == [4]


def test_a_rejected_job_ends_at_once_and_is_forgotten_in_time() -> None:
    queue = Queue(kept_ns=60 * S)
    queue.add("a")
    queue.take()
    queue.end("a", Outcome.REJECTED)
    queue.wait(59)
    assert queue.job("a").state is JobState.REJECTED
    queue.wait(1)
    assert queue.machine.store.page(limit=1) == []


def test_a_job_that_kills_its_workers_uses_up_its_tries() -> None:
    queue = Queue(tries=2)
    queue.add("a")
    for worker in ("w", "v"):
        assert queue.take(worker) == ["a"]
        queue.wait(20)
    assert [each.outcome for each in queue.job("a").attempts] == [Outcome.LOST, Outcome.LOST]
    assert queue.job("a").state is JobState.FAILED


def test_a_worker_that_lost_its_lease_is_told_to_stop_and_its_result_is_refused() -> None:
    queue = Queue()
    queue.add("a")
    queue.take("frozen")
    queue.wait(20)
    queue.take("w")
    assert queue.poll("frozen").stop == [("a", 1)]
    assert queue.end("a", worker="frozen").refused == [("a", 1)]
    queue.end("a")
    assert queue.job("a").result == b"w"


@pytest.mark.parametrize(("version", "ids", "ready"), [(12, "ab", 2), (12, "a", 0), (11, "ab", 0)])
def test_a_first_loss_that_uses_no_try_has_no_pause(version: int, ids: str, ready: int) -> None:
    queue = Queue(version)
    queue.add(*ids)
    queue.take("killed")
    queue.now_ns += 20 * S
    queue.add("later", due_ns=queue.now_ns + 100 * S)
    assert (queue.depth().running, queue.depth().waiting) == (0, ready)


def test_heartbeats_keep_a_lease_and_one_that_ends_an_outage_counts() -> None:
    queue = Queue()
    queue.add("a")
    queue.take()
    for _ in range(5):
        queue.wait(10)
        assert queue.poll().stop == []
    queue.now_ns += 100 * S
    assert queue.poll().stop == []


def test_a_poll_whose_reply_was_lost_can_be_repeated() -> None:
    queue = Queue()
    queue.add("a", "b", "c")
    queue.take(limit=1)
    poll = m.Poll("w", ["mail"], 1, 15_000, results=[m.AttemptResult("a", 1, Outcome.DONE)])
    leased = m.LeasedJob("b", "mail", b"{}", 1, 2, incarnation=queue.job("b").incarnation)
    assert queue.do(poll) == queue.do(poll) == m.Polled([leased], [], [])
    assert queue.depth().done == 1


def test_a_job_that_is_handed_back_uses_no_try() -> None:
    queue = Queue(tries=1)
    queue.add("a")
    queue.take()
    queue.do(m.Poll("w", ["mail"], 0, 1, is_leaving=True))
    assert queue.depth().workers == 0
    assert queue.take("v") == ["a"]


def test_a_cancelled_job_keeps_its_place_in_at_once_until_its_worker_has_stopped() -> None:
    queue = Queue(at_once=1)
    queue.add("a", "b", "c")
    queue.add("later", due_ns=queue.now_ns + S)
    queue.take()
    assert queue.do(m.CancelJobs(["a", "b", "later"], "ada", "typo")).count == 3
    assert (queue.poll().stop, queue.take("v")) == ([("a", 1)], [])
    queue.end("a", Outcome.RELEASED)
    assert (queue.job("a").state, queue.job("a").note) == (JobState.CANCELLED, "Cancelled by ada: typo")
    queue.wait(2)
    assert (queue.take("v"), queue.depth().waiting) == (["c"], 0)


def test_a_paused_or_undefined_queue_keeps_its_jobs() -> None:
    queue = Queue()
    queue.add("a")
    queue.add("x", queue="sms")
    queue.do(m.PauseQueue("mail"))
    assert queue.take(queues=("mail", "sms")) == []
    queue.do(m.Define([QueueSettings("sms")], []), m.PauseQueue("mail", is_paused=False))
    assert queue.take(queues=("mail", "sms")) == ["a", "x"]


def test_the_sender_of_a_job_hears_of_its_end_and_an_unreadable_message_is_a_dead_letter() -> None:
    queue = Queue(tries=1)
    enqueue = msgspec.msgpack.encode(m.Enqueue("a", "mail", b"{}", reply_to="runs/0"))
    queue.do(messages=(Received("runs/0", b"\x01"), Received("runs/0", enqueue)))
    assert [each.index for each in queue.outcome.failures] == [0]
    queue.take()
    queue.end("a", Outcome.FAILED, error="down")
    [sent] = queue.sent
    assert (sent.to, msgspec.msgpack.decode(sent.command, type=m.JobEnded).error) == ("runs/0", "down")
    assert queue.do(m.RetryJobs(["a"])).unchanged["a"].reason == "is_step"


def test_lists_are_newest_first_and_the_age_is_that_of_the_oldest_waiting_job() -> None:
    queue = Queue()
    for id_ in "abcd":
        queue.add(id_)
        queue.wait(1)
    queue.take(limit=1)
    queue.do(m.CancelJobs(["c", "b"]))
    first = queue.ask(m.ListJobs(limit=3), m.JobPage)
    assert [job.id for job in [*first.items, *queue.ask(m.ListJobs(before=first.next), m.JobPage).items]] == [*"dcba"]
    assert [job.id for job in queue.ask(m.ListJobs(state=JobState.RUNNING), m.JobPage).items] == ["a"]
    assert queue.depth().oldest_ns == queue.now_ns - S


def test_setting_the_time_back_keeps_the_remaining_delay() -> None:
    queue = Queue()
    queue.add("a", due_ns=queue.now_ns + 10 * S)
    queue.machine.rewind(500 * S)
    queue.now_ns -= 500 * S
    queue.do()
    queue.wait(9)
    assert queue.take() == []
    queue.wait(1)
    assert queue.take() == ["a"]


def test_a_due_time_fires_once_and_not_after_its_schedule_has_changed() -> None:
    queue, nightly = Queue(), m.ScheduleSettings("nightly", "0 2 * * *", "UTC")
    queue.do(m.Define([], [nightly]))
    fire = m.Fire(nightly, queue.now_ns, queue.now_ns + S, [m.Enqueue("a", "mail", b"{}")])
    assert queue.do(fire).reason == "early"
    queue.wait(2)
    assert [queue.do(fire).count, queue.do(fire).reason] == [1, "outdated"]
    queue.do(m.Define([], [m.ScheduleSettings("nightly", "0 3 * * *", "UTC")]))
    assert queue.do(m.Fire(nightly, queue.now_ns, queue.now_ns + 1)).reason == "outdated"


def test_a_command_beyond_a_limit_is_refused_before_it_is_written() -> None:
    with pytest.raises(Rejected, match="arguments"):
        Queue().machine.vet(msgspec.msgpack.encode(m.Enqueue("a", "mail", bytes(2_000_000))))


ACTIONS = st.one_of(
    st.tuples(st.just("add"), st.sampled_from("xy"), st.integers(0, 2), st.sampled_from([0, 0, 3])),
    st.tuples(st.just("take"), st.sampled_from("wv"), st.integers(1, 4)),
    st.tuples(st.just("end"), st.sampled_from("wv"), st.sampled_from(list(Outcome)[:4])),
    st.tuples(st.just("wait"), st.sampled_from([0.1, 1, 4, 20])),
    st.tuples(st.sampled_from([m.CancelJobs, m.RetryJobs, m.RemoveJobs]), st.integers(0, 9)),
    st.tuples(st.just("restart")),
)


@settings(max_examples=100, deadline=None)
@given(st.lists(ACTIONS, min_size=20, max_size=60))
def test_limits_hold_and_every_job_ends_whatever_happens(actions: list[tuple]) -> None:
    queue, owners, starts = Queue(at_once=2, rate=3, rate_period_ns=5 * S, tries=3), {}, []

    def take(worker: str, limit: int) -> None:
        starts.extend((owners[id_], queue.now_ns) for id_ in queue.take(worker, limit))
        running = queue.ask(m.ListJobs(state=JobState.RUNNING), m.JobPage).items
        assert max(Counter(job.per for job in running).values(), default=0) <= 2
        assert max(Counter(per for per, at in starts if at > queue.now_ns - 5 * S).values(), default=0) <= 3

    for action in actions:
        match action:
            case "add", per, priority, delay_s:
                owners[id_ := str(len(owners))] = per
                queue.add(id_, per=per, priority=priority, due_ns=queue.now_ns + delay_s * S)
            case "take", worker, limit:
                take(worker, limit)
            case "end", worker, outcome:
                for id_, attempt in queue.held.get(worker, [])[:1]:
                    queue.poll(worker, 0, [m.AttemptResult(id_, attempt, outcome)])
            case "wait", seconds:
                queue.wait(seconds)
            case command, number:
                queue.do(command([str(number)]))
            case _:
                before, queue.machine = queue.machine, JobMachine("jobs", queue.machine.store)
                digest = before.digest()
                queue.machine.load(before.save().parts)
                assert queue.machine.digest() == digest
    while (depth := queue.depth()).waiting + depth.delayed + depth.running:
        assert queue.now_ns < 10_000 * S
        take("last", 100)
        for id_, _ in list(queue.held["last"]):
            queue.end(id_, worker="last")
        queue.wait(5)


def test_a_late_copy_of_a_poll_takes_no_jobs_and_frees_no_place() -> None:
    queue, first = Queue(at_once=2), m.Poll("w", ["mail"], 9, 15_000, number=1)
    queue.add("a")
    queue.do(first)
    queue.add("b")
    queue.do(m.CancelJobs(["a"]))
    assert [job.id for job in queue.do(first).jobs] == ["a"]
    assert queue.do(m.Poll("w", ["mail"], 0, 15_000, [("a", 1)], number=2)).stop == [("a", 1)]
    queue.do(first)
    assert (queue.job("a").state, queue.job("b").state) == (JobState.RUNNING, JobState.WAITING)
    queue.do(m.Poll("w", ["mail"], 0, 15_000, is_leaving=True, number=4))
    assert not queue.do(m.Poll("w", ["mail"], 9, 15_000, number=3)).jobs


def test_the_result_of_a_deleted_job_does_not_count_for_a_new_one_with_its_id() -> None:
    queue = Queue()
    queue.add("a")
    queue.take()
    queue.do(m.RemoveJobs(["a"]))
    queue.add("a")
    queue.take()
    assert queue.poll(results=[m.AttemptResult("a", 1, Outcome.DONE)]).refused == [("a", 1)]
    assert queue.job("a").state is JobState.RUNNING


@pytest.mark.parametrize("rules", [{"at_once": 1}, {"rate": 1, "rate_period_ns": 86_400 * S}])
def test_a_raised_limit_frees_the_waiting_jobs_of_all_lanes(rules) -> None:
    queue, lanes = Queue(**rules), 1_100
    queue.do(*(m.Enqueue(str(number), "mail", b"{}", per=str(number % lanes)) for number in range(2 * lanes)))
    assert len(queue.take(limit=1_000) + queue.take(limit=1_000)) == lanes
    queue.do(m.Define([QueueSettings("mail")], []))
    queue.wait(0)
    assert len(queue.take(limit=1_000) + queue.take(limit=1_000)) == lanes


def test_a_record_ends_a_bounded_number_of_leases_and_passes_a_bounded_number_of_empty_lanes() -> None:
    queue, ids = Queue(tries=1), [str(number) for number in range(1_100)]
    queue.do(*(m.Enqueue(id_, "mail", b"{}", per=id_) for id_ in [*ids, "last"]))
    queue.do(m.CancelJobs(ids[:1_000]), m.CancelJobs(ids[1_000:]))
    assert [queue.take(), queue.ask(m.HasReadyJobs(["mail"]), bool), queue.take()] == [[], True, ["last"]]
    queue.do(m.RetryJobs(ids[:1_000]), m.RetryJobs(ids[1_000:]))
    queue.take(limit=1_000), queue.take(limit=1_000)
    queue.now_ns += 20 * S
    queue.do()
    assert queue.depth().waiting == 1_024
    queue.wait(0)
    assert queue.depth().waiting == 1_101


def test_a_message_whose_id_belongs_to_another_job_is_a_dead_letter() -> None:
    queue = Queue()
    queue.add("a")
    same, other = (
        Received("shop/0", msgspec.msgpack.encode(m.Enqueue("a", "mail", each))) for each in (b"{}", b"[]")
    )
    queue.do(messages=(same, other))
    assert [each.index for each in queue.outcome.failures] == [1]


def test_setting_the_time_back_moves_only_cursors_that_are_in_the_future() -> None:
    queue, past, future = Queue(), *(m.ScheduleSettings(name, "0 2 * * 1", "UTC") for name in "ab")
    queue.do(m.Define([], [past]))
    queue.wait(500)
    queue.do(m.Define([], [past, future]))
    queue.machine.rewind(400 * S)
    queue.now_ns -= 400 * S
    queue.do()
    assert [each.through_ns for each in queue.ask(m.ListSchedules(), list[m.ScheduleView])] == [1_000 * S, 1_100 * S]


def test_a_due_time_whose_job_is_refused_counts_as_skipped() -> None:
    queue, nightly = Queue(), m.ScheduleSettings("nightly", "0 2 * * *", "UTC")
    queue.do(m.Define([], [nightly]), m.Enqueue("a", "mail", b"{}"))
    queue.wait(1)
    assert queue.do(m.Fire(nightly, queue.now_ns - S, queue.now_ns, [m.Enqueue("a", "mail", b"[]")])).count == 0
    assert [(each.skipped, each.last_job) for each in queue.ask(m.ListSchedules(), list[m.ScheduleView])] == [(1, "")]


def test_a_large_job_is_leased_alone_and_in_its_turn() -> None:
    queue = Queue()
    queue.do(*(m.Enqueue(id_, "mail", bytes(1_000_000 if id_ in "CD" else 9)) for id_ in "abCDef"))
    assert [queue.take() for _ in range(4)] == [["a", "b"], ["C"], ["D"], ["e", "f"]]


@pytest.mark.parametrize(("version", "failures"), [(7, 1), (8, 0)])
def test_a_large_job_in_a_message_replays_as_its_version_took_it(version, failures) -> None:
    queue = Queue(version)
    queue.do(messages=(Received("app/0", msgspec.msgpack.encode(m.Enqueue("a", "mail", bytes(131_073)))),))
    assert (len(queue.outcome.failures), queue.depth().waiting) == (failures, 1 - failures)


def test_a_page_of_large_jobs_ends_early(monkeypatch) -> None:
    monkeypatch.setattr("ropewalk.coordination.jobs.limits.JOBS_SCANNED_BYTES", 200)
    queue = Queue()
    queue.do(*(m.Enqueue(id_, "mail", bytes(100)) for id_ in "abc"))
    first = queue.ask(m.ListJobs(), m.JobPage)
    second = queue.ask(m.ListJobs(before=first.next), m.JobPage)
    assert [[job.id for job in page.items] for page in (first, second)] == [["c", "b"], ["a"]]
