"""Unique indexes, cascading deletes and expiry within one batch have the effects of a serial run."""

from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest

from ropewalk import App, Refuse
from ropewalk.core.machine import Request
from tests.app.database.constraints.forum import delay_timers
from tests.app.node.optimistic.serial_comparison import Batch, Outcome, compare
from tests.app.node.optimistic.simulation import encoded_call

START = datetime.fromtimestamp(1_700_000_000, UTC)
"""The beginning of virtual time."""

NUMBERS = count(1)

app = App("theater")


@dataclass
class Show:
    id: int


@dataclass
class Ticket:
    id: int
    show: int
    seat: str
    cents: int = 10
    until: datetime | None = None


@dataclass
class Extra:
    id: int
    ticket: int


shows = app.table(Show)
tickets = app.table(Ticket, references={"show": shows}, on_delete={"show": "cascade"}, expires="until")
by_seat = tickets.unique("seat")
by_price = tickets.index("cents", totals=["cents"])
extras = app.table(Extra, references={"ticket": tickets}, on_delete={"ticket": "cascade"})


@app.command
def open_show(show: int) -> None:
    shows.add(Show(show))


@app.command
def cancel_show(show: int) -> None:
    del shows[show]
    app.publish("cancelled", str(show), None)


@app.command
def sell(ticket: int, show: int, seat: str, until_s: int | None = None) -> None:
    until = None if until_s is None else START + timedelta(seconds=until_s)
    tickets.add(Ticket(ticket, show, seat, until=until))
    app.publish("sold", str(ticket), seat)


@app.command
def move(ticket: int, seat: str) -> None:
    tickets[ticket].seat = seat


@app.command
def resell(ticket: int, other: int, seat: str) -> None:
    with suppress(Refuse):
        exchange(ticket, other, seat)


@app.command
def exchange(ticket: int, other: int, seat: str) -> None:
    refund(ticket)
    sell(other, 1, seat)


@app.command
def refund(ticket: int) -> None:
    del tickets[ticket]


@app.command
def add_extra(extra: int, ticket: int) -> None:
    extras.add(Extra(extra, ticket))


@app.command
def holder(seat: str) -> int | None:
    return ticket.id if (ticket := by_seat.get(seat)) else None


@app.command
def has_extra(extra: int) -> bool:
    return extra in extras


def call(command, **arguments):
    return Request(next(NUMBERS).to_bytes(16), encoded_call(command.name, **arguments))


def sold(until_s=None):
    """Return the requests that open two shows, and sell seat A of the first with an extra."""
    return [
        call(open_show, show=1),
        call(open_show, show=2),
        call(sell, ticket=1, show=1, seat="A", until_s=until_s),
        call(add_extra, extra=1, ticket=1),
    ]


# Unique indexes.


def test_the_first_of_a_batch_gets_a_unique_value():
    batch = Batch([call(sell, ticket=2, show=1, seat="B"), call(sell, ticket=3, show=1, seat="B")])
    assert compare(app, sold(), batch) == [Outcome([None, "exists"], valid=1)]


def test_a_unique_value_passes_from_row_to_row_within_a_batch():
    requests = [
        call(move, ticket=1, seat="B"),
        call(sell, ticket=2, show=1, seat="A"),
        call(move, ticket=1, seat="C"),
        call(holder, seat="A"),
        call(holder, seat="B"),
    ]
    assert compare(app, sold(), Batch(requests)) == [Outcome([None, None, None, 2, None], valid=1)]


def test_a_refused_nested_command_leaves_nothing_in_a_batch():
    requests = [
        call(sell, ticket=2, show=1, seat="B"),
        call(resell, ticket=1, other=3, seat="B"),
        call(holder, seat="A"),
        call(has_extra, extra=1),
    ]
    assert [each.results for each in compare(app, sold(), Batch(requests))] == [[None, None, 1, True]]


def test_a_nested_refusal_counts_only_if_its_cause_still_holds():
    before = [*sold(), call(sell, ticket=2, show=1, seat="B")]
    requests = [call(resell, ticket=1, other=3, seat="B"), call(holder, seat="B")]
    batch = Batch(requests, meanwhile=[call(move, ticket=2, seat="C")])
    assert compare(app, before, batch) == [Outcome([None, 3], valid=0)]


def test_a_batch_does_not_get_a_unique_value_that_was_taken_meanwhile():
    requests = [call(sell, ticket=2, show=1, seat="B"), call(sell, ticket=3, show=1, seat="C")]
    batch = Batch(requests, meanwhile=[call(move, ticket=1, seat="C")])
    assert compare(app, sold(), batch) == [Outcome([None, "exists"], valid=1)]


