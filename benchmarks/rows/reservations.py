"""Reservations of one SKU: from 256 callers in the process, and over HTTP; and refusals when it is sold out.

Each reservation is in the log on the disk before it is answered, and ends by itself after ten minutes.
"""

import asyncio
import os
import subprocess
from collections.abc import Iterator
from http import HTTPStatus
from itertools import count
from pathlib import Path
from statistics import median
from typing import Final

import msgspec

from benchmarks.driving import Call, drive
from benchmarks.measures import Measure, Result, Round, Setting, costs
from benchmarks.rows.http import Done, service
from benchmarks.rows.reservations_elsewhere import COUNT, REDIS, UNITS
from benchmarks.servers.debian import program
from ropewalk import open_engine, open_node
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.systems.commerce.service import commerce
from ropewalk.systems.commerce.stock.messages import Line, Reserve, State, Supply
from ropewalk.systems.commerce.stock.service import stock_of

_ROOT: Final = Path(__file__).parents[2]
_SCRIPT: Final = _ROOT / "benchmarks" / "commerce/reservations.lua"
_CALLERS: Final = 256
_CALLS: Final = 60_000
_CONNECTIONS: Final = 64
_SKU: Final = "ROSES"
_SOLD_OUT: Final = "TULIPS"
_UNITS: Final = 1_000_000_000


def run_callers(setting: Setting) -> Result:
    """Measure reservations a second in the process, and how long one takes."""
    rounds = asyncio.run(_rounds(setting))
    rate, took = median(each.per_second for each in rounds), costs(rounds)
    name = f"reservations of one SKU, {_CALLERS} callers"
    against = {COUNT: rate, UNITS: rate, REDIS: rate}
    return Result([Measure(name, "reservations/s", rate, must=15_000, aim=40_000, against=against, details=took)])


async def _rounds(setting: Setting) -> list[Round]:
    async with open_node(stock_of(), open_engine(f"sqlite:{setting.folder}")) as node:
        await node.call(Supply(_SKU, _UNITS))
        numbers = count()
        rounds = []
        for number in range(setting.scale.rounds + 1):
            calls = _calls(node, numbers, setting.scale.count(_CALLS))
            rounds.append(await drive(calls, callers=_CALLERS, work_per_call=1))
            setting.tell(f"round {number}: {rounds[-1].per_second:,.0f}/s")
        return rounds[1:]


def _calls(node: ServiceHandle, numbers: Iterator[int], calls: int) -> Iterator[Call]:
    for _ in range(calls):
        command = Reserve(f"{next(numbers):032x}", (Line(_SKU, 1),))

        async def call(command: Reserve = command) -> None:
            reply = await node.call(command)
            assert reply.value.state is State.RESERVED, reply

        yield call


def run_http(setting: Setting) -> Result:
    """Measure reservations a second over HTTP, and refusals when nothing is left."""
    wrk = program("wrk", package="wrk")
    asyncio.run(_supply(setting.folder))
    with service(setting.folder, "commerce") as url:
        command = [str(wrk), "-t1", f"-c{_CONNECTIONS}", f"-d{max(1, round(setting.scale.seconds))}s"]
        command += ["-s", str(_SCRIPT), url]
        held = _asked(command, setting, _SKU, HTTPStatus.CREATED)
        refused = _asked(command, setting, _SOLD_OUT, HTTPStatus.CONFLICT)
    rate = median(each.per_second for each in held)
    name = f"reservations of one SKU over HTTP, {_CONNECTIONS} connections"
    refusals = f"refusals of a SKU that is sold out, over HTTP, {_CONNECTIONS} connections"
    against = {COUNT: rate, UNITS: rate, REDIS: rate}
    return Result(
        [
            Measure(name, "reservations/s", rate, must=4_000, aim=10_000, against=against),
            Measure(f"{name}, p99", "ms", _p99_ms(held), more_is_better=False, must=50),
            Measure(refusals, "refusals/s", median(each.per_second for each in refused), must=5_000, aim=12_000),
            Measure(f"{refusals}, p99", "ms", _p99_ms(refused), more_is_better=False, must=25),
        ]
    )


async def _supply(folder: Path) -> None:
    async with open_node(commerce, open_engine(f"sqlite:{folder / 'data'}")) as node:
        for sku, units in ((_SKU, _UNITS), (_SOLD_OUT, 0)):
            await node.companions["stock"].call(Supply(sku, units))


def _asked(command: list[str], setting: Setting, sku: str, status: HTTPStatus) -> list[Done]:
    """The rounds behind a first one that warms up. Raises AssertionError if an answer has another status."""
    environment = {**os.environ, "BENCH_SKU": sku, "BENCH_STATUS": str(status.value)}
    rounds = []
    for _ in range(setting.scale.rounds + 1):
        said = subprocess.run(command, capture_output=True, text=True, check=True, env=environment)
        rounds.append(msgspec.json.decode(said.stdout.splitlines()[-1], type=Done))
        assert not rounds[-1].failed, said.stdout
        setting.tell(f"{sku}: {rounds[-1].per_second:,.0f}/s")
    return rounds[1:]


def _p99_ms(rounds: list[Done]) -> float:
    return median(each.p99_us for each in rounds) / 1e3
