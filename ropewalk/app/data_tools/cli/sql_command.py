"""`ropewalk sql`: a prompt for statements, and their results as a table, CSV or JSON.

Checked by: tests/app/data_tools/sql/test_commands.py
"""

import os
import re
import sqlite3
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from decimal import Decimal
from functools import partial
from importlib import import_module
from itertools import islice
from pathlib import Path
from typing import Any, Final

import click
import msgspec
from click.core import ParameterSource

from ropewalk.app.data_tools.cli.sql_session import SqlAnswer, SqlSession
from ropewalk.app.data_tools.imports.csv_records import export_cell
from ropewalk.app.data_tools.sql.stand_ins import is_short
from ropewalk.app.database.reports.columns import SCHEMA_STATEMENT
from ropewalk.cli_toolkit.client import client_options
from ropewalk.cli_toolkit.tables import layout, moment
from ropewalk.cli_toolkit.terminal import open_console, reporting, say, say_document
from ropewalk.text.decoding import decode
from ropewalk.text.spreadsheet_cells import marked

_PAGE_ROWS: Final = 1_000
_JSON: Final = msgspec.json.Encoder(decimal_format="number")
_HELP: Final = "End a statement with a semicolon. Also: .tables, .schema, .quit"
_TABLES: Final = ".tables"
_COMMENT: Final = re.compile(r"--[^\n]*|/\*.*?\*/", re.DOTALL)


@click.command()
@click.argument("statement", required=False)
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV for a spreadsheet, with a header.")
@click.option(
    "--raw", is_flag=True, help="With --csv, for a program: text gets no apostrophe, and times get their offset."
)
@click.option(
    "--mirror",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Read this SQLite file of `ropewalk mirror` instead of a running app.",
)
@click.option(
    "--app", "apps", metavar="NAME", multiple=True, help="Which app, if several run together. Repeat it to join them."
)
@click.option("--private", "with_private", is_flag=True, help="Include private fields and secrets.")
@client_options
def sql(
    *,
    statement: str | None,
    as_csv: bool,
    raw: bool,
    mirror: Path | None,
    apps: tuple[str, ...],
    with_private: bool,
    url: str,
    as_json: bool,
) -> None:
    """Query an app's or a system's tables in DuckDB's dialect.

    Sums, products and comparisons of decimals are exact. Without a statement it shows a prompt, or reads standard
    input. The app's node runs a statement, which needs the permission `sql`. For a system, several apps or
    --private, the command downloads a temporary copy, which needs the permission `backup`.
    """
    if as_csv and as_json:
        raise click.UsageError("Use either --csv or --json.")
    if raw and not as_csv:
        raise click.UsageError("Use --raw with --csv.")
    has_url = click.get_current_context().get_parameter_source("url") is ParameterSource.COMMANDLINE
    if mirror and (has_url or apps or with_private):
        raise click.UsageError("--mirror reads a file as it is. Leave out --url, --app and --private.")
    show = _print_json if as_json else partial(_print_csv, raw=raw) if as_csv else _print_table

    def run(statements: list[str]) -> None:
        for each in map(str.strip, statements):
            asked = SCHEMA_STATEMENT if each == _TABLES else each
            with reporting(), session.answer(asked, with_zones=as_json or raw) as answer:
                show(_table_names(answer) if each == _TABLES else answer)
                for system, time_ns in answer.moments.items():
                    say(f"This shows {system} as of {moment(time_ns)}.", err=True)

    with SqlSession(url, apps, mirror=mirror, with_private=with_private) as session:
        if statement is None and sys.stdin.isatty():
            # A wrong URL or key ends the command before its prompt.
            with reporting(), session.answer("SELECT 1"):
                pass
            _prompt(run)
        else:
            run(_statements_in(sys.stdin.buffer.read() if statement is None else os.fsencode(statement)))


def split_statements(text: str) -> tuple[list[str], str]:
    """Return the statements that end in a semicolon, and the unfinished rest. Comments alone are neither."""
    statements, start = [], 0
    for semicolon in re.finditer(";", text):
        if sqlite3.complete_statement(text[start : semicolon.end()]):
            statements.append(text[start : semicolon.start()])
            start = semicolon.end()
    return list(filter(_has_code, statements)), text[start:] if _has_code(text[start:]) else ""


def _has_code(text: str) -> bool:
    return bool(_COMMENT.sub("", text).strip())


def _table_names(schema: SqlAnswer) -> SqlAnswer:
    return SqlAnswer(["name"], ([name] for name in dict.fromkeys(row[0] for row in schema.rows)))


def _statements_in(script: bytes) -> list[str]:
    try:
        statements, rest = split_statements(decode(script))
    except ValueError as error:
        raise click.UsageError(f"The statement can't be read. {error}") from None
    if not statements and not rest:
        raise click.UsageError('There is no statement. Try "select count(*) from TABLE", or .tables.')
    return [*statements, rest] if rest else statements


def _prompt(run: Callable[[list[str]], None]) -> None:
    # Importing it gives `input` line editing and a history.
    with suppress(ImportError):
        import_module("readline")
    say(_HELP, err=True)
    rest = ""
    while True:
        try:
            line = input("...> " if rest else "sql> ")
            word = "" if rest else line.strip().removesuffix(";")
            if word in (".quit", ".exit", "\\q", "quit", "exit"):
                return
            if word in (_TABLES, SCHEMA_STATEMENT):
                run([word])
            elif word.startswith((".", "\\")) or word == "help":
                say(_HELP, err=True)
            else:
                statements, rest = split_statements(f"{rest}{line}\n")
                if statements:
                    run(statements)
        except click.ClickException as error:
            say(error.message, err=True)
        except KeyboardInterrupt:
            say()
            rest = ""
        except EOFError:
            say()
            return


def _pages(answer: SqlAnswer) -> Iterator[list[list[Any]]]:
    return iter(lambda: list(islice(answer.rows, _PAGE_ROWS)), [])


def _print_table(answer: SqlAnswer) -> None:
    titles, width = {str(at): name for at, name in enumerate(answer.columns)}, open_console().width
    is_empty = True
    for page in _pages(answer):
        rows = (dict(zip(titles, map(_text, row), strict=True)) for row in page)
        say("\n".join(line.plain for line in layout(titles, rows, width=width)))
        is_empty = False
    if is_empty:
        say("No rows.")


def _print_json(answer: SqlAnswer) -> None:
    if repeated := [name for name in answer.columns if answer.columns.count(name) > 1]:
        raise click.ClickException(f"Several columns are named {repeated[0]}. Rename them with AS.")
    for page in _pages(answer):
        say(_JSON.encode_lines(dict(zip(answer.columns, map(_for_json, row), strict=True)) for row in page), nl=False)


def _for_json(value: object) -> object:
    """Return a long decimal as text, as the app's API does, since most readers of JSON would round a number."""
    return f"{value:f}" if isinstance(value, Decimal) and not is_short(value) else value


def _print_csv(answer: SqlAnswer, *, raw: bool) -> None:
    def line(row: list[Any]) -> bytes:
        cells = (marked(each) if isinstance(each, str) and not raw else _text(each) for each in row)
        return f"{','.join(map(export_cell, cells))}\n".encode()

    say_document(line(answer.columns))
    for page in _pages(answer):
        say_document(b"".join(map(line, page)))


def _text(value: object) -> str | None:
    if isinstance(value, bytes):
        return f"\\x{value.hex()}"
    if isinstance(value, Decimal) or (isinstance(value, float) and (not value or 1e-100 < abs(value) < 1e100)):
        return f"{Decimal(str(value)):f}"
    return None if value is None else str(value)
