"""Reports on `benchmarks.large_tables.orders`: by `app.sql`, by `ropewalk sql`, and from the totals of an index."""

import asyncio
import itertools
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from statistics import median
from typing import Any

from benchmarks.driving import drive
from benchmarks.large_tables.order_callers import AppCaller, SqlCaller, calling
from benchmarks.large_tables.order_servers import (
    PATIENT,
    fill_app,
    filled_postgresql,
    imported,
    started,
    wait_for_pass,
)
from benchmarks.large_tables.people import check
from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.serving import ROOT, Served
from ropewalk.advice.measurement.postgresql import address

_LAST_RELEASE = 4
_GROUP_BY = "SELECT state, count(*), (sum(euros) * 100)::bigint FROM orders GROUP BY state"
_CALLERS = 64
_COMMANDS = 4_000
"""The commands of one kind in a round."""

_REPORTS = {
    "a sum": "SELECT sum(euros) FROM {orders} WHERE id < {rows}",
    "by state": "SELECT state::text, count(*), sum(euros) FROM {orders} WHERE id < {rows} GROUP BY 1 ORDER BY 1",
    "the best ten customers": (
        "SELECT customer, sum(euros) FROM {orders} WHERE id < {rows} GROUP BY 1 ORDER BY 2 DESC LIMIT 10"
    ),
    "tax, with a filter on text": "SELECT sum(euros * 1.19) FROM {orders} WHERE id < {rows} AND number LIKE '%7'",
    "units from nested lines": (
        "SELECT {sku}, sum({units}) FROM {orders}, {lines} WHERE id < {rows} GROUP BY 1 ORDER BY 1"
    ),
}
"""Each leaves out the orders that the callers add, so that both sides have the same result."""

_OUR_NAMES = {"orders": '"Order"', "lines": "unnest(lines) AS each(line)", "sku": "line.sku", "units": "line.units"}
_THEIR_NAMES = {
    "orders": "orders",
    "lines": "jsonb_array_elements(lines) AS line",
    "sku": "line->>'sku'",
    "units": "(line->'units')::int",
}


def run_reports(setting: Setting, *, rows: int) -> Result:
    """Compare five reports by `app.sql` with PostgreSQL's, both under load, and measure what they cost commands."""
    rows = setting.scale.count(rows)
    fill_app(setting, rows)
    statements = {name: each.format(rows=rows, **_OUR_NAMES) for name, each in _REPORTS.items()}
    with started(setting, 0) as server:

        def ours(name: str) -> Any:
            return server.post("/queries/report_by_sql", {"statement": statements[name]}, PATIENT)["answer"]

        def loop() -> None:
            check(server.post("/queries/report", {"below": rows}, {"Ropewalk-Deadline": "300"})["answer"], total)

        total = sum(range(rows))
        with calling(partial(AppCaller, server.url), rows) as traffic:
            setting.tell("the first report")
            first_s = _took_s(partial(ours, "a sum"))
            results = {name: ours(name) for name in _REPORTS}
            ours_ms = {name: _median_ms(setting, partial(ours, name)) for name in _REPORTS}
            setting.tell("a loop in Python")
            loop_s = _took_s(loop)
        check(traffic.refusals, [])
        alone, beside = _command_rates(setting, server, rows, [partial(ours, name) for name in _REPORTS])
    with filled_postgresql(setting, rows) as database, calling(partial(SqlCaller, address(setting.folder)), rows):

        def theirs(name: str) -> Any:
            return [list(map(str, row)) for row in database.execute(_REPORTS[name].format(rows=rows, **_THEIR_NAMES))]

        check({name: theirs(name) for name in _REPORTS}, results)
        theirs_ms = {name: _median_ms(setting, partial(theirs, name)) for name in _REPORTS}

    def compared(subject: str, our_ms: float, their_ms: float, **limits: Any) -> Measure:
        name, details = f"{rows:,} orders, {subject}, against PostgreSQL", {"ours_ms": our_ms, "theirs_ms": their_ms}
        return Measure(name, "times as fast", their_ms / our_ms, details=details, **limits)

    first = f"{rows:,} orders, the first report by app.sql after a start, for each row"
    commands = f"{rows:,} orders, commands a second while reports repeat, against none"
    rates = {"with_reports_per_s": beside, "without_per_s": alone}
    return Result(
        [
            compared("five reports by app.sql", sum(ours_ms.values()), sum(theirs_ms.values()), must=1.5, aim=4),
            *(compared(f"{name} by app.sql", ours_ms[name], theirs_ms[name]) for name in _REPORTS),
            Measure(first, "µs", first_s / rows * 1e6, False, must=7, aim=2),
            Measure(commands, "times", beside / alone, must=0.7, aim=0.9, details=rates),
            compared("a sum by a loop in Python", loop_s * 1e3, theirs_ms["a sum"]),
        ]
    )


