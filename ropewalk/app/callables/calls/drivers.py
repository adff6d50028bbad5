"""One interface to the connections of Django, SQLAlchemy, psycopg and asyncpg.

All methods are async, so that their callers are written once. Those of a blocking library never suspend, and
`Driver.run` completes them without an event loop. A library is imported only after one of its objects was passed.

Checked by: tests/app/data_tools/link/test_enqueue_in.py, tests/app/node/once_in/test_drivers.py
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from importlib import import_module
from typing import Any, ClassVar, Final, TypeVar, cast

from ropewalk.app.callables.calls import commit_callbacks
from ropewalk.app.errors import AppUsageError

T = TypeVar("T")

UNDEFINED: Final = ("42P01", "3F000")
"""The SQLSTATEs for a missing table and a missing schema."""

_NO_TRANSACTION: Final = "25P01"

FirstRow = Sequence[Any] | None
EndSavepoint = Callable[[BaseException | None], Awaitable[None]]
"""Releases a savepoint. Given an exception, it first rolls back to it."""


class Driver(ABC):
    """A caller's connection or session."""

    is_async: ClassVar[bool] = False
    on_commit: ClassVar[staticmethod[[Any, Callable[[], None]], Coroutine[Any, Any, None] | None]]

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    def run(self, work: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T] | T:
        """Return the coroutine itself for an async library, and else its result."""
        if self.is_async:
            return work
        try:
            work.send(None)
        except StopIteration as stop:
            return cast(T, stop.value)
        raise AssertionError("a blocking driver never suspends")

    async def vendor(self) -> str:
        """Return the kind of database."""
        return "postgresql"

    @abstractmethod
    async def execute(self, statement: str, *values: object) -> FirstRow:
        """Run a statement that has `{}` for each value."""

    async def savepoint(self) -> EndSavepoint | None:
        """Set a savepoint, or return None outside a transaction."""
        try:
            return await self._savepoint()
        except Exception as error:
            # Only the server knows: some libraries begin a transaction with its first statement.
            if sqlstate_of(error) == _NO_TRANSACTION:
                return None
            raise

    async def _savepoint(self) -> EndSavepoint | None:
        async def end(error: BaseException | None) -> None:
            if error is not None:
                await self.execute("ROLLBACK TO SAVEPOINT ropewalk")
            await self.execute("RELEASE SAVEPOINT ropewalk")

        await self.execute("SAVEPOINT ropewalk")
        return end


def driver_for(given: Any, method: str) -> Driver:
    """Return the driver for the first argument of `method`. Raises AppUsageError if it is no connection."""
    if (driver := find_driver(given)) is None:
        raise AppUsageError(
            f"The first argument of `{method}` has the type {type(given).__name__}. Pass the connection, session or "
            "cursor of your transaction, from Django, SQLAlchemy, psycopg or asyncpg."
        )
    return driver


def find_driver(given: Any) -> Driver | None:
    """Return the driver for a connection, session or cursor, and None for any other value."""
    for each in type(given).__mro__:
        match each.__module__.partition(".")[0], each.__name__:
            case "django", "BaseDatabaseWrapper" | "ConnectionProxy":
                return _Django(given)
            case "django", "CursorWrapper":
                return _Django(given.db)
            case "sqlalchemy", "Session" | "Connection":
                return _SqlAlchemy(given)
            case "sqlalchemy", "AsyncSession" | "AsyncConnection":
                return _AsyncSqlAlchemy(given)
            case "sqlalchemy", "scoped_session" | "async_scoped_session":
                return find_driver(given())
            case "psycopg", "Connection":
                return _Psycopg(given)
            case "psycopg", "AsyncConnection":
                return _AsyncPsycopg(given)
            case "psycopg2", "connection":
                return _Psycopg2(given)
            case "psycopg" | "psycopg2", "Cursor" | "AsyncCursor" | "cursor":
                # The caller's cursor keeps its results.
                return find_driver(given.connection)
            case "asyncpg", "Connection" | "PoolConnectionProxy":
                return _Asyncpg(given)
    return None


def sqlstate_of(error: BaseException) -> str:
    """Return PostgreSQL's code in any library's exception, or an empty text."""
    codes = (getattr(each, name, None) for each in (error, error.__cause__) for name in ("sqlstate", "pgcode"))
    return next(filter(None, codes), "")


