"""`values` gives what a loop over the same rows gives, and a query gets it without building them."""

from contextlib import aclosing
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from ropewalk import App
from ropewalk.app import Migration
from ropewalk.app.database.rows.tables.projections import projection_of
from ropewalk.app.database.transactions import field_scans
from ropewalk.app.database.transactions.transaction import CURRENT
from ropewalk.app.errors import AppUsageError
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.testing.virtual_time import run_virtual
from tests.app.database.rows.test_row_types import KINDS, generated_row_type, typed
from tests.app.state_machine.spanning_commands.test_queries import LAYOUTS, running

ROWS = 150
NOW = datetime(2027, 1, 1, tzinfo=UTC)


@dataclass
class Line:
    units: int


@dataclass
class Order:
    id: int
    day: int | None
    euros: Decimal
    tags: list[str] = field(default_factory=list)
    lines: list[Line] = field(default_factory=list)
    until: datetime | None = None


def shop(row_type=Order, app_options=None, **options):
    """Return an app whose `ask` and `do` run any function, as a query and as a command."""
    app, work = App("shop", **app_options or {}), []
    table = app.table(row_type, **options)

    @app.query
    def query() -> None:
        work[1:] = [work[0]()]

    @app.command
    def command() -> None:
        work[1:] = [work[0]()]

    def run(function, body):
        work[:] = [body]
        function.call_sync()
        return work[1]

    return SimpleNamespace(
        app=app, table=table, ask=lambda body: run(query, body), do=lambda body: run(command, body)
    )


def order(id_):
    return Order(id_, id_ % 7 or None, Decimal(id_) / 100, ["a", "b"][: id_ % 3], [Line(id_)])


def looped(rows, *fields):
    return [tuple(getattr(row, name) for name in fields) for row in rows]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(24))
def test_generated_fields_come_back_with_their_types(kind, seed):
    row_type, make = generated_row_type(kind, seed)
    s = shop(row_type, derived=[])
    with s.app.test() as test:
        test.put(s.table, *(row_type(id=id_, cents=id_, likes=0, x=make()) for id_ in range(3)))
        for fields in ["x"], ["cents", "id"], ["x", "likes", "x"]:
            expected = typed(s.ask(lambda fields=fields: looped(s.table, *fields)))
            for run in s.ask, s.do:
                assert typed(run(lambda fields=fields: list(s.table.all().values(*fields)))) == expected


@pytest.mark.parametrize("options", [{"rename": "camel"}, {"tag": True}, {"omit_defaults": True}])
def test_a_struct_may_store_its_fields_in_any_way(options):
    row_type = msgspec.defstruct("Row", [("id", int), ("unit_price", float, 0.0)], **options)
    s = shop(row_type)
    with s.app.test() as test:
        test.put(s.table, row_type(1), row_type(2, 2.5))
        assert s.ask(lambda: list(s.table.all().values("unit_price", "id"))) == [(0.0, 1), (2.5, 2)]


@pytest.mark.parametrize("partitions", [1, 4])
def test_each_kind_of_range_has_the_values_of_its_rows(partitions):
    s = shop()
    by_day, by_tag = s.table.index("day", order="-euros"), s.table.index(each="tags")
    sales = s.table.index("day", totals=["euros"])
    ranges = [
        lambda: sales.between(2, 3),
        s.table.all,
        lambda: s.table.find(7),
        lambda: s.table.find("7"),
        lambda: s.table.all().reversed(),
        by_day.find,
        lambda: by_day.find(3).reversed(),
        lambda: by_day.between(None, 4),
        lambda: by_day.between((2, None), (5, Decimal(1))),
        by_tag.find,
    ]
    with s.app.test(partitions=partitions) as test:
        test.put(s.table, *map(order, range(ROWS)))
        for rows in ranges:
            for fields in ("euros", "id", "day"), ("lines", "tags"):
                expected = s.ask(lambda rows=rows, fields=fields: looped(rows(), *fields))
                assert expected
                assert s.ask(lambda rows=rows, fields=fields: list(rows().values(*fields))) == expected
        assert s.ask(lambda: list(by_day.find(9).values("id"))) == []


