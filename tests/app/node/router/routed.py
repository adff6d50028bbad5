"""An app with streams and uploads, and a router before its node."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from hashlib import sha256
from types import SimpleNamespace

from starlette.responses import JSONResponse, StreamingResponse

from ropewalk import App, Refuse, open_engine
from ropewalk.access import AccessFolder, open_guarded_nodes
from ropewalk.app.node.router.node_server import serving_with_links
from ropewalk.app.node.router.server import open_router
from ropewalk.http.protocol.connections import ConnectionBounds
from ropewalk.runtime.service.operations import Operation
from tests.http.test_connections import connected

HERE = {"host": "127.0.0.1", "port": 0}


@dataclass
class Counter:
    id: str
    value: int = 0


app = App("counters")
counters = app.table(Counter)


@app.command
def add(id: str, amount: int = 1) -> int:
    if amount < 0:
        raise Refuse("negative")
    counters.put(Counter(id, (counters[id].value if id in counters else 0) + amount))
    return counters[id].value


@app.query
def value(id: str, times: int = 1) -> list[int]:
    return [counters[id].value if id in counters else 0] * times


def request(line, body="", headers=""):
    return f"{line} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {len(body)}\r\n\r\n{body}".encode()


def client_of(url):
    return connected(int(url.rpartition(":")[2]))


@asynccontextmanager
async def routed(access=None):
    """Yield both URLs. `POST /held` waits for the `gate`, and `GET /endless` counts its `pieces`."""
    site = SimpleNamespace(gate=asyncio.Event(), held=0, pieces=0, has_ended=False)

    async def echo(_, http):
        return JSONResponse([http.client.host, sha256(await http.body()).hexdigest()])

    async def held(*_):
        site.held += 1
        await site.gate.wait()
        return JSONResponse("held")

    async def endless(*_):
        async def pieces():
            while True:
                site.pieces += 1
                yield bytes(65_536)
                await asyncio.sleep(0)

        async def end():
            site.has_ended = True

        return StreamingResponse(pieces(), background=end)

    more = [
        Operation(method=method, path=f"/{each.__name__}", summary="", handler=each)
        for method, each in [("POST", echo), ("POST", held), ("GET", endless)]
    ]
    async with (
        open_guarded_nodes([app.service()], open_engine("memory:"), access=access, check=False) as site.nodes,
        AsyncExitStack() as site.node,
        AsyncExitStack() as site.router,
    ):
        node = serving_with_links(site.nodes, **HERE, bounds=ConnectionBounds(), more=more)
        site.node_url = await site.node.enter_async_context(node)
        router = open_router([site.node_url], **HERE, access=access and AccessFolder(access))
        site.url = await site.router.enter_async_context(router)
        try:
            yield site
        finally:
            site.gate.set()
