"""An app's part in the offline split: each new partition keeps its share of a copy of its parent's store.

The shares are those of `placement`. The old partitions have drained first, so no lock or commit is in transit. Each
new partition keeps its parent's prefixes, routing rules and stored replies.

Checked by: tests/app/state_machine/spanning_commands/test_split.py
"""

from collections.abc import Callable, Iterator, Sequence

import msgspec

from ropewalk.app.database.store.keys import END, first_value
from ropewalk.app.database.store.schema import (
    COUNTS,
    JOURNAL,
    LOCKS,
    PREFIX_BYTES,
    QUEUE,
    QUEUE_END,
    QUEUE_KEYS,
    Schema,
    TableSchema,
    prefix_of,
)
from ropewalk.app.database.store.totals import rebuild_totals
from ropewalk.app.database.store.version_store import VersionStore
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.inbox import INBOX
from ropewalk.app.database.transactions.retry_permits import is_permit
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.partitioning import PartitionId, partition_of, partition_of_hash


def changes_layout(stored: Schema, needed: Schema) -> bool:
    """Return True if new code drops a table, index or history, or changes `replicated`."""
    return needed.garbage != stored.garbage or any(
        table.is_replicated != needed.tables[name].is_replicated for name, table in stored.tables.items()
    )


def keep_share(store: OrderedStore, schema: Schema, belongs: Callable[[str], bool]) -> int:
    """Drop the rows and enqueued commands of other partitions, and return how many only this one has."""
    kept = sum(_keep_rows(store, table, belongs) for table in schema.tables.values() if not table.is_replicated)
    for key, value in store.items(QUEUE, QUEUE_END):
        if belongs(queue.ENQUEUED.decode(value).call.partition_key):
            kept += 1
        else:
            store.delete(key)
    # Like the inbox, the journal stays in partition 0.
    for key, _ in () if belongs(INBOX) else store.items(JOURNAL, JOURNAL + END):
        store.delete(key)
    return kept


def _keep_rows(store: OrderedStore, table: TableSchema, belongs: Callable[[str], bool]) -> int:
    def keep(number: int, *, by_value: bool = False) -> int:
        kept = 0
        for key, value in store.items(prefix_of(number), prefix_of(number) + END):
            encoded = value if by_value else key[PREFIX_BYTES:]
            if belongs(first_value(encoded).hex() if encoded else ""):
                kept += 1
            else:
                store.delete(key)
        return kept

    rows = keep(table.number)
    if store.get(count_key := COUNTS + prefix_of(table.number)):
        store.put(count_key, b"%d" % rows)
    for index in table.indexes.values():
        keep(index.number, by_value=not index.is_unique)
        if index.has_totals:
            rebuild_totals(store, prefix_of(index.number))
    for key in VersionStore(table.history).keys_of_others(store, belongs) if table.history else ():
        store.delete(key)
    return rows


def rebuild_markers(store: OrderedStore, place: PartitionId, parents: Sequence[OrderedStore]) -> None:
    """Store the idempotency keys that a new partition owns. Their commands may be in any of the old partitions."""
    for key, value in store.items(QUEUE_KEYS, LOCKS):
        if (
            not is_permit(key)
            or partition_of_hash(queue.hash_in(value.decode()), place.partitioning) != place.partition
        ):
            store.delete(key)
    for marker, id_ in _markers_in(parents):
        if place.partition_of(marker.hex()) == place.partition:
            store.put(marker, id_)


def _markers_in(stores: Sequence[OrderedStore]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the marker and id of each enqueued command that holds an idempotency key."""
    for store in stores:
        for key, value in store.items(QUEUE, QUEUE_END):
            enqueued = queue.ENQUEUED.decode(value)
            if marker := enqueued.marker:
                id_ = store.get(marker) or stores[partition_of(marker.hex(), len(stores))].get(marker)
                if id_ and id_.startswith(key[1:].hex().encode()):
                    yield marker, id_


def key_of_dead_letter(command: bytes) -> str | None:
    """Return the partition key of a failed enqueued command, or None for another message."""
    try:
        key = queue.ENQUEUED.decode(queue.TRANSFERS.decode(command).value).call.partition_key
    except msgspec.DecodeError, RecursionError:
        return None
    return None if key == INBOX else key
