"""The rows that an answer in plain JSON may hold. Only its workflow knows the type, and ignores a wrong guess.

Checked by: tests/app/test_stored_results.py
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any

import msgspec

from ropewalk.app.rows.codecs import Codec, to_json
from ropewalk.app.rows.definitions import TableDefinition
from ropewalk.app.rows.layouts import layout_of
from ropewalk.app.transactions.row_copies import AppTables, SentStamp, own_stamp
from ropewalk.core.json_layouts import ROOT, LayoutNode


def guessed_rows(objects: Sequence[dict[str, Any]], code: AppTables) -> tuple[dict[str, SentStamp], list[object]]:
    """Return the stamps of the tables whose class accepts some of these objects, and those rows."""
    stamps, rows, names = {}, [], {name for each in objects for name in each}
    for table in code.tables.values() if objects else ():
        if (reader := _reader_of(table)) is None:
            continue
        codec, node = reader
        aliases = {alias: name for alias, name in node.aliases.items() if alias in names}
        pairs, spellings = [], {**table.renamed, **aliases}
        for data in objects:
            fields = {spellings.get(name, name): each for name, each in data.items()}
            if fields.keys() & node.fields.keys():
                # The app's validators may raise anything.
                with suppress(Exception):
                    rows.append(codec.load(to_json(fields)))
                    pairs.append((fields, msgspec.json.decode(table.codec.dump_stored(rows[-1]))))
        if pairs and (own := own_stamp(code, table.name)):
            stamps[table.name] = SentStamp(
                own.applied,
                own.outdated_rules,
                is_stored_form=all(_is_part_of(*each) for each in pairs),
                is_guess=all(fields.keys() != node.fields.keys() for fields, _ in pairs),
                aliases=aliases,
            )
    return stamps, rows


@lru_cache(4_096)
def _reader_of(table: TableDefinition) -> tuple[Codec, LayoutNode] | None:
    with suppress(NameError, TypeError):
        return Codec(table.row_type), layout_of(table.row_type)[ROOT]
    return None


def _is_part_of(sent: Any, stored: Any) -> bool:
    """Return True if JSON data has the stored values, except for omitted and ignored members."""
    if type(sent) is type(stored) is dict:
        return all(_is_part_of(sent[name], stored[name]) for name in sent.keys() & stored.keys())
    if type(sent) is type(stored) is list:
        return len(sent) == len(stored) and all(map(_is_part_of, sent, stored))
    return bool(sent == stored)
