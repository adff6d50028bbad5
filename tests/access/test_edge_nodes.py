"""Edge nodes and proxies under access control."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from ropewalk.access import AccessFolder, certify
from ropewalk.errors import Rejected
from ropewalk.net.gossip.udp import gossiping
from ropewalk.replication.caches.edge_node import open_edge, open_proxy
from ropewalk.replication.caches.limits import PERIOD_S
from ropewalk.replication.caches.service import with_edges
from ropewalk.runtime.service.extensions import SERVERS
from ropewalk.storage.caches.urls import open_cache
from tests.access.secured import Secured, access_folder, bearer, problem, running, secured, trusting
from tests.replication.caches.books import CACHED, books, open_shop
from tests.support import patient_httpx as httpx
from tests.support.waiting import until


@asynccontextmanager
async def shop_with_edge(folder: Path) -> AsyncIterator[tuple[Secured, str]]:
    service = with_edges(books(), CACHED)
    async with (
        secured(service, folder) as shop,
        SERVERS.of(service)["gossip"](shop.node),
        open_cache("memory:") as cache,
        open_edge(shop.url, cache, access=AccessFolder(folder / "edge")) as edge,
    ):
        (await shop.http.post("/books/1", json={"price": 5}, headers=shop.admin)).raise_for_status()
        yield shop, edge


def rewrite(file: Path, text: str) -> None:
    new = file.with_suffix(".new")
    new.write_text(text)
    new.replace(file)


async def answers(http: httpx.AsyncClient, url: str, status: int, headers: dict | None = None) -> None:
    async def has_status() -> bool:
        return (await http.get(url, headers=headers)).status_code == status

    await until(has_status)


def test_an_edge_and_a_proxy_admit_only_what_the_node_would(tmp_path: Path) -> None:
    async def run() -> None:
        async with (
            shop_with_edge(tmp_path) as (shop, edge),
            open_proxy(shop.url, access=AccessFolder(tmp_path / "edge")) as proxy,
        ):
            http, node = shop.http, bearer(shop.node.access.node_credentials()[0])
            client, monitor = await shop.key("ada", "client"), await shop.key("watch", "monitor")
            for url in (edge, proxy):
                assert url.startswith("https://")
                for _ in range(2):
                    response = await http.get(f"{url}/books/1", headers=client)
                    assert response.json()["price"] == 5
                    assert "cache-status" not in response.headers
                    assert problem(await http.get(f"{url}/books/1")) == (401, "not_signed_in")
                assert problem(await http.get(f"{url}/books/1", headers=bearer("rwk_x"))) == (401, "bad_credential")
                assert problem(await http.get(f"{url}/books/1", headers=monitor)) == (403, "may_not")
                foreign = {**client, "host": "evil.example"}
                assert problem(await http.get(f"{url}/books/1", headers=foreign)) == (403, "foreign_host")
                assert (await http.get(f"{url}/access/me", headers=client)).json()["name"] == "key:ada"
                assert (await http.get(f"{url}/health")).json().keys() == {"serves"}
                for path in ("/edges", "/edges/changes/0", "/metrics", "/nothing"):
                    assert (await http.get(url + path)).status_code == 401
                for path in ("/edges", "/edges/changes/0"):
                    assert (await http.get(url + path, headers=client)).status_code == 403
                    await answers(http, url + path, 200, node)
                assert (await http.post(f"{url}/access/introspect", json={}, headers=client)).status_code == 403
                assert (await http.get(f"{url}/books/1", headers=node)).status_code == 403

            await answers(http, f"{edge}/metrics", 200, monitor)
            (await http.post("/access/callers/key:watch/revoke", headers=shop.admin)).raise_for_status()
            await answers(http, f"{edge}/metrics", 401, monitor)

            async def is_polling() -> bool:
                return any(scope["path"] == "/events/0" for scope, _ in shop.node.guard.open_requests.values())

            async with asyncio.TaskGroup() as tasks:
                polling = tasks.create_task(http.get(f"{proxy}/events/0?after=1&wait_s=60", headers=client))
                await until(is_polling)
                (await http.post("/access/callers/key:ada/revoke", headers=shop.admin)).raise_for_status()
            assert problem(polling.result()) == (401, "bad_credential")

    asyncio.run(run())


@pytest.mark.parametrize("part", ["node", "edge"])
def test_only_anonymous_answers_are_cached_until_the_settings_change(tmp_path: Path, part: str) -> None:
    async def run() -> None:
        access_folder(tmp_path, anonymous='["viewer"]')
        async with shop_with_edge(tmp_path) as (shop, edge):
            http, book = shop.http, f"{edge}/books/1"

            async def is_hit() -> bool:
                return (await http.get(book)).headers.get("cache-status") == "ropewalk; hit"

            async def is_dropped() -> bool:
                response = await http.get(book)
                return response.status_code == 401 or response.headers.get("cache-status") == "ropewalk; fwd=uri-miss"

            await until(is_hit)
            assert problem(await http.get(book, headers=bearer("rwk_x"))) == (401, "bad_credential")
            assert problem(await http.get(book, headers={"host": "evil.example"})) == (403, "foreign_host")
            assert "cache-status" not in (await http.get(book, headers=shop.admin)).headers
            assert "cache-status" not in (await http.get(f"{book}?api%5Fkey=rwk_x")).headers
            settings = tmp_path / part / "access.toml"
            rewrite(settings, settings.read_text().replace('["viewer"]', "[]"))
            await until(is_dropped)

    asyncio.run(run())


def test_an_edge_trusts_a_certificate_for_the_first_host_at_any_address(tmp_path: Path) -> None:
    async def run() -> None:
        access_folder(tmp_path, hosts='["bank.example"]')
        certify(tmp_path, "named", ["bank.example"]).replace(tmp_path / "node" / "tls.pem")
        service = with_edges(books(), CACHED)
        async with (
            secured(service, tmp_path) as shop,
            open_proxy(shop.url, access=AccessFolder(tmp_path / "edge")) as proxy,
        ):
            await answers(shop.http, f"{proxy}/books", 200, shop.admin)

    asyncio.run(run())


def test_an_edge_refuses_to_start_where_it_could_not_enforce_access(tmp_path: Path) -> None:
    async def run() -> None:
        encrypted = AccessFolder(access_folder(tmp_path / "a") / "edge")
        plain = AccessFolder(access_folder(tmp_path / "b", tls="false") / "edge")
        async with open_shop() as shop, secured(books(), access_folder(tmp_path / "c", tls="false")) as other:
            for url, access, message in (
                (shop.url, encrypted, "unencrypted"),
                (shop.url, plain, "not a Ropewalk node with access control"),
                (other.url, plain, "group.key"),
            ):
                with pytest.raises(Rejected, match=message):
                    async with open_proxy(url, access=access):
                        pass

    asyncio.run(run())


def test_a_proxy_without_access_passes_on_each_refusal(tmp_path: Path) -> None:
    async def run() -> None:
        async with secured(books(), access_folder(tmp_path, tls="false")) as shop, open_proxy(shop.url) as proxy:
            assert (await shop.http.get(f"{proxy}/books", headers=shop.admin)).status_code == 200
            assert (await shop.http.get(f"{proxy}/books")).status_code == 401

    asyncio.run(run())


def test_gossip_needs_the_group_key_and_follows_its_rotation(tmp_path: Path) -> None:
    async def run() -> None:
        service = with_edges(books(), CACHED)
        async with secured(service, tmp_path) as shop, SERVERS.of(service)["gossip"](shop.node):
            old, new = (tmp_path / "node" / "group.key").read_text(), f"{secrets.token_hex(32)}\n"
            seed = [urlsplit(shop.url).netloc]
            rewrite(tmp_path / "edge" / "group.key", new + old)
            key, *other_keys = (each.hex() for each in AccessFolder(tmp_path / "edge").derived_keys("gossip"))
            member = partial(gossiping, port=0, join=seed, services=["edge"], period_s=PERIOD_S)

            async def listed() -> list[str]:
                return [each["url"] for each in (await shop.http.get("/edges", headers=shop.admin)).json()["edges"]]

            async def has_joined() -> bool:
                return bool(await listed())

            async with (
                member("stranger", url="https://stranger") as stranger,
                member("rotated", url="https://rotated", key=key, other_keys=other_keys),
            ):
                rewrite(tmp_path / "node" / "group.key", old + new)
                await until(has_joined)
                assert await listed() == ["https://rotated"]
                assert stranger.alive() == []

    asyncio.run(run())


def test_the_commands_for_edges_take_access(tmp_path: Path) -> None:
    folder = access_folder(tmp_path / "acc")
    with (
        running(Path.cwd(), "serve", "tests.replication.caches.served:service", "--access", folder / "node") as node,
        httpx.Client(verify=trusting(folder)) as http,
    ):
        for command in (("edge",), ("proxy",), ("up", "commerce", "--join")):
            with running(tmp_path, *command, node["url"], "--access", "acc/edge") as edge:
                assert edge["url"].startswith("https://")
                assert http.get(f"{edge['url']}/health", headers={"host": "evil.example"}).status_code == 403
