"""A cascade of any size is hidden at once, and deleted in steps."""

import asyncio
import random
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from types import SimpleNamespace

import pytest

from ropewalk import App, Refuse
from ropewalk.app.database.transactions import expired_rows, references
from ropewalk.app.database.transactions.deletions import stored_deletions
from ropewalk.errors import NotAccepted
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.app.database.constraints.forum import delay_timers
from tests.app.database.constraints.test_deploys import timers
from tests.app.database.constraints.test_late_timers import layouts, stored
from tests.app.database.constraints.test_rules import running
from tests.runtime.replicas.test_replicas import passed


@dataclass
class Customer:
    id: int


@dataclass
class Ticket:
    id: int
    customer: int


@dataclass
class Message:
    id: int
    ticket: int
    body: str
    reply_to: int | None = None


@dataclass
class Invoice:
    id: int
    ticket: int
    customer: int | None = None


def desk(**options):
    app = App("desk")
    customers = app.table(Customer)
    tickets = app.table(Ticket, references={"customer": customers}, on_delete={"customer": "cascade"})
    messages = app.table(
        Message,
        references={"ticket": tickets, "reply_to": "self"},
        on_delete={"ticket": "cascade", "reply_to": "set_null"},
        **options,
    )
    invoices = app.table(
        Invoice, references={"ticket": tickets, "customer": customers}, on_delete={"customer": "cascade"}
    )
    by_body, by_ticket = messages.unique("body"), messages.index("ticket", totals="id")
    by_word = messages.index(words="body")

    @app.command
    def erase(customer: int, regrets: bool = False) -> None:
        del customers[customer]
        if regrets:
            raise Refuse("regretted")

    @app.query
    def count() -> int:
        return len(messages)

    def everything():
        return [
            *([vars(row) for row in each] for each in (customers, tickets, messages, invoices)),
            [len(tickets), len(messages), messages.all().count(), by_ticket.find().sum("id")],
            [list(messages.all().values("id")), [each in messages for each in range(12)]],
            [[by_body.get(f"w{each}") is None for each in range(12)], messages.all().matching(by_word, "w").count()],
        ]

    return SimpleNamespace(**locals())


def fill(d, run, count):
    run(lambda: [(d.customers.add(Customer(n)), d.tickets.add(Ticket(n, n))) for n in (1, 2)])
    run(lambda: d.messages.add(Message(-1, 2, "stays")))
    for part in range(0, count, 20):
        run(lambda part=part: [d.messages.add(Message(n, 1, f"{n:.>900}")) for n in range(part, part + 20)])


@layouts
def test_a_customer_whose_rows_exceed_a_record_is_erased(partitions):
    d = desk(history=timedelta(days=1))
    with running(d.app, partitions) as (test, run):
        fill(d, run, 500)
        d.erase.call_sync(1)
        assert (stored(test), timers(test), d.count.call_sync()) == (3, 0, 1)
        assert not any(stored_deletions(each.store) for each in test._machines)


def test_held_data_finishes_a_cascade_and_runs_no_other_timer(monkeypatch):
    monkeypatch.setattr(references, "CASCADE_BYTES", 0)
    monkeypatch.setattr(expired_rows, "EXPIRY_STEP_ROWS", 2)
    d = desk()

    @d.app.command
    def join(customer: int, tickets: int) -> None:
        d.customers.add(Customer(customer))
        for number in range(tickets):
            d.tickets.add(Ticket(number, customer))
        d.erase.enqueue(customer)

    async def main():
        async with d.app.open(MemoryEngine(), copy=True, partitions=2):
            await join.call(1, 9)
            await d.erase.call(1)
            await join.call(1, 9)
            await passed(5)
            with pytest.raises(Refuse, match="exists"):
                await join.call(1, 0)

    run_virtual(main())


@pytest.fixture
def in_steps(monkeypatch):
    delay_timers(monkeypatch)
    monkeypatch.setattr(references, "CASCADE_BYTES", 0)
    monkeypatch.setattr(expired_rows, "EXPIRY_STEP_ROWS", 2)


