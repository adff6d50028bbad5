"""Keeps events and other apps' commands in order while one of them waits for a migration or an index.

An enqueued command that must wait stays in the queue, and later ones pass it. Those from the inbox may not pass one
with their partition key. Nothing is stored: a new leader reads the queue from its start, and meets them in order.

Checked by: tests/app/test_connected.py
"""

from bisect import bisect_left

from ropewalk.app.store.overlay import Readable


class PostponedEntries:
    """The queue keys of the inbox entries that a leader has passed over, sorted, for each partition key."""

    def __init__(self) -> None:
        self.keys: dict[str, list[bytes]] = {}

    def add(self, partition_key: str, key: bytes) -> bool:
        """Note that an entry waits. Return False if that was known."""
        keys = self.keys.setdefault(partition_key, [])
        at = bisect_left(keys, key)
        if is_new := keys[at : at + 1] != [key]:
            keys.insert(at, key)
        return is_new

    def admit(self, partition_key: str, key: bytes, store: Readable) -> bool:
        """Return True if an entry may begin. Otherwise it waits too."""
        keys = self.keys.get(partition_key, [])
        # An entry may have been cancelled, or moved by a split.
        while keys and (keys[0] == key or store.get(keys[0]) is None):
            del keys[0]
        if not keys:
            self.keys.pop(partition_key, None)
        elif keys[0] < key:
            self.add(partition_key, key)
            return False
        return True
