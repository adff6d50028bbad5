"""The latency of writes from each of three regions, of which `ropewalk move --region` makes the first the home."""

import asyncio
import json
import multiprocessing
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from random import Random
from signal import Signals
from statistics import median
from typing import NamedTuple, Self

from benchmarks.measures import Measure, Result, Setting
from benchmarks.partitions import accounts
from benchmarks.rows.cards import authorise, issue_cards
from benchmarks.servers.serving import ROOT, Served
from ropewalk.app.database.store.keys import encode_key
from ropewalk.cli.launch.launcher import node_engine
from ropewalk.core.partitioning import partition_of
from ropewalk.storage.nats.local_servers import LocalServers, Ports
from ropewalk.systems.payments.ach.samples import CORDAGE, HARBOR
from ropewalk.systems.payments.iso20022 import samples
from ropewalk.testing.cluster.hosts import Hosts, begin_apart

_APART_MS = (30, 60, 80)
_TO_HOME_MS = (0, *_APART_MS[:2])
_QUORUM_MS = min(_APART_MS[:2])
_TRIP_MS = 80
"""The round trip between any two regions, in the rows on several partitions."""
_REGIONS = ("home", "near", "far")
_CALLERS = 16
_CUSTOMERS = 1_000
_PORT, CARDS_PORT = 8080, 8583
"""Each host has a network of its own, so all ports are free."""


class Latency(NamedTuple):
    """The response times of one region's callers."""

    name: str
    p50_ms: float
    p99_ms: float


def run_app(setting: Setting) -> Result:
    """Measure an app's commands over HTTP."""

    def measure(network: Hosts) -> Result:
        with _cluster(["serve", "benchmarks.app_calls.credits:app"], network, setting.folder) as nodes:
            set_home(nodes[0])
            nodes[0].post("/commands/register", {"first": 0, "count": _CUSTOMERS})

            def load(host: int) -> tuple[float, float]:
                done = nodes[host].load(
                    "app_calls/credits.lua", setting.scale.seconds, {"customers": _CUSTOMERS}, _CALLERS
                )
                setting.tell(f"{done.p50_us / 1e3:.0f} ms")
                return done.p50_us / 1e3, done.p99_us / 1e3

            return _against_minimum(_from_each_region("app command", load, network, setting))

    return in_own_network(measure)


def run_cards(setting: Setting) -> Result:
    """Measure card authorisations over ISO 8583."""

    def measure(network: Hosts) -> Result:
        with _cluster(card_words(setting), network, setting.folder) as nodes:
            set_home(nodes[0])
            return _against_minimum(card_latencies(nodes, network, setting))

    return in_own_network(measure)


def card_words(setting: Setting) -> list[str]:
    """Return the arguments of a node with a card port."""
    return ["up", "payments", "--cards-port", str(CARDS_PORT), "--cards-key", str(setting.folder / "card.key")]


def card_latencies(nodes: Sequence[Served], network: Hosts, setting: Setting) -> list[Latency]:
    """Issue cards, and authorise them from each region."""
    issue_cards(nodes[0].url, _CUSTOMERS)
    numbers = count()

    def load(host: int) -> tuple[float, float]:
        address = f"{network.addresses[host]}:{CARDS_PORT}"
        done = authorise(address, _CUSTOMERS, setting, next(numbers), connections=_CALLERS, in_flight=_CALLERS)
        return done.p50_ms, done.p99_ms

    return _from_each_region("card authorisation", load, network, setting)


def run_spanning(setting: Setting) -> Result:
    """Measure an app's commands that change rows of two partitions."""

    def measure(network: Hosts) -> Result:
        groups: dict[int, list[str]] = {}
        for id_ in map(str, range(_CUSTOMERS)):
            groups.setdefault(partition_of(encode_key(id_).hex(), accounts.app.partitions), []).append(id_)
        random = Random(0)
        pairs = [map(random.choice, random.sample([*groups.values()], 2)) for _ in range(5_000)]
        bodies = [json.dumps({"source": source, "target": target, "amount": "1"}) for source, target in pairs]
        with _cluster(["serve", "benchmarks.partitions.accounts:app"], network, setting.folder) as nodes:
            for ids in groups.values():
                nodes[0].post("/commands/register", {"neighbour": ids[0], "ids": ids, "balance": 1_000_000})
            request = {"path": "/commands/move", "content": "application/json", "expected": "reply"}
            return _with_and_without_home("app command across partitions", request, bodies, nodes, network, setting)

    return in_own_network(measure, [_TRIP_MS] * 3)


