"""The unit of work of one command or query: the rows that it has read, and what it changes.

A row that is read is decoded once, and is the function's own copy. `commit` compares each with what is stored,
validates those that differ, and writes them with their index entries. Before a lookup in an index or a scan, changed
rows are written provisionally, without validation, so that the function sees its own changes. A query drops
the rows that it no longer refers to, after checking that it has not changed them.

Promise:    a function's writes are all in `store.writes`, and nowhere else, so dropping the transaction undoes it.
Checked by: tests/app/test_properties.py, tests/app/test_mistakes.py, tests/app/test_costs.py
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final, NoReturn

import msgspec

from ropewalk.app.errors import AppUsageError, Refuse, user_line
from ropewalk.app.limits import NESTING_MAX, RESULT_BYTES_MAX, ROW_BYTES_MAX
from ropewalk.app.messages import Call
from ropewalk.app.rows.codec import MARK, TAG_START
from ropewalk.app.rows.codecs import INVALID, reason_of
from ropewalk.app.rows.definitions import IndexDefinition, StoredIndex, StoredTable, TableDefinition
from ropewalk.app.rows.origins import Origins, note_replacement
from ropewalk.app.rows.row_tracking import FEW_ROWS, ChangeDetector, TrackedRow, held_rows
from ropewalk.app.sharding.view import View
from ropewalk.app.store.keys import END, IMMUTABLE, InvalidKey
from ropewalk.app.store.overlay import CommandOverlay, scan
from ropewalk.app.store.schema import GENERATION_BYTES
from ropewalk.core.callers import Caller
from ropewalk.core.machine import Event, Message
from ropewalk.core.partitioning import PartitionId

CURRENT: Final[ContextVar["Transaction | None"]] = ContextVar("ropewalk_transaction", default=None)
"""The transaction of the command or query that is running."""

_PENDING_BYTES_MAX: Final = 2 * RESULT_BYTES_MAX
"""Size of changes at which a running command is refused. The margin is for rows that it would delete or shrink."""

_READ_BYTES_UNCHECKED: Final = 1_048_576
"""Size of the rows that a function reads before a query drops any, or a command measures its changes to them."""

_ROW_OVERHEAD_BYTES: Final = 200

_Change = tuple[TrackedRow, bytes | None, list[bytes | None]]
"""A row with its new JSON, or None for a deletion, and its new `StoredTable.entries_of`."""


class Deferred(BaseException):
    """A run needs something that is not ready, such as an index, a migrated row or a lock. Its text is the reason.

    A caller may send the call again, and the scheduler retries an enqueued command.

    It passes an `except Exception` in the app's code, which would otherwise go on as if no row had been found.
    """


IndexNotReady = Deferred


class UnreadableRow(AppUsageError):
    """A stored row can't be migrated or indexed. It can still be replaced or deleted."""


