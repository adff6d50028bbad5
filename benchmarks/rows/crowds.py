"""One server with more callers than it admits, against the usual number: a command's cost, and the recovery.

Each caller has a connection, and repeats a refused call after 20 ms, whatever `Retry-After` says. The cost is the
server's processor time for each successful command, so it includes the refusals.
"""

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from http import HTTPStatus
from random import randrange
from statistics import median
from typing import Final, NamedTuple
from urllib.parse import urlsplit
from urllib.request import Request, urlopen
from uuid import uuid4

import uvloop

from benchmarks.loads.http_callers import Connection
from benchmarks.measures import PROCESSOR, Measure, Result, Setting
from benchmarks.rows.apps import UVICORN
from benchmarks.servers.processes import processor_s
from benchmarks.servers.serving import Served, served
from ropewalk.host.open_files import raise_open_files

_USUAL: Final = 256
_LIMITS: Final = {1_024: (1.5, 1.1), 4_096: (2, 1.2)}
"""The required ratio of the costs and its aim, by the number of callers."""

_RETRY_S: Final = 0.02
_WARM_UP_S: Final = 1.0
"""Long enough for the admission limit to fall."""

_SAMPLE_S: Final = 0.25
_RECOVERED: Final = 0.9
"""The rate is back once a sample has this share of the usual rate."""

_RECOVERY_MAX_S: Final = 10.0
_ROWS: Final = 10_000
_APP: Final = "benchmarks.app_calls.credits"

type _Call = Callable[[Connection, int], Awaitable[tuple[int, bytes]]]
"""A function that sends the call with a number, and returns the status and the body of its response."""


class _Cost(NamedTuple):
    processor_us: float
    refusals: float
    """For each successful command."""
    per_second: float


def _post(path: str, body: Callable[[int], str]) -> _Call:
    prefix = uuid4().hex
    return lambda connection, number: connection.post(path, body(number).encode(), key=f"{prefix}-{number}")


_MOVE: Final = _post(
    "/commands/move", lambda _: f'{{"source":"c{randrange(_ROWS)}","target":"c{randrange(_ROWS)}","amount":"1"}}'
)
_TRANSFER: Final = '[{"id":"%d","debit_account_id":"1","credit_account_id":"2","amount":"1","ledger":1,"code":1}]'
_FIX: Final = "/?id=van-%d&lat=52.5&lon=13.4&timestamp=%d"

_SYSTEMS: Final[Mapping[str, _Call]] = {
    "payments": _post("/ledger/transfers", lambda number: _TRANSFER % number),
    "commerce": _post("/checkout-sessions", lambda _: '{"line_items":[{"item":{"id":"mug"},"quantity":1}]}'),
    "logistics": lambda connection, number: connection.get(_FIX % (number % _ROWS, 1_600_000_000_000 + number)),
    "clinical": _post("/fhir/Patient", lambda _: '{"resourceType":"Patient","birthDate":"1961-04-12"}'),
}
"""Each system's busiest command. The viewers of media send none, and have their own queue."""

_SET_UP: Final = {
    "payments": ("/ledger/accounts", b'[{"id":"1","ledger":1,"code":1},{"id":"2","ledger":1,"code":1}]'),
    "commerce": ("/catalogue", b"Handle,Title,SKU,Price,Inventory quantity\nmug,Mug,mug,9.90,40\n"),
}


def run(setting: Setting) -> Result:
    """Measure an app on `ropewalk serve`, and inside FastAPI."""
    raise_open_files()
    serve = ["ropewalk", "serve", f"{_APP}:app", "--workers", 1, "--engine", f"sqlite:{setting.folder / 'serve'}"]
    inside = [*UVICORN, "--timeout-keep-alive", 60, "--factory", f"{_APP}:api"]
    measures = []
    for name, command in {"ropewalk serve": serve, "inside FastAPI": inside}.items():
        with served(command, env={"BENCH_ENGINE": f"sqlite:{setting.folder / 'inside'}"}) as server:
            for first in range(0, _ROWS, 500):
                server.post("/commands/register", {"first": first, "count": 500})
            measures += uvloop.run(_measure(setting, name, server, _MOVE))
    return Result(measures)