def run_instant(setting: Setting, *, fast_failover: bool = False) -> Result:
    """Measure instant payments between the banks of two shards, until both have posted."""

    def measure(network: Hosts) -> Result:
        body = samples.credit_transfer().decode().replace("\n", "").replace(samples.UETR[-12:], "SERIAL")
        with _cluster(["up", "payments", "--partitions", "2"], network, setting.folder) as nodes:
            for bank, number in (HARBOR, "20000000"), (CORDAGE, "20000001"):
                nodes[0].post("/institutions", {"routing": bank.routing_number, "name": bank.name})
                nodes[0].post("/accounts", [{"routing": bank.routing_number, "number": number, "overdraft": True}])
            request = {"path": "/instant/messages", "content": "application/xml", "expected": "ACCC"}
            return _with_and_without_home(
                "instant payment across shards", request, [body], nodes, network, setting, fast_failover=fast_failover
            )

    return in_own_network(measure, [_TRIP_MS] * 3)


def _with_and_without_home(
    what: str,
    request: Mapping[str, str],
    bodies: Sequence[str],
    nodes: Sequence[Served],
    network: Hosts,
    setting: Setting,
    *,
    fast_failover: bool = False,
) -> Result:
    """Post `bodies` while the leaders are spread over the regions, and then while the first is their home.

    With `fast_failover`, only such a home is measured.
    """
    must_ms = None if fast_failover else 1_000
    (file := setting.folder / "bodies").write_text("\n".join(bodies))

    def load(host: int, callers: int) -> tuple[float, float]:
        with network.visiting(host):
            done = nodes[host].load(
                "partitions/bodies.lua", max(2, setting.scale.seconds), {**request, "bodies": file}, callers
            )
        if not done.requests:
            raise AssertionError(f"No {what} ended within a round.")
        setting.tell(f"{done.p50_us / 1e3:.0f} ms")
        return done.p50_us / 1e3, done.p99_us / 1e3

    def measures(where: str, hosts: Sequence[int]) -> Iterator[Measure]:
        for callers, who in (1, "one caller"), (_CALLERS, f"{_CALLERS} callers"):
            rounds = [load(hosts[turn % len(hosts)], callers) for turn in range(setting.scale.rounds)]
            p50_ms, p99_ms = map(median, zip(*rounds, strict=True))
            details = {"p99_ms": p99_ms, "round_trips": p50_ms / _TRIP_MS}
            yield Measure(f"{what} {where}, {who}", "ms", p50_ms, more_is_better=False, must=must_ms, details=details)

    if fast_failover:
        set_home(nodes[0], "--fast-failover")
        load(0, _CALLERS)
        at_home = [*measures("with fast failover, in the home region", (0,))]
        return Result([*at_home, *measures("with fast failover, from another region", (1, 2))])
    _wait_until_balanced(nodes[0])
    for host in range(len(nodes)):
        load(host, _CALLERS)
    spread = [*measures("without a home region", (0, 1, 2))]
    set_home(nodes[0])
    load(0, _CALLERS)
    return Result([*measures("in the home region", (0,)), *measures("from another region", (1, 2)), *spread])


def _wait_until_balanced(node: Served) -> None:
    """Wait until the nodes lead about equally many partitions. The row's time limit bounds this."""
    while True:
        led = [sum(each["leads"] for each in member["partitions"]) for member in node.get("/cluster")["members"]]
        if len(led) == len(_REGIONS) and max(led) - min(led) <= 1:
            return
        time.sleep(0.5)


