"""A migration's `convert`: its parameters name old fields and their types, and it returns the fields to set.

The types are declared because stamps can't supply them: data of 0.5.0 and the results of upgrades have none.

Checked by: tests/app/database/evolution/test_convert.py
"""

import inspect
from collections import deque
from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from types import SimpleNamespace
from typing import Any, Final, NamedTuple, get_type_hints

import msgspec
from msgspec.structs import replace

from ropewalk.app.database.evolution.chain import Migration, Unconvertible
from ropewalk.app.database.evolution.labels import Labeller
from ropewalk.app.database.evolution.parts import (
    Entries,
    Items,
    Member,
    Part,
    Record,
    Scalar,
    Tagged,
    inside_out,
    plain,
)
from ropewalk.app.database.evolution.resolver import TEXT_TYPES, Reading, Resolver
from ropewalk.app.database.evolution.shapes import ANY, Catalog, Kind, Shape
from ropewalk.app.database.evolution.stamps import Stamp
from ropewalk.app.database.rows.arguments.codecs import INVALID, reason_of, to_json
from ropewalk.app.database.rows.codec import RowCodec
from ropewalk.app.database.rows.models.forms import TAG, TextBytesForm, tag_of, untagged
from ropewalk.app.database.rows.serialization.records import class_of_tag
from ropewalk.app.errors import AppUsageError, line_of
from ropewalk.core.signatures import signature_of
from ropewalk.errors import described

_UNTYPED: Final = RowCodec(Any).forms[0]
_LOSSLESS: Final = Reading(is_row=True)


class FieldParameter(NamedTuple):
    """A parameter of a `convert`, whose `kind` refers to the `catalog`."""

    kind: Kind
    catalog: Catalog
    codec: RowCodec
    has_default: bool


@lru_cache(1_024)
def parameters_of(migration: Migration) -> dict[str, FieldParameter]:
    """Return the parameters of a migration's `convert`, if it has one. Raises AppUsageError."""
    if (function := migration.convert) is None:
        return {}
    declared, bound = signature_of(function).parameters, {}
    if isinstance(function, partial):
        bound = function.keywords
        function = function.func
    if not inspect.isroutine(function):
        function = type(function).__call__
    namespace = getattr(inspect.unwrap(function), "__globals__", {})
    try:
        return {name: _parameter(each, namespace) for name, each in declared.items() if name not in bound}
    except (TypeError, NameError) as error:
        problem = f"The `convert` of migration {migration.number} is invalid: {error}."
        raise AppUsageError(problem, where=line_of(function)) from error


def _parameter(declared: inspect.Parameter, namespace: dict[str, Any]) -> FieldParameter:
    if declared.kind not in (declared.POSITIONAL_OR_KEYWORD, declared.KEYWORD_ONLY):
        raise TypeError(f"`{declared.name}` must be an ordinary parameter that is named as a field")
    if declared.annotation is declared.empty:
        raise TypeError(f"`{declared.name}` needs an annotation with the type that the field had")
    holder = SimpleNamespace(__annotations__={declared.name: declared.annotation})
    codec = RowCodec(get_type_hints(holder, namespace, include_extras=True)[declared.name])
    catalog = Catalog()
    kind = catalog.of_form(codec.forms[0])
    catalog.add_subclasses()
    return FieldParameter(kind, catalog, codec, declared.default is not declared.empty)


