"""The requests with which a query pins, reads and validates a snapshot of a partition, in any process.

Checked by: tests/app/state_machine/spanning_commands/test_queries.py
"""

import asyncio
import os
from bisect import bisect_left
from itertools import islice
from typing import Any, Final, Protocol, TypeVar, cast

import msgspec

from ropewalk.app.database.key_placement.placement import Placement
from ropewalk.app.database.key_placement.view import GROUPS, Pairs, Scan
from ropewalk.app.database.limits import QUERY_CACHE_BYTES
from ropewalk.app.database.store.changed_keys import Changes, Cursor
from ropewalk.app.database.store.overlay import pages
from ropewalk.app.database.store.read_sets import ReadIndex, ReadSet
from ropewalk.app.node.rerouting import map_version_of
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.app.state_machine.spanning_commands.query_view import WriteLocks, commits_after
from ropewalk.app.state_machine.spanning_locks.lock_messages import PART_BYTES, Commit
from ropewalk.core.lsm.memtable import ROW_OVERHEAD_BYTES
from ropewalk.errors import NotAccepted
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.storage.ports.read_levels import STRONG

T = TypeVar("T")

_READ_AHEAD_AFTER: Final = 16
"""Requests for single keys, after which each also fetches the rows that follow."""


_CHANGES_BYTES_MAX: Final = 2 * PART_BYTES
"""Size of the changed keys in one answer. Beyond it, the table is copied again."""


class Pin(msgspec.Struct, frozen=True):
    """A request to keep the present state, at most for `keep_s`. With `hold_s`, the leader stops at its barrier."""

    keep_s: float
    hold_s: float = 0.0


class PinnedState(msgspec.Struct, frozen=True):
    """A snapshot's position, encoded tables, locks, and last `accepted` messages by sender."""

    position: int
    tables: bytes
    write_locks: WriteLocks
    accepted: dict[str, int]
    reader: bytes
    """The id of the pin, and of its hold."""
    map_version: int
    time_ns: int
    has_waiters: bool


class Resume(msgspec.Struct, frozen=True):
    """A request to end a hold, and to return the commits after the `accepted` messages, by receiver."""

    hold: bytes
    accepted: dict[str, int]


class FetchRows(msgspec.Struct, frozen=True):
    """A request for a scan of a snapshot. With the prefix of an index's `table`, the entries' rows come too."""

    position: int
    scan: Scan
    table: bytes = b""


class FetchedRows(msgspec.Struct, frozen=True):
    """A scan's first rows, and the rows that they refer to. If it `has_more`, the range may have further ones."""

    rows: Pairs
    referred: dict[bytes, bytes]
    has_more: bool


class Fetch(Protocol):
    """A function that asks a snapshot's replica, and suspends the query meanwhile."""

    def __call__(self, request: Inspection[Any, T], question: object, /) -> T:
        """Return the answer. Raises NotAccepted."""
        ...


class RemoteStore:
    """A snapshot in another process. It keeps the last page of each table and index, and a cache of single rows."""

    def __init__(self, position: int, placement: Placement, fetch: Fetch) -> None:
        self._position, self._placement, self._fetch = position, placement, fetch
        self._values: dict[bytes, bytes] = {}
        self._pages: dict[bytes, tuple[bytes, bytes, Pairs]] = {}
        self._bytes = self._misses = 0

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        if key not in self._values:
            self._misses += 1
            is_single = self._misses < _READ_AHEAD_AFTER
            stop = key + b"\0" if is_single else self._placement.space_of(key).prefix + b"\xff"
            fetched = self._fetch(
                FETCH, FetchRows(self._position, Scan(key, stop, min(self._misses, 64), reverse=False))
            )
            self._cache({key: b""} | dict(fetched.rows))
        return self._values[key] or None

    def page(self, start: bytes = b"", stop: bytes | None = None, *, limit: int, reverse: bool = False) -> Pairs:
        """Return a page of one table or index. A merge of partitions asks for most of its rows again."""
        space, scan = self._placement.space_of(start), Scan(start, stop := cast(bytes, stop), limit, reverse)
        low, high, known = self._pages.get(space.prefix, (b"", b"", []))
        rows: Pairs = []
        if low < stop <= high if reverse else low <= start < high:
            rows = known[bisect_left(known, (start,)) : bisect_left(known, (stop,))][:: -1 if reverse else 1]
            if len(rows) >= limit or (low <= start and stop <= high):
                return rows[:limit]
        # A search needs the rows of only a few of its entries.
        brings_rows = space.index is not None and space.index.definition.search is None
        table = space.table.prefix if space.table and brings_rows else b""
        has_more = True
        while has_more and len(rows) < limit:
            rest = scan.after(rows)._replace(limit=limit) if rows else scan
            fetched = self._fetch(FETCH, FetchRows(self._position, rest, table))
            self._cache(fetched.referred)
            rows, has_more = rows + fetched.rows, fetched.has_more
        low, high = scan.extent(rows) if has_more else (start, stop)
        self._pages[space.prefix] = low, high, rows[::-1] if reverse else rows
        return rows[:limit]

    def totals(self, start: bytes, stop: bytes, limit: int) -> Pairs:
        """Return a page as `read_totals` does."""
        scan, groups, has_more = Scan(start, stop, limit, reverse=False, row_key=GROUPS), Pairs(), True
        while has_more and len(groups) < limit:
            fetched = self._fetch(FETCH, FetchRows(self._position, scan.after(groups) if groups else scan))
            groups, has_more = groups + fetched.rows, fetched.has_more
        return groups

    def changes(self, prefix: bytes, cursor: Cursor | None) -> Changes:
        """Return the changes of a table."""
        return self._fetch(CHANGES, (self._position, prefix, cursor))

    def preload(self, keys: list[bytes]) -> None:
        """Fetch the values of some keys at once, as far as one message holds them."""
        self._cache(self._fetch(FETCH_KEYS, (self._position, keys)))

    def _cache(self, values: dict[bytes, bytes]) -> None:
        if self._bytes > QUERY_CACHE_BYTES:
            self._values, self._bytes = {}, 0
        self._values.update(values)
        self._bytes += sum([len(key) + len(value) + ROW_OVERHEAD_BYTES for key, value in values.items()])


