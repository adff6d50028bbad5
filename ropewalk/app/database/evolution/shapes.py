"""Types as plain data, so that they can be stored with a value and read without their code.

    "int", "UUID", "any"                      a scalar, or a value of no declared type. All may be null
    "Order"                                   the key of a `Shape`. A second class of that name is "Order#2"
    ["list", T], ["set", T], ["dict", K, V]   collections
    ["tuple", A, B], ["union", A, B]
    ["literal", "a", 1]
    ["object", "Order", {"payment": T}]       one value with its actual classes. A dict has the key "any"

Promise:    these forms are stored.
Checked by: tests/app/database/evolution/test_matrix.py
"""

import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from enum import Enum, Flag
from functools import lru_cache
from typing import Any, Final, Literal

import msgspec

from ropewalk.app.database.limits import NESTING_MAX
from ropewalk.app.database.rows.arguments.codecs import Codec, to_json, varying_defaults
from ropewalk.app.database.rows.arguments.layouts import declared_fields as declarations
from ropewalk.app.database.rows.arguments.layouts import default_json
from ropewalk.app.database.rows.models import forms
from ropewalk.app.database.rows.models.classes import declared_fields, has_fields
from ropewalk.app.database.rows.serialization.records import AnyForm, Forms, RecordForm, UnionForm
from ropewalk.app.database.rows.tables.fingerprints import field_order
from ropewalk.core.codec import checksum

type Kind = Any
"""A type in one of the forms above, or None if it is unknown."""

ANY: Final = "any"
ARGUMENTS: Final = ""
"""The key of the shape whose fields are a function's parameters."""


class Shape(msgspec.Struct, omit_defaults=True):
    """A class. Its JSON is an object, unless `layout` says otherwise. `defaults` and `members` have JSON texts.

    `optional` fields may be absent, but have no constant default. A serializer may change the public JSON of the
    `serialized` ones. `head` is a struct's tag.
    """

    fields: dict[str, Kind] = {}
    layout: Literal["", "array", "root", "alias", "enum", "flag"] = ""
    defaults: dict[str, str] = {}
    optional: list[str] = []
    aliases: dict[str, str] = {}
    members: dict[str, str] = {}
    serialized: list[str] = []
    head: dict[str, Any] = {}
    bases: list[str] = []


type Shapes = Mapping[str, Shape]


