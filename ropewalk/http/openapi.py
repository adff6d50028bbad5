"""The OpenAPI document of an HTTP application, generated from its operations and message types.

It says version 3.0.3 because that is what the bundled Swagger UI draws. msgspec writes the JSON Schema of 3.1, so
what 3.0 spells otherwise (null, constants, byte strings, exclusive bounds, tuples) is rewritten.

Checked by: tests/http/test_openapi.py, test_edge.py
"""

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import chain, count
from typing import Any, Final

import msgspec

from ropewalk.errors import Rejected
from ropewalk.http.authorization import permission_of
from ropewalk.http.problems import MEDIA_TYPE, ProblemBody
from ropewalk.moves import stored_path
from ropewalk.runtime.service.operations import Operation, Parameter

Document = dict[str, object]

COMPONENT: Final = "#/components/schemas/"
_REFERENCE: Final = f"{COMPONENT}{{name}}"
_LAYER: Final = re.compile(r"^ropewalk\.\w+\.")
"""Matches the module prefix that is left out of schema names, such as `ropewalk.systems`."""

_PATH_PARAMETER: Final = re.compile(r"{(\w+)(?::\w+)?}")


class JsonSchema(msgspec.Struct, frozen=True):
    """A body or answer that is not a msgspec type. `describe` returns its schema, and adds its components."""

    describe: Callable[[Document], Document]
    is_required: bool = False
    """True for a query parameter that has no default."""


def openapi(title: str, version: str, operations: Sequence[Operation], *, is_guarded: bool = False) -> Document:
    """Build the OpenAPI document. Raises Rejected if msgspec can't describe one of the types."""
    try:
        schemas, components = _schemas(_types(operations))
    except TypeError as error:
        raise Rejected(f"Can't describe {title}: {error}") from error
    except KeyError as error:
        raise Rejected(f"Can't describe {title}: one type contains two classes named {error}. Rename one.") from error
    paths: dict[str, dict[str, object]] = {}
    with_slash = {(each.method, f"{each.path}/", each.handler) for each in operations}
    # An operation that is also answered with a slash at the end is listed once.
    for operation in (each for each in operations if (each.method, each.path, each.handler) not in with_slash):
        path = _PATH_PARAMETER.sub(r"{\1}", operation.path)
        paths.setdefault(path, {})[operation.method.lower()] = _operation(operation, schemas)
    schemes = {"securitySchemes": {"bearer": {"type": "http", "scheme": "bearer"}}} if is_guarded else {}
    document: Document = {
        "openapi": "3.0.3",
        "info": {"title": title, "version": version},
        "paths": paths,
        "components": {"schemas": components, **schemes},
        **({"security": [{"bearer": []}]} if is_guarded else {}),
    }
    rewritten = _rewritten(document)
    return rewritten if isinstance(rewritten, dict) else {}


def _schemas(types: Iterable[object]) -> tuple[dict[int, Document], Document]:
    """Return each type's schema, keyed by the type's `id`, and the named components that they reference."""
    schemas: dict[int, Document] = {}
    components: Document = {}
    distinct = {id(each): each for each in types}.values()
    for group in _groups([each for each in distinct if not isinstance(each, JsonSchema)]):
        described, own = msgspec.json.schema_components(group, schema_hook=_anything, ref_template=_REFERENCE)
        short_names = _short_names(own)
        names: dict[str, str] = {}
        for name in own:
            short = short_names.get(name, name)
            numbered = (f"{short}{number}" for number in count(2))
            free = (each for each in numbered if each not in components and each not in own)
            names[name] = next(free) if short in components else short
        components |= {names[name]: renamed(schema, names) for name, schema in own.items()}
        schemas |= {id(each): renamed(schema, names) for each, schema in zip(group, described, strict=True)}
    schemas |= {id(each): each.describe(components) for each in distinct if isinstance(each, JsonSchema)}
    return schemas, components


