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
from statistics import median

from benchmarks import accounts
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.cards import authorise, issue_cards
from benchmarks.serving import ROOT, Served
from ropewalk.app.store.keys import encode_key
from ropewalk.cli.launcher import node_engine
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
_PORT, _CARDS_PORT = 8080, 8583
"""Each host has a network of its own, so all ports are free."""


def run_app(setting: Setting) -> Result:
    """Measure an app's commands over HTTP."""

    def measure(network: Hosts) -> Result:
        with _cluster(["serve", "benchmarks.credits:app"], network, setting.folder) as nodes:
            _set_home(nodes[0])
            nodes[0].post("/commands/register", {"first": 0, "count": _CUSTOMERS})

            def load(host: int) -> tuple[float, float]:
                done = nodes[host].load("credits.lua", setting.scale.seconds, {"customers": _CUSTOMERS}, _CALLERS)
                setting.tell(f"{done.p50_us / 1e3:.0f} ms")
                return done.p50_us / 1e3, done.p99_us / 1e3

            return _from_each_region("app command", load, network, setting)

    return _in_own_network(measure)


def run_cards(setting: Setting) -> Result:
    """Measure card authorisations over ISO 8583."""

    def measure(network: Hosts) -> Result:
        words = ["up", "payments", "--cards-port", str(_CARDS_PORT), "--cards-key", str(setting.folder / "card.key")]
        with _cluster(words, network, setting.folder) as nodes:
            _set_home(nodes[0])
            issue_cards(nodes[0].url, _CUSTOMERS)
            numbers = count()

            def load(host: int) -> tuple[float, float]:
                address = f"{network.addresses[host]}:{_CARDS_PORT}"
                done = authorise(
                    address, _CUSTOMERS, setting, next(numbers), connections=_CALLERS, in_flight=_CALLERS
                )
                return done.p50_ms, done.p99_ms

            return _from_each_region("card authorisation", load, network, setting)

    return _in_own_network(measure)


def run_spanning(setting: Setting) -> Result:
    """Measure an app's commands that change rows of two partitions."""

    def measure(network: Hosts) -> Result:
        groups: dict[int, list[str]] = {}
        for id_ in map(str, range(_CUSTOMERS)):
            groups.setdefault(partition_of(encode_key(id_).hex(), accounts.app.partitions), []).append(id_)
        random = Random(0)
        pairs = [map(random.choice, random.sample([*groups.values()], 2)) for _ in range(5_000)]
        bodies = [json.dumps({"source": source, "target": target, "amount": "1"}) for source, target in pairs]
        with _cluster(["serve", "benchmarks.accounts:app"], network, setting.folder) as nodes:
            for ids in groups.values():
                nodes[0].post("/commands/register", {"neighbour": ids[0], "ids": ids, "balance": 1_000_000})
            request = {"path": "/commands/move", "content": "application/json", "expected": "reply"}
            return _with_and_without_home("app command across partitions", request, bodies, nodes, network, setting)

    return _in_own_network(measure, [_TRIP_MS] * 3)


def run_instant(setting: Setting) -> Result:
    """Measure instant payments between the banks of two shards, until both have posted."""

    def measure(network: Hosts) -> Result:
        body = samples.credit_transfer().decode().replace("\n", "").replace(samples.UETR[-12:], "SERIAL")
        with _cluster(["up", "payments", "--shards", "2"], network, setting.folder) as nodes:
            for bank, number in (HARBOR, "20000000"), (CORDAGE, "20000001"):
                nodes[0].post("/institutions", {"routing": bank.routing_number, "name": bank.name})
                nodes[0].post("/accounts", [{"routing": bank.routing_number, "number": number, "overdraft": True}])
            request = {"path": "/instant/messages", "content": "application/xml", "expected": "ACCC"}
            return _with_and_without_home("instant payment across shards", request, [body], nodes, network, setting)

    return _in_own_network(measure, [_TRIP_MS] * 3)


