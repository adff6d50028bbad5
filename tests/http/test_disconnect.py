"""Callers who close their connections and wait for no answer."""

import asyncio
from contextlib import AsyncExitStack

import msgspec

from ropewalk import open_engine, open_node
from ropewalk.core.chain import Position
from ropewalk.http.server import serving
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.calls import Bounds
from tests.http.test_connections import ADD, Answer, connected
from tests.runtime.served import counters
from tests.support.waiting import Wait, until

REQUEST = b"POST /commands/Add HTTP/1.1\r\nHost: here\r\nContent-Length: %d\r\n\r\n%b" % (len(ADD), ADD)

PLACES = 40
"""Requests that the partition accepts. Interactive ones may take nine tenths."""

CALLERS = 36


class Stopped:
    """A service whose records wait for a gate."""

    def __init__(self, node: Node, url: str) -> None:
        self.gate = asyncio.Event()
        self._port = int(url.rpartition(":")[2])
        self._calls = node.replicas[0]._leader._calls
        log = node.replicas[0].replica.storage.log
        append = log.append

        async def append_later(payload: bytes) -> Position:
            await self.gate.wait()
            return await append(payload)

        log.append = append_later  # type: ignore[method-assign]

    @property
    def _present(self) -> int:
        """The accepted requests whose callers wait."""
        return self._calls.waiting + len(self._calls._in_flight) - len(self._calls._gone)

    async def send_and_leave(self, *, callers: int) -> None:
        """Have callers send a request, and close their connections when it was accepted."""
        async with AsyncExitStack() as clients:
            for number in range(callers):
                client = await clients.enter_async_context(connected(self._port))
                client.writer.write(REQUEST)
                wait = Wait()
                while self._calls.requests <= number:
                    await wait.pause(0)
        await until(lambda: len(self._calls._gone) >= callers, every_s=0)

    async def answers(self, *, callers: int) -> list[Answer]:
        """Return the answers to new callers, for whom the gate opens."""
        async with AsyncExitStack() as clients, asyncio.TaskGroup() as tasks:
            present = [await clients.enter_async_context(connected(self._port)) for _ in range(callers)]
            for client in present:
                client.writer.write(REQUEST)
            answers = [tasks.create_task(client.answer()) for client in present]
            await until(lambda: self._present >= callers or any(each.done() for each in answers), every_s=0)
            self.gate.set()
        return [each.result() for each in answers]


async def totals(*, callers: int, left: int) -> list[int]:
    """Return what the counter is for each new caller, after others have `left`."""
    bounds = Bounds(queue_requests_max=PLACES)
    async with (
        asyncio.timeout(60),
        open_node(counters(), open_engine("memory:"), bounds=bounds, check=False) as node,
        serving(node, port=0) as url,
    ):
        service = Stopped(node, url)
        await service.send_and_leave(callers=left)
        answers = await service.answers(callers=callers)
        assert [each.status for each in answers] == [200] * callers
        return sorted(msgspec.json.decode(each.body)["reply"] for each in answers)


def test_callers_who_have_left_take_no_place_of_those_who_come() -> None:
    # The first request was being written, so it took effect.
    assert asyncio.run(totals(callers=CALLERS, left=CALLERS)) == list(range(2, CALLERS + 2))


def test_where_there_is_room_a_request_takes_effect_though_its_caller_has_left() -> None:
    assert asyncio.run(totals(callers=1, left=5)) == [6]


def test_a_long_poll_ends_when_its_caller_leaves() -> None:
    async def poll() -> Answer:
        async with (
            asyncio.timeout(120),
            open_node(counters(), open_engine("memory:"), check=False) as node,
            serving(node, port=0) as url,
            connected(int(url.rpartition(":")[2])) as client,
        ):
            client.writer.write(b"GET /events/0?after=0&wait_s=300 HTTP/1.1\r\nHost: here\r\n\r\n")
            client.writer.write_eof()
            return await client.answer()

    assert "closed its side" in asyncio.run(poll()).detail
