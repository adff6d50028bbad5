"""A map in pieces on the shelf is the same as a dict, whatever was written, saved and loaded."""

import random
from pathlib import Path

from ropewalk.compat.chunked_map import ChunkedMap
from ropewalk.compat.scratch_table import SqliteTable
from ropewalk.storage.memory import MemorySegmentStore


def table(shelf: MemorySegmentStore, folder: Path) -> ChunkedMap:
    return ChunkedMap(shelf, SqliteTable(folder / "places.db"), piece_bytes=200)


def changed(map_: ChunkedMap, told: dict[str, bytes], chance: random.Random) -> None:
    """Write or remove a value in both."""
    key = f"key-{chance.randrange(40)}"
    if chance.random() < 0.2 and key in told:
        del map_[key], told[key]
    else:
        map_[key] = told[key] = chance.randbytes(chance.randrange(30))


def test_it_has_what_a_dict_has_also_after_it_was_saved(tmp_path: Path) -> None:
    shelf, chance = MemorySegmentStore(), random.Random(7)
    map_, told = table(shelf, tmp_path), dict[str, bytes]()
    for number in range(2_000):
        changed(map_, told, chance)
        if number % 250 == 0:
            saved, needed = map_.save()
            assert set(needed) <= set(shelf.names())
            map_ = table(shelf, tmp_path)
            map_.load(saved)
            assert map_.save() == (saved, needed)
        assert (dict(map_), len(map_)) == (told, len(told))
        assert map_.keys_after("key-2", limit=5) == sorted(key for key in told if key > "key-2")[:5]


def test_values_that_change_all_the_time_take_bounded_room(tmp_path: Path) -> None:
    shelf, chance = MemorySegmentStore(), random.Random(7)
    map_, told = table(shelf, tmp_path), dict[str, bytes]()
    for _ in range(5_000):
        changed(map_, told, chance)
    _, needed = map_.save()
    kept = sum(len(shelf.get(name)) for name in needed)
    written = sum(len(shelf.get(name)) for name in shelf.names())
    assert kept < written / 10


def test_a_replay_puts_the_same_pieces(tmp_path: Path) -> None:
    shelves = [MemorySegmentStore(), MemorySegmentStore()]
    for shelf in shelves:
        map_, told, chance = table(shelf, tmp_path), dict[str, bytes](), random.Random(7)
        for number in range(600):
            changed(map_, told, chance)
            if shelf is shelves[1] and number == 300:
                saved, _ = map_.save()
                map_ = table(shelf, tmp_path)
                map_.load(saved)
    one, other = [{name: bytes(shelf.get(name)) for name in shelf.names()} for shelf in shelves]
    assert one == other
