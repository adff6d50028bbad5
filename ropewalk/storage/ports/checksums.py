"""Checksums of a blob's chunks, cheap enough to verify each chunk when it is first read.

A chunk is 8,192 words. Its checksum is their dot product with a vector of odd numbers, modulo 2^64. One changed word
always changes the checksum, because an odd number has an inverse modulo 2^64. Word order matters too. These checksums
detect corruption, not forgery. SHA-256 (`ropewalk.core.codec.checksum`) detects both, and takes fifteen times as
long.

Checked by: tests/storage/test_segment_store.py
"""

from functools import cache
from typing import Any, Final

_WORDS: Final = 8_192
PIECE_BYTES: Final = 8 * _WORDS
"""Bytes per checksummed chunk: the 64 KiB that Linux maps around a faulted page.

A larger chunk would cause extra reads.
"""

SUM_BYTES: Final = 8


def sums_of(content: bytes | memoryview) -> bytes:
    """Return the checksums of all chunks of `content`, 8 bytes each. The last chunk is zero-padded."""
    # Imported here: NumPy takes a tenth of a second, and a start verifies no chunk.
    import numpy as np

    whole = len(content) // PIECE_BYTES * PIECE_BYTES
    sums: bytes = (np.frombuffer(content[:whole], "<u8").reshape(-1, _WORDS) @ _factors()).tobytes()
    if whole < len(content):
        last = bytes(content[whole:]).ljust(PIECE_BYTES, b"\0")
        sums += (np.frombuffer(last, "<u8").reshape(1, _WORDS) @ _factors()).tobytes()
    return sums


@cache
def _factors() -> Any:
    """Return the checksum's odd multipliers, derived from the golden ratio's first 64 bits."""
    import numpy as np

    return np.arange(_WORDS, dtype="<u8") * np.uint64(0x9E37_79B9_7F4A_7C15) | np.uint64(1)
