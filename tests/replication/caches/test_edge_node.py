"""Edge nodes over HTTP: what comes from the cache says so, and everything else is the service's answer."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import msgspec
import pytest
from starlette.requests import Request
from starlette.responses import Response

from ropewalk import Service
from ropewalk.replication.caches.changes import Cached
from ropewalk.replication.caches.edge_node import open_edge, open_proxy
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.operations import Operation
from ropewalk.storage.caches.urls import open_cache
from ropewalk.storage.local.memory import MemoryEngine
from tests.replication.caches.books import CACHED, Shop, books, open_shop
from tests.storage.caches.cache_servers import Server, cache_server
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait, until


@asynccontextmanager
async def edge_of(
    service: Service | None = None, *, cache: str = "memory:", about: Cached = CACHED
) -> AsyncIterator[tuple[Shop, str]]:
    async with (
        open_shop(service, cached=about) as shop,
        open_cache(cache) as opened,
        open_edge(shop.url, opened) as edge,
    ):
        yield shop, edge


def with_page(path: str, answer: Callable[[Request], Response]) -> Service:
    """Return the service of books with another path, and what is answered there."""

    async def handle(_: ServiceHandle, request: Request) -> Response:
        return answer(request)

    service = books()
    page = Operation(method="GET", path=path, summary="A page", handler=handle)
    return msgspec.structs.replace(service, operations=[page, *service.operations])


async def cached(shop: Shop, url: str) -> httpx.Response:
    """Return an answer when it comes from the cache: the edge may have yet to hear of the last change."""
    async with asyncio.timeout(30.0):
        wait = Wait()
        while (found := await shop.http.get(url)).headers["cache-status"] != "ropewalk; hit":
            await wait.pause()
    return found


async def cost(shop: Shop, edge: str, isbn: str) -> int:
    return int((await shop.http.get(f"{edge}/books/{isbn}")).json()["price"])


@pytest.mark.parametrize("partitions", [1, 4])
def test_a_read_comes_from_the_cache_says_so_and_is_made_old_by_a_change(partitions: int) -> None:
    async def main() -> None:
        async with edge_of(books(partitions)) as (shop, edge):
            await shop.price("emma", 5)
            assert await cost(shop, edge, "emma") == 5
            hit = await cached(shop, f"{edge}/books/emma")
            assert hit.json()["price"] == 5
            assert hit.headers["age"] in ("0", "1")
            await shop.price("emma", 7)
            async with asyncio.timeout(5.0):
                wait = Wait()
                while await cost(shop, edge, "emma") != 7:
                    await wait.pause(0)

    asyncio.run(main())


def test_what_is_not_there_is_cached_until_it_is_there() -> None:
    async def main() -> None:
        async with edge_of() as (shop, edge):
            missing = await shop.http.get(f"{edge}/books/emma")
            assert (missing.status_code, missing.headers["cache-status"]) == (404, "ropewalk; fwd=uri-miss")
            assert (await cached(shop, f"{edge}/books/emma")).status_code == 404
            assert missing.headers["content-type"] == "application/problem+json"
            await shop.price("emma", 5)

            async def is_there() -> bool:
                return (await shop.http.get(f"{edge}/books/emma")).status_code == 200

            await until(is_there)

    asyncio.run(main())


def test_a_change_makes_lists_old() -> None:
    async def main() -> None:
        async with edge_of() as (shop, edge):
            await shop.price("emma", 5)
            await shop.price("dracula", 5)
            await cached(shop, f"{edge}/books")
            await shop.price("dracula", 6)

            async def is_heard() -> bool:
                books = (await shop.http.get(f"{edge}/books")).json()
                return [book["price"] for book in books] == [6, 5]

            await until(is_heard)

    asyncio.run(main())


def test_who_has_the_answer_gets_304() -> None:
    async def main() -> None:
        async with edge_of() as (shop, edge):
            await shop.price("emma", 5)
            first = await shop.http.get(f"{edge}/books/emma")
            etag = first.headers["etag"]
            for known in (etag, f'"x", W/{etag}', "*"):
                again = await shop.http.get(f"{edge}/books/emma", headers={"If-None-Match": known})
                assert (again.status_code, again.content, again.headers["etag"]) == (304, b"", etag)
            other = await shop.http.get(f"{edge}/books/emma", headers={"If-None-Match": '"x"'})
            assert (other.status_code, other.json()) == (200, first.json())

    asyncio.run(main())


@pytest.mark.parametrize(
    ("status", "headers"),
    [
        (200, {"Set-Cookie": "card=1"}),
        (200, {"Cache-Control": "max-age=60, Private"}),
        (200, {"Cache-Control": 'private="x"'}),
        (404, {"Cache-Control": "no-store"}),
        (200, {"Vary": "Cookie"}),
        (401, {"WWW-Authenticate": "Basic"}),
    ],
    ids=str,
)
def test_an_answer_that_depends_on_the_caller_is_given_to_no_other(status: int, headers: dict[str, str]) -> None:
    def card(request: Request) -> Response:
        return Response(request.headers.get("cookie", ""), status, headers)

    async def main() -> None:
        async with edge_of(with_page("/card", card), about=Cached({"/card": ""})) as (shop, edge):

            async def ask(name: str) -> httpx.Response:
                return await shop.http.get(f"{edge}/card", headers={"Cookie": f"name={name}"})

            for name in ("ada", "ben"):
                found = await ask(name)
                assert (found.status_code, found.text) == (status, f"name={name}")
                assert [found.headers.get_list(each) for each in headers] == [[value] for value in headers.values()]
                assert "cache-status" not in found.headers
            both = await asyncio.gather(ask("ada"), ask("ben"))
            assert [each.text for each in both] == ["name=ada", "name=ben"]

    asyncio.run(main())


@pytest.mark.parametrize(("path", "asked"), [("/books/count", "count"), ("/books/{number:int}", "7")])
def test_another_path_that_a_cached_pattern_matches_is_passed_on(path: str, asked: str) -> None:
    answers = itertools.count(1)

    async def main() -> None:
        async with edge_of(with_page(path, lambda _: Response(str(next(answers))))) as (shop, edge):
            await shop.price("emma", 5)
            await cached(shop, f"{edge}/books/emma")
            assert [(await shop.http.get(f"{edge}/books/{asked}")).text for _ in range(3)] == ["1", "2", "3"]

    asyncio.run(main())


def test_a_cached_answer_says_once_how_long_it_holds() -> None:
    told = {"Cache-Control": "public, max-age=60", "ETag": '"7"', "Age": "7", "Expires": "0", "X-Shop": "books"}

    async def main() -> None:
        page = with_page("/card", lambda _: Response("card", headers=told))
        async with edge_of(page, about=Cached({"/card": ""})) as (shop, edge):
            headers = (await cached(shop, f"{edge}/card")).headers
            assert headers.get_list("cache-control") == ["no-cache"]
            assert [len(headers.get_list(each)) for each in ("etag", "age", "expires", "x-shop")] == [1, 1, 0, 1]
            assert headers["etag"] != '"7"'

    asyncio.run(main())


def test_a_caller_may_ask_for_the_newest() -> None:
    async def main() -> None:
        async with edge_of() as (shop, edge):
            for price in range(20):
                changed = await shop.price("emma", price, at=edge)
                token = {"Ropewalk-Token": changed.headers["ropewalk-token"]}
                for headers in (token, {"Cache-Control": "no-cache"}):
                    found = await shop.http.get(f"{edge}/books/emma", headers=headers)
                    assert found.json()["price"] == price
                assert (await shop.http.get(f"{edge}/books/emma?level=strong")).json()["price"] == price

    asyncio.run(main())


def test_everything_else_is_the_answer_of_the_service() -> None:
    async def main() -> None:
        async with edge_of() as (shop, edge):
            first = await shop.price("emma", 5, at=edge, key="1")
            again = await shop.price("emma", 5, at=edge, key="1")
            other = await shop.price("emma", 6, at=edge, key="1")
            assert (first.json(), first.status_code, other.status_code) == (again.json(), 200, 422)
            for path in ("/nothing", "/openapi.json", "/books/emma/x?a=%2F&b=%C3%A9", "/state/emma"):
                ours, theirs = [await shop.http.get(f"{url}{path}") for url in (edge, shop.url)]
                assert (ours.status_code, ours.content) == (theirs.status_code, theirs.content)
            head = await shop.http.head(f"{edge}/books/emma")
            assert (head.status_code, head.content) == (200, b"")
            bad = await shop.http.post(f"{edge}/books/emma", content=b"{")
            assert (bad.status_code, bad.headers["content-type"]) == (400, "application/problem+json")

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["redis", "memcached"])
def test_a_cache_server_serves_several_edges_and_costs_speed_only(kind: str) -> None:
    async def main(server: Server) -> None:
        async with (
            edge_of(cache=server.url) as (shop, one),
            open_cache(server.url) as cache,
            open_edge(shop.url, cache) as other,
        ):
            await shop.price("emma", 1)
            await shop.http.get(f"{one}/books/emma")

            async def is_shared() -> bool:
                found = await shop.http.get(f"{other}/books/emma")
                return found.headers["cache-status"] == "ropewalk; hit"

            await until(is_shared)
            for price, harm in enumerate((server.hang, server.kill, server.start), start=2):
                harm()
                await shop.price("emma", price)
                for edge in (one, other):

                    async def is_new(edge: str = edge, price: int = price) -> bool:
                        found = await shop.http.get(f"{edge}/books/emma")
                        assert found.status_code == 200
                        return found.json()["price"] == price

                    await until(is_new)
            await until(is_shared)

    with cache_server(kind) as server:
        asyncio.run(main(server))


def test_a_copy_of_a_log_that_is_no_more_is_not_taken_for_the_new_ones() -> None:
    async def main(url: str) -> None:
        for price in (1, 2):
            # The second shop has other data, and events with the same numbers.
            async with edge_of(cache=url) as (shop, edge):
                await shop.price("emma", price)

                async def is_heard(shop: Shop = shop, edge: str = edge, price: int = price) -> bool:
                    found = await shop.http.get(f"{edge}/books/emma")
                    assert found.status_code == 404 or found.json()["price"] == price
                    return found.headers["cache-status"] == "ropewalk; hit" and found.status_code == 200

                await until(is_heard)

    with cache_server("redis") as server:
        asyncio.run(main(server.url))


def test_a_copy_from_before_a_restore_is_loaded_again_though_the_log_ends_at_its_mark() -> None:
    async def main() -> None:
        # The page has what was undone: an event that came while it was loaded, and that the backup lacks.
        said, engine = "undone", MemoryEngine()
        page, about = with_page("/card", lambda _: Response(said)), Cached({"/card": "emma"})
        async with open_cache() as cache:
            async with open_shop(page, cached=about, engine=engine) as shop, open_edge(shop.url, cache) as edge:
                await shop.price("emma", 5)
                assert (await cached(shop, f"{edge}/card")).text == "undone"
            said = "restored"
            async with open_shop(page, cached=about, engine=engine) as shop, open_edge(shop.url, cache) as edge:
                found = await shop.http.get(f"{edge}/card")
                assert (found.text, found.headers["cache-status"]) == ("restored", "ropewalk; fwd=stale")
                assert (await cached(shop, f"{edge}/card")).text == "restored"

    asyncio.run(main())


def test_an_edge_that_is_cut_off_from_the_service_has_no_old_answers() -> None:
    async def main() -> None:
        async with open_shop() as shop, open_cache() as cache:
            await shop.price("emma", 5)
            async with httpx.AsyncClient(timeout=60.0) as http:
                async with open_shop() as gone:
                    await gone.price("emma", 5)
                    opened = open_edge(gone.url, cache)
                    edge = await opened.__aenter__()
                    assert (await http.get(f"{edge}/books/emma")).status_code == 200

                async def is_refused() -> bool:
                    return (await http.get(f"{edge}/books/emma")).status_code == 503

                await until(is_refused)
                await opened.__aexit__(None, None, None)

    asyncio.run(main())


def test_a_proxy_spreads_requests_over_the_edges_and_repeats_those_of_one_that_is_gone() -> None:
    async def main() -> None:
        async with edge_of() as (shop, one), open_cache() as cache, open_proxy(shop.url) as proxy:
            async with open_edge(shop.url, cache) as other:

                async def are_listed() -> bool:
                    return len((await shop.http.get(f"{proxy}/edges")).json()["edges"]) == 2

                await until(are_listed)
                listed = (await shop.http.get(f"{shop.url}/edges")).json()["edges"]
                assert listed == [{"url": url, "state": "up"} for url in sorted([one, other])]
                async with asyncio.TaskGroup() as tasks:
                    sent = [tasks.create_task(shop.price(str(n), n, at=proxy, key=str(n))) for n in range(50)]
            answers = [await shop.price(str(n), n, at=proxy, key=str(n)) for n in range(50)]
            assert [each.json() for each in answers] == [each.result().json() for each in sent]
            assert (await shop.http.get(f"{shop.url}/edges")).json()["edges"] == [{"url": one, "state": "up"}]

    asyncio.run(main())
