"""The declared types behind totals: those of the summed fields, and those of a group's values.

Checked by: tests/app/database/totals/test_totals.py
"""

from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from typing import Any

from ropewalk.app.database.limits import TOTALS_FIELDS_MAX
from ropewalk.app.database.rows.indexes.ranges import declared_classes
from ropewalk.app.database.store.key_values import decode_value
from ropewalk.app.database.store.keys import InvalidKey, encode_key
from ropewalk.app.errors import AppUsageError


@lru_cache(maxsize=1_024)
def amount_type(row_type: type, name: str) -> type:
    """Return the type of a field's sums: int, Decimal or float. Raises AppUsageError if it has none."""
    classes = set(declared_classes(row_type, name))
    for widest in int, Decimal, float:
        if classes <= {int, widest}:
            return widest
    raise AppUsageError(
        f"{row_type.__name__}.{name} can't be summed. Declare it as int or Decimal, with or without None."
    )


def check_totals(row_type: type, names: Sequence[str]) -> None:
    """Raise AppUsageError unless an index can keep the totals of these fields."""
    if len({*names}) < len(names) or len(names) > TOTALS_FIELDS_MAX:
        raise AppUsageError(f"`totals` names up to {TOTALS_FIELDS_MAX} fields, and each only once.")
    for name in names:
        if amount_type(row_type, name) is float:
            raise AppUsageError(
                f"{row_type.__name__}.{name} is a float, whose running total would drift. Declare it as Decimal, or "
                "as an int of a smaller unit."
            )


def declared_value(encoded: bytes, classes: Sequence[Any]) -> Any:
    """Decode an indexed value as the first of a field's classes that has it."""
    value = decode_value(encoded)
    if value is None or type(value) in classes:
        return value
    for cls in classes:
        if isinstance(cls, type) and issubclass(cls, Enum):
            for member in cls:
                with suppress(InvalidKey):
                    if encode_key(member) == encoded:
                        return member
            with suppress(ValueError):
                # A combination of flags.
                return cls(value)
        elif cls in (bool, float, Decimal) and isinstance(value, int | Decimal) and encode_key(cls(value)) == encoded:
            return cls(value)
    return value
