"""The ordered store of ACH processing, which holds everything that is finished, and its tables.

Checked by: tests/systems/payments/processing/test_archive.py
"""

from collections.abc import Iterator
from enum import IntEnum
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from ropewalk.core import OrderedStore, StoreSizes
from ropewalk.storage import SegmentStore, open_store

_SIZES: Final = StoreSizes(memtable_bytes=4 * 1_048_576, inline_bytes=262_144)
"""The memtable is small, because a snapshot flushes it without a pause."""

_NUMBER_BYTES: Final = 8

PRESENT: Final = b"\1"
"""The value of an index row whose key says everything."""


class Table(IntEnum):
    """The first byte of a key. The comments give the rest of the key, and the value. This is a stored format."""

    FILES = 1  # file: its summary, once it has settled
    CONTENTS = 2  # file: its records and columns, if it is small
    STATES = 3  # file, chunk: STATE rows
    BY_HEADER = 4  # checksum of a `FileKey`: file
    BY_CHECKSUM = 5  # checksum of the submitted bytes: file
    BY_SENDER = 6  # institution, file
    BY_FINGERPRINT = 7  # fingerprint of a batch: file, batch
    BY_TRACE = 8  # block of trace numbers, company, effective date, file, first row: end row, first and last trace
    BY_ORIGINATOR = 9  # originator, last settlement day, file
    WINDOWS = 10  # window: the window, once it has closed
    ANSWERS = 11  # window, chunk: ANSWER rows
    NOTICES = 12  # number: a notification of change
    NOTICES_BY_ENTRY = 13  # file, row, number
    NOTICES_BY_BANK = 14  # institution, number
    HELD = 15  # number: an entry that is or was held
    HELD_BY_ENTRY = 16  # file, row: number
    RETURN_TRACES = 17  # file, row: the trace number of the entry's return
    EXPIRY = 18  # day of the last change, `Expiring`, file or window
    DELETED = 19  # checksum of a deleted file's records: file
    DELIVERIES = 20  # window; or window, receiving bank, file, first row: the `Piece`
    DELIVERED_ROWS = 21  # window, receiving bank, file, first row: the rows of that piece
    REJECTIONS = 22  # checksum of an instant payment's sender and UETR: checksum of its terms, and the reason
    SHARED_UETRS = 23  # checksum of a UETR: the keys of the payments that used it after the first
    DELIVERED_LINES = 24  # as `DELIVERED_ROWS`, and instead of it: the piece's lines, without batch numbers
    FOLLOW_UPS = 25  # checksum of an evicted instant payment's key: its `FollowUps`
    DOCUMENTS = 26  # checksum of an instant payment's key and a `DocumentKind`: day of arrival, compressed XML
    DOCUMENTS_BY_DAY = 27  # day of arrival, that checksum
    BY_REFERENCES = 28  # fingerprint and references of a batch that has left `BY_FINGERPRINT`: file, batch

    def key(self, *parts: int | bytes) -> bytes:
        """Return a key of this table, or a prefix of its keys."""
        return bytes([self]) + packed(*parts)


class Expiring(IntEnum):
    """What a row of `Table.EXPIRY` names. Answers go first, since outgoing files are generated from the files."""

    ANSWERS = 0
    FILE = 1


def open_archive(shelf: SegmentStore) -> OrderedStore:
    """Return an empty archive."""
    return open_store(shelf, "ach", _SIZES)


def packed(*parts: int | bytes) -> bytes:
    """Join bytes and numbers, so that the numbers sort by value."""
    return b"".join([part if isinstance(part, bytes) else part.to_bytes(_NUMBER_BYTES) for part in parts])


def packed_rows(prefix: bytes, *columns: NDArray[np.integer[Any]]) -> list[bytes]:
    """Return what `packed` gives for a prefix and each row of some columns of numbers."""
    rows = np.empty((len(columns[0]), len(columns)), ">u8")
    for place, column in enumerate(columns):
        rows[:, place] = column
    return [prefix + row for row in rows.view(f"V{_NUMBER_BYTES * len(columns)}").reshape(-1).tolist()]


def last_numbers(encoded: bytes, count: int) -> list[int]:
    """Return the numbers at the end of a key or value."""
    starts = range(len(encoded) - count * _NUMBER_BYTES, len(encoded), _NUMBER_BYTES)
    return [int.from_bytes(encoded[start : start + _NUMBER_BYTES]) for start in starts]


def end_of(prefix: bytes) -> bytes:
    """Return the first key after all keys with a prefix."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1])


def rows_under(archive: OrderedStore, prefix: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows whose keys have a prefix."""
    return archive.items(prefix, end_of(prefix), reverse=reverse)


def page_under(archive: OrderedStore, prefix: bytes, *, first: int, limit: int) -> list[tuple[int, bytes]]:
    """Return a page of the rows whose keys are a prefix and a number, as numbers and values."""
    rows = archive.page(packed(prefix, min(max(first, 0), 2**63)), end_of(prefix), limit=limit)
    return [(int.from_bytes(key[len(prefix) :]), value) for key, value in rows]


def delete_under(archive: OrderedStore, prefix: bytes) -> None:
    """Delete the rows whose keys have a prefix."""
    for key, _ in rows_under(archive, prefix):
        archive.delete(key)
