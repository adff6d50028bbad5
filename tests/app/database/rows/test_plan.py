"""Snapshots notice every change of a row, and spare the encoding of all others."""

import cProfile
from collections import deque
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from functools import cached_property, partial
from operator import attrgetter
from typing import Any

import pytest
from pydantic import BaseModel

from ropewalk import App, Refuse
from ropewalk.app import AppUsageError
from ropewalk.app.database.rows.functions.index_inputs import fields_read
from ropewalk.app.database.transactions.transaction import current
from ropewalk.errors import Failed
from tests.app.bank import KINDS, row_type

NOON = datetime(2027, 1, 1, 12, tzinfo=UTC)


def app_of(cls, derived=None):
    """Return an app, its table, and a function that runs any other as a command or query."""
    app, work = App("plans"), []

    @app.command
    def write() -> None:
        work.pop()()

    @app.query
    def read() -> None:
        work.pop()()

    def run(function, *, is_query=False):
        work.append(function)
        (read if is_query else write).call_sync()

    return app, app.table(cls, derived=derived), run


def edits(kind):
    """Return types, each with a function that makes a value, and one that changes a row's."""
    line = row_type(kind, "Line", count=int, notes=list[str])
    return [
        (Decimal, lambda: Decimal("1.0"), lambda row: setattr(row, "value", Decimal("1.00"))),
        (float, lambda: 0.0, lambda row: setattr(row, "value", -0.0)),
        (datetime, lambda: NOON, lambda row: setattr(row, "value", NOON.astimezone(timezone(timedelta(hours=1))))),
        (list[int] | None, lambda: [1, 2], lambda row: row.value.reverse()),
        (list[list[int]], lambda: [[1], [2]], lambda row: row.value[0].append(row.value[1].pop())),
        (tuple[int, list[int]], lambda: (1, []), lambda row: row.value[1].append(1)),
        (set[int], lambda: {1}, lambda row: row.value.symmetric_difference_update({1, 2})),
        (dict[str, int], lambda: {"a": 1}, lambda row: row.value.update(b=row.value.pop("a"))),
        (dict[str, list[int]], lambda: {"a": [1]}, lambda row: row.value["a"].clear()),
        (line, lambda: line(count=1, notes=[]), lambda row: setattr(row.value, "count", 2)),
        (list[line], lambda: [line(count=1, notes=[])], lambda row: row.value[0].notes.append("a")),
        (Any, lambda: [1], lambda row: row.value.__setitem__(0, True)),
        (Any, lambda: [1], lambda row: setattr(row, "value", (1,))),
        (Any, lambda: [deque([1])], lambda row: row.value[0].append(2)),
        (Any, lambda: bytearray(b"a"), lambda row: row.value.append(1)),
    ]


@pytest.mark.parametrize("number", range(len(edits("dataclass"))))
@pytest.mark.parametrize("kind", KINDS)
def test_a_change_in_place_is_stored_after_a_read_and_after_an_insert(kind, number):
    hint, make, edit = edits(kind)[number]
    cls = row_type(kind, "Row", id=int, value=hint)
    app, table, run = app_of(cls)
    edit(expected := cls(id=0, value=make()))
    with app.test() as test:
        run(lambda: (table.add(cls(id=1, value=make())), edit(table.add(cls(id=2, value=make())))))
        if expected.value != make():
            with pytest.raises((Failed, AppUsageError), match="changes a row"):
                run(lambda: edit(table[1]), is_query=True)
        run(lambda: edit(table[1]))
        assert [str(row.value) for row in test.rows(table)] == [str(expected.value)] * 2


@pytest.mark.parametrize("kind", KINDS)
def test_an_integer_that_could_not_be_read_back_is_refused(kind):
    cls, lowest = row_type(kind, "Row", id=int, value=int, values=list[int], text=str), 1 - 10**4_299
    app, table, run = app_of(cls)
    fields = {"id": 1, "value": lowest, "values": [10**4_300 - 1], "text": "1" * 5_000}

    @app.command
    def take(value: int) -> None: ...

    def enqueue():
        with pytest.raises(Refuse, match="invalid_argument"):
            take.enqueue(lowest - 1)

    with app.test() as test:
        run(lambda: table.add(cls(**fields)))
        for change in {"value": lowest - 1}, {"values": [lowest - 1]}:
            with pytest.raises(Refuse, match="limit of 4300 characters"):
                run(lambda change=change: table.put(cls(**fields | change | {"text": ""})))
        run(enqueue)
        assert test.rows(table) == [cls(**fields)]