class _Django(Driver):
    on_commit = staticmethod(commit_callbacks.on_django_commit)

    async def vendor(self) -> str:
        return str(self.connection.vendor)

    async def execute(self, statement: str, *values: object) -> FirstRow:
        # As for the ORM's own writes: PostgreSQL would silently roll back at the COMMIT.
        with import_module("django.db.transaction").mark_for_rollback_on_error(self.connection.alias):
            return _first_row(self.connection.cursor(), statement, values)

    async def _savepoint(self) -> EndSavepoint | None:
        blocks = self.connection.atomic_blocks
        # Production would lack the transaction of a TestCase.
        if self.connection.get_autocommit() or (blocks and blocks[-1]._from_testcase):
            return None
        atomic = import_module("django.db.transaction").atomic(self.connection.alias)

        async def end(error: BaseException | None) -> None:
            atomic.__exit__(None if error is None else type(error), error, None)

        atomic.__enter__()
        return end


class _SqlAlchemy(Driver):
    on_commit: ClassVar[Any] = staticmethod(commit_callbacks.on_sqlalchemy_commit)

    async def vendor(self) -> str:
        return await self._call(lambda given: str(_flushed(given).dialect.name))

    async def execute(self, statement: str, *values: object) -> FirstRow:
        named = {f"value{at}": each for at, each in enumerate(values)}
        text = import_module("sqlalchemy").text(statement.format(*(f":{name}" for name in named)))
        result = await self._call(lambda given: _flushed(given).execute(text, named))
        return result.first() if result.returns_rows else None

    async def _savepoint(self) -> EndSavepoint:
        nested = await self._call(lambda given: given.begin_nested())
        # A session would send the SAVEPOINT only with its next statement.
        await self._call(_flushed)
        return lambda error: self._call(lambda _: nested.commit() if error is None else nested.rollback())

    async def _call(self, function: Callable[[Any], T]) -> T:
        return cast(T, await self.connection.run_sync(function)) if self.is_async else function(self.connection)


class _AsyncSqlAlchemy(_SqlAlchemy):
    is_async = True
    on_commit = staticmethod(commit_callbacks.on_async_sqlalchemy_commit)


class _Psycopg(Driver):
    on_commit = staticmethod(commit_callbacks.on_psycopg_commit)

    async def execute(self, statement: str, *values: object) -> FirstRow:
        # The connection's own cursors may have other placeholders and rows.
        psycopg = import_module("psycopg")
        return _first_row(psycopg.Cursor(self.connection, row_factory=psycopg.rows.tuple_row), statement, values)


class _AsyncPsycopg(Driver):
    is_async = True
    on_commit = staticmethod(commit_callbacks.on_async_psycopg_commit)

    async def execute(self, statement: str, *values: object) -> FirstRow:
        psycopg = import_module("psycopg")
        async with psycopg.AsyncCursor(self.connection, row_factory=psycopg.rows.tuple_row) as cursor:
            await cursor.execute(statement.replace("{}", "%s"), values)
            return await cursor.fetchone() if _returns_rows(statement) else None


class _Psycopg2(Driver):
    on_commit = staticmethod(commit_callbacks.on_psycopg2_commit)

    async def execute(self, statement: str, *values: object) -> FirstRow:
        cursor = self.connection.cursor(cursor_factory=import_module("psycopg2.extensions").cursor)
        return _first_row(cursor, statement, values)


class _Asyncpg(Driver):
    is_async = True
    on_commit = staticmethod(commit_callbacks.on_asyncpg_commit)

    async def execute(self, statement: str, *values: object) -> FirstRow:
        numbered = statement.format(*(f"${at + 1}" for at in range(len(values))))
        return cast(FirstRow, await self.connection.fetchrow(numbered, *values))


def _first_row(cursor: Any, statement: str, values: Sequence[object]) -> FirstRow:
    with cursor:
        cursor.execute(statement.replace("{}", "%s"), values)
        return cursor.fetchone() if _returns_rows(statement) else None


def _returns_rows(statement: str) -> bool:
    # In psycopg's pipeline mode, a cursor has no description before the fetch.
    return statement.startswith("SELECT") or " RETURNING " in statement


def _flushed(given: Any) -> Any:
    """Return SQLAlchemy's connection. The rows that a session has added must precede our statement."""
    if not hasattr(given, "flush"):
        return given
    given.flush()
    return given.connection()
