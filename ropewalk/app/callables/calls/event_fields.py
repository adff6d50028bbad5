"""The fields in an event's data: those that its handler reads, and those that its source's classes have.

Not given:  the fields of an undeclared dict, of a named tuple, or of a class inside itself.
Checked by: tests/app/node/background/test_event_contracts.py
"""

import re
from collections.abc import Iterator, Set
from functools import lru_cache
from itertools import islice
from typing import Any, Final, NamedTuple

from ropewalk.app.database.evolution.shapes import Kind, Shape, Shapes, name_of
from ropewalk.app.database.evolution.stamps import Declared, Stamp
from ropewalk.core.event_fields import ReadField, path_below

_CLASSES_MAX: Final = 1_000
"""Classes that refer to each other have very many paths."""

_STEPS: Final = re.compile(r"\[\]|\{\}|[^.\[{]+")


class PlacedClass(NamedTuple):
    """A class at a path in an event's data. It `is_certain` unless it is one member of a union."""

    path: str
    name: str
    shape: Shape
    is_certain: bool

    def has(self, field: ReadField) -> bool:
        """Return True if the class has a field under any of its names."""
        return not field.names.isdisjoint([*self.shape.fields, *self.shape.head])

    def may_read(self, written: PlacedClass) -> bool:
        """Return False if a tag, a literal or a required field rules out that this class takes a written one."""
        own, other = self.shape, written.shape
        if any(other.head.get(name, tag) != tag for name, tag in own.head.items()):
            return False
        for name, kind in own.fields.items():
            match kind, other.fields.get(name):
                case ["literal", *accepted], ["literal", *sent] if not any(each in accepted for each in sent):
                    return False
            if name not in (*own.defaults, *own.optional) and not written.has(_field_of(self, name)):
                return False
        return True


class HandlerField(NamedTuple):
    """A field of a handler's data. If it `is_required`, no event is valid without it."""

    field: ReadField
    is_required: bool


class ReadObject(NamedTuple):
    """The objects at a path in a handler's data: all `names` that it knows, and the defaults that each has."""

    path: str
    names: frozenset[str]
    optional: list[ReadField]


def declared_fields(declared: Declared) -> list[HandlerField]:
    """Return the fields of a handler's type, outer ones first."""
    fields: dict[str, HandlerField] = {}
    for cls in classes_in(declared.root, declared.shapes):
        parent = fields.get(cls.path.rstrip("[]{}"))
        is_needed = cls.is_certain and (parent is None or parent.is_required)
        for name in cls.shape.fields:
            has_default = name in cls.shape.defaults or name in cls.shape.optional
            field = _field_of(cls, name)
            fields[field.path] = HandlerField(field, is_needed and not has_default)
    return [*fields.values()]


def read_objects(declared: Declared) -> list[ReadObject]:
    """Return the places of a handler's classes."""
    places: dict[str, list[PlacedClass]] = {}
    for cls in classes_in(declared.root, declared.shapes):
        places.setdefault(cls.path, []).append(cls)
    objects = []
    for path, classes in places.items():
        names = {name for each in classes for name in (*each.shape.fields, *each.shape.aliases, *each.shape.head)}
        first = classes[0]
        optional = [_field_of(first, each) for each in dict.fromkeys([*first.shape.defaults, *first.shape.optional])]
        shared = [field for field in optional if all(each.has(field) for each in classes)]
        objects.append(ReadObject(path, frozenset(names), shared))
    return objects


def ignores(declared: Declared, path: str) -> bool:
    """Return True if a handler's classes have no field that leads to a path."""
    names = {each.path: each.names for each in read_objects(declared)}
    parent = ""
    for step in _steps_of(path):
        if step in ("[]", "{}"):
            parent += step
        elif step not in names.get(parent, [step]):
            return True
        else:
            parent = path_below(parent, step)
    return False