def add_components(components: Document, schema: Document, own: Document) -> Document:
    """Add a schema's `own` components to a document's, and return a copy of the schema that refers to them.

    Equal components are shared. Others get a number if their name is taken.
    """
    names: dict[str, str] = {}
    for name in own:
        # msgspec and Pydantic put the module before a name that two classes in one type have.
        short = name if name.endswith("_") else re.split(r"\.|__", name)[-1]
        candidates = chain([short], (f"{short}{number}" for number in count(2)))
        names[name] = next(
            each
            for each in candidates
            if each not in names.values() and (each not in components or _is_same_type(name, own, each, components))
        )
    for name, new in names.items():
        components.setdefault(new, renamed(own[name], names))
    return dict(renamed(schema, names))


def _is_same_type(name: str, own: Document, other_name: str, components: Document) -> bool:
    """Return True if two components, and those that they refer to, differ at most in their names."""

    def canonical(root: str, among: Document) -> list[object]:
        used: dict[str, Any] = reachable(COMPONENT + root, among)
        numbers = {each: str(number) for number, each in enumerate(used)}
        # The two libraries order an enum's values differently, and only one states their type.
        return [
            sorted(map(repr, each["enum"])) if "enum" in each else renamed(each, numbers) for each in used.values()
        ]

    return canonical(name, own) == canonical(other_name, components)


def _groups(types: Sequence[object]) -> list[list[object]]:
    """Divide types into groups without duplicate class names, which msgspec can't tell apart.

    Classes created by a function can share a full name, such as the bodies of two endpoints that are both
    `Answering`.
    """
    groups: list[tuple[list[object], dict[tuple[str, ...], object]]] = []
    for kind, info in zip(types, msgspec.inspect.multi_type_info(types), strict=True):
        classes = {_full_name(each): each for each in _classes_in(info, {})}
        for members, known in groups:
            if all(known.get(name, each) == each for name, each in classes.items()):
                members.append(kind)
                known.update(classes)
                break
        else:
            groups.append(([kind], classes))
    return [members for members, _ in groups]


def _classes_in(info: object, classes: dict[object, None]) -> dict[object, None]:
    """Add every class within a `msgspec.inspect` type to `classes`, and return `classes`."""
    if (cls := getattr(info, "cls", None)) is not None:
        if cls in classes:
            return classes
        classes[cls] = None
    if isinstance(info, msgspec.inspect.Type | msgspec.inspect.Field):
        for part in msgspec.structs.astuple(info):
            for each in part if isinstance(part, tuple) else (part,):
                if isinstance(each, msgspec.inspect.Type | msgspec.inspect.Field):
                    _classes_in(each, classes)
    return classes


def _full_name(cls: Any) -> tuple[str, ...]:
    arguments = [getattr(each, "__name__", "") for each in getattr(cls, "__args__", ())]
    return cls.__module__, cls.__qualname__, *arguments


def _short_names(names: Collection[str]) -> dict[str, str]:
    """Return short names for types that msgspec qualified with their module because of a name clash.

    The prefix is the first package in which they differ: `CheckoutLine` and `StockLine`.
    """
    alike: dict[str, dict[str, list[str]]] = {}
    for name in names:
        if "." in name:
            module, _, last = name.rpartition(".")
            alike.setdefault(last, {})[name] = _LAYER.sub("", stored_path(module)).split(".")
    short: dict[str, str] = {}
    for last, modules in alike.items():
        for parts in zip(*modules.values(), strict=False):
            found = [f"{part.title()}{last}" for part in parts]
            if len({*found}) == len(modules) and not {*found} & {*names}:
                short |= dict(zip(modules, found, strict=True))
                break
    return short


def renamed(node: object, names: Mapping[str, str]) -> Any:
    """Return a schema with its references renamed according to `names`."""
    if isinstance(node, list):
        return [renamed(each, names) for each in node]
    if isinstance(node, dict):
        return {name: renamed(each, names) for name, each in node.items()}
    if isinstance(node, str) and node.startswith(COMPONENT):
        name = node.removeprefix(COMPONENT)
        return f"{COMPONENT}{names.get(name, name)}"
    return node


