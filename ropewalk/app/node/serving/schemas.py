"""JSON Schemas of a function's HTTP request and response, for OpenAPI documents.

Checked by: tests/app/node/serving/test_routes.py, test_openapi.py
"""

from contextlib import suppress
from typing import Any, Final, cast

import msgspec

from ropewalk.app.callables.calls.functions import Command, Function
from ropewalk.app.callables.calls.refusals import COMMAND_CODES, QUERY_CODES
from ropewalk.app.database.rows.arguments.codecs import INVALID
from ropewalk.app.node.serving.type_schemas import argument_type, result_type
from ropewalk.http.openapi import COMPONENT, Document, add_components
from ropewalk.http.problems import ProblemBody

FIELD_NAMES: Final = "Ropewalk-Field-Names"
"""The header by which `App.connect` asks for results without aliases, which a class may be unable to read."""


def result_member(function: Function[Any, Any]) -> str:
    """Return the member of a response that holds the function's result."""
    return "reply" if isinstance(function, Command) else "answer"


def request_schema(function: Function[Any, Any], components: Document) -> Document:
    """Return the schema of the function's arguments, and add the schemas that it refers to to `components`."""
    properties, required = {}, []
    for name, parameter in function.signature.parameters.items():
        codec = function.codecs[name]
        schema = properties[name] = add_components(components, *argument_type(codec))
        if parameter.default is parameter.empty:
            required.append(name)
        elif "$ref" not in schema:
            # A default need not be of the parameter's type.
            with suppress(*INVALID):
                schema["default"] = msgspec.json.decode(codec.dump(parameter.default))
    described: Document = {"type": "object", "properties": properties, "additionalProperties": False}
    return {**described, "required": required} if required else described


def argument_schema(function: Function[Any, Any], name: str, components: Document) -> Document:
    """Return the schema of one argument, as `request_schema` does."""
    return cast("dict[str, Document]", request_schema(function, components)["properties"])[name]


def response_schema(function: Function[Any, Any], components: Document, *, by_alias: bool = False) -> Document:
    """Return the schema of the function's successful response, as `request_schema` does."""
    properties = {
        result_member(function): add_components(
            components, *result_type(function.codecs["return"], by_alias=by_alias)
        ),
        "token": {"type": "string", "description": "Send it as Ropewalk-Token to read at least this state."},
    }
    return {"type": "object", "properties": properties, "required": list(properties)}


def problem_schema(function: Function[Any, Any], components: Document) -> Document:
    """Return the schema of the function's errors, as `request_schema` does. Only a refusal has a `code`."""
    problem = msgspec.json.schema(ProblemBody)["$defs"]["ProblemBody"]
    del problem["properties"]["retry_after_s"]["default"]
    own: Document = {"RopewalkProblem": problem}
    code: Document = {"type": "string"}
    if function.refuses is not None:
        is_command = isinstance(function, Command)
        name = "RopewalkCommandCode" if is_command else "RopewalkQueryCode"
        own[name] = {"type": "string", "enum": sorted(COMMAND_CODES if is_command else QUERY_CODES)}
        declared = [{"type": "string", "enum": list(function.refuses)}] if function.refuses else []
        code = {"anyOf": [*declared, {"$ref": COMPONENT + name}]}
    parts = [{"$ref": f"{COMPONENT}RopewalkProblem"}, {"type": "object", "properties": {"code": code}}]
    return add_components(components, {"allOf": parts}, own)
