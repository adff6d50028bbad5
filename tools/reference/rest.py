"""The reference of an HTTP API, as Markdown, from its OpenAPI document.

Checked by: tests/style/test_promises.py
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from ropewalk.runtime.service.operations import (
    DEADLINE_PARAMETER,
    KEY_PARAMETER,
    LEVEL_PARAMETERS,
    PRIORITY_PARAMETER,
    TOKEN_PARAMETER,
)
from tools.reference.markdown import one_line

Schema = Mapping[str, Any]
"""JSON, as OpenAPI 3.0 nests it."""

_METHODS: Final = ("get", "post", "put", "patch", "delete")
_SCHEMAS: Final = "#/components/schemas/"
_JSON: Final = "application/json"

_LABELS: Final = {
    KEY_PARAMETER.name: "key",
    **{each.name: "level" for each in LEVEL_PARAMETERS},
    TOKEN_PARAMETER.name: "level",
    PRIORITY_PARAMETER.name: "",
    DEADLINE_PARAMETER.name: "",
}
"""The parameters that `CONVENTIONS` explains, and the word that marks a route which takes one."""

_COMMON: Final = {
    each.name: one_line(each.summary)
    for each in (KEY_PARAMETER, *LEVEL_PARAMETERS, TOKEN_PARAMETER, PRIORITY_PARAMETER, DEADLINE_PARAMETER)
}

_REPEATED_MIN: Final = 3
"""A parameter that this many routes of a page have is explained once, at the top."""

CONVENTIONS: Final = (
    "## Conventions\n\nA route's line has its request and response types, JSON unless it says otherwise. In "
    "parentheses follow the [permission](../../docs/operations/security.md#roles-and-permissions) that it needs, "
    "*key* if it takes an `Idempotency-Key`, and *level* if it takes a read level and a token. A type's fields are "
    "strings unless it says otherwise. `?` marks a field that may be absent, and `=` its default.\n\n"
    + "".join(f"- `{name}`: {description}\n" for name, description in _COMMON.items())
)


def rest_page(
    document: Schema, *, about: Mapping[str, str] | None = None, earlier: Mapping[str, Schema] | None = None
) -> str:
    """Return a document's operations by group, then the types of their messages. `about` says more of a group.

    `earlier` has the documents of other pages by file name. Operations and types that are there are not repeated.
    """
    earlier, operations = earlier or {}, dict(_operations(document))
    elsewhere = {
        page: {
            name: operations.pop(name)
            for name, operation in _operations(other)
            if name in operations and (page == "rest.md" or operation == operations[name])
        }
        for page, other in earlier.items()
    }
    counts = Counter(each for operation in operations.values() for each in _own_parameters(operation))
    # Of several descriptions of one name, the most frequent comes last and wins. The others stay with their routes.
    frequent = [each for each, count in reversed(counts.most_common()) if count >= _REPEATED_MIN and each[1]]
    repeated = sorted(dict(frequent).items())
    parts = [
        f"It also has the routes of {', '.join(sorted({*map(_group, found.values())}))} on [this page]({page}).\n"
        for page, found in elsewhere.items()
        if found and page != "rest.md"
    ]
    if repeated:
        parts += ["Parameters of several routes:\n", "".join(f"- `{name}`: {text}\n" for name, text in repeated)]
    for group in sorted({*map(_group, operations.values())}, key=str.casefold):
        lines = [_operation(name, each, repeated) for name, each in operations.items() if _group(each) == group]
        intro = [f"{about[group]}\n"] if about and group in about else []
        parts += [f"## {group[0].upper()}{group[1:]}\n", *intro, "".join(lines)]
    schemas = document["components"]["schemas"]
    types = _types_in([*operations.values()], schemas)
    homes = {name: page for page in reversed([*earlier]) for name in types if _is_same(name, schemas, earlier[page])}
    parts += ["## Types\n", *(_type(name, schemas[name]) for name in sorted(types - homes.keys()))]
    text = "\n".join(parts)
    for name, page in homes.items():
        text = text.replace(f"](#{_anchor(name)})", f"]({page}#{_anchor(name)})")
    return text


def _operations(document: Schema) -> Iterator[tuple[str, Schema]]:
    for path, methods in document["paths"].items():
        yield from ((f"{method.upper()} {path}", methods[method]) for method in _METHODS if method in methods)


def _group(operation: Schema) -> str:
    return str(next(iter(operation["tags"]), "others"))


def _is_same(name: str, schemas: Schema, other: Schema) -> bool:
    """Return True if another page has a type, and all types in it, exactly as this one."""
    others = other["components"]["schemas"]
    is_equal = all(schemas[each] == others.get(each) for each in _types_in(_SCHEMAS + name, schemas))
    return is_equal and name in other["x-listed"]


def with_listed_types(document: Schema, page: str) -> Schema:
    """Return a document that notes which types its page describes, for use as an `earlier` one."""
    listed = {name for name in document["components"]["schemas"] if f"\n### {name}\n" in page}
    return {**document, "x-listed": listed}


def _types_in(node: object, schemas: Schema) -> set[str]:
    """Return the names of the types that a part of a document needs."""
    found: set[str] = set()
    waiting = [node]
    while waiting:
        match waiting.pop():
            case str(text) if text.startswith(_SCHEMAS) and (name := text.removeprefix(_SCHEMAS)) not in found:
                found.add(name)
                waiting.append(schemas[name])
            case dict(parts):
                waiting += parts.values()
            case list(parts):
                waiting += parts
    return found


def _anchor(name: str) -> str:
    return name.lower().replace(".", "")


def _own_parameters(operation: Schema) -> list[tuple[str, str]]:
    """Return the name and description of each parameter that neither the path nor `CONVENTIONS` explains."""
    described = [(each["name"], one_line(each["description"]), each["in"]) for each in operation["parameters"]]
    return [(name, text) for name, text, at in described if text != _COMMON.get(name) and (text or at != "path")]


def _operation(name: str, operation: Schema, repeated: Sequence[tuple[str, str]]) -> str:
    own = _own_parameters(operation)
    common = [each["name"] for each in operation["parameters"] if each["name"] not in dict(own)]
    owners = [f"owner: {' or '.join(kinds)}"] if (kinds := operation.get("x-ropewalk-owner")) else []
    labels = [f"`{operation['x-ropewalk-needs']}`", *owners, *dict.fromkeys(filter(None, map(_LABELS.get, common)))]
    request = " or ".join(_contents(operation.get("requestBody", {})))
    response = " or ".join(_contents(next(iter(operation["responses"].values()))))
    types = " ".join(filter(None, (request, response and f"→ {response}")))
    line = " ".join(filter(None, (f"- `{name}`: {one_line(operation['summary']).rstrip('.')}.", types)))
    takes = ", ".join(f"`{each[0]}`" for each in own if each in repeated or not each[1])
    below = "".join(f"  - `{each}`: {text}\n" for each, text in own if text and (each, text) not in repeated)
    return f"{line} ({', '.join(labels)}){takes and f'. Takes {takes}.'}\n{below}"


def _contents(described: Schema) -> Iterator[str]:
    for media, content in described.get("content", {}).items():
        name = _name(content["schema"])
        yield name if media == _JSON else f"`{media}`" if name in ("bytes", "string") else f"{name} as `{media}`"


def _type(name: str, schema: Schema) -> str:
    parts = [f"### {name}", *([one_line(schema["description"])] if "description" in schema else [])]
    required: Sequence[str] = schema.get("required", ())
    if "properties" not in schema:
        parts.append(_name(schema))
    elif fields := [_field(*each, is_required=each[0] in required) for each in schema["properties"].items()]:
        parts.append("; ".join(fields))
    return "\n\n".join(parts) + "\n"


def _field(name: str, schema: Schema, *, is_required: bool) -> str:
    default = schema.get("default")
    shown = str(default).lower() if isinstance(default, bool) else default
    mark = "" if is_required else "?" if default in (None, "", [], {}) else f"={shown}"
    # A field that may be absent may usually be null too.
    kind = _name(schema) if is_required else _kind(schema)
    return f"`{name}{mark}`" + ("" if kind == "string" else f" {kind}")


def _name(schema: Schema) -> str:
    """Describe a schema in a few words."""
    return f"{_kind(schema)} or null" if schema.get("nullable") else _kind(schema)


def _kind(schema: Schema) -> str:
    match schema:
        case {"$ref": str(reference)}:
            name = reference.rpartition("/")[2]
            return f"[{name}](#{_anchor(name)})"
        case {"anyOf": list(choices)} | {"oneOf": list(choices)}:
            return " or ".join(_name(each) for each in choices)
        case {"allOf": [one]}:
            return _name(one)
        case {"enum": list(values)}:
            return f"`{'|'.join(map(str, values))}`"
        case {"type": "array", "items": items}:
            item = _name(items) if items else "any"
            return f"array of {item}" if " " in item else f"{item}\\[\\]"
        case {"type": "object", "additionalProperties": dict(values)}:
            return f"map of {_name(values)}"
        case {"type": "string", "format": "byte" | "binary"}:
            return "bytes"
        case {"type": "string", "format": str(form)}:
            return form
        case {"type": str(name)}:
            return name
        case _:
            return "any"
