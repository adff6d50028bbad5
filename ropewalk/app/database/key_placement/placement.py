"""The partition that owns each key of an app's store.

    a row, its history, its entries in non-unique indexes   by the first value of the row's key
    an entry of a unique index                              by its own first value
    a table's count                                         each partition counts its own rows
    an enqueued command                                     by its call's `partition_key`
    the idempotency key of an enqueued command              by its checksum
    the records of repairs and imports                      partition 0, which runs their commands
    all keys of a replicated table                          in every partition
    a link's open transaction, the pending deletions        in every partition

Partitions migrate on their own, so their prefixes and generations may differ. Between them, a table or index is named
by `Keyspace.id`, which is equal where their definitions are.

Checked by: tests/app/state_machine/spanning_commands/test_commands.py
"""

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum, auto
from functools import lru_cache
from typing import Final

import msgspec

from ropewalk.app.database.rows.definitions import IndexDefinition, StoredIndex, StoredTable, TableDefinition
from ropewalk.app.database.store.keys import END, descending, first_value
from ropewalk.app.database.store.schema import (
    DELETIONS,
    GENERATION_BYTES,
    JOURNAL,
    OPEN_TRANSACTION,
    PREFIX_BYTES,
    QUEUE,
    QUEUE_KEYS,
    REQUESTS,
    TableSchema,
    prefix_of,
)
from ropewalk.app.database.store.version_store import PRESENT, decode_version, encode_version
from ropewalk.core.codec import checksum
from ropewalk.core.partitioning import PartitionId, Partitioning, partition_of

_ID_BYTES: Final = 8
_PADDING: Final = END * 17
"""As long as the longest value of fixed size, so that a truncated value shows."""


class Content(Enum):
    """The kind of keys in a keyspace."""

    ROWS = auto()
    INDEX = auto()
    UNIQUE = auto()
    HISTORY = auto()
    COUNT = auto()
    QUEUE = auto()
    MARKERS = auto()
    REQUESTS = auto()
    JOURNAL = auto()


class Keyspace(msgspec.Struct, frozen=True, eq=False):
    """The keys that begin with `prefix` in this partition. `name` is their table's, for messages and metrics."""

    id: bytes
    content: Content
    prefix: bytes
    name: str
    table: StoredTable | None = None
    index: StoredIndex | None = None
    is_replicated: bool = False

    @property
    def generation(self) -> bytes:
        """The generation of the rows in its values, or else nothing."""
        return self.table.generation if self.table and self.content in (Content.ROWS, Content.HISTORY) else b""

    def completed(self, value: bytes) -> bytes:
        """Return a value as it leaves this partition: with the fields that only its schema has the values of."""
        if self.table is None or self.table.complete is None:
            return value
        if self.content is Content.ROWS:
            return self.table.complete(value)
        if self.content is Content.HISTORY and value != PRESENT and (version := decode_version(value)).row:
            return encode_version(msgspec.structs.replace(version, row=self.table.complete(version.row)))
        return value

    def adopted(self, value: bytes) -> bytes:
        """Return another partition's migrated value as this one would store it."""
        return value if self.table is None else self.with_generation(value, self.table.generation)

    def with_generation(self, value: bytes, generation: bytes) -> bytes:
        """Return a migrated value as a partition with this generation stores it."""
        if self.content is Content.ROWS:
            return generation + value[GENERATION_BYTES:]
        if self.content is Content.HISTORY and value != PRESENT and (version := decode_version(value)).row:
            row = generation + version.row[GENERATION_BYTES:]
            return encode_version(msgspec.structs.replace(version, row=row))
        return value


