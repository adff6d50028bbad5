"""Queries by GET, plain and as server-sent events: served, through `app.router`, and for a connected app."""

import asyncio
import json
import socket
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from datetime import date
from decimal import Decimal
from typing import Literal

import pytest
import uvicorn
from fastapi import FastAPI

from ropewalk import Refuse, open_node
from ropewalk.app.node.live import feed
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.host.ports import claim_ports
from ropewalk.http import serving
from ropewalk.http.application import Edge
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.access.secured import access_folder, bearer, problem, secured
from tests.access.test_apps import credits
from tests.app.bank import bank
from tests.app.embedding.test_workers import start
from tests.app.node.live.test_live import store
from tests.support import patient_httpx as httpx

LIVE = {"accept": "text/event-stream"}


def run(main):
    asyncio.run(asyncio.wait_for(main, 120))


async def events(http, path, headers=()):
    async with http.stream("GET", path, headers={**LIVE, **dict(headers)}) as response:
        assert response.headers["content-type"].startswith("text/event-stream"), await response.aread()
        async for line in response.aiter_lines():
            if line.startswith("data: "):
                yield json.loads(line[6:])


def api_of(app):
    api = FastAPI()
    api.include_router(app.router(*app.code.queries.values()))
    return api


@asynccontextmanager
async def in_uvicorn(api):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = uvicorn.Server(uvicorn.Config(api, log_config=None, ws="none"))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(server.serve([listener]))
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
            server.should_exit = True


@pytest.mark.parametrize("is_router", [False, True])
def test_a_get_reads_arguments_by_their_types(is_router):
    app = store().app

    @app.query
    def echo(
        text: str | None = "",
        level: int | None = 0,
        tags: tuple[str, ...] = (),
        pair: tuple[str, int] | None = None,
        size: Literal[1, "2"] = 1,
        day: date | None = None,
        amount: Decimal = Decimal(0),
        flags: dict[str, bool] | None = None,
    ) -> dict[str, str]:
        return {name: repr(value) for name, value in locals().items()}

    async def main():
        async with app.open("memory:") as node:
            transport = httpx.ASGITransport(api_of(app) if is_router else Edge(node))
            async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as http:
                for query, value in {
                    "text=007": "007",
                    "text=null": "null",
                    "text=%22%C3%A9+%26": '"é &',
                    "level=-3": -3,
                    "level=null": None,
                    "tags=[1]": ("[1]",),
                    "tags=1&tags=": ("1", ""),
                    "pair=1&pair=1": ("1", 1),
                    "size=1": 1,
                    "size=2": "2",
                    "day=2027-01-05": date(2027, 1, 5),
                    "amount=0.10000000000000000000010": Decimal("0.10000000000000000000010"),
                    'flags={"a":true}': {"a": True},
                }.items():
                    response = await http.get(f"/queries/echo?{query}")
                    assert response.json()["answer"][query.partition("=")[0]] == repr(value)
                assert response.headers["cache-control"] == "no-store"
                assert (await http.get('/queries/echo?$json={"text":null}')).json()["answer"]["text"] == "None"
                for query in (
                    "level=x",
                    'level=1,"text":"a"',
                    "text=a&text=b",
                    "text=%ff",
                    "$json=[",
                    "$json={}&text=",
                ):
                    response = await http.get(f"/queries/echo?{query}", headers=LIVE)
                    assert problem(response) == (422, "invalid_argument"), query
                assert (await http.get("/queries/echo?amout=1")).status_code == 400
                assert (await http.get("/queries/echo?session=1")).status_code == (200 if is_router else 422)
                assert (await http.get("/queries/view?kind=count&level=stale")).json()["answer"] == [0]
                assert problem(await http.get("/queries/view?kind=inverse", headers=LIVE)) == (404, "not_found")
                described = (await http.get("/openapi.json")).json()["paths"]["/queries/view"]["get"]
                assert [each["schema"]["type"] for each in described["parameters"][:2]] == ["string", "integer"]
                if is_router:
                    assert (await http.request("GET", "/queries/echo?text=b", json={"text": "a"})).status_code == 400

    run(main())


