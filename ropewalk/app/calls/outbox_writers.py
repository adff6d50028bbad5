"""The INSERT behind `enqueue_in`, for the connections of Django, SQLAlchemy, psycopg and asyncpg.

A library is imported only after one of its objects has been passed.

Checked by: tests/app/link/test_enqueue_in.py
"""

import inspect
import re
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Final

from ropewalk.app.calls import commit_callbacks
from ropewalk.app.errors import AppUsageError
from ropewalk.core.codec import checksum

_UNDEFINED: Final = ("42P01", "3F000")
"""The SQLSTATEs for a missing table and a missing schema."""

Pending = Coroutine[Any, Any, None] | None


def link_schema(app: str) -> str:
    """Return the PostgreSQL schema of an app's outbox. The name needs no quotes, and has at most 63 bytes."""
    plain = re.sub(r"[^a-z0-9_]", "_", app.lower())[:40]
    return f"ropewalk_link_{plain}" + ("" if plain == app else f"_{checksum(app.encode()).hex()[:8]}")


def insert_call(connection: Any, app: str, call: str) -> Pending:
    """Add a call's JSON to the outbox in the connection's transaction. An async connection gives a coroutine."""
    write, connection = _writer_for(connection)
    statement = f"INSERT INTO {link_schema(app)}.outbox (data) VALUES ({{}})"

    async def write_async() -> None:
        with _explained(app):
            await write(connection, statement, call)

    if inspect.iscoroutinefunction(write):
        return write_async()
    with _explained(app):
        write(connection, statement, call)
    return None


def run_in_test(connection: Any, run: Callable[[], None]) -> Pending:
    """Stand in for `insert_call` in `app.test()`: call `run` if the connection's transaction commits."""
    write, connection = _writer_for(connection)
    on_commit: dict[object, Callable[[Any, Callable[[], None]], Pending]] = {
        _django: commit_callbacks.on_django_commit,
        _sqlalchemy: commit_callbacks.on_sqlalchemy_commit,
        _sqlalchemy_async: commit_callbacks.on_async_sqlalchemy_commit,
        _psycopg: commit_callbacks.on_psycopg_commit,
        _psycopg_async: commit_callbacks.on_async_psycopg_commit,
        _dbapi: commit_callbacks.on_psycopg2_commit,
        _asyncpg: commit_callbacks.on_asyncpg_commit,
    }
    return on_commit[write](connection, run)


def _writer_for(given: Any) -> tuple[Callable[[Any, str, str], Any], Any]:
    for each in type(given).__mro__:
        match each.__module__.partition(".")[0], each.__name__:
            case "django", "BaseDatabaseWrapper" | "ConnectionProxy":
                return _django, given
            case "django", "CursorWrapper":
                return _django, given.db
            case "sqlalchemy", "Session" | "Connection":
                return _sqlalchemy, given
            case "sqlalchemy", "AsyncSession" | "AsyncConnection":
                return _sqlalchemy_async, given
            case "sqlalchemy", "scoped_session" | "async_scoped_session":
                return _writer_for(given())
            case "psycopg", "Connection":
                return _psycopg, given
            case "psycopg", "AsyncConnection":
                return _psycopg_async, given
            case "psycopg2", "connection":
                return _dbapi, given
            case "psycopg" | "psycopg2", "Cursor" | "AsyncCursor" | "cursor":
                # The caller's cursor keeps its results.
                return _writer_for(given.connection)
            case "asyncpg", "Connection" | "PoolConnectionProxy":
                return _asyncpg, given
    raise AppUsageError(
        f"The first argument of `enqueue_in` has the type {type(given).__name__}. Pass the connection, session or "
        "cursor of your transaction, from Django, SQLAlchemy, psycopg or asyncpg."
    )


def _dbapi(connection: Any, statement: str, call: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute(statement.format("%s"), [call])


def _django(connection: Any, statement: str, call: str) -> None:
    _check_vendor(connection.vendor)
    # As for the ORM's own writes: PostgreSQL would silently roll back at the COMMIT.
    with import_module("django.db.transaction").mark_for_rollback_on_error(connection.alias):
        _dbapi(connection, statement, call)


def _sqlalchemy(connection: Any, statement: str, call: str) -> None:
    if hasattr(connection, "flush"):
        # The rows that a session has added must precede the call.
        connection.flush()
        connection = connection.connection()
    _check_vendor(connection.dialect.name)
    connection.execute(import_module("sqlalchemy").text(statement.format(":call")), {"call": call})


async def _sqlalchemy_async(connection: Any, statement: str, call: str) -> None:
    await connection.run_sync(_sqlalchemy, statement, call)


def _psycopg(connection: Any, statement: str, call: str) -> None:
    # The connection's own cursor class may have other placeholders.
    with import_module("psycopg").Cursor(connection) as cursor:
        cursor.execute(statement.format("%s"), [call])


async def _psycopg_async(connection: Any, statement: str, call: str) -> None:
    async with import_module("psycopg").AsyncCursor(connection) as cursor:
        await cursor.execute(statement.format("%s"), [call])


async def _asyncpg(connection: Any, statement: str, call: str) -> None:
    await connection.execute(statement.format("$1"), call)


def _check_vendor(vendor: str) -> None:
    if vendor != "postgresql":
        raise AppUsageError(f"`enqueue_in` needs PostgreSQL, but this is a connection to {vendor}.")


@contextmanager
def _explained(app: str) -> Iterator[None]:
    """Explain a missing outbox. Other errors keep their types, for the caller's retries."""
    try:
        yield
    except Exception as error:
        codes = [getattr(each, name, None) for each in (error, error.__cause__) for name in ("sqlstate", "pgcode")]
        if any(code in _UNDEFINED for code in codes) and link_schema(app) in str(error):
            mistake = f"This database has no outbox for {app}. Create it with `ropewalk link MODULE:APP URL`."
            raise AppUsageError(mistake) from error
        raise