def test_a_change_of_a_model_s_extra_field_is_stored():
    class Open(BaseModel, extra="allow"):
        id: int

    app, table, run = app_of(Open)
    with app.test() as test:
        run(lambda: table.add(Open(id=1, tags=[])))
        run(lambda: table[1].tags.append("a"))
        run(lambda: setattr(table[1], "more", 1))
        assert test.rows(table) == [Open(id=1, tags=["a"], more=1)]


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("kind", KINDS)
def test_only_changed_rows_are_encoded_and_each_once(kind, partitions):
    line = row_type(kind, "Line", price=Decimal, at=datetime)
    cls = row_type(kind, "Row", id=int, email=str, lines=list[line])
    app, table, run = app_of(cls)
    by_email, runs = table.unique(name="email", key=lambda row: row.email.lower()), []

    def add(id):
        table.add(cls(id=id, email=f"E{id}", lines=[line(price=Decimal(1), at=NOON)]))

    def work():
        add(9)
        table[1].lines[0].price += 1
        assert [by_email.get(f"e{id}").id for id in range(5)] == [0, 1, 2, 3, 4]
        current("").commit()

    with app.test(partitions=partitions):
        run(lambda: [add(id) for id in range(5)])
        run(lambda: runs.append(cProfile.Profile()) or runs[-1].runcall(work))
    calls = {getattr(each.code, "co_name", ""): each.callcount for each in runs[-1].getstats()}
    assert [calls.get(name, 0) for name in ("dump_valid", "dump", "validated")] == [2, 0, 0]


def test_an_index_follows_a_field_that_a_hook_passes_to_a_nested_object():
    line = row_type("dataclass", "Line", price=int)

    @dataclass
    class Order:
        id: int
        discount: int
        first: line

        def __post_init__(self):
            self.first._net = self.first.price - self.discount

    app, table, run = app_of(Order, derived=[])
    by_net, counts = table.index(name="net", key=lambda row: row.first._net), []
    with app.test():
        run(lambda: table.add(Order(1, 0, line(price=10))))
        run(lambda: setattr(table[1], "discount", 3))
        run(lambda: counts.extend(by_net.find(net).count() for net in (10, 7)))
    assert counts == [0, 1]


class Person:
    @property
    def name(self):
        return self.first + self.last

    @property
    def endless(self):
        return self.endless

    @cached_property
    def initial(self):
        return self.first[0]

    def greeting(self):
        return self.first


@pytest.mark.parametrize(
    ("function", "fields"),
    [
        (lambda row: row.first.lower(), {"first"}),
        (lambda row, limit=3: limit < row.age and row.name, {"age", "first", "last"}),
        (lambda row: (row.age, str(row)), None),
        (lambda row, other=None: max(row, other.age), None),
        (lambda row: any(row.last for _ in row.first), None),
        (lambda row: row.age and locals(), None),
        (lambda row: row.__dict__["age"], None),
        (lambda row: row.endless, None),
        (lambda row: row.initial, None),
        (lambda row: row.greeting(), None),
        (lambda *rows: rows[0].age, None),
        (attrgetter("age"), None),
    ],
)
def test_the_inputs_of_an_index_function_are_complete_or_unknown(function, fields):
    assert fields_read(function, Person, ["first", "last", "age"]) == fields


def test_the_inputs_are_unknown_if_a_branch_chooses_the_function():
    def first(person):
        return person.first

    def last(person):
        return person.last

    inputs = partial(fields_read, row_type=Person, fields=["first", "last", "age"], follows_calls=True)
    assert inputs(lambda person: last(person).strip().lower()) == {"last"}
    assert inputs(lambda person: (first if person.age else last)(person).strip().lower()) is None
