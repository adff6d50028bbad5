"""Ranges of keys, indexed to find those that contain a key.

All keys of a range begin with the common prefix of its ends. So a lookup tries only the prefixes of its key, and
thousands of narrow ranges cost about as much as one.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/state_machine/spanning_commands/test_lock_table.py
"""


class RangeIndex[T]:
    """Items, each with the range `start <= key < stop`. `by_length` is empty if there are none."""

    def __init__(self) -> None:
        self.by_length: dict[int, dict[bytes, dict[T, tuple[bytes, bytes]]]] = {}
        self._prefixes: dict[T, bytes] = {}

    def add(self, item: T, start: bytes, stop: bytes) -> None:
        """Add an item, unless it is there."""
        if item not in self._prefixes:
            size = min(len(start), len(stop))
            difference = int.from_bytes(start[:size]) ^ int.from_bytes(stop[:size])
            prefix = self._prefixes[item] = start[: size - (difference.bit_length() + 7) // 8]
            self.by_length.setdefault(len(prefix), {}).setdefault(prefix, {})[item] = start, stop

    def discard(self, item: T) -> None:
        """Remove an item, if it is there."""
        if (prefix := self._prefixes.pop(item, None)) is not None:
            groups = self.by_length[len(prefix)]
            del groups[prefix][item]
            if not groups[prefix]:
                del groups[prefix]
            if not groups:
                del self.by_length[len(prefix)]

    def containing(self, key: bytes) -> list[T]:
        """Return the items whose range contains a key."""
        return [
            item
            for length, groups in self.by_length.items()
            if (group := groups.get(key[:length]))
            for item, (start, stop) in group.items()
            if start <= key < stop
        ]
