"""`ropewalk serve --workers 2` against one process: a counter service with four partitions, on SQLite.

wrk sends single commands over 64 connections that stay open, and every write is synced. Both servers run at once, and
are loaded in turn. wrk shares the machine's cores with them, so two cores can't show twice the rate.
"""

from collections import defaultdict
from contextlib import ExitStack
from statistics import median

from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows import access
from benchmarks.servers.processes import children_of, processor_s
from benchmarks.servers.serving import Served, served
from ropewalk import Service

counters = Service.keyed(
    "counters", commands=access.Add, value=int, reply=int, apply=access.add, key=lambda add: add.counter, partitions=4
)


def run(setting: Setting) -> Result:
    """Measure commands a second, and the processor time of each."""
    rates: dict[int, list[float]] = defaultdict(list)
    costs_us: dict[int, list[float]] = defaultdict(list)
    with ExitStack() as stack:
        servers = {}
        for count in (1, 2):
            options = ["--engine", f"sqlite:{setting.folder / str(count)}", "--workers", count]
            command = ["ropewalk", "serve", "benchmarks.rows.workers:counters", *options]
            servers[count] = stack.enter_context(served(command))
        for number in range(2 * setting.scale.rounds):
            setting.tell(f"round {number}")
            for count, server in servers.items():
                before_s = _processor_s(server)
                done = server.load("services/adds.lua", setting.scale.seconds, {})
                rates[count].append(done.per_second)
                costs_us[count].append((_processor_s(server) - before_s) / done.requests * 1e6)
    one, two = (median(each[1:]) for each in rates.values())
    details = {
        "commands/s": two,
        "commands/s with one": one,
        "processor µs a command": median(costs_us[2][1:]),
        "processor µs with one": median(costs_us[1][1:]),
    }
    name = "two workers against one, four partitions"
    return Result([Measure(name, "times", two / one, must=1.3, aim=1.7, details=details)])


def _processor_s(server: Served) -> float:
    """Return the processor time of a server and its workers."""
    pid = server.process.pid
    return sum(map(processor_s, [pid, *children_of(pid)]))
