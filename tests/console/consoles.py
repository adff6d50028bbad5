"""Consoles for tests: one node or several in this process, and a client for each user."""

import re
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from html import unescape
from typing import Any, NamedTuple

from ropewalk import Service
from ropewalk.console.application import Console, console_on
from ropewalk.http.server import serving
from ropewalk.runtime.node.node import Node, open_nodes
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.ports.engine import Engine
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait

JSON = {"accept": "application/json"}
AS_ROOT = {"ropewalk-who": "root"}


class Opened(NamedTuple):
    """A node with its console. `http` is a browser in which nobody is signed in."""

    url: str
    nodes: Mapping[str, Node]
    console: Console
    http: httpx.AsyncClient

    async def data(self, path: str, **query: str) -> Any:
        """Return what a page says as JSON."""
        answer = await self.http.get(f"/console{path}", params=query, headers=JSON)
        assert answer.status_code == 200, answer.text
        return answer.json()

    async def until(self, path: str, holds: Callable[[Any], bool], **query: str) -> Any:
        """Return what a page says once that holds: a page may be half a second old."""
        polling = Wait()
        while not holds(data := await self.data(path, **query)):
            await polling.pause(0)
        return data

    async def invited(self, name: str, role: str) -> str:
        """Return the link that signs somebody in."""
        answer = await self.http.post("/console/users", json={"name": name, "role": role}, headers=AS_ROOT)
        assert answer.status_code == 200, answer.text
        return str(answer.json()["link"])

    @asynccontextmanager
    async def signed_in(self, name: str, role: str = "operator") -> AsyncIterator[httpx.AsyncClient]:
        """Yield a browser in which somebody is signed in."""
        link = await self.invited(name, role)
        async with httpx.AsyncClient(base_url=self.url, timeout=60.0) as http:
            assert (await http.post(httpx.URL(link).path)).status_code == 303
            yield http


@asynccontextmanager
async def consoled(*services: Service, engine: Engine | None = None, **options: Any) -> AsyncIterator[Opened]:
    """Run services on a node with a console."""
    engine = engine or MemoryEngine()
    async with AsyncExitStack() as stack:
        nodes = await stack.enter_async_context(open_nodes(services, engine, check=False))
        console = await stack.enter_async_context(console_on(nodes, engine))
        url = await stack.enter_async_context(serving(nodes, port=0, more=console.operations(), **options))
        http = await stack.enter_async_context(httpx.AsyncClient(base_url=url, timeout=60.0))
        yield Opened(url, nodes, console, http)


def form_of(page: str) -> dict[str, str]:
    """Return the fields of the form of an action, as a browser sends them back."""
    return {
        unescape(name): unescape(value)
        for name, value in re.findall(r'type="hidden" name="([^"]*)" value="([^"]*)"', page)
    }


async def stick(http: httpx.AsyncClient, id_: str = "t1") -> None:
    """Have a trip stuck: its flight can't be cancelled, since nobody is in."""

    async def say(path: str, **body: object) -> None:
        (await http.post(path, json=body)).raise_for_status()

    async def wait(state: str) -> None:
        polling = Wait()
        while (await http.get(f"/sagas/{id_}")).json()["summary"]["state"] != state:
            await polling.pause()

    await say("/commands/Stock", house="F1", free=1)
    await say("/sagas", id=id_, saga="trip", input={"id": id_, "flight": "F1", "hotel": ""})
    await wait("completed")
    await say("/commands/Close", house="F1")
    await say(f"/sagas/{id_}/compensate", who="eve", why="the customer called")
    await wait("stuck")
