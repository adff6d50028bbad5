"""The keys that a replica's recent records have written. A machine keeps them only while they are being read.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/node/live/test_live.py
"""

from collections import deque
from collections.abc import Callable
from itertools import chain, takewhile
from typing import Protocol

from ropewalk.app.database.limits import WRITE_LOG_BYTES


class WriteLog:
    """The written keys of the records after a position. `listeners` are called for each new record."""

    def __init__(self, after: int) -> None:
        self.listeners: set[Callable[[], None]] = set()
        self._records: deque[tuple[int, list[bytes], int]] = deque()
        self._after = after
        self._bytes = self._unread_bytes = 0

    @property
    def is_abandoned(self) -> bool:
        """True if nobody has read it for so long that no reader can continue."""
        return self._unread_bytes > WRITE_LOG_BYTES

    def add(self, position: int, keys: list[bytes]) -> None:
        """Add a record's keys, and drop the oldest beyond the limit."""
        if size := sum(map(len, keys)):
            self._records.append((position, keys, size))
            self._bytes += size
            self._unread_bytes += size
        while self._bytes > WRITE_LOG_BYTES:
            self._after, _, size = self._records.popleft()
            self._bytes -= size
        for listener in self.listeners:
            listener()

    def keys_after(self, position: int) -> list[bytes] | None:
        """Return the keys that were written after a position, or None if they are not all known."""
        self._unread_bytes = 0
        if position < self._after:
            return None
        records = takewhile(lambda each: each[0] > position, reversed(self._records))
        return list(chain.from_iterable(keys for _, keys, _ in records))


class WatchedMachine(Protocol):
    """The part of an `AppMachine` that live queries use."""

    write_log: WriteLog | None

    def read(self, query: bytes) -> bytes:
        """Run an encoded query."""
        ...
