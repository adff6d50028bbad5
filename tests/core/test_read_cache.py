"""The read cache keeps its budget in real memory, survives scans, and keeps nothing that was erased."""

import random
import sys
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import pytest

from ropewalk.core.lsm.ordered_store import OrderedStore, StoreSizes
from ropewalk.core.lsm.read_cache import CacheTable, ReadCache
from tests.core.test_ordered_store import Disk

KEYS = [b"%06d" % number for number in range(6_000)]


def stored(cache, keys=KEYS):
    disk = Disk()
    store = OrderedStore(disk, "rows", StoreSizes(inline_bytes=0, block_bytes=1_000, caches_rows=True), cache)
    store.put_all([each for key in keys for each in (key, key * 15)])
    store.save("rows").finished()
    return store, disk


def bytes_read(store, disk, keys):
    disk.bytes_read = 0
    assert all(store.get(key) == key * 15 for key in keys)
    return disk.bytes_read


def page_through(store, limit):
    start = b""
    while rows := store.page(start, limit=limit):
        start = rows[-1][0] + b"\0"


@pytest.mark.parametrize("limit", [None, 3, 100, 1_000])
def test_a_scan_leaves_the_rows_in_use_cached(limit):
    store, disk = stored(ReadCache(200_000))
    assert bytes_read(store, disk, KEYS[::20] * 2)
    for _ in range(2):
        if limit is None:
            bytes_read(store, disk, KEYS)
        else:
            page_through(store, limit)
    assert bytes_read(store, disk, KEYS[::20]) == 0


def test_a_lookup_uses_the_blocks_that_scans_have_cached():
    store, disk = stored(ReadCache(10**7))
    for _ in range(2):
        store.page(KEYS[50], limit=1)
        store._recent.blocks.clear()
    assert bytes_read(store, disk, [KEYS[50]]) == 0


def test_fewer_recent_blocks_are_kept_if_they_are_large():
    store = OrderedStore(Disk(), "rows", StoreSizes(inline_bytes=0, recent_blocks=128))
    store.put_all([each for key in KEYS[:60] for each in (key, bytes(100_000))])
    store.save("rows").finished()
    assert all(map(store.get, KEYS[:60]))
    assert 24 <= len(store._recent.blocks) <= 32


def test_a_busy_store_takes_the_memory_of_an_idle_one():
    cache = ReadCache(200_000)
    idle, busy = stored(cache), stored(cache)
    bytes_read(*idle, KEYS[::20] * 2)
    rounds = [bytes_read(*busy, KEYS[1::25]) for _ in range(12)]
    assert rounds[-1] < rounds[0] / 10
    assert bytes_read(*idle, KEYS[::20])
    assert cache.size <= 200_000


@pytest.mark.parametrize("pages", [False, True])
def test_the_budget_counts_real_memory(pages):
    cache, chance = ReadCache(600_000), random.Random(0)
    store, _ = stored(cache)
    tracemalloc.start()
    try:
        for _ in range(3_000):
            key = b"%06d" % chance.randrange(len(KEYS))
            assert store.page(key, limit=1) if pages else store.get(key)
        store._recent.blocks.clear()
        used = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert cache.evictions
    assert 400_000 < used <= 600_000


def test_rows_that_grow_and_a_budget_that_shrinks_evict():
    store, disk = stored(cache := ReadCache(100_000), KEYS[:200])
    bytes_read(store, disk, KEYS[:200] * 2)
    store.put_all([each for key in KEYS[:200] for each in (key, key * 500)])
    store.save("rows").finished()
    assert 50_000 < cache.size <= 100_000
    cache.resize(20_000)
    assert cache.size <= 20_000
    assert all(store.get(key) == key * 500 for key in KEYS[:200])


def test_a_rewrite_leaves_nothing_cached_of_the_old_files():
    store, disk = stored(cache := ReadCache(10**7), KEYS[:900])
    for _ in range(3):
        page_through(store, 5)
    bytes_read(store, disk, KEYS[:900])
    frozen = store.frozen_rows()
    store.delete(KEYS[0])
    list(store.rewrite())
    assert sum(len(keys) for keys, _ in frozen) == 900
    assert (cache.size, store._recent.blocks) == (0, {})


def test_a_store_that_is_freed_gives_its_memory_back():
    store, _ = stored(cache := ReadCache(10**7), KEYS[:9])
    value = store.get(KEYS[0])
    references = sys.getrefcount(value)
    del store
    assert cache.size == 0
    assert sys.getrefcount(value) < references


def test_threads_that_evict_each_other_read_their_own_values_and_keep_the_count():
    cache, interval_s = ReadCache(20_000), sys.getswitchinterval()

    def use(seed):
        table, chance, model = CacheTable(cache), random.Random(seed), dict.fromkeys(KEYS[:40], b"first")
        for key in chance.choices(KEYS[:40], k=20_000):
            if chance.random() < 0.3:
                model[key] = chance.randbytes(chance.choice([0, 9, 200]))
                table.update([key], [model[key]])
            elif (value := table.get(key)) is None:
                table.add(key, model[key], len(model[key]), True)
            else:
                assert value == model[key]
        table.clear()

    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(use, range(4)))
    finally:
        sys.setswitchinterval(interval_s)
    assert cache.evictions
    assert cache.size == 0


def test_tables_that_filled_the_cache_in_turn_keep_no_memory_for_their_evicted_entries():
    cache = ReadCache(300_000)
    tables = [CacheTable(cache) for _ in range(16)]
    tracemalloc.start()
    try:
        for table in tables:
            table.add(b"in use", b"row", 3, False)
            table.get(b"in use")
            for key in KEYS[:1_000]:
                table.add(key, b"row", 3, False)
        used = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert used <= 300_000
    assert [table.get(b"in use") for table in tables] == [b"row"] * 16
