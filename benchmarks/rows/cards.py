"""Card authorisations over TCP: a service with a card port in a process of its own, and a client in another."""

import asyncio
import json
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from statistics import median
from typing import Any

import msgspec

from benchmarks.measures import Measure, Result, Round, Setting, joined
from benchmarks.payments.cards_client import BIN
from benchmarks.rows.disk import SMALL
from benchmarks.rows.postgresql import SINGLE as POSTGRESQL_SINGLE
from ropewalk.systems.payments.cards.client import CardClient, connected_cards
from ropewalk.systems.payments.cards.specification import load_specification
from ropewalk.systems.payments.cards.tokens import card_number

_ROOT = Path(__file__).parents[2]
_CONNECTIONS = 64
_IN_FLIGHT = 256
_CARDS = 10_000
_AT_ONCE = 4_000
_PER_SECOND = 1_000
_ROUTING = "991000122"


class _Done(msgspec.Struct, frozen=True):
    """What the client found in one round, as it prints it."""

    answered: int
    refused: int
    lost: int
    seconds: float
    p50_ms: float
    p99_ms: float
    max_ms: float


def run(setting: Setting) -> Result:
    """Measure authorisations a second, and how long one takes."""
    with _service(setting.folder) as started:
        cards = setting.scale.count(_CARDS)
        issue_cards(started["url"], cards)
        rounds = [
            authorise(started["beside"]["cards"], cards, setting, number)
            for number in range(setting.scale.rounds + 1)
        ]
    measured = rounds[1:]
    rate = median(each.answered / each.seconds for each in measured)
    name = f"card authorisations over TCP, {_CONNECTIONS} connections, {_IN_FLIGHT} in flight"
    details = {"p50_ms": median(each.p50_ms for each in measured), "p99_ms": median(each.p99_ms for each in measured)}
    against = {POSTGRESQL_SINGLE: rate, SMALL: rate}
    return Result([Measure(name, "authorisations/s", rate, must=3_000, aim=10_000, against=against, details=details)])


def run_latency(setting: Setting) -> Result:
    """Measure how long a purchase takes when purchases arrive at random times, whatever the earlier ones do."""
    cards, each_round = setting.scale.count(_CARDS), round(_PER_SECOND * setting.scale.seconds)
    with _service(setting.folder) as started:
        issue_cards(started["url"], cards)
        rounds = [
            asyncio.run(_purchase_at_rate(started["beside"]["cards"], range(first, first + each_round), cards))
            for first in range(0, each_round * (setting.scale.rounds + 1), each_round)
        ]
    name, measured = f"card purchases over TCP at {_PER_SECOND:,} a second", joined(rounds[1:])
    return Result(
        [
            Measure(f"{name}, p50", "ms", measured.percentile_ms(50), more_is_better=False),
            Measure(f"{name}, p99", "ms", measured.percentile_ms(99), more_is_better=False, must=50),
        ]
    )


async def _purchase_at_rate(address: str, traces: range, cards: int) -> Round:
    """Send purchases as a Poisson process. A latency counts from the time at which its purchase was due."""
    random, latencies_s = Random(traces.start), []

    async def timed(trace: int, due_s: float) -> None:
        await purchase(client, trace, cards)
        latencies_s.append(time.perf_counter() - due_s)

    async with terminal(address) as client, asyncio.TaskGroup() as tasks:
        due_s = began_s = time.perf_counter()
        for trace in traces:
            due_s += random.expovariate(_PER_SECOND)
            await asyncio.sleep(due_s - time.perf_counter())
            tasks.create_task(timed(trace, due_s))
    return Round(len(traces), time.perf_counter() - began_s, latencies_s)


def terminal(address: str) -> AbstractAsyncContextManager[CardClient]:
    """Return a connection to the card port at HOST:PORT."""
    host, _, port = address.rpartition(":")
    return connected_cards(host, int(port), load_specification("1987-ascii"))


async def purchase(client: CardClient, trace: int, cards: int) -> None:
    """Pay a dollar with one of the issued cards. Raises AssertionError if it is declined."""
    fields = {
        "t": "0200", "2": card_number(f"{BIN}{trace % cards:09}"), "3": "000000", "4": "000000000100",
        "7": f"{datetime.now(UTC):%m%d%H%M%S}", "11": f"{trace:06}", "32": "99", "41": "TERMINAL", "49": "840",
    }  # fmt: skip
    if (code := (await client.ask(fields))["39"]) != "00":
        raise AssertionError(f"a card was declined with {code}")


@contextmanager
def _service(folder: Path) -> Iterator[dict[str, Any]]:
    """A service in a process of its own; yields what it says when it answers."""
    command = [sys.executable, "-m", "ropewalk", "up", "payments", "--port", "0", "--cards-port", "0", "--json"]
    command += ["--engine", f"sqlite:{folder / 'data'}", "--cards-key", str(folder / "card.key")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=_ROOT) as server:
        try:
            yield json.loads(server.stdout.readline() if server.stdout else b"")
        finally:
            server.terminate()


def issue_cards(url: str, cards: int) -> None:
    """One bank, and a card for each of its customers' accounts, which may be overdrawn."""
    _post(f"{url}/institutions", {"routing": _ROUTING, "name": "HARBOR"})
    _post(f"{url}/institutions/{_ROUTING}/card-programmes", {"bin": BIN})
    for first in range(0, cards, _AT_ONCE):
        numbers = range(first, min(first + _AT_ONCE, cards))
        accounts = [{"routing": _ROUTING, "number": f"{number}", "overdraft": True} for number in numbers]
        issued = [
            {"number": card_number(f"{BIN}{number:09}"), "account_number": f"{number}", "expires": "4912"}
            for number in numbers
        ]
        _post(f"{url}/accounts", accounts)
        _post(f"{url}/institutions/{_ROUTING}/cards", issued)


def _post(url: str, body: object) -> None:
    asked = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urllib.request.urlopen(asked) as answer:
        answer.read()


def authorise(
    address: str,
    cards: int,
    setting: Setting,
    number: int,
    *,
    connections: int = _CONNECTIONS,
    in_flight: int = _IN_FLIGHT,
) -> _Done:
    """Run one round of the client. Each round of a service needs its own `number`."""
    host, _, port = address.rpartition(":")
    seconds = max(1, round(setting.scale.seconds))
    numbers = (port, seconds, connections, in_flight, cards, number)
    command = [sys.executable, "-m", "benchmarks.payments.cards_client", host, *(str(each) for each in numbers)]
    said = subprocess.run(command, capture_output=True, text=True, check=True, cwd=_ROOT, timeout=60)
    done = msgspec.json.decode(said.stdout, type=_Done)
    if done.refused or done.lost:
        raise AssertionError(f"{done.refused} of {done.answered} authorisations were refused, {done.lost} lost")
    setting.tell(f"{done.answered / done.seconds:,.0f}/s")
    return done
