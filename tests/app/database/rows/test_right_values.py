"""A value that would be wrong is kept right, or is refused by name."""

import os
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel

from ropewalk import App, Flow, Refuse
from ropewalk.app import AppUsageError
from ropewalk.app.database.rows.codec import RowCodec
from tests.app.database.rows.test_row_types import class_of

AWARE, NAIVE = datetime(2027, 1, 1, tzinfo=UTC), datetime.fromisoformat("2027-06-01T09:00")
BERLIN = datetime(2027, 3, 22, 9, tzinfo=ZoneInfo("Europe/Berlin"))


@dataclass
class Ticket:
    id: int
    due: datetime | None
    desk: str = "main"


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize(("first", "second"), [(AWARE, NAIVE), (NAIVE, AWARE)])
@pytest.mark.parametrize(("fields", "order"), [((), "due"), ((), "-due"), (("desk",), "due")])
def test_an_indexed_field_does_not_get_both_kinds_of_datetime(partitions, first, second, fields, order):
    app = App("desk")
    tickets = app.table(Ticket)
    tickets.index(*fields, order=order)

    @app.command
    def put(rows: list[Ticket]) -> None:
        for row in rows:
            tickets.put(row)

    with app.test(partitions=partitions):
        with pytest.raises(Refuse, match="time zone"):
            put.call_sync([Ticket(1, first), Ticket(2, second)])
        for row in Ticket(1, first), Ticket(2, None), Ticket(3, first):
            put.call_sync([row])
        for id_ in range(2, 8):
            with pytest.raises(Refuse, match=r"Ticket\.due"):
                put.call_sync([Ticket(id_, second)])
        put.call_sync([Ticket(1, second), Ticket(3, second)])


def test_a_datetime_keeps_its_zone_in_rows_arguments_and_the_results_of_steps():
    app, seen = App("calendar"), []
    tickets = app.table(Ticket)

    def start() -> datetime:
        return BERLIN

    @app.command
    def note(*, at: datetime) -> None:
        seen.append((at + timedelta(days=7)).astimezone(UTC).hour)

    @app.workflow
    async def plan(flow: Flow) -> None:
        await flow.do(note, at=await flow.do(start))

    @app.command
    def repeat() -> None:
        note.enqueue(at=tickets[1].due)
        plan.enqueue()

    with app.test() as test:
        test.put(tickets, Ticket(1, BERLIN))
        repeat.call_sync()
    assert seen == [7, 7]


def test_a_zone_whose_rules_have_changed_keeps_the_stored_moment():
    stored = b'{"$ropewalk":"zoned","$value":"2027-03-22T09:00:00+02:00","zone":"Europe/Berlin","fold":0} '
    assert str(RowCodec(datetime).load(stored)) == "2027-03-22 08:00:00+01:00"


@pytest.mark.parametrize("library", ["dataclass", "struct", "pydantic"])
def test_a_float_with_a_rounding_error_is_not_stored_as_a_decimal(library):
    app, row_type = App("shop"), class_of(library, "Price", {"id": int, "cents": Decimal})
    prices = app.table(row_type)

    @app.command
    def scale(factor: int) -> None:
        prices[1].cents = 19.99 * factor

    with app.test() as test:
        test.put(prices, row_type(id=1, cents=Decimal(0)))
        scale.call_sync(1)
        with pytest.raises(Refuse, match=r"invalid_row.*rounding error"):
            scale.call_sync(100)
        assert test.rows(prices)[0].cents == Decimal("19.99")


class Line(BaseModel):
    quantity: int = 1
    phone: str = ""
    tag: str = ""
    updated_at: str = ""


@dataclass
class Order:
    lines: list[Line]
    id: UUID = field(default_factory=uuid4)


@pytest.mark.parametrize(
    ("name", "is_refused"),
    [
        *((each, True) for each in ("quantitiy", "quanity", "qauntity", "Quantity", "updatedAt")),
        *((each, False) for each in ("phone2", "tags", "updated_by", "colour")),
    ],
)
def test_a_slip_for_an_omitted_field_is_refused_each_time(name, is_refused):
    app = App("shop")

    @app.command
    def place(order: Order) -> int:
        return order.lines[0].quantity

    json = b'{"order": {"lines": [{"%b": 40}]}}' % name.encode()
    with app.test():
        for call in lambda: place.call_from(json), lambda: place.call_sync({"lines": [{name: 40}]}):
            if is_refused:
                with pytest.raises(Refuse, match=f"`{name}` is unknown"):
                    call()
            else:
                assert call()
        assert place.call_sync({"lines": [{name: 40, "quantity": 2, "updated_at": ""}]}) == 2


@dataclass
class Post:
    id: int
    likes: int
    tags: list[str]


def test_a_range_of_elements_counts_each_row_once():
    app = App("blog")
    posts = app.table(Post)
    by_tag = posts.index(each="tags", totals=["likes"])

    @app.query
    def totals() -> list[list[int]]:
        ranges = by_tag.find(), by_tag.between("a", "b"), by_tag.between("a", "a"), by_tag.find("b")
        return [
            [each.count(), each.sum("likes"), len(list(each)), sum(g.count for g in each.groups())] for each in ranges
        ]

    with app.test() as test:
        test.put(posts, Post(1, 10, ["a", "b", "c"]), Post(2, 1, ["b"]))
        assert totals.call_sync() == [[2, 11, 2, 4], [2, 11, 2, 3], [1, 10, 1, 1], [2, 11, 2, 2]]


def test_a_secret_default_of_a_parameter_is_not_stored(tmp_path):
    app = App("mail")

    @app.job(reuse="same")
    def send(to: str, token: str = "sk-live-4711") -> int:
        return len(token)

    with app.open(f"sqlite:{tmp_path}"):
        assert send.using(key="k").start_sync("ada").result_sync() == 12
        assert not [each for each in tmp_path.rglob("*") if each.is_file() and b"sk-live" in each.read_bytes()]
    assert "token" in send.arguments.declared.shapes[""].optional


@pytest.mark.parametrize(("variable", "is_refused"), [("MAIL_TOKEN", True), ("MAIL_REGION", False)])
def test_a_secret_default_of_a_field_is_refused(monkeypatch, variable, is_refused):
    monkeypatch.setenv(variable, "sk-live-4711")

    @dataclass
    class Account:
        id: int
        token: str = f"Bearer {os.environ[variable]}"

    def start():
        (app := App("mail")).table(Account)
        with app.test():
            return True

    if is_refused:
        with pytest.raises(AppUsageError, match=r"`token` in Account contains \$MAIL_TOKEN"):
            start()
    else:
        assert start()
