"""A plan as a function for a page of stored rows, in which the fields that it doesn't touch stay bytes.

    page ──one decoding──► touched fields as data, the others raw ──`direct`──► JSON ──the new class──► rows

The new class still reads each row, which checks its bounds. The row is encoded again only if the JSON may lack a
default, or have another order.

Promise:    each row that it returns has the bytes that the general conversion gives it.
Checked by: tests/app/database/evolution/test_plans.py
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from time import monotonic
from typing import Any, Final

import msgspec
from msgspec.structs import astuple

from ropewalk.app.database.evolution.direct import DEPTH_MAX, Unplanned, direct_converter, fields_read, has_classes
from ropewalk.app.database.evolution.plans import ChangePlan, Effect, TypeTree
from ropewalk.app.database.evolution.shapes import Kind
from ropewalk.app.database.rows.codec import MARK, RowCodec
from ropewalk.app.database.rows.definitions import PageConversion

_encode: Final = msgspec.json.Encoder().encode


def page_conversion(plan: ChangePlan, codec: RowCodec) -> PageConversion | None:
    """Return the function for pages of untagged rows, or None if there is none. It raises for an unusual row."""
    if plan.old.root not in plan.old.shapes:
        return None
    old, new = (each.shapes[each.root].fields for each in (plan.old, plan.new))
    sources = {name: source for name, source in plan.class_plan(plan.old.root).sources.items() if name in new}
    unchanged = {source for name, source in sources.items() if plan.effect_on(old[source], new[name]) is Effect.NONE}
    raw = {}
    for name in unchanged - fields_read(plan):
        with suppress(Unplanned):
            raw[name] = _raw_type(old[name], plan.old, 0)
    if (direct := direct_converter(plan, codec.forms[0], untouched=raw.keys())) is None:
        return None
    names, new_names = [*old], [*new]
    decode: Callable[[bytes], list[Any]] = msgspec.json.Decoder(
        _list_of(_struct({name: raw.get(name, Any) for name in names}))
    ).decode
    ordered = _struct(dict.fromkeys(new_names, Any))
    # A scalar of another type is replaced by the function, whose results are encoded as the table would.
    is_canonical = codec.dump_valid is not None and all(
        each in unchanged or (type(old[each]) is str and old[each] not in plan.old.shapes)
        for each in sources.values()
    )

    def convert(jsons: Sequence[bytes], ends_s: float) -> list[tuple[Any, bytes]]:
        converted = []
        for stored in decode(b"[%b]" % b",".join(jsons)):
            fields = direct(dict(zip(names, astuple(stored), strict=False)))
            if is_canonical and fields.keys() == new.keys():
                json = _encode(ordered(*map(fields.__getitem__, new_names))) + MARK
                converted.append((codec.checked_row(json), json))
            else:
                converted.append(codec.normalized_row(_encode(fields)))
            if monotonic() >= ends_s:
                break
        return converted

    return convert


def _raw_type(kind: Kind, types: TypeTree, depth: int) -> Any:
    """Return a type that keeps a value's scalars as bytes, and refuses an object with other fields than its class."""
    if not has_classes(kind, types):
        return msgspec.Raw
    match kind:
        case ["list", item]:
            return _list_of(_raw_type(item, types, depth)) | None
        case str() if depth < DEPTH_MAX and not ((shape := types.shapes[kind]).layout or shape.head):
            return _struct({name: _raw_type(each, types, depth + 1) for name, each in shape.fields.items()}) | None
    raise Unplanned


def _struct(types: Mapping[str, Any]) -> Any:
    """Return a struct with exactly these members, whose names need not be identifiers."""
    names = {f"field{number}": name for number, name in enumerate(types)}
    fields = [(field, types[name]) for field, name in names.items()]
    return msgspec.defstruct("Fields", fields, rename=names, forbid_unknown_fields=True, gc=False)


def _list_of(item: Any) -> Any:
    return list[item]
