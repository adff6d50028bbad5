"""The JSON Schemas by which `ropewalk import` and `ropewalk repair` read cells."""

from datetime import datetime, time
from types import NoneType, UnionType
from typing import Annotated, Any, Union, get_args, get_origin

from ropewalk.app.database.rows.models.classes import RowClass, has_fields, without_aliases


def row_schema(hint: Any, schema: dict[str, Any], components: dict[str, Any]) -> dict[str, Any]:
    """Return a type's own schema, with its fields as `properties`. A type that is no row has none."""
    schema, hint = components.get(schema.get("$ref", "").rpartition("/")[2], schema), bare_type(hint)
    properties = dict(schema.get("properties", ()))
    if properties and has_fields(get_origin(hint) or hint):
        row_class = RowClass(hint)
        for name, key in row_class.stored_names.items():
            properties[key] = with_formats(properties.get(key, {}), row_class.hints[name])
    return {**schema, "properties": properties}


def with_formats(schema: dict[str, Any], hint: Any) -> dict[str, Any]:
    """Add the format of a datetime or time, which msgspec names only if a time zone is required."""
    if (hint := bare_type(hint)) in (datetime, time):
        return {**schema, "format": "time" if hint is time else "date-time"}
    if "anyOf" in schema and get_origin(hint) not in (Union, UnionType):
        return {**schema, "anyOf": [with_formats(each, hint) for each in schema["anyOf"]]}
    if schema.get("items") and get_args(hint):
        return {**schema, "items": with_formats(schema["items"], get_args(hint)[0])}
    return schema


def bare_type(hint: Any) -> Any:
    """Return a type without aliases, `Annotated` and `| None`."""
    hint = without_aliases(hint)
    inner = [each for each in get_args(hint) if each is not NoneType]
    is_wrapped = get_origin(hint) is Annotated or (get_origin(hint) in (Union, UnionType) and len(inner) == 1)
    return bare_type(inner[0]) if is_wrapped else hint
