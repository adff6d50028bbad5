"""The processor time that each process of a deployment spends on a call of `benchmarks.players`.

A round sends a fixed number of calls, and ends when their jobs and workflows have ended too.
"""

import itertools
import subprocess
import time
from collections import Counter
from collections.abc import Sequence
from typing import IO, NamedTuple, cast

from prometheus_client.parser import text_string_to_metric_families

from benchmarks.debian import program
from benchmarks.processes import children_of, processor_s
from benchmarks.serving import ROOT, Served

_COUNTERS = ("ropewalk_append_seconds_count", "ropewalk_rpc_requests_total", "ropewalk_forwarded_commands_total")
_POINTS = {"one_row": 1, "two_rows": 0, "job": 1, "workflow": 2, "slow": 1}
"""The amount that each command adds to the sum of all scores."""

_ROUND_MAX_S = 120
_POLL_S = 0.2

_rounds = itertools.count(1)


class Cost(NamedTuple):
    """One round's figures, for each call. Records, RPCs and NATS servers of all kinds count.

    `total_us` and `busiest_us` include routers. `worker_us` and `router_us` are of the busiest of each kind.
    """

    seconds: float
    total_us: float
    busiest_us: float
    worker_us: float = 0
    router_us: float = 0
    nats_us: float = 0
    client_us: float = 0
    records: float = 0
    rpcs: float = 0
    forwarded: float = 0
    refusals: float = 0


class Deployment(NamedTuple):
    """Servers that share a load evenly, over so many `connections` in all. Each has `rows` players."""

    servers: Sequence[Served]
    connections: int
    rows: int
    acknowledged: Counter[str]
    nats_pids: Sequence[int] = ()
    router_pids: Sequence[int] = ()
    router: Served | None = None
    """A router before the servers, which gets all calls."""
    clients: Sequence["subprocess.Popen[str]"] = ()
    """Processes of `benchmarks.players_client`, which call in place of wrk."""
    lead_in: int = 0
    """The calls that wrk sends before the clocks start. With none, opening the connections counts."""

    def register(self) -> None:
        """Add the players through the first server."""
        _refusals_of(self._wrk(self.servers[0], "register", self.rows, 64))

    def cost(self, call: str, count: int) -> Cost:
        """Run one round of about `count` calls."""
        targets = [self.router] if self.router else self.servers
        senders = len(self.clients or targets)
        share, callers = -(-count // senders), self.connections // senders
        count, sent = share * senders, (share + self.lead_in) * senders
        pids = {pid for each in self.servers for pid in (each.process.pid, *children_of(each.process.pid))}
        groups = [*pids - {*self.router_pids}], self.router_pids, self.nats_pids, [each.pid for each in self.clients]
        jobs_done, counted = self._jobs()[0], self._counters()

        def clocks() -> tuple[float, dict[int, float]]:
            return time.monotonic(), {pid: processor_s(pid) for group in groups for pid in group}

        (began_s, before_s), refusals = clocks(), 0
        if self.clients:
            self.start_clients(call, share, callers)
            self.wait_for_clients()
        else:
            running = [self._wrk(each, call, share, callers) for each in targets]
            if self.lead_in:
                _expect(running, "warm")
                began_s, before_s = clocks()
            refusals = sum(map(_refusals_of, running))
        while call in ("job", "workflow") and ((jobs := self._jobs())[0] < jobs_done + sent or jobs[1]):
            if time.monotonic() > began_s + _ROUND_MAX_S:
                raise AssertionError(f"Only {jobs[0] - jobs_done} of {sent} jobs have ended.")
            time.sleep(_POLL_S)
        seconds = time.monotonic() - began_s
        # Receipts and releases follow the last answer.
        time.sleep(_POLL_S / 2)
        workers, routers, nats, clients = ([(processor_s(p) - before_s[p]) * 1e6 for p in each] for each in groups)
        counted, ours = self._counters() - counted, workers + routers
        self.acknowledged[call] += sent
        times = seconds, sum(ours), max(ours), max(workers), max(routers, default=0), sum(nats), sum(clients)
        counts = *(counted[name] for name in _COUNTERS), refusals
        return Cost(*(each / count for each in times), *(each / sent for each in counts))

    def start_clients(self, call: str, count: int, callers: int) -> None:
        """Let each client begin `count` calls."""
        for client in self.clients:
            cast(IO[str], client.stdin).write(f"{call} {count} {callers}\n")

    def wait_for_clients(self) -> float:
        """Wait until the clients have made their calls, and return the seconds that the longest took."""
        return max(map(float, _expect(self.clients, "done")))

    def check(self) -> None:
        """Raise AssertionError unless the scores show that each acknowledged command took effect once."""
        owners = self.servers[:1] if self.nats_pids else self.servers
        points = sum(each.post("/queries/points", {})["answer"] for each in owners)
        if points != (expected := sum(self.acknowledged[call] * each for call, each in _POINTS.items())):
            raise AssertionError(f"The scores add up to {points}, not to {expected}.")

    def _wrk(self, server: Served, call: str, count: int, connections: int) -> "subprocess.Popen[str]":
        options = ["-t1", f"-c{min(count, connections)}", f"-d{_ROUND_MAX_S}s", f"-s{ROOT}/benchmarks/players.lua"]
        options += [f"-H{name}: {value}" for name, value in server.headers.items()]
        arguments = call, count, self.lead_in, self.rows, next(_rounds)
        wrk = [program("wrk", package="wrk"), *options, server.url, "--", *arguments]
        return subprocess.Popen([*map(str, wrk)], stdout=subprocess.PIPE, text=True)

    def _jobs(self) -> tuple[int, int]:
        """Return the number of jobs that are done, and of those that wait or run. A workflow runs as a job."""
        queues = self.servers[0].get("/job-queues")["items"]
        return sum(each["done"] for each in queues), sum(each["waiting"] + each["running"] for each in queues)

    def _counters(self) -> Counter[str]:
        counters = Counter[str]()
        for server in self.servers:
            lines = [each for each in server.read("/metrics").decode().splitlines() if each.startswith(_COUNTERS)]
            for family in text_string_to_metric_families("\n".join(lines)):
                for sample in family.samples:
                    counters[sample.name] += int(sample.value)
        return counters


def _expect(processes: Sequence["subprocess.Popen[str]"], word: str) -> list[str]:
    """Wait until each process prints a line that begins with a word, and return the rest of these lines."""
    rests = []
    for process in processes:
        said = ""
        while not (line := cast(IO[str], process.stdout).readline()).startswith(word):
            if not line:
                raise AssertionError(f"Not all calls succeeded in {process.args!r}: {said}")
            said += line
        rests.append(line.removeprefix(word))
    return rests


def _refusals_of(wrk: "subprocess.Popen[str]") -> int:
    """Wait for the end of wrk, and return the number of calls that were refused."""
    with wrk:
        return int(_expect([wrk], "refused")[0])
