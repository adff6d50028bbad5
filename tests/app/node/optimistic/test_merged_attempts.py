"""A merged attempt is valid only if each of its attempts is, and has their effects."""

from itertools import product

from ropewalk.app.database import messages
from ropewalk.app.node.optimistic.merged_attempts import merged
from ropewalk.app.node.optimistic.messages import Attempt, PageRead

COUNT = b"count"
STORES = [{}, {b"a": b"1"}, {b"a": b"2"}, {b"b": b"1"}, {COUNT: b"1"}, {b"a": b"1", COUNT: b"2"}]
COMMANDS = [
    {"keys": [b"a"]},
    {"keys": [b"a"], "writes": {b"a": b"2"}},
    {"writes": {b"a": b"1"}},
    {"writes": {b"a": b""}},
    {"ranges": [(b"a", b"b")]},
    {"ranges": [(b"b", None)]},
    {"keys": [b"b"], "writes": {b"b": b"1"}, "added": 1},
    {"writes": {b"a": b"1"}, "added": 1},
    {"keys": [COUNT]},
    {"writes": {COUNT: b"5"}},
]


def page(store, start, stop):
    return sorted((key, value) for key, value in store.items() if start <= key and (stop is None or key < stop))


def attempt_on(store, keys=(), ranges=(), writes=None, added=0, name="f", reply=messages.RESULT, effects=None):
    pages = [PageRead(False, start, stop, 10, False, page(store, start, stop)) for start, stop in ranges]
    added_rows = {COUNT: added} if added else None
    return Attempt(name, [*keys], [*map(store.get, keys)], pages, False, reply, writes or {}, added_rows, effects, 1)


def is_valid(store, attempt):
    has_pages = all(page(store, each.start, each.stop) == each.rows for each in attempt.pages)
    return has_pages and [*map(store.get, attempt.keys)] == attempt.values


def after(store, attempt):
    store = store | attempt.writes
    for key, added in (attempt.added_rows or {}).items():
        store[key] = b"%d" % (int(store.get(key) or 0) + added)
    return {key: value for key, value in store.items() if value}


def test_a_valid_merged_attempt_equals_its_attempts_in_turn():
    taken = 0
    for copy, commands in product(STORES, product(COMMANDS, repeat=2)):
        first = attempt_on(copy, **commands[0])
        second = attempt_on(after(copy, first), **commands[1])
        together = merged([first, second], [])
        for leader in STORES:
            if together is not None and is_valid(leader, together.whole):
                assert is_valid(leader, first)
                assert is_valid(after(leader, first), second), (copy, leader, commands)
                assert after(after(leader, first), second) == after(leader, together.whole), (leader, commands)
                taken += 1
    assert taken > 1_000


def test_a_read_of_an_earlier_write_needs_no_validation():
    first = attempt_on({b"a": b"1"}, keys=[b"a"], writes={b"a": b"2"}, added=1)
    second = attempt_on({b"a": b"2"}, keys=[b"a", b"b"], ranges=[(b"b", b"c")], writes={b"a": b""}, added=1)
    whole = merged([first, second], []).whole
    assert (whole.keys, whole.values) == ([b"a", b"b"], [b"1", None])
    assert (whole.writes, whole.added_rows) == ({b"a": b""}, {COUNT: 2})


def test_totals_that_follow_a_write_are_validated_in_turn():
    totals = Attempt("f", [], [], [PageRead(True, b"x", b"y", 10, False, [])], False, b"", {}, None, None, 0)
    write = attempt_on({}, writes={b"a": b"1"})
    assert (merged([totals, write], []) is None, merged([write, totals], []) is None) == (False, True)


def test_each_request_keeps_its_reply_its_effects_and_its_outcome():
    attempts = [attempt_on({}, reply=b"no"), attempt_on({}, effects=(["event"], [])), attempt_on({}, name="g")]
    together = merged(attempts, [])
    assert (together.replies, together.effects) == ([each.reply for each in attempts], {1: (["event"], [])})
    assert (together.returned, together.refused) == ({"f": 1, "g": 1}, {"f": 1})
