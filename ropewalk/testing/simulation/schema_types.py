"""A JSON Schema, as Pydantic and msgspec write it, as the types of `msgspec.inspect` that values are generated from.

Not given:  that each value of the type is valid: a validator may refuse more than the schema says.
Checked by: tests/testing/simulation/test_value_generator.py
"""

from collections.abc import Mapping
from typing import Any, Final

from msgspec import inspect

_FORMATS: Final[Mapping[str, inspect.Type]] = {
    "date": inspect.DateType(),
    "date-time": inspect.DateTimeType(tz=True),
    "time": inspect.TimeType(tz=False),
    "duration": inspect.TimeDeltaType(),
    "decimal": inspect.DecimalType(),
    "uuid": inspect.UUIDType(),
    "uuid4": inspect.UUIDType(),
    "email": inspect.StrType(pattern=r"user[1-3]@example\.org"),
    "uri": inspect.StrType(pattern=r"https://example\.org/[1-3]"),
    "ipv4": inspect.StrType(pattern=r"192\.0\.2\.[1-3]"),
    "ipv6": inspect.StrType(pattern=r"2001:db8::[1-3]"),
}


class SchemaTypes:
    """The types of schemas that refer to these components. A schema with `examples` has only those values."""

    def __init__(self, components: Mapping[str, Any]) -> None:
        self._components = components
        self._references: dict[str, inspect.Metadata] = {}

    def of(self, schema: Any) -> inspect.Type:
        """Return a schema's type. One that allows any value gives texts."""
        match schema:
            case {"examples": [_, *_] as values} | {"enum": [_, *_] as values}:
                return inspect.LiteralType(tuple(values))
            case {"const": value}:
                return inspect.LiteralType((value,))
            case {"$ref": reference}:
                return self._referred(reference.rpartition("/")[2])
            case {"anyOf": choices} | {"oneOf": choices} | {"allOf": choices}:
                return inspect.UnionType(tuple(map(self.of, choices)))
            case {"type": "null"}:
                return inspect.NoneType()
            case {"type": "boolean"}:
                return inspect.BoolType()
            case {"type": "integer"}:
                return inspect.IntType(**_bounds(schema))
            case {"type": "number"}:
                return inspect.FloatType(**_bounds(schema))
            case {"type": "array", "prefixItems": items}:
                return inspect.TupleType(tuple(map(self.of, items)))
            case {"type": "array"}:
                return inspect.ListType(self.of(schema.get("items")), *_lengths(schema, "Items"))
            case {"type": "object", "properties": properties}:
                required = schema.get("required", ())
                fields = [
                    inspect.Field(name, name, self.of(each), name in required) for name, each in properties.items()
                ]
                return inspect.TypedDictType(dict, tuple(fields))
            case {"type": "object"}:
                keys, values = self.of(schema.get("propertyNames")), self.of(schema.get("additionalProperties"))
                return inspect.DictType(keys, values, *_lengths(schema, "Properties"))
            case {"format": name} if name in _FORMATS:
                return _FORMATS[name]
            case {"contentEncoding": "base64"}:
                return inspect.BytesType()
            case dict():
                return inspect.StrType(*_lengths(schema, "Length"), schema.get("pattern"))
            case _:
                return inspect.StrType()

    def _referred(self, name: str) -> inspect.Type:
        if name not in self._references:
            # It is known before its content, which may refer to it.
            self._references[name] = reference = inspect.Metadata(inspect.NoneType())
            reference.type = self.of(self._components[name])
        return self._references[name]


def _bounds(schema: Mapping[str, Any]) -> dict[str, Any]:
    names = {"exclusiveMinimum": "gt", "minimum": "ge", "exclusiveMaximum": "lt", "maximum": "le"}
    return {ours: schema.get(theirs) for theirs, ours in (names | {"multipleOf": "multiple_of"}).items()}


def _lengths(schema: Mapping[str, Any], what: str) -> tuple[int | None, int | None]:
    return schema.get(f"min{what}"), schema.get(f"max{what}")
