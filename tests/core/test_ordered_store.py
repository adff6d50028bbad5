"""The ordered store equals a dict, through flushes, compactions, snapshots, restarts, damage and a full disk."""

import cProfile
import random

import pytest

from ropewalk.core.lsm.ordered_store import OrderedStore, StoreSizes
from ropewalk.core.lsm.sstable import DamagedFile
from ropewalk.errors import Damaged, NotAccepted

TINY = StoreSizes(
    2_000,
    300,
    2_000,
    file_bytes=300,
    section_bytes=100,
    block_bytes=30,
    runs_merged=3,
    step_bytes=1,
    recent_blocks=2,
    row_cache_bytes=9_000,
)


class Disk:
    """Files in a dict, with counts of the bytes written and read."""

    def __init__(self):
        self.files, self.written, self.bytes_read, self.is_full = {}, 0, 0, False

    def put(self, name, content):
        if self.is_full:
            raise NotAccepted("No space left on device.")
        self.files[name] = content
        self.written += len(content)

    def read(self, name, start, size):
        self.bytes_read += size
        return self.files[name][start : start + size]

    def names(self):
        return sorted(self.files)

    def keep_only(self, names):
        self.files = {name: self.files[name] for name in names}


def restarted(store, disk, sizes=TINY):
    saved = store.save("rows").finished()
    disk.keep_only(saved.blobs)
    again = OrderedStore(disk, sizes=sizes)
    again.load(saved.parts["rows"])
    return again


def filled(disk, count=300, sizes=TINY):
    store = OrderedStore(disk, sizes=sizes)
    for number in range(count):
        store.put(b"%05d" % number, b"value %d" % number)
    return store


@pytest.mark.parametrize("has_files", [True, False])
@pytest.mark.parametrize("seed", range(6))
def test_a_store_answers_as_a_dict(seed, has_files):
    chance, model = random.Random(seed), {}
    disk = Disk()
    store = OrderedStore(disk if has_files else None, sizes=TINY)

    def key():
        return b"%d" % chance.randrange([20, 300, 3_000][seed % 3]) + b"\0" * chance.randrange(2)

    for step in range(3_000):
        roll, one = chance.random(), key()
        if roll < 0.5:
            model[one] = b"%d" % step * chance.randrange(1, 4)
            store.put(one, model[one])
        elif roll < 0.75:
            model.pop(one, None)
            store.delete(one)
        elif roll < 0.95:
            assert store.get(one) == model.get(one)
        elif roll < 0.995:
            stop, reverse, limit = chance.choice([key(), None]), chance.random() < 0.5, chance.randrange(1, 40)
            inside = sorted(row for row in model.items() if row[0] >= one and (stop is None or row[0] < stop))
            assert store.page(one, stop, limit=limit, reverse=reverse) == inside[:: -1 if reverse else 1][:limit]
        else:
            store = restarted(store, disk)
            has_files = True
    assert list(store.items()) == sorted(model.items())


def test_a_scan_of_many_unflushed_keys_is_in_order():
    store, keys = OrderedStore(), [b"%d" % number for number in range(20_000)]
    store.put_all([each for key in keys for each in (key, b"1")])
    assert [key for key, _ in store.items(reverse=True)] == sorted(keys, reverse=True)


def test_a_snapshot_and_frozen_rows_ignore_later_writes():
    disk = Disk()
    store = filled(disk)
    before = list(store.items())
    frozen, saved = store.frozen_rows(), store.save("rows")
    for key, _ in before * 3:
        store.put(key, b"later")
    again = OrderedStore(disk)
    again.load(saved.finished().parts["rows"])
    assert list(again.items()) == before
    assert [row for keys, values in frozen for row in zip(keys, values, strict=True)] == before


def test_a_start_reads_no_file_and_a_lookup_reads_a_small_part():
    disk = Disk()
    store = filled(disk, 3_000)
    saved = store.save("rows").finished()
    disk.bytes_read = 0
    again = OrderedStore(disk)
    again.load(saved.parts["rows"])
    assert disk.bytes_read == 0
    assert again.get(b"01500") == b"value 1500"
    assert 0 < disk.bytes_read < 3_000


def test_a_page_that_is_read_again_reads_no_index():
    disk = Disk()
    store = restarted(filled(disk, 3_000), disk)
    bytes_read = []
    for _ in range(2):
        disk.bytes_read = 0
        assert store.page(b"01500", b"01501", limit=5) == [(b"01500", b"value 1500")]
        bytes_read.append(disk.bytes_read)
    assert bytes_read[1] < bytes_read[0] / 2


