"""The etags of a table's rows at the time of an export: a hidden file with their checksums, one after another.

A column would travel with its row, but every program that reads an export would have to ignore it.

Checked by: tests/app/state_machine/repairs/test_command.py
"""

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

_ETAG_BYTES: Final = 16


def etags_file(folder: Path, table: str) -> Path:
    """Return the path of a table's etags in the folder of an export."""
    return folder / f".{table}.etags"


def read_etags(file: Path) -> Iterator[bytes]:
    """Yield the etags in a file."""
    with file.open("rb") as stream:
        yield from iter(partial(stream.read, _ETAG_BYTES), b"")
