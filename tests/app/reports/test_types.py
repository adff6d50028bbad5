"""SQL returns each field's values as the app has them."""

from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Annotated, Any, Literal, Optional
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from ropewalk import Refuse
from ropewalk.app import Encoded
from tests.app.reports.conftest import sql_on


class Color(Enum):
    RED = "red"
    BLUE = "it's blue"


class Size(IntEnum):
    SMALL = 1


@dataclass
class Line:
    sku: str
    price: Decimal
    made: datetime | None = None


class Card(msgspec.Struct, tag=True):
    fee: Decimal


class Cash(msgspec.Struct, tag=True):
    till: int


@dataclass
class Tree:
    weight: Decimal
    left: Optional["Tree"] = None


NOON = datetime(2027, 1, 5, 12, 0, 0, 5, tzinfo=UTC)
ID = UUID(int=7)
CASES = {
    "text": (str, ["", "é\0'\"\\", "😀"]),
    "whole": (int, [0, -(2**63), 2**63 - 1]),
    "huge": (int, [1, 2**63, -(10**37)]),
    "ratio": (float, [0.1, -1e300, 5e-324]),
    "amount": (Decimal, [Decimal("0.10"), Decimal("1E+19"), Decimal("-1.5E-17")]),
    "zeros": (Decimal, [Decimal("1." + "0" * 50), Decimal("0E-60"), Decimal(5)]),
    "flag": (bool | None, [True, False, None]),
    "day": (date, [date.min, date.max, date(2027, 1, 5)]),
    "aware": (
        datetime,
        [NOON, NOON.astimezone(ZoneInfo("Asia/Tokyo")), NOON.astimezone(timezone(-timedelta(seconds=90)))],
    ),
    "naive": (datetime, [*map(datetime.fromisoformat, ["0001-01-01", "2027-01-05", "2027-01-05 01:02:03.4"])]),
    "clock": (time, [time.min, time.max, time(1, 2)]),
    "span": (timedelta, [timedelta(0), timedelta(days=-3, microseconds=1), timedelta(days=400, seconds=5)]),
    "uuid": (UUID, [ID, ID, UUID(int=2**128 - 1)]),
    "content": (bytes, [b"", b"\0\xff\\", b"a"]),
    "numbers": (list[list[Decimal]], [[], [[], [Decimal("0.125")]], [[Decimal(9)]]]),
    "prices": (dict[str, Decimal], [{}, {"a": Decimal("0.5"), "b'": Decimal(7)}, {"$ropewalk": Decimal(1)}]),
    "anything": (Any, [None, {"a": [1, "b"]}, "text"]),
    "word": (Literal["a", "b"], ["a", "b", "a"]),
}
CONVERTED = {
    "color": (Color, [Color.RED, Color.BLUE, Color.RED], ["red", "it's blue", "red"]),
    "size": (Size, [Size.SMALL] * 3, [1] * 3),
    "mixed": (int | str, [1, "a", "1"], ["1", "a", "1"]),
    "tags": (set[int], [set(), {2, 1}, {3}], [[], [1, 2], [3]]),
    "line": (
        Line | None,
        [None, Line("a", Decimal("1.5")), Line("b", Decimal(2), NOON)],
        [None, {"sku": "a", "price": Decimal("1.5"), "made": None}, {"sku": "b", "price": 2, "made": NOON}],
    ),
    "paid": (
        Card | Cash,
        [Card(Decimal("0.5")), Cash(3), Cash(4)],
        [
            {"type": "Card", "fee": Decimal("0.5"), "till": None},
            *({"type": "Cash", "fee": None, "till": n} for n in (3, 4)),
        ],
    ),
    "too_long": (Decimal, [Decimal(10**30), Decimal(1) / 300, Decimal(1)], [str(10**30), str(Decimal(1) / 300), "1"]),
}


def test_each_type_comes_back_with_its_value():
    cases = {name: (hint, values, values) for name, (hint, values) in CASES.items()} | CONVERTED
    row = msgspec.defstruct("Row", [("id", int), *((name, each[0]) for name, each in cases.items())])
    with sql_on(*(row(at, *(each[1][at] for each in cases.values())) for at in range(3))) as sql:
        columns = zip(*sql("SELECT * EXCLUDE (id) FROM Row ORDER BY id"), strict=True)
        assert dict(zip(cases, map(list, columns), strict=True)) == {name: each[2] for name, each in cases.items()}
        for name in (
            "text",
            "huge",
            "ratio",
            "amount",
            "day",
            "aware",
            "naive",
            "clock",
            "span",
            "uuid",
            "content",
            "color",
        ):
            value = cases[name][1][1]
            assert (1,) in sql(f"SELECT id FROM Row WHERE {name} = ?", value), name
        assert sql("SELECT count(*) FROM Row WHERE id IN ? AND color = ANY(?)", (0, 1), {Color.RED}) == [(1,)]


def reversed_bytes(content):
    return content[::-1]


class Person(pydantic.BaseModel, extra="allow"):
    id: int
    site: pydantic.HttpUrl
    token: pydantic.SecretStr
    photo: bytes
    share: int | Decimal
    diagnosis: Annotated[str, Encoded(reversed_bytes, reversed_bytes)]


def test_a_model_has_its_secrets_and_extra_fields_but_no_encoded_one():
    person = Person(id=1, site="https://example.org/", token="t", photo=b"\xff", share=2, diagnosis="flu", nick="a")
    with sql_on(person) as sql:
        assert sql("SELECT * FROM Person") == [(1, "https://example.org/", "t", b"\xff", Decimal(2), {"nick": "a"})]
        with pytest.raises(Refuse, match="leaves out `diagnosis` of Person, because it is stored encoded"):
            sql("SELECT diagnosis FROM Person")


@dataclass
class Loose:
    id: int
    amount: Decimal
    meta: dict[str, Any] = field(default_factory=dict)
    tree: Tree | None = None


def test_decimals_without_a_type_in_sql_must_be_cast():
    tree = Tree(Decimal(1), Tree(Decimal(9)))
    rows = Loose(1, Decimal(1) / 300, {"price": Decimal(9), "kind": "a"}, tree), Loose(2, Decimal(10**9))
    with sql_on(*rows) as sql:
        for expression in (
            "max(amount)",
            "amount > '5'",
            "coalesce(meta->>'price', '0') > '50'",
            "max(meta->>'$.price')",
            "max(meta.price)",
            "max(meta->'price')",
            "max(tree.left->>'weight')",
            "CAST(max(amount) AS DOUBLE)",
            "amount AS a FROM Loose ORDER BY a --",
            "* FROM Loose ORDER BY 2 --",
            "max(value) FROM Loose, json_each(meta) --",
        ):
            with pytest.raises(Refuse, match=r"as text.*CAST"):
                sql(f"SELECT {expression} FROM Loose")
        assert sql("SELECT sum(CAST(amount AS DECIMAL(38, 4))) FROM Loose") == [(Decimal("1000000000.0033"),)]
        statement = (
            "SELECT amount, (meta->>'price')::DECIMAL(9, 2) < 50, tree.weight FROM Loose WHERE meta->>'kind' = 'a'"
        )
        assert sql(statement) == [(str(rows[0].amount), True, 1)]
        sql.test.delete(sql.table, 1)
        assert sql("SELECT sum(amount) FROM Loose") == [(10**9,)]