def machine_of(replica: LocalPartition) -> AppMachine:
    """Return the machine of an app's replica."""
    return cast(AppMachine, replica.partition.machine)


async def _pin(replica: LocalPartition, request: Pin) -> PinnedState:
    if replica.has_ended:
        raise NotAccepted(f"{replica.log_name} has stopped.", retry_after_s=0.1)
    reader = await replica.barrier.hold(request.hold_s) if request.hold_s else os.urandom(8)
    machine, position = machine_of(replica), replica.partition.applied.position
    expiry = asyncio.get_running_loop().call_later(request.keep_s, machine.snapshots.unpin, position, reader)
    machine.snapshots.pin(position, reader, expiry.cancel)
    accepted = dict(machine.mailbox.counts().accepted) if request.hold_s else {}
    return PinnedState(
        position,
        machine.encoded_tables,
        machine.write_locks,
        accepted,
        reader,
        map_version_of(replica),
        machine.time_ns,
        machine.has_waiters,
    )


async def _unpin(replica: LocalPartition, pins: list[tuple[int, bytes]]) -> None:
    for position, reader in pins:
        machine_of(replica).snapshots.unpin(position, reader)


async def _resume(replica: LocalPartition, request: Resume) -> dict[str, list[Commit] | None]:
    mailbox = replica.partition.mailbox
    commits = {receiver: commits_after(mailbox, receiver, last) for receiver, last in request.accepted.items()}
    await replica.barrier.release(request.hold)
    return commits


async def _fetch(replica: LocalPartition, request: FetchRows) -> FetchedRows:
    store, (start, stop, limit, reverse, row_key) = machine_of(replica).snapshots.at(request.position), request.scan
    found = (row for page in pages(store, start, stop, first=min(limit, 64), reverse=reverse) for row in page)
    rows, referred, size = [], {}, 0
    for key, value in request.scan.read(store) if row_key == GROUPS else islice(found, limit):
        rows.append((key, value))
        size += len(key) + len(value)
        if request.table and (row := store.get(request.table + value)) and len(row) <= PART_BYTES // 64:
            referred[request.table + value] = row
            size += len(value) + len(row)
        if size >= PART_BYTES:
            break
    return FetchedRows(rows, referred, has_more=len(rows) == limit or size >= PART_BYTES)


async def _changes(replica: LocalPartition, request: tuple[int, bytes, Cursor | None]) -> Changes:
    changes = machine_of(replica).snapshots.changes(*request)
    size = sum(map(len, changes.newer)) + sum(map(len, changes.keys or ()))
    return changes if size <= _CHANGES_BYTES_MAX else Changes()


async def _fetch_keys(replica: LocalPartition, request: tuple[int, list[bytes]]) -> dict[bytes, bytes]:
    store, values, size = machine_of(replica).snapshots.at(request[0]), {}, 0
    for key in request[1]:
        values[key] = store.get(key) or b""
        if (size := size + len(key) + len(values[key])) >= PART_BYTES:
            break
    return values


async def _is_current(replica: LocalPartition, request: tuple[int, ReadSet]) -> bool:
    """Return True if no read of a snapshot has been written or locked since, as of a Strong read."""
    await replica.replica.read_snapshot(lambda *_: None, level=STRONG, newest=replica.position)
    machine, (position, reads), index = machine_of(replica), request, ReadIndex()
    if position not in machine.snapshots.pinned:
        return False
    index.replace(b"", ReadSet(), reads)
    return not index.affected_by([*machine.snapshots.at(position).writes, *dict(machine.write_locks)])


PIN: Final = Inspection("app.pin", _pin, question=Pin, result=PinnedState)
UNPIN: Final = Inspection("app.unpin", _unpin, question=list[tuple[int, bytes]], result=None)
RESUME: Final = Inspection("app.resume", _resume, question=Resume, result=dict[str, list[Commit] | None])
FETCH: Final = Inspection("app.fetch", _fetch, question=FetchRows, result=FetchedRows)
CHANGES: Final = Inspection("app.changes", _changes, question=tuple[int, bytes, Cursor | None], result=Changes)
FETCH_KEYS: Final = Inspection(
    "app.fetch_keys", _fetch_keys, question=tuple[int, list[bytes]], result=dict[bytes, bytes]
)
IS_CURRENT: Final = Inspection("app.is_current", _is_current, question=tuple[int, ReadSet], result=bool)