class Placement:
    """One partition's keyspaces under a schema. `replicated` has the prefixes of its replicated tables."""

    def __init__(self, tables: Iterable[StoredTable], place: PartitionId) -> None:
        self.own, self.partitions, self.partitioning = place.partition, place.partitions, place.partitioning
        spaces = [space for table in tables for space in _keyspaces_of(table)]
        spaces += [Keyspace(QUEUE, Content.QUEUE, QUEUE, "(queue)")]
        spaces += [Keyspace(QUEUE_KEYS, Content.MARKERS, QUEUE_KEYS, "(queue)")]
        spaces += [Keyspace(REQUESTS, Content.REQUESTS, REQUESTS, "(request ids)")]
        spaces += [Keyspace(JOURNAL, Content.JOURNAL, JOURNAL, "(repairs and imports)")]
        spaces += [Keyspace(OPEN_TRANSACTION, Content.JOURNAL, OPEN_TRANSACTION, "(link)", is_replicated=True)]
        spaces += [Keyspace(DELETIONS, Content.JOURNAL, DELETIONS, "(deletions)", is_replicated=True)]
        self.by_id = {each.id: each for each in spaces}
        self.by_prefix = {each.prefix: each for each in spaces}
        self.replicated = tuple(each.prefix for each in spaces if each.is_replicated and each.content is Content.ROWS)
        if any(each.table and each.table.schema.follows for each in spaces):
            self.replicated += (OPEN_TRANSACTION,)
        if any(each.table and each.table.definition.referrers for each in spaces):
            self.replicated += (DELETIONS,)
        self.by_first_value = {
            each.prefix
            for each in spaces
            if each.content in (Content.ROWS, Content.UNIQUE) and not each.is_replicated
        }

    def has_keyspaces_of(self, other: Placement) -> bool:
        """Return True if the tables and indexes of an earlier placement of this partition are unchanged."""
        if other is self:
            return True
        # An index that is rebuilt for its entries keeps its id.
        return other.by_id.keys() == self.by_id.keys() and other.by_prefix.keys() == self.by_prefix.keys()

    def space_of(self, key: bytes) -> Keyspace:
        """Return a key's keyspace."""
        spaces = self.by_prefix
        return spaces.get(key[:PREFIX_BYTES]) or spaces.get(key[: PREFIX_BYTES + 1]) or spaces[key[:1]]

    def owners_of_range(self, space: Keyspace, start: bytes, stop: bytes) -> Sequence[int]:
        """Return the partitions that a scan of `start <= key < stop` must read."""
        if space.is_replicated or space.content is Content.JOURNAL:
            return (self.own,)
        skipped = PREFIX_BYTES + (space.content is Content.HISTORY)
        low = start[skipped:]
        if space.content is Content.INDEX and space.index is not None:
            if not begins_with_key(space):
                return range(self.partitions)
            low = descending(low) if space.index.definition.is_descending(0) else low
        try:
            value = first_value(low + _PADDING)
        except ValueError, RecursionError:
            return range(self.partitions)
        if len(value) <= len(low) and stop.startswith(start[: skipped + len(value)]):
            return (owner_of(value, self.partitioning),)
        return range(self.partitions)


@lru_cache(16_384)
def owner_of(key: bytes, partitioning: Partitioning) -> int:
    """Return the partition of a row's encoded key, or of the encoded values of a unique index."""
    return partition_of(first_value(key).hex() if key else "", partitioning)


def begins_with_key(space: Keyspace) -> bool:
    """Return True if the first value of a table's or an index's keys is the first field of the row's key."""
    if space.index is None or space.table is None:
        return True
    index = space.index.definition
    return index.key is None and bool(index.fields) and index.fields[0][0] == space.table.definition.key[0]


def is_spread(table: TableDefinition, index: IndexDefinition) -> bool:
    """Return True if an index's entries may be in other partitions than their rows."""
    return (
        index.is_unique and not table.is_replicated and (index.key is not None or index.fields[0][0] != table.key[0])
    )


def definition_checksum(name: str, schema: TableSchema) -> bytes:
    """Return a checksum of all that partitions must agree on to use each other's rows of a table."""
    indexes = {index: (each.definition, each.behavior) for index, each in schema.indexes.items()}
    rows = schema.key, schema.fields, schema.types, schema.enums, schema.positions, schema.upgrades[-1:]
    described = (
        name,
        rows,
        indexes,
        schema.is_replicated,
        *schema.referrers,
        *filter(None, [schema.follows, schema.unknown]),
    )
    return checksum(msgspec.json.encode(described, order="sorted"))


def _keyspaces_of(table: StoredTable) -> Iterator[Keyspace]:
    schema, name = table.schema, table.definition.name
    definition = definition_checksum(name, schema) + msgspec.json.encode(schema.epochs, order="sorted")

    def space(content: Content, prefix: bytes, index: StoredIndex | None = None) -> Keyspace:
        id_ = checksum(definition, f"{content.name} {index.definition.name if index else ''}".encode())
        return Keyspace(id_[:_ID_BYTES], content, prefix, name, table, index, schema.is_replicated)

    yield space(Content.ROWS, table.prefix)
    yield space(Content.COUNT, table.count_key)
    for index in table.indexes:
        yield space(Content.UNIQUE if index.definition.is_unique else Content.INDEX, index.prefix, index)
    if schema.history is not None:
        yield space(Content.HISTORY, prefix_of(schema.history.number))
