"""A mirror in the current schema of a PostgreSQL database.

Names are in lower case, so that queries need no quotes. A batch of rows is one statement with one JSON parameter.

Promise:    behind a connection pooler, every setting and lock ends with its transaction.
Not given:  NUL characters, which PostgreSQL can't store in text or JSON. They become U+FFFD.
Checked by: tests/app/data_tools/sql/test_mirror.py, tests/app/data_tools/sql/test_guest.py
"""

import re
import struct
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from datetime import datetime, timedelta
from typing import Any, Final

import msgspec
import psycopg
from psycopg import errors
from psycopg.conninfo import conninfo_to_dict
from psycopg.pq import TransactionStatus

from ropewalk.app.data_tools.exports.export import quoted_name
from ropewalk.app.data_tools.sql.layout import ColumnType, IndexColumns, Misfit, SqlLayout
from ropewalk.app.data_tools.sql.target import (
    LOCK_WAIT_S,
    MARK,
    OtherMirror,
    RowRefused,
    SqlRows,
    SqlTarget,
    Unguarded,
)
from ropewalk.app.data_tools.sql.values import CONVERTERS, Inexact, stored_moment
from ropewalk.app.data_tools.sql.write_guard import (
    ASSERT_COMPLETE,
    EDITS,
    EDITS_LAYOUT,
    GUARD,
    GUARD_TRIGGERS,
    WRITER_SETTING,
    assert_complete_body,
    functions_sql,
    guard_body,
    triggers_sql,
)
from ropewalk.errors import NotAccepted, Rejected, sentence
from ropewalk.net.urls import without_password

_NAME_BYTES_MAX: Final = 63
_DIGITS_MAX: Final = 16_383
"""The digits that `numeric` keeps after the decimal point."""

_SYSTEM_COLUMNS: Final = ("tableoid", "xmin", "cmin", "xmax", "cmax", "ctid")
_ESCAPED_NUL: Final = re.compile(r"(\\\\)|\\u0000")
_DEFAULTS: Final = {"connect_timeout": 10, "keepalives_idle": 30, "target_session_attrs": "read-write"}

_SETTINGS: Final = (
    "timezone = 'UTC'",
    # An ALTER TABLE that waits for a long report would block all later readers.
    f"lock_timeout = '{LOCK_WAIT_S}s'",
    "statement_timeout = 0",
    # A crash may lose the last transactions, with their position. They are then read again.
    "synchronous_commit = off",
    f"{WRITER_SETTING} = 'on'",
)
_KEEPALIVES: Final = ("tcp_keepalives_idle = 30", "tcp_keepalives_interval = 10", "tcp_keepalives_count = 3")
"""The lock of a mirror whose machine has failed goes after a minute."""

_SEARCH_PATH: Final = re.compile(r"\s*(?:-c\s*|--)search_path=([^\s\\]+)\s*")
_ENABLED: Final = "tgrelid = to_regclass($1) AND NOT tgisinternal AND tgenabled IN ('O', 'A')"
_IS_GUARD: Final = f"starts_with(tgname, '{GUARD}')"
_TRIGGERS: Final = f"{_ENABLED} AND NOT {_IS_GUARD}"

_TYPES: Final = {
    ColumnType.TEXT: "text",
    ColumnType.PADDED_TEXT: "bpchar",
    ColumnType.INTEGER_32: "integer",
    ColumnType.INTEGER: "bigint",
    ColumnType.REAL: "real",
    ColumnType.FLOAT: "double precision",
    ColumnType.DECIMAL: "numeric",
    ColumnType.LONG_DECIMAL: "numeric",
    ColumnType.BOOLEAN: "boolean",
    ColumnType.DATE: "date",
    ColumnType.DATETIME: "timestamptz",
    ColumnType.NAIVE_DATETIME: "timestamp",
    ColumnType.TIME: "time",
    ColumnType.DURATION: "interval",
    ColumnType.UUID: "uuid",
    ColumnType.BYTES: "bytea",
    ColumnType.TEXT_BYTES: "bytea",
    ColumnType.JSON: "jsonb",
}