def run_systems(setting: Setting) -> Result:
    """Measure the systems' busiest commands."""
    raise_open_files()
    measures = []
    for system, call in _SYSTEMS.items():
        with served(["ropewalk", "up", system, "--engine", f"sqlite:{setting.folder / system}"]) as server:
            if system in _SET_UP:
                path, body = _SET_UP[system]
                media_type = "application/json" if body.startswith(b"[") else "text/csv"
                urlopen(Request(server.url + path, body, {"Content-Type": media_type})).close()
            measures += uvloop.run(_measure(setting, system, server, call))
    return Result(measures)


async def _measure(setting: Setting, name: str, server: Served, call: _Call) -> list[Measure]:
    costs: dict[int, list[_Cost]] = {size: [] for size in (_USUAL, *_LIMITS)}
    recoveries_s = []
    async with asyncio.TaskGroup() as tasks:
        crowd = _Crowd(server, call, tasks)
        for number in range(setting.scale.rounds):
            for size, rounds in costs.items():
                setting.tell(f"{name}, round {number}: {size:,} callers")
                await crowd.resize(size)
                await asyncio.sleep(min(_WARM_UP_S, setting.scale.seconds))
                rounds.append(await crowd.cost(setting.scale.seconds))
            await crowd.resize(_USUAL)
            recoveries_s.append(await crowd.seconds_until(_RECOVERED * costs[_USUAL][-1].per_second))
        await crowd.resize(0)
    measures = []
    for size, (must, aim) in _LIMITS.items():
        pairs = zip(costs[_USUAL], costs[size], strict=True)
        ratio = median(crowded.processor_us / usual.processor_us for usual, crowded in pairs)
        processor_us, refusals, _ = map(median, zip(*costs[size], strict=True))
        title = f"{name}: a command's cost with {size:,} eager callers, against {_USUAL}"
        details = {PROCESSOR: processor_us, "refusals a command": refusals}
        measures.append(Measure(title, "times", ratio, False, must=must, aim=aim, details=details))
    title = f"{name}: the time until the rate is back, once the excess has left"
    return [*measures, Measure(title, "s", median(recoveries_s), False, must=2)]


class _Crowd:
    """Callers with a task each. One that leaves closes its connection without waiting for its answer."""

    def __init__(self, server: Served, call: _Call, tasks: asyncio.TaskGroup) -> None:
        self._server, self._call, self._tasks = server, call, tasks
        self._callers: list[asyncio.Task[None]] = []
        self._numbers = itertools.count(1)
        self._answered = self._refused = 0
        self._may_call = asyncio.Event()

    async def resize(self, size: int) -> None:
        while len(self._callers) > size:
            self._callers.pop().cancel()
        # A busy uvicorn accepts connections so slowly that its listen queue would overflow.
        self._may_call.clear()
        while missing := min(size - len(self._callers), _USUAL):
            streams = await asyncio.gather(*[self._connect() for _ in range(missing)])
            self._callers += [self._tasks.create_task(self._run(*each)) for each in streams]
        self._may_call.set()

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        address = urlsplit(self._server.url)
        streams = await asyncio.open_connection(address.hostname, address.port)
        await Connection(*streams).get("/health")
        return streams

    async def cost(self, seconds: float) -> _Cost:
        """Measure for so long, and on until each caller has had two answers on average."""
        pid, began_s = self._server.process.pid, time.monotonic()
        used_s, answered, refused = processor_s(pid), self._answered, self._refused
        await asyncio.sleep(seconds)
        while (commands := self._answered - answered) < 2 * len(self._callers):
            await asyncio.sleep(_SAMPLE_S)
        processor_us = (processor_s(pid) - used_s) * 1e6 / commands
        return _Cost(processor_us, (self._refused - refused) / commands, commands / (time.monotonic() - began_s))

    async def seconds_until(self, per_second: float) -> float:
        """Return the time until the end of the first sample with this rate."""
        began_s = time.monotonic()
        while (sampled_s := time.monotonic()) < began_s + _RECOVERY_MAX_S:
            answered = self._answered
            await asyncio.sleep(_SAMPLE_S)
            if self._answered - answered >= per_second * (time.monotonic() - sampled_s):
                break
        return time.monotonic() - began_s

    async def _run(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = Connection(reader, writer)
        with closing(writer):
            for number in self._numbers:
                await self._may_call.wait()
                while (response := await self._call(connection, number))[0] == HTTPStatus.SERVICE_UNAVAILABLE:
                    self._refused += 1
                    await asyncio.sleep(_RETRY_S)
                if response[0] not in (HTTPStatus.OK, HTTPStatus.CREATED):
                    raise AssertionError(f"A command has failed: {response}")
                self._answered += 1
