"""Jobs in shards end once, and keep the limits, pauses and cancellations of one queue, however late the mail is."""

from collections import Counter, defaultdict, deque
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
from msgspec.msgpack import decode, encode

from ropewalk.coordination.jobs import messages as m
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.routing import QueueRouter, merged_queues
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import NO_ID, Batch, Received, Request
from ropewalk.storage.ports.read_levels import STRONG
from ropewalk.testing.virtual_time import run_virtual

S = 10**9
SHARDS = 1, 2
MAIL = m.QueueSettings("mail", tries=100, pause_max_ns=S)


class Queues:
    """Partition 0, two shards, and one for a split. Each has a worker, and each pair of logs has its own mail."""

    def __init__(self):
        self.machines = [JobMachine("jobs", OrderedStore(), number) for number in range(4)]
        self.mail, self.held = defaultdict(deque), [[] for _ in self.machines]
        self.records = []
        self.time_ns, self.ends = 1_700_000_000 * S, Counter()
        self.submit(m.Define([MAIL], []))
        assert self.submit(m.AddShards(2)) == m.Changed(2)
        self.deliver_all()

    def write(self, number, requests=(), mail=()):
        requests = [Request(NO_ID, encode(each)) for each in requests]
        self.records.append((number, batch := Batch(1, self.time_ns, requests, mail, JobMachine.version)))
        outcome = self.machines[number].apply(batch)
        assert not outcome.failures
        self.machines[number].check()
        for each in outcome.sent:
            self.mail[f"jobs/{number}", int(each.to[-1])].append(each.command)
        self.ends.update(each.subject[4:] for each in outcome.events if each.kind in ("job_done", "job_cancelled"))
        return outcome

    def submit(self, command, number=0):
        return decode(self.write(number, [command]).replies[0], type=m.Reply)

    def send(self, command, number):
        self.mail["app/0", number].append(encode(command))

    def deliver(self, sender, number):
        self.write(number, mail=[Received(sender, self.mail[sender, number].popleft())])

    def deliver_all(self):
        while lanes := [lane for lane, letters in self.mail.items() if letters]:
            self.deliver(*lanes[0])

    def enqueue(self, id_, number, priority=0):
        self.send(m.Enqueue(id_, "mail", b"{}", priority=priority, settings=MAIL, issued=m.Issued(), nonce=1), number)

    def poll(self, number, limit=100, outcome=None):
        """Report all of a worker's jobs with an outcome, or keep them, and return the ids of its new ones."""
        held = self.held[number]
        results = [m.AttemptResult(*each, outcome) for each in held] if outcome else []
        polled = self.submit(m.Poll(f"w{number}", ["mail"], limit, 15_000, [] if outcome else held, results), number)
        if isinstance(polled, m.Moved):
            self.held[3], self.held[0] = self.held[3] + held, []
            return []
        kept = [] if outcome else [each for each in held if each not in polled.stop]
        self.held[number] = kept + [(each.id, each.attempt) for each in polled.jobs]
        return [each.id for each in polled.jobs]

    def read(self, query, kind, number=0):
        return decode(self.machines[number].read(encode(query)), type=kind)

    def jobs(self, id_):
        return [*filter(None, (self.read(m.GetJob(id_), m.JobView | None, number) for number in range(4)))]

    def depth(self):
        views = [view for number in range(4) for view in self.read(m.ListQueues(), list[m.QueueView], number)]
        [view] = merged_queues(views, SHARDS)
        return view

    def restart(self, number):
        parts = self.machines[number].save().parts
        self.machines[number] = JobMachine("jobs", OrderedStore(), number)
        self.machines[number].load(parts)


def test_a_shard_runs_a_first_attempt_and_returns_the_second():
    q = Queues()
    q.enqueue("a", 1)
    q.deliver_all()
    assert (q.poll(0), q.poll(1), q.depth().running) == ([], ["a"], 1)
    assert q.poll(1, outcome=m.AttemptOutcome.FAILED) == []
    q.deliver_all()
    assert (q.depth().retrying, q.poll(0)) == (1, [])
    q.time_ns += 2 * S
    assert (q.poll(1), q.poll(0), q.held[0]) == ([], ["a"], [("a", 2)])


def test_a_backlog_goes_to_the_other_workers_only_as_fast_as_they_take_it():
    q = Queues()
    for number in range(500):
        q.enqueue(str(number), 1)
    q.write(1, mail=[Received("app/0", each) for each in q.mail.pop(("app/0", 1))])
    q.time_ns = q.write(1).wakes_at_ns
    for count in 200, 200, 100, 0:
        q.write(1)
        q.deliver_all()
        assert len(q.poll(0, 1_000, m.AttemptOutcome.DONE)) == count
        q.deliver_all()