def _interval(value: object) -> str:
    duration: timedelta = CONVERTERS[ColumnType.DURATION](value)
    size = abs(duration)
    return f"{size.days} days {size.seconds}.{size.microseconds:06} seconds" + " ago" * (duration.days < 0)


def _numeric(value: object) -> str:
    text: str = CONVERTERS[ColumnType.DECIMAL](value)
    if len(text) > _DIGITS_MAX:
        raise Inexact(None, text)
    return "NaN" if "NaN" in text else text


def _integer_32(value: object) -> int:
    if not isinstance(value, int) or not -(2**31) <= value < 2**31:
        raise ValueError("not a 32-bit integer")
    return int(value)


def _real(value: object) -> float:
    """Round as the moved table's column did. Raises OverflowError for a number that it couldn't hold."""
    return float(struct.unpack("<f", struct.pack("<f", CONVERTERS[ColumnType.FLOAT](value)))[0])


def _timestamp(value: object) -> str:
    try:
        return str(CONVERTERS[ColumnType.DATETIME](value))
    except OverflowError:
        # In UTC it is in the day before or after Python's years.
        moment = datetime.fromisoformat(CONVERTERS[ColumnType.TEXT](value))
        rest = stored_moment(str(moment.replace(year=2000)))[4:]
        return f"0001{rest} BC" if moment.year == 1 else f"10000{rest}"


def _without_nul(json: str) -> str:
    return _ESCAPED_NUL.sub(lambda match: match[1] or "\ufffd", json) if "\\u0000" in json else json


_CONVERTERS: Final = {
    **CONVERTERS,
    ColumnType.INTEGER_32: _integer_32,
    ColumnType.REAL: _real,
    ColumnType.DECIMAL: _numeric,
    ColumnType.LONG_DECIMAL: _numeric,
    ColumnType.DATETIME: _timestamp,
    ColumnType.DURATION: _interval,
    ColumnType.BYTES: lambda value: "\\x" + CONVERTERS[ColumnType.BYTES](value).hex(),
    ColumnType.TEXT_BYTES: lambda value: "\\x" + CONVERTERS[ColumnType.TEXT_BYTES](value).hex(),
    ColumnType.JSON: lambda value: _without_nul(CONVERTERS[ColumnType.JSON](value)),
}