def _with_and_without_home(
    what: str,
    request: Mapping[str, str],
    bodies: Sequence[str],
    nodes: Sequence[Served],
    network: Hosts,
    setting: Setting,
) -> Result:
    """Post `bodies` while the leaders are spread over the regions, and then while the first is their home."""
    (file := setting.folder / "bodies").write_text("\n".join(bodies))

    def load(host: int, callers: int) -> tuple[float, float]:
        with network.visiting(host):
            done = nodes[host].load("bodies.lua", max(2, setting.scale.seconds), {**request, "bodies": file}, callers)
        if not done.requests:
            raise AssertionError(f"No {what} ended within a round.")
        setting.tell(f"{done.p50_us / 1e3:.0f} ms")
        return done.p50_us / 1e3, done.p99_us / 1e3

    def measures(where: str, hosts: Sequence[int]) -> Iterator[Measure]:
        for callers, who in (1, "one caller"), (_CALLERS, f"{_CALLERS} callers"):
            rounds = [load(hosts[turn % len(hosts)], callers) for turn in range(setting.scale.rounds)]
            p50_ms, p99_ms = map(median, zip(*rounds, strict=True))
            details = {"p99_ms": p99_ms, "round_trips": p50_ms / _TRIP_MS}
            yield Measure(f"{what} {where}, {who}", "ms", p50_ms, more_is_better=False, must=1_000, details=details)

    _wait_until_balanced(nodes[0])
    for host in range(len(nodes)):
        load(host, _CALLERS)
    spread = [*measures("without a home region", (0, 1, 2))]
    _set_home(nodes[0])
    load(0, _CALLERS)
    return Result([*measures("in the home region", (0,)), *measures("from another region", (1, 2)), *spread])


def _wait_until_balanced(node: Served) -> None:
    """Wait until the nodes lead about equally many partitions. The row's time limit bounds this."""
    while True:
        led = [sum(each["leads"] for each in member["partitions"]) for member in node.get("/cluster")["members"]]
        if len(led) == len(_REGIONS) and max(led) - min(led) <= 1:
            return
        time.sleep(0.5)


def _set_home(node: Served) -> None:
    move = [sys.executable, "-m", "ropewalk", "move", "--region", _REGIONS[0], "--url", node.url]
    subprocess.run(move, check=True, stdout=subprocess.DEVNULL)


def _from_each_region(
    what: str, load: Callable[[int], tuple[float, float]], network: Hosts, setting: Setting
) -> Result:
    """Run `load`, which returns the median and p99 in ms, on each host in turn. The first round warms up."""
    measures = []
    for host, to_home_ms in enumerate(_TO_HOME_MS):
        with network.visiting(host):
            rounds = [load(host) for _ in range(1 + setting.scale.rounds)][1:]
        p50_ms, p99_ms = map(median, zip(*rounds, strict=True))
        where = f"{to_home_ms} ms from the home region" if to_home_ms else "in the home region"
        least_ms = to_home_ms + _QUORUM_MS
        measures.append(
            Measure(
                f"{what} {where}, {_CALLERS} callers, against {least_ms} ms",
                "times",
                p50_ms / least_ms,
                more_is_better=False,
                must=1.4 if to_home_ms else 1.5,
                aim=1.15,
                details={"p50_ms": p50_ms, "p99_ms": p99_ms},
            )
        )
    return Result(measures)


@contextmanager
def _cluster(words: Sequence[str], network: Hosts, folder: Path) -> Iterator[list[Served]]:
    """Run a NATS server and `ropewalk WORDS` in each region, on the real disk."""
    ropewalk, nodes = [sys.executable, "-m", "ropewalk"], []
    ports = [Ports(4222, 6222, 8222, address) for address in network.addresses]
    servers = LocalServers(folder, ports, entering=network.entering, regions=_REGIONS)
    with ExitStack() as stack:
        stack.callback(servers.stop_all)
        asyncio.run(servers.start_all())
        for host, address in enumerate(network.addresses):
            command = [*ropewalk, *words, "--engine", node_engine(servers, host, folder / f"node-{host}"), "--json"]
            command += ["--host", address, "--port", str(_PORT), "--region", _REGIONS[host]]
            process = subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT, preexec_fn=network.entering(host))
            stack.enter_context(process)
            stack.callback(process.kill)
            if not (process.stdout and process.stdout.readline()):
                raise RuntimeError(f"{' '.join(command)} did not start")
            nodes.append(Served(f"http://{address}:{_PORT}", process, 0.0))
        yield nodes


def _in_own_network(measure: Callable[[Hosts], Result], apart_ms: Sequence[int] = _APART_MS) -> Result:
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
