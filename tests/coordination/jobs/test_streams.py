"""The streams in the queue's store, against a list of each step's newest items."""

import json
import random
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from ropewalk.coordination.jobs import limits, streams
from ropewalk.coordination.jobs.messages import AppendItems, GetItems, ItemPage
from ropewalk.core.lsm.ordered_store import OrderedStore

FIRST = AppendItems("queue", "run", "job", 1)


class Reader:
    def __init__(self) -> None:
        self.items, self.query = [], GetItems("queue", "run")

    def read(self, store) -> bool:
        page = streams.page(store, self.query)
        assert page.is_reset or page.after == self.query.after
        self.items = ([] if page.is_reset else self.items) + page.items
        self.query = replace(self.query, after=page.after + len(page.items), origin=page.origin)
        return page.has_more


@pytest.mark.parametrize("seed", range(10))
def test_each_reader_ends_with_the_items_of_each_steps_newest_attempt(seed, monkeypatch):
    monkeypatch.setattr(limits, "STREAM_ITEMS_AT_ONCE_MAX", 4)
    draw, store, readers = random.Random(seed), OrderedStore(), [Reader() for _ in range(3)]
    expected, sent, serials, run_number = [], [], dict.fromkeys("abc", 0), 1
    for now in range(1, 300):
        step, choice = draw.choice("abc"), draw.random()
        if choice < 0.2 and sent:
            streams.append(store, draw.choice(sent), job_number=1, now_ns=now)
        elif choice < 0.21:
            streams.drop(store, "queue", "run")
            assert list(store.items(b"", b"\xff")) == []
            expected, sent = [], []
        else:
            if choice < 0.23:
                run_number, expected = run_number + 1, []
            elif choice < 0.35:
                serials[step] += 1
                expected = [each for each in expected if each[0] != ord(step)]
            items = [f"{step}{now}.{each}".encode() for each in range(draw.randrange(4))]
            offset = sum(each[0] == ord(step) for each in expected)
            sent.append(
                replace(FIRST, step=step, run_number=run_number, serial=serials[step], offset=offset, items=items)
            )
            assert streams.append(store, sent[-1], job_number=1, now_ns=now) is None
            expected += items
        reader = draw.choice(readers)
        if not reader.read(store):
            assert reader.items == expected


def test_a_write_beyond_the_limit_adds_nothing(monkeypatch):
    monkeypatch.setattr(limits, "STREAM_ITEMS_MAX", 2)
    store = OrderedStore()
    assert streams.append(store, replace(FIRST, items=[b"1", b"2"]), job_number=1, now_ns=1) is None
    refusal = streams.append(store, replace(FIRST, offset=2, items=[b"3"]), job_number=1, now_ns=1)
    assert (refusal.reason, streams.page(store, GetItems("queue", "run")).items) == ("too_large", [b"1", b"2"])


def test_the_stored_commands_of_version_9_give_its_stored_rows():
    sample, store = json.loads(Path(__file__).with_name("stream_of_version_9.json").read_text()), OrderedStore()
    for each in sample["commands"]:
        streams.append(store, msgspec.msgpack.decode(bytes.fromhex(each), type=AppendItems), job_number=5, now_ns=7)
    assert {key.hex(): row.hex() for key, row in store.items(b"", b"\xff")} == sample["rows"]
    assert streams.page(store, GetItems("queue", "run")) == ItemPage(7, 4, [b"1", b"2", b'"kept"'], is_reset=True)
