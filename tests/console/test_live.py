"""An open page hears what changes on it, and nothing that a browser does fills the node."""

import asyncio
import json
from collections.abc import AsyncIterator
from typing import Any

from ropewalk.console.limits import STREAMS_MAX
from ropewalk.testing.workloads.travel_services import travel
from tests.console.consoles import Opened, stick
from tests.console.test_pages import with_console
from tests.runtime.served import counters
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait


async def events(stream: httpx.Response) -> AsyncIterator[tuple[str, Any]]:
    """Yield the events of a stream: their names and their data."""
    name = ""
    async for line in stream.aiter_lines():
        if line.startswith("event: "):
            name = line.removeprefix("event: ")
        elif line.startswith("data: "):
            yield name, json.loads(line.removeprefix("data: "))


def test_a_change_comes_as_the_part_that_it_is_in() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        async with console.http.stream("GET", "/console/live?of=/console") as stream:
            heard = events(stream)
            first = {data["id"] async for name, data in until(heard, "time") if name == "part"}
            assert first == {"now", "refused", "rates", "services", "happened"}
            await stick(console.http)
            async for name, data in heard:
                if name == "part" and "Saga t1 is stuck" in data["html"]:
                    assert data["id"] == "now"
                    break


async def until(heard: AsyncIterator[tuple[str, Any]], last: str) -> AsyncIterator[tuple[str, Any]]:
    async for event in heard:
        yield event
        if event[0] == last:
            return


def test_a_page_that_is_gone_and_a_user_who_is_removed_are_told() -> None:
    @with_console(counters())
    async def _(console: Opened) -> None:
        async with console.http.stream("GET", "/console/live?of=/console/sagas/none") as stream:
            assert [event async for event in events(stream)] == [
                ("end", "No saga 'none' is remembered. It may have ended long ago.")
            ]
        async with (
            console.signed_in("eve", "viewer") as eve,
            eve.stream("GET", "/console/live?of=/console") as stream,
        ):
            heard = events(stream)
            await anext(heard)
            key = {"ropewalk-who": "root"}
            await console.http.post("/console/users/remove", json={"name": "eve"}, headers=key)
            assert [event async for event in heard][-1] == ("end", "You are signed out")


def test_only_so_many_pages_are_live_and_each_that_closes_makes_room() -> None:
    @with_console(counters())
    async def _(console: Opened) -> None:
        limits = httpx.Limits(max_connections=None)
        async with httpx.AsyncClient(base_url=console.url, timeout=60.0, limits=limits) as http:

            async def first() -> tuple[str, Any]:
                async with http.stream("GET", "/console/live?of=/console/actions") as stream:
                    heard = events(stream)
                    event = await anext(heard)
                    opened.release()
                    await close.wait()
                    return event

            opened, close = asyncio.Semaphore(0), asyncio.Event()
            async with asyncio.TaskGroup() as tasks:
                streams = [tasks.create_task(first()) for _ in range(STREAMS_MAX + 1)]
                for _ in streams:
                    await opened.acquire()
                close.set()
            assert sorted(each.result()[0] for each in streams) == ["end", *["part"] * STREAMS_MAX]
            wait = Wait()
            while (await anext_of(http))[0] == "end":
                await wait.pause()


async def anext_of(http: httpx.AsyncClient) -> tuple[str, Any]:
    async with http.stream("GET", "/console/live?of=/console/actions") as stream:
        return await anext(events(stream))
