"""A keyed service with ten million values of 200 bytes on disk, and one with ten million request ids.

The large state is loaded in order and then overwritten once at random, so its files are those of a long run. Commands
add to random customers over HTTP, from wrk. Each figure is compared with a small state, in turn.
"""

import io
import os
import subprocess
import tarfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from pathlib import Path
from random import Random
from statistics import median
from typing import Any

from benchmarks.loads.filling import filling
from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.serving import ROOT, Served, served
from benchmarks.services import customers
from ropewalk.core import Retention, encode_value
from ropewalk.net.security.local_key import LOCAL_KEY_HEADER, key_at

_LARGE, _MEDIUM, _SMALL = 10_000_000, 100_000, 10_000
_RELEASE = "783a2c87"
_VALUE_BYTES = 200
_PAUSE_ROUNDS = 10
"""Rounds of load under which the longest pause is looked for: enough for several checkpoints."""


def run(setting: Setting) -> Result:
    """Measure checkpoint bytes, the rate, the longest pause, the start after `kill -9` and memory."""
    large, scale = setting.scale.count(_LARGE), setting.scale
    amplification = _fill(setting, large)
    for count in (_MEDIUM, _SMALL):
        _fill(setting, count)
    with (
        _serve(setting.folder / str(large), "on_disk") as big,
        _serve(setting.folder / str(_SMALL), "in_memory") as small,
    ):
        rounds = [
            [
                each.load("services/customers.lua", scale.seconds, {"keys": keys})
                for each, keys in ((big, large), (small, _SMALL))
            ]
            for _ in range(scale.rounds + 1)
        ]
        rate, small_rate = (median(each.per_second for each in side) for side in zip(*rounds[1:], strict=True))
        setting.tell("pauses")
        pause_s = _longest_pause_s(big, large, _PAUSE_ROUNDS * scale.seconds)
        small_pause_s = _longest_pause_s(small, _SMALL, _PAUSE_ROUNDS * scale.seconds)
        setting.tell("backup")
        key = {LOCAL_KEY_HEADER: key_at(big.url).key}
        with urllib.request.urlopen(
            urllib.request.Request(f"{big.url}/backup", headers=key, method="POST")
        ) as backup:
            while backup.read(1_048_576):
                pass
        peak_mb = big.peak_mb()
    (start_s, start_mb), (medium_start_s, _) = (_start_after_kill(setting, count) for count in (large, _MEDIUM))

    def at_most(what: str, unit: str, value: float, must: float, aim: float, **details: float) -> Measure:
        return Measure(f"{large:,} keys on disk: {what}", unit, value, False, must, aim, details=details)

    throughput = f"{large:,} keys on disk: single commands over HTTP, against 10,000 keys in memory"
    return Result(
        [
            at_most("peak memory, under load, in a backup and at start", "MB", max(peak_mb, start_mb), 500, 300),
            at_most("longest pause, against 10,000 keys", "times", pause_s / small_pause_s, 3, 1.5, ms=pause_s * 1e3),
            at_most(
                "start after kill -9, against 100,000 keys", "times", start_s / medium_start_s, 2, 1.2, s=start_s
            ),
            at_most("bytes of checkpoints for a changed key", "times its size", amplification, 4, 2),
            Measure(throughput, "%", 100 * rate / small_rate, must=50, aim=80, details={"commands/s": rate}),
        ]
    )


def run_ids(setting: Setting) -> Result:
    """Measure commands with ids after ten million ids, in turn with release 0.2.0, which remembers 100,000."""
    count, random = setting.scale.count(_LARGE), Random(1)
    with filling(customers.in_memory, setting.folder / "new") as filled:
        replies = filled.partition.replies
        replies.retention = Retention()
        for start in range(0, count, 10_000):
            ids = [(random.randbytes(16), bytes(16), b"\x01") for _ in range(min(10_000, count - start))]
            replies.adopt(ids, time_ns=time.time_ns())
            filled.checkpoint_if_due()
    release = _unpacked_release(setting.folder / "release")
    with (
        _serve(setting.folder / "new", "in_memory") as new,
        _serve(setting.folder / "old", "in_memory", release) as old,
    ):
        rounds = [
            [
                each.load("services/customers.lua", setting.scale.seconds, {"keys": _SMALL, "ids": 1})
                for each in (new, old)
            ]
            for _ in range(2 * setting.scale.rounds + 1)
        ]
    rate, old_rate = (median(each.per_second for each in side) for side in zip(*rounds[1:], strict=True))
    name = f"single commands with ids over HTTP after {count:,} ids, against 0.2.0"
    return Result([Measure(name, "%", 100 * rate / old_rate, must=80, aim=100, details={"commands/s": rate})])


def _fill(setting: Setting, count: int) -> float:
    """Write `count` keys, and overwrite as many at random. Return the bytes written per byte overwritten."""
    random = Random(count)
    with filling(customers.on_disk, setting.folder / str(count)) as filled:
        machine: Any = filled.partition.machine
        loaded_bytes = 0
        for step in range(2 * count):
            if step == count:
                loaded_bytes = filled.written_bytes
            if step % 1_000 == 0:
                filled.checkpoint_if_due()
                value = encode_value(customers.Customer(os.urandom(90).hex()[:179], 0))
            if step % 500_000 == 0:
                setting.tell(f"{step:,} of {2 * count:,} writes")
            machine._store.put(b"customer-%09d" % (step if step < count else random.randrange(count)), value)
        machine._state._table.count = count
    return (filled.written_bytes - loaded_bytes) / (count * (_VALUE_BYTES + len("customer-000000000")))


def _serve(folder: Path, kind: str, checkout: Path = ROOT) -> AbstractContextManager[Served]:
    arguments = ["ropewalk", "serve", f"benchmarks.services.customers:{kind}", "--engine", f"sqlite:{folder}"]
    return served(arguments, cwd=checkout, env={"PYTHONPATH": f"{checkout}:{ROOT}"})


def _longest_pause_s(server: Served, keys: int, seconds: float) -> float:
    """Return the longest wait of one more caller, while wrk loads the server."""
    longest_s = 0.0
    with ThreadPoolExecutor(1) as pool:
        load = pool.submit(server.load, "services/customers.lua", seconds, {"keys": keys})
        while not load.done():
            began = time.perf_counter()
            server.post("/commands/Add", {"customer": "probe"})
            longest_s = max(longest_s, time.perf_counter() - began)
            time.sleep(0.005)
        load.result()
    return longest_s


def _start_after_kill(setting: Setting, count: int) -> tuple[float, float]:
    """Return the median time of a start, and its memory, with 40,000 random commands after the checkpoint."""
    folder, random = setting.folder / str(count), Random(2)
    with _serve(folder, "on_disk") as server:
        for _ in range(setting.scale.count(800)):
            names = [f"customer-{random.randrange(count):09}" for _ in range(50)]
            server.post("/commands", [{"type": "Add", "customer": name} for name in names])
        server.process.kill()
    starts = []
    for _ in range(setting.scale.rounds):
        with _serve(folder, "on_disk") as server:
            starts.append((server.start_s, server.peak_mb()))
            server.process.kill()
    return median(seconds for seconds, _ in starts), max(mb for _, mb in starts)


def _unpacked_release(folder: Path) -> Path:
    """Unpack the package of release 0.2.0 from this clone's history."""
    archive = subprocess.run(["git", "archive", _RELEASE, "ropewalk"], cwd=ROOT, capture_output=True, check=True)
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extraction_filter = getattr(tarfile, "data_filter", None)
        files.extractall(folder)
    return folder
