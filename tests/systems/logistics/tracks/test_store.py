"""Fixes are found wherever they are: in memory, in runs, and in runs that are being merged."""

import random

import numpy as np

from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.logistics.tracks.store import FIRST_MS, WORDS, Store, key_of


def fixes(*times: int) -> np.ndarray:
    """Fixes of device 1 at these milliseconds since 2000, each with its time as its latitude."""
    keys = np.array([key_of(1, FIRST_MS + time) for time in times], "u8")
    return np.concatenate((keys[None], np.tile(np.array(times, "f8").view("u8"), (WORDS - 1, 1))))


def test_every_fix_is_found_and_no_other() -> None:
    store, times = Store(MemorySegmentStore(), in_memory=64, piece_fixes=16), list(range(2, 6_000, 2))
    random.Random(1).shuffle(times)
    for start in range(0, len(times), 10):
        store.add(fixes(*times[start : start + 10]))
    assert len(store.blobs) > 100
    assert store.known(fixes(*range(1, 6_001))[0]).tolist() == [time % 2 == 0 for time in range(1, 6_000)] + [False]
    page = store.between(key_of(1, FIRST_MS + 101), key_of(1, FIRST_MS + 4_000), limit=5)
    assert page[1].view("f8").tolist() == [102, 104, 106, 108, 110]