class PostgresTarget(SqlTarget):
    """See `SqlTarget` and `open_postgresql`."""

    types, converters, parameter, is_typed = _TYPES, _CONVERTERS, "$1", True

    def __init__(self, connection: psycopg.Connection[Any], place: str, schema: str) -> None:
        # A raw cursor leaves a `%` in a name alone.
        self._cursor, self.place = psycopg.RawCursor(connection), place
        self._schema = schema
        self._settings = "".join(
            f"SET LOCAL {each};" for each in (*_SETTINGS, f"search_path = {quoted_name(schema)}")
        )
        self._new_indexes: dict[tuple[str, str], IndexColumns] = {}
        self._reads_edits = False

    def name(self, name: str) -> str:
        return quoted_name(self._unquoted(name))

    def _unquoted(self, name: str) -> str:
        if len(name.encode()) > _NAME_BYTES_MAX:
            raise Rejected(f"The name {name} is over PostgreSQL's limit of {_NAME_BYTES_MAX} bytes. Shorten it.")
        # PostgreSQL folds only ASCII letters.
        folded = name.encode().lower().decode()
        return folded + "_" * (folded in _SYSTEM_COLUMNS)

    def execute(self, statement: str, *parameters: object) -> list[Any]:
        with _translated(self.place):
            if self._cursor.connection.info.transaction_status is TransactionStatus.IDLE:
                with self._cursor.connection.transaction():
                    self._cursor.execute(self._settings)
                    return self.execute(statement, *parameters)
            self._cursor.execute(statement, parameters)
            return self._cursor.fetchall() if self._cursor.description else []

    def begin(self) -> None:
        self._new_indexes.clear()
        with _translated(self.place):
            self._cursor.execute(
                f"BEGIN ISOLATION LEVEL READ COMMITTED; {self._settings} SET CONSTRAINTS ALL DEFERRED"
            )
        self._lock("pg_advisory_xact_lock")

    def lock_session(self) -> None:
        """Name the connection, and exclude other mirrors until it closes."""
        if self.execute("SHOW application_name") == [("",)]:
            self.execute("SET application_name = 'ropewalk mirror'")
        self.execute("".join(f"SET {each};" for each in _KEEPALIVES))
        self._lock("pg_advisory_lock")

    def _lock(self, function: str) -> None:
        try:
            self.execute(f"SELECT {function}(hashtext($1), hashtext($2))", MARK, self._schema)
        except NotAccepted as error:
            if isinstance(error.__cause__, errors.LockNotAvailable):
                raise OtherMirror(self.place) from None
            raise

    def commit(self) -> None:
        # A table can't be indexed while checks of deferred foreign keys are pending, and those need all changes.
        for (table, index), columns in self._new_indexes.items():
            self.execute("SET CONSTRAINTS ALL IMMEDIATE")
            try:
                super()._create_index(table, index, columns)
            except RowRefused as error:
                if isinstance(error.__cause__, errors.ProgramLimitExceeded):
                    raise Misfit(table, f"index {index}") from error
                raise
        super().commit()

    def is_own(self, table: str) -> bool | None:
        rows = self.execute(
            "SELECT EXISTS (SELECT FROM pg_constraint WHERE conrelid = found AND conname = $2) "
            "FROM to_regclass($1) AS found WHERE found IS NOT NULL",
            self.name(table),
            MARK,
        )
        return bool(rows[0][0]) if rows else None

    def upsert(self, table: str, layout: SqlLayout, rows: SqlRows) -> None:
        selection = self._selection(layout, layout.columns)
        if self._trigger_columns(table, layout) is None:
            self.execute(self._upsert_statement(table, layout, selection), _parameter(rows))
        else:
            self.merge(table, layout, f"({selection})", _parameter(rows))

    def delete(self, table: str, layout: SqlLayout, keys: SqlRows) -> None:
        listed = self._selection(layout, layout.key)
        statement = f"DELETE FROM {self.name(table)} WHERE ({self.names(layout.key)}) IN ({listed})"
        self.execute(statement, _parameter(keys))

    def can_change(self, table: str, column: str | None) -> bool:
        if column is None:
            return not self.execute(
                "SELECT 1 FROM pg_constraint JOIN pg_depend ON refobjid IN (oid, conindid) "
                "WHERE conrelid = to_regclass($1) AND contype = 'p' AND deptype = 'n'",
                self.name(table),
            )
        used = self.execute(
            "SELECT attname FROM pg_attribute JOIN pg_depend ON (refobjid, refobjsubid) = (attrelid, attnum) "
            "WHERE attrelid = to_regclass($1) AND deptype = 'n'",
            self.name(table),
        )
        return self.name(column) not in {quoted_name(each) for [each] in used}

    def analyze(self, table: str) -> None:
        self.execute(f"ANALYZE {self.name(table)}")

    def guard(
        self, app: str, layouts: Mapping[str, SqlLayout], read_only: Collection[str], moved: Collection[str] = ()
    ) -> bool:
        self.execute("SAVEPOINT guard")
        try:
            was_missing = self._install_guard(app, layouts, read_only, moved)
            # This fails without the privileges for `take_edits`.
            self.execute(f"DELETE FROM {EDITS} WHERE transaction_id IS NULL; RELEASE guard")
        except Rejected as error:
            if not isinstance(error.__cause__, errors.InsufficientPrivilege | errors.UndefinedObject):
                raise
            self.execute("ROLLBACK TO guard; RELEASE guard")
            self._reads_edits = False
            raise Unguarded(
                f"The mirror can't guard its tables against other programs' writes. {error} Use the role that owns "
                "them, or give other roles only SELECT."
            ) from error
        self._reads_edits = True
        return was_missing

    def _install_guard(
        self, app: str, layouts: Mapping[str, SqlLayout], read_only: Collection[str], moved: Collection[str]
    ) -> bool:
        if is_new := not self.has_table(EDITS):
            self.create(EDITS, EDITS_LAYOUT)
        query = f"SELECT to_regclass($1)::oid, count(*) FROM pg_trigger WHERE {_ENABLED} AND {_IS_GUARD}"
        tables = {name: self.execute(query, self.name(name))[0] for name in layouts}
        columns = {self._unquoted(name): sorted(map(self._unquoted, at.columns)) for name, at in layouts.items()}
        body = guard_body(app, columns, [oid for name, (oid, _) in tables.items() if name in read_only])
        check_body = assert_complete_body([*map(self._unquoted, moved)])
        installed = self.execute(
            f"SELECT prosrc FROM pg_proc WHERE oid = to_regproc('{GUARD}') OR oid = to_regproc('{ASSERT_COMPLETE}') "
            # The schema may have been renamed.
            "AND format('search_path=%I, pg_temp', current_schema()) = ANY (proconfig)"
        )
        if {source for [source] in installed} != {body, check_body}:
            self.execute(functions_sql(self._schema, body, check_body))
        unguarded = [name for name, (_, triggers) in tables.items() if triggers < len(GUARD_TRIGGERS)]
        for name in unguarded:
            self.execute(triggers_sql(self.name(name)))
        return is_new or bool(unguarded)

    def take_edits(self) -> bool:
        return self._reads_edits and bool(self.execute(f"DELETE FROM {EDITS} RETURNING 1"))

    def _selection(self, layout: SqlLayout, columns: Iterable[str]) -> str:
        values = (
            f"(cells ->> {at})::{_TYPES[layout.columns[column]]} AS {self.name(column)}"
            for at, column in enumerate(columns)
        )
        return f"SELECT {', '.join(values)} FROM jsonb_array_elements($1::jsonb) AS batch(cells)"

    def add_columns(self, table: str, layout: SqlLayout, cells: Mapping[str, Any]) -> None:
        self.execute("SET CONSTRAINTS ALL IMMEDIATE")
        for column, cell in cells.items():
            [[literal]] = self.execute("SELECT quote_nullable($1::jsonb -> 0 ->> 0)", _parameter([[cell]]))
            change, name, kind = f"ALTER TABLE {self.name(table)}", self.name(column), _TYPES[layout.columns[column]]
            self.execute(f"{change} ADD {name} {kind} DEFAULT {literal}::{kind}")
            # The existing rows keep it.
            self.execute(f"{change} ALTER {name} DROP DEFAULT")
        self._publish_defaults(self.name(table), [column for column, cell in cells.items() if cell is not None])
        self.execute("SET CONSTRAINTS ALL DEFERRED")

    def _publish_defaults(self, table: str, columns: Sequence[str]) -> None:
        """Write new columns to all rows if the server allows logical replication, which misses a column's default.

        A missing slot proves nothing, because a standby may have one.
        """
        [[wal_level]] = self.execute("SELECT current_setting('wal_level')")
        if not columns or wal_level != "logical":
            return
        assignments = ", ".join(f"{name} = {name}" for name in map(self.name, columns))
        with self._without_triggers(table):
            self.execute(f"UPDATE {table} SET {assignments}")

    def _alter(self, table: str, staging: str, old: SqlLayout, new: SqlLayout, key: Sequence[str]) -> None:
        name = self.name(table)
        self.execute("SET CONSTRAINTS ALL IMMEDIATE")
        changes, added = [], [column for column in new.columns if column not in old.columns]
        if old.key != new.key:
            query = "SELECT conname FROM pg_constraint WHERE conrelid = to_regclass($1) AND contype = 'p'"
            changes += [f"DROP CONSTRAINT {quoted_name(each)}" for [each] in self.execute(query, name)]
            changes += [f"ALTER {self.name(column)} DROP NOT NULL" for column in old.key]
        changes += [f"DROP {self.name(column)}" for column in old.columns if column not in new.columns]
        changes += [f"ADD {self.name(column)} {_TYPES[new.columns[column]]}" for column in added]
        for change in changes:
            self.execute(f"ALTER TABLE {name} {change}")
        for column, kind in new.columns.items():
            if _TYPES[kind] != _TYPES[old.columns.get(column, kind)]:
                self._retype(name, self.name(column), _TYPES[kind])
        if added:
            with self._without_triggers(name):
                self.execute(
                    f"UPDATE {name} AS kept SET {self._assigned(added)} FROM {self.name(staging)} AS fresh "
                    f"WHERE {self._same(key)} AND {self._changed(new, added, 'fresh')}"
                )
        if old.key != new.key:
            self.delete_missing(table, staging, new.key)
            self.execute(f"ALTER TABLE {name} ADD PRIMARY KEY ({self.names(new.key)})")
        self.execute("SET CONSTRAINTS ALL DEFERRED")

    def _retype(self, table: str, column: str, kind: str) -> None:
        """Change a column's type. If its values can't be cast, they are NULL until the rows are merged."""
        change = f"ALTER TABLE {table} ALTER {column} TYPE {kind} USING"
        try:
            self.execute(f"SAVEPOINT retype; {change} {column}::text::{kind}; RELEASE retype")
        except Rejected as error:
            if not isinstance(error.__cause__, psycopg.DataError):
                raise
            self.execute(f"ROLLBACK TO retype; RELEASE retype; {change} NULL")

    @contextmanager
    def _without_triggers(self, table: str) -> Iterator[None]:
        """Disable users' triggers. No other transaction sees that, and a rollback undoes it."""
        triggers = self.execute(f"SELECT tgname, tgenabled = 'A' FROM pg_trigger WHERE {_TRIGGERS}", table)
        for trigger, _ in triggers:
            self.execute(f"ALTER TABLE {table} DISABLE TRIGGER {quoted_name(trigger)}")
        yield
        for trigger, always in triggers:
            self.execute(f"ALTER TABLE {table} ENABLE {'ALWAYS' * always} TRIGGER {quoted_name(trigger)}")

    def _trigger_columns(self, table: str, layout: SqlLayout) -> list[str] | None:
        rows = self.execute(
            "SELECT coalesce(attname, '') FROM pg_trigger LEFT JOIN pg_attribute "
            f"ON attrelid = tgrelid AND attnum = ANY (tgattr) WHERE {_TRIGGERS}",
            self.name(table),
        )
        named = {quoted_name(column) for [column] in rows}
        return [column for column in layout.columns if self.name(column) in named] if rows else None

    def _has_users_data(self, table: str, layout: SqlLayout) -> bool:
        [[columns, is_referenced]] = self.execute(
            "SELECT count(*), EXISTS (SELECT FROM pg_constraint WHERE confrelid = to_regclass($1)) "
            "FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped",
            self.name(table),
        )
        return bool(is_referenced or columns > len(layout.columns))

    def _differs(self, left: str, right: str, kind: ColumnType) -> str:
        # As numbers, 1.5 and 1.50 are equal.
        cast = "::text" * (_TYPES[kind] in ("numeric", "jsonb"))
        return f"{left}{cast} IS DISTINCT FROM {right}{cast}"

    def _parents(self, tables: Collection[str]) -> dict[str, set[str]]:
        names = {self.name(table): table for table in tables}
        rows = self.execute(
            "SELECT child, parent FROM unnest($1::text[]) AS child, unnest($1::text[]) AS parent, pg_constraint "
            "WHERE conrelid = to_regclass(child) AND confrelid = to_regclass(parent)",
            list(names),
        )
        return {table: {names[parent] for child, parent in rows if child == name} for name, table in names.items()}

    def _create_index(self, table: str, index: str, columns: IndexColumns) -> None:
        self._new_indexes[table, index] = columns

    def _drop_index(self, table: str, index: str) -> None:
        self._new_indexes.pop((table, index), None)
        super()._drop_index(table, index)


