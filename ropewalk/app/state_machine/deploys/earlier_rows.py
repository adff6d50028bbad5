"""Reports on stored values that the validators of their class would not leave as they are.

Checked by: tests/app/database/rows/test_earlier_rows.py
"""

import inspect
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import PurePath
from typing import Any

from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.rows.serialization.legacy import Difference


def undecided_fields(table: StoredTable, row: Any, differences: Iterable[Difference]) -> dict[str, str]:
    """Return the entries of `TableSchema.undecided` for one row."""
    reasons = {}
    for rules, name, is_conversion, code in differences:
        if not is_conversion:
            field = f"{rules.row_class.cls.__name__}.{name}".removesuffix(".")
            lines = " and ".join(dict.fromkeys(filter(None, map(_line_of, code)))) or table.definition.line
            key = table.definition.shown_key(row)
            reasons[field] = f"`{field}` depended on the code at {lines}, as in the row {key}"
    return reasons


def unconverted_fields(rows: Iterable[tuple[StoredTable, bytes]]) -> Iterator[str]:
    """Count the stored values that validators would convert, such as an old name or a ciphertext without its tag."""
    counts, examples = Counter[tuple[str, str]](), dict[tuple[str, str], str]()
    for table, stored in rows:
        # The deploy's checks name the rows that can't be read.
        with suppress(Exception):
            for field in table.codec.convertible_fields(table.codec.load(table.json_of(stored))):
                counts[table.definition.name, field] += 1
                examples.setdefault((table.definition.name, field), table.key_in(stored))
    for (name, field), count in sorted(counts.items()):
        yield (
            f"Validators would change `{field}` in {count:,} of the rows of {name}, such as {examples[name, field]}. "
            "Only an upgrade changes stored values."
        )


def _line_of(function: Any) -> str:
    code = getattr(inspect.unwrap(function), "__code__", None)
    if code is None or function.__module__.startswith("pydantic"):
        return ""
    return f"{PurePath(code.co_filename).name}, line {code.co_firstlineno}"
