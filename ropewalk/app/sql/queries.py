"""Read-only statements on a SQLite mirror, with exact sums.

Checked by: tests/app/sql/test_queries.py
"""

import re
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from ropewalk.app.sql.decimals import ExactArithmetic
from ropewalk.errors import Rejected, sentence

_PRAGMAS: Final = ("table_info", "table_xinfo", "table_list", "index_list", "index_info", "index_xinfo")
_PROGRESS_STEPS: Final = 100_000
"""SQLite's instructions between two calls into Python, which notice Ctrl-C: a few milliseconds."""

_QUOTED: Final = re.compile(r"""'[^']*'|(?:"[^"]*")+|`[^`]*`|\[[^]]*]|--[^\n]*|/\*.*?\*/""", re.DOTALL)
_FRAME_WITHOUT_ROW: Final = re.compile(
    r"\bexclude\b|\bfilter\s*\(|\bpreceding\s+and\s+[^,]*?\bpreceding\b|\bfollowing\s+and\b", re.IGNORECASE
)


class SqlAnswer(NamedTuple):
    """A statement's column names and rows, and a warning about them or an empty text."""

    columns: list[str]
    rows: Iterator[list[Any]]
    warning: str


@contextmanager
def open_answer(file: Path | Mapping[str, Path], statement: str) -> Iterator[SqlAnswer]:
    """Run one statement on a mirror, or on several by their apps' names.

    Raises Rejected, also while its rows are read, if it is invalid or would write.
    """
    files = {"main": file} if isinstance(file, Path) else file
    urls = {app: f"{each.resolve().as_uri()}?mode=ro" for app, each in files.items()}
    # Python's sqlite3 crashes if a window function that is written in Python begins with an empty frame.
    words = _QUOTED.sub(" ", statement)
    is_unsafe = bool(re.search(r"(?i)\bover\b", words) and _FRAME_WITHOUT_ROW.search(words))
    is_inexact = is_unsafe and bool(re.search(r"(?i)\bsum\s*\(", words))
    warning = "With this window frame or FILTER, sum() adds in floating point. Round it." if is_inexact else ""
    arithmetic = None
    try:
        with closing(
            sqlite3.connect(urls.popitem()[1] if len(urls) == 1 else ":memory:", uri=True, isolation_level=None)
        ) as database:
            arithmetic = ExactArithmetic(database, with_windows=not is_unsafe, replaces_sum=not is_unsafe)
            _attach(database, urls)
            database.execute("PRAGMA query_only = ON")
            database.set_authorizer(_authorize)
            database.set_progress_handler(arithmetic.compact, _PROGRESS_STEPS)
            with closing(database.execute(statement)) as cursor:
                if cursor.description is None:
                    raise Rejected("This is not a query. Use SELECT.")
                warning = f"{_quoting_warning(database, statement)} {warning}".strip()
                rows = (list(map(arithmetic.exact, row)) for row in cursor)
                yield SqlAnswer([each[0] for each in cursor.description], rows, warning)
    except (sqlite3.Error, UnicodeEncodeError) as error:
        code = getattr(error, "sqlite_errorcode", None)
        if arithmetic and arithmetic.error:
            raise Rejected(arithmetic.error) from error
        if code == sqlite3.SQLITE_INTERRUPT:
            raise KeyboardInterrupt from None
        if code in (sqlite3.SQLITE_READONLY, sqlite3.SQLITE_AUTH):
            raise Rejected("The copy is read-only. Change data with the app's commands.") from error
        raise Rejected(f"SQLite: {sentence(error)}") from error


def tables_query(apps: Sequence[str]) -> str:
    """Return a query for the `app`, `name` and `label` of each table. With several apps, labels are qualified."""
    prefixes = {app: f"{app}." for app in apps} if len(apps) > 1 else {"main": ""}
    return " UNION ALL ".join(
        f"SELECT {_literal(app)} AS app, name, {_literal(prefix)} || name AS label "
        f"FROM {_literal(app)}.sqlite_master WHERE type = 'table' AND name NOT GLOB '_ropewalk_*'"
        for app, prefix in prefixes.items()
    )


def _quoting_warning(database: sqlite3.Connection, statement: str) -> str:
    """Return a warning if SQLite reads a name in double quotes as text, which it does if no column has it."""

    def in_backticks(match: re.Match[str]) -> str:
        name = match[0][1:-1].replace('""', '"').replace("`", "``")
        return f"`{name}`" if match[0][0] == '"' else match[0]

    if (strict := _QUOTED.sub(in_backticks, statement)) == statement:
        return ""
    try:
        database.execute(strict if re.match(r"(?i)\s*explain\b", strict) else f"EXPLAIN {strict}").close()
    except sqlite3.Error as error:
        return f"Warning: {error}. SQLite reads it as text. Correct the name, or put text in single quotes."
    return ""


def _attach(database: sqlite3.Connection, urls: Mapping[str, str]) -> None:
    """Attach each app's mirror as a schema. A table name that several apps have must then be qualified."""
    for app, url in urls.items():
        database.execute("ATTACH ? AS ?", (url, app))
    shared = (
        f"SELECT name, group_concat(label, ' or ') FROM ({tables_query([*urls])}) "
        "GROUP BY lower(name) HAVING count(*) > 1"
    )
    for name, labels in database.execute(shared).fetchall():
        # SQLite would read the first app's table. It finds this view before, and quotes the hint in its error.
        hint = _literal(f"{name} is ambiguous, use {labels}")
        database.execute(f"CREATE TEMP VIEW {_literal(name)} AS SELECT * FROM {hint}")


def _literal(text: str) -> str:
    return "'{}'".format(text.replace("'", "''"))


def split_statements(text: str) -> tuple[list[str], str]:
    """Return the statements that end in a semicolon, and the unfinished rest. Comments alone are neither."""
    statements, start = [], 0
    for semicolon in re.finditer(";", text):
        if sqlite3.complete_statement(text[start : semicolon.end()]):
            statements.append(text[start : semicolon.start()])
            start = semicolon.end()
    return list(filter(_has_code, statements)), text[start:] if _has_code(text[start:]) else ""


def _has_code(text: str) -> bool:
    return bool(_QUOTED.sub(lambda match: "" if match[0][0] in "-/" else match[0], text).strip())


def _authorize(action: int, name: str | None, *_: object) -> int:
    """Deny what a read-only connection still allows: writing other files, and changing its settings."""
    is_setting = action == sqlite3.SQLITE_PRAGMA and (name or "").lower() not in _PRAGMAS
    return sqlite3.SQLITE_DENY if is_setting or action == sqlite3.SQLITE_ATTACH else sqlite3.SQLITE_OK