class Catalog:
    """The shapes of this process's classes. `former_names` returns the renamed fields that a class still accepts."""

    def __init__(self, former_names: Callable[[type], Mapping[str, str]] = lambda _: {}) -> None:
        self.shapes: dict[str, Shape] = {}
        self.classes: dict[str, type] = {}
        self._former_names = former_names
        self._keys: dict[object, str] = {}

    def of_codec(self, codec: Codec) -> Kind:
        """Describe the type of an argument or result."""
        # Some types can be arguments, but have no stored form.
        with suppress(TypeError):
            return self.of_form(codec.exact.forms[0])
        return ANY

    def of_class(self, hint: Any) -> Kind:
        """Describe a class that no annotation names."""
        for in_pydantic in (False, True) if "pydantic" in sys.modules else (False,):
            with suppress(TypeError, NameError):
                return self.of_form(Forms(keeps_unset=False).of(hint, in_pydantic))
        return ANY

    def of_form(self, form: forms.Form) -> Kind:
        """Describe a type by its stored form."""
        if isinstance(form, RecordForm):
            return self._named(form.row_class.hint, form.cls, lambda: self._record(form))
        if isinstance(form, forms.ChoiceForm):
            if form.cls is Literal:
                return ["literal", *msgspec.json.decode(to_json(form.choices))]
            members = {name: to_json(each).decode() for name, each in form.cls.__members__.items()}
            shape = Shape(layout="flag" if issubclass(form.cls, Flag) else "enum", members=members)
            return self._named(form.cls, form.cls, lambda: shape)
        if isinstance(form, forms.MappingForm) and form.members:
            return self._named(form, form.name, lambda: Shape(self._all(form.members), optional=[*form.members]))
        if isinstance(form, forms.ConvertedForm) and (order := field_order(form.cls)):
            fields = dict(zip(order, form.inner[0].inner, strict=True))
            defaults = {name: default_json(each).decode() for name, each in form.cls._field_defaults.items()}
            defaults = {name: each for name, each in defaults.items() if each}
            return self._named(form.name, form.cls, lambda: Shape(self._all(fields), "array", defaults))
        if isinstance(form, UnionForm) and len(form.inner) == 1:
            return self._named(form, form.class_name, lambda: Shape(self._all({"root": form.inner[0]}), "alias"))
        if isinstance(form, forms.OptionalForm):
            return self.of_form(form.inner[0])
        if container := _CONTAINERS.get(type(form)):
            return ["set" if form.cls in (set, frozenset) else container, *map(self.of_form, form.inner)]
        if isinstance(form, forms.TextBytesForm):
            return "text bytes"
        return ANY if isinstance(form, AnyForm) else form.class_name

    def of_actual(self, actual: Any) -> Kind:
        """Describe the result of `actual_type`."""
        match actual:
            case type():
                return self.of_class(actual)
            case ("object", cls, members):
                return ["object", self.of_actual(cls), {name: self.of_actual(each) for name, each in members}]
            case (container, *inner):
                return [container, *map(self.of_actual, inner)]
        return actual

    def add_subclasses(self, *, but: type | None = None) -> None:
        """Describe the subclasses of the known classes too, which a stored value may have in their place."""
        count = -1
        while count < (count := len(self.classes)):
            for cls in [each for each in self.classes.values() if has_fields(each) and each is not but]:
                subclasses: list[type] = cls.__subclasses__()
                for each in subclasses:
                    if each.__name__ not in self.shapes and not each.__module__.startswith(
                        "ropewalk.app.database.rows"
                    ):
                        self.of_class(each)

    def _all(self, fields: Mapping[str, forms.Form]) -> dict[str, Kind]:
        return {name: self.of_form(each) for name, each in fields.items()}

    def _named(self, identity: object, cls: type | str, describe: Callable[[], Shape]) -> str:
        if (identity, cls) not in self._keys:
            name = name_of(cls if isinstance(cls, str) else cls.__name__)
            count = sum(name_of(each) == name for each in self.shapes)
            key = self._keys[identity, cls] = f"{name}#{count + 1}" if count else name
            # A class may refer to itself.
            self.shapes[key] = Shape()
            self.shapes[key] = describe()
            if not isinstance(cls, str):
                self.classes[key] = cls
        return self._keys[identity, cls]

    def _record(self, form: RecordForm) -> Shape:
        cls, row_class, names = form.cls, form.row_class, form.row_class.stored_names
        shape = Shape(self._all({names[name]: each for name, each in form.fields.items()}), head=dict(form.head))
        if row_class.config.get("use_enum_values"):
            shape.fields |= {
                name: kind for name, each in row_class.hints.items() if (kind := self.of_class(each)) != ANY
            }
        shape.layout = "root" if form.is_root else "array" if field_order(cls) else ""
        shape.bases = class_names(cls)[1:]
        declared, varying = declarations(row_class.hint) or {}, varying_defaults(cls)
        infos = getattr(cls, "__pydantic_fields__", {})
        paths = {name: _alias_paths(each.alias) for name, each in declared.items()}
        for name, key in names.items():
            is_excluded = getattr(infos.get(name), "exclude", False)
            # An excluded field's default may be a secret, and a field with a path only seems to be omitted.
            is_recorded = not is_excluded and all(len(each) == 1 for each in paths.get(name, ()))
            # The app's factories may raise anything, and a required field raises ValueError.
            with suppress(Exception):
                is_constant = key not in varying or _is_constant_model(getattr(infos.get(name), "default_factory", 0))
                if is_constant and (json := default_json(row_class.default(name, {}))) and is_recorded:
                    shape.defaults[key] = json.decode()
                else:
                    shape.optional.append(key)
            is_changed = name in form.rules.reformatted or getattr(form.rules, "has_serializer", False)
            if is_changed or is_excluded:
                shape.serialized.append(key)
        aliases = {path[0]: name for name, each in paths.items() for path in each if len(path) == 1}
        aliases |= self._former_names(cls)
        shape.aliases = {old: new for old, new in aliases.items() if old not in shape.fields and new in shape.fields}
        return shape


_CONTAINERS: Final = {
    forms.ArrayForm: "list",
    forms.TupleForm: "tuple",
    forms.MappingForm: "dict",
    UnionForm: "union",
}


def types_digest(root: Kind, shapes: Shapes) -> bytes:
    """Return a checksum of a type. It leaves out the defaults, which may come from the environment."""
    return checksum(
        to_json([root, {key: msgspec.structs.replace(each, defaults={}) for key, each in shapes.items()}])
    )


def name_of(key: str) -> str:
    """Return the name of the class that has a key."""
    return key.partition("#")[0].partition("[")[0]


