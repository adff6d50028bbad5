"""An index's totals answer as a loop over its rows does, and read none of them."""

import base64
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntFlag
from types import SimpleNamespace
from typing import Annotated
from uuid import UUID

import msgspec
import pytest
from pydantic import BaseModel

from ropewalk import App, Refuse
from ropewalk.app import AppUsageError, Encoded, GroupTotal
from ropewalk.app.database.store.schema import TOTALS
from ropewalk.errors import Bug, Rejected

NOW = datetime(2027, 1, 1, tzinfo=UTC)


class State(Enum):
    OPEN = "open"
    PAID = "paid"


@dataclass
class Order:
    id: int
    state: State
    day: int | None
    euros: Decimal | None
    units: int = 1
    weight: float = 0.1


def shop(*fields, **options):
    app = App("shop")
    orders = app.table(Order)
    index = orders.index(*fields, **options)
    work = []

    @app.command
    def change() -> None:
        work[-1]()

    @app.query
    def look() -> None:
        work[-1]()

    def inside(function, expression):
        results = []
        work.append(lambda: results.append(expression()))
        function.call_sync()
        return results[-1]

    return SimpleNamespace(
        app=app,
        orders=orders,
        index=index,
        read=lambda expression: inside(look, expression),
        write=lambda expression: inside(change, expression),
    )


def paid(id_, euros, day=1):
    return Order(id_, State.PAID, day, None if euros is None else Decimal(euros))


def stored_totals(test):
    return [key for each in test._machines for key, _ in each.store.items(TOTALS, TOTALS + b"\xff")]


@pytest.mark.parametrize("partitions", [1, 3])
def test_totals_read_no_row_and_no_entry(partitions):
    s = shop("state", "day", totals=["euros", "units"])
    with s.app.test(partitions=partitions) as test:
        test.put(s.orders, *(paid(each, "0.10", each % 3) for each in range(30)), Order(30, State.OPEN, 1, None))
        for machine in test._machines:
            for key, _ in machine.store.items(b"t", b"u"):
                machine.store.delete(key)
        days = s.index.between((State.PAID, 1), (State.PAID, 2))
        assert s.read(lambda: (days.count(), days.sum("euros"), days.sum("units"))) == (20, Decimal("2.00"), 20)
        assert s.read(lambda: list(s.index.find().groups("state"))) == [
            GroupTotal((State.OPEN,), 1, {"euros": 0, "units": 1}),
            GroupTotal((State.PAID,), 30, {"euros": Decimal(3), "units": 30}),
        ]
        assert s.read(lambda: [each.key for each in days.reversed().groups()]) == [(State.PAID, 2), (State.PAID, 1)]


@pytest.mark.parametrize("totals", [None, [], "euros"])
def test_a_sum_is_exact_and_has_the_places_of_its_present_amounts(totals):
    s = shop("state", totals=totals)
    with s.app.test() as test:
        assert repr(s.read(lambda: (s.index.find().sum("euros"), s.index.find().sum("units")))) == "(Decimal('0'), 0)"
        test.put(s.orders, paid(1, "1E+40"), paid(2, "0.10"), paid(3, None), paid(4, "-0.001"), paid(5, "0.001"))
        assert str(s.read(lambda: s.index.find().sum("euros"))) == f"{10**40}.100"
        test.delete(s.orders, 4, 5)
        assert str(s.read(lambda: s.index.find().sum("euros"))) == f"{10**40}.10"
        assert s.read(lambda: (s.index.find().count(), s.orders.all().sum("weight"))) == (3, pytest.approx(0.3))
        test.delete(s.orders, 1, 2, 3)
        assert not stored_totals(test)


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_command_sees_its_own_changes_in_more_groups_than_a_page_has(partitions):
    s = shop("day", totals=["units"])

    def change():
        rows = list(s.orders)
        for row in rows[:70]:
            del s.orders[row.id]
        before = s.index.find().sum("units")
        for row in rows[70:]:
            row.units = 2
        s.orders.add(paid(-1, "1", -1))
        return before, s.index.find().sum("units"), [each.key[0] for each in s.index.find().groups()]

    with s.app.test(partitions=partitions) as test:
        test.put(s.orders, *(paid(each, "1", each) for each in range(150)))
        assert s.write(change) == (80, 161, [-1, *range(70, 150)])


def test_a_range_may_end_inside_a_group():
    s = shop("state", order="-day", totals=["euros"])
    with s.app.test() as test:
        test.put(s.orders, *(paid(each, 2**each, each) for each in range(5)), paid(5, 32, None))
        bounds = [(1, 3), (None, 1), (3, None), (7, 9)]
        ranges = [s.index.find(), *(s.index.between((State.PAID, low), (State.PAID, high)) for low, high in bounds)]
        assert s.read(lambda: [each.sum("euros") for each in ranges]) == [63, 14, 3, 24, 0]


def test_an_index_without_fields_has_the_totals_of_the_whole_table():
    s = shop(totals=["euros"], where=lambda order: order.day == 1)
    with s.app.test(partitions=2) as test:
        test.put(s.orders, paid(1, 1), paid(2, 2), paid(3, 4), paid(4, 8, day=2))
        assert s.read(lambda: list(s.index.find().groups())) == [GroupTotal((), 3, {"euros": 7})]


@pytest.mark.parametrize("is_reversed", [False, True])
def test_a_cursor_has_no_amounts_and_stays_valid_when_they_change(is_reversed):
    s = shop("state", totals=["euros"])
    rows = s.index.find().reversed() if is_reversed else s.index.find()
    with s.app.test() as test:
        test.put(s.orders, *(paid(each, "555") for each in range(3)))
        cursor = s.read(lambda: rows.page(limit=2).next)
        assert b"555" not in base64.urlsafe_b64decode(cursor + "==")
        for euros in "1", "999":
            test.put(s.orders, paid(1, euros))
            assert s.read(lambda: [each.id for each in rows.page(after=cursor).items]) == [0 if is_reversed else 2]


