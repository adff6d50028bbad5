"""The comparison of a table's fields in two releases: whether the later one has only added to them.

Checked by: tests/app/state_machine/deploys/test_rollbacks.py
"""

import json
from collections.abc import Iterator
from itertools import product
from typing import Any, Final

from msgspec.structs import replace

from ropewalk.app.database.rows.codec import RowCodec
from ropewalk.app.database.rows.models.forms import Form, OptionalForm
from ropewalk.app.database.rows.serialization.records import RecordForm
from ropewalk.app.database.rows.tables.fingerprints import field_order
from ropewalk.app.database.store.schema import Additions, TableSchema

_LOWER_BOUNDS: Final = ("minimum", "exclusiveMinimum", "minLength", "minItems", "minProperties")
_UPPER_BOUNDS: Final = ("maximum", "exclusiveMaximum", "maxLength", "maxItems", "maxProperties")
_BOUNDS: Final = frozenset((*_LOWER_BOUNDS, *_UPPER_BOUNDS, "pattern", "multipleOf"))


def additions(earlier: TableSchema, later: TableSchema) -> Additions:
    """Return the new fields and enum members of a table for which `other_changes` yields nothing."""
    new = {*later.fields, *later.types} - {*earlier.fields, *earlier.types}
    private = {later.stored_names[name] for name in later.private or ()}
    widened = [
        path
        for path, text in earlier.fields.items()
        if text != later.fields.get(path, text) and _choices(text)[0] != _choices(later.fields[path])[0]
    ]
    widened += [path for path, members in earlier.enums.items() if members != later.enums.get(path)]
    return Additions(
        {path: path.partition(".")[0] in private for path in sorted(new) if path.rpartition(".")[0] not in new},
        sorted({path.partition(".")[0] for path in widened}),
    )


def other_changes(earlier: TableSchema, later: TableSchema, codec: RowCodec) -> Iterator[str]:
    """Describe each change of fields that the earlier release couldn't keep. The codec is of either release."""
    for path in sorted({*earlier.fields, *earlier.types}):
        if path not in later.fields and path not in later.types:
            yield f"`{path}` is gone"
        elif not _has_only_grown(earlier, later, path):
            yield f"`{path}` has another type or bound"
    objects, key = {*_single_objects(codec.forms[0], "")}, {earlier.stored_names.get(each) for each in earlier.key}
    for path in additions(earlier, later).fields:
        if "required" in later.fields.get(path, "").split():
            yield f"`{path}` has no default"
        elif path in map(later.stored_names.get, later.derived):
            yield f"`{path}` is derived, and would go stale"
        elif path.rpartition(".")[0] not in objects or path.partition(".")[0] in key:
            yield f"`{path}` is inside a collection, a union, a recursive class, an encoded field or the key"
    if earlier.extras is not None and {"", *earlier.types}.intersection(later.extras or ()) - {*earlier.extras}:
        yield "a class now allows extra fields"
    if earlier.key != later.key:
        yield "the key has other fields"


def with_bounds_of(earlier: TableSchema, later: TableSchema) -> TableSchema:
    """Return the later table with the earlier one's bounds."""
    return replace(later, fields=later.fields | {path: earlier.fields[path] for path in _rebounded(earlier, later)})


def loosened_fields(earlier: TableSchema, later: TableSchema) -> Iterator[str]:
    """Yield the fields in which the later table's bounds admit values that the earlier one's may refuse."""
    for path in _rebounded(earlier, later):
        # A container shares its path with its items, so several schemas may be of one kind.
        pairs = product(_schemas(earlier.fields[path]), _schemas(later.fields[path]))
        if not all(
            _is_implied(keyword, old[keyword], new.get(keyword))
            for old, new in pairs
            if _without_bounds(old) == _without_bounds(new)
            for keyword in _BOUNDS & old.keys()
        ):
            yield path


def _rebounded(earlier: TableSchema, later: TableSchema) -> Iterator[str]:
    """Yield the fields that differ in their bounds, and in nothing else."""
    for path, text in earlier.fields.items():
        if (other := later.fields.get(path, text)) != text:
            old, new = (
                ("required" in each.split(), {*map(_without_bounds, _schemas(each))}) for each in (text, other)
            )
            if old == new:
                yield path


def _without_bounds(schema: dict[str, Any]) -> str:
    return json.dumps({name: each for name, each in schema.items() if name not in _BOUNDS})


def _is_implied(keyword: str, bound: Any, tighter: Any) -> bool:
    if not (isinstance(bound, int | float) and isinstance(tighter, int | float)) or keyword == "multipleOf":
        return bool(bound == tighter)
    return bound <= tighter if keyword in _LOWER_BOUNDS else bound >= tighter


def _has_only_grown(earlier: TableSchema, later: TableSchema, path: str) -> bool:
    old_order, new_order = (sorted(each.positions.get(path, {}).values()) for each in (earlier, later))
    (old_choices, old_rules), (new_choices, new_rules) = (
        _choices(each.fields.get(path, "")) for each in (earlier, later)
    )
    return (
        earlier.types.get(path) == later.types.get(path)
        and earlier.enums.get(path, {}).items() <= later.enums.get(path, {}).items()
        and old_order == new_order
        and old_choices <= new_choices
        and old_rules == new_rules
    )


def _choices(text: str) -> tuple[set[str], set[str]]:
    """Split an entry of `TableSchema.fields` into the values that it lists, and its other keywords."""
    choices, rules = set[str](), set[str]()
    for schema in _schemas(text):
        choices.update(map(json.dumps, [schema.pop("const")] if "const" in schema else schema.pop("enum", ())))
        rules.add(json.dumps(schema))
    return choices, rules


def _schemas(text: str) -> Iterator[dict[str, Any]]:
    """Yield the JSON Schemas in an entry of `TableSchema.fields`."""
    text = text.strip().removeprefix("required")
    while text := text.lstrip():
        schema, end = json.JSONDecoder().raw_decode(text)
        yield schema
        text = text[end:]


def _single_objects(form: Form, path: str) -> Iterator[str]:
    """Yield the paths that name at most one JSON object of a row. Only there can a field be found again."""
    form = form.inner[0] if isinstance(form, OptionalForm) else form
    if not isinstance(form, RecordForm) or form.is_root or any(form in each.reachable(set()) for each in form.inner):
        return
    if field_order(form.cls) is None:
        yield path
        for name, stored in form.row_class.stored_names.items():
            if name not in form.encodings.declared and name not in form.rules.serialized:
                yield from _single_objects(form.fields[name], f"{path}.{stored}".removeprefix("."))
