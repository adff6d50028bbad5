"""The high-water mark port: the position of the last acknowledged record, stored outside the log.

    log     1 ── 2 ── 3 ── 4 ── 5        append returned 5 ──► write(5, …) ──► the caller gets its reply
    mark                        5

A log that has lost its tail looks like a shorter, intact log. The mark detects this: the record that it names was
once durable. Writing it takes microseconds, because it is not synced. After a power loss it may therefore be missing,
or older than the log's end, which proves nothing and raises no alarm.

Promise:    `read` returns a mark that was passed to `write`, and the newest one after a process crash; it never
            returns damaged or half-written bytes.
Not given:  the newest mark after a power loss.
Checked by: tests/storage/test_conformance.py (mark checks), tests/storage/test_mark_file.py
"""

from typing import Final, Protocol

import msgspec

from ropewalk.core.chain import Position

RESULTS_BYTES_MAX: Final = 255
"""Room for the result digests of the two newest records, which are not yet recorded in the log."""


class Mark(msgspec.Struct, frozen=True):
    """The position of the last acknowledged record, and the encoded result digests of the newest records."""

    position: Position
    results: bytes


class Marker(Protocol):
    """A store for one partition's high-water mark."""

    @property
    def where(self) -> str:
        """A description of the mark's location, for an operator who wants to remove it.

        Without a mark, a partition opens unchecked.
        """
        ...

    def write(self, position: Position, results: bytes) -> None:
        """Replace the mark. Call it once `position` is durable, before replying to its callers.

        Never waits for the disk and never fails: if the write fails, the old mark stays.
        """
        ...

    def read(self) -> Mark | None:
        """Return the newest intact mark, or None."""
        ...


class NoMarker:
    """A marker that stores nothing, for engines with nowhere to store a high-water mark."""

    where = "nowhere"

    def write(self, position: Position, results: bytes) -> None:
        pass

    def read(self) -> Mark | None:
        return None
