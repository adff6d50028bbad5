"""The files of `ropewalk import` and `ropewalk repair`: their options, and their rows.

Checked by: tests/app/test_import.py
"""

from codecs import BOM_UTF8
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, get_args

import click
from rich.progress import Progress

from ropewalk.app.data_tools.imports.row_files import Row, RowReader
from ropewalk.app.database.rows.cells import Dialect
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
    try:
        has_mark = next(read_chunks(file), b"").startswith(BOM_UTF8)
        yield from reader.rows(_Lines(file, encoding, progress), has_byte_order_mark=has_mark)
    except READ_ERRORS as error:
        raise read_error(file, error) from error


def warn(message: str) -> None:
    """Print a message on standard error."""
    say(message, err=True)


class _Lines:
    """The lines of a file, which each iteration reads again."""

    def __init__(self, file: Path, encoding: str | None, progress: Progress) -> None:
        self._file, self._encoding, self._progress = file, encoding, progress
        self._bar = progress.add_task(file.name, total=source_of(file).stat().st_size or None)

    def __iter__(self) -> Iterator[str]:
        return split_lines(read_text(self._file, self._encoding, self._show))

    def _show(self, offset: int) -> None:
        self._progress.update(self._bar, completed=offset)
