"""The rules of a journal's shards, in generated histories whose messages take any time.

Never write the files in `stored/` again: they are the `SAMPLES` as the release that introduced shards gave them.
"""

from collections import Counter, defaultdict, deque
from pathlib import Path
from random import Random

import pytest
from msgspec.msgpack import decode, encode

from ropewalk.coordination.jobs import messages as jobs
from ropewalk.coordination.jobs.shard_marks import marked, shard_of, unmarked
from ropewalk.coordination.workflows import messages as m
from ropewalk.coordination.workflows.direct_runs import NO_HOLDER
from ropewalk.coordination.workflows.dispatch import child_id, is_child_id
from ropewalk.coordination.workflows.limits import ANSWER_KEPT_S, EARLY_MAX, RUN_ID_CHARS_MAX, SHARDS_MAX
from ropewalk.coordination.workflows.service import journal_service
from ropewalk.coordination.workflows.state import Holder, RunTerms, What
from ropewalk.core.codec import decode_value, encode_value
from ropewalk.core.machine import NO_ID, Batch, Received, Request
from ropewalk.core.partitioning import PartitionId
from ropewalk.storage.local.memory import MemorySegmentStore

SHARDS = 2


def new_machine(number):
    service = journal_service("shop", {}, defers_timeouts=True)
    return service.machine(MemorySegmentStore(), PartitionId(service.name, number))


class Journal:
    """A journal's partitions, the `mail` between each pair of logs, and the `activations` that have got out."""

    def __init__(self):
        self.machines = [new_machine(number) for number in range(SHARDS + 1)]
        self.mail, self.records, self.activations = defaultdict(deque), [], []
        self.offers, self.signals = defaultdict(list), {}
        self.submit(0, m.OpenShards(SHARDS))

    def apply(self, number, requests=(), messages=()):
        machine, position = self.machines[number], len(self.records) + 1
        batch = Batch(position, position * 10**6, requests, messages, machine.version, machine.settings)
        self.records.append((number, batch))
        outcome = machine.apply(batch)
        machine.check()
        return self.take(number, outcome)

    def take(self, number, outcome):
        assert not outcome.failures
        self.offers[number] += [decode(each.data) for each in outcome.events if each.kind == "workflow_offer"]
        for each in outcome.sent:
            if each.to != "shop-jobs/0":
                self.mail[f"shop-workflows/{number}", int(each.to.partition("/")[2])].append(each.command)
            elif isinstance(job := decode_value(each.command, jobs.Command), jobs.Enqueue):
                self.activations.append(job)
        return outcome

    def deliver_all(self):
        while any(self.mail.values()):
            self.deliver(Random(0))

    def dead_letters(self):
        """Let all waiting answers expire, and return the number of failures in each partition."""
        times_ns = [(ANSWER_KEPT_S + seconds) * 10**9 for seconds in (60, 61)]
        return [
            sum(len(each.apply(Batch(10**6, ns, (), (), each.version, each.settings)).failures) for ns in times_ns)
            for each in self.machines
        ]

    def submit(self, number, command):
        return decode_value(self.apply(number, [Request(NO_ID, encode_value(command))]).replies[0], m.Reply)

    def read(self, number, query, kind):
        return decode_value(self.machines[number].read(encode_value(query)), kind)

    def enqueue(self, draw):
        shard = draw.randint(1, SHARDS)
        id_, terms = marked(f"order:{draw.randbytes(16).hex()}", shard), RunTerms(queued=("paid",))
        start = m.StartWithOptions(
            id_, "order", {}, priority=draw.choice([0, 0, 1]), issued=jobs.Issued(), terms=terms
        )
        self.mail[f"shop/{shard - 1}", shard] += [encode_value(start)] * draw.choice([1, 1, 2])
        self.signals[id_] = []

    def signal(self, draw):
        if ids := [each for each in self.signals if not is_child_id(each)]:
            self.signals[id_ := draw.choice(ids)].append(value := draw.randrange(10**6))
            answer = m.Answer(id_, "paid", value, keyed_id=f"order:{id_}", issued=jobs.Issued("shop", 1))
            self.mail["shop/0", 0].append(encode_value(answer))

    def deliver(self, draw):
        if links := [link for link, letters in self.mail.items() if letters]:
            sender, number = link = draw.choice(links)
            self.apply(number, messages=[Received(sender, self.mail[link].popleft())])

    def grant(self, draw):
        """Take some offers, also ones that have been taken before."""
        ids = self.offers[shard := draw.randint(1, SHARDS)]
        queues = draw.choice([[], ["workflow/order"], ["workflow/order", "workflow/part"]])
        holder = Holder("", "worker", len(self.records))
        self.activations += self.submit(shard, m.Grant(ids[-4:], holder, queues, draw.randrange(4))).jobs

    def start_child(self, draw):
        if self.activations:
            own = m.decode_activation(draw.choice(self.activations).arguments)
            note = m.Note(
                own.run, 1, What.CHILD_STARTED, "part", b"\xc0", began_ns=own.began_ns, attempt=1, child="part"
            )
            self.submit(shard_of(own.run), note)
            self.signals[child_id(own.run, own.began_ns, "part")] = []


def checked_history(seed, steps=150):
    j, draw = Journal(), Random(seed)
    for _ in range(steps):
        draw.choice([j.enqueue, j.signal, j.signal, j.grant, j.start_child, *[j.deliver] * 5])(draw)
    while any(j.mail.values()):
        j.deliver(draw)
    for shard in range(1, SHARDS + 1):
        left = [each.id for each in j.read(shard, m.ListDirect(), list[m.Reclaim]) if each.holder == NO_HOLDER]
        assert not j.submit(shard, m.Grant(left, NO_HOLDER, [], 0)).jobs
    assert Counter(m.run_of_job(each.id) for each in j.activations) == Counter([*j.signals])
    assert all(each.reply_to == f"shop-workflows/{shard_of(each.id)}" for each in j.activations)
    assert j.read(0, m.ListRuns(), list[m.Listed]) == []
    for id_, values in j.signals.items():
        journal = j.read(shard_of(id_), m.GetRun(id_), m.View).journal
        assert [each.value for each in journal if each.what is What.SIGNALLED] == values
    return j


