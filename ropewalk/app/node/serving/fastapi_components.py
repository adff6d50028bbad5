"""Named types in FastAPI's OpenAPI document.

A router can't add components itself: FastAPI takes them from Pydantic, for the models of its routes. So a route gets
a stand-in model that hands our schemas to Pydantic. Pydantic merges equal types, also with the program's own, and
renames different ones that share a name.

Checked by: tests/app/node/serving/test_openapi.py
"""

from functools import partial
from hashlib import blake2b
from typing import Annotated, Any

import msgspec
from pydantic import GetJsonSchemaHandler, GetPydanticSchema
from pydantic_core import core_schema

from ropewalk.http.openapi import COMPONENT, Document, reachable, renamed


def model_of(schema: Document, components: Document) -> Any:
    """Return a type that FastAPI documents as `schema`, and that adds `components` to the document."""
    references = {name: _core_reference(name, components) for name in components}

    def translate(own: object, _: object, handler: GetJsonSchemaHandler) -> Any:
        names = {
            name: handler(core_schema.definition_reference_schema(reference))["$ref"].removeprefix(COMPONENT)
            for name, reference in references.items()
        }
        return renamed(own, names)

    def node(own: object, reference: str | None = None) -> core_schema.CoreSchema:
        return core_schema.any_schema(ref=reference, metadata={"pydantic_js_functions": [partial(translate, own)]})

    whole = core_schema.definitions_schema(
        node(schema), [node(components[name], references[name]) for name in components]
    )
    return Annotated[Any, GetPydanticSchema(get_pydantic_json_schema=lambda _, handler: handler(whole))]


def _core_reference(name: str, components: Document) -> str:
    """Return Pydantic's identity of a component, `module.Name:id`, which equal types of all routes share."""
    content = msgspec.json.encode(reachable(f"{COMPONENT}{name}", components), enc_hook=repr)
    return f"ropewalk.{name}:{blake2b(content, digest_size=8).hexdigest()}"
