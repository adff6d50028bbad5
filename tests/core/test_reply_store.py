"""A request id takes effect once for as long as the retention says, at any rate."""

from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import NO_ID, Failure, Request, Step
from ropewalk.core.mailbox import Retention
from ropewalk.core.reply_store import ReplyStore
from tests.core.test_ordered_store import TINY, Disk

HOUR_NS = 3_600 * 10**9


class Counter:
    """A machine that answers each command with the number of commands so far."""

    def __init__(self, retention=None, store=None):
        self.replies, self.count = ReplyStore(store), 0
        self.replies.retention = retention or Retention()

    def ask(self, *names, hour=0.0, command=b"add"):
        requests = [Request(NO_ID if name is None else str(name).encode().ljust(16), command) for name in names]
        return list(self.replies.answer(requests, self._apply, time_ns=int(hour * HOUR_NS)))

    def _apply(self, requests):
        replies = []
        for request in requests:
            self.count += request.command != b"raise"
            replies.append(Failure(Step.REQUEST, 0, "oops") if request.command == b"raise" else b"%d" % self.count)
        return replies


def test_a_retry_gets_the_first_reply_in_the_same_record_and_later():
    counter = Counter()
    assert counter.ask("a", None, "a", "b", None) == [b"1", b"2", b"1", b"3", b"4"]
    assert counter.ask("b", None, "a") == [b"3", b"5", b"1"]


def test_the_same_id_with_another_command_has_no_effect():
    counter = Counter()
    counter.ask("a")
    assert (counter.ask("a", command=b"other"), counter.count) == ([None], 1)


def test_a_request_that_raised_may_be_sent_again():
    counter = Counter()
    assert all(isinstance(reply, Failure) for reply in counter.ask("a", "a", command=b"raise"))
    assert counter.ask("a") == [b"1"]


def test_an_id_outlasts_any_number_of_others():
    counter = Counter()
    counter.ask("first")
    for start in range(0, 120_000, 8_000):
        counter.ask(*range(start, start + 8_000))
    assert counter.ask("first") == [b"1"]


def test_an_id_is_remembered_for_a_day_and_then_forgotten():
    counter = Counter()
    counter.ask("a")
    counter.ask("b", hour=1)
    assert counter.ask("a", hour=24) == [b"1"]
    assert counter.ask("a", "b", hour=24.2) == [b"3", b"2"]
    assert counter.replies.shortened_ns(25 * HOUR_NS) is None


def test_the_size_limit_shortens_the_period_and_says_so():
    counter = Counter(Retention(bytes_max=3_000))
    for number in range(200):
        counter.ask(number, hour=number / 100)
    assert counter.replies.size < 3_100
    assert counter.ask(199, 150, 0, hour=2) == [b"200", b"151", b"201"]
    assert 0.9 * HOUR_NS < counter.replies.shortened_ns(2 * HOUR_NS) < 1.1 * HOUR_NS
    assert counter.replies.shortened_ns(26 * HOUR_NS) is None


def test_a_reply_keeps_its_age_when_time_is_set_back():
    counter = Counter()
    counter.ask("a", hour=1_000)
    counter.replies.rewind(1_000 * HOUR_NS)
    assert (counter.ask("a", hour=23), counter.ask("a", hour=25)) == ([b"1"], [b"2"])


def test_a_replica_on_disk_with_restarts_agrees_with_one_in_memory():
    disk, retention = Disk(), Retention(HOUR_NS, 5_000)
    plain, stored = Counter(retention), Counter(retention, OrderedStore(disk, sizes=TINY))
    for step in range(600):
        names, hour = (step, step * 7 % 400), step / 150
        assert plain.ask(*names, hour=hour) == stored.ask(*names, hour=hour)
        if step % 50 == 0:
            parts = stored.replies.save().finished().parts
            stored.replies = ReplyStore(OrderedStore(disk, sizes=TINY))
            stored.replies.load(parts)
    assert disk.written
    assert b"".join(plain.replies.canonical()) == b"".join(stored.replies.canonical())
