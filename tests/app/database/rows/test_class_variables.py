"""A dataclass's `ClassVar` is no field, so its type need not exist when the program runs."""

from dataclasses import dataclass
from datetime import date
from typing import TYPE_CHECKING, ClassVar

import pytest

from ropewalk import App, Refuse
from ropewalk.app import AppUsageError

if TYPE_CHECKING:
    from logging import Logger


@dataclass
class Line:
    log: "ClassVar[Logger | None]" = None  # noqa: UP037
    units: int = 1


@dataclass
class Order:
    log: ClassVar[Logger]
    id: int
    day: date
    lines: list[Line]


def test_such_a_class_is_a_row_an_argument_and_a_result():
    app, order = App("orders"), Order(1, date(2027, 1, 4), [Line(2)])
    orders = app.table(Order)

    @app.command
    def save(order: Order) -> Order:
        return orders.put(order)

    with app.test() as test:
        assert (
            save.call_sync(order) == save.call_sync({"id": 1, "day": "2027-01-04", "lines": [{"units": 2}]}) == order
        )
        test.restart()
        assert test.rows(orders) == [order]
        with pytest.raises(Refuse, match="units"):
            save.call_sync({"id": 1, "day": "2027-01-04", "lines": [{"units": "many"}]})


def test_a_field_of_an_undefined_type_is_named():
    @dataclass
    class Audit:
        id: int
        logs: list[Logger]

    with pytest.raises(AppUsageError, match="in the fields of Audit, name 'Logger' is not defined"):
        App("audits").table(Audit)
