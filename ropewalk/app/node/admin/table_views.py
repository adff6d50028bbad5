"""Bounded reads of an app's tables and queue on any node, for the console.

A typed text is looked up as each type that it may spell, in both directions: keys are tagged with both, so only the
right one finds rows. That also serves indexes with a `key` function, whose types are not declared.

Checked by: tests/console/test_tables.py
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from functools import partial
from typing import Any, Final, NamedTuple, cast
from uuid import UUID

import msgspec

from ropewalk.app.database.key_placement.placement import owner_of
from ropewalk.app.database.rows.changes.replaced_values import all_replaced
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.keys import END, descending, encode_key
from ropewalk.app.database.store.overlay import scan
from ropewalk.app.database.store.schema import QUEUE, QUEUE_END
from ropewalk.app.database.store.totals import without_amounts
from ropewalk.app.database.store.version_store import StoredVersion
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.inbox import is_tombstone
from ropewalk.app.node.admin.word_scans import keys_with_words
from ropewalk.app.node.rerouting import ONE_MAP_S, Rerouter, under_one_map
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.app.state_machine.execution.repairs import etag_of
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.partitioning import Partitioning
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import PartitionHandle
from ropewalk.runtime.service.scatter_gather import ask_each
from ropewalk.storage.ports.read_levels import STRONG

DELETED: Final = "-deleted"
"""The name of an index that lists the deleted rows of a table with history, each as it was last."""

_PARSERS: Final = (str, Decimal, date.fromisoformat, datetime.fromisoformat, time.fromisoformat, UUID)
_WORDS: Final = {"true": True, "false": False, "null": None}
_CATCH_UP_S: Final = 1.0
_PAGE_BYTES_MAX: Final = 2 * 1_048_576
"""Size of rows at which a page ends early. Callers wait while it is read."""

_WORD_SCANS_MAX: Final = 40
"""Scans of each partition for one page of a search. They pass over 20,000 tenants that lack a word."""


class RowPage(NamedTuple):
    """Rows as JSON values, with None for one that this code can't migrate, and the cursor of the next page."""

    rows: list[dict[str, Any] | None]
    next: bytes | None


class RowHistory(msgspec.Struct, frozen=True):
    """A page of a row's versions, newest first, whose `row` is JSON with tags. Without a history, `keep_ns` is 0.

    If it `has_more`, the last version is only there to compare with, and begins the next page.
    """

    versions: list[StoredVersion]
    has_more: bool
    etag: str
    keep_ns: int


class Timer(msgspec.Struct, frozen=True):
    """An enqueued command."""

    due_ns: int
    command: str
    arguments: object
    partition: int
    key: str = ""


class TableSize(msgspec.Struct, frozen=True):
    """A table's number of rows, and its indexes that are complete."""

    rows: int
    ready: frozenset[str]
    has_history: bool = False


class _Lookup(msgspec.Struct, frozen=True):
    table: str
    index: str
    texts: Sequence[str]
    start: bytes
    limit: int
    words: Sequence[str] = ()


class _Fetch(msgspec.Struct, frozen=True):
    table: str
    keys: Sequence[bytes]
    bytes_max: int
    is_deleted: bool = False


async def table_sizes(node: Node) -> dict[str, TableSize]:
    """Return the sizes of an app's tables, over all partitions. Raises NotAccepted if one can't be read."""
    parts = await under_one_map(node, lambda active, _: ask_each(active, lambda at: _SIZES.of(active[at], None)))
    sizes: dict[str, TableSize] = {}
    for part in parts:
        for name, size in part.items():
            known = sizes.get(name, TableSize(0, size.ready))
            sizes[name] = TableSize(known.rows + size.rows, known.ready & size.ready, size.has_history)
    return sizes


