"""Descriptions of types that change when the meaning of stored data may change.

Checked by: tests/app/state_machine/deploys/test_deploys.py
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Literal, NamedTuple

from ropewalk.app.database.rows.arguments.codecs import Codec, to_json
from ropewalk.app.database.rows.codec import RowCodec
from ropewalk.app.database.rows.models.forms import ChoiceForm, OptionalForm, TextBytesForm
from ropewalk.app.database.rows.serialization.encodings import ENCODED
from ropewalk.app.database.rows.serialization.records import RecordForm, UnionForm
from ropewalk.app.database.store.keys import field_names
from ropewalk.app.database.store.schema import ParameterTypes, Positions


class FieldTypes(NamedTuple):
    """By dotted path: the Python types of a row's fields, and the value of each enum member as JSON."""

    types: dict[str, list[str]]
    enums: dict[str, dict[str, str]]


def field_types(codec: RowCodec) -> FieldTypes:
    """Describe a row's fields where JSON Schema doesn't: to it, a dataclass's datetime is any string."""
    types: dict[str, set[str]] = {}
    enums: dict[str, dict[str, str]] = {}
    for path, form in codec.paths:
        own = types.setdefault(path, set())
        if isinstance(form, RecordForm):
            own.add("class")
            for name, zones in form.rules.zones.items():
                types.setdefault(f"{path}.{name}".removeprefix("."), set()).update(zones)
            for name, encoding in form.encodings.declared.items():
                if encoding.encode is not None:
                    inner = f"{path}.{form.row_class.stored_names[name]}".removeprefix(".")
                    types.setdefault(inner, set()).add(ENCODED)
        elif isinstance(form, ChoiceForm) and form.cls is not Literal:
            members = {name: to_json(each).decode() for name, each in form.cls.__members__.items()}
            enums.setdefault(path, {}).update(members)
            own.add("enum")
        elif not isinstance(form, OptionalForm | UnionForm):
            own.add("text bytes" if isinstance(form, TextBytesForm) else form.class_name)
        elif len(form.inner) > 1:
            own.add(f"union of {len(form.inner)}")
    return FieldTypes({path: sorted(each) for path, each in sorted(types.items()) if path}, enums)


def class_names(codec: RowCodec) -> dict[str, list[str]]:
    """Return the names of the types at each path. Unlike `field_types`, they change when a class is renamed."""
    names: dict[str, set[str]] = {}
    for path, form in codec.paths:
        names.setdefault(path, set()).add(form.class_name)
    return {path: sorted(each) for path, each in sorted(names.items()) if path}


def positions_of(codec: RowCodec) -> Positions:
    """Return the order of the fields in a type's named tuples and `array_like` structs."""
    positions: Positions = {}
    for path, form in codec.paths:
        if (order := field_order(form.cls)) is not None:
            positions.setdefault(path, {})[form.cls.__name__] = order
    return positions


def field_order(cls: Any) -> list[str] | None:
    """Return the fields of a named tuple or an `array_like` struct, or None for another type."""
    if getattr(getattr(cls, "__struct_config__", None), "array_like", False):
        return list(cls.__struct_encode_fields__)
    return list(cls._fields) if isinstance(cls, type) and issubclass(cls, tuple) and hasattr(cls, "_fields") else None


def moved_fields(before: Positions, now: Positions) -> Iterator[tuple[str, str, str]]:
    """Yield the path, class and name of each field at another position. A new class may be a renamed one."""
    for path, classes in now.items():
        stored = before.get(path, {})
        gone = [order for name, order in stored.items() if name not in classes]
        for name, fields in classes.items():
            for order in [stored[name]] if name in stored else gone:
                for at, field in enumerate(fields):
                    if field in order and order.index(field) != at:
                        yield path, name, field


def fields_by_class(classes: Iterable[type]) -> dict[str, list[str]]:
    """Return the keys that the JSON objects of classes may have. Classes that share a name count as one."""
    keys: dict[str, set[str]] = {}
    for cls in classes:
        names = cls.__annotations__ if hasattr(cls, "__required_keys__") else field_names(cls)
        if names and not field_order(cls):
            aliases = (each.validation_alias for each in getattr(cls, "__pydantic_fields__", {}).values())
            own = keys.setdefault(cls.__name__, set())
            own.update(
                getattr(cls, "__struct_encode_fields__", names), (each for each in aliases if type(each) is str)
            )
    return {name: sorted(each) for name, each in sorted(keys.items())}


def parameter_types(codecs: Mapping[str, Codec]) -> ParameterTypes:
    """Describe the enums and classes of parameters, by dotted paths that begin with their names."""
    types = ParameterTypes(fields=fields_by_class(cls for each in codecs.values() for cls in each.classes))
    for name, codec in codecs.items():
        # Some types can be arguments, but have no stored form.
        with suppress(TypeError):
            for path, members in field_types(codec.exact).enums.items():
                types.enums[f"{name}.{path}".removesuffix(".")] = members
            for path, classes in positions_of(codec.exact).items():
                types.positions[f"{name}.{path}".removesuffix(".")] = classes
            for inner, form in codec.exact.paths:
                if not isinstance(form, OptionalForm | UnionForm):
                    path = f"{name}.{inner}".removesuffix(".")
                    types.classes[path] = sorted({*types.classes.get(path, ()), form.class_name})
    return types
