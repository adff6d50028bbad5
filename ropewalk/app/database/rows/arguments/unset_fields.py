"""Keeps the unset fields of Pydantic models unset on their way through JSON, so that `exclude_unset=True` works.

Arguments, signals and the results of steps leave such fields out, as an HTTP caller would.

Checked by: tests/app/callables/workflows/test_unset_fields.py, tests/app/callables/test_arguments.py
"""

from collections import deque
from collections.abc import Mapping
from typing import Any, Final, Literal, get_args, get_origin

import msgspec

from ropewalk.app.database.rows.arguments.codecs import CONSTANT_FACTORIES
from ropewalk.app.database.rows.models.forms import contents, same
from ropewalk.app.database.rows.models.origins import all_rows
from ropewalk.app.database.store.keys import field_names
from ropewalk.core.json_layouts import decode_exactly

_SEQUENCES: Final = (list, tuple, deque)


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
            pairs = zip(data, value, strict=False) if type(data) is list and isinstance(value, _SEQUENCES) else ()
        for inner_data, inner in pairs:
            if type(inner_data) in (dict, list):
                visit(inner_data, inner)
        return None

    visit(data := decode_exactly(json), value)
    return msgspec.json.encode(data) if removed else json


def has_unset(value: Any) -> bool:
    """Return True if a model in a value has an unset field."""
    models = (each for each in all_rows(value) if hasattr(each, "model_fields_set"))
    return any(not each.model_fields_set.issuperset(type(each).model_fields) for each in models)


def mark_unset(value: Any, whole: Any, given: Any) -> None:
    """Let the fields that the `given` JSON data lacks count as unset, in a value that was read from the `whole`."""
    if getattr(value, "__pydantic_root_model__", False):
        mark_unset(value.root, whole, given)
        return
    members: dict[Any, Any] = {}
    if (
        type(whole) is type(given) is list
        and isinstance(value, _SEQUENCES)
        and len(value) == len(whole) == len(given)
    ):
        members = dict(enumerate(value))
    elif type(whole) is type(given) is dict:
        if (names := field_names(type(value))) is not None:
            keys = getattr(value, "__struct_encode_fields__", names)
            members = {key: getattr(value, name, None) for key, name in zip(keys, names, strict=True)}
        elif isinstance(value, Mapping) and len(value) == len(whole):
            members = dict(zip(whole, value.values(), strict=True))
        if hasattr(value, "model_fields_set"):
            value.model_fields_set.difference_update(whole.keys() - given.keys())
        members = {key: each for key, each in members.items() if key in whole and key in given}
    for key, each in members.items():
        mark_unset(each, whole[key], given[key])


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
