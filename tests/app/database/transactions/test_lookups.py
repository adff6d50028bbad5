"""A lookup by another type finds the row that it stands for, finds nothing, or is refused."""

from contextlib import contextmanager
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from uuid import UUID

import msgspec
import pytest

from ropewalk import App, Refuse

DAY, AWARE, ID = date(2027, 4, 1), datetime(2027, 4, 1, tzinfo=UTC), UUID(int=7)
NAIVE = AWARE.replace(tzinfo=None)


@contextmanager
def lookups(hint, stored, given, partitions):
    """Yield a command that counts the rows that a kind of lookup finds, and the names of the kinds."""
    app = App("lookups")
    row = msgspec.defstruct("Row", [("id", hint), ("room", int), ("value", hint | None), ("values", list[hint])])
    table = app.table(row, history=timedelta(days=1))
    unique, elements, ordered = table.unique("value"), table.index(each="values"), table.index("room", order="-value")
    computed = table.unique(name="computed", key=lambda each: each.value)
    ways = {
        "in": lambda: given in table,
        "item": lambda: table[given].room,
        "find": lambda: table.find(given).count(),
        "history": lambda: len([*table.history(given)]),
        "unique": lambda: unique.get(given) is not None,
        "elements": lambda: len(elements.find(given).page().items),
        "descending": lambda: len([*ordered.find("1", given).reversed()]),
        "computed": lambda: computed.get(given) is not None,
        "computed find": lambda: computed.find(given).count(),
        "del": lambda: table.__delitem__(given) or 1 - len(table),
    }
    if not isinstance(hint, type):
        del ways["computed"], ways["computed find"]

    @app.command
    def add() -> None:
        table.add(row(stored, 1, stored, [stored]))

    @app.command
    def count(way: str) -> int | str:
        try:
            return int(ways[way]())
        except Refuse as refusal:
            return 0 if refusal.code == "not_found" else refusal.code

    with app.test(partitions=partitions):
        add.call_sync()
        yield count, ways


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize(
    ("hint", "stored", "given", "outcome"),
    [
        (int, 7, "7", 1),
        (int, 7, "007", 0),
        (int, 7, "7.5", 0),
        (int, 7, "NaN", 0),
        (int | str, 7, "7", 0),
        (Decimal, Decimal("-1.1"), "-1.10", 1),
        (str, "7", 7, 1),
        (str, str(ID), ID, 1),
        (UUID, ID, str(ID), 1),
        (UUID, ID, "new", 0),
        (date, DAY, "2027-04-01", 1),
        (date, DAY, NAIVE, 1),
        (datetime, AWARE, "2027-04-01T02:00:00+02:00", 1),
        (datetime, AWARE, AWARE.replace(hour=9), 0),
        (datetime, NAIVE, NAIVE, 1),
        (datetime, NAIVE, NAIVE.replace(hour=9), 0),
        (datetime, AWARE, NAIVE, "invalid_key"),
        (datetime, AWARE, "2027-04-01T00:00:00", "invalid_key"),
        (datetime, NAIVE, AWARE, "invalid_key"),
        (datetime, AWARE, DAY, "invalid_key"),
    ],
)
def test_all_lookups_agree(hint, stored, given, outcome, partitions):
    with lookups(hint, stored, given, partitions) as (count, ways):
        assert {way: count.call_sync(way) for way in ways} == dict.fromkeys(ways, outcome)


def test_a_number_is_refused_for_a_uuid_except_by_a_computed_index_which_may_have_both():
    with lookups(UUID, ID, 7, 3) as (count, ways):
        outcomes = {way: count.call_sync(way) for way in ways}
    assert outcomes == {**dict.fromkeys(ways, "invalid_key"), "computed": 0, "computed find": 0}


@pytest.mark.parametrize(("stored", "given"), [("1", True), (DAY, NAIVE.replace(hour=9)), (AWARE, 1_806_537_600)])
def test_a_value_without_an_equal_in_the_declared_type_is_refused(stored, given):
    with lookups(type(stored), stored, given, 2) as (count, ways):
        assert [*map(count.call_sync, ways)] == [0 if "computed" in way else "invalid_key" for way in ways]
