"""Submitted ACH files that are not accepted yet, and the work on them that is done ahead.

    SendPart, SendPart, …    each is checksummed, validated, decoded and written to disk as it arrives (`ReadAhead`)
    SubmitFile               reads what is left, and decides on the whole file

A `ReadAhead` is a cache: it follows from the stored parts, and no snapshot has it. So acceptance is still one record,
and a replica that has lost its cache comes to the same result, only more slowly.

Checked by: tests/systems/payments/processing/test_large_files.py
"""

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Final

import numpy as np
from numpy.typing import NDArray

from ropewalk.core import Checksum
from ropewalk.storage import SegmentStore
from ropewalk.systems.payments.ach.incremental_reader import BLOCK_BYTES, IncrementalReader
from ropewalk.systems.payments.ach.layouts import RECORD_LENGTH
from ropewalk.systems.payments.ach.model import File, Reading, bytes_of
from ropewalk.systems.payments.ach.reader import read
from ropewalk.systems.payments.processing.duplicates import fingerprints_of
from ropewalk.systems.payments.rule_versions import FILES_ARE_READ_IN_PARTS

BEGINNING_BYTES: Final = 100 * RECORD_LENGTH
"""The bytes read to find a file's first two records. It is a multiple of the record length."""


class ReadAhead:
    """The results of reading a file's first `size` bytes. Its temporary files are deleted with it."""

    def __init__(self, shelf: SegmentStore, rules: int) -> None:
        self.rules = rules
        self.size = 0
        self.checksum = Checksum()
        self.reader = IncrementalReader(shelf, rules=rules)
        self.reading: Reading | None = None
        """The result, once the file has ended."""
        self.fingerprints: NDArray[np.uint64] = np.zeros(0, "u8")
        """The fingerprint of each batch so far."""
        self._records = Checksum()
        self._hashed_lines = 0
        """The number of records that `_records` covers."""

    def feed(self, part: bytes | memoryview, *, hashes_records: bool = False) -> None:
        """Read the next bytes. With `hashes_records`, also work ahead for `records_checksum`."""
        self.size += len(part)
        self.checksum.update(part)
        self.reader.feed(part)
        self._add_fingerprints()
        if hashes_records:
            self._hash_records(len(self.reader.validated_rows))

    def finish(self) -> Reading:
        """End the file, and return the result."""
        if self.reading is None:
            self.reading = self.reader.finish()
            self._add_fingerprints()
        return self.reading

    def records_checksum(self, contents: File) -> bytes:
        """Return the checksum of the finished file's records, by which a deleted file is recognized."""
        self._hash_records(contents.control_line)
        return self._records.digest()

    def _hash_records(self, stop: int) -> None:
        self._records.update(bytes_of(self.reader.rows[self._hashed_lines : stop]))
        self._hashed_lines = stop

    def _add_fingerprints(self) -> None:
        batches = self.reader.batches[self.fingerprints.size :]
        if batches.size and not self.reader.has_errors:
            self.fingerprints = np.append(self.fingerprints, fingerprints_of(self.reader.entries, batches))


class IncomingFile:
    """The bytes of a submitted file, in parts. `ahead`, if given, has read their beginning."""

    def __init__(self, parts: Sequence[bytes | memoryview], ahead: ReadAhead | None = None) -> None:
        self.ahead = ahead
        self._parts = parts

    @classmethod
    def of(cls, content: bytes | IncomingFile) -> IncomingFile:
        return content if isinstance(content, IncomingFile) else cls([content])

    def __len__(self) -> int:
        return sum(map(len, self._parts))

    def __bytes__(self) -> bytes:
        return b"".join(self._parts)

    @cached_property
    def checksum(self) -> bytes:
        if self.ahead is not None and self.ahead.size == len(self):
            return self.ahead.checksum.digest()
        state = Checksum()
        for part in self._parts:
            state.update(part)
        return state.digest()

    @property
    def beginning(self) -> bytes:
        """The first `BEGINNING_BYTES`."""
        return self._range(0, BEGINNING_BYTES)

    def pieces(self, size: int, *, start: int = 0) -> Iterator[bytes]:
        """Yield the bytes from `start` on, in pieces of a size."""
        return (self._range(first, first + size) for first in range(start, len(self), size))

    def read(self, shelf: SegmentStore, *, rules: int) -> Reading:
        """Validate the file. Afterwards, `ahead` is None unless the result came from it."""
        if rules < FILES_ARE_READ_IN_PARTS or len(self) <= BLOCK_BYTES:
            self.ahead = None
            return read(bytes(self), rules=rules)
        if self.ahead is None or self.ahead.rules != rules:
            self.ahead = ReadAhead(shelf, rules)
        for piece in self.pieces(BLOCK_BYTES, start=self.ahead.size):
            self.ahead.feed(piece)
        return self.ahead.finish()

    def _range(self, start: int, stop: int) -> bytes:
        pieces, offset = [], 0
        for part in self._parts:
            if start < offset + len(part) and offset < stop:
                pieces.append(part[max(start - offset, 0) : stop - offset])
            offset += len(part)
        return b"".join(pieces)
