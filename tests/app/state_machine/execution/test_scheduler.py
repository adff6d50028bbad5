"""The scheduler alone, with pages of two commands whose outcomes the tests choose."""

from collections import deque
from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from ropewalk.app.database.messages import Call
from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.database.store.schema import LOCKING_END, QUEUE, WAITING
from ropewalk.app.database.transactions.inbox import ORDERED
from ropewalk.app.database.transactions.queue import RETRY_NS, Enqueued, due_ns_of
from ropewalk.app.state_machine.execution import scheduler
from ropewalk.app.state_machine.execution.scheduler import QueueScheduler
from ropewalk.app.state_machine.spanning_locks.leases import WaitingCommand
from ropewalk.core.lsm.ordered_store import OrderedStore

NOW = 1_000


class Crash(Exception):
    pass


class Queue:
    """A leader's queue. Commands are deferred for their `obstacles`, and the `remote` ones need locks first."""

    def __init__(self, names="", *, is_ordered=False):
        self.store, self.time_ns, self.start, self.keys = OrderedStore(), NOW, b"", {}
        self.obstacles, self.remote, self.slow, self.deadly, self.effects = {}, set(), set(), set(), {}
        self.ended, self.failed = [], []
        self.lead(0)
        for name in names:
            self.receive(name, is_ordered=is_ordered)

    def lead(self, new_terms=1):
        self.scheduler = QueueScheduler(self.store, self.start, is_new_term=new_terms > 0, time_ns=self.time_ns)
        self.scheduler.page_size, self.waiters, self.new_terms = 2, {}, new_terms

    def row(self, name, due_ns=NOW, *, is_ordered=False):
        """Return a command's key and value. The first letter of its name is its partition key."""
        key = QUEUE + due_ns.to_bytes(8) + len(self.keys).to_bytes(12) + (ORDERED[0] if is_ordered else bytes(6))
        self.keys[name] = key
        return key, msgspec.msgpack.encode(Enqueued(Call(name, b"{}", name[0])))

    def receive(self, *arguments, **options):
        key, value = self.row(*arguments, **options)
        self.store.put(key, value)
        self.scheduler.add([key])
        self.start = min(self.start or key, key)

    def record(self, after_ns=0, *, granted=(), enqueued=(), is_paused=False):
        """Evaluate and apply a record, and return the names of the commands that it has tried."""
        self.time_ns += after_ns
        flags = {"is_full": False, "is_exclusive": False, "is_routine": True, "owes_record": False}
        record = self.last = SimpleNamespace(store=Overlay(self.store), time_ns=self.time_ns, pause_ns=0, **flags)
        tried = [
            self._run(each) for each in self.scheduler.due(record, new_terms=self.new_terms, is_paused=is_paused)
        ]
        for name in granted:
            waiter = self.waiters.get(name)
            if waiter and waiter.lane[0] is waiter and (task := self.scheduler.resume(waiter)):
                tried.append(self._run(task))
        record.store.writes.update([*enqueued, (WAITING, b"\xff" * 8 if self.waiters else b"")])
        self.start, self.sleeps = self.scheduler.end_record(record, min(dict(enqueued), default=b""))
        self.store.put_all([each for pair in record.store.writes.items() for each in pair])
        self.new_terms = 0
        return "".join(tried)

    def _run(self, task):
        name, record = task.call.name, self.last
        assert due_ns_of(task.key) <= self.time_ns
        record.is_full |= name in self.slow
        if task.waiter is None and (task.after or name in self.remote) and not task.is_fatal:
            waiter = self.waiters[name] = WaitingCommand((0, 0), (0, 0), task.after.lane if task.after else deque())
            waiter.lane.append(waiter)
            self.scheduler.wait_for_locks(task, waiter)
            return name
        if name in self.deadly and not task.is_fatal:
            raise Crash
        if task.waiter:
            self.waiters.pop(name).lane.popleft()
        if reason := self.obstacles.get(name) or (task.waiter and task.waiter.denial):
            self.scheduler.defer(task, reason, self.time_ns)
        else:
            record.store.writes.update({task.key: b"", **self.effects.get(name, {})})
            (self.failed if task.is_fatal else self.ended).append(name)
            self.scheduler.end(task)
        return name

    def records(self, count):
        return [self.record() for _ in range(count)]

    def finish(self):
        """Grant all locks, and write the records that the scheduler asks for."""
        for _ in range(500):
            if not (self.start or self.store.get(WAITING)):
                return
            try:
                self.record(RETRY_NS, granted=list(self.waiters))
            except Crash:
                self.lead(self.new_terms + 1)
        raise AssertionError("The queue never ends.")


