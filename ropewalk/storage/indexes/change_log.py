"""The recent changes that a reader has received from a log, used to validate cached copies.

    marks     7 ─────── 8 ─────── 9 ─────── 10          A copy loaded after event 8 was received is stale for
    events    roses     tulips    roses     lilies      roses and lilies, and valid for tulips.

A copy carries the mark of the last event received before its load began. So it includes that event and all earlier
ones, however long the load took and whichever process did it. A copy of roses with mark 8 is stale as soon as event 9
is received. That also holds for a copy that is stored late, and in a cache that missed the event.

A mark holds the event's number and time. Another log, or the same log restored from a backup, reuses the numbers but
has other times. A mark also names the leader, since a copy may include events after its mark, and a restored log may
end exactly at the mark.

Promise:    `includes` is True only if no received event has changed the subject since the mark.
Checked by: tests/storage/test_change_log.py
"""

from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from ropewalk.errors import invariant

SUBJECTS_KEPT: Final = 262_144
"""How many subjects of recent changes a reader remembers per log. Copies older than these changes are reloaded."""

EVERYTHING: Final = ""
"""A subject that every event changes, for cached lists and searches."""


class Mark(NamedTuple):
    """An event's number and time (both 0 before the first event), and the leader when it was received."""

    number: int
    time_ns: int
    leader: str = ""


START: Final = Mark(0, 0)


class Change(NamedTuple):
    """An event, and the subjects that it changed."""

    mark: Mark
    subjects: Sequence[str]


class Changes:
    """The recent changes of one log, up to the event `last`."""

    def __init__(self, last: Mark = START, *, subjects_kept: int = SUBJECTS_KEPT) -> None:
        self._subjects_kept = subjects_kept
        self.begin_at(last)

    def begin_at(self, last: Mark) -> None:
        """Forget all changes, and continue after the event `last`. Older cached copies become invalid."""
        self.last = last
        self._times = {last.number: last.time_ns}
        self._changed_at: dict[str, int] = {}
        self._heard: deque[Change] = deque()
        self._subjects = 0

    def hear(self, change: Change) -> None:
        """Record the next event."""
        mark, subjects = change
        invariant(mark.number == self.last.number + 1, "no event is missed", heard=mark.number, last=self.last.number)
        self.last = mark
        self._times[mark.number] = mark.time_ns
        self._changed_at[EVERYTHING] = mark.number
        for subject in subjects:
            self._changed_at[subject] = mark.number
        self._heard.append(change)
        self._subjects += len(subjects) + 1
        while self._subjects > self._subjects_kept:
            self._forget_oldest()

    def includes(self, mark: Mark, subject: str) -> bool:
        """Return True if a cached copy of `subject` that was loaded at `mark` is still valid."""
        return self._times.get(mark.number) == mark.time_ns and self._changed_at.get(subject, 0) <= mark.number

    def _forget_oldest(self) -> None:
        """Drop the oldest event. Copies loaded before it become invalid."""
        mark, subjects = self._heard.popleft()
        number = mark.number
        self._subjects -= len(subjects) + 1
        self._times.pop(number - 1, None)
        for subject in (*subjects, EVERYTHING):
            if self._changed_at.get(subject) == number:
                del self._changed_at[subject]
