"""The built-in query that runs a statement from outside the app's code, and answers in JSON.

Promise:    it reads no private field.
Checked by: tests/app/data_tools/sql/test_commands.py
"""

import math
from typing import Any, Final, NoReturn

import msgspec

from ropewalk.app.callables.calls.functions import Query
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.limits import ANSWER_BYTES_MAX
from ropewalk.app.database.reports.columns import SCHEMA_HEADER, SCHEMA_STATEMENT, schema_rows
from ropewalk.app.database.reports.messages import Header
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.app.errors import AppUsageError
from ropewalk.app.state_machine.reports import description_of, run_statement

SQL_QUERY: Final = "ropewalk.sql"


class StatementQuery(Query[[], None]):
    """The query. It declares no parameter, so all statements go to one partition, and share its node's copy."""

    def __init__(self, code: Registry) -> None:
        super().__init__(_statement, _no_backend, name=SQL_QUERY, partition_by=None)
        self.code = self._registry = code

    def run(
        self, transaction: Transaction, json: bytes, is_enqueued: bool = False, is_for_step: bool = False
    ) -> bytes:
        """Run the `statement` in the arguments, and return its `columns`, `types` and `rows`."""
        del is_enqueued, is_for_step
        code, statement = self._registry, msgspec.json.decode(json)["statement"]
        if statement == SCHEMA_STATEMENT:
            tables = map(transaction.table, code.tables.values())
            rows = schema_rows(description_of(each, [each.schema], is_outside=True) for each in tables)
            header, chunks = SCHEMA_HEADER, [_encoded(SCHEMA_HEADER, rows)]
        else:
            header, chunks = run_statement(code, statement, [], _encoded, is_outside=True, bytes_max=ANSWER_BYTES_MAX)
        encoded = msgspec.Raw(b"[%b]" % b",".join(chunks))
        return msgspec.json.encode({"columns": header.columns, "types": header.types, "rows": encoded})


def _statement() -> None:
    """Run a SQL statement."""


def _no_backend() -> NoReturn:
    raise AppUsageError("Only its route calls this query.")


def _encoded(header: Header, rows: list[tuple[Any, ...]]) -> bytes:
    """Return rows as JSON arrays between commas. A float that is not finite is text, since null would hide it."""
    if "DOUBLE" in header.types:
        rows = [
            tuple(str(each) if type(each) is float and not math.isfinite(each) else each for each in row)
            for row in rows
        ]
    return msgspec.json.encode(rows)[1:-1]
