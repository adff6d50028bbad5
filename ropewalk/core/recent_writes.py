"""The keys and request ids that a replica's recent records have written, as FoundationDB's resolver remembers them.

    records     … ── 7 ── 8 ── 9 ── 10          `since` the head of 8: the keys of 9 and 10
                     └ old ┘  └ new ┘           `since` any other head, forgotten or of another chain: unknown

A state is named by its head, with the checksum. After a failover that has lost records, a position alone may mean
two states.

Pure:       no I/O, clock or randomness.
Promise:    a key that `since` leaves out has the value that it had at that head.
Checked by: tests/core/test_recent_writes.py, ropewalk.testing.simulation.follower_attempts
"""

from collections.abc import Collection, Iterable
from typing import Final

import msgspec

from ropewalk.core.chain import Head

GENERATION_KEYS: Final = 32_768
"""About 10,000 small commands. One to two generations are kept, which take a few megabytes."""


class _Generation(msgspec.Struct, frozen=True):
    """The number of each record by its head, and of the last record that has written each key."""

    heads: dict[Head, int]
    keys: dict[bytes, int] = {}


class RecentWrites:
    """The writes since the state at `head`."""

    def __init__(self, head: Head, keys_max: int = GENERATION_KEYS) -> None:
        self._keys_max, self._number = keys_max, 0
        self._old, self._new = _Generation({}), _Generation({head: 0})

    def note(self, keys: Iterable[bytes]) -> None:
        """Note keys of the record that is being applied."""
        self._new.keys.update(dict.fromkeys(keys, self._number + 1))

    def end_record(self, head: Head) -> None:
        """Note that a record is applied. Only now is its head known, since duplicates shift positions."""
        self._number += 1
        if len(self._new.keys) + len(self._new.heads) > self._keys_max:
            self._old, self._new = self._new, _Generation({})
        self._new.heads[head] = self._number

    def since(self, head: Head, keys: Collection[bytes]) -> set[bytes] | None:
        """Return those of the keys that were written after a state, or None if that state is unknown."""
        if (number := self._number_of(head)) is None:
            return None
        generations = [self._new] if head in self._new.heads else [self._new, self._old]
        return {key for each in generations for key in each.keys.keys() & keys if each.keys[key] > number}

    def _number_of(self, head: Head) -> int | None:
        return self._new.heads.get(head, self._old.heads.get(head))
