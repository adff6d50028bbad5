"""DuckDB in memory, locked against files, the network, extensions and changes of its settings.

Checked by: tests/app/reports/test_limits.py, tests/app/reports/test_exactness.py
"""

import json
import math
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final, cast
from uuid import UUID

import duckdb
import msgspec

from ropewalk.app.database.reports.checks import (
    InvalidStatement,
    LostPlaces,
    Node,
    check_plan,
    check_text_numbers,
    nodes_in,
    table_names,
)
from ropewalk.app.database.reports.columns import quoted_text
from ropewalk.app.database.reports.copies import STORAGE_SCHEMA, TableCopy
from ropewalk.app.database.reports.messages import (
    DIGITS_MAX,
    Change,
    Chunk,
    CreateTable,
    Header,
    Refusal,
    RunStatement,
    TableNames,
)
from ropewalk.app.database.reports.scales import choice_with, has_only_zeros_added, with_scale

_CHUNK_ROWS: Final = 1_024
"""The parent decodes this many rows of a result without a pause."""

_WIDENINGS_MAX: Final = 64
"""The choices between decimals that get more places in one statement. Each costs another plan."""

_CHECKS_CACHED: Final = 256
_ERROR_CHARS: Final = 600

_STARTING_SETTINGS: Final[dict[str, Any]] = {
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
    "allow_community_extensions": False,
    "python_enable_replacements": False,
    # Nothing spills to a disk, so no row outlives the process.
    "temp_directory": "",
}
_SETTINGS: Final = (
    "TimeZone = 'UTC'",
    "Calendar = 'gregorian'",
    # These three are as in SQLite.
    "integer_division = true",
    "error_on_division_by_zero = false",
    "default_null_order = 'nulls_first_on_asc_last_on_desc'",
    "ieee_floating_point_ops = false",
    "enable_external_access = false",
    "lock_configuration = true",
)
_TYPES_OF_PARAMETERS: Final = {date: "DATE", time: "TIME", timedelta: "INTERVAL", UUID: "UUID", bytes: "BLOB"}