@pytest.mark.parametrize("seed", range(8))
def test_each_run_is_activated_once_in_its_shard_and_gets_its_signals_in_order(seed):
    assert not any(checked_history(seed).dead_letters())


@pytest.mark.parametrize(("has_keyed_run", "count"), [(False, 1), (True, EARLY_MAX + 1)])
def test_a_signal_for_a_deleted_run_is_one_dead_letter_unless_a_run_has_its_id_as_the_key(has_keyed_run, count):
    j, id_ = Journal(), marked(f"order:{'0' * 32}", 1)
    if has_keyed_run:
        j.submit(0, m.Start(f"order:{id_}", "order", terms=RunTerms(queued=("paid",))))
    for value in range(count):
        answer = m.Answer(id_, "paid", value, keyed_id=f"order:{id_}", issued=jobs.Issued("shop", 1))
        j.mail["shop/0", 0].append(encode_value(answer))
    j.deliver_all()
    assert j.dead_letters() == [not has_keyed_run, 0, 0]


def test_a_run_with_a_priority_is_never_offered():
    j, id_ = Journal(), marked(f"order:{'0' * 32}", 1)
    j.apply(1, messages=[Received("shop/0", encode_value(m.StartWithOptions(id_, "order", priority=-1)))])
    assert (j.offers[1], [each.priority for each in j.activations]) == ([], [-1])


def test_shards_are_never_closed_and_a_snapshot_has_their_number():
    j, restarted = Journal(), new_machine(0)
    assert j.submit(0, m.OpenShards(1)) == SHARDS
    assert j.submit(0, m.OpenShards(10**9)) == SHARDS_MAX
    j.mail.clear()
    restarted.load(j.machines[0].save().parts)
    assert restarted.topology.logs == SHARDS_MAX + 1


@pytest.mark.parametrize("name", ["a", "a" * 64])
def test_a_childs_id_is_the_same_in_any_shard_but_for_the_mark(name):
    ids = plain, in_shard = f"{name}:{'0' * 32}", marked(f"{name}:{'0' * 32}", SHARDS_MAX)
    for _ in range(3):
        plain, in_shard = ids = [child_id(each, 7, "part") for each in ids]
        assert (unmarked(in_shard), shard_of(in_shard)) == (plain, SHARDS_MAX)
        assert len(in_shard) <= RUN_ID_CHARS_MAX


@pytest.mark.parametrize("id_", [f"order:pay~=3:{'0' * 32}", f"order~%3D3:{'0' * 32}", "order~=3:7", "order"])
def test_no_key_or_caller_makes_a_mark(id_):
    assert (shard_of(id_), unmarked(id_)) == (0, id_)


def reclaims():
    """Return a journal with two reclaimed runs. Only the first may have begun."""
    j = Journal()
    for digit, may_have_begun in ("0", True), ("1", False):
        id_ = marked(f"order:{digit * 32}", 1)
        j.apply(1, messages=[Received("shop/0", encode_value(m.StartWithOptions(id_, "order")))])
        j.submit(1, m.Grant([id_], holder := Holder("", "worker", 1), ["workflow/order"], 1))
        j.submit(1, m.Reclaim(id_, holder, may_have_begun))
    return j


def claimed_answer():
    """Return a journal in which a signal has overtaken its run's start, and so has also waited in partition 0."""
    j, id_ = Journal(), marked(f"order:{'0' * 32}", 1)
    answer = m.Answer(id_, "paid", 7, keyed_id=f"order:{id_}", issued=jobs.Issued("shop", 1))
    start = m.StartWithOptions(id_, "order", {}, issued=jobs.Issued(), terms=RunTerms(queued=("paid",)))
    for shard, message in enumerate([answer, start]):
        j.mail["shop/0", shard].append(encode_value(message))
        j.deliver_all()
    return j


SAMPLES = {"shards": lambda: checked_history(1, steps=60), "reclaims": reclaims, "answers-claimed": claimed_answer}


def sample(name) -> bytes:
    """Return `stored/NAME.msgpack`."""
    j = SAMPLES[name]()
    return encode((j.records, [each.digest() for each in j.machines]))


def replayed(name):
    """Return the journal of a stored sample, which must reach the stored state."""
    stored = (Path(__file__).parent / f"stored/{name}.msgpack").read_bytes()
    records, digests = decode(stored, type=tuple[list[tuple[int, Batch]], list[bytes]])
    j = Journal()
    j.machines, j.records = [new_machine(number) for number in range(SHARDS + 1)], records
    for number, batch in records:
        j.take(number, j.machines[number].apply(batch))
    assert [each.digest() for each in j.machines] == digests
    return j


def test_the_stored_sample_gives_the_same_state():
    replayed("shards")


def test_a_stored_reclaim_resumes_its_run_only_if_that_may_have_begun():
    assert [each.options.is_resumed for each in replayed("reclaims").activations] == [True, False]


def test_a_stored_claim_keeps_a_received_signal_from_becoming_a_dead_letter():
    j = replayed("answers-claimed")
    journal = j.read(1, m.GetRun(marked(f"order:{'0' * 32}", 1)), m.View).journal
    assert ([each.value for each in journal if each.what is What.SIGNALLED], j.dead_letters()) == ([7], [0, 0, 0])
