"""Calls in the outbox from code that is older or newer than the app's, while a table finishes its own `upgrade`."""

from dataclasses import make_dataclass
from enum import IntEnum

import pydantic
import pytest

from ropewalk import App, Flow
from tests.app.data_tools.link.conftest import OUTBOX
from tests.support.waiting import until_sync

pytestmark = pytest.mark.usefixtures("table_options")

PLAIN = make_dataclass("Seat", [("id", int), ("price", int, 20)])
MODEL = pydantic.create_model("Seat", id=(int, ...), price=(int, 20))


def to_cents(row):
    return {**row, "price": row["price"] * 100}


def with_fee(row):
    return {**row, "price": row["price"] + 1}


def shop(upgrade=None, *, row=PLAIN, version=1, rules=0, sizes="SMALL LARGE", **options):
    app, size_type = App("rentals", schema_version=version), IntEnum("Size", sizes)
    seats = app.table(row, upgrade=upgrade, **options)

    @app.command
    def add(seat: row) -> None:
        seats.add(seat)

    @app.command
    def add_size(number: int, size: size_type) -> int:
        seats.add(row(id=number, price=size.value))
        return rules

    @app.job(reuse="same")
    def charge(seat: row) -> None:
        add.call_sync(seat)

    @app.workflow
    async def book(flow: Flow, wanted: list[row]) -> None:
        await flow.do(add, wanted[0])

    @app.query
    def prices() -> dict[int, int]:
        return {each.id: each.price for each in seats}

    vars(app).update(add=add, add_size=add_size, charge=charge, book=book, prices=prices.call_sync)
    return app


@pytest.fixture
def deploy(team, tmp_path):
    """Run an app until it has a seat, and return the prices. Commands run in the order of the outbox."""

    def run(app, *awaited):
        with app.open(f"sqlite:{tmp_path}", link=team.url):
            until_sync(lambda: app.prices().keys() >= {*awaited} and not team(f"TABLE {OUTBOX}"), every_s=0.02)
            return app.prices()

    team.link(shop())
    return run


@pytest.mark.parametrize("row", [PLAIN, MODEL])
def test_old_rows_are_upgraded_once(team, deploy, row):
    old, new, connection = shop(row=row), shop(to_cents, row=row), team.connection
    old.charge.using(key="a").enqueue_in(connection, row(id=0))
    deploy(shop(row=row), 0)
    old.charge.using(key="a").enqueue_in(connection, row(id=0))
    old.add.enqueue_in(connection, row(id=1))
    old.charge.enqueue_in(connection, row(id=2))
    old.book.enqueue_in(connection, [row(id=3)])
    shop(row=row, rules=1).add.enqueue_in(connection, row(id=4))
    new.add.enqueue_in(connection, row(id=5, price=2000))
    deploy(new, *range(6))
    old.add.enqueue_in(connection, row(id=6))
    team(
        f"""INSERT INTO {OUTBOX} (data) VALUES ('{{"name":"add","arguments":{{"seat":{{"id":7,"price":2000}}}}}}')"""
    )
    assert deploy(new, 7) == dict.fromkeys(range(8), 2000)


@pytest.mark.parametrize(("rules", "version"), [(0, 2), (1, 1)])
def test_code_that_has_removed_an_upgrade_is_not_old(team, deploy, rules, version):
    def send(app, id_, price):
        app.add.enqueue_in(team.connection, PLAIN(id_, price))

    old, new, tidied = shop(), shop(to_cents, rules=rules), shop(rules=rules, version=version)
    deploy(old)
    deploy(new)
    send(shop(rules=9), 0, 20)
    send(tidied, 1, 2000)
    if version == 1:
        # That was a dead letter, since it may be from the old code.
        send(new, 1, 2000)
    assert deploy(new, 1) == {1: 2000}
    send(old, 2, 20)
    send(new, 3, 2000)
    send(shop(rules=9, version=version), 4, 2000)
    assert deploy(tidied, 4) == {1: 2000, 3: 2000, 4: 2000}
    send(old, 5, 20)
    send(new, 6, 2000)
    send(tidied, 7, 2000)
    assert deploy(shop(with_fee, version=version), 7) == dict.fromkeys([1, 3, 4, 6, 7], 2001)


def test_calls_are_converted_or_do_not_run(team, deploy):
    renamed = make_dataclass("Seat", [("id", int), ("cost", int)])
    shop(to_cents).add.enqueue_in(team.connection, PLAIN(1, 2000))
    shop(row=renamed, renamed={"price": "cost"}).add.enqueue_in(team.connection, renamed(2, 5))
    shop(sizes="LARGE SMALL").add_size.enqueue_in(team.connection, 3, 1)
    shop(sizes="SMALL LARGE HUGE").add_size.enqueue_in(team.connection, 4, 1)
    assert deploy(shop(), 4) == {3: 2, 4: 1}


def test_a_stored_stamp_is_read(team, deploy):
    stored = (
        '{"name":"add","arguments":{"seat":{"id":1}},"sender":{"id":"0","number":1,"rules":"0",'
        '"tables":{"Seat":{"upgrade":"to_cents"}},"complete":{"seat":{"id":1,"price":2000}}}}'
    )
    deploy(shop())
    deploy(shop(to_cents))
    team(f"INSERT INTO {OUTBOX} (data) VALUES ('{stored}')")
    assert deploy(shop(with_fee), 1) == {1: 2001}
