"""The JSON Schema of an argument's or a result's type, adjusted so that generated clients get good types.

A Pydantic model's schema as a result stays as it is, so that FastAPI merges it with the program's own.

Checked by: tests/app/node/serving/test_openapi.py
"""

import dataclasses
import re
from collections.abc import Iterator
from copy import deepcopy
from typing import Any, get_args, get_origin

import msgspec

from ropewalk.app.database.rows.arguments.codecs import Codec
from ropewalk.http.openapi import COMPONENT, Document, reachable, renamed

_Schema = dict[str, Any]


def result_type(codec: Codec, *, by_alias: bool = False) -> tuple[Document, Document]:
    """Return a result's schema and components. A dataclass always has all its fields."""
    schema, own = _adjusted(codec, *(codec.serialization_schema(by_alias=True) if by_alias else codec.result_schema))
    for each in () if codec.is_pydantic else own.values():
        classes = [cls for cls in codec.classes if cls.__name__ == each.get("title")]
        if classes and all(map(dataclasses.is_dataclass, classes)) and "properties" in each:
            each["required"] = list(each["properties"])
    return schema, own


def argument_type(codec: Codec) -> tuple[Document, Document]:
    """Return an argument's schema and components. A type `Order` that differs as a result is named `OrderInput`."""
    (schema, own), (_, as_result) = _adjusted(codec, *codec.json_schema), result_type(codec)
    for field in (field for each in own.values() for field in each.get("properties", {}).values()):
        # openapi-typescript makes callers pass a component's field that has a `default`. A tag is needed anyway.
        if "default" in field and "const" not in field:
            default = msgspec.json.encode(field.pop("default")).decode()
            field["description"] = f"{field.get('description', '')} Default: `{default}`.".lstrip()
    names = {
        name: f"{name}Input"
        for name in own
        if f"{name}Input" not in own and reachable(COMPONENT + name, own) != reachable(COMPONENT + name, as_result)
    }
    return renamed(schema, names), {names.get(name, name): renamed(each, names) for name, each in own.items()}


def _adjusted(codec: Codec, schema: _Schema, own: _Schema) -> tuple[_Schema, _Schema]:
    schema, own = deepcopy((schema, own))
    for each in _subschemas([schema, *own.values()]):
        if each.get("type") == "object" and "properties" not in each:
            # Without it, `dict[str, Any]` becomes an object that can have no members.
            each.setdefault("additionalProperties", True)
    # Pydantic describes the outermost class in place, and a generic dataclass without its parameters.
    title = str(schema.get("title", ""))
    if dataclasses.is_dataclass(get_origin(codec.type)) and title.isidentifier():
        title += f"[{', '.join(getattr(each, '__name__', '') for each in get_args(codec.type))}]"
    name = re.sub(r"[^A-Za-z0-9_-]", "_", title)
    if not name or name in own or not schema.keys() & {"properties", "enum"}:
        return schema, own
    return {"$ref": COMPONENT + name}, {**own, name: schema}


def _subschemas(pending: list[Any]) -> Iterator[_Schema]:
    for schema in pending:
        if isinstance(schema, dict):
            yield schema
            pending += [
                schema.get("items"),
                schema.get("additionalProperties"),
                *schema.get("properties", {}).values(),
            ]
            pending += [each for key in ("anyOf", "oneOf", "allOf", "prefixItems") for each in schema.get(key, ())]