def converted_fields(convert: Callable[..., object], migration: Migration, record: Record) -> dict[str, Part]:
    """Call `convert` with a record's fields, and return the parts of its result. Raises Unconvertible."""
    title, arguments = f"Migration {migration.number}", {}
    for name, parameter in parameters_of(migration).items():
        if name in record.fields:
            try:
                arguments[name] = _argument(record.fields[name], name, parameter, migration)
            except INVALID as error:
                raise Unconvertible(f"{title} can't read `{name}`: {reason_of(error).rstrip('.')}.") from error
        elif not parameter.has_default:
            raise Unconvertible(f"{title} takes `{name}`, but this {record.names[0]} has {', '.join(record.fields)}.")
    try:
        result = convert(**arguments)
    except Exception as error:
        raise Unconvertible(f"{title} fails on it ({described(error)}).") from error
    if not isinstance(result, Mapping) or not all(isinstance(name, str) and name[:1] != "$" for name in result):
        raise Unconvertible(f"{title} has returned a {type(result).__name__}. Return a dict of the fields to set.")
    fields = {name: _labelled(value) for name, value in result.items()}
    for part in inside_out(Items([*fields.values()])):
        part.returned_by = migration.number
    return fields


def _argument(part: Part, name: str, parameter: FieldParameter, migration: Migration) -> Any:
    if any(isinstance(each, Scalar) and each.hides is not None for each in inside_out(part)):
        raise ValueError("a serializer has changed it")
    # The entry's new name for its class applies only after the call.
    missed = [Migration(migration.number, migration.target, convert=migration.convert)]
    resolver = _ArgumentResolver(parameter.catalog.shapes, parameter.catalog.classes, {}, missed, _LOSSLESS)
    return parameter.codec.load_exact(to_json(resolver.resolve(part, parameter.kind, name, stored=True, judges=True)))


class _ArgumentResolver(Resolver):
    """Writes a field, which may be in public JSON, in the stored form of a parameter's type."""

    def resolve(self, part: Part, kind: Kind, path: str, *, stored: bool, judges: bool) -> Any:
        is_untyped = kind in (None, ANY)
        if isinstance(part, Tagged):
            if is_untyped and class_of_tag(part.tag):
                return plain(part, by_name=False)
            number = self.missed[0].number
            inner = replace(part.inner, returned_by=number) if isinstance(part.inner, Entries) else part.inner
            part = replace(part, inner=inner, returned_by=number)
        elif is_untyped and (isinstance(part, Member) or part.kind in (*TEXT_TYPES, "bytes", "text bytes")):
            lost = part.enum if isinstance(part, Member) else part.kind
            raise ValueError(f"a {lost} in it would arrive as text or a number. Annotate its items too")
        elif isinstance(part, Scalar) and (part.kind, kind) == ("text bytes", "bytes"):
            return msgspec.to_builtins(TextBytesForm(bytes).decode(part.data))
        elif isinstance(part, Scalar) and type(part.data) is not dict:
            part = replace(part, data=plain(part, by_name=False))
        return super().resolve(part, kind, path, stored=stored, judges=judges)


def _labelled(value: Any) -> Part:
    """Return a value with its classes and members named, so that later migrations reach them."""
    cls: Any = type(value)
    if isinstance(value, dict):
        if TAG in value:
            fields = {name: _labelled(each) for name, each in value.items() if name != TAG}
            return Record([value[TAG]], Shape(), fields, is_new=True)
        entries = [(_labelled(key), _labelled(each)) for key, each in value.items()]
        return Entries(entries, as_pairs=any(type(key) is not str for key in value))
    if cls in (list, tuple, set, frozenset, deque):
        ordered = sorted(value, key=repr) if cls in (set, frozenset) else value
        items = Items([*map(_labelled, ordered)])
        return items if cls is list else Tagged(cls.__name__, items)
    data = _UNTYPED.encode(value)
    kind, catalog = _described(cls)
    labeller = Labeller(Stamp(shapes=catalog.shapes), catalog, "", (), len(to_json(data)))
    if tag := tag_of(data):
        return Tagged(tag, labeller.label(untagged(data), kind, None, None, stored=True))
    return labeller.label(data, kind, None, None, stored=True)


@lru_cache(1_024)
def _described(cls: type) -> tuple[Kind, Catalog]:
    catalog = Catalog()
    kind = catalog.of_class(cls)
    catalog.add_subclasses()
    return kind, catalog
