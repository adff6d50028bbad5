"""The processor time that each process of a deployment spends on a command of `benchmarks.players`.

A round sends a fixed number of commands, and ends when their jobs and workflows have ended too.
"""

import asyncio
import itertools
import subprocess
import time
import urllib.request
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random
from typing import NamedTuple

from prometheus_client.parser import text_string_to_metric_families

from benchmarks import players
from benchmarks.debian import program
from benchmarks.driving import drive
from benchmarks.processes import children_of, processor_s
from benchmarks.serving import ROOT, Served

_RECORDS = "ropewalk_append_seconds_count"
_RPCS = "ropewalk_rpc_requests_total"
_ROUND_MAX_S = 120
_POLL_S = 0.2

_rounds = itertools.count(1)


class Cost(NamedTuple):
    """One round's figures, for each command. Records, RPCs and NATS servers of all kinds count."""

    seconds: float
    total_us: float
    busiest_us: float
    nats_us: float
    records: float
    rpcs: float
    refusals: float


class Deployment(NamedTuple):
    """Servers that share a load evenly, over so many `connections` in all. Each has `rows` players."""

    servers: Sequence[Served]
    connections: int
    rows: int
    nats_pids: Sequence[int] = ()
    uses_connect: bool = False
    """True if the callers are tasks that share one `app.connect`, and not connections of wrk."""

    def register(self, server: Served) -> None:
        """Add the players through one server."""
        self._wrk(server, "register", self.rows)

    def cost(self, command: str, count: int) -> Cost:
        """Run one round of about `count` commands."""
        share = -(-count // len(self.servers))
        count, has_jobs = share * len(self.servers), command in ("job", "workflow")
        pids = [pid for each in self.servers for pid in (each.process.pid, *children_of(each.process.pid))]
        counted, jobs_done = self._counters(), self._jobs()[0]
        before_s, began_s = {pid: processor_s(pid) for pid in (*pids, *self.nats_pids)}, time.monotonic()
        refusals = 0
        if self.uses_connect:
            asyncio.run(self._call(command, count))
        else:
            with ThreadPoolExecutor(len(self.servers)) as pool:
                refusals = sum(pool.map(lambda server: self._wrk(server, command, share), self.servers))
        while has_jobs and ((jobs := self._jobs())[0] < jobs_done + count or jobs[1]):
            if time.monotonic() > began_s + _ROUND_MAX_S:
                raise AssertionError(f"Only {jobs[0] - jobs_done} of {count} jobs have ended.")
            time.sleep(_POLL_S)
        seconds = time.monotonic() - began_s
        # Receipts and releases follow the last answer.
        time.sleep(_POLL_S / 2)
        used_us = {pid: (processor_s(pid) - was_s) * 1e6 for pid, was_s in before_s.items()}
        nats_us, counted = sum(map(used_us.pop, self.nats_pids)), self._counters() - counted
        times = seconds, sum(used_us.values()), max(used_us.values()), nats_us
        return Cost(*(each / count for each in (*times, counted[_RECORDS], counted[_RPCS], refusals)))

    def _wrk(self, server: Served, command: str, count: int) -> int:
        """Send commands until `count` have succeeded, and return how many were refused."""
        connections = min(count, self.connections // len(self.servers))
        options = ["-t1", f"-c{connections}", f"-d{_ROUND_MAX_S}s", "-s", ROOT / "benchmarks" / "players.lua"]
        wrk = [program("wrk", package="wrk"), *options, server.url, "--", command, count, self.rows, next(_rounds)]
        ended = subprocess.run([*map(str, wrk)], capture_output=True, text=True, check=False)
        for line in ended.stdout.splitlines():
            if line.startswith("refused "):
                return int(line.split()[1])
        raise AssertionError(f"Not all calls of {command} succeeded: {ended.stdout}{ended.stderr}")

    async def _call(self, command: str, count: int) -> None:
        random, call = Random(next(_rounds)), getattr(players, command).call
        async with players.app.connect(*(each.url for each in self.servers)):
            calls = (partial(call, f"p{random.randint(1, self.rows)}") for _ in range(count))
            await drive(calls, callers=self.connections, work_per_call=1)

    def _jobs(self) -> tuple[int, int]:
        """Return the number of jobs that are done, and of those that wait or run. A workflow runs as a job."""
        queues = self.servers[0].get("/job-queues")["items"]
        return sum(each["done"] for each in queues), sum(each["waiting"] + each["running"] for each in queues)

    def _counters(self) -> Counter[str]:
        counters = Counter[str]()
        for server in self.servers:
            with urllib.request.urlopen(f"{server.url}/metrics") as response:
                lines = [each for each in response.read().decode().splitlines() if each.startswith((_RECORDS, _RPCS))]
            for family in text_string_to_metric_families("\n".join(lines)):
                for sample in family.samples:
                    counters[sample.name] += int(sample.value)
        return counters