@pytest.mark.parametrize("cause", ["pause", "limit"])
def test_a_queue_that_needs_an_order_leaves_the_shards(cause):
    q = Queues()
    q.enqueue("running", 1)
    q.deliver_all()
    q.poll(1)
    q.enqueue("waiting", 2)
    q.deliver_all()
    changes = {
        "pause": m.PauseQueue("mail"),
        "limit": m.Define([m.QueueSettings("mail", at_once=1)], []),
    }
    q.submit(changes[cause])
    q.deliver_all()
    q.enqueue("late", 2)
    q.deliver_all()
    assert (q.poll(2), q.poll(0)) == ([], [])
    q.poll(1, outcome=m.AttemptOutcome.DONE)
    q.deliver_all()
    assert q.poll(0) == (["waiting"] if cause == "limit" else [])


def test_a_backlog_moves_on_while_partition_0_keeps_getting_other_jobs():
    q = Queues()
    for number in range(300):
        q.enqueue(str(number), 1)
    q.write(1, mail=[Received("app/0", each) for each in q.mail.pop(("app/0", 1))])
    q.time_ns += S
    q.write(1)
    q.deliver_all()
    q.time_ns += 1
    q.submit(m.Enqueue("keyed", "mail", b"{}"))
    assert len(q.poll(0, 200)) == 200
    q.deliver_all()
    assert q.poll(0, 1_000) == ["keyed", *map(str, range(200, 300))]


@pytest.mark.parametrize("priority", [1, -1])
def test_only_a_backlog_with_a_negative_priority_stops_the_shards_and_only_while_it_lasts(priority):
    q = Queues()
    q.submit(m.Enqueue("ranked", "mail", b"{}", priority=priority))
    q.deliver_all()
    assert q.machines[1].local_queues == ["mail"]
    q.time_ns += S
    q.write(0)
    q.deliver_all()
    q.enqueue("plain", 1)
    q.deliver_all()
    assert (q.poll(1), q.poll(0)) == ((["plain"], ["ranked"]) if priority > 0 else ([], ["plain", "ranked"]))
    q.deliver_all()
    assert q.machines[1].local_queues == ["mail"]


def test_a_queue_is_split_off_once_its_jobs_have_left_the_shards():
    q = Queues()
    q.enqueue("running", 1)
    q.deliver_all()
    q.poll(1)
    q.enqueue("waiting", 2)
    assert q.submit(m.SplitQueue("mail")) == m.Changed(1)
    q.deliver_all()
    assert q.read(m.GetSplit(), m.SplitState).copying == "mail"
    q.poll(1, outcome=m.AttemptOutcome.DONE)
    q.enqueue("late", 2)
    q.deliver_all()
    assert (q.poll(2), q.poll(3), q.depth().done) == ([], ["waiting", "late"], 1)


class Handle:
    """A partition of `Queues` for a router. Its mail arrives only while a caller waits for that."""

    def __init__(self, q, number):
        self.q, self.number, self.log_name = q, number, f"jobs/{number}"

    async def submit(self, requests, **_):
        commands = [decode(each.command, type=m.Command) for each in requests]
        return SimpleNamespace(replies=self.q.write(self.number, commands).replies)

    async def read(self, query, **_):
        return SimpleNamespace(answer=self.q.machines[self.number].read(query))

    async def last_sent(self, _):
        return 1

    async def last_accepted(self, sender):
        while self.q.mail[sender, self.number]:
            self.q.deliver(sender, self.number)
        return 1


class Handles:
    def __init__(self, q):
        self.partitions = [Handle(q, number) for number in range(3)]


@pytest.mark.parametrize("request_", ["cancel", "show", "list", "count"])
def test_a_request_finds_a_job_that_is_on_its_way_back_once(request_):
    async def ask():
        router = QueueRouter(Handles(q), 5)
        match request_:
            case "cancel":
                changed = await router.submit(m.CancelJobs(["a", "b"]))
                assert (changed.count, changed.unchanged["b"].reason) == (1, "unknown_job")
            case "show":
                assert (await router.read(m.GetJob("a"), m.JobView | None, STRONG)).failures == 1
            case "list":
                [job] = (await router.read(m.ListJobs(), m.JobPage, STRONG)).items
                assert job.number == number
            case "count":
                [queue] = await router.read(m.ListQueues(), list[m.QueueView], STRONG)
                assert queue.delayed == 1

    q = Queues()
    q.enqueue("a", 1)
    q.deliver_all()
    q.poll(1)
    number = q.jobs("a")[0].number
    q.poll(1, outcome=m.AttemptOutcome.FAILED)
    assert q.jobs("a") == []
    run_virtual(ask())


