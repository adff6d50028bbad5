"""Keeps the unset fields of Pydantic models unset on their way through JSON, so that `exclude_unset=True` works.

An argument and a step's result leave such fields out. A signal keeps them, since its reader may want a dict or
another class, and has their *paths* in its stamp:

    {"phone": true, "lines": {"0": {"note": true}}}

Promise:    that form is stored.
Checked by: tests/app/callables/workflows/test_unset_fields.py, tests/app/callables/test_arguments.py
"""

from collections.abc import Mapping
from typing import Any, Literal, get_args, get_origin

import msgspec

from ropewalk.app.database.rows.arguments.codecs import CONSTANT_FACTORIES, to_json
from ropewalk.app.database.rows.models.forms import contents, same
from ropewalk.app.database.store.keys import field_names
from ropewalk.core.json_layouts import decode_exactly

type Paths = dict[str, Any]


def without_unset(json: bytes, value: Any, *, also_derived: bool = False) -> bytes:
    """Return a value's JSON without the unset fields of its models, if validation gives them the same defaults."""
    removed = []

    def visit(data: Any, value: Any) -> None:
        if getattr(value, "__pydantic_root_model__", False):
            return visit(data, value.root)
        if type(data) is dict and (names := field_names(type(value))) is not None:
            for name, field in getattr(type(value), "model_fields", {}).items():
                if (
                    name not in value.model_fields_set
                    and name in data
                    and (_is_default(getattr(value, name), field) or (also_derived and is_derived(value, name)))
                ):
                    removed.append(data.pop(name))
            keys = getattr(value, "__struct_encode_fields__", names)
            pairs: Any = [
                (data[key], getattr(value, name)) for key, name in zip(keys, names, strict=True) if key in data
            ]
        elif type(data) is dict:
            pairs = zip(data.values(), value.values(), strict=False) if isinstance(value, Mapping) else ()
        else:
            pairs = zip(data, value, strict=False) if type(data) is list and isinstance(value, list | tuple) else ()
        for inner_data, inner in pairs:
            if type(inner_data) in (dict, list):
                visit(inner_data, inner)
        return None

    visit(data := decode_exactly(json), value)
    return msgspec.json.encode(data) if removed else json


def missing_paths(whole: Any, part: Any) -> Paths:
    """Return the paths of the members that JSON data has, and a copy of it lacks."""
    paths: Paths = {}
    kept = _members(part)
    for name, each in _members(whole).items():
        if found := name not in kept or missing_paths(each, kept[name]):
            paths[name] = found
    return paths


def without_paths(data: Any, paths: Any) -> Any:
    """Return JSON data without the members at some paths."""
    if type(paths) is not dict:
        return data
    if type(data) is list:
        return [without_paths(each, paths.get(str(at))) for at, each in enumerate(data)]
    if type(data) is dict:
        return {
            name: without_paths(each, paths.get(name)) for name, each in data.items() if paths.get(name) is not True
        }
    return data


def mark_unset(value: Any, paths: Any) -> None:
    """Let the fields at some paths count as unset, in the models of a value that was just read from JSON."""
    if type(paths) is not dict:
        return
    if getattr(value, "__pydantic_root_model__", False):
        mark_unset(value.root, paths)
        return
    if (names := field_names(type(value))) is not None:
        keys = getattr(value, "__struct_encode_fields__", names)
        members = {key: getattr(value, name, None) for key, name in zip(keys, names, strict=True)}
        if hasattr(value, "model_fields_set"):
            value.model_fields_set.difference_update(name for name, each in paths.items() if each is True)
    elif isinstance(value, Mapping):
        members = dict(zip(msgspec.json.decode(to_json(dict.fromkeys(value))), value.values(), strict=False))
    else:
        members = _members(value)
    for name in members.keys() & paths.keys():
        mark_unset(members[name], paths[name])


def is_derived(model: Any, name: str) -> bool:
    """Return True if a validator has made the value of a model's unset field from its default."""
    field = type(model).model_fields.get(name)
    if (
        field is None
        or name in model.model_fields_set
        or field.default_factory
        or same(getattr(model, name), field.default)
    ):
        return False
    is_validated = field.validate_default or model.model_config.get("validate_default")
    return bool(is_validated) and contents(getattr(model, name)) is None


def _is_default(value: object, field: Any) -> bool:
    if get_origin(field.annotation) is Literal and len(get_args(field.annotation)) == 1:
        # It may be a union's discriminator.
        return False
    if (factory := field.default_factory) is None:
        return same(value, field.default)
    if hasattr(factory, "model_fields") and type(value) is factory:
        return all(
            _is_default(getattr(value, name), each) for name, each in field.default_factory.model_fields.items()
        )
    return factory in CONSTANT_FACTORIES and value == factory()


def _members(data: Any) -> dict[str, Any]:
    if isinstance(data, list | tuple):
        return {str(at): each for at, each in enumerate(data)}
    return data if type(data) is dict else {}
