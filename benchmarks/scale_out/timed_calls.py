"""Rounds of a fixed number of calls of `benchmarks.scale_out.players`, timed on the real clock."""

import itertools
import subprocess
import time
from collections import Counter
from collections.abc import Sequence
from typing import IO, NamedTuple, cast

from benchmarks.servers.debian import program
from benchmarks.servers.serving import ROOT, Served

_POINTS = {"one_row": 1, "two_rows": 0, "slow": 1}
"""The amount that each command adds to the sum of all scores."""

_ROUND_MAX_S = 120

_rounds = itertools.count(1)


class Deployment(NamedTuple):
    """Servers that share a load evenly, over so many `connections` in all. Each has `rows` players."""

    servers: Sequence[Served]
    connections: int
    rows: int
    acknowledged: Counter[str]
    clients: Sequence[subprocess.Popen[str]] = ()
    """Processes of `benchmarks.scale_out.players_client`, which call in place of wrk."""
    lead_in: int = 0
    """The calls that wrk sends before the clocks start. With none, opening the connections counts."""

    def register(self) -> None:
        """Add the players through the first server."""
        _wait_for(self._wrk(self.servers[0], "register", self.rows, 64))

    def seconds_a_call(self, call: str, count: int) -> float:
        """Run one round of about `count` calls, and return its time divided by their number."""
        senders = len(self.clients or self.servers)
        share, callers = -(-count // senders), self.connections // senders
        began_s = time.monotonic()
        if self.clients:
            self.start_clients(call, share, callers)
            self.wait_for_clients()
        else:
            running = [self._wrk(each, call, share, callers) for each in self.servers]
            if self.lead_in:
                _expect(running, "warm")
                began_s = time.monotonic()
            for wrk in running:
                _wait_for(wrk)
        self.acknowledged[call] += (share + self.lead_in) * senders
        return (time.monotonic() - began_s) / (share * senders)

    def start_clients(self, call: str, count: int, callers: int) -> None:
        """Let each client begin `count` calls."""
        for client in self.clients:
            cast(IO[str], client.stdin).write(f"{call} {count} {callers}\n")

    def wait_for_clients(self) -> float:
        """Wait until the clients have made their calls, and return the seconds that the longest took."""
        return max(map(float, _expect(self.clients, "done")))

    def check(self) -> None:
        """Raise AssertionError unless the scores show that each acknowledged command took effect once."""
        points = self.servers[0].post("/queries/points", {})["answer"]
        if points != (expected := sum(self.acknowledged[call] * each for call, each in _POINTS.items())):
            raise AssertionError(f"The scores add up to {points}, not to {expected}.")

    def _wrk(self, server: Served, call: str, count: int, connections: int) -> subprocess.Popen[str]:
        options = [
            "-t1",
            f"-c{min(count, connections)}",
            f"-d{_ROUND_MAX_S}s",
            f"-s{ROOT}/benchmarks/scale_out/players.lua",
        ]
        options += [f"-H{name}: {value}" for name, value in server.headers.items()]
        arguments = call, count, self.lead_in, self.rows, next(_rounds)
        wrk = [program("wrk", package="wrk"), *options, server.url, "--", *arguments]
        return subprocess.Popen([*map(str, wrk)], stdout=subprocess.PIPE, text=True)


def _expect(processes: Sequence[subprocess.Popen[str]], word: str) -> list[str]:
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


def _wait_for(wrk: subprocess.Popen[str]) -> None:
    with wrk:
        _expect([wrk], "refused")