async def row_page(node: Node, table: str, index: str, texts: Sequence[str], *, start: bytes, limit: int) -> RowPage:
    """Return the rows from a cursor on, by key or by an index, whose first values are spelled as `texts`."""
    return (await keyed_row_page(node, table, index, texts, start=start, limit=limit))[0]


async def keyed_row_page(
    node: Node, table: str, index: str, texts: Sequence[str], *, start: bytes, limit: int
) -> tuple[RowPage, list[bytes]]:
    """Return a `row_page`, and the encoded key of each row."""
    return await under_one_map(node, partial(_page_in, _Lookup(table, index, texts, start, limit + 1)))


async def word_page(
    node: Node, table: str, index: str, texts: Sequence[str], words: Sequence[str], *, start: bytes, limit: int
) -> tuple[RowPage, list[bytes]]:
    """Return a `keyed_row_page` of the rows that have all these words in an index. It may be short, and yet go on."""
    rows: list[dict[str, Any] | None] = []
    keys: list[bytes] = []
    for _ in range(_WORD_SCANS_MAX):
        lookup = _Lookup(table, index, texts, start, limit - len(rows) + 1, words)
        page, more_keys = await under_one_map(node, partial(_page_in, lookup))
        rows, keys = rows + page.rows, keys + more_keys
        if page.next is None or len(rows) == limit or len(msgspec.json.encode(rows)) > _PAGE_BYTES_MAX // 2:
            break
        start = page.next
    return RowPage(rows, page.next), keys


async def referring_page(
    node: Node, table: str, index: str, key: bytes, *, start: bytes, limit: int
) -> tuple[RowPage, list[bytes]]:
    """Return a `keyed_row_page` of the rows whose reference `index` has an encoded key."""
    lookup = _Lookup(table, index, (), max(start, key), limit + 1)
    return await under_one_map(node, partial(_page_in, lookup, stop=key + END))


async def _page_in(
    lookup: _Lookup, partitions: Sequence[PartitionHandle], partitioning: Partitioning, *, stop: bytes = b""
) -> tuple[RowPage, list[bytes]]:
    table, index, limit = lookup.table, lookup.index, lookup.limit - 1
    parts = await ask_each(partitions, lambda number: _ENTRIES.of(partitions[number], lookup))
    # An entry of a unique index may be in another partition than its row.
    entries = sorted({(cursor, owner_of(key, partitioning), key) for part in parts for cursor, key in part})
    if stop:
        entries = [each for each in entries if each[0] < stop]
    chosen = entries[:limit]

    async def fetch(number: int) -> dict[bytes, bytes]:
        # An entry without a key is the end of a partition's scan, and so ends the page.
        keys = [key for _, at, key in chosen if at == number and key]
        if not keys:
            return {}
        bytes_max = _PAGE_BYTES_MAX * len(keys) // len(chosen)
        return await _ROWS.of(partitions[number], _Fetch(table, keys, bytes_max, index == DELETED))

    fetched = await ask_each(partitions, fetch)
    rows: list[dict[str, Any] | None] = []
    row_keys: list[bytes] = []
    for place, (cursor, number, key) in enumerate(entries):
        if place == limit or key not in fetched[number]:
            return RowPage(rows, cursor), row_keys
        if row := fetched[number][key]:
            rows.append(msgspec.json.decode(row))
            row_keys.append(key)
    return RowPage(rows, None), row_keys


async def row_history(node: Node, table: str, key: bytes, *, below: int = 0, limit: int = 1) -> RowHistory:
    """Return the newest versions of a row, or those `below` a number. A table without history has one."""
    rerouter = Rerouter(node, asyncio.get_running_loop().time() + ONE_MAP_S)
    while True:
        owner = node.partitions[owner_of(key, node.partitioning)]
        if (history := await _HISTORY.of(owner, (table, key, below, limit))) is not None:
            return history
        await rerouter.pause()


