"""The state of a keyed machine lists its keys in order, whatever has changed since the last time."""

import random
from random import Random

import msgspec

from ropewalk.core.keyed_state.state import (
    CachedTable,
    InGroups,
    InMemory,
    InTable,
    StoredTable,
    items_with_prefix,
    keys_after,
    keys_in,
    pinned,
)
from ropewalk.core.lsm.ordered_store import OrderedStore


def test_keys_are_listed_in_order_after_any_changes():
    state: InMemory[int] = InMemory()
    rng = random.Random(7)
    for turn in range(200):
        for _ in range(rng.choice((0, 1, 5, 100))):
            key = str(rng.randrange(500))
            if rng.random() < 0.5:
                state.put(key, turn)
            else:
                state.drop(key)
        if turn % 50 == 49:
            state.forget_all()
            state.put("5", turn)
        after = str(rng.randrange(500))
        assert list(keys_after(state, after, limit=20)) == sorted(key for key in state if key > after)[:20]


def test_a_plain_mapping_is_listed_too():
    assert keys_after({"b": 1, "c": 2, "a": 3}, "a", limit=1) == ["b"]


def digits(value: int) -> str | None:
    """The group of a number: 0 is in none."""
    return f"{len(str(value))} digits" if value else None


def test_the_keys_of_a_group_are_those_that_a_look_at_all_values_finds():
    state = InGroups(digits)
    rng = random.Random(7)
    for turn in range(1_000):
        if turn == 500:
            state.forget_all()
        key = str(rng.randrange(100))
        if rng.random() < 0.7:
            state.put(key, rng.choice((0, rng.randrange(10), rng.randrange(1_000))))
        else:
            state.drop(key)
        group, after = f"{rng.randint(1, 3)} digits", str(rng.randrange(100))
        found = keys_in(state, group, of=digits, after=after, limit=5)
        assert list(found) == keys_in(dict(state), group, of=digits, after=after, limit=5)


def test_a_cached_table_has_what_its_store_has_whatever_the_cache_holds() -> None:
    stored, expected = StoredTable(OrderedStore()), dict[str, str]()
    table, random = CachedTable(stored, msgspec.msgpack.Decoder(str)), Random(1)
    for _ in range(20_000):
        key = str(random.randrange(random.choice([10, 10_000])))
        value = random.choice([None, "small", "large" * 300, "uncached" * 300])
        if random.random() < 0.5:
            assert table.get(key) == expected.get(key)
        table.put_all([(key, b"" if value is None else msgspec.msgpack.encode(value), value)])
        expected[key] = value or ""
        if value is None:
            del expected[key]
    assert (dict(table), len(table)) == (expected, len(expected))
    assert {key: msgspec.msgpack.decode(value) for key, value in stored.items()} == expected


def test_a_prefix_scan_is_the_same_in_memory_and_on_disk() -> None:
    values = {"b\U0010ffff": 3, "a": 0, "b": 1, "b1": 2, "c": 4}
    table = StoredTable(OrderedStore())
    table.update({key: msgspec.msgpack.encode(value) for key, value in values.items()})
    for state in (values, InTable(table, msgspec.msgpack.Decoder(int))):
        scans = [[value for _, value in items_with_prefix(state, "b", after=after)] for after in ("", "b", "c")]
        assert scans == [[1, 2, 3], [2, 3], []]


def test_pinned_values_follow_writes_and_restores() -> None:
    state = CachedTable(StoredTable(OrderedStore()), msgspec.msgpack.Decoder(int))
    state.put_all([("a", b"\1", 1), ("b1", b"\2", 2)])
    assert pinned(state, "b") == {"b1": 2}
    state.put_all([("b1", b"", None), ("b2", b"\3", 3), ("c", b"\4", 4)])
    assert pinned(state, "b") == {"b2": 3}
    state.forget_all()
    assert pinned(state, "b") == {}
