"""SQL returns each field's values as the app has them."""

from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Annotated, Any, Literal, NamedTuple, Optional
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
    left: Optional["Tree"] = None  # noqa: UP037, UP045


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
            with pytest.raises(Refuse, match=r"as text.*CAST|too many digits.*cast"):
                sql(f"SELECT {expression} FROM Loose")
        assert sql("SELECT sum(CAST(amount AS DECIMAL(38, 4))) FROM Loose") == [(Decimal("1000000000.0033"),)]
        statement = (
            "SELECT amount, (meta->>'price')::DECIMAL(9, 2) < 50, tree.weight FROM Loose WHERE meta->>'kind' = 'a'"
        )
        assert sql(statement) == [(str(rows[0].amount), True, 1)]
        sql.test.delete(sql.table, 1)
        assert sql("SELECT sum(amount) FROM Loose") == [(10**9,)]


class Item(NamedTuple):
    sku: str
    units: int


@dataclass
class Parcel:
    id: int
    details: dict[str, Any]
    item: Item
    seats: int | Literal["unlimited"]


@pytest.fixture(scope="module")
def parcels():
    rows = [Parcel(n, {"kg": n, "city": f"c{n}", "box": {"cm": n / 2}}, Item("tea", n), n) for n in (9, 10, 100)]
    with sql_on(*rows) as sql:
        yield sql


@pytest.mark.parametrize(
    "statement",
    [
        "max(details.kg) FROM Parcel",
        "id FROM Parcel ORDER BY details->'kg'",
        "id FROM Parcel ORDER BY details->'box'->>'cm'",
        "id FROM Parcel ORDER BY item[2]",
        "id FROM Parcel ORDER BY coalesce(seats, '0')",
        "seats FROM Parcel ORDER BY 1",
        "seats AS seats FROM Parcel ORDER BY seats",
        "TRY_CAST(seats AS DOUBLE) AS seats FROM Parcel ORDER BY Parcel.seats",
        "id FROM Parcel WHERE seats > '50'",
        "arg_max(id, seats) FROM Parcel",
        "rank() OVER (ORDER BY kg) FROM (SELECT details.kg AS kg FROM Parcel)",
    ],
)
def test_numbers_that_are_text_are_not_ordered(parcels, statement):
    with pytest.raises(Refuse, match=r"10 before 9.*CAST"):
        parcels(f"SELECT {statement}")


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("max(CAST(details->>'kg' AS BIGINT)) FROM Parcel", 100),
        ("max(details->>'city') FROM Parcel", "c9"),
        ("id FROM Parcel WHERE seats = '10'", 10),
        ("TRY_CAST(seats AS DOUBLE) AS seats FROM Parcel ORDER BY seats DESC LIMIT 1", 100),
        ("count(*) FROM Parcel GROUP BY seats ORDER BY count(seats), max(id) LIMIT 1", 1),
        ("id FROM Parcel ORDER BY seats = 'unlimited', TRY_CAST(seats AS BIGINT) DESC LIMIT 1", 100),
        ("details.kg FROM Parcel ORDER BY id DESC LIMIT 1", 100),
    ],
)
def test_numbers_that_are_text_can_be_cast_shown_and_grouped(parcels, statement, expected):
    assert parcels(f"SELECT {statement}") == [(expected,)]


def test_a_statement_is_checked_again_when_a_member_gets_its_first_number():
    with sql_on(Parcel(1, {"kg": "light"}, Item("tea", 1), 1)) as sql:
        assert sql("SELECT max(details->>'kg') FROM Parcel") == [("light",)]
        sql.test.put(sql.table, Parcel(2, {"kg": 9}, Item("tea", 1), 1))
        with pytest.raises(Refuse, match="10 before 9"):
            sql("SELECT max(details->>'kg') FROM Parcel")


@dataclass
class Charge:
    id: int
    tenant: str
    price: Decimal
    rate: Decimal
    reference: str = "7"


@pytest.mark.parametrize(
    ("price", "rate"),
    [(Decimal(100) / 3, Decimal(1) / 30), (Decimal("1e-40"), Decimal(0)), (Decimal(1), Decimal("1e-33"))],
)
def test_a_long_decimal_stops_only_the_statements_that_use_its_row(price, rate):
    tax = "SELECT tenant, sum(price * rate) AS price FROM Charge WHERE tenant = ? GROUP BY 1 ORDER BY price"
    own = Charge(1, "north", Decimal("125000.50"), Decimal("0.19"))
    with sql_on(own, Charge(2, "south", price, rate)) as sql:
        assert sql(tax, "north") == [("north", own.price * own.rate)]
        joined = "SELECT sum(price * rate) FROM Charge JOIN range(2) ON range = id"
        assert sql(joined) == [(own.price * own.rate,)]
        with pytest.raises(Refuse, match=r"too many digits in `(price|rate)`. Round .* DOUBLE.$"):
            sql("SELECT sum(price * rate) FROM Charge")


@pytest.mark.parametrize(
    "expression",
    [
        "CAST(reference AS BIGINT)",
        "strptime(reference, '%Y')",
        "error(reference)",
        "reference::JSON",
        "timezone(reference, TIMESTAMP '2026-01-01')",
    ],
)
def test_an_error_quotes_no_row(expression):
    with sql_on(Charge(1, "south", Decimal(1), Decimal(1), "IBAN SOUTH")) as sql, pytest.raises(Refuse) as refused:
        sql(f"SELECT {expression} FROM Charge")
    assert "failed while it ran" in str(refused.value)
    assert "SOUTH" not in str(refused.value)


def test_fields_that_differ_only_in_case_are_left_out():
    with sql_on(make_dataclass("Reading", [("id", int), ("t", int), ("T", int)])(1, 2, 300)) as sql:
        assert sql("SELECT * FROM Reading") == [(1,)]
        with pytest.raises(Refuse, match="ignores case"):
            sql('SELECT "T" FROM Reading')


@dataclass
class Place:
    city: str
    tags: list[str]


@dataclass
class Shop:
    id: int
    place: Place
    details: dict[str, Any]


def test_a_text_of_a_nested_row_is_not_used_as_json():
    with sql_on(Shop(1, Place("10115", ["a"]), {"city": "Wick"})) as sql:
        for statement in (
            "count(*) FROM Shop WHERE json_extract(place, '$.city') = '10115'",
            "json_extract(place, '$.tags[0]') FROM Shop",
            "value FROM Shop, json_each(place.tags)",
        ):
            with pytest.raises(Refuse, match="->>"):
                sql(f"SELECT {statement}")
        allowed = "json_extract(place, '$.tags'), place ->> 'city', json_type(json_extract(place, '$.city'))"
        assert sql(f"SELECT {allowed}, details -> 'city' FROM Shop") == [(["a"], "10115", "VARCHAR", "Wick")]
        assert sql("SELECT value ->> '$' FROM Shop, json_each(place.tags)") == [("a",)]


def test_a_column_named_value_is_not_taken_for_that_of_json_each():
    with sql_on(make_dataclass("Setting", [("id", int), ("value", str), ("tags", list[str])])(1, "on", ["a"])) as sql:
        assert sql("SELECT Setting.value FROM Setting, json_each(tags) AS tag") == [("on",)]
