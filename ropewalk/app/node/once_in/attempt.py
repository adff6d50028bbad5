"""`once_in` in one attempt of a job or step.

    SAVEPOINT ─► INSERT the row ─┬─ it is new ──► call the function ─► UPDATE its result ─┬─► RELEASE
                                 └─ it exists ──► SELECT its result ──────────────────────┘

The INSERT comes first, so the primary key makes an overlapping attempt wait before it calls the function.

A restore resets the count of a key's runs, so a new run may find the row of a lost one. A second row therefore has a
checksum of the run's arguments. It is no column, since a job may not alter the table. Release 0.10.0 wrote none.

Promise:    a function's writes on the connection commit together with its row, and so at most once.
Not given:  anything about the transaction's other writes, or the function's other effects.
Checked by: tests/app/node/once_in/
"""

import inspect
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final, TypeVar, cast
from uuid import UUID
from weakref import WeakKeyDictionary

from ropewalk.app.callables.calls.drivers import UNDEFINED, Driver, FirstRow, driver_for, find_driver, sqlstate_of
from ropewalk.app.callables.calls.outbox_writers import link_schema
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.transactions.transaction import CURRENT
from ropewalk.app.errors import AppUsageError
from ropewalk.app.node.once_in.identities import is_due_time, row_id, stored_incarnation
from ropewalk.app.node.once_in.results import RecordedFunction
from ropewalk.app.node.once_in.table import SQLITE_TABLE_SQL, TABLE_SQL, grants_sql
from ropewalk.coordination.jobs.messages import FinalFailure
from ropewalk.coordination.workflows.flow import Step, StepIdentity
from ropewalk.core.codec import checksum
from ropewalk.errors import NotAccepted

R = TypeVar("R")

_FORBIDDEN: Final = "42501"
_SECOND_USE: Final = "This job or step has already used `once_in` with this key. Give each use its own `key=`."

_TEST_SALTS: Final = WeakKeyDictionary[object, bytes]()
"""Two tests may have the same clock, keys and database, and yet share no run."""


class StepAttempt(Step, frozen=True, kw_only=True):
    """The value of `this_step()` in an app. `_uses` has this attempt's calls of `once_in`, by key.

    `_input_digest` returns a checksum of its run's first arguments, or no bytes if those are unknown.
    """

    _code: Registry
    _input_digest: Callable[[], bytes]
    _uses: dict[str, list[object]] = {}  # noqa: RUF012 - msgspec copies it

    def __hash__(self) -> int:
        return hash(self.call)

    def __repr__(self) -> str:
        return f"<Step {self.key}>"

    def once_in(
        self, connection: object, function: Callable[..., R], /, *args: Any, key: str | int | UUID = "", **kwargs: Any
    ) -> R:
        """See `Step.once_in`."""
        driver, identity = driver_for(connection, "once_in"), cast(StepIdentity, self._identity)
        if CURRENT.get() is not None:
            raise AppUsageError("A command or query can't use a database. Call `once_in` in the job itself.")
        if not callable(function):
            raise AppUsageError("Pass `once_in` the function, and then its arguments: `once_in(connection, f, 7)`.")
        if not isinstance(key, str | int | UUID):
            raise AppUsageError(f"The `key` of `once_in` has the type {type(key).__name__}. Use str, int or UUID.")
        if identity.incarnation is None:
            raise NotAccepted("This attempt has no incarnation, which `once_in` needs. The next one has.")
        call = partial(function, *args, **kwargs)
        # Only a caller that retries its transaction may repeat a key.
        uses, use = self._uses.setdefault(str(key), []), _comparable(call)
        if uses and uses[0] != use:
            raise AppUsageError(_SECOND_USE)
        uses.append(use)
        if self._on_sharing_identity is not None:
            self._on_sharing_identity()
        # Release 0.12.0 has spelled the same due time without its zone.
        row = _CommitRow(
            driver, self._code, identity, str(key), b"" if is_due_time(identity) else self._input_digest()
        )
        return cast(R, driver.run(_call_once(driver, row, RecordedFunction(call, self._code), uses)))


def _comparable(call: partial[Any]) -> object:
    """Return a call without its connections, which a retried transaction may replace."""
    values = [*enumerate([getattr(call.func, "__self__", None), *call.args]), *call.keywords.items()]
    return getattr(call.func, "__code__", call.func), [each for each in values if not find_driver(each[1])]


async def _call_once(driver: Driver, row: _CommitRow, function: RecordedFunction, uses: list[object]) -> object:
    await row.prepare()
    if (end_savepoint := await driver.savepoint()) is None:
        raise AppUsageError(
            "`once_in` needs a transaction, but this connection is in autocommit mode. Call it inside a block such "
            "as `transaction.atomic()` or `connection.transaction()`."
        )
    try:
        if (transaction := await row.claim()) is not None:
            stored = function.encode(await _result_of(function.call, driver))
            await row.complete(transaction, stored)
        elif len(uses) > 1:
            raise AppUsageError(_SECOND_USE)
        else:
            await row.check_run()
            stored = await row.result()
        # Also in the first attempt, so that all get the same value.
        result = function.decode(stored)
    except BaseException as error:
        # The transaction or the connection may have ended.
        with suppress(Exception):
            await end_savepoint(error)
        raise
    await end_savepoint(None)
    return result