async def timer_page(node: Node, *, start: bytes, limit: int) -> tuple[list[Timer], bytes | None]:
    """Return the enqueued commands from a cursor on, the earliest first, and the cursor of the next page."""
    question = start, limit, _PAGE_BYTES_MAX // len(node.partitions)
    parts = await under_one_map(node, lambda active, _: ask_each(active, lambda at: _TIMERS.of(active[at], question)))
    timers: list[Timer] = []
    for key, partition, value in sorted((key, at, value) for at, part in enumerate(parts) for key, value in part):
        if len(timers) == limit or value is None:
            return timers, key[len(QUEUE) :]
        enqueued = queue.ENQUEUED.decode(value)
        arguments = msgspec.json.decode(enqueued.call.arguments)
        timers.append(Timer(queue.due_ns_of(key), enqueued.call.name, arguments, partition, enqueued.key))
    return timers, None


def _tables(replica: LocalPartition) -> tuple[AppMachine, dict[str, StoredTable]]:
    machine = cast(AppMachine, replica.partition.machine)
    stored = migrations.reconciled(machine.schema, machine.code, machine.store).tables
    return machine, {name: StoredTable(each, stored[name]) for name, each in machine.code.tables.items()}


async def _sizes(replica: LocalPartition, _: None) -> dict[str, TableSize]:
    machine, tables = _tables(replica)
    return {
        name: TableSize(
            0
            if table.schema.is_replicated and machine.place.partition
            else int(machine.store.get(table.count_key) or 0),
            frozenset(index for index, each in table.schema.indexes.items() if each.is_ready),
            table.history is not None,
        )
        for name, table in tables.items()
    }


async def _entries(replica: LocalPartition, lookup: _Lookup) -> list[tuple[bytes, bytes]]:
    """Return the cursor and the primary key of the first matching rows."""
    machine, tables = _tables(replica)
    if (table := tables.get(lookup.table)) is None:
        raise NotAccepted(f"A node's code has no table {lookup.table}. Retry after the deploy.")
    bases = {"": table.prefix, **{each.definition.name: each.prefix for each in table.indexes}}
    if lookup.index == DELETED:
        if table.history is None:
            return []
        bases[DELETED] = table.history.deleted
    if (base := bases.get(lookup.index)) is None:
        raise NotAccepted(f"A node's code has no index {lookup.index}. Retry after the deploy.")
    store, prefixes = machine.store, [base]
    for text in lookup.texts:
        values = [value for each in _encodings(text) for value in (each, descending(each))]
        longer = [prefix + value for prefix in prefixes for value in values]
        prefixes = [prefix for prefix in longer if store.page(prefix, prefix + END, limit=1)]
    if lookup.words:
        index = next(each for each in table.indexes if each.prefix == base)
        values = [each.removeprefix(base) for each in prefixes]
        return keys_with_words(store, index, values, lookup.words, lookup.start, lookup.limit)
    has_amounts = lookup.index in table.schema.indexes and table.schema.indexes[lookup.index].has_totals
    return [
        (
            (without_amounts(key) if has_amounts else key)[len(base) :],
            value if lookup.index not in ("", DELETED) else key[len(base) :],
        )
        for prefix in prefixes
        if (first := max(prefix, base + lookup.start)) < prefix + END
        for key, value in store.page(first, prefix + END, limit=lookup.limit)
    ]


async def _rows(replica: LocalPartition, fetch: _Fetch) -> dict[bytes, bytes]:
    """Return the JSON of the first rows by key: empty if one is gone, and `null` if the code can't migrate it."""
    machine, tables = _tables(replica)
    table, rows, size = tables[fetch.table], {}, 0
    for key in fetch.keys:
        if size > fetch.bytes_max:
            break
        stored = machine.store.get(table.prefix + key) or b""
        version = StoredVersion(0, 0, row=stored)
        if fetch.is_deleted and table.history is not None:
            version = next(
                (each for each, _ in table.history.versions(machine.store, key, stored) if each.row), version
            )
        size += len(version.row)
        version = _as_json(table, key, version)
        rows[key] = b"null" if version.is_unreadable else table.codec.plain(version.row)
    return rows