def reachable(schema: object, components: Document) -> Document:
    """Return the components that a schema refers to, directly or through others."""
    used: Document = {}
    pending = [schema]
    for node in pending:
        if isinstance(node, dict | list):
            pending += node.values() if isinstance(node, dict) else node
        elif isinstance(node, str) and node.startswith(COMPONENT):
            name = node.removeprefix(COMPONENT)
            if name in components and name not in used:
                used[name] = components[name]
                pending.append(used[name])
    return used


def _types(operations: Iterable[Operation]) -> Iterable[object]:
    yield ProblemBody
    for operation in operations:
        yield operation.problem or ProblemBody
        yield from operation.body.values()
        yield from operation.answer.values()
        yield from (parameter.type for parameter in operation.parameters)


def _anything(kind: type) -> Document:
    """Return the "any JSON" schema for `object`, which msgspec has no schema for."""
    if kind is object:
        return {"description": "any JSON"}
    raise NotImplementedError


def _operation(operation: Operation, schemas: dict[int, Document]) -> Document:
    def content(types: Iterable[tuple[str, object]]) -> Document:
        return {media: {"schema": schemas[id(each)]} for media, each in types}

    problem = {
        "description": "What went wrong (RFC 9457)",
        "content": content([(MEDIA_TYPE, operation.problem or ProblemBody)]),
    }
    described: Document = {
        "summary": operation.summary,
        "operationId": f"{operation.method.lower()}{re.sub(r'[^a-zA-Z0-9]+', '_', operation.path)}",
        "tags": [operation.group] if operation.group else [],
        "parameters": [_parameter(parameter, schemas) for parameter in operation.parameters],
        "responses": {
            str(operation.status.value): {"description": "Done", "content": content(operation.answer.items())},
            "default": problem,
        },
    }
    if needs := permission_of(operation):
        described["x-ropewalk-needs"] = needs
    if operation.roles:
        described["x-ropewalk-roles"] = sorted(operation.roles)
    if operation.owner:
        described["x-ropewalk-owner"] = sorted(operation.owner)
    if operation.body:
        described["requestBody"] = {"required": True, "content": content(operation.body.items())}
    return described


def _parameter(parameter: Parameter, schemas: dict[int, Document]) -> Document:
    return {
        "name": parameter.name,
        "in": parameter.place,
        "required": parameter.place == "path"
        or (isinstance(parameter.type, JsonSchema) and parameter.type.is_required),
        "description": parameter.summary,
        "schema": schemas[id(parameter.type)],
    }


def _rewritten(node: object) -> object:
    """Rewrite a JSON Schema 3.1 document in OpenAPI 3.0 syntax."""
    if isinstance(node, list):
        return [_rewritten(each) for each in node]
    if not isinstance(node, dict):
        return node
    node = {name: _rewritten(value) for name, value in node.items()}
    for limit in ("minimum", "maximum"):
        exclusive = f"exclusive{limit.capitalize()}"
        if isinstance(node.get(exclusive), (int, float)) and not isinstance(node.get(exclusive), bool):
            node[limit], node[exclusive] = node[exclusive], True
    if "const" in node and not isinstance(node["const"], dict):
        # A dict there is the schema of a field of that name.
        node["enum"] = [node.pop("const")]
    if node.get("contentEncoding") == "base64":
        node["format"] = "byte"
        del node["contentEncoding"]
    if isinstance(node.get("prefixItems"), list):
        node["items"] = {"anyOf": node.pop("prefixItems")}
    return _without_null(node)


def _without_null(node: Document) -> Document:
    if node.get("type") == "null":
        return {"nullable": True, "enum": [None]}
    choices = node.get("anyOf")
    if not isinstance(choices, list):
        return node
    rest = [each for each in choices if each != {"nullable": True, "enum": [None]}]
    if len(rest) == len(choices):
        return node
    return {**{name: value for name, value in node.items() if name != "anyOf"}, "anyOf": rest, "nullable": True}
