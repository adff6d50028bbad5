"""The history checker requires a request to take effect once for exactly as long as its id is retained."""

import msgspec
import pytest

from ropewalk.core.chain import Head, Position
from ropewalk.core.codec import Kind, Record, encode_record, encode_value
from ropewalk.core.mailbox import Retention
from ropewalk.core.reply_store import ReplyStore
from ropewalk.testing.checkers.history import Broken, History, LogReplay
from tests.runtime.counter import Add, counter, request

PERIOD_NS = 256_000
FIRST, OTHER = (request(Add("a", 1), bytes([number]) * 16) for number in (1, 2))


def times_applied(*requests_at) -> int:
    """Check a log with one record for each (request, time), and return the counter's value."""
    payloads, head = [], Head()
    records = [(Kind.TERM, [], 0, [Retention(PERIOD_NS)])]
    records += [(Kind.BATCH, [each], time_ns, []) for each, time_ns in requests_at]
    for kind, requests, time_ns, notes in records:
        payload, checksum = encode_record(Record(kind, 1, 1, time_ns, head, bytes(16), requests, notes))
        payloads.append(payload)
        head = Head(Position(len(payloads)), checksum)
    replay = LogReplay(payloads, counter(), judge=None, history=History())
    while replay.next is not None:
        replay.step()
    replay.finish()
    return msgspec.msgpack.decode(replay.machine.read(encode_value("a")))


def test_a_repeat_within_the_period_gets_the_first_answer() -> None:
    assert times_applied((FIRST, 0), (FIRST, PERIOD_NS)) == 1


def test_a_repeat_after_the_period_may_take_effect_again() -> None:
    assert times_applied((FIRST, 0), (FIRST, PERIOD_NS + 1), (FIRST, PERIOD_NS + 2)) == 2


def test_a_repeat_after_the_period_may_still_be_recognized() -> None:
    # Both ids are in one bucket, which expires with the later one.
    assert times_applied((FIRST, 0), (OTHER, 10), (FIRST, PERIOD_NS + 1)) == 2


def test_an_id_that_is_forgotten_too_early_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    expire = ReplyStore._expire
    monkeypatch.setattr(ReplyStore, "_expire", lambda replies, time_ns: expire(replies, time_ns + 1))
    with pytest.raises(Broken, match="a repeated request gets the first answer"):
        times_applied((FIRST, 0), (FIRST, PERIOD_NS))
