"""Renamed fields in stored JSON, which still fits: the old name is ignored, and the new field gets its default.

An unknown key alone proves nothing, since callers may send extra keys and omit fields. So `Renames` come from the
types that the JSON was written for, or from JSON that Ropewalk wrote with all fields.

Checked by: tests/app/test_renamed_fields.py
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, TypeAlias

from ropewalk.app.rows.classes import declared_fields
from ropewalk.app.rows.codecs import INVALID, to_json
from ropewalk.app.rows.forms import TAG, VALUE, contents, same
from ropewalk.app.store.schema import ParameterTypes
from ropewalk.core.json_layouts import ROOT, Layout, LayoutNode

Renames: TypeAlias = set[tuple[str, str]]
"""Pairs of a field that a class has lost, and one that it has gained."""


def renames_between(before: ParameterTypes, now: ParameterTypes) -> Renames:
    """Return the possible renames in the classes that have kept their name or their place."""
    groups = (before.fields, now.fields), (_fields_by_path(before), _fields_by_path(now))
    return {pair for old, new in groups for key in old.keys() & new.keys() for pair in _pairs(old[key], new[key])}


def renames_in(stored: Any, current: Any, names: Collection[str]) -> Renames:
    """Return the possible renames to these `names`, between stored data and its value as this code writes it."""
    if type(stored) is type(current) is dict:
        inner = (renames_in(stored[key], current[key], names) for key in stored.keys() & current.keys())
        return _pairs(stored.keys() - current.keys(), (current.keys() - stored.keys()).intersection(names)).union(
            *inner
        )
    items = zip(stored, current, strict=False) if type(stored) is type(current) is list else ()
    return {pair for old, new in items for pair in renames_in(old, new, names)}


def rename_problem(
    data: Any, read: Callable[[Any], Any], layout: Layout, renames: Renames, skipped: Collection[type]
) -> str:
    """Return why `read` loses a renamed field of some data, outside the `skipped` classes, or an empty text."""

    def absent_fields(members: dict[str, Any]) -> dict[str, tuple[Any, bool]]:
        # The app's validators may raise anything.
        with suppress(Exception):
            objects = _objects(data, read(data), layout[ROOT], layout, skipped)
            value = next(value for each, value, _ in objects if each is members)
            given = getattr(value, "model_fields_set", ())
            return {key: (each, key in given) for key, each in _fields(value).items() if key not in members}
        return {}

    def is_used(members: dict[str, Any], key: str) -> bool:
        """Return True if the key affects an absent field, as through an alias or a validator."""
        original, first, second = dict(members), absent_fields(members), absent_fields(members)
        random = {name for name in first if not same(first[name], second.get(name))}
        members[key] = "\0"
        probes = [absent_fields(members)]
        del members[key]
        probes.append(absent_fields(members))
        members.clear()
        members.update(original)
        return any(not same(first[name], each.get(name)) for each in probes for name in first.keys() - random)

    used, ordered = set[tuple[type, int, str]](), sorted(renames)
    for members, value, node in list(_objects(data, read(data), layout[ROOT], layout, skipped)):
        fields = _fields(value)
        absent = {*fields, *node.fields} - {node.aliases.get(key, key) for key in members}
        for old, spelling in ordered:
            new, place = node.aliases.get(spelling, spelling), (type(value), id(node), old)
            if old not in members or old in fields or new not in absent or place in used:
                continue
            with suppress(*INVALID):
                if new in fields and to_json(fields[new]) == to_json(members[old]):
                    continue
            if not is_used(members, old):
                return (
                    f"The stored field `{old}` would be ignored, and the new field `{new}` would not get its value. "
                    f"Keep `{old}` in its class while such values are stored."
                )
            used.add(place)
    return ""


def _pairs(before: Iterable[str], now: Iterable[str]) -> Renames:
    gone, added = {*before} - {*now}, {*now} - {*before}
    return {(old, new) for old in gone if not old.startswith("$") for new in added}


def _fields_by_path(types: ParameterTypes) -> dict[str, list[str]]:
    fields: dict[str, list[str]] = {}
    for parent, _, name in (path.rpartition(".") for path in types.classes if "." in path):
        fields.setdefault(parent, []).append(name)
    return fields


def _fields(value: Any) -> Mapping[str, Any]:
    if isinstance(value, Mapping):
        return value
    names = declared_fields(type(value)) or ()
    keys = getattr(value, "__struct_encode_fields__", names)
    return {key: getattr(value, name, None) for key, name in zip(keys, names, strict=True)}


def _objects(
    data: Any, value: Any, node: LayoutNode, layout: Layout, skipped: Collection[type]
) -> Iterator[tuple[dict[str, Any], Any, LayoutNode]]:
    """Yield each JSON object that has become an instance or a TypedDict, with that value."""
    if type(value) in skipped:
        return
    inner: list[tuple[Any, Any, LayoutNode]] = []
    if getattr(value, "__pydantic_root_model__", False):
        inner = [(data, value.root, node)]
    elif type(data) is list:
        items = value.items() if isinstance(value, Mapping) else contents(value) or ()
        inner = [(each, item, layout[node.items]) for each, item in zip(data, items, strict=False)]
    elif type(data) is not dict:
        return
    elif TAG in data and VALUE in data:
        inner = [(data[VALUE], value, node)]
    elif isinstance(value, Mapping) and not node.fields:
        pairs = zip(data, value.values(), strict=False)
        inner = [(data[key], value.get(key, item), layout[node.values]) for key, item in pairs]
    else:
        yield data, value, node
        members: dict[str, Any] = data
        fields, named = _fields(value), {node.aliases.get(key, key): each for key, each in members.items()}
        inner = [(each, fields[key], layout[node.fields.get(key, 0)]) for key, each in named.items() if key in fields]
    for each in inner:
        yield from _objects(*each, layout, skipped)
