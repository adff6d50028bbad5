"""The rows that an answer in plain JSON may hold. Only its workflow knows the type, and ignores a wrong guess.

Checked by: tests/app/test_stored_results.py
"""

from collections.abc import Mapping, Sequence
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
    shapes: dict[frozenset[str], list[dict[str, Any]]] = {}
    for data in objects:
        shapes.setdefault(frozenset(data), []).append(data)
    for table in code.tables.values() if objects else ():
        if (reader := _reader_of(table)) is None:
            continue
        codec, node, required = reader
        aliases = {alias: name for alias, name in node.aliases.items() if alias in names}
        pairs, spellings = [], {**table.renamed, **aliases}
        for shape, alike in shapes.items():
            if not (given := {spellings.get(name, name) for name in shape} & node.fields.keys()):
                continue
            # Only a validator can supply a missing field, and one object shows whether it does.
            for data in alike if required <= given else alike[:1]:
                # The app's validators may raise anything.
                with suppress(Exception):
                    rows.append(codec.load(to_json(_renamed(data, table.renamed))))
                    pairs.append((_renamed(data, spellings), msgspec.json.decode(table.codec.dump(rows[-1]))))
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
def _reader_of(table: TableDefinition) -> tuple[Codec, LayoutNode, set[str]] | None:
    with suppress(NameError, TypeError):
        node = layout_of(table.row_type)[ROOT]
        required = {name for name in node.fields if "required" in table.fields.get(name, "").split()}
        return Codec(table.row_type), node, required
    return None


def _renamed(data: dict[str, Any], names: Mapping[str, str]) -> dict[str, Any]:
    return {names.get(name, name): each for name, each in data.items()}


def _is_part_of(sent: Any, stored: Any) -> bool:
    """Return True if JSON data has the stored values, except for omitted and ignored members."""
    if type(sent) is type(stored) is dict:
        return all(_is_part_of(sent[name], stored[name]) for name in sent.keys() & stored.keys())
    if type(sent) is type(stored) is list:
        return len(sent) == len(stored) and all(map(_is_part_of, sent, stored))
    return bool(sent == stored)