def connection_options(url: str) -> dict[str, Any]:
    """Return the options for libpq in a URL. Raises Rejected if it is invalid."""
    place = without_password(url)
    try:
        options: dict[str, Any] = {**_DEFAULTS, **conninfo_to_dict(url), "client_encoding": "utf8"}
        if "@" in options.get("host", "") or not re.fullmatch(r"[0-9,]*", options.get("port", "")):
            raise ValueError("a part of the password was read as the server")
    except psycopg.Error, ValueError:
        # libpq's messages would quote the password.
        advice = " ".join(_option_problems(place)) or "Check its options, and percent-encode its password."
        raise Rejected(f"{place} is invalid. {advice}") from None
    return options


def _option_problems(place: str) -> Iterator[str]:
    for option in place.partition("?")[2].split("&"):
        try:
            conninfo_to_dict(f"postgresql://?{option}")
        except psycopg.Error, ValueError:
            remedy = "Use `sslmode=` instead." if option.startswith("ssl=") else "Correct or remove it."
            yield f"libpq doesn't accept its option `{option}`. {remedy}"


@contextmanager
def open_postgresql(url: str) -> Iterator[PostgresTarget]:
    """Connect to the primary. Without a pooler, hold the advisory lock of the current schema."""
    place, options = without_password(url), connection_options(url)
    # PgBouncer refuses or ignores this option, so each transaction sets it.
    if search_path := _SEARCH_PATH.fullmatch(options.get("options", "")):
        del options["options"]
    with _translated(place):
        # A prepared statement would stay in a pooled connection, and keep its plan for a new, empty table.
        connection = psycopg.connect(autocommit=True, prepare_threshold=None, **options)
    with closing(connection):
        with _translated(place), connection.transaction():
            if search_path:
                connection.execute("SELECT set_config('search_path', %s, true)", [search_path[1]])
            [[schema, process]] = connection.execute("SELECT current_schema(), pg_backend_pid()")
        if schema is None:
            raise Rejected(f"{place} has no usable schema on its search_path. Create one with CREATE SCHEMA.")
        target = PostgresTarget(connection, place, schema)
        # A pooler announces a process id of its own, since cancellations must go through it.
        if process == connection.info.backend_pid:
            target.lock_session()
        yield target


def _parameter(rows: SqlRows) -> str:
    return _without_nul(msgspec.json.encode(rows).decode())


@contextmanager
def _translated(place: str) -> Iterator[None]:
    try:
        yield
    except psycopg.Error as error:
        reason = sentence(" ".join((error.diag.message_primary or str(error)).split()))
        if isinstance(error, errors.DependentObjectsStillExist | errors.FeatureNotSupported):
            reason += f" {sentence(error.diag.message_detail)} Drop that object, and start the mirror again."
        if isinstance(error, psycopg.IntegrityError):
            reason += " Change that constraint or the rows, and start the mirror again."
        if isinstance(
            error, psycopg.IntegrityError | psycopg.DataError | errors.RaiseException | errors.ProgramLimitExceeded
        ):
            raise RowRefused(f"Can't write to {place}: {reason}") from error
        is_transient = isinstance(error, psycopg.OperationalError | errors.ReadOnlySqlTransaction)
        raise (NotAccepted if is_transient else Rejected)(f"Can't write to {place}: {reason}") from error
