"""Routers and `app.connect` prefer the leader of a single partition, unless it is crowded."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

from ropewalk import App, open_node
from ropewalk.app.node.router.node_server import serving_with_links
from ropewalk.app.node.router.server import open_router
from ropewalk.http.clients.transport import HttpRequest, service_at
from ropewalk.http.protocol.connections import ConnectionBounds
from ropewalk.runtime.partition.relief import CROWD, LeaderRelief
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.app.node.router.routed import HERE
from tests.linearizable.callers import patiently, send
from tests.support.waiting import Wait


def app_on(node):
    app = App("places")

    @app.query
    def where() -> int:
        return node

    return app, where


@asynccontextmanager
async def four_nodes():
    """Yield the nodes' URLs. The first leads."""
    shared, urls = SharedMemory(), []
    async with AsyncExitStack() as stack:
        for number in range(4):
            engine = shared.engine()
            engine.member = f"node-{number}"
            node = await stack.enter_async_context(open_node(app_on(number)[0].service(), engine))
            serving = serving_with_links({"places": node}, **HERE, bounds=ConnectionBounds())
            urls.append(await stack.enter_async_context(serving))
        yield urls


async def follow_the_crowding(ask, monkeypatch, *, crowded):
    """Wait until the leader answers all callers, then the `crowded` nodes, and then the leader again."""
    for is_crowded, nodes in (False, {0}), (True, crowded), (False, {0}):
        monkeypatch.setattr(LeaderRelief, "is_crowded", is_crowded)
        wait = Wait(f"answers from {nodes}")
        while {each for _ in range(6) for each in await asyncio.gather(*(ask() for _ in range(CROWD)))} != nodes:
            await wait.pause(0.05)


def test_a_router_leaves_a_crowded_leader_to_its_followers(monkeypatch):
    async def main():
        async with four_nodes() as urls, open_router(urls, **HERE) as url, service_at(url) as router:

            async def ask():
                return (await patiently(send, router, HttpRequest("GET", "/queries/where")))["answer"]

            await follow_the_crowding(ask, monkeypatch, crowded={1, 2, 3})

    asyncio.run(main())


def test_a_connected_client_spreads_its_calls_while_the_leader_is_crowded(monkeypatch):
    async def main():
        app, where = app_on(-1)
        async with four_nodes() as urls, app.connect(*urls):
            await follow_the_crowding(where.call, monkeypatch, crowded={0, 1, 2, 3})

    asyncio.run(main())
