"""Chunked encoding of a long sorted list, so that saving a large state does not block the event loop.

    b"".join(list_in_pieces(values, encode_value))  ==  encode_value(sorted(values))

Checked by: tests/core/test_chunked_encoder.py
"""

from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import Any, Final

import msgspec

STEP: Final = 1_024
"""Values in one chunk: about two milliseconds of work."""

_RUN: Final = 8 * STEP


def list_in_pieces[T](values: Sequence[T], encode: Callable[[Any], bytes]) -> Iterator[bytes]:
    """Yield the sorted values as a MessagePack array, in chunks. Chunks are empty while sorting."""
    yield array_head(len(values))
    runs = []
    for start in range(0, len(values), _RUN):
        runs.append(sorted(values[start : start + _RUN]))  # type: ignore[type-var]
        yield b""
    ordered = merge(*runs)  # type: ignore[type-var]
    while some := list(islice(ordered, STEP)):
        yield b"".join([encode(each) for each in some])


def elements(values: Sequence[object]) -> bytes:
    """Encode values without maps as elements of a longer MessagePack array."""
    return msgspec.msgpack.encode(values)[len(array_head(len(values))) :]


def array_head(count: int) -> bytes:
    """Return the MessagePack header of an array of `count` values."""
    if count < 1 << 4:
        return bytes([0x90 | count])
    return b"\xdc" + count.to_bytes(2, "big") if count < 1 << 16 else b"\xdd" + count.to_bytes(4, "big")
