"""The fields that a reader takes from an event's data, and their comparison with a source's JSON Schema.

A path names a place in the data: `tip`, `address.street`, `lines[].price` in a list, or `stock{}.count` in the values
of a dict. The empty path is the data itself.

Pure:       no I/O, clock or randomness.
Not given:  a verdict on a place where a schema allows any members.
Checked by: tests/app/node/background/test_event_contracts.py
"""

from collections.abc import Iterator, Mapping, Sequence, Set
from typing import Annotated, Any, Final

import msgspec

type JsonSchema = dict[str, Any]

_NODES_MAX: Final = 10_000
"""Bounds the work on a schema that another team has written."""

_JSON_TYPES: Final = {
    "str": "string",
    "int": "integer",
    "float": "number",
    "bool": "boolean",
    "NoneType": "null",
    "list": "array",
}


class ReadField(msgspec.Struct, frozen=True, omit_defaults=True):
    """A field that a reader uses. It also accepts its `aliases` as the last name, and only these JSON `types`."""

    path: Annotated[str, msgspec.Meta(pattern=r"^[^\x00-\x1f\x7f-\x9f]*(?!\n)$", max_length=1_000)]
    aliases: tuple[str, ...] = ()
    types: tuple[str, ...] = ()
    """Empty if any type will do."""

    @property
    def parent(self) -> str:
        """The path of the object that has the field."""
        return self.path.rpartition(".")[0]

    @property
    def names(self) -> set[str]:
        """The names under which the reader finds the field."""
        return {self.path.rpartition(".")[2], *self.aliases}


type Reads = Mapping[str, Sequence[ReadField]]
"""The kinds of event that a reader handles, each with the fields that it uses."""


def path_below(parent: str, name: str) -> str:
    """Return the path of an object's member."""
    return f"{parent}.{name}" if parent else name


class SchemaFields:
    """The places that a JSON Schema describes."""

    def __init__(self, schema: JsonSchema) -> None:
        self._definitions = _members(schema, "$defs")
        self._nodes: dict[str, list[JsonSchema]] = {}
        """The alternatives at each path, without references and unions."""
        self._nodes_left = _NODES_MAX
        self._add("", schema, frozenset())

    def has(self, field: ReadField) -> bool:
        """Return True if the schema lists a field."""
        return any(path_below(field.parent, name) in self._nodes for name in field.names)

    def lacks(self, field: ReadField) -> bool:
        """Return True if the schema lists the members of a field's object, and the field is not among them."""
        if not field.path or self.has(field) or self._nodes_left < 0:
            return False
        nodes = self._nodes.get(field.parent, [])
        return bool(nodes) and not any(map(_is_open, nodes))

    def types_of(self, field: ReadField) -> Set[str]:
        """Return the JSON types of a field. None are returned if it is unknown, or may have any type."""
        nodes = [node for name in field.names for node in self._nodes.get(path_below(field.parent, name), ())]
        types = [_types(each) for each in nodes]
        return set[str]().union(*types) if all(types) else set()

    def allows(self, field: ReadField, value: object) -> bool:
        """Return True if a field may have the JSON type of a value."""
        types, own = self.types_of(field), _JSON_TYPES.get(type(value).__name__, "object")
        return not types or own in types or (own == "integer" and "number" in types)

    def _add(self, path: str, node: Any, enclosing: Set[str]) -> None:
        """Add a subschema. `enclosing` has the definitions around it, to which it may refer again."""
        self._nodes_left -= 1
        if self._nodes_left < 0:
            return
        node = node if isinstance(node, dict) else {}
        if "$ref" in node:
            name = str(node["$ref"]).rpartition("/")[2]
            self._add(path, {} if name in enclosing else self._definitions.get(name), enclosing | {name})
        elif alternatives := [*_items(node, "anyOf"), *_items(node, "oneOf")]:
            for each in alternatives:
                self._add(path, each, enclosing)
        else:
            self._nodes.setdefault(path, []).append(node)
            for inner_path, inner in _children(path, node):
                self._add(inner_path, inner, enclosing)


def _children(path: str, node: JsonSchema) -> Iterator[tuple[str, Any]]:
    for name, each in _members(node, "properties").items():
        yield path_below(path, name), each
    if items := _members(node, "items"):
        yield f"{path}[]", items
    if values := _members(node, "additionalProperties"):
        yield f"{path}{{}}", values


def _is_open(node: JsonSchema) -> bool:
    """Return True if a value may have members that its schema doesn't list."""
    if "properties" in node:
        return bool(node.get("additionalProperties"))
    return not (types := _types(node)) or "object" in types


def _types(node: JsonSchema) -> set[str]:
    if isinstance(node.get("type"), str):
        return {node["type"]}
    values = [node["const"]] if "const" in node else _items(node, "enum")
    return {*map(str, _items(node, "type"))} or {_JSON_TYPES.get(type(each).__name__, "object") for each in values}


def _members(node: JsonSchema, keyword: str) -> JsonSchema:
    value = node.get(keyword)
    return value if isinstance(value, dict) else {}


def _items(node: JsonSchema, keyword: str) -> list[Any]:
    value = node.get(keyword)
    return value if isinstance(value, list) else []
