"""A deploy is refused if Pydantic would convert a stored value into one with another meaning."""

from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from types import SimpleNamespace
from typing import Annotated
from uuid import UUID

import pytest
from pydantic import AwareDatetime, BeforeValidator, create_model

from ropewalk import App
from ropewalk.errors import Rejected

NUMBERS_TO_TIMES = [
    (int, 3, timedelta),
    (int, 11, time),
    (int, 1998, AwareDatetime),
    (int, 0, date),
    (float, 1.5, timedelta | None),
    (list[int], [3], list[timedelta]),
    (dict[str, int], {"a": 3}, dict[str, timedelta]),
    (dict[int, int], {1: 3}, dict[int, timedelta]),
    (tuple[int, int], (3, 3), tuple[int, timedelta]),
]


def marina(hint, **migration):
    app, row = App("marina"), create_model("Berth", id=(int, 1), value=(hint, ...), note=(str, ""))
    berths, message = app.table(row, **migration), create_model("Message", value=(hint, ...))

    @app.command
    def add(berth: row) -> None:
        berths.add(berth)

    @app.command
    def remind(reminder: message) -> None: ...

    @app.command
    def plan(reminder: message) -> None:
        remind.using(after=timedelta(hours=1)).enqueue(reminder)

    @app.query
    def stored() -> row:
        return berths[1]

    return SimpleNamespace(**locals())


def deployed(before, value, after, **migration):
    old, new = marina(before), marina(after, **migration)
    with old.app.test() as test:
        old.add.call_sync(old.row(value=value))
        test.restart(new.app)
        return new.stored.call_sync().value


@pytest.mark.parametrize(("before", "value", "after"), [*NUMBERS_TO_TIMES, (str, "1998", datetime)])
def test_a_row_s_number_does_not_become_a_time(before, value, after):
    with pytest.raises(Rejected, match="no unit"):
        deployed(before, value, after)


@pytest.mark.parametrize(("before", "value", "after"), NUMBERS_TO_TIMES)
def test_a_waiting_call_s_number_does_not_become_a_time(before, value, after):
    old = marina(before)
    with old.app.test() as test:
        old.plan.call_sync(old.message(value=value))
        with pytest.raises(Rejected, match="no unit"):
            test.restart(marina(after).app)


@pytest.mark.usefixtures("table_options")
def test_an_upgrade_must_give_the_unit():
    def in_days(row):
        return {**row, "value": f"P{row['value']}D"}

    def annotate(row):
        return {**row, "note": "checked"}

    assert deployed(int, 3, timedelta, upgrade=in_days) == timedelta(days=3)
    with pytest.raises(Rejected, match="doesn't use it"):
        deployed(int, 3, timedelta, upgrade=annotate)


@pytest.mark.parametrize(
    ("before", "value", "after"),
    [
        (str, "0042", int),
        (str, "+4930", Decimal),
        (list[str], ["7", "007"], list[int]),
        (dict[str, str], {"a": "01.5"}, dict[str, float]),
    ],
)
def test_a_numeric_text_keeps_its_form(before, value, after):
    with pytest.raises(Rejected, match="leading zeros"):
        deployed(before, value, after)


@pytest.mark.parametrize(
    ("before", "value", "after", "expected"),
    [
        (str, "42", int, 42),
        (str, "0.50", Decimal, Decimal("0.50")),
        (str, "0", bool, False),
        (str, "2027-01-05", date, date(2027, 1, 5)),
        (Decimal, Decimal("1.50"), float, 1.5),
        (int, 3, int | timedelta, 3),
        (int | None, None, datetime | None, None),
        (int, 1_800_000_000, datetime, datetime.fromtimestamp(1_800_000_000, UTC)),
        (
            int,
            3,
            Annotated[timedelta, BeforeValidator(lambda n: timedelta(n) if type(n) is int else n)],
            timedelta(3),
        ),
        (str, "1" * 32, UUID, UUID("1" * 32)),
        (list[str], ["b", "01", "7"], set[str], {"b", "01", "7"}),
    ],
)
def test_a_value_that_keeps_its_meaning_needs_no_upgrade(before, value, after, expected):
    assert deployed(before, value, after) == expected
