"""A table's `upgrade=` converts no row twice: a client from before it gets no upgraded row."""

import asyncio
from contextlib import aclosing
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from ropewalk import App, Refuse
from tests.app.database.evolution.test_callers import connected
from tests.app.state_machine.deploys.test_deploys import machine_of


@dataclass
class Product:
    id: str
    price: int


def in_cents(row):
    return row | {"price": row["price"] * 100}


def shop(**options):
    app = App("shop")
    products = app.table(Product, **options)

    @app.command
    def save(changed: list[Product]) -> None:
        for each in changed:
            products.put(each)

    @app.query
    def find(id: str) -> list[Product]:
        return [each for each in products if each.id == id]

    @app.command
    def take(id: str) -> list[Product]:
        return find(id)

    @app.job
    async def fetch(id: str) -> list[Product]:
        return await find.call(id)

    return SimpleNamespace(**locals())


async def read(client, route):
    match route:
        case "watch":
            async with aclosing(client.find.watch("a")) as updates:
                return await anext(updates)
        case "batch":
            return (await asyncio.gather(*[client.find.call("a") for _ in range(8)]))[-1]
        case "command":
            return await client.take.using(key="k").call("a")
    return await getattr(client, route).call("a")


@pytest.mark.usefixtures("table_options")
def test_a_client_from_before_the_upgrade_gets_no_upgraded_row_but_still_writes(tmp_path):
    old, new = shop(), shop(upgrade=in_cents)
    with connected(old, shop(), tmp_path):
        old.save.call_sync([Product("a", 5)])
        rows = old.find.call_sync("a")
    with connected(old, new, tmp_path):
        for route in "find", "batch", "watch", "command":
            with pytest.raises(Refuse, match=r"outdated_caller: .*in_cents"):
                asyncio.run(read(old, route))
        with pytest.raises(Refuse, match="result_outdated"):
            old.fetch.call_sync("a")
        old.save.call_sync([*rows, Product("b", 7)])
        assert [new.find.call_sync(each)[0].price for each in "ab"] == [500, 700]


def test_a_stored_reply_of_0_9_loses_its_mark():
    mark = b"\t" + b" \t" * 16
    with (code := shop()).app.test() as test:
        reply = code.take.contracts.repeated(b'=[%b{"id":"a","price":5}]' % mark, b"", machine_of(test).schema)
    assert reply == b'=[{"id":"a","price":5}]'
