"""The cells and the header of an exported CSV file, with the quotes that tell an empty text from NULL.

An export has a byte-order mark, and quotes around the last name in its header. Excel needs the mark to
recognize UTF-8, and other programs ignore both.

Checked by: tests/app/data_tools/test_round_trip.py
"""

import re
from collections.abc import Sequence
from typing import Final

NEEDS_QUOTES: Final = re.compile(r'[,"\r\n]|\A\Z|\A\\\.\Z')
"""The texts that PostgreSQL puts in quotes."""


def export_header(names: Sequence[str]) -> str:
    """Return the first line of an export, without its line end."""
    return "\ufeff" + ",".join([*map(export_cell, names[:-1]), *map(_quoted, names[-1:])])


def export_cell(text: str | None) -> str:
    """Return a cell with the quotes that it needs."""
    return "" if text is None else _quoted(text) if NEEDS_QUOTES.search(text) else text


def _quoted(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'
