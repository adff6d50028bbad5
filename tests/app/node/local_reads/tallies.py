"""An app whose queries say which process has run them. TALLIES_RELEASE=2 is a deploy with a migration."""

import os
import sys
from datetime import datetime, timedelta
from decimal import Decimal

from msgspec import Struct
from msgspec.structs import replace

from ropewalk import App
from ropewalk.app.node.local_reads import portable_queries
from ropewalk.app.node.optimistic.store_copy import PublishingStore
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.lsm.ordered_store import StoreSizes
from ropewalk.host.system import now_ns
from ropewalk.storage.ports.segment_store import open_store

RELEASE = int(os.environ.get("TALLIES_RELEASE", "1"))

UNIT = 1

# Else `os.getpid` would keep each query on the node.
portable_queries._PURE_PACKAGES.add("posix")

app = App("tallies")


class Tally(Struct):
    name: str
    value: int
    note: str = ""


class Pass(Struct):
    name: str
    until: datetime


tallies = app.table(Tally, key="name")
passes = app.table(Pass, key="name", expires="until")
if RELEASE > 1:
    by_value = tallies.index("value")


@app.command
def put(names: list[str], value: int, note: str = "") -> None:
    for name in names:
        if name in tallies:
            tallies[name].value, tallies[name].note = value, note
        else:
            tallies.add(Tally(name, value, note))


@app.command
def remove(name: str) -> None:
    del tallies[name]


@app.command
def admit(name: str, seconds: float) -> None:
    passes.add(Pass(name, app.now() + timedelta(seconds=seconds)))


@app.query(owner={"tally": "name"})
def value_of(name: str) -> tuple[int, int, int]:
    return tallies[name].value, RELEASE, os.getpid()


@app.query
def values() -> tuple[list[int], int]:
    return sorted({each.value for each in tallies}), os.getpid()


@app.query(needs="public")
def whoami() -> tuple[str, int]:
    caller = app.caller()
    return "" if caller is None else caller.name, os.getpid()


@app.query(needs="admin")
def audit() -> int:
    return os.getpid()


@app.query
def has_pass(name: str) -> tuple[bool, int]:
    return name in passes, os.getpid()


@app.query
def third() -> tuple[Decimal, int]:
    return Decimal(1) / 3, os.getpid()


@app.query
def home() -> tuple[str, int]:
    return os.environ.get("HOME", ""), os.getpid()


@app.query
def unit() -> tuple[int, int]:
    return UNIT, os.getpid()


@app.command
def set_unit(value: int) -> None:
    sys.modules[__name__].UNIT = value


@app.query(timeout_s=5)
def limited() -> int:
    return os.getpid()


@app.query
def report() -> int:
    app.sql('SELECT count(*) FROM "Tally"')
    return os.getpid()


@app.query
def share_of(name: str) -> float:
    return 1 / tallies[name].value


def with_small_store(service):
    """Make the store flush and compact after a few commands."""
    sizes = StoreSizes(memtable_bytes=8_000, file_bytes=4_000, step_bytes=500, runs_merged=3, caches_rows=True)

    def machine(shelf, place):
        store = PublishingStore.like(open_store(shelf, "app", sizes))
        store.folder = getattr(shelf, "real_folder", "")
        return AppMachine(app.code, store, place, now_ns=now_ns)

    return replace(service, machine=machine)
