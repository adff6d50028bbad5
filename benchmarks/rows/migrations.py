"""Four deploys and two reports on a large table under load, in `benchmarks.large_tables.orders` and in PostgreSQL."""

import time
from collections.abc import Callable, Iterator
from functools import partial
from operator import ne
from statistics import median

from benchmarks.large_tables.order_callers import AppCaller, SqlCaller, calling
from benchmarks.large_tables.order_servers import (
    PATIENT,
    SETTLE_S,
    fill_app,
    filled_postgresql,
    imported,
    started,
    wait_for_pass,
)
from benchmarks.large_tables.people import check
from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.serving import Served
from ropewalk.advice.measurement.postgresql import address
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.schema import Schema
from ropewalk.app.state_machine.deploys.migrations import reconciled
from ropewalk.core.lsm.ordered_store import OrderedStore

_BATCH_ROWS = 500
_SAMPLED_ROWS = 1_000

_DEPLOYS = {
    "a new field": ("ALTER TABLE orders ADD note text NOT NULL DEFAULT ''", ""),
    "an enum member": ("ALTER TYPE state ADD VALUE 'refunded'", ""),
    "a nested rename": (
        "",
        "lines = (SELECT jsonb_agg(line - 'units' || jsonb_build_object('quantity', line -> 'units')) "
        "FROM jsonb_array_elements(lines) line)",
    ),
    "a conversion": ("ALTER TABLE orders ADD cents bigint", "cents = euros * 100"),
}
"""The releases of the app, each with PostgreSQL's change of the schema and its assignment to each row."""


def run(setting: Setting, *, rows: int, partitions: int = 1) -> Result:
    """Deploy each release in turn, on the same data. With one partition, do the same in PostgreSQL."""
    rows = setting.scale.count(rows)
    measures = list(_in_app(setting, rows, partitions))
    if partitions == 1:
        measures += _in_postgresql(setting, rows)
        values, name = {each.name: each.value for each in measures}, f"{rows:,} orders, a conversion: duration"
        ratio = values[name] / values[f"PostgreSQL, {name}"]
        measures.append(Measure(f"{name}, against PostgreSQL", "times as long", ratio, False, 2, 1))
    return Result(measures)


def run_pass(setting: Setting, *, rows: int) -> Result:
    """Measure only the conversion, as for a comparison with another commit."""
    rows, release = setting.scale.count(rows), len(_DEPLOYS)
    fill_app(setting, rows, release=release - 1)
    with started(setting, release) as server, calling(partial(AppCaller, server.url), rows) as traffic:
        pass_s = wait_for_pass(server)
    check(traffic.refusals, [])
    name = f"{rows:,} orders, a conversion alone"
    return Result(
        [
            Measure(f"{name}: duration", "s", pass_s, False),
            Measure(f"{name}: callers' p99", "ms", traffic.p99_ms, False),
        ]
    )


def run_comparison(setting: Setting, *, rows: int) -> Result:
    """Restart an app with a computed index, which is compared with its rows, and then convert those without it."""
    rows, release = setting.scale.count(rows), len(_DEPLOYS)
    fill_app(setting, rows, release=release - 1, index="computed")
    with started(setting, release - 1, index="computed") as idle:
        _, cpu_s = _wait_for_comparison(idle)
    with (
        started(setting, release - 1, index="computed") as server,
        calling(partial(AppCaller, server.url), rows) as comparing,
    ):
        comparison_s, _ = _wait_for_comparison(server)
    with started(setting, release - 1) as plain:
        pass
    with started(setting, release) as server, calling(partial(AppCaller, server.url), rows) as converting:
        wait_for_pass(server)
    check([*comparing.refusals, *converting.refusals], [])
    name = f"{rows:,} orders, the comparison of a unique index"
    return Result(
        [
            Measure(f"{name}: added to a restart", "s", max(0.0, idle.start_s - plain.start_s), False, must=1),
            Measure(f"{name}: processor time", "s", cpu_s, False),
            Measure(f"{name}: duration under load", "s", comparison_s, False),
            Measure(f"{name}: callers' p99", "ms", comparing.p99_ms, False, must=converting.p99_ms),
            Measure(f"{name}: callers' p99 in a conversion instead", "ms", converting.p99_ms, False),
        ]
    )


def _wait_for_comparison(server: Served) -> tuple[float, float]:
    """Return the time and the server's processor time until the comparison last advanced."""
    began_s = seen_s = time.monotonic()
    pages, first_cpu_s = server.post("/queries/compared", {}, PATIENT)["answer"]
    last_cpu_s = first_cpu_s
    while time.monotonic() < seen_s + SETTLE_S:
        time.sleep(0.1)
        done, cpu_s = server.post("/queries/compared", {}, PATIENT)["answer"]
        if done != pages:
            pages, seen_s, last_cpu_s = done, time.monotonic(), cpu_s
    return seen_s - began_s, last_cpu_s - first_cpu_s


