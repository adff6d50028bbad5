"""The values of the fields that a stored row lacks, because they were added without a pass.

The schema has each such field's first default, in `TableSchema.missing`, as PostgreSQL's `attmissingval` does. A
row's JSON shows which fields it lacks, so its generation stays, and the next write stores all of them.

Each partition has its own missing values, since it may have skipped a release, or have taken a default from its
node's environment. So a row is completed before it leaves its partition. A split copies the schema with the rows.

Pure:       no I/O, clock or randomness.
Promise:    a completed row has the bytes that a pass would have stored. No code of the app is needed.
Checked by: tests/app/database/rows/test_missing_values.py
"""

from collections.abc import Callable, Collection, Mapping
from itertools import takewhile
from typing import Final

import msgspec
from msgspec import Raw

from ropewalk.app.database.rows.codec import MARK
from ropewalk.app.database.store.schema import GENERATION_BYTES, TableSchema

Completer = Callable[[bytes], bytes]
"""A function from a stored row, which begins with its generation, to that row with all its fields."""

_MEMBERS: Final = msgspec.json.Decoder(dict[str, Raw])
_ROW_END: Final = b"}" + MARK


def completer_of(table: TableSchema) -> Completer | None:
    """Return the completer for a table's rows of any generation, or None if no row lacks a field."""
    current = completer(table.missing, table.newest.stored_names.values())
    passes = [] if table.backfill is None else [*table.backfill.earlier, table.backfill]
    if not any(each.missing for each in passes):
        return current
    by_age = [current, *(completer(each.missing) for each in reversed(passes))]

    def complete(stored: bytes) -> bytes:
        age = (table.generation - int.from_bytes(stored[:GENERATION_BYTES])) % 2**16
        of_age = by_age[min(age, len(passes))]
        return stored if of_age is None else of_age(stored)

    return complete


def completer(missing: Mapping[str, str], order: Collection[str] = ()) -> Completer | None:
    """Return the completer for some missing values, if any. It keeps the fields in their class's `order`."""
    if not missing:
        return None
    names = [*(name for name in missing if name not in order), *order] if order else [*missing]
    values = {name: Raw(missing[name]) for name in names if name in missing}
    labels = {name: msgspec.json.encode(name) + b":" for name in values}
    members = [(labels[name], b"," + labels[name] + bytes(value)) for name, value in values.items()]
    are_last = names[-len(values) :] == [*values]

    def complete(stored: bytes) -> bytes:
        if not stored.endswith(_ROW_END):
            # It is a deletion, or a row of release 0.3.0, which a pass is rewriting.
            return stored
        lacking = b""
        for label, member in members:
            at = stored.rfind(label)
            if at < 0:
                lacking += member
            elif lacking or stored.count(b"}", at) > 1:
                # Before a second brace, the label may be that of a nested object's field.
                return merged(stored)
        if not lacking:
            return stored
        return stored[: -len(_ROW_END)] + lacking + _ROW_END if are_last else merged(stored)

    def merged(stored: bytes) -> bytes:
        present = _MEMBERS.decode(stored[GENERATION_BYTES:])
        if present.keys() >= values.keys():
            return stored
        fields = values | present
        tags = takewhile(lambda name: name not in names, present)
        ordered = {name: fields[name] for name in (*tags, *names) if name in fields}
        return stored[:GENERATION_BYTES] + msgspec.json.encode(ordered | fields) + MARK

    return complete
