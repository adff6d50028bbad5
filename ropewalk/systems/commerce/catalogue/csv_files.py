"""A shop's file as a CSV table whose header has Shopify's headings.

Checked by: tests/systems/commerce/catalogue/test_csv_reader.py
"""

from collections.abc import Iterator
from functools import partial
from typing import IO, Final

from ropewalk.http import bad_request
from ropewalk.systems.commerce.catalogue.columns import is_known
from ropewalk.systems.commerce.catalogue.limits import LINE_BYTES_MAX
from ropewalk.text import CsvTable, UnreadableText, decode_blocks, normalize, split_lines

_BLOCK_BYTES: Final = 262_144


def lines_of(file: IO[bytes], encoding: str | None = None) -> Iterator[str]:
    """Yield a file's lines. Raises Problem (400) if it is not text."""
    texts = decode_blocks(
        iter(partial(file.read, _BLOCK_BYTES), b""), encoding, option="--encoding cp1252, or over HTTP charset="
    )
    try:
        # Macs write some letters as two characters, and a handle must be the same wherever it was typed.
        yield from map(partial(normalize, "NFC"), split_lines(texts, chars_max=LINE_BYTES_MAX))
    except UnreadableText as error:
        raise bad_request(f"{error} Nothing was imported.") from error


def table_of(lines: Iterator[str], *, kind: str, needs: str) -> CsvTable:
    """Find a file's header. Raises Problem (400) if none of its first rows has known headings."""
    table = CsvTable(lines, lambda names: sum(map(is_known, names)))
    if not table.header:
        raise bad_request(
            f"This is no {kind}: none of its first rows has headings like URL handle, Title, SKU and {needs}."
        )
    return table


def thousands_of(table: CsvTable) -> str:
    """Return the separator of thousands, if the file shows it: spreadsheets with a decimal comma use semicolons."""
    return "," if table.delimiter == "," else ""
