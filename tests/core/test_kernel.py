"""The kernel that runs agrees with its Python source and with a model, also on damaged blocks."""

import bisect
import random
import runpy

import msgspec
import pytest

from ropewalk.core.lsm import kernel

SOURCE = runpy.run_path(kernel.__file__)
SEEDS = pytest.mark.parametrize("seed", range(8))


def random_key(chance):
    return bytes(chance.choices(b"\0\1\x7f\x80\xc4\xff", k=chance.choice([0, 1, 2, 3, 3, 3, 9])))


def random_rows(chance, counts=(0, 1, 5, 15, 40), sizes=(0, 1, 3)):
    keys = sorted({random_key(chance) for _ in range(chance.choice(counts))})
    return keys, [chance.randbytes(chance.choice(sizes)) for _ in keys]


def answers(block_type, content, keys):
    try:
        block = block_type(content)
    except ValueError:
        return "malformed"
    return [(block.get(key), block.rows(key, None, 3, False), block.rows(b"", key, 99, True)) for key in keys]


@SEEDS
def test_a_block_answers_as_its_rows(seed):
    chance = random.Random(seed)
    for _ in range(20):
        keys, values = random_rows(chance, sizes=[0, 1, 255, 256] * 9 + [65_535, 65_536])
        model, content = dict(zip(keys, values, strict=True)), msgspec.msgpack.encode((keys, values))
        for block in [kernel.Block(content), SOURCE["Block"](content)] * 20:
            start, stop = random_key(chance), chance.choice([None, random_key(chance)])
            limit, step = chance.choice([0, 1, 3, 99]), chance.choice([1, -1])
            inside = sorted([key for key in keys if start <= key and (stop is None or key < stop)][::step][:limit])
            assert block.get(start) == model.get(start)
            assert block.rows(start, stop, limit, step < 0) == (
                (inside, [*map(model.get, inside)]) if inside else None
            )


def test_a_block_may_have_more_rows_than_16_bits_count():
    keys = [number.to_bytes(3) for number in range(70_000)]
    assert kernel.Block(msgspec.msgpack.encode((keys, keys))).get(keys[-1]) == keys[-1]


@SEEDS
def test_both_versions_agree_on_damaged_blocks(seed):
    chance, refused = random.Random(seed), 0
    for _ in range(1_000):
        keys, values = random_rows(chance)
        content = bytearray(msgspec.msgpack.encode((keys, values)))
        at, byte = chance.randrange(len(content)), chance.choice([*b"\x90\xc4\xc5\xc6\xd9\xdc", *chance.randbytes(6)])
        content[at : at + chance.choice([0, 1, 1, 1, 2, 999])] = [byte] * chance.choice([0, 1, 1, 1])
        expected = answers(SOURCE["Block"], bytes(content), keys)
        assert answers(kernel.Block, bytes(content), keys) == expected, content
        refused += expected == "malformed"
    assert 0 < refused < 1_000


@SEEDS
def test_searches_merges_and_sums_equal_the_standard_ones(seed):
    chance = random.Random(seed)
    for _ in range(100):
        parts, key = [random_rows(chance) for _ in range(chance.randrange(6))], random_key(chance)
        model = {key: value for part in parts for key, value in zip(*part, strict=True)}
        keys = sorted(model)
        assert kernel.merge_rows(parts) == SOURCE["merge_rows"](parts) == (keys, [*map(model.get, keys)])
        assert kernel.total_bytes(model) == SOURCE["total_bytes"](model) == len(b"".join(keys))
        for each in key, bytearray(key):
            assert kernel.bisect_left(keys, each) == bisect.bisect_left(keys, key)
            assert kernel.bisect_right(keys, each) == bisect.bisect_right(keys, key)
