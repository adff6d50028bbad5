"""The details of each constraint, and the mistakes in its definition."""

from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta

import pydantic
import pytest

from ropewalk import App, Refuse
from ropewalk.app.errors import AppUsageError
from tests.app.database.constraints.forum import NOW, Post, User


@dataclass
class Item:
    id: int
    shop: str = "a"
    parent: int | None = None
    days: list[date] | None = field(default_factory=list)
    until: datetime | None = None


class Note(pydantic.BaseModel):
    id: int
    tags: set[str]
    until: pydantic.AwareDatetime


@contextmanager
def running(app, partitions=1):
    """Yield the test, and a function that runs functions in one command and returns the last result."""
    steps, results = [], []

    @app.command
    def work() -> None:
        results.extend(each() for each in steps)

    def run(*functions):
        steps[:] = functions
        work.call_sync()
        return results[-1]

    with app.test(now=NOW, partitions=partitions) as test:
        yield test, run


def test_elements_are_indexed_between_the_fields_and_the_order():
    items = (app := App("a")).table(Item)
    by_day, one, two = items.index("shop", each="days", order="-id"), date(2027, 1, 1), date(2027, 1, 2)
    rows = [Item(1, days=[two, one, one]), Item(2, days=[one]), Item(3, "b", days=[one]), Item(4, days=None)]
    with running(app, 2) as (_, run):
        run(lambda: [*map(items.add, rows)])
        assert run(lambda: [each.id for each in by_day.find("a", one)]) == [2, 1]
        assert run(lambda: [each.id for each in by_day.between(("a", "2027-01-01"), ("a", two))]) == [2, 1]
        with pytest.raises(Refuse, match="bytes for `days`, over the limit"):
            run(lambda: items.add(Item(5, days=[one + timedelta(each) for each in range(12_000)])))
        with pytest.raises(Refuse, match="would be invalid"):
            run(lambda: items.add(Item(5, days=7)))


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_distinct_range_has_each_row_once_also_across_pages(partitions):
    items = (app := App("a")).table(Item)
    days = [date(2027, 1, day) for day in range(1, 6)]
    found = items.index(each="days").between(days[1], days[3])

    def paged(rows, after=None):
        page = rows.page(after=after, limit=3)
        return page.items + (paged(rows, page.next) if page.next else [])

    def views(rows):
        return [*{each.id: each for each in rows}.values()], [*rows], paged(rows), rows.count()

    with running(app, partitions) as (_, run):
        run(lambda: [items.add(Item(n, days=[days[at] for at in range(5) if n >> at & 1])) for n in range(32)])
        for rows in found, found.reversed():
            expected, *results = run(lambda rows=rows: views(rows))
            assert results == [expected, expected, 28]


def test_a_models_set_is_indexed_until_it_expires():
    notes = (app := App("a")).table(Note, expires="until")
    by_tag = notes.index(each="tags", where=lambda row: row.id > 0)
    with running(app) as (test, run):
        run(lambda: [notes.add(Note(id=id_, tags={"x"}, until="2027-01-01T03:00:00+02:00")) for id_ in range(40)])
        assert run(lambda: [each.tags.add("y") for each in notes], by_tag.find("y").count) == 39
        test.advance(hours=1, microseconds=-1)
        assert run(by_tag.find("x").count) == 39
        test.advance(microseconds=1)
        assert not test.rows(notes)


def test_an_index_of_whole_lists_refuses_to_find_an_element():
    items = (app := App("a")).table(Item)
    by_days = items.index("days")
    with running(app) as (_, run):
        assert run(lambda: items.add(Item(1, days=[date.min])), by_days.find([date.min]).count) == 1
    with pytest.raises(AppUsageError, match="each='days'"):
        by_days.find(date.min)
    with pytest.raises(AppUsageError, match="names a list"):
        items.index(each="shop")


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_composite_reference_is_checked_when_the_command_returns(partitions):
    items = (app := App("a")).table(Item, key=("shop", "id"), references={("shop", "parent"): "self"})
    with running(app, partitions) as (test, run):
        run(lambda: items.add(Item(2, parent=1)), lambda: items.add(Item(1)))
        with pytest.raises(Refuse, match="missing Item in `shop, parent`"):
            run(lambda: items.add(Item(2, "b", parent=1)))
        with pytest.raises(Refuse, match="still refers"):
            run(lambda: items.__delitem__(("a", 1)))
        run(lambda: items.__delitem__(("a", 1)), lambda: items.add(Item(1)))
        run(lambda: items.__delitem__(("a", 1)), lambda: setattr(items["a", 2], "parent", None))
        assert test.rows(items) == [Item(2)]


def test_a_cascade_has_any_depth_and_spares_a_row_that_the_command_has_moved():
    items = (app := App("a")).table(Item, references={"parent": "self"}, on_delete={"parent": "cascade"})
    with running(app) as (test, run):
        run(lambda: [items.add(Item(id_, parent=max(0, id_ - 1))) for id_ in range(1_200)])
        run(lambda: setattr(items[1_199], "parent", None), lambda: items.__delitem__(0))
        assert test.rows(items) == [Item(1_199)]


def test_any_time_with_a_zone_is_an_expiry():
    items = (app := App("a")).table(Item, expires="until")
    with running(app) as (test, run):
        run(lambda: [items.add(Item(year, until=datetime(year, 1, 1, tzinfo=UTC))) for year in (1, 1970, 9999)])
        assert [each.id for each in test.rows(items)] == [9999]
        with pytest.raises(Refuse, match="needs a time zone"):
            run(lambda: setattr(items[9999], "until", NOW.replace(tzinfo=None)))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"expires": "author"}, "type datetime"),
        ({"expires": "never"}, "no field 'never'"),
        ({"references": ["parent"]}, "maps fields to tables"),
        ({"references": {"author": User}}, "a table of this app"),
        ({"references": {"author": App("other").table(User)}}, "a table of this app"),
        ({"references": {"tags": "self"}}, "has sequences, but Post.id has numbers"),
        ({"references": {("parent", "id"): "self"}}, "as many fields"),
        ({"references": {"parent": "self"}, "expires": "until"}, "can't refuse"),
        ({"references": {"parent": "self"}, "on_delete": {"parent": "null"}}, "on_delete"),
        ({"on_delete": {"parent": "cascade"}}, "on_delete"),
    ],
)
def test_a_constraint_that_cannot_hold_is_refused_at_its_definition(options, message):
    with pytest.raises(AppUsageError, match=message):
        App("a", partitions=2).table(Post, **options)
