"""The JSON Schemas of an app's declared events.

Checked by: tests/app/callables/test_declared_events.py
"""

from typing import Any, cast

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.rows.arguments.codecs import Codec
from ropewalk.app.node.serving.type_schemas import result_type
from ropewalk.core.event_fields import JsonSchema
from ropewalk.http.openapi import COMPONENT


def event_schemas(code: Registry) -> dict[str, JsonSchema]:
    """Return the schema of each declared kind's data."""
    return {kind: _data_schema(each.codec) for kind, each in sorted(code.event_kinds.items())}


def _data_schema(codec: Codec) -> JsonSchema:
    """Return the schema of a type in an event, as a document of its own."""
    schema, own = result_type(codec)
    components = cast(dict[str, JsonSchema], own)
    for component in components.values():
        # Events lack Pydantic's computed fields.
        for name in [name for name, each in component.get("properties", {}).items() if each.get("readOnly")]:
            del component["properties"][name]
            component["required"] = [each for each in component.get("required", ()) if each != name]
    document: JsonSchema = _with_local_references({**schema, "$defs": components} if components else schema)
    return document


def _with_local_references(node: Any) -> Any:
    if isinstance(node, list):
        return [_with_local_references(each) for each in node]
    if isinstance(node, dict):
        return {name: _with_local_references(each) for name, each in node.items()}
    if isinstance(node, str) and node.startswith(COMPONENT):
        return f"#/$defs/{node.removeprefix(COMPONENT)}"
    return node