def test_a_batch_gets_a_unique_value_that_was_freed_meanwhile():
    requests = [call(sell, ticket=2, show=1, seat="A"), call(sell, ticket=3, show=1, seat="A")]
    batch = Batch(requests, meanwhile=[call(move, ticket=1, seat="B")])
    assert compare(app, sold(), batch) == [Outcome([None, "exists"], valid=0)]


def test_a_retry_within_a_batch_does_not_conflict_with_its_own_unique_value():
    sale = call(sell, ticket=2, show=1, seat="B")
    assert compare(app, sold(), Batch([sale, sale])) == [Outcome([None, None], valid=1)]


# Cascading deletes.


def test_the_rest_of_a_batch_sees_a_cascade():
    requests = [
        call(cancel_show, show=1),
        call(has_extra, extra=1),
        call(add_extra, extra=2, ticket=1),
        call(sell, ticket=2, show=2, seat="A"),
    ]
    batch = Batch(requests, meanwhile=[call(sell, ticket=3, show=2, seat="C")])
    assert compare(app, sold(), batch) == [Outcome([None, False, "invalid_reference", None], valid=1)]


def test_a_cascade_deletes_the_rows_that_its_batch_has_added():
    requests = [call(add_extra, extra=2, ticket=1), call(cancel_show, show=1), call(has_extra, extra=2)]
    assert compare(app, sold(), Batch(requests)) == [Outcome([None, None, False], valid=1)]


def test_a_cascade_deletes_the_rows_that_were_added_meanwhile():
    batch = Batch(
        [call(cancel_show, show=1), call(has_extra, extra=1)], meanwhile=[call(add_extra, extra=2, ticket=1)]
    )
    assert compare(app, sold(), batch) == [Outcome([None, False], valid=0)]


def test_a_batch_adds_no_row_below_one_that_a_cascade_has_deleted_meanwhile():
    batch = Batch(
        [call(open_show, show=3), call(add_extra, extra=2, ticket=1)], meanwhile=[call(cancel_show, show=1)]
    )
    assert compare(app, sold(), batch) == [Outcome([None, "invalid_reference"], valid=1)]


# Expiry.


def test_a_batch_changes_a_row_that_has_yet_to_expire_and_keeps_its_timer():
    changes = Batch([call(move, ticket=1, seat="B"), call(add_extra, extra=2, ticket=1), call(holder, seat="B")])
    later = Batch([call(holder, seat="B"), call(has_extra, extra=2)], [call(open_show, show=3)], delay_s=60)
    assert compare(app, sold(until_s=30), changes, later) == [
        Outcome([None, None, 1], valid=1),
        Outcome([None, False], valid=0),
    ]


@pytest.mark.parametrize("is_timer_late", [False, True])
def test_a_batch_does_not_see_a_row_that_has_expired_meanwhile(is_timer_late, monkeypatch):
    if is_timer_late:
        delay_timers(monkeypatch)
    requests = [call(open_show, show=4), call(holder, seat="A"), call(sell, ticket=2, show=1, seat="A")]
    batch = Batch(requests, meanwhile=[call(open_show, show=3)], delay_s=60)
    assert compare(app, sold(until_s=30), batch) == [Outcome([None, None, None], valid=1)]


def test_a_batch_evicts_an_expired_row_whose_timer_is_late(monkeypatch):
    delay_timers(monkeypatch)
    wait = Batch([call(open_show, show=3)], delay_s=60)
    batch = Batch([call(sell, ticket=2, show=1, seat="A"), call(has_extra, extra=1), call(holder, seat="A")])
    assert compare(app, sold(until_s=30), wait, batch)[-1] == Outcome([None, False, 2], valid=0)


def test_a_row_that_a_batch_adds_expires():
    sale = Batch([call(sell, ticket=2, show=1, seat="B", until_s=30), call(add_extra, extra=2, ticket=2)])
    later = Batch([call(has_extra, extra=2)], meanwhile=[call(open_show, show=3)], delay_s=60)
    assert [each.results for each in compare(app, sold(), sale, later)] == [[None, None], [False]]


def test_a_cascade_removes_the_timers_of_its_rows():
    batch = Batch([call(cancel_show, show=1), call(sell, ticket=1, show=2, seat="A")])
    assert compare(app, sold(until_s=30), batch) == [Outcome([None, None], valid=1)]
