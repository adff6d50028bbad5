"""SQL in a query: the copies of its tables are brought to the query's moment, and then the statement runs.

For each partition of a table, this holds between statements:

    a key before `scanned_to` that is not `stale` has the row that its replica had at `cursor`

So a statement reads only the stale keys and those written since, from its own snapshot, and then the part that is
not scanned yet. That snapshot differs from the replica in the keys that are newer, locked or expired, which stay
stale. The rule also holds at each wait, so the next statement resumes a copy that was interrupted.

Commands only note their keys: see `store.changed_keys`. A run without snapshots, as in `App.test`, copies all rows.

Promise:    a statement sees the rows that a loop in the same query sees. No command waits for it.
Checked by: tests/app/reports/
"""

from asyncio import CancelledError
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from math import inf
from string.templatelib import Template
from typing import Any, Final, Protocol, cast, runtime_checkable
from uuid import UUID

import msgspec

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.limits import SQL_RESULT_BYTES_MAX, SQL_TIMEOUT_S
from ropewalk.app.database.reports.client import LoopWaiting, OutdatedCopy, SqlProcess, Waiting
from ropewalk.app.database.reports.messages import Chunk, ClearPartition, CreateTable, Header
from ropewalk.app.database.reports.shapes import table_for
from ropewalk.app.database.rows.codec import MARK
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.rows.models.forms import plain_scalar
from ropewalk.app.database.store.changed_keys import Changes, Cursor
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.overlay import Readable, pages
from ropewalk.app.database.store.read_sets import RecordingStore
from ropewalk.app.database.store.schema import GENERATION_BYTES, PREFIX_BYTES, TableSchema
from ropewalk.app.database.transactions.deletions import may_hide
from ropewalk.app.database.transactions.expired_rows import expired_keys
from ropewalk.app.database.transactions.transaction import Transaction, current
from ropewalk.app.errors import AppUsageError, Refuse
from ropewalk.app.state_machine.query_pacing import LongQuery, Slicer
from ropewalk.app.state_machine.spanning_commands.query_view import MissingPartitions, PartitionState, QueryView
from ropewalk.errors import Damaged, NotAccepted
from ropewalk.host.suspendable import wait_on_loop
from ropewalk.host.watchdog import time_left_s

_KEYS_AT_ONCE: Final = 256
"""The changed rows that are read without a pause."""

_CELL_BYTES: Final = 64
"""The memory that a value or a row of a result takes in Python. The rows may take as much as the process for SQL."""

_PARAMETER_CLASSES: Final = (type(None), bool, int, float, str, bytes, Decimal, date, datetime, time, timedelta, UUID)
_MEMBERS: Final = msgspec.json.Decoder(list[dict[str, msgspec.Raw]])


@runtime_checkable
class FollowedStore(Protocol):
    """A snapshot whose replica can say which keys it has written."""

    def changes(self, prefix: bytes, cursor: Cursor | None) -> Changes:
        """Return the changes of the table with this prefix."""
        ...

    def preload(self, keys: list[bytes]) -> None:
        """Prepare for lookups of these keys."""
        ...


class _Source(msgspec.Struct, frozen=True):
    """A table in one partition. `store` has whole commands, and `snapshot` lacks those of the `locked` keys."""

    table: StoredTable
    store: Readable
    snapshot: Readable
    locked: list[bytes] = []


class _PartitionCopy(msgspec.Struct):
    """The state of one partition's rows in a copy. `schema` has what their JSON depends on."""

    schema: object
    scanned_to: bytes
    cursor: Cursor | None = None
    stale: set[bytes] = set()


class _Copy(msgspec.Struct):
    description: CreateTable
    partitioning: object
    partitions: dict[int, _PartitionCopy] = {}


def rows_of(code: Registry, statement: str | Template, parameters: Sequence[object]) -> list[Any]:
    """Return the rows of a statement in the running query, which may read private fields."""
    if isinstance(statement, Template):
        if parameters or any(each.conversion or each.format_spec for each in statement.interpolations):
            raise AppUsageError(
                "Each {…} of a t-string is a parameter. Give it no `!r` or format, and pass no others."
            )
        parameters = statement.values
        statement = " ? ".join(statement.strings)
    if not isinstance(statement, str):
        raise AppUsageError('`app.sql` takes a statement as text, as in app.sql("SELECT count(*) FROM Seat").')
    values = [_parameter(each) for each in parameters]
    chunks = run_statement(code, str.__str__(statement), values, lambda _, rows: rows, is_outside=False)[1]
    return [row for chunk in chunks for row in chunk]


