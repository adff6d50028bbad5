"""Functions that are written for one table when it is defined, as `dataclasses` writes an `__init__`.

They do without loops over fields what a general function does, and hand anything unusual to that one.
"""

import keyword
import linecache
from collections.abc import Callable, Mapping
from functools import lru_cache
from types import CodeType
from typing import Any
from zlib import crc32


def define(source: str, names: Mapping[str, object]) -> Callable[..., Any]:
    """Return the function that `source` defines. `names` are its globals."""
    defined: dict[str, Callable[..., Any]] = {}
    exec(_compiled(source), {"__name__": __name__, **names}, defined)
    [function] = defined.values()
    return function


def field_of_row(name: str, row: str = "row") -> str:
    """Return the source that reads a field of `row`, whatever its name is."""
    is_plain = name.isascii() and name.isidentifier() and not keyword.iskeyword(name)
    return f"{row}.{name}" if is_plain else f"getattr({row}, {name!r})"


@lru_cache(1_024)
def _compiled(source: str) -> CodeType:
    # A name inside the package, so that errors name the user's line and not this one. Tracebacks show the source.
    file = f"{__file__}#{crc32(source.encode()):08x}"
    linecache.cache[file] = len(source), None, source.splitlines(keepends=True), file
    return compile(source, file, "exec")
