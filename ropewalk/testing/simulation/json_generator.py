"""Generation of random JSON values from a JSON Schema, as Pydantic and msgspec write it.

Values come from small pools, so that calls collide on the same keys. A schema's `examples` are preferred.

Not given:  that a value is valid: a validator may refuse more than the schema says.
Checked by: tests/app/proving/test_prove.py
"""

import math
from collections.abc import Mapping
from random import Random
from typing import Any, Final

from ropewalk.testing.simulation.value_generator import fitted, matching

_EDGE: Final = 0.05
_DEPTH_MAX: Final = 4
_ITEMS_MAX: Final = 3
_WORDS: Final = ("a", "b", "c", "d", "e")
_ODD_WORDS: Final = ("", "A", "é", "a b/c")
_NUMBERS: Final = (0, 1, 1, 2, 3, 5, 10, 20, 100)
_FORMATS: Final = {
    "date": "2027-01-0{}",
    "date-time": "2027-01-0{}T12:00:00Z",
    "time": "0{}:00:00",
    "duration": "PT{}00S",
    "uuid": "00000000-0000-4000-8000-00000000000{}",
    "uuid4": "00000000-0000-4000-8000-00000000000{}",
    "email": "user{}@example.org",
    "uri": "https://example.org/{}",
    "ipv4": "192.0.2.{}",
    "ipv6": "2001:db8::{}",
}


def make_json(schema: Any, components: Mapping[str, Any], random: Random, depth: int = 0) -> Any:
    """Generate a value. Raises Rejected for a pattern that is too hard, and RecursionError for an endless type."""

    def inner(each: Any) -> Any:
        return make_json(each, components, random, depth + 1)

    if not isinstance(schema, dict):
        schema = {}
    if choices := schema.get("examples") or schema.get("enum"):
        return random.choice(choices)
    if "const" in schema:
        return schema["const"]
    if "$ref" in schema:
        return make_json(components[schema["$ref"].rpartition("/")[2]], components, random, depth)
    if choices := schema.get("anyOf") or schema.get("oneOf") or schema.get("allOf"):
        if depth >= _DEPTH_MAX and {"type": "null"} in choices:
            return None
        return make_json(random.choice(choices), components, random, depth)
    match schema.get("type"):
        case "null":
            return None
        case "boolean":
            return random.random() < 0.5
        case "integer" | "number":
            return _number(schema, random)
        case "array" if "prefixItems" in schema:
            return [inner(each) for each in schema["prefixItems"]]
        case "array":
            return [inner(schema.get("items")) for _ in range(_count(schema, "Items", random, depth))]
        case "object" if "properties" in schema:
            return {
                name: inner(each)
                for name, each in schema["properties"].items()
                if name in schema.get("required", ()) or (depth < _DEPTH_MAX and random.random() < 0.5)
            }
        case "object":
            names = [inner(schema.get("propertyNames")) for _ in range(_count(schema, "Properties", random, depth))]
            return {str(name): inner(schema.get("additionalProperties")) for name in names}
        case _:
            return _text(schema, random)


def _count(schema: Mapping[str, Any], what: str, random: Random, depth: int) -> int:
    least = schema.get(f"min{what}", 0)
    most = least if depth >= _DEPTH_MAX else least + _ITEMS_MAX
    return random.randint(least, min(most, schema.get(f"max{what}", most)))


def _number(schema: Mapping[str, Any], random: Random) -> float:
    low = schema.get("minimum", schema.get("exclusiveMinimum", -math.inf))
    high = schema.get("maximum", schema.get("exclusiveMaximum", math.inf))
    if random.random() < _EDGE:
        value = random.choice([each for each in (low, high, -1) if math.isfinite(each)])
    else:
        value = max(low, 0) + random.choice(_NUMBERS) * schema.get("multipleOf", 1)
        value += 0.5 * (schema.get("type") != "integer" and random.random() < 0.2)
    if not low <= value <= high:
        low, high = (
            max(low, high - 10) if low == -math.inf else low,
            min(high, low + 10) if high == math.inf else high,
        )
        value = random.uniform(low, high)
    return round(value, None if schema.get("type") == "integer" else 2)


def _text(schema: Mapping[str, Any], random: Random) -> str:
    if schema.get("format") == "decimal":
        return str(_number({}, random))
    if schema.get("format") in _FORMATS:
        return _FORMATS[schema["format"]].format(random.randint(1, len(_WORDS)))
    if "pattern" in schema:
        return matching(schema["pattern"], random)
    word = random.choice(_ODD_WORDS if random.random() < _EDGE else _WORDS)
    if schema.get("contentEncoding") == "base64":
        return random.choice(_WORDS) * 4
    return fitted(word, schema.get("minLength"), schema.get("maxLength"))
