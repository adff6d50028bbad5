"""Expired rows are gone for functions before their timers have run, and a cascade of any size expires."""

from dataclasses import dataclass
from datetime import datetime, timedelta

import pytest

from ropewalk import App, Refuse
from ropewalk.app.database.transactions import expired_rows, expiry
from ropewalk.app.state_machine.deploys.migrations import row_count
from ropewalk.errors import NotAccepted
from tests.app.database.constraints.forum import NOW, delay_timers
from tests.app.database.constraints.test_deploys import timers
from tests.app.database.constraints.test_rules import Item, running

SOON = NOW + timedelta(minutes=1)
layouts = pytest.mark.parametrize("partitions", [1, 4])


@dataclass
class Hold:
    id: int
    seat: str
    until: datetime | None = None


@dataclass
class Extra:
    id: str
    hold: int


def theater(**options):
    holds = (app := App("a")).table(Hold, expires="until")
    return app, holds, app.table(Extra, references={"hold": holds}, on_delete={"hold": "cascade"}, **options)


def stored(test):
    return sum(row_count(table, each.store) for each in test._machines for table in each.schema.tables.values())


@layouts
def test_an_overdue_row_is_hidden_and_frees_its_key_and_unique_values(partitions, monkeypatch):
    delay_timers(monkeypatch)
    app, holds, extras = theater()
    by_seat = holds.unique("seat")
    with running(app, partitions) as (test, run):
        run(lambda: [(holds.add(Hold(n, seat, SOON)), extras.add(Extra(seat, n))) for n, seat in enumerate("abcd")])
        test.advance(minutes=1)
        assert stored(test) == 8
        assert not any(run(lambda: [holds.get(0), by_seat.get("a"), "a" in extras, len(holds), len(extras)]))
        assert not any(run(lambda: [by_seat.find("a").count(), holds.all().page().items, list(extras)]))
        with pytest.raises(Refuse, match="missing Hold"):
            run(lambda: extras.add(Extra("new", 0)))
        run(lambda: extras.add(Extra("new", 0)), lambda: holds.add(Hold(0, "z")))
        run(lambda: holds.add(Hold(7, "b")))
        run(lambda: setattr(holds[0], "seat", "c"))
        assert run(lambda: holds.add(Hold(8, "y", NOW)), lambda: (8 in holds, len(holds))) == (True, 3)
        assert (test.rows(holds), test.rows(extras)) == ([Hold(0, "c"), Hold(7, "b")], [Extra("new", 0)])
        assert timers(test) == 2
        test.advance(days=2)
        assert (stored(test), timers(test)) == (3, 0)


@pytest.mark.parametrize(("partitions", "replicated"), [(1, False), (4, False), (4, True)])
def test_a_cascade_that_is_too_large_for_a_command_expires(partitions, replicated):
    app, holds, extras = theater(history=timedelta(days=1), replicated=replicated)
    with running(app, partitions) as (test, run):
        run(lambda: holds.add(Hold(0, "a", SOON)))
        for part in range(8):
            run(lambda part=part: [extras.add(Extra(f"{part}{n:1500}", 0)) for n in range(50)])
        test.advance(minutes=1)
        assert (stored(test), timers(test)) == (0, 0)


@layouts
def test_a_cycle_expires_in_steps(partitions, monkeypatch):
    monkeypatch.setattr(expired_rows, "EXPIRY_STEP_ROWS", 2)
    options = {"references": {"parent": "self"}, "on_delete": {"parent": "cascade"}}
    items = (app := App("a")).table(Item, expires="until", **options)
    with running(app, partitions) as (test, run):
        run(lambda: [items.add(Item(n, parent=(n + 1) % 9, until=SOON + timedelta(n))) for n in range(9)])
        test.advance(minutes=1)
        assert (stored(test), timers(test)) == (0, 0)


def test_a_command_whose_clock_is_behind_cannot_renew_a_row_whose_deletion_has_begun(monkeypatch):
    app, holds, _ = theater()
    timer_of = expiry.timer_of
    with running(app, 4) as (_, run):
        with monkeypatch.context() as patch:
            patch.setattr(expiry, "timer_of", lambda *given: timer_of(*given, has_begun=True))
            run(lambda: [holds.add(Hold(n, "a", SOON)) for n in range(4)])
        for id_ in range(4):
            with pytest.raises(NotAccepted, match="being deleted"):
                run(lambda id_=id_: setattr(holds[id_], "until", None))
