"""A `convert` of a source whose code the subscriber lacks never changes a handler's numbers unnoticed."""

from dataclasses import dataclass
from types import SimpleNamespace
from typing import TypedDict

import pytest

from ropewalk import App, Refuse
from ropewalk.app import Migration
from ropewalk.app.callables import registry
from ropewalk.app.database.evolution.stamps import decoded
from ropewalk.app.testing import PublishedEvent
from ropewalk.core.mailbox import Retry


@dataclass
class Sold:
    amount: int
    items: int = 1


SoldDict = TypedDict("Sold", {"amount": int, "items": int})  # noqa: UP013


@dataclass
class Amount:
    amount: int


@dataclass
class Items:
    items: int


def to_cents(amount: int) -> dict[str, int]:
    return {"amount": amount * 100}


def published(amount, *migrations, type_=Sold):
    """Return an event and its stamp, from a source that this process then forgets."""
    app = App("till", migrations=list(migrations))
    sold = app.event("sold", type_)

    @app.command
    def sell() -> None:
        sold.publish("ada", type_(amount=amount, items=1))

    with app.test() as test:
        sell.call_sync()
        [stored] = test._partitions[0].feed.behind(0, limit=1)
    del registry._DEFINED["till"]
    return test.events[0], stored.event.stamp


def subscriber(view=Amount, *, converts=False, **options):
    app, seen = App("billing"), []

    def charge(customer: str, sale: view) -> None:
        seen.append(sale)

    def charge_cents(customer: str, sale: view, *, migration: int) -> None:
        seen.append(view(sale.amount * (100 if migration < 1 else 1)))

    handle = app.subscribe("till", "sold", at="http://127.0.0.1:1", name="charge", **options)
    handle(charge_cents if converts else charge)
    return SimpleNamespace(app=app, seen=seen)


def send(test, event):
    test._offer("till", *event)
    test.advance()


CENTS = Migration(1, "Sold", convert=to_cents)


@pytest.mark.parametrize("type_", [Sold, SoldDict])
def test_a_converted_event_is_a_dead_letter_until_its_handler_accepts_the_migration(type_):
    euros, cents = published(12, type_=type_), published(1_200, CENTS, type_=type_)
    old, new = subscriber(), subscriber(accept_converted=[1], converts=True)
    with old.app.test() as test:
        send(test, euros)
        with pytest.raises(Refuse, match=r"Migration 1 of till has a `convert`.*accept_converted=\[1\]"):
            send(test, cents)
        test.restart(new.app)
        test._write(0, note=Retry([1]))
        send(test, euros)
    assert (old.seen, new.seen) == ([Amount(12)], [Amount(1_200)] * 2)


@pytest.mark.parametrize("options", [{}, {"accept_converted": [1]}])
def test_a_handler_that_expects_a_conversion_refuses_an_event_without_it(options):
    s = subscriber(**options)
    with s.app.test() as test:
        send(test, published(1_200, CENTS))
        with pytest.raises(Refuse, match=r"lacks migration 1 of till.*migration: int"):
            send(test, published(12))
    assert s.seen == [Amount(1_200)]


@pytest.mark.parametrize(
    ("view", "migration", "is_refused"),
    [
        (Items, Migration(1, "Sold", convert=to_cents, changes=["amount"]), False),
        (Amount, Migration(1, "Sold", convert=to_cents, changes=["amount"]), True),
        (dict[str, int], Migration(1, "Sold", convert=to_cents, changes=["amount"]), True),
        (Items, CENTS, True),
        (Amount, Migration(1, "Sold", dropped=["fax"]), False),
    ],
)
def test_only_a_conversion_that_may_change_what_a_handler_reads_needs_accepting(view, migration, is_refused):
    s = subscriber(view)
    with s.app.test() as test:
        send(test, published(12))
        if is_refused:
            with pytest.raises(Refuse, match="accept_converted"):
                send(test, published(12, migration))
        else:
            send(test, published(12, migration))
    assert len(s.seen) == 2 - is_refused


def test_a_stored_stamp_and_stored_marks_keep_their_meaning():
    stamp = bytes(8) + (
        b'{"app":{"number":2},"source":"till","dicts":{"":["amount"]},"converted":{"2":["amount"]},'
        b'"is_rolled_back":true}'
    )
    assert (decoded(stamp).dicts, decoded(stamp).is_rolled_back) == ({"": ["amount"]}, True)
    for marks, error in (
        ({("first_migration", "till", "sold"): 2}, "Migration 2 of till"),
        ({("first_migration", "till", "sold"): 4, ("converted", "till", "sold", "3"): 1}, "lacks migration 3"),
    ):
        with subscriber().app.test() as test:
            test._marks.new |= marks
            with pytest.raises(Refuse, match=error):
                send(test, (PublishedEvent("sold", "ada", {"amount": 1}), stamp))
