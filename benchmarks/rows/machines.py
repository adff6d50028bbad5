"""How long clients wait when a whole machine is lost: its node and its NATS server, both killed or both stopped.

And the rate of logs on two streams beside that of logs on one.

Three machines are played by this one. The service has three partitions, so each machine leads one of them, and its
server leads streams of the others. Clients ask all nodes in turn, with the same ids, until they have an answer.
"""

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from statistics import median

import httpx
import msgspec

from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.http import Done, latencies_of
from benchmarks.servers.debian import program
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host.system import end_with_parent, free_ports
from ropewalk.storage.nats.connection import connect
from ropewalk.storage.nats.local_servers import LocalServers, Ports

_PARTITIONS = 3
_CLIENTS = 6
_ANSWERS_BETWEEN = 60
_LOSSES = 20
_LOSSES_COMPARED = 5
"""How often with one stream a log, which is only compared: each loss takes a quarter of a minute."""
_CLIENT_PATIENCE_S = 0.5
"""How long a client waits for a node before it asks the next one. When it has asked all, each gets twice as long."""

_CONNECTIONS = 64
_PAIRS_A_ROUND = 3
_ADDS = Path(__file__).parents[1] / "services/adds.lua"

_SERVICE = f"""
import msgspec
from ropewalk import Applied, Service

class Add(msgspec.Struct, frozen=True, tag=True):
    counter: str
    amount: int

def apply(counters, entry):
    total = counters.get(entry.command.counter, 0) + entry.command.amount
    return Applied(total, {{entry.command.counter: total}})

counters = Service.keyed(
    "counters", commands=Add, value=int, apply=apply, key=lambda add: add.counter, partitions={_PARTITIONS}
)
"""


class Machines:
    """Three machines by their numbers."""

    def __init__(self, folder: Path, servers: LocalServers, *, streams: int) -> None:
        self._folder = folder
        self._servers = servers
        self._streams = streams
        self._nodes: dict[int, subprocess.Popen[bytes]] = {}
        self._ports = free_ports(3)
        self.urls = [f"http://127.0.0.1:{port}" for port in self._ports]

    def start_node(self, number: int) -> None:
        """Start the node of a machine."""
        addresses = self._servers.addresses
        hosts = ",".join([*addresses[number:], *addresses[:number]])
        engine = f"nats://{hosts}?monitor=off&folder={self._folder}/node-{number}&name=node-{number}&streams={self._streams}"
        command = [sys.executable, "-m", "ropewalk", "serve", "counters:counters", "--engine", engine]
        with (self._folder / f"node-{number}.log").open("ab") as log:
            self._nodes[number] = subprocess.Popen(
                [*command, "--port", str(self._ports[number])],
                cwd=self._folder,
                env=os.environ | {"PYTHONPATH": os.pathsep.join([str(Path.cwd()), str(self._folder)])},
                stdout=log,
                stderr=log,
                preexec_fn=end_with_parent(),
            )

    def lose(self, number: int, sent: signal.Signals) -> None:
        """Send a signal to the node and to the server of a machine."""
        self._nodes[number].send_signal(sent)
        self._servers.signal(number, sent)

    def bring_back(self, number: int, sent: signal.Signals) -> None:
        """Start a machine again that was killed, or let it go on."""
        if sent == signal.SIGSTOP:
            self.lose(number, signal.SIGCONT)
            return
        self._nodes[number].wait()
        self._servers.start(number)
        self.start_node(number)

    def stop(self) -> None:
        """Stop all nodes."""
        for node in self._nodes.values():
            node.kill()
            node.wait()

    async def settle(self) -> None:
        """Return when every node leads one partition, and streams are led where they should be."""
        async with asyncio.timeout(180), httpx.AsyncClient(timeout=5) as http:
            while not await self._is_settled(http):
                await asyncio.sleep(0.5)

    async def _is_settled(self, http: httpx.AsyncClient) -> bool:
        with suppress(httpx.HTTPError, NotAccepted, OutcomeUnknown, KeyError):
            members = (await http.get(f"{self.urls[0]}/cluster")).json()["members"]
            led = {
                each["log"]: member["name"][-1]
                for member in members
                for each in member["partitions"]
                if each["leads"]
            }
            connection = await connect([f"nats://{self._servers.addresses[0]}"], name="looking", timeout_s=5)
            try:
                placed = [await self._is_apart(connection, log, number) for log, number in led.items()]
            finally:
                await connection.close()
            return len(members) == 3 and len({*led.values()}) == _PARTITIONS and all(placed)
        return False

    async def _is_apart(self, connection: object, log: str, number: str) -> bool:
        leaders = [number]
        for second in ("", "_second")[: self._streams]:
            stream = f"rw_counters_{int(log.rpartition('/')[2]):04}{second}"
            told = (await connection.api(f"STREAM.INFO.{stream}"))["cluster"]  # type: ignore[attr-defined]
            leaders.append(told["leader"][-1])
            if not all(each["current"] and not each.get("offline") for each in told["replicas"]):
                return False
        return len({*leaders}) == len(leaders)


@contextmanager
def machines(folder: Path, *, streams: int) -> Iterator[Machines]:
    """Run them until the block ends."""
    folder.mkdir(parents=True)
    (folder / "counters.py").write_text(_SERVICE)
    ports = iter(free_ports(9))
    servers = LocalServers(folder, [Ports(next(ports), next(ports), next(ports)) for _ in range(3)])
    with ExitStack() as stack:
        stack.callback(servers.stop_all)
        asyncio.run(servers.start_all())
        running = Machines(folder, servers, streams=streams)
        stack.callback(running.stop)
        for number in range(3):
            running.start_node(number)
        yield running