class SqlEngine:
    """The copies of some tables, and the statements on them. Only `interrupt` may be called from another thread."""

    def __init__(self, *, threads: int, memory_bytes_max: int) -> None:
        self._memory_bytes_max = memory_bytes_max
        limits = {"threads": threads, "memory_limit": f"{memory_bytes_max}B"}
        self._database = duckdb.connect(config=_STARTING_SETTINGS | limits)
        self._database.execute(f"CREATE SCHEMA {STORAGE_SCHEMA}")
        for setting in _SETTINGS:
            self._database.execute(f"SET {setting}")
        self._copies: dict[str, TableCopy] = {}
        self._numbers: dict[str, int] = {}
        self._failures: dict[str, Exception] = {}
        """The errors of the tables whose copy lacks a change."""
        self._checked = lru_cache(_CHECKS_CACHED)(self._exact_statement)
        self._tree_of = lru_cache(_CHECKS_CACHED)(self._parsed)

    def change(self, request: Change) -> None:
        """Apply a change. If that fails, so does the next statement on its table."""
        try:
            if isinstance(request, CreateTable):
                self._failures.pop(request.table, None)
                self._checked.cache_clear()
                number = self._numbers.setdefault(request.table, len(self._numbers))
                self._copies[request.table] = TableCopy(self._database, request, number)
            elif request.table not in self._failures:
                self._copies[request.table].change(request)
        except duckdb.Error as error:
            self._failures[request.table] = error

    def flush(self) -> None:
        """Apply the changes that are waiting for more."""
        for name, copy in self._copies.items():
            try:
                if name not in self._failures:
                    copy.flush()
            except duckdb.Error as error:
                self._failures[name] = error

    def table_names(self, statement: str) -> TableNames:
        """Return the names that a statement reads from. Raises what `refusal_for` takes."""
        return table_names(self._tree_of(statement))

    def run(self, request: RunStatement) -> Iterator[Header | Chunk]:
        """Check a statement and yield its result, until an empty chunk. Raises what `refusal_for` takes."""
        if self._failures:
            raise next(iter(self._failures.values()))
        text = _with_literals(request.statement, self._tree_of(request.statement), request.parameters)
        versions = tuple(each.version for each in self._copies.values())
        statement = self._checked(request.statement, text, request.has_clock, versions)
        original = [] if statement == request.statement else self._database.execute(f"DESCRIBE {text}").fetchall()
        result = self._database.execute(statement, request.parameters)
        names = [name.replace("count_star()", "count(*)") for name, *_ in original or result.description]
        types = [kind for _, kind, *_ in result.description]
        yield Header(names, list(map(str, types)))
        has_json = any("JSON" in str(each) for each in types)
        while rows := result.fetchmany(_CHUNK_ROWS):
            if has_json:
                rows = [tuple(map(_decoded, row, types)) for row in rows]
            yield Chunk(rows)
        yield Chunk([])

    def interrupt(self) -> None:
        """End the running statement."""
        self._database.interrupt()

    def refusal_for(self, error: Exception) -> Refusal:
        """Return the reply for an error of a statement, or of an earlier change."""
        reload = [*self._failures]
        for name in reload:
            self._failures.pop(name)
            if (incomplete := self._copies.pop(name, None)) is not None:
                incomplete.drop()
        if isinstance(error, duckdb.OutOfMemoryException | MemoryError):
            limit = f"{self._memory_bytes_max // 10**6} MB"
            detail = f"The statement and its tables need more than the limit of {limit} of memory."
            return Refusal("too_large", f"{detail} Select less, or use a mirror.", reload)
        if isinstance(error, InvalidStatement):
            outdated = [name for name in error.reload if self._copies[name].has_deleted]
            return Refusal("invalid_sql", str(error), reload + outdated)
        if isinstance(error, RecursionError):
            return Refusal("invalid_sql", "The statement is nested too deeply.", reload)
        return Refusal("invalid_sql", self._explained(str(error)), reload)

    def _parsed(self, statement: str) -> Node:
        [[encoded]] = self._database.execute("SELECT json_serialize_sql(?)", [statement]).fetchall()
        tree = json.loads(encoded)
        if tree["error"] and tree["error_type"] == "parser":
            message = tree["error_message"]
            near = re.search(r'at or near "(\w+)"', message)
            is_name = near is not None and near[1].lower() not in ("select", "from") and self._is_keyword(near[1])
            hint = f' If you mean a table or column, write "{near[1]}" in double quotes.' if near and is_name else ""
            raise InvalidStatement(f"{message[:1].upper()}{message[1:_ERROR_CHARS]}.{hint}")
        if tree["error"] or len(tree["statements"]) != 1:
            raise InvalidStatement("Give one SELECT, which only reads. Change data with the app's commands.")
        only: Node = tree["statements"][0]
        return only

    def _is_keyword(self, word: str) -> bool:
        query = "SELECT 1 FROM duckdb_keywords() WHERE keyword_name = lower(?)"
        return bool(self._database.execute(query, [word]).fetchall())

    def _exact_statement(self, statement: str, text: str, has_clock: bool, _versions: tuple[int, ...]) -> str:
        """Return the statement to run on these versions of the tables. `text` has literals for its parameters."""
        loss: LostPlaces | None = None
        for _ in range(_WIDENINGS_MAX + 1):
            try:
                self._check(text, has_clock=has_clock)
            except LostPlaces as error:
                loss = error
            except InvalidStatement as error:
                raise loss or error from None
            else:
                return statement
            if (choice := choice_with(self._tree_of(text), loss.operand)) is None:
                break
            statement, text = self._widened(statement, choice, loss), self._widened(text, choice, loss)
        raise cast(LostPlaces, loss)

    def _widened(self, statement: str, choice: int, loss: LostPlaces) -> str:
        """Return a statement with more places in one choice. Raises `loss` if anything else would change."""
        tree = self._tree_of(statement)
        widened = with_scale(statement, tree, choice, loss.scale)
        with suppress(InvalidStatement):
            if has_only_zeros_added(tree, self._tree_of(widened), choice):
                return widened
        raise loss

    def _check(self, text: str, *, has_clock: bool) -> None:
        """Raise InvalidStatement unless a statement without parameters may run."""
        tree = self._tree_of(text)
        names, used = table_names(tree), {}
        known = {
            tuple(map(str.lower, path)): each for each in self._copies.values() for path in each.description.paths
        }
        for path in names.paths:
            if path in known:
                used[known[path].description.table] = known[path]
            elif len(path) > 1 or path[0] not in names.subqueries:
                raise InvalidStatement(f"There is no table {'.'.join(path)}.")
        if numbers := [(table, *each) for table, copy in used.items() for each in copy.text_numbers()]:
            check_text_numbers(tree, numbers)
        [[encoded]] = self._database.execute("SELECT json_serialize_plan(?, optimize := false)", [text]).fetchall()
        # It may have Infinity, which msgspec doesn't read.
        if (plan := json.loads(encoded))["error"]:
            raise InvalidStatement(self._explained(plan["error_message"]))
        check_plan(plan, tree, storage_schema=STORAGE_SCHEMA, has_clock=has_clock)

    def _explained(self, message: str) -> str:
        message = " ".join(message.partition("\n\nLINE ")[0].partition("\nLINE ")[0].split())[:_ERROR_CHARS]
        for table, copy in self._copies.items():
            for name, reason in copy.description.left_out.items():
                if f'"{name.lower()}"' in message.lower():
                    return f"SQL leaves out `{name}` of {table}, because {reason}."
        return message