def class_names(cls: type) -> list[str]:
    """Return the names of a class, and of the classes that it inherits fields from."""
    return [*dict.fromkeys(name_of(each.__name__) for each in cls.__mro__ if each is cls or declared_fields(each))]


def names_in(shapes: Shapes) -> set[str]:
    """Return the targets whose migrations concern some shapes."""
    return {name for key, each in shapes.items() for name in (name_of(key), *each.bases) if name}


def parts_of(kind: Kind, shapes: Shapes, seen: set[str] | None = None) -> Iterator[Kind]:
    """Yield a declared type, and all types in it."""
    seen = set() if seen is None else seen
    inner = []
    if type(kind) is list:
        inner = [] if kind[0] in ("literal", "object") else kind[1:]
    elif kind in shapes and kind not in seen:
        seen.add(kind)
        inner = [*shapes[kind].fields.values()]
    yield kind
    for each in inner:
        yield from parts_of(each, shapes, seen)


def names_within(kind: Kind, shapes: Shapes) -> set[str]:
    """Return the targets whose migrations concern a type."""
    return names_in({each: shapes[each] for each in parts_of(kind, shapes) if type(each) is str and each in shapes})


def has_open_union(kind: Kind, shapes: Shapes, *, with_dicts: bool = True) -> bool:
    """Return True if a type has a union of a class with another or a dict, between which JSON may not decide."""
    for union in (each[1:] for each in parts_of(kind, shapes) if type(each) is list and each[0] == "union"):
        plain = [each for each in union if not names_within(each, shapes)]
        if len(union) - len(plain) + any(with_dicts and each[0] == "dict" for each in plain) > 1:
            return True
    return False


def actual_type(value: Any, depth: int = 0) -> Any:
    """Return the classes in a value in a hashable form, or `ANY` for plain data."""
    cls: Any = type(value)
    if cls in forms.SCALARS or depth > NESTING_MAX:
        return ANY
    if isinstance(value, dict):
        if forms.SCALARS.issuperset(map(type, (*value, *value.values()))):
            return ANY
        items = [actual_type(each, depth + 1) for each in value.values()]
        if len({*items}) > 1 and all(type(each) is str for each in value):
            return "object", ANY, tuple(each for each in zip(value, items, strict=True) if each[1] != ANY)
        return _collection("dict", [*map(actual_type, value)], items)
    if (fields := _open_fields(cls)) is not None:
        members = [
            (key, actual_type(getattr(value, name, None), depth + 1), is_union) for name, key, is_union in fields
        ]
        known = tuple((key, each) for key, each, is_union in members if is_union or each != ANY)
        return ("object", cls, known) if known else cls
    if not isinstance(value, list | tuple | deque | set | frozenset) or forms.SCALARS.issuperset(map(type, value)):
        return ANY
    items = [actual_type(each, depth + 1) for each in value]
    is_alike = len({*items}) == 1 or isinstance(value, set | frozenset)
    return _collection("list", items) if is_alike else ("tuple", *items)


def _collection(container: str, *parts: list[Any]) -> Any:
    kinds = [each[0] if len({*each}) == 1 else ("union", *dict.fromkeys(each)) for each in parts]
    return ANY if {*kinds} == {ANY} else (container, *kinds)


@lru_cache(4_096)
def _open_fields(cls: Any) -> list[tuple[str, str, bool]] | None:
    """Return a class's fields with `Any` or an open union: each name and key, and True for the latter."""
    if issubclass(cls, Enum):
        return []
    if (names := declared_fields(cls) or field_order(cls)) is None:
        return None
    catalog = Catalog()
    shape, shapes = catalog.shapes.get(catalog.of_class(cls), Shape()), catalog.shapes
    return [
        (name, key, has_open_union(kind, shapes))
        for name, (key, kind) in zip(names, shape.fields.items(), strict=False)
        if ANY in parts_of(kind, shapes) or has_open_union(kind, shapes)
    ]


def _alias_paths(alias: Any) -> list[list[Any]]:
    """Return the places in JSON at which Pydantic looks for a field with a `validation_alias`."""
    return [getattr(each, "path", [each]) for each in getattr(alias, "choices", [alias]) if each]


def _is_constant_model(factory: Any) -> bool:
    """Return True for a model as a default factory, whose result a call's JSON may omit."""
    fields = getattr(factory, "model_fields", None)
    return fields is not None and all(
        _is_constant_model(fields[each].default_factory) for each in varying_defaults(factory)
    )