def run_statement[T](
    code: Registry,
    statement: str,
    parameters: Sequence[object],
    convert: Callable[[Header, list[tuple[Any, ...]]], T],
    *,
    is_outside: bool,
    bytes_max: int = SQL_RESULT_BYTES_MAX,
) -> tuple[Header, list[T]]:
    """Run a statement in the running query, and return its header and its converted chunks. Raises Refuse.

    One that `is_outside` has a process of its own, which never gets a private field.
    """

    def attempt() -> tuple[Header, deque[Chunk]]:
        for [name] in process.find_tables(statement, [(each,) for each in code.tables]):
            transaction.check_complete(table := transaction.table(code.tables[name]))
            _update(process, transaction, table, is_outside=is_outside)
        left_s = time_left_s()
        timeout_s = SQL_TIMEOUT_S if left_s == inf else left_s
        result = process.result(
            statement, parameters, timeout_s=timeout_s, bytes_max=bytes_max, is_outside=is_outside
        )
        with result as (header, chunks):
            # Rows take ten times the memory of their pickle, so a result that is too large is never decoded.
            encoded, cells = deque[Chunk](), 0
            for chunk in chunks:
                encoded.append(chunk)
                cells += chunk.count * (len(header.columns) + 1)
                if cells > cells_max:
                    detail = f"The result has over {cells_max:,} values, too many for the node's memory."
                    raise Refuse("too_large", f"{detail} Add a LIMIT, or aggregate it.", 413)
                transaction.checkpoint()
        return header, encoded

    transaction = current("app.sql(…) is called")
    with _process_in_turn(code, transaction, is_outside=is_outside) as process:
        cells_max = inf if is_outside else process.memory_bytes // _CELL_BYTES
        try:
            header, encoded = attempt()
        except OutdatedCopy:
            header, encoded = attempt()
        converted = []
        while encoded:
            converted.append(convert(header, encoded.popleft().rows()))
            transaction.checkpoint()
    return header, converted


def description_of(table: StoredTable, schemas: Collection[TableSchema], *, is_outside: bool) -> CreateTable:
    """Describe the copy of a table that has these schemas in its partitions."""
    unknown = {path for each in schemas if each.unknown for path in each.unknown.fields if "." not in path}
    return table_for(table.definition, _private_fields(table, schemas) if is_outside else (), unknown)


@contextmanager
def _process_in_turn(code: Registry, transaction: Transaction, *, is_outside: bool) -> Iterator[SqlProcess]:
    """Yield the process for a query. Any error but a refusal ends the run, even if the app catches it."""
    if transaction.id is not None:
        raise AppUsageError("A command can't use `app.sql`, since all others would wait. Use it in an @app.query.")
    pacer, purpose = transaction.pacer, "outside" if is_outside else "queries"
    if pacer is None:
        # It blocks its loop, if it has one, so it must never wait for a suspended query.
        process = code.sql_processes.get(f"blocking {purpose}")
        with process.turn(Waiting()):
            yield process
        return
    if not isinstance(pacer, Slicer):
        pacer.fail(LongQuery("This query uses SQL, and needs a snapshot. Retry."))

    async def become_report() -> None:
        pacer.become_report()

    try:
        wait_on_loop(become_report)
        process = code.sql_processes.get(purpose)
        with process.turn(LoopWaiting(is_virtual=pacer.slices.is_virtual)):
            yield process
    except (NotAccepted, Damaged) as error:
        pacer.fail(error)
    except CancelledError:
        pacer.fail(NotAccepted("The query was cancelled."))


def _update(process: SqlProcess, transaction: Transaction, table: StoredTable, *, is_outside: bool) -> None:
    """Bring a table's copy to the query's moment."""
    definition, sources = table.definition, _sources_of(transaction, table)
    description = description_of(
        table, [table.schema, *(each.table.schema for each in sources)], is_outside=is_outside
    )
    partitioning = transaction.place.partitioning, len(sources)
    copy = process.tables.get(definition.name)
    if copy is None or (copy.description, copy.partitioning) != (description, partitioning):
        process.change(description)
        copy = process.tables[definition.name] = _Copy(description, partitioning)
    expired: list[set[bytes]] = [set() for _ in sources]
    for key in expired_keys(transaction, table) if may_hide(transaction, definition) else ():
        number = 0 if len(sources) == 1 else cast(QueryView, transaction.view).owner(table.prefix + key)
        expired[number].add(sources[number].table.prefix + key)
    hidden = {*description.left_out} if is_outside else set()
    for number, source in enumerate(sources):
        _PartitionUpdate(process, transaction, table, source, number, expired[number], hidden).run(copy)


def _sources_of(transaction: Transaction, table: StoredTable) -> list[_Source]:
    view = cast(QueryView | None, transaction.view)
    if view is None:
        store = _recorded(transaction.store.below, table)
        return [_Source(table, store, store)]
    owners = [view.placement.own] if table.schema.is_replicated else range(view.placement.partitions)
    if any(view.moment.state_of(each) is None for each in owners):
        # At a barrier, since a whole table is hardly ever unchanged after its statement.
        view.moment.fail(MissingPartitions(owners, is_locked=True))
    sources = []
    for owner in owners:
        space, store = view.locate(owner, view.placement.by_prefix[table.prefix])
        state, there = cast(PartitionState, view.moment.state_of(owner)), cast(StoredTable, space.table)
        locked = [key for key, _ in state.write_locks if key.startswith(there.prefix)]
        sources.append(_Source(there, _recorded(store, there), state.store, locked))
    return sources