@pytest.mark.parametrize("is_router", [False, True])
def test_a_stream_has_each_result_and_a_refusal_and_is_dropped_with_its_client(is_router):
    async def main():
        s, client = store(), store()
        async with (
            s.app.open("memory:") as node,
            in_uvicorn(api_of(s.app)) if is_router else serving({"store": node}, port=0) as url,
            httpx.AsyncClient(base_url=url) as http,
            client.app.connect(url),
        ):
            await s.put.call(0)
            stream, watcher = events(http, "/queries/view?kind=inverse"), client.view.watch("inverse")
            for price in 1, 2:
                await s.put.call(0, 0, price)
                assert (await anext(stream))["answer"] == await anext(watcher) == [100 // price]
            await s.remove.call(0)
            assert [each["status"] async for each in stream] == [404]
            for refused in watcher, client.view.watch("inverse"):
                with pytest.raises(Refuse, match="not_found"):
                    await anext(refused)
            with pytest.raises(Refuse, match="too_large"):
                await anext(client.view.watch("x" * 20_000))
            async for _ in client.view.watch("count"):
                tasks = [each.task for each in feed._FEEDS.values()]
                break
            await asyncio.wait(tasks)

    run(main())


def test_a_connected_watcher_moves_to_another_node_and_ends_with_its_connection():
    async def main():
        shared, b, name = SharedMemory(), bank(), 'a\u2028\n\ndata: "&'
        async with AsyncExitStack() as stack:
            nodes = [
                await stack.enter_async_context(open_node(bank().app.service(), shared.engine(), check=False))
                for _ in "ab"
            ]
            ports = claim_ports(2)
            async with b.app.connect(*(f"http://127.0.0.1:{port}" for port in ports)):
                with pytest.raises(NotAccepted, match="can't be watched"):
                    await anext(b.account.using(deadline_s=0.2).watch(name))
                account = b.account.using(deadline_s=60).watch(name)
                async with serving({"bank": nodes[0]}, port=ports[0]):
                    assert await b.register.call(name) == await anext(account)
                async with serving({"bank": nodes[1]}, port=ports[1]):
                    assert await b.rename.using(deadline_s=60).call(name) == (await anext(account)).email
            assert await anext(account, None) is None

    run(main())


def test_a_client_that_has_stopped_reading_does_not_delay_a_shutdown(caplog):
    app = store().app

    @app.query
    def large() -> str:
        return "x" * 15_000_000

    async def main():
        async with app.open("memory:") as node, asyncio.timeout(None) as shutdown:
            async with serving({"store": node}, port=0) as url:
                reader, writer = await asyncio.open_connection("127.0.0.1", int(url.rpartition(":")[2]))
                writer.write(b"GET /queries/large HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n")
                await reader.readuntil(b"xxx")
                shutdown.reschedule(asyncio.get_running_loop().time() + 20)
            writer.close()

    run(main())
    assert not [each for each in caplog.records if each.levelname == "ERROR"]


def test_an_open_stream_does_not_keep_uvicorn_from_ending(tmp_path):
    async def main(process, url):
        async with httpx.AsyncClient(base_url=url) as http:
            await http.post("/commands/register", json={"id": "ada"})
            stream = events(http, "/queries/account?id=ada")
            await anext(stream)
            process.terminate()
            await asyncio.to_thread(process.wait, 40)
            assert await anext(stream, None) is None

    with ExitStack() as stack:
        run(main(*start(stack, tmp_path)))


@pytest.mark.parametrize("is_router", [False, True])
def test_access_rules_hold_and_a_revocation_ends_the_stream(tmp_path, is_router):
    def guarded():
        c = credits()

        @c.app.query(owner={"customer": "id"})
        def own(id: str) -> str:
            return c.app.caller().name

        @c.app.query(needs="public")
        def greeting() -> str:
            return c.app.caller().name

        return c.app, own

    async def main():
        (app, _), (client, own), folder = guarded(), guarded(), access_folder(tmp_path / "access")
        admin, ops = bearer((folder / "admin.key").read_text().strip()), "/ops" if is_router else ""
        async with AsyncExitStack() as stack:
            if is_router:
                for each in guarded()[0], app:
                    await stack.enter_async_context(each.open(f"sqlite:{tmp_path}/data", access=folder / "node"))
                (api := api_of(app)).mount(ops, app.asgi())
                url = await stack.enter_async_context(in_uvicorn(api))
                http = await stack.enter_async_context(httpx.AsyncClient(base_url=url))
            else:
                site = await stack.enter_async_context(secured(app.service(), folder))
                url, http = site.url, site.http
            rights = {"name": "ada", "roles": ["client"], "only": {"customer": "ada"}}
            key = (await http.post(f"{ops}/access/keys", json=rights, headers=admin)).json()["key"]
            for accept in {}, LIVE:
                assert (await http.get("/queries/own?id=ada", headers=accept)).status_code == 401
                for path in "own?id=ben", 'own?$json={"id":"ben"}', "authors":
                    assert (await http.get(f"/queries/{path}", headers=accept | bearer(key))).status_code == 403
            streams = [events(http, f"/queries/{path}", bearer(key)) for path in ("own?id=ada", "greeting")]
            streams += [] if is_router else [events(http, f"/queries/own?id=ada&api_key={key}")]
            await stack.enter_async_context(client.connect(url, api_key=key, ca=folder / "ca.pem"))
            watcher = own.watch("ada")
            assert {await anext(watcher), *[(await anext(each))["answer"] for each in streams]} == {"key:ada"}
            await http.post(f"{ops}/access/callers/key:ada/revoke", headers=admin)
            async with asyncio.timeout(40):
                assert [event for each in streams async for event in each] == []
            with pytest.raises(Rejected, match=r"revoked|unknown"):
                await anext(watcher)

    run(main())