def _decoded(value: Any, kind: Any) -> Any:
    """Return a value of one of DuckDB's types, with data in place of the texts of JSON."""
    if value is None or "JSON" not in str(kind):
        return value
    match kind.id:
        case "list":
            return [_decoded(each, kind.children[0][1]) for each in value]
        case "map":
            return {key: _decoded(each, kind.children[1][1]) for key, each in value.items()}
        case "struct" if type(value) is dict:
            return {name: _decoded(value[name], inner) for name, inner in kind.children}
    return msgspec.json.decode(value) if str(kind) == "JSON" else value


def _with_literals(statement: str, tree: Node, parameters: Sequence[Any]) -> str:
    """Return a statement in which each parameter is a literal of its type. It is only checked, and never runs."""
    marks = [each for each in nodes_in(tree) if each.get("class") == "PARAMETER"]
    if {each["identifier"] for each in marks} != {str(number + 1) for number in range(len(parameters))}:
        raise InvalidStatement(f"The statement got {len(parameters)} parameters. Write ? or $1, $2, … for each.")
    encoded, pieces, end = statement.encode(), list[bytes](), 0
    for start, identifier in sorted({(each["query_location"], each["identifier"]) for each in marks}):
        if (mark := re.compile(rb"[?$]\d*").match(encoded, start)) is None:
            raise InvalidStatement("The statement has unusual spaces outside its quotes. Use plain ones.")
        pieces += encoded[end:start], f" {_literal(parameters[int(identifier) - 1])} ".encode()
        end = mark.end()
    return b"".join([*pieces, encoded[end:]]).decode()


def _literal(value: Any) -> str:
    match value:
        case None:
            return "NULL"
        case str():
            return quoted_text(value.replace("\0", " "))
        case list():
            return f"([{', '.join(map(_literal, value))}])"
        case int() | Decimal():
            text = str(value) if isinstance(value, int) else f"{value:f}"
            if sum(map(str.isdigit, text.lstrip("-0"))) > DIGITS_MAX or text.endswith(("NaN", "Infinity")):
                raise InvalidStatement(f"A parameter is not a number of up to {DIGITS_MAX} digits. Round it.")
            return f"({text})"
        case float():
            return f"({value:.17e})" if math.isfinite(value) else "(NULL::DOUBLE)"
        case datetime():
            return f"({'TIMESTAMPTZ' if value.tzinfo else 'TIMESTAMP'} '2000-01-01')"
    return f"(NULL::{_TYPES_OF_PARAMETERS[type(value)]})"
