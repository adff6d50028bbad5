"""The readers of a partition's events, whose cursors decide what is retained and when the source must slow down.

    backlog on disk   0 ────── 1/8 ─────────────── 3/4 ────── all of the limit on disk
                               warning             slowed     the oldest events are lost

A cursor is the number of a mailbox sender that has no messages, so every release replicates and saves it. Such a
number only grows. Its highest bits are a generation, which rises when the cursor goes back or changes its mode.

Pure:       no I/O, clock or randomness.
Promise:    only a reader that has advanced within `READER_ABSENT_S` slows its source.
Checked by: tests/events/test_readers.py
"""

from collections.abc import Callable, Mapping
from enum import IntEnum
from typing import Final, NamedTuple

import msgspec

from ropewalk.core.limits import READER_ABSENT_S
from ropewalk.core.mailbox import READERS

_NUMBER_BITS: Final = 41
_MODE_BITS: Final = 2
_ABSENT_NS: Final = READER_ABSENT_S * 10**9

_RELEASE_NS: Final = 10 * 10**9
"""How long read events stay at least. A backup may have a slightly older state of a reader than of its source."""


class ReaderMode(IntEnum):
    """A reader's effect on its source. One that `SLOWS` it also retains events."""

    FORGOTTEN = 0
    RETAINS = 1
    SLOWS = 2


class ReaderCursor(NamedTuple):
    """The last event that a reader no longer needs. An unknown reader has the default."""

    generation: int = 0
    mode: ReaderMode = ReaderMode.FORGOTTEN
    through: int = 0

    @classmethod
    def unpacked(cls, number: int) -> ReaderCursor:
        """Decode a mailbox number."""
        rest, through = divmod(number, 1 << _NUMBER_BITS)
        generation, mode = divmod(rest, 1 << _MODE_BITS)
        return cls(generation, ReaderMode(min(mode, ReaderMode.SLOWS)), through)

    @property
    def packed(self) -> int:
        """The cursor as a mailbox number."""
        return (self.generation << _MODE_BITS | self.mode) << _NUMBER_BITS | self.through

    def moved(self, mode: ReaderMode, through: int, *, rewinds: bool) -> ReaderCursor:
        """Return the cursor that replaces this one. It goes back only if it `rewinds` or changes its mode."""
        if mode is self.mode and (through >= self.through or not rewinds):
            return self._replace(through=max(through, self.through))
        return ReaderCursor(self.generation + 1, mode, through)


class ReaderState(msgspec.Struct):
    """A known reader. Until `active_until_ns`, its source waits while the backlog is above `allowed_bytes`."""

    cursor: ReaderCursor
    moved_ns: int = 0
    active_until_ns: int = 0
    allowed_bytes: int = 0


class ReaderTable:
    """A partition's `known` readers. `backlog_of` returns how much of `bytes_max` the events after a number take."""

    def __init__(self, backlog_of: Callable[[int], int], *, bytes_max: int) -> None:
        self._backlog_of = backlog_of
        self.bytes_max, self.warning_bytes, self._slowing_bytes = bytes_max, bytes_max // 8, bytes_max * 3 // 4
        self.known: dict[str, ReaderState] = {}
        self.slowed_by, self.slowed_until_ns = "", 0
        self._released = self._releasing = self._release_ns = 0

    def note(self, sender: str, number: int, *, time_ns: int) -> None:
        """Take over a sender's number from the mailbox."""
        name, cursor = sender.removeprefix(READERS), ReaderCursor.unpacked(number)
        if cursor.mode is ReaderMode.FORGOTTEN:
            self.known.pop(name, None)
            self.slowed_until_ns = 0
            return
        if (before := self.known.get(name)) is not None and before.cursor == cursor:
            return
        state = self.known[name] = ReaderState(cursor, time_ns)
        self._released, self._releasing = min(self._released, cursor.through), min(self._releasing, cursor.through)
        if before is not None and cursor.mode is ReaderMode.SLOWS and cursor.through > before.cursor.through:
            # A reader that returns to a larger backlog doesn't stop its source: that may add half of what it reads.
            backlog = self._backlog_of(before.cursor.through)
            read = backlog - self._backlog_of(cursor.through)
            allowed = min(backlog, before.allowed_bytes) if time_ns < before.active_until_ns else backlog
            state.allowed_bytes = max(self._slowing_bytes, allowed - read // 2)
            state.active_until_ns = time_ns + _ABSENT_NS

    def release(self, time_ns: int) -> int:
        """Return the last event that may be dropped. There must be a reader."""
        if abs(time_ns - self._release_ns) >= _RELEASE_NS:
            self._released, self._release_ns = self._releasing, time_ns
            self._releasing = min(each.cursor.through for each in self.known.values())
        return self._released

    def measure(self, stored_bytes: int, *, time_ns: int) -> None:
        """Decide after a record whether the source must wait."""
        self.slowed_until_ns = 0
        for name, each in self.known.items() if stored_bytes > self._slowing_bytes else ():
            # The upper limit matters after the partition's time was set back.
            is_active = max(time_ns, self.slowed_until_ns) < each.active_until_ns <= time_ns + _ABSENT_NS
            if is_active and self._backlog_of(each.cursor.through) > each.allowed_bytes:
                self.slowed_by, self.slowed_until_ns = name, each.active_until_ns

    def save(self) -> bytes:
        """Encode the readers' times, which the mailbox lacks."""
        return msgspec.msgpack.encode({name: each.moved_ns for name, each in sorted(self.known.items())})

    def load(self, accepted: Mapping[str, int], saved: bytes | memoryview | None, *, time_ns: int) -> None:
        """Restore from a mailbox's numbers and the result of `save`, if a snapshot has that."""
        times = {} if saved is None else msgspec.msgpack.decode(saved, type=dict[str, int])
        self.known = {}
        self.slowed_until_ns = self._released = self._releasing = self._release_ns = 0
        for sender, number in accepted.items():
            if sender.startswith(READERS):
                self.note(sender, number, time_ns=times.get(sender.removeprefix(READERS), time_ns))


def restarted_cursors(accepted: Mapping[str, int]) -> dict[str, int]:
    """Return the readers' mailbox numbers for a log that begins again at event 1."""
    cursors = {each: ReaderCursor.unpacked(number) for each, number in accepted.items() if each.startswith(READERS)}
    return {sender: each.moved(each.mode, 0, rewinds=True).packed for sender, each in cursors.items()}
