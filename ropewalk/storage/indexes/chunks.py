"""Reads the chunks in which snapshots of releases up to 0.2.0 kept a large map."""

import struct
from collections.abc import Iterator
from itertools import accumulate, compress, pairwise
from typing import Final

import msgspec

from ropewalk.storage.ports.segment_store import SegmentStore

_HEAD: Final = struct.Struct("<Q")


class _Rows(msgspec.Struct, frozen=True, array_like=True):
    keys: list[str]
    sizes: list[int]


class _Saved(msgspec.Struct, frozen=True, array_like=True):
    """The snapshot format: each chunk's number with one byte per row (0 if dead), and the current chunk's rows."""

    pieces: list[tuple[int, bytes]]
    number: int
    keys: list[str]
    values: list[bytes]
    alive: bytes


def chunked_items(shelf: SegmentStore, saved: bytes | memoryview) -> Iterator[tuple[str, bytes]]:
    """Yield the keys and values of such a snapshot, holding one chunk in memory at a time."""
    read = msgspec.msgpack.decode(saved, type=_Saved)
    for number, alive in read.pieces:
        whole = shelf.get(f"values-{number:08}")
        end = _HEAD.size + _HEAD.unpack_from(whole)[0]
        rows, content = msgspec.msgpack.decode(whole[_HEAD.size : end], type=_Rows), bytes(whole[end:])
        values = (content[start:stop] for start, stop in pairwise(accumulate(rows.sizes, initial=0)))
        yield from compress(zip(rows.keys, values, strict=True), alive)
    yield from compress(zip(read.keys, read.values, strict=True), read.alive)
