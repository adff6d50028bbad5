"""Python programs ask a shop with types, at a URL and in the program that runs it."""

import asyncio

import pytest

from ropewalk.http.clients.client import ServiceClient, connect
from ropewalk.http.problems import Problem
from ropewalk.systems.commerce import client as shop
from ropewalk.systems.commerce.service import commerce
from tests.runtime.served import client_of

PRODUCTS = b"Handle,Title,Variant SKU,Variant Price,Variant Inventory Qty\nlamp,Lamp,lamp,49.00,2\n"


async def check(client: ServiceClient) -> None:
    assert (await client.ask(shop.IMPORT_PRODUCTS, shop.ProductFile(PRODUCTS))).variants == 1
    assert [each.handle async for each in client.each(shop.LIST_PRODUCTS, shop.ListProducts(query="lamp"))] == [
        "lamp"
    ]
    held = await client.ask(shop.RESERVE, shop.Reserving((shop.Line("lamp", 2),)), key="basket-7")
    with pytest.raises(Problem, match="lamp") as refused:
        await client.ask(shop.RESERVE, shop.Reserving((shop.Line("lamp", 1),)))
    assert refused.value.name == "out_of_stock"
    assert (await client.ask(shop.CLAIM, shop.Claim(held.id))).state == "claimed"
    assert (await client.ask(shop.GET_STOCK, shop.GetStock("lamp"))).on_hand == 0
    assert [each async for each in client.each(shop.LIST_PAYMENTS, shop.PaymentsAsked())] == []


@pytest.mark.parametrize("in_program", [False, True])
def test_a_program_reserves_and_sells(in_program: bool) -> None:
    async def main() -> None:
        async with client_of(commerce) as (http, node), connect(node if in_program else str(http.base_url)) as client:
            await check(client)

    asyncio.run(main())
