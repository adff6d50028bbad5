"""The partitions that have each key of a parent's store after a split, by the rules of `key_placement.placement`.

Promise:    it runs none of the app's code, so every replica divides its keys alike.
Checked by: tests/app/state_machine/splits/test_split.py
"""

from enum import IntEnum

import msgspec

from ropewalk.app.database.store.keys import first_value
from ropewalk.app.database.store.schema import (
    KEY_RING,
    PREFIX_BYTES,
    QUEUE,
    QUEUE_KEYS,
    STEP_REPLIES,
    Schema,
    prefix_of,
)
from ropewalk.app.database.store.totals import is_leaving
from ropewalk.app.database.store.version_store import from_row_key
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.inbox import INBOX
from ropewalk.core.partitioning import PartitionMap, hash_of


class ShareRule(IntEnum):
    """How the keys with one prefix are divided."""

    ROWS = 0
    UNIQUE = 1
    INDEX = 2
    HISTORY = 3
    REPLICATED = 4


class Locality(IntEnum):
    """How many of an app's commands look for a marker next to its command. Only logs up to release 0.9.0 have any."""

    NONE = 0
    SOME = 1
    ALL = 2


def share_rules(schema: Schema) -> dict[bytes, ShareRule]:
    """Return the rule for the prefix of each table, index and history."""
    rules: dict[bytes, ShareRule] = {}
    for table in schema.tables.values():
        own = {
            each.number: ShareRule.UNIQUE if each.is_unique else ShareRule.INDEX for each in table.indexes.values()
        }
        own |= {table.number: ShareRule.ROWS} | ({table.history.number: ShareRule.HISTORY} if table.history else {})
        rules |= {prefix_of(each): ShareRule.REPLICATED if table.is_replicated else own[each] for each in own}
    return rules


class Shares(msgspec.Struct, frozen=True, array_like=True):
    """The division of the partition `own` between itself and its `children`."""

    own: int
    children: list[int]
    before: PartitionMap
    after: PartitionMap
    rules: dict[bytes, ShareRule]
    locality: Locality

    def places_of(self, key: bytes, value: bytes) -> list[tuple[int, bytes]]:
        """Return the partitions that have a value afterwards, each with the key under which it does."""
        rule = self.rules.get(key[:PREFIX_BYTES])
        if rule is None:
            if key.startswith(QUEUE):
                partition_key = queue.ENQUEUED.decode(value).call.partition_key
                return [(self.own if partition_key == INBOX else self._heir(hash_of(partition_key)), key)]
            if key.startswith((STEP_REPLIES, KEY_RING)):
                return [(each, key) for each in (self.own, *self.children)]
            if is_leaving(key):
                # A child adds up its own totals.
                return []
            return self._places_of_marker(key, value) if key.startswith(QUEUE_KEYS) else [(self.own, key)]
        row_key: bytes | None = value if rule is ShareRule.INDEX else key[PREFIX_BYTES:]
        if rule >= ShareRule.HISTORY:
            row_key = from_row_key(key) if rule is ShareRule.HISTORY else None
        if row_key is None:
            return [(each, key) for each in (self.own, *self.children)]
        return [(self._heir(hash_of(first_value(row_key).hex() if row_key else "")), key)]

    def stays(self, key: bytes, value: bytes) -> bool:
        """Return True if the parent keeps a key."""
        return (self.own, key) in self.places_of(key, value)

    def _places_of_marker(self, key: bytes, id_: bytes) -> list[tuple[int, bytes]]:
        marker, command = hash_of(key.hex()), queue.hash_in(id_.decode())
        is_with_command = self.before.owner_of(command) == self.own
        is_at_owner = len(key) == queue.MARKER_BYTES and self.before.owner_of(marker) == self.own
        if not is_at_owner or (is_with_command and self.locality is Locality.ALL):
            return [(self._heir(command), key)]
        has_alias = is_with_command and self.locality is Locality.SOME
        return [(self._heir(marker), key), *([(self._heir(command), key + queue.ALIAS)] if has_alias else [])]

    def _heir(self, hashed: int) -> int:
        owner = self.after.owner_of(hashed)
        return owner if owner in self.children else self.own
