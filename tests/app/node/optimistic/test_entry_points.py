"""A follower runs the commands of a program that has opened the app, and those of its FastAPI routes."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass
from itertools import count, islice

import pytest
from fastapi import FastAPI

from ropewalk import App
from ropewalk.observability.metrics import APP_ATTEMPTS
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait

CALLS = 24


@dataclass
class Visit:
    id: int


def new_app():
    app = App("visits")
    visits = app.table(Visit)

    @app.command
    def visit(id: int) -> int:
        visits.add(Visit(id))
        return id

    return app, visit


@pytest.mark.parametrize("path", ["call", "call_sync", "/own", "/commands/visit"])
def test_a_busy_follower_runs_most_commands(path):
    apps, ids = [new_app() for _ in range(2)], count()
    app, visit = apps[1]
    api = FastAPI()
    api.include_router(app.router(visit))

    @api.post("/own")
    async def own(body: Visit):
        return {"reply": await visit.call(body.id)}

    async def call(client, id):
        if path == "call":
            return await visit.call(id)
        if path == "call_sync":
            return await asyncio.to_thread(visit.call_sync, id)
        return (await client.post(path, json={"id": id})).raise_for_status().json()["reply"]

    async def attempts_in_a_burst(client):
        APP_ATTEMPTS[app.name].clear()
        burst = [*islice(ids, CALLS)]
        assert await asyncio.gather(*(call(client, each) for each in burst)) == burst
        return APP_ATTEMPTS[app.name].get(("visit", "valid"), 0)

    async def main():
        shared = SharedMemory()
        async with AsyncExitStack() as stack:
            for node, (each, _) in enumerate(apps):
                engine = shared.engine()
                engine.member = f"node-{node}"
                await stack.enter_async_context(each.open(engine))
            client = httpx.AsyncClient(transport=httpx.ASGITransport(api), base_url="http://localhost")
            await stack.enter_async_context(client)
            wait = Wait("a burst of which the follower runs most")
            while await attempts_in_a_burst(client) <= CALLS / 2:
                await wait.pause()

    asyncio.run(main())
