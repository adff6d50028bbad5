"""A database that holds a mirror, and the statements that SQLite and PostgreSQL share.

Each table that a mirror makes has a constraint named `MARK`. A table without it is never changed.

Promise:    users' triggers, foreign keys and added columns see a row inserted, updated or deleted only if the app's
            row was. A new column gets its values without triggers, as in ALTER TABLE.
Checked by: tests/app/data_tools/sql/test_mirror.py, tests/app/data_tools/sql/test_guest.py
"""

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from graphlib import CycleError, TopologicalSorter
from typing import Any, ClassVar, Final

from ropewalk.app.data_tools.exports.export import quoted_name
from ropewalk.app.data_tools.sql.layout import KEY, ColumnType, IndexColumns, SqlLayout
from ropewalk.app.data_tools.sql.values import Converters
from ropewalk.core.codec import checksum
from ropewalk.errors import NotAccepted, Rejected, RopewalkError

MARK: Final = "made_by_ropewalk_mirror"

LOCK_WAIT_S: Final = 5
"""How long to wait for another program's lock. The lock of a mirror that was killed goes within this time."""

SqlRows = Sequence[Sequence[Any]]


class OtherMirror(NotAccepted):
    """Another mirror is writing to the same database."""

    def __init__(self, place: str) -> None:
        super().__init__(f"Another mirror is writing to {place}. Stop that one first.")


class RowRefused(Rejected):
    """The database has refused a change, usually because of a user's constraint, index or trigger."""


class Unguarded(Rejected):
    """The mirror's role may not guard its tables. The transaction can continue."""