def test_overwritten_and_deleted_rows_free_their_space():
    disk = Disk()
    store = restarted(filled(disk, 1_000), disk)
    once = sum(map(len, disk.files.values()))
    for _ in range(6):
        for number in range(1_000):
            store.put(b"%05d" % number, b"value %d" % number)
    store = restarted(store, disk)
    assert sum(map(len, disk.files.values())) < 3 * once
    for number in [*range(1_000)] * 3:
        store.delete(b"%05d" % number)
    assert not list(restarted(store, disk).items())
    assert sum(map(len, disk.files.values())) < once / 4


def test_expired_values_are_gone():
    store = OrderedStore(Disk(), sizes=TINY)
    for number in range(200):
        store.put(b"%03d" % number, bytes([number]) + b"value")
    store.expired = bytes([150])
    assert (store.get(b"149"), store.get(b"150")) == (None, bytes([150]) + b"value")
    assert len(list(store.items())) == 50


def test_the_cache_stays_within_its_limit():
    store = filled(Disk(), 2_000)
    assert all(store.get(b"%05d" % number) for number in range(2_000))
    assert 0 < store._cache.size <= TINY.cache_bytes + TINY.row_cache_bytes


def test_no_changed_byte_of_a_file_is_served():
    disk = Disk()
    saved = filled(disk, 40).save("rows").finished()
    name = saved.blobs[0]
    intact = disk.files[name]
    for at in range(len(intact)):
        disk.files[name] = intact[:at] + bytes([intact[at] ^ 1]) + intact[at + 1 :]
        store = OrderedStore(disk)
        store.load(saved.parts["rows"])
        with pytest.raises(DamagedFile, match=name):
            list(store.items())


def test_a_missing_file_is_damage():
    disk = Disk()
    store = restarted(filled(disk), disk)
    disk.files.clear()
    with pytest.raises(DamagedFile, match="is missing"):
        store.get(b"00001")


def test_a_snapshot_with_files_is_refused_by_a_store_without():
    with pytest.raises(Damaged, match="without a segment store"):
        OrderedStore().load(filled(Disk()).save("rows").finished().parts["rows"])


def test_a_full_disk_refuses_writes_at_last_and_loses_none():
    disk = Disk()
    store, written = filled(disk), 300
    disk.is_full = True
    with pytest.raises(NotAccepted):  # noqa: PT012
        for written in range(300, 1_000):
            store.put(b"%05d" % written, b"value %d" % written)
    disk.is_full = False
    assert written > 320
    assert [value for _, value in restarted(store, disk).items()] == [b"value %d" % n for n in range(written + 1)]


def test_a_flush_that_finds_no_room_goes_on_from_its_last_file():
    class SmallDisk(Disk):
        def put(self, name, content):
            self.is_full = len(self.files) >= room
            super().put(name, content)

    disk, room = SmallDisk(), 0
    store = OrderedStore(disk, sizes=StoreSizes(inline_bytes=0, file_bytes=300, section_bytes=100))
    rows = [(b"%05d" % number, b"value") for number in range(300)]
    store.put_all([each for row in rows for each in row])
    for room in range(4):  # noqa: B007
        with pytest.raises(NotAccepted):
            store.save("rows").finished()
    room = 100
    assert store.save("rows").finished().blobs == disk.names()
    assert list(restarted(store, disk).items()) == rows


def test_a_bad_sector_is_damage_of_its_file():
    class WornDisk(Disk):
        def read(self, name, *_):
            raise Damaged(f"{name} can't be read: Input/output error.")

    with pytest.raises(DamagedFile, match="Input/output error"):
        filled(WornDisk(), 40).get(b"00001")


def test_a_store_that_became_empty_asks_for_no_snapshot():
    store = filled(Disk(), 20)
    while not store.is_small():
        for number in range(20):
            store.delete(b"%05d" % number)
    assert not store.is_worth_saving


def test_a_compaction_reads_large_deleted_values_in_small_steps():
    disk = Disk()
    store = OrderedStore(disk, sizes=StoreSizes(10**9, inline_bytes=0, step_bytes=2_000))
    keys = [b"%03d" % number for number in range(100)]
    for value in (bytes(100_000), b""):
        store.put_all([each for key in keys for each in (key, value)])
        store.save("rows").finished()
    steps = []
    for _ in range(1_000):
        disk.bytes_read = 0
        store.put(b"other", b"value")
        steps.append(disk.bytes_read)
    assert sum(steps) > 10_000_000 > 10 * max(steps)