def run_loop(setting: Setting, *, rows: int) -> Result:
    """Compare a query's loop over all orders with one over the same dataclasses from psycopg. Nothing else runs."""
    rows = setting.scale.count(rows)
    fill_app(setting, rows)
    code = imported(0)
    order, line, state = code["Order"], code["Line"], code["State"]
    with started(setting, 0) as server, filled_postgresql(setting, rows) as database:

        def ours() -> Any:
            return server.post("/queries/report", {"below": rows}, {"Ropewalk-Deadline": "300"})["answer"]

        def theirs() -> int:
            fetched = database.execute("SELECT id, number, customer, state, lines, euros FROM orders")
            orders = (
                order(id_, number, customer, state(name), [line(**each) for each in lines], euros)
                for id_, number, customer, name, lines, euros in fetched
            )
            return sum(int(each.euros * 100) for each in orders if each.id < rows)

        check([ours(), theirs()], [sum(range(rows))] * 2)
        rounds = [(_took_s(ours), _took_s(theirs)) for _ in range(setting.scale.rounds)]
    ours_us, theirs_us = (median(each) / rows * 1e6 for each in zip(*rounds, strict=True))
    name, details = f"a loop over {rows:,} orders, against psycopg", {"ours_us": ours_us, "theirs_us": theirs_us}
    return Result([Measure(name, "times as fast", theirs_us / ours_us, must=1.4, aim=2.5, details=details)])


def _command_rates(
    setting: Setting, server: Served, rows: int, reports: list[Callable[[], object]]
) -> tuple[float, float]:
    """Return the full rate of commands without reports, and while those follow each other without a pause."""

    def rate() -> float:
        return server.load("large_tables/order_states.lua", setting.scale.seconds, {"rows": rows}).per_second

    def repeat() -> None:
        for report in itertools.cycle(reports):
            if is_over.is_set():
                return
            report()

    alone, beside, is_over = [], [], threading.Event()
    for _ in range(setting.scale.rounds):
        setting.tell("commands")
        alone.append(rate())
        reports[0]()
        is_over.clear()
        with ThreadPoolExecutor(1) as pool:
            repeating = pool.submit(repeat)
            try:
                beside.append(rate())
            finally:
                is_over.set()
        repeating.result()
    return median(alone), median(beside)


def run_sql(setting: Setting, *, rows: int) -> Result:
    """Time the whole command under load: the first, which copies all rows, and later ones, which use that copy."""
    rows = setting.scale.count(rows)
    fill_app(setting, rows, release=_LAST_RELEASE)
    subject = f"{rows:,} orders, a report by ropewalk sql"
    with started(setting, _LAST_RELEASE) as server:
        command = [sys.executable, "-m", "ropewalk", "sql", "--url", server.url, "--csv", "--raw"]
        command.append(f'SELECT sum(cents) FROM "Order" WHERE id < {rows}')

        def report() -> None:
            done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True)
            check(int(done.stdout.split()[-1]), sum(range(rows)))

        setting.tell("the first copy")
        with calling(partial(AppCaller, server.url), rows) as traffic:
            first_s = _took_s(report)
            later_s = median(_took_s(report) for _ in range(setting.scale.rounds))
    check(traffic.refusals, [])
    return Result(
        [
            Measure(f"{subject}: the first, with its copy", "s", first_s, False),
            Measure(f"{subject}: duration", "s", later_s, False),
            Measure(f"{subject}: callers' p99", "ms", traffic.p99_ms, False),
        ]
    )