class Transaction(msgspec.Struct, eq=False):
    """One function's view of a partition. `line` is where the function is defined, and `id` is unique to this run.

    A query has no `id`.
    """

    store: CommandOverlay
    tables: Mapping[TableDefinition, StoredTable]
    place: PartitionId
    time_ns: int
    line: str
    id: bytes | None = None
    caller: Caller | None = None
    view: View | None = None
    """The store below `store`, if the app has several partitions."""
    events: list[Event] = []
    sent: list[Message] = []
    enqueued: int = 0
    first_enqueued: bytes = b""
    """The lowest key that the function has added to this partition's queue, if any."""
    has_ended: bool = False
    origins: Origins = {}
    reason: str = ""
    """Why an admin makes this change, if it is a repair."""
    migrated: dict[bytes, bytes] | None = None
    """The rows with a history that a command has migrated as it read them, in their stored form."""
    seed: bytes = b""
    seeded_calls: dict[bytes, int] | None = None
    """How often a command with a `seed` has enqueued each call: see `transactions.seeds`."""
    call: Call | None = None
    home_key: str | None = None
    """The partition key of `call`, once an enqueued command has inherited it. Its copies take `inherited_bytes`."""
    inherited_bytes: int = 0
    expired_ns: dict[int, int] | None = None
    """The latest time of a stored row that the function has found expired, by the row's partition."""
    _replaced: list[tuple[StoredTable, Any, bytes]] = []
    _rows: dict[StoredTable, dict[bytes, TrackedRow]] = {}
    _detectors: dict[StoredTable, ChangeDetector] = {}
    # Both thresholds grow by a factor, so that all checks together take linear time.
    _read_bytes: int = 0
    _check_at_bytes: int = _READ_BYTES_UNCHECKED
    _writes: int = 0
    _check_at_writes: int = FEW_ROWS
    _failure: Exception | None = None

    @property
    def used_rows(self) -> Mapping[StoredTable, Iterable[bytes]]:
        """The keys of the rows that the function has read or written. A query drops some in a long scan."""
        return self._rows

    def now_ns(self) -> int:
        """Return the function's time, and note that its outcome depends on that."""
        if self.view is not None:
            self.view.uses_time = True
        return self.time_ns

    def end(self) -> None:
        """Make the next use of a table raise. That stops a function that spends all its time in the store."""
        self.has_ended = True

    def table(self, definition: TableDefinition) -> StoredTable:
        """Return a table's place in the store."""
        table = self.tables.get(definition)
        if table is None or table.own_indexes != len(definition.indexes):
            raise AppUsageError(
                f"The table {definition.name} belongs to another app, or was defined or indexed after the app was "
                "opened. Define tables and indexes at the top of a module."
            )
        if self.view is not None and table.schema.is_moving:
            refuse_moving(table)
        return table

    def table_of_row(self, table: StoredTable, key: bytes) -> StoredTable:
        """Return a table under the schema that a row's stored values have."""
        del key
        return table

    def table_of_class(self, class_name: str) -> str | None:
        """Return the name of a table whose rows have a class of this name, if this is a command."""
        tables = () if self.id is None else self.tables
        return next((each.name for each in tables if each.row_type.__name__ == class_name), None)

    def check_writable(self, action: str) -> None:
        """Raise AppUsageError in a query, and Refuse in a command whose changes have outgrown a record."""
        if self.id is None:
            raise AppUsageError(f"A query can't {action}. Make the function an @app.command.")
        self._writes += 1
        if self._writes >= self._check_at_writes:
            self._check_at_writes += self._writes // 4
            self._check_size()

    def track(self, table: StoredTable, key: bytes, stored: bytes | None = None) -> TrackedRow:
        """Return the function's copy of a row, which may be None. `stored` is the store's value, if it is at hand."""
        if (rows := self._rows.get(table)) is None:
            rows = self._rows[table] = {}
        if (tracked := rows.get(key)) is None:
            if self._read_bytes >= self._check_at_bytes:
                self._check_read_rows()
            if stored := stored or self.store.get(table.prefix + key):
                tracked = rows[key] = self._read(table, key, stored)
            else:
                tracked = rows[key] = TrackedRow(key, None, None)
            self._read_bytes += _ROW_OVERHEAD_BYTES
        if table in self._detectors:
            self._detectors[table].note_use(tracked)
        return tracked

    def discard_unreadable(self, table: StoredTable, key: bytes) -> bool:
        """Delete a row and return True, if the code can't read or index it."""
        if table.schema.backfill is None:
            return False
        try:
            self.track(table, key)
        except UnreadableRow:
            self.discard(table, key)
            return True
        return False

    def discard(self, table: StoredTable, key: bytes) -> None:
        """Delete a stored row that the function has not read. That scans the table's indexes."""
        if self.view is None:
            entries = (each for index in table.indexes for each in scan(self.store, index.prefix, index.prefix + END))
            writes = {entry: b"" for entry, holder in entries if holder == key}
            writes[table.count_key] = b"%d" % (self.count(table) - 1)
        else:
            writes = dict.fromkeys(self.view.entries_of(table, key), b"")
            self.view.note_change(table, key, writes, -1)
        self.store.update(writes | {table.prefix + key: b""})

    def put(self, table: StoredTable, tracked: TrackedRow, row: Any) -> None:
        """Replace a row, or delete it with None. Raises Refuse if a unique value is taken, and changes nothing."""
        before, tracked.row = tracked.row, row
        try:
            try:
                self._write(table, [tracked])
            except Refuse:
                # The function may have freed the value by changing another row.
                self.flush(table)
        except BaseException:
            tracked.row = before
            raise
        tracked.is_expired = False
        if self.origins and (origin := self.origins.get(id(before))) is not None:
            self.origins[id(before)] = origin._replace(owner=before)
        if tracked.json is not None and (table.codec.tracks_origins or TAG_START in tracked.json):
            table.codec.remember(row, tracked.json, self.origins, is_valid=False)
        if before is not None and row is not None and before is not row:
            if self.origins:
                note_replacement(row, before, self.origins)
            self._replaced.append((table, before, self._dumped(table, before)))

    def delete(self, table: StoredTable, key: bytes) -> bool:
        """Delete a row, even an unreadable one, without cascading. Return False if the key does not exist."""
        self.check_writable("delete rows")
        if not self.discard_unreadable(table, key) and self.track(table, key).row is None:
            return False
        self.put(table, self.track(table, key), None)
        return True

    def flush(self, table: StoredTable) -> None:
        """Write a table's changed rows provisionally. Raises Refuse if two rows have the same unique value."""
        if self.id is None or (rows := self._rows.get(table)) is None:
            return
        if len(rows) <= FEW_ROWS:
            self._write(table, rows.values())
            return
        if table not in self._detectors:
            self._detectors[table] = ChangeDetector(table.definition, rows.values())
        self._write(table, self._detectors[table].candidates())
        self._detectors[table].note_flush()

    def count(self, table: StoredTable) -> int:
        """Return the number of a table's rows."""
        return int(self.store.get(table.count_key) or 0) if self.view is None else self.view.count(table)

    def has_row(self, row: object) -> bool:
        """Return True if this very object is a row of a table, so that it is valid if `commit` succeeds."""
        for table, rows in self._rows.items():
            if type(row) is table.definition.row_type:
                for tracked in rows.values():
                    if tracked.row is row:
                        return True
        return False

    def commit(self) -> None:
        """Validate and write the changed rows. Raises Refuse if one is invalid, or breaks a constraint."""
        if self._failure is not None:
            raise self._failure
        for table, row, json in self._replaced:
            self._check_replaced(table, row, json)
        has_hooks = False
        # A copy, because evicting an expired row may use further tables.
        for table, rows in [*self._rows.items()]:
            if self.id is not None:
                if table.open_fields is not None:
                    self._check_attributes(table, table.open_fields, rows.values())
                self._write(table, rows.values(), validates=True)
                if table.definition.commit_hooks:
                    has_hooks = True
            else:
                self._check_unchanged(table, rows.values())
        for table in [*self._rows] if has_hooks else ():
            for hook in table.definition.commit_hooks:
                hook(self, table)

    def _fail(self, error: Exception) -> NoReturn:
        """Raise an error now, and again in `commit` if the function catches it."""
        self._failure = error
        raise error

    def _check_unchanged(self, table: StoredTable, rows: Iterable[TrackedRow]) -> None:
        if not all(self._is_unchanged(table, each) for each in rows):
            mistake = (
                f"This query changes a row of {table.definition.name}. Make it an @app.command, or change a copy."
            )
            self._fail(AppUsageError(mistake, where=self.line))

    def _check_size(self, unwritten_bytes: int = 0) -> None:
        writes = self.store.writes
        size = unwritten_bytes + sum(map(len, writes)) + sum(map(len, writes.values()))
        size += sum(each.size for each in self.events) + sum(len(each.command) for each in self.sent)
        if size > _PENDING_BYTES_MAX:
            detail = (
                f"The changes of this command already have {size} bytes ({user_line()}), over the limit of "
                f"{RESULT_BYTES_MAX}. Do the work in parts: a command can enqueue itself for the next."
            )
            self._fail(Refuse("too_large", detail, 413))

    def _unwritten_bytes(self) -> int:
        """Return how much the rows that were changed in place would add to the writes, without index entries."""
        size = 0
        for table, rows in self._rows.items():
            dump = table.definition.codec.dump
            for key, tracked in rows.items():
                try:
                    if tracked.row is not None and (json := dump(tracked.row)) != tracked.json:
                        size += len(json) - len(self.store.writes.get(table.prefix + key, b""))
                except INVALID:
                    # A row has to be valid only when the command returns.
                    continue
        return size

    def _drop_released_rows(self) -> None:
        self._read_bytes = 0
        for table, rows in self._rows.items():
            held = {each.key: each for each in held_rows(list(rows.values()))}
            self._check_unchanged(table, [each for key, each in rows.items() if key not in held])
            rows.clear()
            rows.update(held)
            self._read_bytes += sum(len(each.json or b"") + _ROW_OVERHEAD_BYTES for each in held.values())

    def _check_read_rows(self) -> None:
        """Bound the memory of a query, or the changes of a command, that reads many rows."""
        try:
            if self.id is None:
                self._drop_released_rows()
            else:
                self._check_size(self._unwritten_bytes())
        finally:
            self._check_at_bytes = self._read_bytes * 3 // 2 + _READ_BYTES_UNCHECKED

    def _check_replaced(self, table: StoredTable, row: Any, json: bytes) -> None:
        """Raise AppUsageError if a row was changed after another had taken its place, since that would be lost."""
        if self._dumped(table, row) == json:
            return
        if not any(each.row is row for rows in self._rows.values() for each in rows.values()):
            raise AppUsageError(
                f"A {table.definition.name} was changed after `put` had replaced it, so the change would be lost. "
                "Change the row that `put` returns, or read it again.",
                where=self.line,
            )

    def _check_attributes(self, table: StoredTable, fields: frozenset[str], rows: Iterable[TrackedRow]) -> None:
        """Raise AppUsageError if the function has assigned to a name that is not a field: that would be lost."""
        definition = table.definition
        for tracked in rows:
            if tracked.row is None or vars(tracked.row).keys() <= fields:
                continue
            # Cached properties, and attributes that `__post_init__` sets, are derived from the fields.
            others = [name for name in vars(tracked.row) if name not in fields and not name.startswith("_")]
            if others := [name for name in others if not hasattr(definition.row_type, name)]:
                fresh = self._validated(table, tracked.row, self._dumped(table, tracked.row))[0]
                if lost := [name for name in others if not hasattr(fresh, name)]:
                    mistake = f"{definition.name} has no field `{lost[0]}`, so this value would be lost."
                    raise AppUsageError(f"{mistake} Its fields are {', '.join(sorted(fields))}.", where=self.line)

    def _read(self, table: StoredTable, key: bytes, stored: bytes) -> TrackedRow:
        codec = table.codec
        json = stored[GENERATION_BYTES:] if table.schema.backfill is None else self._migrated(table, key, stored)
        if json[-1:] == MARK:
            row = codec.load_exact(json)
            if codec.encoding:
                json = codec.dump(row)
        else:
            json = codec.dump(row := codec.load(json))
        self._read_bytes += len(json)
        if self.id is None:
            return TrackedRow(key, row, json)
        if codec.tracks_origins or TAG_START in json:
            codec.remember(row, json, self.origins, is_valid=True)
        if stored[-1:] != MARK:
            return TrackedRow(key, row, json, legacy=stored)
        # An index function may cache a property in the row, so only a row that can't have one is asked now.
        if not table.is_indexed_on_read or not IMMUTABLE.issuperset(map(type, indexed := table.indexed(row))):
            return TrackedRow(key, row, json)
        return TrackedRow(key, row, json, indexed)

    def _migrated(self, table: StoredTable, key: bytes, stored: bytes) -> bytes:
        """Return a row's JSON while its table is being migrated or indexed."""
        definition = table.definition
        try:
            json = table.json_of(stored)
            varies, row = table.varies(stored, json), definition.codec.load(json)
            for index in () if self.id is None else table.indexes:
                index.entries_of(row, key)
        except Exception as error:
            mistake = f"A row of {definition.name} can't be migrated or indexed. Replace or delete it: see /health."
            raise UnreadableRow(mistake, details=f"Its key is {table.key_in(stored)}.") from error
        if table.history is not None and self.id is not None:
            self.migrated = self.migrated or {}
            self.migrated[table.prefix + key] = table.generation + json
        if varies:
            # A random default may be seen only if it is stored.
            adds_versions = self.view is not None and table.schema.is_replicated and table.history is not None
            needs_pass = adds_versions or table.uncertain_entries(key, stored)
            if self.id is None or needs_pass or self._read_bytes > RESULT_BYTES_MAX // 4:
                raise Deferred(f"This row of {definition.name} is still being migrated.")
            self.store.update({table.prefix + key: table.generation + json})
        return json

    def _is_unchanged(self, table: StoredTable, tracked: TrackedRow) -> bool:
        # The stored row may have its fields in an earlier order.
        codec, json = table.definition.codec, tracked.json
        return json is None or self._dumped(table, tracked.row) == json or codec.load(json) == tracked.row

    def _write(self, table: StoredTable, rows: Iterable[TrackedRow], validates: bool = False) -> None:
        """Write the rows that differ from their last write, with their index entries, all or none."""
        changes: list[_Change] = []
        dump, is_valid = table.codec.dump, table.codec.is_plainly_valid
        for tracked in rows:
            if (row := tracked.row) is None:
                if tracked.json is not None:
                    changes.append((tracked, None, [None] * len(table.indexes)))
                continue
            try:
                json = dump(row)
            except INVALID as error:
                self._refuse_value(table, error)
            if json == tracked.json and not (validates and tracked.is_changed):
                continue
            if validates:
                if is_valid is None or len(json) > ROW_BYTES_MAX or not is_valid(row):
                    row, json = self._validated(table, row, json)
                elif json == tracked.json:
                    continue
                if not tracked.is_changed and tracked.json is not None and not tracked.legacy:
                    before = tracked.indexed or table.indexed(table.codec.load(tracked.json))
                    if table.indexed(row) == before:
                        # A commit that fails is dropped whole, so this need not wait for the other rows.
                        json = self._encoded(table, row) if table.codec.encoding else json
                        self.store.writes[table.prefix + tracked.key] = table.generation + json
                        continue
            changes.append((tracked, json, self._entries(table, row, tracked.key)))
        if changes:
            self._write_changes(table, changes, validates)

    def _write_changes(self, table: StoredTable, changes: list[_Change], is_final: bool) -> None:
        store, added = self.store, 0
        writes: dict[bytes, bytes] = {}
        elements_at = len(table.indexes) if table.element_encoders else 0
        # All deletions count first, so rows can swap unique values.
        for tracked, json, entries in changes:
            writes[table.prefix + tracked.key] = b"" if json is None else table.generation + json
            if json is not None and table.codec.encoding:
                # A row has to be valid only when the command returns, and is then written again.
                with suppress(*() if is_final else (Refuse,)):
                    row = table.codec.load(json) if is_final else tracked.row
                    writes[table.prefix + tracked.key] = table.generation + self._encoded(table, row)
            added += (json is not None) - (tracked.json is not None)
            if tracked.json is None or not entries:
                continue
            if tracked.entries is None:
                tracked.entries = self._entries(table, table.codec.load(tracked.json), tracked.key)
            if tracked.legacy and (uncertain := table.uncertain_entries(tracked.key, tracked.legacy)):
                tracked.entries = [None if each in uncertain else each for each in tracked.entries]
                if self.view is not None:
                    self.view.note_change(table, tracked.key, uncertain, 0)
                writes |= {each: b"" for each in sorted(uncertain) if store.get(each) == tracked.key}
            for number, old in enumerate(tracked.entries[:elements_at] if elements_at else tracked.entries):
                if old is None or old in entries:
                    continue
                # A unique index that is being built may have another row with the same value.
                is_own = table.schema.backfill is None and self.view is None
                if is_own or not table.indexes[number].definition.is_unique or store.get(old) == tracked.key:
                    writes[old] = b""
        for tracked, _, entries in changes:
            if elements_at:
                before, after = set((tracked.entries or [])[elements_at:]), set(entries[elements_at:])
                writes |= {
                    each: tracked.key if each in after else b"" for each in sorted(filter(None, before ^ after))
                }
            for number, entry in enumerate(entries[:elements_at] if elements_at else entries):
                if entry is None or (tracked.entries and entry == tracked.entries[number]):
                    continue
                if (index := table.indexes[number]).definition.is_unique:
                    holder = writes[entry] if entry in writes else store.get(entry)
                    evict = None if entry in writes else table.definition.evict
                    if holder and holder != tracked.key and not (evict and evict(self, table, holder)):
                        names = table.definition.name, index.definition.name
                        raise Refuse("exists", "Another {} has this value in the unique index {}.".format(*names))
                    if not index.is_ready and table.schema.indexes[index.definition.name].holds_writes:
                        raise Deferred(f"The unique index {index.definition.name} is being rebuilt.")
                writes[entry] = tracked.key
        if self.view is not None:
            for tracked, json, entries in changes:
                added = (json is not None) - (tracked.json is not None)
                self.view.note_change(table, tracked.key, entries + (tracked.entries or []), added)
        elif added:
            writes[table.count_key] = b"%d" % (int(store.get(table.count_key) or 0) + added)
        for tracked, json, entries in changes:
            tracked.json, tracked.entries, tracked.is_changed, tracked.legacy = json, entries, True, b""
        store.update(writes)

    def _entries(self, table: StoredTable, row: Any, key: bytes) -> list[bytes | None]:
        try:
            if table.key_of(row) != key:
                raise AppUsageError(
                    f"The key of a {table.definition.name} ({', '.join(table.definition.key)}) was changed, by this "
                    "function or by a validator. Delete the row, and add a new one.",
                    where=self.line,
                )
            return table.entries_of(row, key)
        except InvalidKey as error:
            refuse_key(table.definition, error, self.line)

    def _dumped(self, table: StoredTable, row: Any) -> bytes:
        try:
            return table.definition.codec.dump(row)
        except INVALID as error:
            self._refuse_value(table, error)

    def _encoded(self, table: StoredTable, row: Any) -> bytes:
        """Return a row's JSON with the encodings of its fields. Raises Refuse."""
        try:
            json = table.codec.dump_stored(row)
        except INVALID as error:
            raise Refuse("invalid_row", f"{reason_of(error)} ({self.line}). Nothing was changed.", 422) from error
        if len(json) > ROW_BYTES_MAX + len(MARK):
            self._refuse_size(table, json)
        return json

    def _refuse_size(self, table: StoredTable, json: bytes) -> NoReturn:
        name = table.definition.name
        detail = f"A {name} would have {len(json)} bytes, over the limit of {ROW_BYTES_MAX} ({self.line})."
        raise Refuse("too_large", f"{detail} Split it into several rows, or keep the content in a blob.", 413)

    def _refuse_value(self, table: StoredTable, error: Exception) -> NoReturn:
        if isinstance(error, RecursionError):
            detail = f"A {table.definition.name} would be nested deeper than {NESTING_MAX} levels ({self.line})."
            raise Refuse("invalid_row", detail, 422) from error
        mistake = f"A {table.definition.name} has a value that can't be stored. Assign values of its fields' types."
        raise AppUsageError(mistake, where=self.line, details=f"({error})") from error

    def _validated(self, table: StoredTable, row: Any, json: bytes) -> tuple[Any, bytes]:
        """Return a row as it will be read, and its JSON. Raises Refuse if it is invalid or too large."""
        name, codec = table.definition.name, table.definition.codec
        if len(json) > ROW_BYTES_MAX + len(MARK):
            self._refuse_size(table, json)
        try:
            return codec.validated(row, json, self.origins)
        except AppUsageError:
            raise
        except INVALID as error:
            detail = f"A {name} would be invalid: {reason_of(error)} ({self.line}). Nothing was changed."
            raise Refuse("invalid_row", detail, 422) from error


