"""Descriptions of code and types that change when the meaning of stored data may change.

Checked by: tests/app/test_deploys.py
"""

import inspect
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import date, time, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from functools import cached_property, partial
from operator import attrgetter, itemgetter, methodcaller
from types import CodeType, ModuleType
from typing import Any, Final, Literal, NamedTuple
from uuid import UUID

from ropewalk.app.rows.codec import RowCodec
from ropewalk.app.rows.codecs import Codec, to_json
from ropewalk.app.rows.forms import ChoiceForm, OptionalForm, TextBytesForm
from ropewalk.app.rows.records import RecordForm, UnionForm
from ropewalk.app.store.schema import ParameterTypes, Positions
from ropewalk.core.codec import checksum

_CONSTANTS: Final = (str, bytes, int, float, Decimal, UUID, date, time, timedelta, tzinfo, Enum, re.Pattern, range)
_GETTERS: Final = (attrgetter, itemgetter, methodcaller)
_HOOKS: Final = ("__post_init__", "model_post_init")
_ADDRESS: Final = re.compile(r" at 0x\w+")


class Behavior(NamedTuple):
    """A checksum of functions and all that they refer to, and the words in them, which include the fields used."""

    checksum: str
    words: frozenset[str]


def behavior_of(functions: Iterable[object], row_type: type = object, *, with_mutable: bool = True) -> Behavior:
    """Describe functions with the constants, helper functions and methods of `row_type` that they name."""
    seen: set[int] = set()

    def describe(value: Any, names: list[str], folder: str) -> Any:
        if value is None or isinstance(value, _CONSTANTS + _GETTERS):
            return _ADDRESS.sub("", repr(value))
        inner = partial(describe, names=names, folder=folder)
        if isinstance(value, tuple | frozenset):
            return list(map(inner, value)) if isinstance(value, tuple) else sorted(map(inner, value), key=repr)
        if id(value) in seen or (isinstance(value, list | set | dict) and not with_mutable):
            return ""
        if isinstance(value, type | ModuleType):
            is_own = isinstance(value, type) or not _is_foreign(getattr(value, "__file__", None) or "<", folder)
            members = [inspect.getattr_static(value, name, None) for name in names if is_own]
            return [inner(each) for each in members if each is not None and not isinstance(each, type | ModuleType)]
        seen.add(id(value))
        if isinstance(value, list | set | dict):
            return inner(
                frozenset(value) if isinstance(value, set) else (*getattr(value, "items", value.__iter__)(),)
            )
        if isinstance(value, partial):
            return inner((value.func, value.args, value.keywords))
        if isinstance(value, property | cached_property):
            return inner(value.fget if isinstance(value, property) else value.func)
        if not inspect.isroutine(value) or not inspect.isfunction(function := inspect.unwrap(value)):
            return ""
        code = function.__code__
        if folder and _is_foreign(code.co_filename, folder):
            return function.__qualname__
        names = sorted(set(_names_in(code)))
        cells = [each.cell_contents for each in function.__closure__ or () if each != type(each)()]
        used = (*cells, function.__defaults__, row_type, *(function.__globals__.get(name) for name in names))
        return [source_of(function), names, describe(used, names, folder or code.co_filename.rpartition("/")[0])]

    text = to_json([describe(each, [], "") for each in functions])
    return Behavior(checksum(text).hex(), frozenset(re.findall(r"\w+", text.decode())))


def hooks_of(row_type: type, words: frozenset[str], fields: Iterable[str]) -> list[object]:
    """Return the hooks of a class that may derive an attribute which is among these words, and is not a field."""
    hooks = [hook for name in _HOOKS if inspect.isfunction(hook := getattr(row_type, name, None))]
    return [each for each in hooks if words.intersection(each.__code__.co_names).difference(fields)]


def source_of(function: Callable[..., object] | None) -> str:
    """Return a text that changes with a function's code, and if possible not with the version of Python."""
    if function is None:
        return ""
    try:
        return "".join(inspect.getsource(function).split())
    except (OSError, TypeError):
        code = getattr(function, "__code__", None)
        if code is None:
            return getattr(function, "__qualname__", type(function).__qualname__)
        constants = [each for each in code.co_consts if isinstance(each, str | int | float)]
        return repr((code.co_code, code.co_names, constants))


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
        cls = form.cls
        if getattr(getattr(cls, "__struct_config__", None), "array_like", False):
            positions.setdefault(path, {})[cls.__name__] = list(cls.__struct_encode_fields__)
        elif isinstance(cls, type) and issubclass(cls, tuple) and hasattr(cls, "_fields"):
            positions.setdefault(path, {})[cls.__name__] = list(cls._fields)
    return positions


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


def parameter_types(codecs: Mapping[str, Codec]) -> ParameterTypes:
    """Describe the enums and classes of parameters, by dotted paths that begin with their names."""
    types = ParameterTypes()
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


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _names_in(each)


def _is_foreign(file: str, own_folder: str) -> bool:
    """Return True for the file of a library, whose update should rebuild no index."""
    return ("/lib/python" in file and not file.startswith(f"{own_folder}/")) or file == "<"