@pytest.mark.parametrize("seed", range(5))
def test_a_rewrite_among_writes_and_compactions_drops_old_values_and_changes_no_row(seed):
    chance, disk = random.Random(seed), Disk()
    store, expected = OrderedStore(disk, sizes=TINY), {}

    def write(key, value):
        expected[key] = value
        store.put(key, value)

    for number in range(200 + 37 * seed):
        write(b"%03d" % chance.randrange(150), b"secret %d" % number)
    for key in list(expected):
        write(key, chance.choice([b"", b"plain"]))
    for _ in store.rewrite():
        write(b"%03d" % chance.randrange(300), chance.choice([b"", b"new"]))
    saved = store.save("rows").finished()
    assert b"secret" not in b"".join([saved.parts["rows"], *(disk.read(name, 0, 10**6) for name in saved.blobs)])
    assert dict(restarted(store, disk).items()) == {key: value for key, value in expected.items() if value}


def test_recent_blocks_spare_reads_of_consecutive_keys_and_hide_no_write():
    def bytes_read(recent_blocks):
        disk, sizes = Disk(), StoreSizes(inline_bytes=0, block_bytes=300, recent_blocks=recent_blocks)
        store = restarted(filled(disk, sizes=sizes), disk, sizes)
        for number in range(300):
            assert store.get(b"%05d" % number) == b"value %d" % number
            assert store.get(b"%05d+" % number) is None
        size = disk.bytes_read
        store.put(b"00299", b"new")
        list(store.rewrite())
        assert store.get(b"00299") == b"new"
        return size

    assert 5 * bytes_read(2) < bytes_read(0)


def calls_of_first(store, **options):
    profile = cProfile.Profile()
    assert profile.runcall(store.page, b"queue", b"queuf", limit=1, **options)
    return sum(each.callcount for each in profile.getstats())


def test_rows_that_pass_through_the_memtable_leave_nothing_to_read():
    disk, sizes = Disk(), StoreSizes(inline_bytes=0)
    store, calls = restarted(filled(disk, sizes=sizes), disk, sizes), []
    for number in range(100, 20_000):
        store.put_all([b"queue%06d" % number, b"row", b"queue%06d" % (number - 100), b""])
        if number in (200, 19_999):
            calls.append(calls_of_first(store))
    assert calls[1] <= 2 * calls[0]


@pytest.mark.parametrize("reverse", [False, True])
def test_tombstones_of_flushed_rows_are_read_once(reverse):
    disk, sizes = Disk(), StoreSizes(inline_bytes=0)
    store, keys = OrderedStore(disk, sizes=sizes), sorted((b"queue%06d" % n for n in range(20_000)), reverse=reverse)
    store.put_all([each for key in keys for each in (key, b"row")])
    store = restarted(store, disk, sizes)
    young = calls_of_first(store, reverse=reverse)
    store.put_all([each for key in keys[:-100] for each in (key, b"")])
    assert calls_of_first(store, reverse=reverse) > 3 * young > calls_of_first(store, reverse=reverse)
    store.put(keys[500], b"again")
    assert store.page(b"queue", b"queuf", limit=2, reverse=reverse) == [(keys[500], b"again"), (keys[-100], b"row")]
    store.delete(keys[500])
    store.page(b"queue", b"queuf", limit=1, reverse=reverse)
    assert calls_of_first(store, reverse=reverse) < 3 * young


@pytest.mark.parametrize("reverse", [False, True])
def test_the_head_of_a_queue_is_found_without_a_merge_of_all_runs(reverse):
    store = OrderedStore(Disk(), sizes=StoreSizes(inline_bytes=0))
    keys = sorted((b"%03d" % number for number in range(300)), reverse=reverse)
    store.put_all([each for key in keys for each in (key, b"row")])
    store._scan = lambda *_, **__: pytest.fail("The page needed a long scan.")
    for number, key in enumerate(keys[:40]):
        if number % 7 == 0:
            store.save("rows").finished()
        assert store.page(b"0", b"9", limit=1, reverse=reverse) == [(key, b"row")]
        store.delete(key)