def run_totals(setting: Setting, *, rows: int) -> Result:
    """Build an index with totals, and compare its groups with PostgreSQL's GROUP BY. Both answer under load."""
    rows = setting.scale.count(rows)
    ids = {"open": range(0, rows, 2), "paid": range(1, rows, 2)}
    expected = {state: [len(each), sum(each)] for state, each in ids.items() if each}
    fill_app(setting, rows)
    setting.tell("the index")
    with started(setting, 0, index="totals") as server:
        build_s = wait_for_pass(server)

        def from_totals() -> Any:
            return server.post("/queries/dashboard", {}, PATIENT)["answer"]

        check(from_totals(), expected)
        with calling(partial(AppCaller, server.url), rows):
            ours_ms = _median_ms(setting, from_totals)
    with filled_postgresql(setting, rows) as database:

        def by_scan() -> Any:
            return {state: totals for state, *totals in database.execute(_GROUP_BY)}

        check(by_scan(), expected)
        with calling(partial(SqlCaller, address(setting.folder)), rows):
            theirs_ms = _median_ms(setting, by_scan)
    subject = f"{rows:,} orders, count and sum by state"
    ratio = theirs_ms / ours_ms
    return Result(
        [
            Measure(f"{subject}: from totals", "ms", ours_ms, False),
            Measure(f"PostgreSQL, {subject}: GROUP BY, which scans", "ms", theirs_ms, False),
            Measure(f"{subject}: totals against PostgreSQL's scan", "times as fast", ratio, must=10, aim=100),
            Measure(f"{rows:,} orders: building an index with totals, without callers", "s", build_s, False),
        ]
    )


def run_commands(setting: Setting) -> Result:
    """Compare the processor time of commands whose index has totals with those whose index is plain."""
    costs_us = asyncio.run(_command_costs_us(setting))
    measures = []
    for what in "a new order", "a change of state":
        plain_us, totals_us = (median(costs_us[index, what][1:]) for index in ("plain", "totals"))
        name, details = f"{what} with totals, against a plain index", {"plain_us": plain_us, "totals_us": totals_us}
        measures.append(Measure(name, "times as long", totals_us / plain_us, False, 1.3, 1.1, details=details))
    return Result(measures)


async def _command_costs_us(setting: Setting) -> dict[tuple[str, str], list[float]]:
    """Return the cost of each round, by index and command. The first round warms up."""
    count, costs_us = setting.scale.count(_COMMANDS), dict[tuple[str, str], list[float]]()
    apps = {index: imported(0, index) for index in ("plain", "totals")}
    async with AsyncExitStack() as stack:
        for index, code in apps.items():
            await stack.enter_async_context(code["app"].open(f"sqlite:{setting.folder / index}"))
        for number in range(2 * setting.scale.rounds + 1):
            setting.tell(f"round {number}")
            ids = range(number * count, (number + 1) * count)
            for index, code in apps.items():
                calls = {
                    "a new order": [partial(code["place"].call, id_, id_ + 1) for id_ in ids],
                    "a change of state": [partial(code["change_state"].call, id_) for id_ in ids],
                }
                for what, each in calls.items():
                    done = await drive(iter(each), callers=_CALLERS, work_per_call=1)
                    costs_us.setdefault((index, what), []).append(done.processor_s / done.work * 1e6)
    return costs_us


def _median_ms(setting: Setting, work: Callable[[], object]) -> float:
    """Return the median time of some work, which is repeated with pauses for the length of a round."""
    ends_s, took_s = time.monotonic() + setting.scale.seconds, [_took_s(work)]
    while time.monotonic() < ends_s:
        time.sleep(0.01)
        took_s.append(_took_s(work))
    return median(took_s) * 1e3


def _took_s(work: Callable[[], object]) -> float:
    began_s = time.perf_counter()
    work()
    return time.perf_counter() - began_s