def current(action: str) -> Transaction:
    """Return the running function's transaction. Raises AppUsageError, which names the `action`, if there is none."""
    transaction = CURRENT.get()
    # A task that a command has started inherits its context.
    if transaction is None or transaction.has_ended:
        raise AppUsageError(
            f"{action} outside a command or query. Move this into a function with @app.command or @app.query, and "
            "call that with `await function.call(…)` or `function.call_sync(…)`."
        )
    return transaction


def ready_index(table: StoredTable, definition: IndexDefinition) -> StoredIndex:
    """Return an index's place in the store. Raises Deferred while it is being built."""
    index = table.indexes[table.definition.indexes.index(definition)]
    if not index.is_ready:
        obstacles = table.schema.backfill.obstacles if table.schema.backfill else []
        why = " It can't be finished until conflicting rows are changed: see /health." if obstacles else ""
        raise Deferred(f"The index {definition.name} of {table.definition.name} is still being built.{why}")
    return index


def refuse_moving(table: StoredTable) -> NoReturn:
    """Make a call wait until a table's rows have reached their partitions."""
    raise Deferred(f"The rows of {table.definition.name} are moving because `replicated` has changed: see /health.")


def refuse_key(table: TableDefinition, error: InvalidKey, where: str = "") -> NoReturn:
    """Raise the refusal of a value that can't be in a key or an index."""
    detail = f"A key or index of {table.name} can't hold {error} ({where or user_line()}). Check the value first."
    raise Refuse("invalid_key", detail, 422) from error
