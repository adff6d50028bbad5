"""Tombstones expire by the log's time, and are the same wherever they are stored."""

from ropewalk.core.keyed_state.tombstones import TombstoneStore
from ropewalk.core.lsm.ordered_store import OrderedStore
from tests.core.test_ordered_store import TINY, Disk


def buried(*, period_ns=100, age_ns=0):
    tombstones = TombstoneStore(OrderedStore())
    tombstones.advance(1_000, period_ns)
    tombstones.put(b"a", b"outcome", age_ns=age_ns)
    return tombstones


def test_a_tombstone_lasts_for_the_rest_of_the_period_and_a_longer_one_does_not_bring_it_back():
    tombstones, seen = buried(age_ns=30), []
    for time_ns, period_ns in (1_070, 100), (1_071, 100), (1_072, 500):
        tombstones.advance(time_ns, period_ns)
        seen.append(tombstones.get("a"))
    assert seen == [b"outcome", None, None]


def test_a_tombstone_keeps_its_age_when_time_is_set_back():
    tombstones, seen = buried(), []
    tombstones.rewind(900)
    for time_ns in 200, 201:
        tombstones.advance(time_ns, 100)
        seen.append(tombstones.get("a"))
    assert seen == [b"outcome", None]


def test_a_term_without_a_retention_leaves_nothing_in_snapshots_or_digests():
    tombstones = buried(period_ns=0)
    assert (tombstones.get("a"), tombstones.save().parts, list(tombstones.canonical())) == (None, {}, [])


def test_replicas_agree_whether_they_have_compacted_and_restarted_or_not():
    disk = Disk()
    on_disk, in_memory = TombstoneStore(OrderedStore(disk, sizes=TINY)), TombstoneStore(OrderedStore())
    for number in range(1_000):
        for each in on_disk, in_memory:
            each.advance(number, 300)
            each.put(b"%d" % number, b"outcome", age_ns=number % 7)
        if number % 250 == 249:
            parts = on_disk.save().finished().parts
            on_disk = TombstoneStore(OrderedStore(disk, sizes=TINY))
            on_disk.load(parts)
            assert b"".join(on_disk.canonical()) == b"".join(in_memory.canonical())
    assert disk.written
    assert (on_disk.get("690"), on_disk.get("710")) == (None, b"outcome")


def test_the_stored_format_is_read():
    tombstones = TombstoneStore(OrderedStore())
    tombstones.load(
        {
            "tombstone_clock": bytes.fromhex("920000"),
            "tombstone_rows": bytes.fromhex("929192c40161c4100000000000000003e86f7574636f6d6590"),
        }
    )
    assert tombstones.get("a") == b"outcome"
    assert b"".join(tombstones.canonical()) == b"".join(buried().canonical())
