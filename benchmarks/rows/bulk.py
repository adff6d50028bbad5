"""Bulk work on the table of `large_tables.people`: its time beside SQLite and release 0.4.0, and its memory."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from random import Random
from statistics import median
from typing import Any

import msgspec

from benchmarks.harness.commits import ROOT, baseline_tree
from benchmarks.large_tables import people
from benchmarks.loads.data_copies import clone_folder
from benchmarks.loads.filling import filling
from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.serving import served
from ropewalk.app.database.store.schema import SCHEMA

_ROWS, _INDEXED_ROWS, _MANY_ROWS = 1_000_000, 150_000, 10_000_000
_READ_ROWS = 2_000_000
"""Their keys and values alone have one and a half times the default cache's size."""


def run(setting: Setting) -> Result:
    """Measure an import, point reads, a scan and an index build, once each."""
    rows, ours = _whole_batches(setting, _ROWS), dict[str, float]()
    for work in "load", "read", "index":
        setting.tell(work)
        ours |= _microseconds(work, setting.folder / "app", rows)
    setting.tell("SQLite")
    sides = {"app": ours, "SQLite": _microseconds("sqlite", setting.folder, rows)}
    return Result(
        [
            Measure(f"{rows:,} rows, {work}: {side}", "µs a row", sides[side][work], False)
            for work in ours
            for side in sides
        ]
    )


def run_index(setting: Setting) -> Result:
    """Measure an index build against release 0.4.0, in turn, on copies of a folder that it has written."""
    rows, baseline, measures = _whole_batches(setting, _INDEXED_ROWS), baseline_tree(), []

    def build_us(tree: Path, partitions: int) -> float:
        setting.tell(f"{partitions} partitions, {tree.name}")
        shutil.rmtree(copy := setting.folder / "copy", ignore_errors=True)
        clone_folder(setting.folder / str(partitions), copy)
        os.sync()
        return _microseconds("index", copy, rows, partitions, tree)["index build"]

    for partitions, words in {1: "one partition", 4: "four partitions"}.items():
        _microseconds("load", setting.folder / str(partitions), rows, partitions, baseline)
        rounds = [[build_us(tree, partitions) for tree in (baseline, ROOT)] for _ in range(setting.scale.rounds)]
        old_us, new_us = map(median, zip(*rounds, strict=True))
        name = f"{rows:,} rows, index build on {words}, against release 0.4.0"
        details = {"row_us": new_us, "baseline_us": old_us}
        measures.append(Measure(name, "times", old_us / new_us, must=1.5, aim=5, details=details))
    return Result(measures)


def run_memory(setting: Setting) -> Result:
    """Measure a server's peak memory, with the default cache overfilled by lookups. A tenth of their rows change."""
    rows = _whole_batches(setting, _MANY_ROWS)
    _fill(setting, rows)
    ids = Random(1).sample(range(rows), min(rows, _READ_ROWS))
    with served(
        ["ropewalk", "serve", "benchmarks.large_tables.people:app", "--engine", f"sqlite:{setting.folder}"]
    ) as server:
        details = {"MB at the start": server.peak_mb()}
        for first in range(0, len(ids), people.BATCH_ROWS):
            some = ids[first : first + people.BATCH_ROWS]
            # A cache may keep only the rows that are read again.
            for _ in range(2):
                people.check(server.post("/queries/balance_of", {"ids": some})["answer"], sum(some))
            server.post("/commands/annotate", {"ids": some[::10]})
            setting.tell(f"{first:,} of {len(ids):,} rows read, {server.peak_mb():.0f} MB")
        name = f"{rows:,} rows, peak memory with a full cache of the default size"
        return Result([Measure(name, "MB", server.peak_mb(), False, must=500, details=details)])


def _whole_batches(setting: Setting, rows: int) -> int:
    return setting.scale.count(rows // people.BATCH_ROWS) * people.BATCH_ROWS


def _microseconds(work: str, folder: Path, rows: int, partitions: int = 1, tree: Path = ROOT) -> dict[str, float]:
    command = [sys.executable, "-m", "benchmarks.large_tables.people", *map(str, (work, folder, rows, partitions))]
    return msgspec.json.decode(subprocess.check_output(command, cwd=tree), type=dict[str, float])


def _fill(setting: Setting, rows: int) -> None:
    with filling(people.app.service(), setting.folder) as filled:
        machine: Any = filled.partition.machine
        schema, tables = machine.deployment.layout()
        table = tables[people.people.definition]
        machine.store.put_all([SCHEMA, msgspec.msgpack.encode(schema), table.count_key, b"%d" % rows])
        for first in range(0, rows, people.BATCH_ROWS):
            writes: list[bytes] = []
            for person in people.batch(first):
                writes += table.prefix + table.key_of(person), table.generation + table.codec.dump(person)
            machine.store.put_all(writes)
            filled.checkpoint_if_due()
            if first % 250_000 == 0:
                setting.tell(f"{first:,} of {rows:,} rows written")