def test_commands_run_a_page_at_a_time_from_the_nanosecond_at_which_they_are_due():
    (queue := Queue("abc")).receive("d", NOW + 1)
    assert (queue.records(3), queue.start, queue.sleeps) == (["ab", "c", ""], queue.keys["d"], False)
    assert (queue.record(1, is_paused=True), queue.sleeps) == ("", True)
    assert (queue.record(), queue.start) == ("d", b"")


def test_a_full_record_takes_no_further_command_and_a_cancelled_one_does_not_run():
    queue = Queue("abcd")
    queue.slow, queue.effects = {"a"}, {"b": {queue.keys["c"]: b""}}
    assert queue.records(3) == ["a", "b", "d"]


def test_deferred_commands_let_others_pass_sleep_and_follow_their_probe_in_order():
    queue = Queue("abcde")
    queue.obstacles = dict.fromkeys("abcd", "index")
    assert (queue.records(2), queue.sleeps) == (["ab", "acd"], False)
    assert (queue.record(), queue.sleeps, queue.start) == ("ae", True, queue.keys["a"])
    assert queue.scheduler.blocked() == [("a", NOW, "index")]
    queue.receive("f")
    queue.obstacles.clear()
    assert (queue.records(2), queue.scheduler.blocked(), queue.start) == (["abc", "df"], [], b"")


def test_a_deferred_command_behind_a_probe_is_retried_after_the_pause():
    queue = Queue("ab")
    queue.obstacles = dict.fromkeys("ab", "row")
    tried = [queue.record(each) for each in (0, RETRY_NS - 1, 1, RETRY_NS - 1, 1)]
    assert ["b" in each for each in tried] == [True, False, True, False, True]


