"""Three processes serve one service from three NATS servers. Each is killed in turn: nothing acknowledged is lost.

When each was killed once, they come back with two streams a log, so the log moves while it is written.
"""

import asyncio
import uuid
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from itertools import cycle
from pathlib import Path

from ropewalk.storage.nats.connection import connect
from ropewalk.storage.nats.local_servers import LocalServers
from ropewalk.storage.nats.log import names_of, second_of
from tests.cli.running import Running, running
from tests.support import patient_httpx as httpx
from tests.support.waiting import pause_up_to, until

NODES = 3
KILLS = 6
SERVICE = "tests.runtime.service.test_handles:COUNTERS"

_BETWEEN_CALLS_S = 0.05
"""Callers leave the processor to the node that is starting."""


class Nodes:
    """Processes by number, each with a folder of its own."""

    def __init__(self, servers: LocalServers, folder: Path, stack: ExitStack) -> None:
        self._hosts = ",".join(servers.addresses)
        self._folder = folder
        self._stack = stack
        self.running: dict[int, Running] = {}

    def start(self, number: int, streams: int = 1) -> None:
        engine = f"nats://{self._hosts}?monitor=off&folder={self._folder / str(number)}&streams={streams}"
        self.running[number] = self._stack.enter_context(running("serve", SERVICE, "--engine", engine))

    def kill(self, number: int) -> None:
        process = self.running.pop(number).process
        process.kill()
        process.wait()

    @property
    def urls(self) -> list[str]:
        return [each.url for each in self.running.values()]


@asynccontextmanager
async def client() -> AsyncIterator[httpx.AsyncClient]:
    async with httpx.AsyncClient(timeout=5.0) as http:
        yield http


async def add(http: httpx.AsyncClient, nodes: Nodes, turns: cycle[int]) -> int:
    """Add one by whichever node answers, with the same key until it is acknowledged."""
    headers = {"Idempotency-Key": f'"{uuid.uuid4()}"'}
    while True:
        urls: Sequence[str] = nodes.urls
        try:
            url = urls[next(turns) % len(urls)]
            answer = await http.post(f"{url}/commands/Add", json={"counter": "visits", "amount": 1}, headers=headers)
        except httpx.TransportError:
            continue
        if answer.status_code == 200:
            return int(answer.json()["reply"])


async def records_in(servers: LocalServers, stream: str) -> int:
    connection = await connect([f"nats://{servers.addresses[0]}"], name="looking", timeout_s=5)
    try:
        return int((await connection.api(f"STREAM.INFO.{stream}"))["state"]["last_seq"])
    finally:
        await connection.close()


def test_every_node_is_killed_and_nothing_acknowledged_is_lost(three_servers: LocalServers, tmp_path: Path) -> None:
    async def scenario(nodes: Nodes) -> None:
        told: list[int] = []
        is_over = False

        async def call(http: httpx.AsyncClient) -> None:
            turns = cycle(range(NODES))
            while not is_over:
                told.append(await add(http, nodes, turns))
                await pause_up_to(_BETWEEN_CALLS_S)

        async def acknowledged(count: int) -> None:
            more = len(told) + count
            await until(lambda: len(told) >= more)

        async with client() as http, asyncio.timeout(300), asyncio.TaskGroup() as tasks:
            for _ in range(8):
                tasks.create_task(call(http))
            for kill in range(KILLS):
                await acknowledged(50)
                nodes.kill(kill % NODES)
                await acknowledged(50)
                await asyncio.to_thread(nodes.start, kill % NODES, 1 + kill // NODES)
            await acknowledged(50)
            is_over = True
        async with client() as http:
            values = [(await http.get(f"{url}/state/visits")).json() for url in nodes.urls]
        assert sorted(told) == list(range(1, len(told) + 1)), "each took effect once, and got its own answer"
        assert [value["value"] for value in values] == [len(told)] * NODES
        assert await records_in(three_servers, second_of(names_of("counters", 0)).stream) > 1, "the log has moved"

    with ExitStack() as stack:
        nodes = Nodes(three_servers, tmp_path, stack)
        for number in range(NODES):
            nodes.start(number)
        asyncio.run(scenario(nodes))