async def _result_of(call: Callable[[], object], driver: Driver) -> object:
    if not inspect.isawaitable(result := call()):
        return result
    if driver.is_async:
        return await result
    if inspect.iscoroutine(result):
        result.close()
    raise AppUsageError("The function of `once_in` is async, but its connection is not. Pass a plain function.")


class _CommitRow:
    """The statements about one row."""

    def __init__(self, driver: Driver, code: Registry, identity: StepIdentity, key: str, input_digest: bytes) -> None:
        any_function = next(iter((code.jobs or code.workflows).values()))
        self._driver, self._identity, self._schema = driver, identity, link_schema(any_function.app_name)
        self._table, self._transaction = f"{self._schema}.commits", "CAST(pg_current_xact_id() AS text)"
        self._test = test = any_function._running_test()
        self._id = row_id(identity, key, _TEST_SALTS.setdefault(test, os.urandom(16)) if test else b"")
        self._run_columns = identity.run, stored_incarnation(identity), bool(identity.step)
        self._input_id, self._input_digest = checksum(self._id, b"input"), input_digest

    async def prepare(self) -> None:
        """Check the kind of database. A test's is seldom linked, so create the table there."""
        vendor = await self._driver.vendor()
        if self._test and vendor == "sqlite":
            self._table, self._transaction = f"{self._schema}_commits", "''"
            await self._driver.execute(SQLITE_TABLE_SQL.format(table=self._table))
            # Python's sqlite3 begins a transaction only before a write. Without one, RELEASE would commit.
            await self._driver.execute(f"DELETE FROM {self._table} WHERE 0")
        elif vendor != "postgresql":
            raise AppUsageError(f"`once_in` needs PostgreSQL, but this is a connection to {vendor}.")
        elif self._test:
            await self._driver.execute(TABLE_SQL.format(schema=self._schema))

    async def claim(self) -> str | None:
        """Insert the row and return the transaction's id, or return None if the row exists."""
        with self._explained():
            row = await self._insert(f"WHERE true ON CONFLICT (id) DO NOTHING RETURNING {self._transaction}")
        return None if row is None else str(row[0])

    async def complete(self, transaction: str, result: bytes) -> None:
        """Store the result in the row that `claim` has inserted.

        At SERIALIZABLE, a plain UPDATE would take a predicate lock on a page of the index or on the whole table, so
        unrelated jobs would fail each other. An upsert finds the row without one.
        """
        upsert = f"WHERE {self._transaction} = {{}} ON CONFLICT (id) DO UPDATE SET result = {{}}"
        with self._explained():
            row = await self._insert(f"{upsert} RETURNING result IS NOT NULL", transaction, result)
        if row is None or not row[0]:
            raise AppUsageError("The function of `once_in` has committed or rolled back. Leave that to its caller.")
        if self._input_digest:
            await self._driver.execute(
                f"INSERT INTO {self._table} (id, run, incarnation, is_workflow, result) "
                "VALUES ({}, {}, {}, {}, {}) ON CONFLICT (id) DO UPDATE SET result = excluded.result",
                *(self._input_id, *self._run_columns, self._input_digest),
            )

    async def check_run(self) -> None:
        """Raise FinalFailure if a run with other arguments has written the row."""
        row = await self._driver.execute(f"SELECT result FROM {self._table} WHERE id = {{}}", self._input_id)
        if row is not None and self._input_digest and bytes(row[0]) != self._input_digest:
            # A resent run may differ only by a time, so the function must not be called unasked.
            raise FinalFailure(
                f"`once_in` has the result of a run {self._identity.run} with other arguments, which a restore "
                "has lost. If this is the same request, run: "
                f"DELETE FROM {self._table} WHERE id = '\\x{self._input_id.hex()}'. "
                f"If it is a new one, delete the id '\\x{self._id.hex()}' instead. Then retry."
            )

    async def result(self) -> bytes:
        row = await self._driver.execute(f"SELECT result FROM {self._table} WHERE id = {{}}", self._id)
        if row is None or row[0] is None:
            raise AppUsageError(
                "In an earlier attempt, the function of `once_in` has committed before its result was recorded. "
                "Remove its commit, and check its writes. To have it called again, run: "
                f"DELETE FROM {self._table} WHERE id = '\\x{self._id.hex()}'"
            )
        return bytes(row[0])

    async def _insert(self, clauses: str, *values: object) -> FirstRow:
        return await self._driver.execute(
            f"INSERT INTO {self._table} (id, run, incarnation, is_workflow) SELECT {{}}, {{}}, {{}}, {{}} {clauses}",
            *(self._id, *self._run_columns),
            *values,
        )

    @contextmanager
    def _explained(self) -> Iterator[None]:
        """Explain a missing table or grant. Other errors keep their types, for the caller's retries."""
        try:
            yield
        except Exception as error:
            # A session's flush may fail on the caller's own tables.
            is_ours = self._schema in str(getattr(error, "statement", self._schema))
            if is_ours and sqlstate_of(error) in UNDEFINED:
                mistake = f"`once_in` needs the table {self._table}. Create it with `ropewalk link MODULE:APP URL`."
                raise AppUsageError(mistake) from error
            if is_ours and sqlstate_of(error) == _FORBIDDEN:
                raise AppUsageError(f"`once_in` needs these rights: {' '.join(grants_sql(self._schema))}") from error
            raise
