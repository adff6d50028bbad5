"""An app that declares its events publishes only those, and describes them."""

from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from typing import Annotated, TypedDict

import msgspec
import pytest
from pydantic import BaseModel, Field, computed_field

from ropewalk import App
from ropewalk.app import AppUsageError
from tests.app.teams import served


@dataclass
class Line:
    count: Annotated[int, msgspec.Meta(ge=1)]


@dataclass
class Placed:
    price: Decimal
    lines: list[Line]
    tip: int = 0


class Paid(BaseModel):
    card_number: str = Field(alias="cardNumber")

    @computed_field
    @property
    def last_digits(self) -> str:
        return self.card_number[-4:]


EVENTS = [
    ("placed", Placed(Decimal(10), [Line(1)])),
    ("paid", Paid(cardNumber="4242")),
    ("rated", 5),
    ("rated", None),
    ("closed", None),
]


def shop(events):
    app = App("shop")
    app.event("placed", Placed)
    app.event("paid", Paid)
    app.event("rated", int | None)
    closed = app.event("closed")

    @app.command
    def happen() -> None:
        closed.publish("first")
        for kind, data in events:
            app.publish(kind, "a", data)

    return app, happen


@pytest.mark.anyio
async def test_the_schema_of_a_kind_has_the_fields_of_its_events(tmp_path):
    app, happen = shop(EVENTS)
    async with served(app, tmp_path) as source:
        await happen.call()
        described = (await source.client.get("/events?describe=true")).json()
        events = (await source.client.get("/events/0")).json()["events"]
    assert described["kinds"] == [*described["schemas"]] == ["closed", "paid", "placed", "rated"]
    assert len(events) == 1 + len(EVENTS)
    assert described["schemas"]["closed"] == {"type": "null"}
    for event in events[1:3]:
        schema = described["schemas"][event["kind"]]
        root = schema["$defs"][schema["$ref"].removeprefix("#/$defs/")]
        assert [*root["properties"]] == root["required"]
        assert root["properties"].keys() == event["data"].keys()
    assert described["schemas"]["placed"]["$defs"]["Line"]["properties"] == {
        "count": {"type": "integer", "minimum": 1}
    }


@pytest.mark.parametrize(
    ("kind", "data", "message"),
    [
        ("plced", None, "has not declared the event 'plced'. Use one of 'placed'"),
        ("placed", None, "declared with data of type Placed"),
        ("placed", {"price": "1", "lines": [], "gratuity": 5}, "this dict doesn't fit"),
        ("placed", Placed(Decimal(1), [], "5"), "at `tip`"),
        ("placed", Placed(Decimal(1), [Line(0)]), r"at `lines\[0\].count`"),
        ("paid", Line(1), "this Line doesn't fit"),
        ("rated", "5", "this str doesn't fit"),
        ("closed", 5, "this int doesn't fit"),
    ],
)
def test_an_event_that_is_not_as_declared_fails_its_command(kind, data, message):
    app, happen = shop([(kind, data)])
    with app.test() as test:
        with pytest.raises(AppUsageError, match=message):
            happen.call_sync()
        assert test.events == []


def test_a_kind_is_declared_once_with_a_type_that_has_json():
    app, _ = shop([])
    with pytest.raises(AppUsageError, match="already declared"):
        app.event("placed", Line)
    app.event("opened", App)
    with pytest.raises(AppUsageError, match="'opened' can't be published"), app.test():
        pass


@dataclass
class Name:
    name: str


@dataclass
class Account(Name):
    password: str


@dataclass
class Checked:
    owners: list[Name]

    def __post_init__(self):
        assert self.owners


class NameModel(BaseModel):
    name: str = Field(min_length=1)


class AccountModel(NameModel):
    password: str


class NameDict(TypedDict):
    name: str


ADA, PUBLIC = Account("ada", "secret"), {"name": "ada"}


@pytest.mark.parametrize(
    ("declared", "data", "expected"),
    [
        (Name, ADA, PUBLIC),
        (dict[str, list[Name]], {"a": [ADA]}, {"a": [PUBLIC]}),
        (Checked, Checked([ADA]), {"owners": [PUBLIC]}),
        (Name | Line, ADA, PUBLIC),
        (NameModel, AccountModel(name="ada", password="secret"), PUBLIC),
        (NameModel | Paid, AccountModel(name="ada", password="secret"), PUBLIC),
        (NameDict, {"name": "ada", "password": "secret"}, PUBLIC),
    ],
)
def test_an_event_has_only_its_declared_fields(declared, data, expected):
    app = App("shop")
    joined = app.event("joined", declared)

    @app.command
    def join() -> None:
        joined.publish("ada", data)

    with app.test() as test:
        join.call_sync()
        assert [each.data for each in test.events] == [expected]


@pytest.mark.parametrize("is_declared", [True, False])
def test_a_number_that_is_not_finite_is_not_published_as_null(is_declared):
    app = App("cards")
    if is_declared:
        app.event("changed", dict[str, float | None])

    @app.command
    def change() -> None:
        app.publish("changed", "ada", {"limit": float("inf")})

    with app.test(), pytest.raises(AppUsageError, match="must be finite"):
        change.call_sync()


def test_a_subscriber_reads_a_part_of_declared_events_whose_source_gains_fields_and_kinds():
    placed, seen = make_dataclass("Placed", [("cents", int), ("weight", float), ("tip", int, 0)]), []

    def release(event_class, *kinds):
        event = (app := App("sales")).event("placed", event_class)
        for kind in kinds:
            app.event(kind)

        @app.command
        def place() -> None:
            event.publish("ada", event_class(5, 0.1 + 0.2))

        return app, place

    old, new = release(placed), release(make_dataclass("Placed", [("coupon", str, "")], bases=(placed,)), "paid")
    bill = make_dataclass("Bill", [("cents", int), ("tip", int, 0), ("never_sent", str, "")])

    @(billing := App("billing")).subscribe("sales", "placed")
    def charge(customer: str, data: bill) -> None:
        seen.append(data)

    with old[0].test(together=[billing]) as test:
        old[1].call_sync()
        test.restart(new[0])
        new[1].call_sync()
    assert seen == [bill(5)] * 2
