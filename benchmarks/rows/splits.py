"""`ropewalk split --url` makes 8 partitions of 1, while callers use `benchmarks.partitions.meters`.

Each caller sends one HTTP request after another, and never retries. Half of them send idempotency keys. Of ten calls,
one is a query, and one changes two random rows. No two callers share a row, so every reply is predictable.
"""

import asyncio
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path
from random import Random
from statistics import median
from typing import Any
from urllib.parse import urlsplit

import msgspec

from benchmarks.loads.filling import filling
from benchmarks.loads.http_callers import Connection
from benchmarks.measures import Measure, Result, Setting
from benchmarks.partitions import meters
from benchmarks.rows.scaling import running_cluster
from benchmarks.servers.serving import Served, served
from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.database.store.schema import SCHEMA

_ROWS = 1_000_000
_PARTITIONS = 8
_CALLERS = 8
_PAGE_ROWS = 1_000
_APP = "benchmarks.partitions.meters:app"


def run(setting: Setting) -> Result:
    """On three nodes with NATS, drain the leader a few times and then split, under the same load."""
    return asyncio.run(_run(setting))


async def _run(setting: Setting) -> Result:
    rows, drains_s = setting.scale.count(_ROWS), []
    async with running_cluster(setting, 3, _APP, meters.app.name) as cluster:
        setting.tell(f"{rows:,} rows")
        for page in _pages(rows):
            await cluster.post("/commands/install", {"start": page.start, "stop": page.stop})
        callers = _Callers(rows)
        async with callers.calling(cluster.nodes):
            # Followers catch up meanwhile, which would make the first drain longer.
            await asyncio.sleep(setting.scale.seconds)
            for _ in range(setting.scale.rounds):
                [leader] = [each.name for each in await cluster.settled() if "meters/0" in each.leading]
                await callers.take_longest_s()
                for drained in True, False:
                    await cluster.post("/cluster/drain", {"node": leader, "drained": drained})
                drains_s.append(await callers.take_longest_s())
            setting.tell("splitting")
            before = callers.calls
            split_s = await _split(cluster.nodes[0])
            longest_s = await callers.take_longest_s()
        setting.tell("checking every row")
        callers.check(cluster.nodes[0], _pages(rows))
    name, drain_s = f"split of 1 partition into {_PARTITIONS}, {rows:,} rows, three nodes", median(drains_s)
    counts = {"calls": callers.calls - before, "split_s": split_s}
    waits = {"split_ms": longest_s * 1e3, "drain_ms": drain_s * 1e3}
    failed, note = len(callers.failures), " ".join(callers.failures[:1])
    return Result(
        [
            Measure(f"{name}: calls that fail or count twice", "calls", failed, False, 0, details=counts, note=note),
            Measure(f"{name}: longest wait, against a drain", "times", longest_s / drain_s, False, 5, 2, {}, waits),
        ]
    )


def run_memory(setting: Setting, *, is_idle: bool = False) -> Result:
    """Compare the peak memory of a process with all partitions, from its start to the end of the split."""
    small = setting.scale.count(_ROWS)
    (small_mb, small_s), (large_mb, large_s) = (_peak(setting, rows, is_idle) for rows in (small, 10 * small))
    name = f"split of 1 partition into {_PARTITIONS}: peak memory, {10 * small:,} rows against {small:,}"
    name += ", without callers" if is_idle else ""
    details = {"small_mb": small_mb, "large_mb": large_mb, "small_s": small_s, "large_s": large_s}
    return Result([Measure(name, "times", large_mb / small_mb, False, must=1.5, details=details)])


def _peak(setting: Setting, rows: int, is_idle: bool) -> tuple[float, float]:
    """Return the peak megabytes and the seconds of one split."""
    folder, callers = setting.folder / str(rows), _Callers(rows)

    async def split_under_load() -> float:
        async with callers.calling([node]):
            return await _split(node)

    setting.tell(f"{rows:,} rows")
    _fill(folder, rows)
    with served(["ropewalk", "serve", _APP, "--engine", f"sqlite:{folder}"], poll_s=0.1) as node:
        setting.tell("splitting")
        split_s, peak_mb = asyncio.run(_split(node) if is_idle else split_under_load()), node.peak_mb()
        callers.check(node, _pages(rows)[:100])
    if callers.failures:
        raise AssertionError(f"{len(callers.failures)} failures, such as: {callers.failures[0]}")
    return peak_mb, split_s