def checked_history(seed, steps=300):
    """Apply random commands and deliveries, check the promises, and return the partitions."""
    draw, q, ids, cancelled, forgotten, at_once = Random(seed), Queues(), [], set(), set(), 0
    outcomes = [None, None, m.AttemptOutcome.DONE, m.AttemptOutcome.FAILED, m.AttemptOutcome.RELEASED]

    def poll(number, outcome):
        if number == 3 and not q.read(m.GetSplit(), m.SplitState, 3).is_serving:
            return
        started = q.poll(number, draw.randint(0, 4), outcome)
        if started and at_once and number == 0:
            assert q.depth().running <= at_once

    for step in range(steps):
        q.time_ns += draw.choice([0, 0, S // 10, S, 20 * S * (draw.random() < 0.2)])
        match draw.choices(["job", "mail", "poll", "cancel", "define", "pause", "restart"], [8, 16, 8, 2, 1, 1, 1])[
            0
        ]:
            case "job":
                ids.append(f"j{step}")
                number = draw.choice([0, *SHARDS, *SHARDS])
                q.enqueue(ids[-1], number, priority=0 if number else draw.choice([0, 0, 1, -1]))
                if draw.random() < 0.2:
                    cancelled.add(ids[-1])
                    q.send(m.CancelJobs(ids[-1:], m.A_COMMAND, issued=m.Issued("app", q.time_ns)), 0)
            case "mail" if lanes := [lane for lane, letters in q.mail.items() if letters]:
                q.deliver(*draw.choice(lanes))
            case "poll":
                poll(draw.randrange(4), draw.choice(outcomes))
            case "cancel" if known := [each for each in ids if each not in cancelled]:
                id_, forgets = draw.choice(known), draw.random() < 0.5
                (forgotten if forgets else cancelled).add(id_)
                q.send(m.CancelJobs([id_], m.A_COMMAND, issued=m.Issued("app", q.time_ns), forgets=forgets), 0)
            case "define":
                at_once = draw.choice([0, 0, 2])
                q.submit(m.Define([m.QueueSettings("mail", tries=100, pause_max_ns=S, at_once=at_once)], []))
                if seed % 4 == 0:
                    q.submit(m.SplitQueue("mail"))
            case "pause":
                q.submit(m.PauseQueue("mail", draw.random() < 0.5))
            case "restart":
                q.restart(draw.randrange(4))
    # From here on, a job that has missed its cancellation would run.
    q.deliver_all()
    for number in 0, 3:
        q.submit(m.PauseQueue("mail", is_paused=False), number)
    may_be_done = {id_ for id_ in ids if q.ends[id_] or any(id_ == held for each in q.held for held, _ in each)}
    for _ in range(len(ids) + 5):
        q.deliver_all()
        q.time_ns += 2 * S
        for number in range(4):
            poll(number, m.AttemptOutcome.DONE)
        if not (q.depth().waiting or q.depth().delayed or q.depth().running or any(q.mail.values())):
            break
    for id_ in ids:
        states = [each.state for each in q.jobs(id_)]
        if id_ in forgotten:
            assert states == [], id_
        else:
            assert (len(states), q.ends[id_]) == (1, 1), id_
            assert states == ["cancelled" if id_ in cancelled else "done"] or id_ in cancelled & may_be_done, id_
    return q


@pytest.mark.parametrize("seed", range(40))
def test_generated_histories_keep_all_promises(seed):
    assert checked_history(seed).ends


def sample() -> bytes:
    """Return `stored/shards.msgpack`."""
    q = checked_history(4, steps=120)
    return encode((q.records, [each.digest() for each in q.machines]))


def test_the_stored_sample_gives_the_same_state():
    stored = (Path(__file__).parent / "stored/shards.msgpack").read_bytes()
    records, digests = decode(stored, type=tuple[list[tuple[int, Batch]], list[bytes]])
    machines = [JobMachine("jobs", OrderedStore(), number) for number in range(4)]
    for number, batch in records:
        machines[number].apply(batch)
    assert [each.digest() for each in machines] == digests
