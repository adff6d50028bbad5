"""Results with Pydantic's aliases, for `App.router(by_alias=True)`.

Stored replies have Python's names. Only their members are renamed, so that no serializer changes a value twice.

Checked by: tests/app/embedding/test_web.py
"""

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from typing import Any

import msgspec

from ropewalk.app.callables.calls.functions import Function
from ropewalk.app.database.rows.models.classes import has_fields
from ropewalk.app.database.rows.models.forms import contents
from ropewalk.app.node.serving.schemas import result_member
from ropewalk.core.json_layouts import decode_exactly


def aliased_result(function: Function[Any, Any], json: bytes) -> bytes:
    """Rename the fields in a result's JSON."""
    return msgspec.json.encode(_aliased(decode_exactly(json), function.decode_result(json)))


async def aliased_bodies(query: Function[Any, Any], bodies: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    """Rename the fields in each body of a live query."""
    name = result_member(query)
    async with aclosing(bodies):
        async for body in bodies:
            members = msgspec.json.decode(body, type=dict[str, msgspec.Raw])
            yield msgspec.json.encode(members | {name: msgspec.Raw(aliased_result(query, bytes(members[name])))})


def _aliased(data: Any, value: Any) -> Any:
    """Rename the members of JSON data by the classes in the value that it stands for."""
    if getattr(cls := type(value), "__pydantic_root_model__", False):
        return _aliased(data, value.root)
    if type(data) is list and len(items := contents(value) or ()) == len(data):
        return list(map(_aliased, data, items))
    if type(data) is dict and has_fields(cls):
        aliases = {name: each.serialization_alias for name, each in getattr(cls, "__pydantic_fields__", {}).items()}
        aliases |= {name: each.alias for name, each in getattr(cls, "model_computed_fields", {}).items()}
        return {
            aliases.get(name) or name: _aliased(each, getattr(value, name, None))
            if type(each) in (list, dict)
            else each
            for name, each in data.items()
        }
    if type(data) is dict and isinstance(value, Mapping) and len(value) == len(data):
        return dict(zip(data, map(_aliased, data.values(), value.values()), strict=True))
    return data
