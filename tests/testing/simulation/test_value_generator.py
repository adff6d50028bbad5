"""Values are made of every type that a service may have, and msgspec reads them back."""

import datetime
import enum
import ipaddress
import re
import uuid
from dataclasses import dataclass
from decimal import Decimal
from random import Random
from typing import Annotated, Any, Literal, NamedTuple, TypedDict

import msgspec
import pydantic
import pytest

from ropewalk.core.codec import encode_value
from ropewalk.errors import Rejected
from ropewalk.testing.simulation.value_generator import make, make_json


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Point(NamedTuple):
    x: int
    y: int = 0


class Size(TypedDict):
    width: int


@dataclass
class Box:
    size: Size
    name: str = "box"


class Leaf(msgspec.Struct, frozen=True, tag=True):
    value: int


class Branch(msgspec.Struct, frozen=True, tag=True):
    """Holds others of its kind."""

    parts: "list[Branch | Leaf]"  # noqa: UP037
    next: "Branch | None" = None  # noqa: UP037


TYPES: list[object] = [
    int,
    Annotated[int, msgspec.Meta(gt=0, le=5)],
    Annotated[int, msgspec.Meta(ge=-20, lt=-10)],
    Annotated[int, msgspec.Meta(ge=100, multiple_of=25)],
    Annotated[float, msgspec.Meta(gt=1, lt=2)],
    Annotated[float, msgspec.Meta(le=-3)],
    Annotated[str, msgspec.Meta(min_length=5, max_length=6)],
    Annotated[str, msgspec.Meta(pattern=r"^[A-Z]{3}-(\d+|none)[^a-z]?$")],
    Annotated[list[int], msgspec.Meta(min_length=1, max_length=2)],
    Annotated[bytes, msgspec.Meta(min_length=3)],
    bool | None,
    Colour,
    Literal["on", "off", 3],
    Decimal,
    uuid.UUID,
    datetime.datetime,
    Annotated[datetime.datetime, msgspec.Meta(tz=True)],
    datetime.date,
    datetime.time,
    datetime.timedelta,
    list[list[int]],
    dict[str, tuple[int, str]],
    frozenset[str],
    tuple[int, ...],
    Point,
    Box,
    Branch | Leaf,
    Any,
]


@pytest.mark.parametrize("kind", TYPES, ids=str)
def test_what_is_made_of_a_type_is_read_as_that_type(kind: Any) -> None:
    random = Random(1)
    for _ in range(300):
        value = make(kind, random)
        assert msgspec.msgpack.decode(encode_value(value), type=kind) == value


@pytest.mark.parametrize("kind", [dict, list, set, frozenset, tuple, object, dict[Any, object], list[Any]], ids=str)
def test_what_is_made_of_an_open_type_can_be_sent_as_json(kind: Any) -> None:
    for seed in range(30):
        value = make(kind, Random(seed))
        assert msgspec.json.decode(msgspec.json.encode(value), type=kind) == value


class Folder(pydantic.BaseModel):
    name: Annotated[str, pydantic.Field(examples=["inbox", "sent"])]
    parent: "Folder | None"  # noqa: UP037
    sizes: dict[Colour, pydantic.PositiveInt] = {}


SCHEMA_TYPES = [
    Annotated[int, pydantic.Field(gt=0, le=5)],
    Annotated[int, pydantic.Field(lt=-10, multiple_of=7)],
    Annotated[float, pydantic.Field(gt=0, lt=0.1)],
    Annotated[float, pydantic.Field(gt=0)],
    Annotated[float, pydantic.Field(ge=1, multiple_of=0.25)],
    Annotated[str, pydantic.Field(min_length=5, max_length=6)],
    Annotated[list[bool], pydantic.Field(min_length=4)],
    tuple[Literal["on"], Colour | None],
    *(datetime.date, pydantic.AwareDatetime, datetime.time, datetime.timedelta),
    *(pydantic.UUID4, pydantic.HttpUrl, ipaddress.IPv4Address, ipaddress.IPv6Address),
    Folder,
    Any,
]


@pytest.mark.parametrize("kind", SCHEMA_TYPES, ids=str)
def test_what_is_made_of_a_schema_is_valid(kind):
    adapter, random = pydantic.TypeAdapter(kind), Random(1)
    schema = adapter.json_schema()
    values = [msgspec.json.encode(make_json(schema, schema.get("$defs", {}), random)) for _ in range(100)]
    assert len({repr(adapter.validate_json(each, strict=True)) for each in values}) > 1


def test_a_schemas_examples_are_its_only_values_and_its_integers_stay_small():
    schema, random = Folder.model_json_schema(), Random(1)
    assert {make_json(schema, schema["$defs"], random)["name"] for _ in range(50)} == {"inbox", "sent"}
    assert {make_json({"type": "integer"}, {}, random) for _ in range(1000)} == {-1, 0, 1, 2, 3, 5, 10, 20, 100}


def test_the_same_seed_makes_the_same_value() -> None:
    assert [make(Branch, Random(seed)) for seed in range(50)] == [make(Branch, Random(seed)) for seed in range(50)]


def test_names_come_from_a_small_pool_and_edges_come_up() -> None:
    random = Random(2)
    names = [make(str, random) for _ in range(1000)]
    assert len({*names}) <= 10
    assert "" in names
    assert {2**63 - 1, -(2**63)} <= {make(int, random) for _ in range(1000)}
    assert any(make(datetime.datetime, random).tzinfo is None for _ in range(1000))


def test_a_type_that_msgspec_does_not_know_is_named() -> None:
    with pytest.raises(Rejected, match=r"can't generate a value of <class 're\.Pattern'>"):
        make(re.Pattern, Random(3))