def test_a_query_builds_no_row_for_scalars_and_keeps_none_for_other_fields():
    s = shop()

    def kept_rows(*fields):
        assert len(list(s.table.all().values(*fields))) == ROWS
        return dict(CURRENT.get().used_rows)

    with s.app.test() as test:
        test.put(s.table, *map(order, range(ROWS)))
        assert s.table.definition.projection(("euros", "tags")) is not None
        assert s.ask(lambda: kept_rows("euros", "tags")) == s.ask(lambda: kept_rows("lines")) == {}


def test_a_row_of_the_first_release_is_left_to_its_form():
    decode = projection_of(shop().table.definition.codec, ("id",))
    assert list(decode([b'\0\0{"id":1} ', b'\0\0{"id":2} '])) == [(1,), (2,)]
    with pytest.raises(ValueError, match="lacks its mark"):
        decode([b'\0\0{"id":1} ', b'\0\0{"id":2}'])


@pytest.mark.parametrize("partitions", [1, 4])
def test_a_command_sees_its_own_changes_even_ahead_of_the_loop(partitions):
    s = shop()

    def change_and_read():
        s.table[0].day = 50
        s.table.add(order(3))
        days = []
        for id_, day in s.table.all().values("id", "day"):
            days.append(day)
            if id_ == 0:
                s.table[1].day = 51
                del s.table[2]
        return days

    with s.app.test(partitions=partitions) as test:
        test.put(s.table, *map(order, range(3)))
        assert s.do(change_and_read) == [50, 51, 3]


def test_an_expired_row_that_is_still_stored_has_no_values():
    s = shop(expires="until")
    with s.app.test(now=NOW) as test:
        test.put(s.table, order(1), Order(2, 2, Decimal(2), until=NOW + timedelta(seconds=5)))

        def later():
            CURRENT.get().time_ns += 10**10
            return list(s.table.all().values("id"))

        assert s.ask(lambda: list(s.table.all().values("id"))) == [(1,), (2,)]
        assert s.ask(later) == [(1,)]


@pytest.mark.parametrize("partitions", [1, 4])
def test_rows_are_migrated_while_their_pass_runs(partitions, monkeypatch):
    def doubled(euros: Decimal) -> dict[str, Decimal]:
        return {"euros": 2 * euros}

    def postponed(table, store, **_):
        return replace(table.schema, backfill=replace(table.schema.backfill, retry_ns=2**62))

    old, new = shop(), shop(app_options={"migrations": [Migration(1, "Order", convert=doubled, changes=["euros"])]})
    with old.app.test(partitions=partitions) as test:
        test.put(old.table, *map(order, range(ROWS)))
        monkeypatch.setattr(migrations, "backfilled", postponed)
        test.restart(new.app)
        assert new.ask(lambda: list(new.table.all().values("euros"))) == [(2 * order(n).euros,) for n in range(ROWS)]


def test_mistakes_are_explained():
    s = shop()

    @s.app.query
    def ids() -> list[tuple[int]]:
        return s.table.all().values("id")

    with s.app.test() as test:
        test.put(s.table, order(1))
        with pytest.raises(AppUsageError, match=r"ids returned an iterator. Wrap it in `list\(…\)`"):
            ids.call_sync()
        with pytest.raises(AppUsageError, match="needs the names of fields"):
            s.table.all().values()
        with pytest.raises(AppUsageError, match="Order has no field 'cents'"):
            s.table.all().values("cents")
        leaked = s.ask(lambda: s.table.all().values("id"))
        with pytest.raises(AppUsageError, match="belong to an earlier command or query"):
            next(leaked)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_long_live_query_follows_the_changes_in_all_partitions(layout, monkeypatch):
    # In virtual time, a query's length is counted in checkpoints.
    monkeypatch.setattr(field_scans, "_GROUP_ROWS", 1)
    s = shop()
    by_day = s.table.index("day")

    @s.app.command
    def put(start: int, stop: int, euros: int) -> None:
        for id_ in range(start, stop):
            s.table.put(Order(id_, 1, Decimal(euros)))

    @s.app.query
    def sums() -> list[Decimal]:
        return [sum(euros for (euros,) in rows.values("euros")) for rows in (s.table.all(), by_day.find(1))]

    async def main():
        async with running(s.app, layout):
            await put.call(0, 60, 1)
            async with aclosing(sums.watch()) as updates:
                assert await anext(updates) == [60, 60]
                for id_ in range(4):
                    await put.call(id_, id_ + 1, 2)
                    assert await anext(updates) == [61 + id_] * 2

    run_virtual(main())
