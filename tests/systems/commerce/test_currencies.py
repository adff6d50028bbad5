"""Amounts are in the minor unit of the shop's currency, from the file to the payment."""

import asyncio

import msgspec
import pytest

from ropewalk.host import background_tasks
from ropewalk.systems.commerce.catalogue.cells import BadCell, cents_of
from ropewalk.systems.commerce.checkout.messages import Look, Put, Seen
from ropewalk.systems.commerce.currencies import amount_text
from ropewalk.systems.commerce.panel import show
from ropewalk.systems.commerce.price_check import watch_prices
from ropewalk.systems.commerce.service import commerce
from tests.runtime.served import client_of
from tests.support.attention import findings
from tests.support.waiting import until
from tests.systems.commerce.checkout.shops import SHOP, begin, lines, paying, shipping

HEAD = "Handle,Title,Price,Compare-at price,SKU,Inventory quantity\n"


@pytest.fixture(autouse=True)
def _simulated_payments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")


def test_amounts_are_read_and_shown_with_the_currencys_decimal_places() -> None:
    assert [cents_of(text, 0) for text in ("1800", "1800.00", "¥1,800", "1.800")] == [1800] * 4
    assert [cents_of(text, 3) for text in ("1.250", "1.25", "1,25", "1,001.250")] == [1250, 1250, 1250, 1_001_250]
    for text, decimals in (("18.50", 0), ("1,250", 3), ("1.2505", 3)):
        with pytest.raises(BadCell):
            cents_of(text, decimals)
    assert [amount_text(-1800, code) for code in ("USD", "JPY", "KWD")] == ["-18.00", "-1,800", "-1.800"]


@pytest.mark.parametrize(("currency", "price"), [("JPY", "1800"), ("KWD", "1.800")])
def test_a_buyer_pays_the_price_in_the_file(currency: str, price: str) -> None:
    async def main() -> None:
        async with client_of(commerce) as (client, _):
            assert (await client.put("/shop", json={**SHOP, "currency": "ABC"})).status_code == 422
            await client.put("/shop", json={**SHOP, "currency": currency})
            await client.post("/catalogue", content=f"{HEAD}tea,Tea,{price},{price},tea,9\n")
            assert (await client.get("/variants/tea")).json()["compare_at_price"] == 1800
            assert f",{price},{price}," in (await client.get("/catalogue")).text
            await client.post(f"{await begin(client, tea=1)}/complete", json=paying())
            (payment,) = (await client.get("/payments")).json()["items"]
            assert (payment["amount"], payment["currency"]) == (2300, currency)

    asyncio.run(main())


@pytest.mark.anyio
async def test_prices_in_another_unit_need_attention_until_they_are_imported_again():
    async with client_of(commerce) as (client, node), background_tasks(watch_prices(node, every_s=0.01)):
        await client.post("/catalogue", content=f"{HEAD}tea,Tea,1800,,tea,9\n")
        await client.put("/shop", json={**SHOP, "currency": "JPY"})
        assert "price's unit: 1" in (await until(lambda: findings(node, "prices")))[0]
        await client.post("/catalogue", content=(await client.get("/catalogue")).content)
        await until(lambda: not findings(node, "prices"))


def test_what_was_priced_in_cents_is_not_sold_in_yen() -> None:
    async def main() -> None:
        async with client_of(commerce) as (client, node):
            await client.post("/catalogue", content=f"{HEAD}tea,Tea,1800,,tea,9\n")
            await client.put("/shop", json={**SHOP, "currency": "JPY"})
            refused = await client.post("/checkout-sessions", json={"line_items": lines(tea=1)})
            assert (refused.status_code, (await show(node)).needs_look) == (409, True)
            await client.post("/catalogue", content=(await client.get("/catalogue")).content)
            assert ((await client.get("/variants/tea")).json()["price"], (await show(node)).needs_look) == (
                1800,
                False,
            )
            path = await begin(client, tea=1)
            session = msgspec.convert((await node.ask(Look(id=path.rpartition("/")[2]))).value, Seen).session
            assert session is not None
            # As earlier releases stored it.
            await node.call(Put(session.checkout, session.version))
            assert "had cents" in (await client.post(f"{path}/complete", json=paying())).text
            await client.put(path, json={"line_items": lines(tea=1), "fulfillment": shipping()})
            assert (await client.post(f"{path}/complete", json=paying())).json()["status"] == "completed"

    asyncio.run(main())