def set_home(node: Served, *options: str) -> None:
    """Make the first region the home, and wait for the moves."""
    move = [sys.executable, "-m", "ropewalk", "move", "--region", _REGIONS[0], *options, "--url", node.url]
    subprocess.run(move, check=True, stdout=subprocess.DEVNULL)


def _from_each_region(
    what: str, load: Callable[[int], tuple[float, float]], network: Hosts, setting: Setting
) -> list[Latency]:
    """Run `load`, which returns the median and p99 in ms, on each host in turn. The first round warms up."""
    latencies = []
    for host, to_home_ms in enumerate(_TO_HOME_MS):
        with network.visiting(host):
            rounds = [load(host) for _ in range(1 + setting.scale.rounds)][1:]
        p50_ms, p99_ms = map(median, zip(*rounds, strict=True))
        where = f"{to_home_ms} ms from the home region" if to_home_ms else "in the home region"
        latencies.append(Latency(f"{what} {where}, {_CALLERS} callers", p50_ms, p99_ms))
    return latencies


def _against_minimum(latencies: Sequence[Latency]) -> Result:
    measures = []
    for (name, p50_ms, p99_ms), to_home_ms in zip(latencies, _TO_HOME_MS, strict=True):
        least_ms = to_home_ms + _QUORUM_MS
        measures.append(
            Measure(
                f"{name}, against {least_ms} ms",
                "times",
                p50_ms / least_ms,
                more_is_better=False,
                must=1.4 if to_home_ms else 1.5,
                aim=1.15,
                details={"p50_ms": p50_ms, "p99_ms": p99_ms},
            )
        )
    return Result(measures)


class Regions:
    """A NATS server and `ropewalk WORDS` in each region, on the real disk."""

    def __init__(self, words: Sequence[str], network: Hosts, folder: Path) -> None:
        self._words, self._network, self._folder = words, network, folder
        ports = [Ports(4222, 6222, 8222, address) for address in network.addresses]
        self._servers = LocalServers(folder, ports, entering=network.entering, regions=_REGIONS)
        self._stack = ExitStack()
        self.nodes: list[Served] = []

    @contextmanager
    def running(self) -> Iterator[Self]:
        """Run all regions until the block ends."""
        with self._stack:
            self._stack.callback(self._servers.stop_all)
            asyncio.run(self._servers.start_all())
            self.nodes = [asyncio.run(self._start_node(host)) for host in range(len(_REGIONS))]
            yield self

    def signal(self, host: int, sent: Signals) -> None:
        """Send a signal to a region's node and server."""
        self.nodes[host].process.send_signal(sent)
        self._servers.signal(host, sent)

    async def restart(self, host: int) -> None:
        """Start a killed region again, with its data."""
        self._servers.start(host)
        self.nodes[host] = await self._start_node(host)

    async def _start_node(self, host: int) -> Served:
        address = self._network.addresses[host]
        engine = node_engine(self._servers, host, self._folder / f"node-{host}")
        command = [sys.executable, "-m", "ropewalk", *self._words, "--engine", engine, "--json"]
        command += ["--host", address, "--no-access", "--port", str(_PORT), "--region", _REGIONS[host]]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT, preexec_fn=self._network.entering(host))
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        if not (process.stdout and await asyncio.to_thread(process.stdout.readline)):
            raise RuntimeError(f"{' '.join(command)} did not start")
        return Served(f"http://{address}:{_PORT}", process, 0.0)


@contextmanager
def _cluster(words: Sequence[str], network: Hosts, folder: Path) -> Iterator[list[Served]]:
    with Regions(words, network, folder).running() as regions:
        yield regions.nodes


def in_own_network(measure: Callable[[Hosts], Result], apart_ms: Sequence[int] = _APART_MS) -> Result:
    """Measure in a forked process: one with threads, such as NumPy's, can't enter a user namespace."""
    receiver, sender = multiprocessing.Pipe(duplex=False)

    def run() -> None:
        begin_apart()()
        sender.send(measure(Hosts(len(_REGIONS), apart_ms=apart_ms)))

    with sender:
        multiprocessing.get_context("fork").Process(target=run).start()
    with receiver:
        result: Result = receiver.recv()
    return result
