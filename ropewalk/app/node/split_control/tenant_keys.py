"""The partition keys that an operator's text can mean: 42 is another key as a number than as text.

Checked by: tests/cli/test_online_split.py
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from ropewalk.app.database.rows.arguments.codecs import INVALID, Codec
from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.rows.models.classes import RowClass
from ropewalk.app.database.store.keys import bounded, encode_key
from ropewalk.errors import Rejected


def readings_of(text: str, tables: Mapping[str, TableDefinition], table: str | None) -> dict[str, list[str]]:
    """Return each partition key of a text, with the key fields that read it so. Raises Rejected if none can."""
    partitioned = {name: each for name, each in tables.items() if not each.is_replicated}
    if table is not None and table not in partitioned:
        raise Rejected(f"There is no partitioned table {table[:100]!r}. Use one of: {', '.join(partitioned)}.")
    readings: dict[str, list[str]] = {}
    fields = []
    for name, each in partitioned.items():
        if table in (None, name):
            type_ = RowClass(each.row_type).hints[each.key[0]]
            fields.append(f"{name}.{each.key[0]} ({getattr(type_, '__name__', type_)})")
            for key in dict.fromkeys(_encodings(text, type_)):
                readings.setdefault(key.hex(), []).append(fields[-1])
    if not readings:
        raise Rejected(f"{text[:100]!r} is not valid for the first key field of any table: {', '.join(fields)}.")
    return readings


def _encodings(text: str, type_: Any) -> Iterator[bytes]:
    """Yield the keys of a text as a JSON string, and as a number or another JSON value."""
    for json in [msgspec.json.encode(text), *([] if text.startswith('"') else [text.encode()])]:
        with suppress(*INVALID):
            yield bounded(encode_key(Codec(type_).load(json)))
