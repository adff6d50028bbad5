"""`between` selects the rows that SQL would, and converts or refuses a bound of another type."""

import sqlite3
from contextlib import closing, contextmanager
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import partial
from itertools import product

import pytest

from ropewalk import App, Refuse
from tests.app.bank import row_type

NOON = datetime(2027, 1, 5, 12, tzinfo=UTC)


@pytest.fixture(params=[1, 2, 8])
def indexed(request):
    return partial(indexed_on, request.param)


@contextmanager
def indexed_on(partitions, hint, pairs, define):
    """Yield a function that returns the sorted ids of the rows between two bounds."""
    app, row, bounds = App("ranges"), row_type("struct", "Row", id=int, a=hint, b=hint), []
    table = app.table(row)
    index = define(table)

    @app.command
    def fill() -> None:
        for id_, (a, b) in enumerate(pairs):
            table.add(row(id=id_, a=a, b=b))

    @app.query
    def ids() -> list[int]:
        rows = index.between(*bounds)
        assert rows.page().items == list(rows) == list(rows.reversed())[::-1]
        assert rows.count() == len(list(rows))
        return sorted(each.id for each in rows)

    def between(*given):
        bounds[:] = given
        return ids.call_sync()

    with app.test(partitions=partitions):
        fill.call_sync()
        yield between


def test_ranges_over_none_agree_with_sqlite(indexed):
    pairs, ends = list(product([None, 1, 2, 3], repeat=2)), [(), (1,), (2,), (1, 2), (2, 2), (3, 1)]
    with (
        indexed(int | None, pairs, lambda table: table.index("a", "b")) as between,
        closing(sqlite3.connect(":memory:")) as sql,
    ):
        sql.execute("CREATE TABLE t (a, b)")
        sql.executemany("INSERT INTO t VALUES (?, ?)", pairs)
        for low, high in product(ends, ends):
            tests = [
                ["1", f"a {sign} ?", f"(a, b) {sign} (?, ?)"][len(end)] for sign, end in ((">=", low), ("<=", high))
            ]
            rows = sql.execute(f"SELECT rowid - 1 FROM t WHERE {' AND '.join(tests)}", low + high)
            assert between(low or None, high or None) == [id_ for (id_,) in rows], (low, high)


@pytest.mark.parametrize("order", ["b", "-b"])
def test_none_in_a_tuple_leaves_its_end_open(indexed, order):
    with indexed(
        int | None, [(1, None), (1, 1), (1, 2), (None, 2)], lambda table: table.index("a", order=order)
    ) as between:
        assert between((1, None), (1, 1)) == [1]
        assert between((1, 2), (1, None)) == [2]
        assert between((None, 1), (None, 5)) == [3]


@pytest.mark.parametrize("options", [{"order": "a"}, {"order": "-a"}, {"name": "computed", "key": lambda row: row.a}])
@pytest.mark.parametrize(
    ("value", "equal", "above", "wrong"),
    [
        (NOON, date(2027, 1, 5), "2027-01-05T12:00:01Z", NOON.replace(tzinfo=None)),
        (NOON.replace(tzinfo=None), "2027-01-05", date(2027, 1, 6), NOON),
        (NOON.date(), "2027-01-05", "2027-01-06", NOON),
        (Decimal("9.5"), "9.50", 10, "many"),
        ("5", "5", "6", 5),
    ],
)
def test_a_bound_of_another_type_is_converted_or_refused(indexed, options, value, equal, above, wrong):
    with indexed(type(value) | None, [(None, None), (value, None)], lambda table: table.index(**options)) as between:
        assert between(equal, equal) == between(None, above) == [1]
        assert between(above, None) == []
        with pytest.raises(Refuse, match="can't be compared"):
            between(wrong, None)