async def pause_s(running: Machines, number: int, sent: signal.Signals, told: str) -> float:
    """Lose a machine while clients ask, and return how long one of them waited for its answer at most."""
    took: list[float] = []
    is_over = False

    async def client(http: httpx.AsyncClient, seed: int) -> None:
        node, calls = seed, 0
        while not is_over:
            calls += 1
            body = json.dumps({"counter": f"c{seed}", "amount": 1})
            began, tries = time.perf_counter(), 0
            while True:
                with suppress(httpx.TransportError):
                    key = {"Idempotency-Key": f'"{told}-{seed}-{calls}"'}
                    url = f"{running.urls[node % 3]}/commands/Add"
                    patience_s = _CLIENT_PATIENCE_S * 2 ** (tries // 3)
                    if (await http.post(url, content=body, headers=key, timeout=patience_s)).is_success:
                        break
                node, tries = node + 1, tries + 1
                await asyncio.sleep(0.005)
            took.append(time.perf_counter() - began)

    async def more(answers: int) -> None:
        until = len(took) + answers
        while len(took) < until:
            await asyncio.sleep(0.01)

    async with httpx.AsyncClient(timeout=5.0) as http, asyncio.TaskGroup() as tasks:
        for seed in range(_CLIENTS):
            tasks.create_task(client(http, seed))
        await more(_ANSWERS_BETWEEN)
        took.clear()
        running.lose(number, sent)
        # Every client has had its longest wait when all have been answered again.
        await asyncio.sleep(1)
        await more(_ANSWERS_BETWEEN)
        is_over = True
    return max(took)


def pauses_s(setting: Setting, *, streams: int, sent: signal.Signals, losses: int) -> list[float]:
    """Lose one machine after the other."""
    found = []
    with machines(setting.folder / f"{sent.name}-{streams}", streams=streams) as running:
        for loss in range(losses):
            asyncio.run(running.settle())
            found.append(asyncio.run(pause_s(running, loss % 3, sent, f"{loss}")))
            setting.tell(f"{streams} streams, {sent.name} {loss + 1}: {found[-1]:.3f} s")
            running.bring_back(loss % 3, sent)
    return found


def run(setting: Setting) -> Result:
    """Measure logs on one stream and on two."""
    measures = []
    for sent, what, must, aim in (
        (signal.SIGKILL, "killed", 0.6, 0.3),
        (signal.SIGSTOP, "stopped", 1.5, 0.8),
    ):
        for streams in (1, 2):
            losses = setting.scale.count(_LOSSES if streams > 1 else _LOSSES_COMPARED)
            found = pauses_s(setting, streams=streams, sent=sent, losses=losses)
            measures.append(
                Measure(
                    f"a whole machine is {what}, {streams} stream{'s' if streams > 1 else ''} a log: longest wait of "
                    f"a client, median of {len(found)}",
                    "s",
                    median(found),
                    more_is_better=False,
                    must=must if streams > 1 else None,
                    aim=aim if streams > 1 else None,
                    details={"least_s": min(found), "most_s": max(found)},
                )
            )
            if streams > 1 and sent == signal.SIGKILL:
                name = f"a whole machine is killed, 2 streams a log: longest wait of a client, worst of {len(found)}"
                measures.append(Measure(name, "s", max(found), more_is_better=False, must=2))
    return Result(measures)


def run_rates(setting: Setting) -> Result:
    """Measure calls a second with one stream a log and with two, in turn, on two clusters that run side by side."""
    wrk = program("wrk", package="wrk")
    seconds = max(1, round(setting.scale.seconds))
    rounds: dict[int, list[Done]] = {1: [], 2: []}
    with ExitStack() as stack:
        urls = {}
        for streams in rounds:
            running = stack.enter_context(machines(setting.folder / f"rate-{streams}", streams=streams))
            asyncio.run(running.settle())
            urls[streams] = running.urls[0]

        def measured(streams: int) -> Done:
            command = [wrk, "-t1", f"-c{_CONNECTIONS}", f"-d{seconds}s", "-s", _ADDS, urls[streams]]
            said = subprocess.run(command, capture_output=True, text=True, check=True)
            done = msgspec.json.decode(said.stdout.splitlines()[-1], type=Done)
            if done.failed:
                raise AssertionError(f"{done.failed} of {done.requests} requests failed: {said.stdout}")
            setting.tell(f"{streams} streams: {done.per_second:,.0f}/s")
            return done

        for streams in rounds:
            measured(streams)
        for pair in range(_PAIRS_A_ROUND * setting.scale.rounds):
            # Each is first in every other pair, so that a machine that becomes slower favours none.
            for streams in (1, 2) if pair % 2 else (2, 1):
                rounds[streams].append(measured(streams))
    shares = [two.per_second / one.per_second for one, two in zip(rounds[1], rounds[2], strict=True)]
    return Result(
        [
            *(
                Measure(
                    f"three nodes, {streams} stream{'s' if streams > 1 else ''} a log: single calls, "
                    f"{_CONNECTIONS} connections",
                    "calls/s",
                    median(each.per_second for each in found),
                    details=latencies_of(found),
                )
                for streams, found in rounds.items()
            ),
            Measure(
                "rate with 2 streams a log, of the rate with 1",
                "%",
                100 * median(shares),
                must=85,
                aim=95,
                details={"least_percent": 100 * min(shares), "most_percent": 100 * max(shares)},
            ),
        ]
    )