@pytest.mark.parametrize(("gap_ns", "pause_ns"), [(RETRY_NS // 2, 2 * RETRY_NS), (3_600 * 10**9, 4 * RETRY_NS)])
def test_a_long_retry_pauses_longer_but_not_for_the_time_in_which_the_queue_stood_still(gap_ns, pause_ns):
    queue = Queue("abcd")
    queue.obstacles = dict.fromkeys("abcd", "row")
    queue.records(2)
    queue.record(RETRY_NS)
    assert queue.record(gap_ns) == "acd"
    assert ["b" in queue.record(each) for each in (pause_ns - 1, 1)] == [False, True]


@pytest.mark.parametrize(("first", "tried"), [("a", "abc"), ("c", "acd")])
def test_a_probe_that_ends_at_or_before_the_retry_cursor_cancels_that_retry_and_its_pause(first, tried):
    queue = Queue("abcde")
    queue.obstacles = dict.fromkeys("ab", "row") | dict.fromkeys("cde", "index")
    queue.records(3)
    queue.record(RETRY_NS)
    del queue.obstacles[first]
    assert queue.record(RETRY_NS // 2).startswith(tried)
    queue.records(2)
    assert "e" in queue.record(RETRY_NS) + "".join(queue.records(2))


def test_a_probe_that_ends_after_the_retry_cursor_lets_that_retry_continue():
    queue = Queue("abcde")
    queue.obstacles = dict.fromkeys("abcd", "row") | {"e": "index"}
    queue.records(3)
    queue.record(RETRY_NS)
    del queue.obstacles["e"]
    assert queue.record() == "aecd"


def test_a_slow_deferred_command_fills_neither_every_probe_nor_every_retry():
    queue = Queue("abc")
    queue.obstacles, queue.slow = {"a": "index"}, {"a"}
    assert queue.records(3) == ["a", "ab", "ac"]
    queue.receive("d")
    assert ["d" in queue.record(RETRY_NS) for _ in range(2)] == [False, True]


def test_a_command_that_arrives_before_deferred_ones_runs_at_once_without_them():
    queue = Queue("abc")
    queue.obstacles = dict.fromkeys("abc", "index")
    queue.records(2)
    queue.record(enqueued=[queue.row("x", NOW - 1)])
    assert not queue.sleeps
    queue.receive("y", NOW - 2)
    assert (queue.record(), queue.sleeps) == ("ayx", True)


@pytest.mark.parametrize("events_ns", [None, NOW], ids=["opens", "moves"])
@pytest.mark.parametrize("new_terms", [1, 2], ids=["sweep", "isolation"])
def test_timers_keep_their_order_whenever_their_gate_lets_them_pass(new_terms, events_ns):
    for records in range(1, 12):
        queue = Queue(names := [f"a{number}" for number in range(6)])
        queue.lead(new_terms)
        queue.remote, queue.scheduler.events_ns = {"a0"}, NOW - 1
        assert not any(queue.record(RETRY_NS) for _ in range(records))
        queue.scheduler.events_ns = events_ns
        queue.finish()
        assert queue.ended == names


def test_no_more_commands_wait_for_locks_than_the_limit(monkeypatch):
    monkeypatch.setattr(scheduler, "WAITING_COMMANDS_MAX", 3)
    queue = Queue("abcd")
    queue.remote = set("abc")
    assert (queue.records(3), queue.sleeps, queue.scheduler.blocked()[0].name) == (["ab", "c", ""], True, "a")
    assert (queue.record(granted="b"), queue.sleeps, queue.record()) == ("b", False, "d")


@pytest.mark.parametrize("remote", [set(), {"a1"}])
def test_an_entry_of_the_inbox_waits_only_behind_a_deferred_one_with_its_key(remote):
    queue = Queue(["a1", "a2", "b1", "a3"], is_ordered=True)
    queue.obstacles, queue.remote = {"a1": "index"}, remote
    queue.receive("a timer")
    for _ in range(6):
        queue.record(granted=list(queue.waiters))
    assert queue.ended == ["b1", "a timer"]
    queue.store.delete(queue.keys["a1"])
    queue.finish()
    assert queue.ended[2:] == ["a2", "a3"]


@pytest.mark.parametrize("remote", ["", "def"])
def test_only_the_command_that_ends_its_process_fails_also_behind_pages_of_deferred_ones(remote):
    queue = Queue("abcdef")
    queue.obstacles, queue.deadly, queue.remote = dict.fromkeys("abc", "index"), {"e"}, set(remote)
    for _ in range(80):
        try:
            queue.record(RETRY_NS, granted=list(queue.waiters))
        except Crash:
            queue.lead(queue.new_terms + 1)
    assert (queue.failed, {*queue.ended}) == (["e"], {"d", "f"})


def test_a_suspect_runs_alone_and_a_crash_is_named_once_and_followed_by_a_pause():
    (queue := Queue("ab")).deadly = {"a"}
    queue.lead(2)
    assert (queue.record(), queue.last.owes_record) == ("", True)
    with pytest.raises(Crash):
        queue.record()
    assert queue.last.is_exclusive
    queue.lead()
    assert (queue.record(), queue.scheduler.crashed, queue.last.pause_ns > 0) == ("", "a", True)
    assert (queue.record(), queue.scheduler.crashed) == ("", "")


def test_a_command_that_was_locking_when_its_leader_ended_continues_alone():
    (queue := Queue("a")).remote = {"a"}
    queue.record(1)
    queue.lead()
    queue.record(granted="a")
    assert (queue.ended, queue.last.owes_record) == ([], True)
    assert (queue.record(), queue.ended, queue.last.is_exclusive) == ("a", ["a"], True)


@pytest.mark.parametrize(("remote", "new_terms"), [({"a timer"}, 0), (set(), 2)])
def test_a_deferred_timer_does_not_hold_up_the_inbox(remote, new_terms):
    (queue := Queue(["a timer"])).receive("a1", is_ordered=True)
    queue.obstacles, queue.remote = {"a timer": "index"}, remote
    queue.lead(new_terms)
    for _ in range(4):
        queue.record(granted=list(queue.waiters))
    assert queue.ended == ["a1"]


def check_random_history(seed):
    random, queue, ordered = Random(seed), Queue(), []
    for number in range(40):
        name, rows = f"{random.choice('abc')}{number}", []
        if random.random() < 0.3:
            queue.obstacles[name] = random.choice("xy")
        if random.random() < 0.3:
            queue.remote.add(name)
        if random.random() < 0.1:
            queue.slow.add(name)
        if random.random() < 0.5:
            ordered.append(name)
            queue.receive(name, queue.time_ns, is_ordered=True)
        else:
            rows = [queue.row(name, random.randrange(queue.time_ns + 2 * RETRY_NS))]
        if random.random() < 0.05:
            queue.lead(random.randrange(3))
        queue.obstacles = {each: why for each, why in queue.obstacles.items() if random.random() > 0.05}
        if rows:
            granted = [each for each in queue.waiters if random.random() < 0.5]
            queue.record(
                random.choice((0, RETRY_NS)), granted=granted, enqueued=rows, is_paused=random.random() < 0.1
            )
    free = queue.keys.keys() - queue.obstacles.keys() - {*ordered}
    for _ in range(400):
        if free <= {*queue.ended}:
            break
        queue.record(RETRY_NS, granted=list(queue.waiters))
    assert free <= {*queue.ended}
    queue.obstacles.clear()
    queue.finish()
    assert queue.store.get(LOCKING_END) is None
    assert sorted(queue.ended) == sorted(queue.keys)
    for key in "abc":
        lane = [each for each in ordered if each[0] == key]
        assert [each for each in queue.ended if each in lane] == lane


@pytest.mark.parametrize("seed", [*range(20), 76])
def test_each_command_that_can_run_does_once_and_the_inbox_keeps_its_order(seed):
    check_random_history(seed)