def classes_in(root: Kind, shapes: Shapes) -> list[PlacedClass]:
    """Return the classes in a type, outer ones first."""
    return [*islice(_classes("", root, shapes, frozenset(), is_certain=True), _CLASSES_MAX)]


def written_classes(stamp: Stamp, path: str) -> list[PlacedClass]:
    """Return the source's classes at a path in an event's data. All its declared dicts count as one class."""
    classes = _classes_at(path, stamp.actual, stamp.shapes)
    if path in stamp.dicts:
        classes.append(PlacedClass(path, "TypedDict", Shape(dict.fromkeys(stamp.dicts[path])), is_certain=False))
    return classes


def lacking_type(stamp: Stamp, reader: Declared, field: ReadField) -> str:
    """Describe a type in an event that lacks a field of a handler's type. Return an empty string if none does."""
    own = _classes_at(field.parent, reader.root, reader.shapes)
    for written in written_classes(stamp, field.parent):
        # Of a union, another member may take this class.
        takers = [each for each in own if each.may_read(written)]
        if not written.has(field) and all(each.has(field) for each in takers or own):
            return f"Its {written.name} has {', '.join(written.shape.fields) or 'no fields'}."
    if field.path in stamp.lost and all(each.has(field) for each in own):
        return "Its declared type has no such field."
    return ""


def is_absent(data: Any, field: ReadField) -> bool:
    """Return True if decoded JSON has an object in the place of a field's class, and that object lacks the field."""
    return any(field.names.isdisjoint(each) for each in objects_at(data, field.parent))


def objects_at(data: Any, path: str) -> list[dict[Any, Any]]:
    """Return the objects at a path in decoded JSON."""
    if not path:
        return [data] if isinstance(data, dict) else []
    values = [data]
    for step in _steps_of(path):
        objects = [each for each in values if isinstance(each, dict)]
        if step == "[]":
            values = [item for each in values if isinstance(each, list) for item in each]
        elif step == "{}":
            values = [item for each in objects for item in each.values()]
        else:
            values = [each.get(step) for each in objects]
    return [each for each in values if isinstance(each, dict)]


@lru_cache(1_024)
def _steps_of(path: str) -> list[str]:
    return _STEPS.findall(path)


def _field_of(cls: PlacedClass, name: str) -> ReadField:
    aliases = tuple(alias for alias, target in cls.shape.aliases.items() if target == name)
    return ReadField(path_below(cls.path, name), aliases)


def _classes_at(path: str, root: Kind, shapes: Shapes) -> list[PlacedClass]:
    return [each for each in classes_in(root, shapes) if each.path == path]


def _classes(
    path: str, kind: Kind, shapes: Shapes, enclosing: Set[str], *, is_certain: bool
) -> Iterator[PlacedClass]:
    """Yield the classes in a type, which is in one of the forms of `evolution.shapes`."""
    inner: list[tuple[str, Kind]] = []
    match kind:
        case ["list" | "set", item]:
            inner = [(f"{path}[]", item)]
        case ["dict", _, value]:
            inner = [(f"{path}{{}}", value)]
        case ["tuple", *items]:
            inner, is_certain = [(f"{path}[]", each) for each in items], False
        case ["union", *members]:
            inner, is_certain = [(path, each) for each in members], False
        case ["object", cls, dict() as members]:
            inner = [(path, cls), *((path_below(path, name), each) for name, each in members.items())]
        case str() if kind in shapes and kind not in enclosing:
            shape, enclosing = shapes[kind], enclosing | {kind}
            if shape.layout in ("root", "alias"):
                inner = [(path, each) for each in shape.fields.values()]
            elif not shape.layout:
                yield PlacedClass(path, name_of(kind), shape, is_certain)
                inner = [(path_below(path, name), each) for name, each in shape.fields.items()]
    for inner_path, inner_kind in inner:
        yield from _classes(inner_path, inner_kind, shapes, enclosing, is_certain=is_certain)