def run_conversion(setting: Setting) -> Result:
    """Compare the processor time of converting a stored row with that of decoding it."""
    store = OrderedStore()
    first = imported(0)
    schema = reconciled(Schema(), first["app"].code, store)
    table = StoredTable(first["app"].code.tables["Order"], schema.tables["Order"])
    jsons = [table.codec.dump(first["new_order"](each)) for each in range(2_000)]
    store.put(table.count_key, b"%d" % len(jsons))
    measures = []
    for release, change in enumerate(_DEPLOYS, 1):
        stored = [table.generation + each for each in jsons]
        code = imported(release)["app"].code
        schema = reconciled(schema, code, store)
        table = StoredTable(code.tables["Order"], schema.tables["Order"])
        jsons = [*map(table.json_of, stored)]
        rounds = [
            (_row_us(table.json_of, stored), _row_us(table.codec.load, jsons))
            for _ in range(5 * setting.scale.rounds)
        ]
        convert_us, decode_us = map(median, zip(*rounds, strict=True))
        name = f"an order, {change}: converting it, against decoding it"
        details = {"convert_us": convert_us, "decode_us": decode_us}
        measures.append(Measure(name, "times", convert_us / decode_us, False, 25, 8, details=details))
    return Result(measures)


def _row_us(work: Callable[[bytes], object], rows: list[bytes]) -> float:
    began_s = time.process_time()
    for each in rows:
        work(each)
    return (time.process_time() - began_s) / len(rows) * 1e6


def _in_app(setting: Setting, rows: int, partitions: int) -> Iterator[Measure]:
    subject = f"{rows:,} orders" + (f" on {partitions} partitions" if partitions > 1 else "")
    start = partial(started, setting, partitions=partitions)
    fill_app(setting, rows, partitions=partitions)
    restarts_s = []
    for _ in range(setting.scale.rounds):
        with start(0) as server:
            restarts_s.append(server.start_s)
            stored = _sample(server, rows)
    with start(0) as server, calling(partial(AppCaller, server.url), rows) as calm:
        time.sleep(setting.scale.seconds)
    yield Measure(f"{subject}: callers' p99", "ms", calm.p99_ms, False)
    slowed = partial(Measure, unit="ms", more_is_better=False, must=calm.p99_ms + 50, aim=calm.p99_ms + 10)
    refused = len(calm.refusals)
    for release, change in enumerate(_DEPLOYS, 1):
        setting.tell(change)
        with start(release) as server:
            with calling(partial(AppCaller, server.url), rows) as traffic:
                pass_s = wait_for_pass(server)
            before, stored = stored, _sample(server, rows)
        refused += len(traffic.refusals)
        name = f"{subject}, {change}"
        ratio = server.start_s / median(restarts_s)
        details = {"start_s": server.start_s}
        yield Measure(f"{name}: the start, against a restart", "times", ratio, False, 2, 1.1, details=details)
        yield Measure(f"{name}: duration", "s", pass_s, False)
        rewritten = 100 * sum(map(ne, before, stored)) / len(stored)
        yield Measure(f"{name}: rows rewritten", "%", rewritten, False, must=None if _DEPLOYS[change][1] else 0)
        yield slowed(f"{name}: callers' p99", value=traffic.p99_ms)
    reports_s = []
    for query, report in ("report", "a report"), ("report_by_values", "a report by values"):
        setting.tell(report)
        with start(len(_DEPLOYS)) as server, calling(partial(AppCaller, server.url), rows) as traffic:
            began_s = time.monotonic()
            check(server.post(f"/queries/{query}", {"below": rows}, PATIENT)["answer"], sum(range(rows)))
            reports_s.append(time.monotonic() - began_s)
        refused += len(traffic.refusals)
        yield Measure(f"{subject}, {report}: duration", "s", reports_s[-1], False)
        yield slowed(f"{subject}, {report}: callers' p99", value=traffic.p99_ms)
    name = f"{subject}, a report by values, against one by rows"
    yield Measure(name, "times as fast", reports_s[0] / reports_s[1], must=8, aim=30)
    yield Measure(f"{subject}: refused in all", "calls", refused, False, must=0)


def _sample(server: Served, rows: int) -> list[str]:
    """Return the stored bytes of some orders from all parts of the table."""
    keys = list(range(0, rows, max(1, rows // _SAMPLED_ROWS)))
    return list(server.post("/queries/stored_rows", {"keys": keys}, PATIENT)["answer"])


def _in_postgresql(setting: Setting, rows: int) -> Iterator[Measure]:
    connect = partial(SqlCaller, address(setting.folder))
    subject = f"PostgreSQL, {rows:,} orders"
    with filled_postgresql(setting, rows) as database:
        with calling(connect, rows) as calm:
            time.sleep(setting.scale.seconds)
        yield Measure(f"{subject}: callers' p99", "ms", calm.p99_ms, False)
        for change, (alteration, assignment) in _DEPLOYS.items():
            with calling(connect, rows) as traffic:
                began_s = time.monotonic()
                if alteration:
                    database.execute(alteration)
                if assignment:
                    update = f"UPDATE orders SET {assignment} WHERE id >= %s AND id < %s"
                    for first in range(0, rows, _BATCH_ROWS):
                        database.execute(update, [first, first + _BATCH_ROWS])
                took_s = time.monotonic() - began_s
                time.sleep(SETTLE_S)
            yield Measure(f"{subject}, {change}: duration", "s", took_s, False)
            yield Measure(f"{subject}, {change}: callers' p99", "ms", traffic.p99_ms, False)
        with calling(connect, rows) as traffic:
            began_s = time.monotonic()
            [(cents,)] = database.execute("SELECT sum(cents) FROM orders WHERE id < %s", [rows])
            took_s = time.monotonic() - began_s
        check(cents, sum(range(rows)))
        yield Measure(f"{subject}, a report: duration", "s", took_s, False)
        yield Measure(f"{subject}, a report: callers' p99", "ms", traffic.p99_ms, False)