class SqlTarget(ABC):
    """An open database. `place` names it in messages.

    Methods raise NotAccepted for an error that may pass, such as a full disk, and else Rejected.
    """

    place: str
    types: ClassVar[Mapping[ColumnType, str]]
    converters: ClassVar[Converters]
    parameter: ClassVar[str]
    """The placeholder of a statement's only parameter."""
    is_typed: ClassVar[bool]
    """True if a column holds only values of its type."""

    @abstractmethod
    def execute(self, statement: str, *parameters: object) -> list[Any]:
        """Run a statement, and return its rows."""

    @abstractmethod
    def begin(self) -> None:
        """Begin a transaction that writes, and that excludes those of other mirrors."""

    @abstractmethod
    def is_own(self, table: str) -> bool | None:
        """Return whether a mirror made the object of this name, or None if there is none."""

    @abstractmethod
    def upsert(self, table: str, layout: SqlLayout, rows: SqlRows) -> None:
        """Insert or update rows, whose keys all differ."""

    @abstractmethod
    def delete(self, table: str, layout: SqlLayout, keys: SqlRows) -> None:
        """Delete the rows with these keys."""

    @abstractmethod
    def can_change(self, table: str, column: str | None) -> bool:
        """Return True if a column may get a wider type, or for None, if the table may get another primary key."""

    @abstractmethod
    def add_columns(self, table: str, layout: SqlLayout, cells: Mapping[str, Any]) -> None:
        """Give a table the new columns of a layout, each with one value in all rows. No trigger fires."""

    @abstractmethod
    def _alter(self, table: str, staging: str, old: SqlLayout, new: SqlLayout, key: Sequence[str]) -> None:
        """Give a table other columns. New ones get the values of the staged rows that have the same `key`."""

    @abstractmethod
    def _trigger_columns(self, table: str, layout: SqlLayout) -> list[str] | None:
        """Return the columns that triggers name in UPDATE OF, or None if the table has no triggers."""

    @abstractmethod
    def _has_users_data(self, table: str, layout: SqlLayout) -> bool:
        """Return True if a table has added columns, or a foreign key refers to it."""

    @abstractmethod
    def _differs(self, left: str, right: str, kind: ColumnType) -> str:
        """Return the condition that two values differ, either of which may be NULL."""

    @abstractmethod
    def _parents(self, tables: Collection[str]) -> dict[str, set[str]]:
        """Return, for each of these tables, those of them to which it has an enforced foreign key."""

    def commit(self) -> None:
        """Commit the transaction."""
        self.execute("COMMIT")

    def name(self, name: str) -> str:
        """Return the quoted identifier of a table, column or index."""
        return quoted_name(name)

    def names(self, names: Sequence[str] | Mapping[str, object]) -> str:
        """Return a list of quoted identifiers."""
        return ", ".join(map(self.name, names))

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Commit the block's changes together, or none if it raises."""
        with ExitStack() as on_error:
            on_error.callback(self._roll_back)
            self.begin()
            yield
            self.commit()
            on_error.pop_all()

    def _roll_back(self) -> None:
        # The database may have rolled back already, or be gone.
        with suppress(RopewalkError):
            self.execute("ROLLBACK")

    def has_table(self, table: str) -> bool:
        """Return True if the mirror's table exists. Raises Rejected if something else has its name."""
        if (is_own := self.is_own(table)) is False:
            raise Rejected(
                f"{self.place} has a table or view {self.name(table)} that the mirror didn't make. Nothing was "
                "changed. Rename it, or use another database or schema."
            )
        return bool(is_own)

    def create(self, table: str, layout: SqlLayout, added: Sequence[str] = ()) -> None:
        """Create a table, without its indexes. `added` are the definitions of users' columns."""
        parts = [f"{self.name(column)} {self.types[kind]}" for column, kind in layout.columns.items()]
        parts += [*added, f"PRIMARY KEY ({self.names(layout.key)})", f"CONSTRAINT {MARK} CHECK (1 = 1)"]
        self.execute(f"CREATE TABLE {self.name(table)} ({', '.join(parts)})")

    def drop(self, table: str) -> None:
        """Drop a table if it exists and is the mirror's."""
        if self.is_own(table):
            self.execute(f"DROP TABLE {self.name(table)}")

    def write_order(self, tables: Collection[str]) -> list[tuple[str, bool]]:
        """Return each table twice: with True for its deletions, and with False for its other changes.

        Deletions come first, and free the values of users' unique indexes. But those of a table that another refers
        to come last, or they would cascade to rows that are getting another parent.
        """
        parents, order = self._parents(tables), list(tables)
        with suppress(CycleError):
            order = list(TopologicalSorter({each: parents[each] - {each} for each in tables}).static_order())
        referenced = set[str]().union(*parents.values())
        return [
            *((table, True) for table in order if table not in referenced),
            *((table, False) for table in order),
            *((table, True) for table in reversed(order) if table in referenced),
        ]

    def reshape(self, table: str, staging: str, old: SqlLayout, new: SqlLayout) -> None:
        """Give a table the columns of its staging table. It keeps its rows, and what users have added."""
        if len(old.key) == len(new.key) and KEY not in (*old.key, *new.key):
            pairs = zip(old.key, new.key, strict=True)
            renamed = {was: now for was, now in pairs if was not in new.columns and now not in old.columns}
            for was, now in renamed.items():
                if self.name(was) != self.name(now):
                    self._rename_column(table, was, now)
            columns = {renamed.get(column, column): kind for column, kind in old.columns.items()}
            old = SqlLayout(columns, [renamed.get(column, column) for column in old.key], [], {})
        if (old.columns, old.key) == (new.columns, new.key):
            return
        key = next((each for each in (new.key, old.key) if {*each} <= old.columns.keys() & new.columns), [])
        if not key:
            if self._has_users_data(table, old) or self._trigger_columns(table, old) is not None:
                raise Rejected(
                    f"The key of {table} in {self.place} changes from {', '.join(old.key)} to {', '.join(new.key)}, "
                    "so its rows can't be matched. Nothing was changed. Check --private, or remove your triggers, "
                    "columns and foreign keys from that table."
                )
            self.execute(f"DELETE FROM {self.name(table)}")
        self._alter(table, staging, old, new, key)

    def _rename_column(self, table: str, old: str, new: str) -> None:
        self.execute(f"ALTER TABLE {self.name(table)} RENAME COLUMN {self.name(old)} TO {self.name(new)}")

    def rename(self, table: str, name: str) -> None:
        """Rename a table."""
        self.execute(f"ALTER TABLE {self.name(table)} RENAME TO {self.name(name)}")

    def analyze(self, table: str) -> None:  # noqa: B027
        """Update the planner's statistics of a table, if the database depends on them."""

    def erase_remnants(self, table: str, layout: SqlLayout) -> None:  # noqa: B027
        """Remove what is left of a table's deleted rows, if the mirror can reach the database's files."""

    def guard(
        self, app: str, layouts: Mapping[str, SqlLayout], read_only: Collection[str], moved: Collection[str] = ()
    ) -> bool:
        """Refuse other programs' writes to the `read_only` tables, and record the rest, if the database can.

        The `moved` tables came from PostgreSQL. Return True if a table has lacked its guard. Raises Unguarded.
        """
        del app, layouts, read_only, moved
        return False

    def take_edits(self) -> bool:
        """Delete the guard's records of other programs' writes, and return True if there were any."""
        return False

    def delete_missing(self, table: str, staging: str, key: Sequence[str]) -> None:
        """Delete the rows that a staging table doesn't have."""
        staged = f"SELECT 1 FROM {self.name(staging)} AS fresh WHERE {self._same(key)}"
        missing = f"FROM {self.name(table)} AS kept WHERE NOT EXISTS ({staged})"
        # A statement's trigger would fire for no rows too.
        if self.execute(f"SELECT count(*) {missing}")[0][0]:
            self.execute(f"DELETE {missing}")

    def merge(self, table: str, layout: SqlLayout, source: str, *parameters: object) -> None:
        """Update the rows that differ from those of a quoted table or a subquery, and insert the new ones.

        An upsert would fire BEFORE INSERT triggers for all rows, and UPDATE OF triggers for all columns.
        """
        name, same, others = self.name(table), self._same(layout.key), layout.other_columns
        watched = [column for column in self._trigger_columns(table, layout) or () if column in others]
        is_new, is_changed = f"kept.{self.name(layout.key[0])} IS NULL", self._changed(layout, others, "fresh")
        tests = [self._changed(layout, [column], "fresh") for column in watched]
        joined = f"FROM {source} AS fresh LEFT JOIN {name} AS kept ON {same}"
        query = f"SELECT DISTINCT {', '.join([is_new, *tests])} {joined} WHERE {is_new} OR {is_changed}"
        kinds, statements = self.execute(query, *parameters), []
        for changes in (kind[1:] for kind in kinds if not kind[0]):
            unchanged = {column for column, differs in zip(watched, changes, strict=True) if not differs}
            conditions = ["NOT " * (not differs) + test for test, differs in zip(tests, changes, strict=True)]
            statements.append(
                f"UPDATE {name} AS kept SET {self._assigned([each for each in others if each not in unchanged])} "
                f"FROM {source} AS fresh WHERE {' AND '.join([same, is_changed, *conditions])}"
            )
        if any(kind[0] for kind in kinds):
            values = ", ".join(f"fresh.{self.name(column)}" for column in layout.columns)
            insert = f"INSERT INTO {name} ({self.names(layout.columns)}) SELECT {values} {joined} WHERE {is_new}"
            # Sorting ends the join before the first insert. It might rescan a table that was empty for each row.
            insert += (
                f" ORDER BY {is_new} OR {is_changed}, {', '.join(f'fresh.{self.name(at)}' for at in layout.key)}"
            )
            # An updated row may refer to a new one.
            statements.insert(0 if self._parents([table])[table] else len(statements), insert)
        for statement in statements:
            self.execute(statement, *parameters)

    def reindex(self, table: str, old: Mapping[str, IndexColumns], new: Mapping[str, IndexColumns]) -> None:
        """Drop and create indexes. None is unique, since one command may swap the values of two rows."""
        for index in old:
            if old[index] != new.get(index):
                self._drop_index(table, index)
        for index, columns in new.items():
            if columns != old.get(index):
                self._create_index(table, index, columns)

    def _drop_index(self, table: str, index: str) -> None:
        self.execute(f"DROP INDEX IF EXISTS {self._index_name(table, index)}")

    def _create_index(self, table: str, index: str, columns: IndexColumns) -> None:
        listed = ", ".join(self.name(column) + " DESC" * is_descending for column, is_descending in columns)
        self.execute(f"CREATE INDEX {self._index_name(table, index)} ON {self.name(table)} ({listed})")

    def _index_name(self, table: str, index: str) -> str:
        name = f"{table}.{index}".encode()
        return self.name(f"{name[:50].decode(errors='ignore').replace('.', '_')}_{checksum(name).hex()[:8]}")

    def _upsert_statement(self, table: str, layout: SqlLayout, rows: str) -> str:
        others = layout.other_columns
        update = f"UPDATE SET {self._assigned(others, 'excluded')} WHERE {self._changed(layout, others, 'excluded')}"
        return (
            f"INSERT INTO {self.name(table)} AS kept ({self.names(layout.columns)}) {rows} "
            f"ON CONFLICT ({self.names(layout.key)}) DO {update if others else 'NOTHING'}"
        )

    def _same(self, key: Sequence[str]) -> str:
        return " AND ".join(f"kept.{each} = fresh.{each}" for each in map(self.name, key)) or "1 = 0"

    def _assigned(self, columns: Sequence[str], source: str = "fresh") -> str:
        return ", ".join(f"{each} = {source}.{each}" for each in map(self.name, columns))

    def _changed(self, layout: SqlLayout, columns: Sequence[str], source: str) -> str:
        kinds = {self.name(column): layout.columns[column] for column in columns}
        tests = [self._differs(f"kept.{name}", f"{source}.{name}", kind) for name, kind in kinds.items()]
        return f"({' OR '.join(tests) or '1 = 0'})"
