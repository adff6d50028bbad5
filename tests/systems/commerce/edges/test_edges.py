"""Edge nodes of a shop: pages of the catalogue come from a cache, and every change of a product is seen."""

import asyncio
from pathlib import Path

from msgspec.structs import replace

from ropewalk import open_engine, open_node
from ropewalk.http.server import serving
from ropewalk.replication.caches.edge_node import open_edge
from ropewalk.runtime import Companion
from ropewalk.storage.caches.urls import open_cache
from ropewalk.systems.commerce.service import commerce
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx
from tests.support.waiting import until

HEADINGS = "Handle,Title,Status,Variant SKU,Variant Price\n"


def test_what_changes_in_the_catalogue_is_seen_at_an_edge_and_stock_is_never_cached() -> None:
    async def main() -> None:
        async with (
            open_node(commerce, open_engine("memory:")) as node,
            serving(node, port=0) as url,
            open_cache() as cache,
            open_edge(url, cache) as edge,
            httpx.AsyncClient(base_url=edge, timeout=30.0) as http,
        ):

            async def file(row: str) -> None:
                imported = await http.post("/catalogue", content=f"{HEADINGS}{row}\n")
                assert imported.json()["errors"] == []

            async def see(path: str, *expected: object) -> None:
                """Return when an answer has these values, and comes from the cache."""

                async def is_seen() -> bool:
                    found = await http.get(path)
                    body = found.json()
                    values = [found.status_code, body.get("title"), body.get("price"), body.get("available")][
                        : len(expected)
                    ]
                    return values == [*expected] and found.headers["cache-status"] == "ropewalk; hit"

                await until(is_seen)

            await see("/variants/roses", 404)
            await file("bouquet,Roses,active,roses,35.00")
            await see("/variants/roses", 200, "Roses", 3_500)
            await see("/products/bouquet", 200, "Roses")
            await see("/products/bouquet", 200, "Roses", None, False)
            await http.post("/stock/roses/movements", json={"kind": "receive", "quantity": 1})
            await see("/products/bouquet", 200, "Roses", None, True)
            await see("/variants/roses", 200, "Roses", 3_500, True)
            await http.post("/reservations", json={"lines": [{"sku": "roses", "quantity": 1}]})
            await see("/variants/roses", 200, "Roses", 3_500, False)
            await http.patch("/variants/roses", json={"price": 4_000})
            await see("/variants/roses", 200, "Roses", 4_000)
            await file("bouquet,Red roses,active,roses,40.00")
            await see("/variants/roses", 200, "Red roses", 4_000)
            await file("bouquet,Red roses,draft,roses,40.00")
            await see("/variants/roses", 404)
            await see("/products/bouquet", 404)
            assert "cache-status" not in (await http.get("/stock/roses")).headers

    asyncio.run(main())


def test_a_held_shop_shows_what_is_sold_out() -> None:
    async def main() -> None:
        async with (
            open_node(commerce, open_engine("memory:"), copy=True) as node,
            serving(node, port=0) as url,
            httpx.AsyncClient(base_url=url, timeout=30.0) as http,
        ):
            await http.post("/catalogue", content=f"{HEADINGS}bouquet,Roses,active,roses,35.00\n")

            async def is_sold_out() -> bool:
                return not (await http.get("/variants/roses")).json()["available"]

            await until(is_sold_out)

    asyncio.run(main())


def test_what_sold_out_before_the_catalogue_followed_the_stock_is_shown(tmp_path: Path) -> None:
    async def main() -> None:
        idle = replace(commerce, followers=[Companion(each.service) for each in commerce.followers])
        async with client_of(idle, engine=f"sqlite:{tmp_path}") as (http, _):
            await http.post("/catalogue", content=f"{HEADINGS}bouquet,Roses,active,roses,35.00\n")
        async with client_of(commerce, engine=f"sqlite:{tmp_path}") as (http, _):

            async def is_sold_out() -> bool:
                return not (await http.get("/variants/roses")).json()["available"]

            await until(is_sold_out)

    asyncio.run(main())
