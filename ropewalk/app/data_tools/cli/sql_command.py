"""`ropewalk sql`: statements on a private mirror in the user's cache folder.

Checked by: tests/app/data_tools/sql/test_commands.py
"""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from decimal import Decimal
from functools import partial
from importlib import import_module
from itertools import islice
from math import inf
from pathlib import Path
from typing import Any, Final

import click
import msgspec
from click.core import ParameterSource

from ropewalk.app.data_tools.cli.mirror_command import mirror_options, open_run
from ropewalk.app.data_tools.imports.csv_records import export_cell
from ropewalk.app.data_tools.sql.cache import cache_entry, remove_entry
from ropewalk.app.data_tools.sql.queries import SqlAnswer, open_answer, split_statements, tables_query
from ropewalk.app.data_tools.sql.sqlite import open_sqlite
from ropewalk.app.data_tools.sql.status import OtherApp
from ropewalk.cli_toolkit.tables import layout, moment
from ropewalk.cli_toolkit.terminal import open_console, reporting, say, say_document
from ropewalk.text.decoding import decode
from ropewalk.text.spreadsheet_cells import marked

_COPY_VERSION: Final = 2
"""Part of a private copy's name. Those of version 1 don't know their enums' values and nested decimals."""

_PAGE_ROWS: Final = 1_000
_JSON: Final = msgspec.json.Encoder(decimal_format="number")
_HELP: Final = "End a statement with a semicolon. Also: .tables, .schema, .quit"
_SHORTCUTS: Final = {
    ".tables": "SELECT label AS name FROM ({}) ORDER BY label",
    ".schema": 'SELECT label AS "table", c.name AS "column", c.type '
    "FROM ({}) t, pragma_table_info(t.name, t.app) c ORDER BY label, c.cid",
}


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
@mirror_options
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
    """Query an app's or a system's tables in SQLite's dialect.

    It brings a private copy in ~/.cache/ropewalk/sql up to date, and reads that. Sums of decimals are exact. Without
    a statement it shows a prompt, or reads standard input. It needs the permission `backup`.
    """
    if as_csv and as_json:
        raise click.UsageError("Use either --csv or --json.")
    if raw and not as_csv:
        raise click.UsageError("Use --raw with --csv.")
    has_url = click.get_current_context().get_parameter_source("url") is ParameterSource.COMMANDLINE
    if mirror and (has_url or apps or with_private):
        raise click.UsageError("--mirror reads a file as it is. Leave out --url, --app and --private.")
    show = _print_json if as_json else partial(_print_csv, raw=raw) if as_csv else _print_table

    def current_file() -> Path | dict[str, Path]:
        copies = {app: updated_copy(url, app, with_private=with_private) for app in apps}
        return mirror or copies or updated_copy(url, None, with_private=with_private)

    def run(statements: list[str]) -> None:
        file = current_file()
        for each in statements:
            with (
                reporting(),
                open_answer(file, _expanded(each, sorted({*apps})), with_zones=as_json or raw) as answer,
            ):
                if answer.warning:
                    say(answer.warning, err=True)
                show(answer)
                for system, time_ns in answer.moments.items():
                    say(f"This shows {system} as of {moment(time_ns)}.", err=True)

    if statement is None and sys.stdin.isatty():
        current_file()
        _prompt(run)
    else:
        run(_statements_in(sys.stdin.buffer.read() if statement is None else os.fsencode(statement)))


def _expanded(statement: str, apps: list[str]) -> str:
    """Return the query that a shortcut stands for, or else the statement."""
    shortcut = _SHORTCUTS.get(statement.strip())
    return shortcut.format(tables_query(apps)) if shortcut else statement


def _statements_in(script: bytes) -> list[str]:
    try:
        statements, rest = split_statements(decode(script))
    except ValueError as error:
        raise click.UsageError(f"The statement can't be read. {error}") from None
    if not statements and not rest:
        raise click.UsageError('There is no statement. Try "select count(*) from TABLE", or .tables.')
    return [*statements, rest] if rest else statements


def updated_copy(url: str, app: str | None, *, with_private: bool) -> Path:
    """Bring the private copy of an app's or a system's tables up to date, and return its file."""
    with reporting():
        file = cache_entry(url.rstrip("/"), app, with_private, _COPY_VERSION, suffix=".db")
    open_target = partial(open_sqlite, file, wait_s=inf)
    with open_run(url, app, f"sqlite:{file}", with_private=with_private, with_followed=True) as run:
        try:
            run.catch_up(open_target)
        except OtherApp:
            remove_entry(file)
            run.catch_up(open_target)
    return file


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
            if word in _SHORTCUTS:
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
        say(_JSON.encode_lines(dict(zip(answer.columns, row, strict=True)) for row in page), nl=False)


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