@pytest.mark.usefixtures("in_steps")
def test_the_rows_stay_hidden_through_a_restart_and_a_split_and_their_key_waits():
    d = desk()
    with running(d.app, 1) as (test, run):
        fill(d, run, 20)

        async def counts():
            results = d.count.watch()
            before = await anext(results)
            await d.erase.call(1)
            return before, await anext(results)

        assert asyncio.run(counts()) == (21, 1)
        test.restart()
        test.split(partitions=3)
        assert (stored(test), d.count.call_sync()) == (23, 1)
        assert all(stored_deletions(each.store) for each in test._machines)
        with pytest.raises(NotAccepted, match="still being deleted"):
            run(lambda: d.tickets.add(Ticket(1, 2)))
        test.advance(days=30)
        assert (stored(test), timers(test)) == (3, 0)


@pytest.mark.usefixtures("in_steps")
def test_sql_in_a_query_leaves_out_the_hidden_rows():
    d = desk()

    @d.app.query
    def by_sql() -> int:
        return d.app.sql("SELECT count(*) FROM Message")[0][0]

    with running(d.app, 1) as (test, run):
        fill(d, run, 20)
        assert by_sql.call_sync() == 21
        d.erase.call_sync(1)
        assert (stored(test), by_sql.call_sync()) == (23, 1)


def operation(d, draw):
    """Return a random change. Its values don't depend on the state."""
    one, other, third, kind = draw.randrange(3), draw.randrange(5), draw.randrange(12), draw.randrange(24)
    reply_to, body = draw.choice([None, None, draw.randrange(12)]), f"w{draw.randrange(12)}"
    changes = [
        *[lambda: d.customers.put(Customer(one))] * 3,
        *[lambda: d.tickets.put(Ticket(other, one))] * 5,
        *[lambda: d.messages.put(Message(third, other, body, reply_to))] * 9,
        lambda: d.invoices.put(Invoice(one, other, one if third % 3 else None)),
        lambda: d.invoices.__delitem__(one),
        lambda: d.tickets.__delitem__(other),
        lambda: d.messages.__delitem__(third),
        *[lambda: d.erase(one)] * 2,
        lambda: d.erase(one, regrets=True),
    ]

    def change():
        with suppress(Refuse):
            changes[kind]()

    return change


def history(seed, partitions):
    d, draw, seen, was_pending = desk(), random.Random(seed), [], False
    with running(d.app, partitions) as (test, run):
        for _ in range(120):
            changes = [operation(d, draw) for _ in range(draw.choice([1, 1, 3]))]
            while True:
                try:
                    seen.append(run(*changes, d.everything))
                except Refuse as refusal:
                    # A command that breaks two references may be refused for either.
                    seen.append(refusal.code.replace("invalid_reference", "referenced"))
                except NotAccepted:
                    test.advance(days=1)
                    continue
                break
            was_pending |= bool(stored_deletions(test._machines[0].store))
        test.advance(days=100)
        return [*seen, run(d.everything), stored(test), timers(test)], was_pending


@pytest.mark.parametrize(("seed", "partitions"), [(0, 1), (1, 1), (8, 1), (45, 1), (53, 1), (6, 3), (7, 3)])
def test_functions_see_the_same_as_if_each_cascade_were_deleted_at_once(seed, partitions, request):
    expected, _ = history(seed, 1)
    request.getfixturevalue("in_steps")
    assert history(seed, partitions) == (expected, True)


@pytest.mark.usefixtures("in_steps")
def test_a_reference_that_refuses_keeps_a_row_deep_in_a_large_cascade():
    d = desk()
    with running(d.app, 1) as (test, run):
        fill(d, run, 20)
        run(lambda: d.tickets.add(Ticket(3, 1)), lambda: d.invoices.add(Invoice(1, 3)))
        with pytest.raises(Refuse, match="An Invoice still refers to this Ticket"):
            d.erase.call_sync(1)
        assert (d.count.call_sync(), timers(test)) == (21, 0)


def test_the_stored_form_of_a_pending_deletion_is_read():
    store = {b"d": b"\x91\x93\xa6Ticket\xc4\x02\x15\x01\xa7Message"}
    assert stored_deletions(store) == {("Ticket", b"\x15\x01", "Message")}
