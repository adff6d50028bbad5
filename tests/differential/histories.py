"""Seeded histories, as lines of replies and of changes to the stored bytes. They also run on release 0.9.0.

python -m tests.differential.histories CALLS SEED…
"""

import logging
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from importlib import import_module
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory, mkdtemp
from typing import Any

import click
import msgspec
import pytest

import ropewalk
from examples import wholesale
from examples.wholesale.workload import Size, random_call
from ropewalk import App
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.schema import COUNTS, prefix_of
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.app.testing import AppTest
from ropewalk.core.lsm.ordered_store import OrderedStore, StoreSizes
from ropewalk.core.partitioning import PartitionId
from ropewalk.storage import FolderLock
from tests.differential import untidy

Step = tuple[str, dict[str, Any]] | App
"""A call, or code to deploy."""

VARYING = re.compile(r"(?<=would be invalid).*?Nothing was changed| and no __dict__ for setting new attributes")
"""A refusal may name any of a row's invalid fields. The release's Python has a shorter text for a missing slot."""

SMALL = {
    "memtable_bytes": 6_000,
    "file_bytes": 8_000,
    "section_bytes": 2_000,
    "block_bytes": 500,
    "step_bytes": 500,
    "runs_merged": 3,
}
SMALL_CACHE = {"cache_bytes": 10_000, "row_cache_bytes": 10_000}


def history(seed: int, calls: int) -> Iterator[str]:
    """Run a history. Odd seeds have four partitions, and the first two of every twenty run TPC-C."""
    partitions, is_tpcc = 4 if seed % 2 else 1, seed % 20 < 2
    app = wholesale.app if is_tpcc else untidy.build(seed, 1)
    steps = list(tpcc_steps(seed, calls) if is_tpcc else untidy_steps(seed, calls, partitions))
    before: dict[str, bytes] = {}
    with (
        small_stores(app, SMALL if seed % 3 else SMALL | SMALL_CACHE),
        app.test(now=untidy.NOW, partitions=partitions) as test,
    ):
        for number, step in enumerate(steps, 1):
            if isinstance(step, App):
                test.restart(app := step)
            else:
                yield VARYING.sub("", f"call {number}, {step}: {outcome(app, *step)}")
            test.advance(seconds=1)
            if number % (100 if is_tpcc else 10) == 0 or number == len(steps):
                after = dict(stored(test))
                changed = sorted({key for key, _ in before.items() ^ after.items()})
                yield from (f"stored after call {number}, {key}: {after.get(key)!r}" for key in changed)
                before = after


def tpcc_steps(seed: int, calls: int) -> Iterator[Step]:
    random, size = Random(seed), Size(2, customers=4, items=40)
    yield from (("populate", {"size": size, "part": part}) for part in range(len(wholesale.population.parts(size))))
    yield from (random_call(random, size) for _ in range(calls // 2))


def untidy_steps(seed: int, calls: int, partitions: int) -> Iterator[Step]:
    random = Random(seed)
    # On several partitions, concurrent commands may commit in any order.
    names = random.choices(["write", "read", "write_in_one_record"], [7, 2, partitions == 1], k=calls)
    for number, name in enumerate(["fill"] * 20 + names):
        if number == calls * 2 // 3:
            yield untidy.build(seed, 2)
        yield name, {"number": random.getrandbits(32)}


def outcome(app: App, name: str, arguments: dict[str, Any]) -> str:
    function: Any = app.code.commands.get(name) or app.code.queries[name]
    try:
        return f"returns {function.call_sync(**arguments)!a}"
    except (
        ropewalk.Refuse,
        ropewalk.app.AppUsageError,
        ValueError,
        TypeError,
        AttributeError,
        ArithmeticError,
    ) as error:
        return f"raises {type(error).__name__} {getattr(error, 'code', '')} {str(error)!a}"


def stored(test: AppTest) -> Iterator[tuple[str, bytes]]:
    """Yield the rows, counts and index entries of all partitions."""
    for number, machine in enumerate(test._machines):
        for name, table in machine.schema.tables.items():
            spaces = {"rows": prefix_of(table.number), "count": COUNTS + prefix_of(table.number)}
            spaces |= {index: prefix_of(each.number) for index, each in table.indexes.items()}
            for space, prefix in spaces.items():
                for key, value in machine.store.items(prefix, prefix + END):
                    yield f"partition {number}, {space} of {name}, {key.hex()}", value


@contextmanager
def small_stores(app: App, sizes: dict[str, Any]) -> Iterator[None]:
    """Give `app.test` a server's stores, with tiny memtables and files. It no longer reads all rows after a call."""

    def new_store() -> OrderedStore:
        files = import_module(FolderLock.__module__)  # Its path differs between the two releases.
        return app._machine(files.FileSegmentStore(Path(mkdtemp(dir=folder))), PartitionId(app.name)).store

    with TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        patch.setattr("ropewalk.app.application.StoreSizes", lambda **usual: StoreSizes(**usual | sizes))
        patch.setattr("ropewalk.app.testing.OrderedStore", new_store)
        patch.setattr("ropewalk.app.testing.check_together", lambda *_: None)
        patch.setattr("ropewalk.app.testing.forbidding_io", nullcontext)
        patch.setattr(AppMachine, "check", lambda _: None)
        patch.setattr(AppMachine, "check_invariants", lambda *_, **__: None)
        # A pause of the machine would end a record early.
        for name, module in [*sys.modules.items()]:
            if name.startswith("ropewalk.app.") and "RECORD_RUN_S" in vars(module):
                patch.setattr(module, "RECORD_RUN_S", 3_600)
        yield
        assert any(Path(folder).rglob("app-*")), "No memtable was flushed."


if __name__ == "__main__":
    logging.disable()
    click.echo(Path(ropewalk.__file__).parents[1])
    for each in sys.argv[2:]:
        click.echo(msgspec.json.encode(list(history(int(each), int(sys.argv[1])))).decode())