class Access(IntFlag):
    READ = 1
    WRITE = 2


@pytest.mark.parametrize(
    "value",
    [
        *(True, -17, 10**30, 0.1, 2.0, Decimal("-1.25"), Decimal(0), "a\0b", b"\0\xff", UUID(int=5)),
        *(date(2027, 2, 3), time(4, 5, 6), NOW, NOW.replace(tzinfo=None), timedelta(-2, 3)),
        *(State.PAID, Access.READ | Access.WRITE),
    ],
    ids=repr,
)
def test_the_key_of_a_group_has_its_fields_types(value):
    app, row_type = App("kinds"), make_dataclass("Row", [("id", int), ("value", type(value) | None)])
    rows = app.table(row_type)
    index = rows.index("value", totals=[])

    @app.query
    def keys() -> str:
        return repr([each.key for each in index.find().groups()])

    with app.test() as test:
        test.put(rows, row_type(1, value), row_type(2, None))
        assert keys.call_sync() == repr([(None,), (value,)])


def test_a_command_sums_an_amount_that_validation_has_yet_to_convert():
    s = shop("state", totals=["euros"])

    def add_text():
        s.orders.add(paid(1, "1")).euros = "2.50"
        return s.index.find().sum("euros"), s.orders.all().sum("euros")

    with s.app.test():
        assert s.write(add_text) == (Decimal("2.50"), Decimal("2.50"))


def test_an_unset_amount_adds_nothing():
    row = msgspec.defstruct("Row", [("id", int), ("cents", int | msgspec.UnsetType, msgspec.UNSET)])
    app = App("shop")
    rows = app.table(row)
    whole = rows.index(totals=["cents"])

    @app.query
    def sums() -> list[int]:
        return [whole.find().sum("cents"), rows.all().sum("cents")]

    with app.test() as test:
        test.put(rows, row(1), row(2, 3))
        assert sums.call_sync() == [3, 3]


def test_a_query_returns_groups_of_pydantic_rows_with_converted_amounts():
    class Sale(BaseModel):
        id: int
        tags: list[State]
        euros: Decimal

    app = App("sales")
    sales = app.table(Sale)
    by_tag = sales.index(each="tags", totals=["euros"])

    @app.command
    def sell(id: int) -> Decimal:
        sales.add(Sale(id=id, tags=list(State), euros=Decimal(1))).euros = 2
        return by_tag.find().sum("euros")

    @app.query
    def report() -> list[GroupTotal]:
        return list(by_tag.find().groups())

    with app.test():
        assert [sell.call_sync(1), sell.call_sync(2)] == [2, 4]
        assert report.call_sync() == [GroupTotal((each.value,), 2, {"euros": Decimal(4)}) for each in State]


@pytest.mark.parametrize(
    ("totals", "message"),
    [
        (["weight"], "is a float"),
        (["state"], "can't be summed"),
        (["price"], "has no field 'price'"),
        (["euros", "euros"], "only once"),
    ],
)
def test_only_exact_numbers_have_totals(totals, message):
    with pytest.raises(AppUsageError, match=message):
        shop("day", totals=totals)


def test_a_key_function_has_no_totals_with_an_order():
    with pytest.raises(AppUsageError, match="only without `order=`"):
        shop(name="by_path", key=lambda order: tuple(str(order.day)), order="id", totals=["euros"])


def test_an_encoded_field_has_no_totals():
    @dataclass
    class Wage:
        id: int
        cents: Annotated[int, Encoded(bytes.hex, bytes.fromhex)]

    app = App("wages")
    app.table(Wage).index(totals=["cents"])
    with pytest.raises(Rejected, match="would store the encoded field `cents`"), app.test():
        pass


@pytest.mark.parametrize("euros", ["NaN", "-Infinity", "1E+200", "1E-201", "1." + "0" * 201])
def test_an_amount_that_no_total_can_hold_is_refused(euros):
    s = shop("state", totals=["euros"])
    with s.app.test(), pytest.raises(Refuse, match="can't hold"):
        s.write(lambda: s.orders.add(paid(1, euros)))


@pytest.mark.parametrize(
    ("options", "message"),
    [({}, "needs a range of an index with"), ({"totals": []}, "first fields, in order: state")],
)
def test_groups_need_totals_and_the_first_fields(options, message):
    s = shop("state", "day", **options)
    with s.app.test(), pytest.raises(AppUsageError, match=message):
        s.read(lambda: list(s.index.find().groups("day")))


def test_a_deploy_builds_totals_and_a_rollback_removes_them():
    old, new = shop("state"), shop("state", totals=["euros"])
    with old.app.test(partitions=2) as test:
        test.put(old.orders, *(paid(each, "1.5") for each in range(10)))
        test.restart(new.app)
        assert (new.read(lambda: new.index.find().sum("euros")), len(stored_totals(test))) == (15, 2)
        test.restart(old.app)
        assert (old.read(lambda: old.index.find().sum("euros")), stored_totals(test)) == (15, [])


def test_check_notices_a_wrong_total():
    s = shop("state", totals=["euros"])
    with s.app.test() as test:
        test.put(s.orders, paid(1, 1))
        test._machines[0].store.delete(*stored_totals(test))
        with pytest.raises(Bug, match="totals agree with its entries"):
            test._machines[0].check()
