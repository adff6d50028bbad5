"""The common parts of `ropewalk import` and `ropewalk repair`: the options and rows of a file, and retries.

Checked by: tests/app/data_tools/test_import.py
"""

import time
from codecs import BOM_UTF8
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, get_args

import click
from rich.progress import Progress

from ropewalk.app.data_tools.imports.row_files import Row, RowReader
from ropewalk.app.database.rows.arguments.cells import Dialect
from ropewalk.cli_toolkit.client import NoService, NotDone
from ropewalk.cli_toolkit.input_files import (
    READ_ERRORS,
    encoding_option,
    read_chunks,
    read_error,
    read_text,
    source_of,
    zone_named,
)
from ropewalk.cli_toolkit.options import stacked
from ropewalk.cli_toolkit.terminal import say
from ropewalk.text.decoding import split_lines

_PATIENCE_S: Final = 60.0
"""How long one request is retried, through overload or a failover."""


def _as_renamed(_: click.Context, __: click.Parameter, given: Sequence[str]) -> dict[str, str]:
    if wrong := [each for each in given if "=" not in each]:
        raise click.BadParameter(f"{wrong[0]!r} names no parameter. Use NAME=PARAMETER, as in 'Mail address=email'.")
    return {column: name for column, _, name in (each.rpartition("=") for each in given)}


file_options: Final = stacked(
    click.option(
        "--column",
        "renamed",
        metavar="NAME=PARAMETER",
        multiple=True,
        callback=_as_renamed,
        help="Read a parameter or field from a column with another name. Repeatable.",
    ),
    click.option("--ignore", "ignored", metavar="NAME", multiple=True, help="Leave out a column. Repeatable."),
    click.option("--decimal-mark", type=click.Choice([".", ","]), help="For numbers such as 1,234 in a CSV file."),
    click.option(
        "--date-order", type=click.Choice(["dmy", "mdy"]), help="For dates such as 01/02/2026 in a CSV file."
    ),
    click.option(
        "--years-from",
        type=click.IntRange(1000, 9900),
        metavar="YEAR",
        help="For dates such as 31.01.26 in a CSV file: the first of the hundred years that they may be in.",
    ),
    click.option(
        "--dialect", type=click.Choice(get_args(Dialect)), help="What wrote the CSV file. Default: detected."
    ),
    encoding_option(),
    click.option("--revalidate", is_flag=True, help="Let validators change the values of an exported file again."),
    click.option(
        "--timezone", "zone", callback=zone_named, help="The zone of times without an offset, such as UTC, or none."
    ),
)


def read_file(file: Path, reader: RowReader, encoding: str | None, progress: Progress) -> Iterator[Row]:
    """Yield the rows of a file, or of standard input."""

    def lines() -> Iterator[str]:
        return split_lines(read_text(file, encoding, lambda offset: progress.update(bar, completed=offset)))

    try:
        bar = progress.add_task(file.name, total=source_of(file).stat().st_size or None)
        has_mark = next(read_chunks(file), b"").startswith(BOM_UTF8)
    except READ_ERRORS as error:
        raise read_error(file, error) from error
    yield from reader.rows(lines, has_byte_order_mark=has_mark)


def retried[T](request: Callable[[], T], where: str = "") -> T:
    """Return the result of a request that is safe to repeat. Print each new reason for a retry."""
    ends_s, reason = time.monotonic() + _PATIENCE_S, ""
    while True:
        try:
            return request()
        except NotDone as error:
            if isinstance(error, NoService) or time.monotonic() > ends_s:
                raise
            if reason != (reason := error.message):
                warn(f"Retrying{where}: {reason}")
        time.sleep(0.5)


def warn(message: str) -> None:
    """Print a message on standard error."""
    say(message, err=True)
