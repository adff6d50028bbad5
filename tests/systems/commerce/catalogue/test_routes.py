"""The catalogue over HTTP: what is on sale, and prices that change."""

import asyncio
from collections.abc import Awaitable, Callable
from http import HTTPStatus

import pytest

from ropewalk.systems.commerce.catalogue.messages import ProductRows, PutProducts, VariantRow
from ropewalk.systems.commerce.service import commerce
from tests.runtime.served import client_of, problem
from tests.support import patient_httpx as httpx


def with_shop(check: Callable[[httpx.AsyncClient], Awaitable[None]], *, products: int = 3) -> None:
    async def main() -> None:
        async with client_of(commerce) as (client, node):
            rows = [
                ProductRows(f"tee-{number:05}", f"T-shirt {number}", b"", [], [VariantRow(f"T/{number}", 1200)])
                for number in range(products)
            ]
            await node.companions["catalogue"].call(PutProducts([], rows))
            await check(client)

    asyncio.run(main())


def test_a_new_price_is_read_at_once() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        patched = await client.patch("/variants/T/1", json={"price": 1500})
        variant = {"sku": "T/1", "title": "T-shirt 1", "price": 1500, "product": "tee-00001", "available": True}
        assert (patched.status_code, patched.json()) == (HTTPStatus.OK, variant)
        assert (await client.get("/variants/T%2F1")).json() == variant
        assert (await client.get("/products/tee-00001")).json()["variants"] == [variant]

    with_shop(check)


@pytest.mark.parametrize(
    ("body", "said"),
    [
        ('{"price": "1"}', "Expected `int"),
        ('{"price": 1.5}', "Expected `int"),
        ('{"price": -1}', "Use cents, 0 to"),
        ('{"price": 1' + "0" * 30 + "}", "64 bits"),
        ('{"prize": 1}', "`prize`"),
        ("{}", "Give the new price"),
        ('{"price": ' + "[" * 100_000, "got `array`"),
    ],
)
def test_a_bad_patch_is_refused_and_changes_nothing(body: str, said: str) -> None:
    async def check(client: httpx.AsyncClient) -> None:
        refused = await client.patch("/variants/T/1", content=body)
        assert refused.status_code == HTTPStatus.UNPROCESSABLE_ENTITY
        assert said in problem(refused)["detail"]
        assert (await client.get("/variants/T/1")).json()["price"] == 1200

    with_shop(check)


def test_what_is_not_on_sale_is_not_found() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        for path in ("/products/tulips", "/variants/TULIP"):
            assert (await client.get(path)).status_code == HTTPStatus.NOT_FOUND
        assert (await client.patch("/variants/TULIP", json={"price": 1})).status_code == HTTPStatus.NOT_FOUND

    with_shop(check)


def test_products_are_listed_page_by_page_and_a_search_looks_at_all() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        page = (await client.get("/products", params={"limit": 2})).json()
        rest = (await client.get("/products", params={"after": page["next"], "limit": 1_000})).json()
        assert [len(page["items"]), len(rest["items"]), rest["next"]] == [2, 1_000, "tee-01001"]
        found = (await client.get("/products", params={"query": "shirt 2500"})).json()
        assert [each["handle"] for each in found["items"]] == ["tee-02500"]

    with_shop(check, products=2_501)