def _recorded(store: Readable, table: StoredTable) -> Readable:
    """Note that the query depends on a whole table, and return a store that notes no further reads."""
    if not isinstance(store, RecordingStore):
        return store
    store.reads.ranges.add((table.prefix, table.prefix + END))
    return store.below


def _private_fields(table: StoredTable, schemas: Collection[TableSchema]) -> set[str]:
    """Return the stored names of the fields that this code, or a release that has led a partition, keeps private."""
    definition = table.definition
    private = {path.partition(".")[0] for path in definition.secret_paths}
    for schema in schemas:
        private |= {schema.stored_names.get(name, name) for name in (*definition.private, *(schema.private or ()))}
        later = schema.unknown.fields if schema.unknown else {}
        private |= {path.partition(".")[0] for path, is_private in later.items() if is_private}
    return private


class _PartitionUpdate(msgspec.Struct, frozen=True):
    """The update of one partition's rows in a copy. `table` is the query's own, and keys have the source's prefix."""

    process: SqlProcess
    transaction: Transaction
    table: StoredTable
    source: _Source
    number: int
    expired: set[bytes]
    hidden: set[str]

    def run(self, copy: _Copy) -> None:
        source, name = self.source, self.table.definition.name
        prefix, schema = (
            source.table.prefix,
            (source.table.prefix, source.table.generation, source.table.schema.missing),
        )
        state = copy.partitions.get(self.number)
        followed = source.snapshot if isinstance(source.snapshot, FollowedStore) else None
        cursor = state.cursor if state is not None and state.schema == schema else None
        changes = Changes() if followed is None else followed.changes(prefix, cursor)
        if state is None or changes.keys is None:
            self.process.change(ClearPartition(name, self.number))
            state = copy.partitions[self.number] = _PartitionCopy(schema, prefix)
        unsettled = {*changes.newer, *source.locked, *self.expired}
        state.cursor = changes.cursor
        state.stale.update(changes.keys or (), unsettled)
        stale = sorted(key for key in state.stale if key < state.scanned_to)
        groups = [stale[at : at + _KEYS_AT_ONCE] for at in range(0, len(stale), _KEYS_AT_ONCE)]
        # All deletions come first, since each run of them scans the copy.
        for keys in groups:
            self.process.delete(name, [key[PREFIX_BYTES:] for key in keys])
            self._pause()
        for keys in groups:
            if followed is not None:
                followed.preload(keys)
            self._insert([(key, stored) for key in keys if (stored := source.store.get(key))])
            self._pause()
        state.stale = unsettled
        if state.scanned_to < prefix + END:
            for page in pages(source.store, state.scanned_to, prefix + END):
                self._insert(page)
                state.scanned_to = page[-1][0] + b"\0"
                self._pause()
            state.scanned_to = prefix + END

    def _insert(self, rows: list[tuple[bytes, bytes]]) -> None:
        table = self.source.table
        if self.expired:
            rows = [each for each in rows if each[0] not in self.expired]
        if table.schema.backfill is not None:
            jsons = [self._migrated(*each) for each in rows]
        elif table.complete is not None:
            jsons = [table.complete(stored)[GENERATION_BYTES:] for _, stored in rows]
        else:
            jsons = [stored[GENERATION_BYTES:] for _, stored in rows]
        joined = b",".join(jsons)
        if self.hidden:
            members = _MEMBERS.decode(b"[%b]" % joined)
            for name in self.hidden:
                for row in members:
                    row.pop(name, None)
            joined = msgspec.json.encode(members)[1:-1]
        self.process.insert(table.definition.name, self.number, [key[PREFIX_BYTES:] for key, _ in rows], joined)

    def _migrated(self, key: bytes, stored: bytes) -> bytes:
        """Return a row's JSON during a background pass. One that the pass must convert is read as a loop reads it."""
        table = self.source.table
        if stored.startswith(table.generation) and stored.endswith(MARK):
            return table.completed(stored)[GENERATION_BYTES:]
        tracked = self.transaction.track(self.table, key[PREFIX_BYTES:], stored)
        return table.codec.dump_stored(tracked.row) if table.codec.encoding else cast(bytes, tracked.json)

    def _pause(self) -> None:
        self.process.flush()
        self.transaction.checkpoint()


def _parameter(value: object) -> object:
    """Return a parameter with the plain type in which SQL has such values."""
    value = plain_scalar(value.value if isinstance(value, Enum) else value)
    if isinstance(value, list | tuple | set | frozenset):
        return list(map(_parameter, value))
    if type(value) not in _PARAMETER_CLASSES:
        raise AppUsageError(f"SQL takes no parameter of the type {type(value).__name__}. Pass its fields, or text.")
    if isinstance(value, datetime) and value.utcoffset() is not None:
        # The child process has none of the app's classes, such as that of a time zone.
        return datetime.fromisoformat(value.isoformat())
    return value