def test_a_compaction_or_snapshot_that_is_under_way_never_revives_a_cached_value():
    chance, store, model = random.Random(0), OrderedStore(Disk(), sizes=TINY), {}
    saving = iter(())
    for step in range(2_000):
        key = b"%d" % chance.randrange(25)
        assert store.get(key) == (model.get(key) or None)
        if chance.random() < 0.4:
            model[key] = chance.choice([b"", b"%d" % step])
            store.put(key, model[key])
        if next(saving, None) is None and step % 10 == 0:
            saving = iter(store.save("rows").later.get("rows", ()))


@pytest.mark.parametrize("seed", range(4))
def test_skipping_deleted_and_expired_ranges_hides_no_row(seed):
    chance, model = random.Random(seed), {}
    store = OrderedStore(Disk(), sizes=StoreSizes(20_000, 0, block_bytes=60, step_bytes=2_000))
    keys = [b"%03d" % (number // 2) + b"\0" * (number % 2) for number in range(500)]
    for _ in range(400):
        first, value = chance.randrange(500), chance.choice([b"", b"", b"a", b"c"])
        written = dict.fromkeys(keys[first : first + chance.choice([1, 2, 150])], value)
        store.put_all([each for row in written.items() for each in row])
        model |= written
        store.expired = b"b" if seed % 2 else b""
        start, stop = chance.choice([b"", chance.choice(keys)]), chance.choice([None, chance.choice(keys)])
        limit, step = chance.choice([1, 7, 100, 500]), chance.choice([1, -1])
        live = sorted(row for row in model.items() if start <= row[0] < (stop or b"z") and row[1] > store.expired)
        assert store.page(start, stop, limit=limit, reverse=step < 0) == live[::step][:limit]


def test_keys_are_removed_from_a_large_memtable_whether_sorted_or_not():
    store, keys = OrderedStore(), [b"%d" % number for number in range(20_000)]
    store.put_all([each for key in keys for each in (key, b"1")])
    for turn in range(5):
        assert [key for key, _ in store.items()] == sorted(keys)
        keys += [b"%d+%d" % (number, turn) for number in range(9)]
        store.put_all([each for key in keys[-9:] for each in (key, b"1")])
        store.put_all([each for key in keys[::2] for each in (key, b"")])
        del keys[::2]


@pytest.mark.parametrize("count", [5, 300, 700])
def test_a_batch_of_lookups_finds_exactly_the_stored_keys(count):
    store = filled(Disk(), count)
    store.delete(b"00003")
    for first in range(count + 5):
        for numbers in range(first, first + 1), range(first, first + 40, 13):
            expected = {b"%05d" % n: b"value %d" % n for n in numbers if n < count and n != 3}
            assert store.get_all([b"%05d" % n for n in numbers]) == expected


@pytest.mark.parametrize("seed", range(2))
def test_remembered_gaps_between_the_keys_in_files_hide_no_row(seed):
    chance, store, model, most_bounds = random.Random(seed), OrderedStore(Disk(), "rows", TINY), {}, 0
    keys = [first + b"%02d" % number for first in (b"a", b"b", b"\xff" * 8) for number in range(60)]
    for turn in range(150):
        for key in chance.sample(keys, 2):
            model[key] = chance.choice([b"", b"%d" % turn])
            store.put(key, model[key])
        for _ in range(3):
            assert [store.get(key) for key in keys] == [model.get(key) or None for key in keys]
        most_bounds = max(most_bounds, len(store._gaps.bounds))
        for start in store._gaps.bounds:
            for stop in None, *[key + end for key in store._gaps.bounds for end in (b"", b"\0")]:
                live = [row for row in model.items() if row[1] and start <= row[0] and (not stop or row[0] < stop)]
                assert store.page(start, stop, limit=2) == sorted(live)[:2]
    assert most_bounds > 2


def test_lookups_and_pages_of_ascending_new_keys_soon_read_no_file():
    disk, sizes = Disk(), StoreSizes(inline_bytes=0, recent_blocks=0, caches_rows=True, cache_bytes=1)
    store = restarted(filled(disk, sizes=sizes), disk, sizes)
    assert not any(store.get(b"00007/%03d" % number) for number in range(300))
    assert disk.bytes_read
    disk.bytes_read = 0
    assert store.get(b"00007/500") is None
    assert store.page(b"00007/5", b"00007/6", limit=9) == []
    assert disk.bytes_read == 0
