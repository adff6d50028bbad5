"""`Stored[Row]`, the type of a parameter that takes a row as `ropewalk export` has written it.

Checked by: tests/app/data_tools/test_round_trip.py
"""

from typing import Annotated, Any, Final, TypeVar

import msgspec

from ropewalk.app.database.rows.codec import MARK, RowCodec

R = TypeVar("R")

_MARKER: Final = "ropewalk.Stored"

Stored = Annotated[R, _MARKER]
"""A row whose validators have already run. Only types and bounds are checked, so its caller must be trusted."""


def is_stored_row(hint: Any) -> bool:
    """Return True for `Stored[…]`."""
    return _MARKER in getattr(hint, "__metadata__", ())


def load_stored_row(codec: RowCodec, json: bytes) -> Any:
    """Decode a row in its stored form, and check its types and bounds. Raises ValueError or TypeError."""
    try:
        return codec.load_exact(codec.adopt(msgspec.json.decode(json, type=dict), MARK))
    except (LookupError, AttributeError) as error:
        raise ValueError("A `$ropewalk` tag is malformed") from error