def _fill(folder: Path, rows: int) -> None:
    """Store the rows that `install` would, without a log."""
    with filling(meters.app.service(), folder) as filled:
        machine: Any = filled.partition.machine
        schema, tables = machine.deployment.layout()
        table = tables[meters.meters.definition]
        machine.store.put_all([SCHEMA, msgspec.msgpack.encode(schema), table.count_key, b"%d" % rows])
        for page in _pages(rows):
            writes: list[bytes] = []
            for id_ in page:
                writes += table.prefix + encode_key(id_), table.generation + table.codec.dump(meters.new_meter(id_))
            machine.store.put_all(writes)
            filled.checkpoint_if_due()


def _pages(rows: int) -> list[range]:
    return [range(start, min(rows, start + _PAGE_ROWS)) for start in range(0, rows, _PAGE_ROWS)]


async def _split(node: Served) -> float:
    """Run the command to its end, and return its seconds."""
    began_s, words = time.perf_counter(), ["split", "--url", node.url, "--partitions", str(_PARTITIONS), "--json"]
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "ropewalk", *words, stdout=asyncio.subprocess.PIPE
    )
    output, _ = await process.communicate()
    if process.returncode or msgspec.json.decode(output)["partitions"] != _PARTITIONS:
        raise AssertionError(f"The split ended with {process.returncode}: {output!r}")
    return time.perf_counter() - began_s


class _Callers:
    """The load, and its expected effects. `failures` describes each wrong response and each wrong row."""

    def __init__(self, rows: int) -> None:
        self.calls = 0
        self.failures: list[str] = []
        self._rows, self._ticks = rows, Counter[int]()
        self._longest_s, self._is_over = 0.0, False
        self._answered_s = [0.0] * _CALLERS

    @asynccontextmanager
    async def calling(self, nodes: Sequence[Served]) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as tasks:
            for caller in range(_CALLERS):
                tasks.create_task(self._call_repeatedly(caller, nodes[caller % len(nodes)].url))
            yield
            self._is_over = True

    async def take_longest_s(self) -> float:
        """Return the longest wait since the last call of this method, including the waits in progress."""
        now_s = time.perf_counter()
        while min(self._answered_s) < now_s:
            await asyncio.sleep(0.2)
        longest_s, self._longest_s = self._longest_s, 0.0
        return longest_s

    def check(self, node: Served, pages: Sequence[range]) -> None:
        """Compare the table's count, and the rows of its first pages, with the acknowledged calls."""
        if (count := node.post("/queries/count", {})["answer"]) != self._rows:
            self.failures.append(f"The table counts {count} rows.")
        after = None
        for page in pages:
            rows, after = node.post("/queries/survey", {"after": after, "limit": _PAGE_ROWS})["answer"]
            if [id_ for id_, _ in rows] != list(page):
                raise AssertionError(f"Rows are missing or repeated in {page}.")
            self.failures += [f"Row {id_} has {ticks} ticks." for id_, ticks in rows if ticks != self._ticks[id_]]

    async def _call_repeatedly(self, caller: int, url: str) -> None:
        random, address = Random(caller), urlsplit(url)
        reader, writer = await asyncio.open_connection(address.hostname, address.port)
        with closing(writer):
            while not self._is_over:
                kind = random.randrange(10)
                ids = random.sample(range(caller, self._rows, _CALLERS), 2 if kind == 1 else 1)
                key = random.randbytes(16).hex() if caller % 2 else ""
                began_s = time.perf_counter()
                await self._call(Connection(reader, writer), ids, key, is_query=kind == 0)
                self._answered_s[caller] = time.perf_counter()
                self._longest_s = max(self._longest_s, self._answered_s[caller] - began_s)
                self.calls += 1

    async def _call(self, connection: Connection, ids: list[int], key: str, *, is_query: bool) -> None:
        if is_query:
            status, body = await connection.post("/queries/ticks", msgspec.json.encode({"id": ids[0]}))
        else:
            arguments = msgspec.json.encode({"id": ids[0], "others": ids[1:]})
            status, body = await connection.post("/commands/tick", arguments, key=key)
            self._ticks.update(ids if status == 200 else ())
        expected = [self._ticks[each] for each in ids]
        if status != 200 or msgspec.json.decode(body)["answer" if is_query else "reply"] != expected:
            self.failures.append(f"{status} {body.decode()} for the rows {ids}, which have {expected} ticks.")