async def _history(replica: LocalPartition, question: tuple[str, bytes, int, int]) -> RowHistory | None:
    """Return a row's history, or None if this partition doesn't own the row now."""
    name, key, below, limit = question
    # The page after a repair must show it. Without a leader, an older state is still of use.
    with suppress(NotAccepted, OutcomeUnknown, TimeoutError):
        async with asyncio.timeout(_CATCH_UP_S):
            await replica.read_snapshot(lambda _, __: None, level=STRONG)
    machine, tables = _tables(replica)
    if machine.topology.is_dormant or owner_of(key, machine.place.partitioning) != machine.place.partition:
        return None
    if (table := tables.get(name)) is None:
        raise NotAccepted(f"A node's code has no table {name}. Retry after the deploy.")
    stored, etag = machine.store.get(table.prefix + key) or b"", etag_of(table, machine.store, key)
    # A history begins only when its code leads.
    if table.history is None or not table.history.schema.since_ns:
        return RowHistory([_as_json(table, key, StoredVersion(0, 0, row=stored))] if stored else [], False, etag, 0)
    versions, size, has_more = [], 0, False
    for version, shadows in table.history.versions(machine.store, key, stored, below=below):
        shown = _as_json(table, key, version)
        replaced = all_replaced(table, version, shadows, None if shown.is_unreadable else shown.row)
        versions.append(msgspec.structs.replace(shown, before_upgrade=replaced))
        if has_more := len(versions) > limit or size > _PAGE_BYTES_MAX // 2:
            break
        size += len(version.row) + sum(map(len, replaced.values()))
    return RowHistory(versions, has_more, etag, table.history.schema.keep_ns)


def _as_json(table: StoredTable, key: bytes, version: StoredVersion) -> StoredVersion:
    """Return a version with its row as migrated JSON, or as it is stored if the code can't migrate it."""
    if not version.row:
        return version
    if not (version.is_unreadable or table.has_failed_migration(key, version.row)):
        with suppress(Exception):
            return msgspec.structs.replace(version, row=bytes(table.json_of(version.row)))
    json = table.known_fields(msgspec.json.encode(table.renamed_fields(version.row)))
    return msgspec.structs.replace(version, row=json, is_unreadable=True)


async def _timers(replica: LocalPartition, question: tuple[bytes, int, int]) -> list[tuple[bytes, bytes | None]]:
    """Return the first entries of the queue. If there are more, the last one has only its key."""
    start, limit, bytes_left = question
    entries: list[tuple[bytes, bytes | None]] = []
    store = cast(AppMachine, replica.partition.machine).store
    for key, value in scan(store, QUEUE + start, QUEUE_END):
        if bytes_left < 0 or len(entries) == limit:
            return [*entries, (key, None)]
        if not is_tombstone(queue.ENQUEUED.decode(value).call):
            entries.append((key, value))
        bytes_left -= len(value)
    return entries


_SIZES: Final = Inspection("app.table_sizes", _sizes, question=None, result=dict[str, TableSize])
_ENTRIES: Final = Inspection("app.entries", _entries, question=_Lookup, result=list[tuple[bytes, bytes]])
_ROWS: Final = Inspection("app.rows", _rows, question=_Fetch, result=dict[bytes, bytes])
_HISTORY: Final = Inspection("app.history", _history, question=tuple[str, bytes, int, int], result=RowHistory | None)
_TIMERS: Final = Inspection(
    "app.timers", _timers, question=tuple[bytes, int, int], result=list[tuple[bytes, bytes | None]]
)


def _encodings(text: str) -> Iterator[bytes]:
    if text in _WORDS:
        yield encode_key(_WORDS[text])
    for parse in _PARSERS:
        with suppress(ValueError, ArithmeticError):
            yield encode_key(parse(text))
