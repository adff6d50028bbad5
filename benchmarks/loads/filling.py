"""Large states for benchmarks, written straight into a partition's stores: commands would take an hour."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from ropewalk import App, Service
from ropewalk.app.database.store.schema import SCHEMA
from ropewalk.app.database.store.totals import put_with_totals, totalled_prefixes
from ropewalk.core.chain import Position
from ropewalk.core.partition import Partition
from ropewalk.storage import SegmentStore, open_store
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.storage.ports.snapshots import write_snapshot

_ROWS_A_CHECKPOINT, _ROWS_A_REPORT = 500, 20_000


class Filling:
    """A partition that is being filled. `written_bytes` counts what its checkpoints would have written."""

    def __init__(self, service: Service, shelf: SegmentStore) -> None:
        self.partition = Partition(service.machine(shelf, service.places[0]))
        self.partition.replies.store = open_store(shelf, "replies")
        self.partition.begin_at(Position(1), partitions=1)
        self.written_bytes = 0
        self._shelf, self._put = shelf, shelf.put
        vars(shelf)["put"] = self._counted

    def _counted(self, name: str, content: bytes) -> None:
        self.written_bytes += len(content)
        self._put(name, content)

    def checkpoint_if_due(self) -> None:
        """Flush and remove obsolete files when a running node would, without syncing."""
        if self.partition.is_worth_saving:
            self.checkpoint()

    def checkpoint(self) -> None:
        """Flush, and remove obsolete files."""
        saved = self.partition.save()
        self.written_bytes += sum(map(len, saved.parts.values()))
        for name in set(self._shelf.names()).difference(saved.blobs):
            self._shelf.remove(name)


@contextmanager
def filling(service: Service, folder: Path) -> Iterator[Filling]:
    """Yield a new partition in a `sqlite:` folder, and write its snapshot when the block ends."""
    with asyncio.Runner() as runner:
        engine = SqliteEngine(folder)
        storage = runner.run(engine.open(service.name, 0))
        filled = Filling(service, storage.shelf)
        yield filled
        filled.checkpoint()
        runner.run(storage.log.skip(through=Position(1)))
        saved = filled.partition.save()
        runner.run(write_snapshot(storage.snapshots, storage.shelf, position=Position(1), saved=saved))
        runner.run(engine.close())


def fill_app(app: App, folder: Path, rows: Iterable[object], tell: Callable[[str], None]) -> None:
    """Put the bytes that commands would write for some rows straight into a new app's store."""
    with filling(app.service(), folder) as filled:
        machine: Any = filled.partition.machine
        schema, tables = machine.deployment.layout()
        by_type, totalled = {each.row_type: table for each, table in tables.items()}, totalled_prefixes(schema)
        counts = dict.fromkeys(tables.values(), 0)
        for number, row in enumerate(rows):
            if number % _ROWS_A_REPORT == 0:
                tell(f"{number:,} rows written")
            table = by_type[type(row)]
            counts[table] += 1
            key = table.key_of(row)
            writes = [table.prefix + key, table.generation + table.codec.dump_valid(row)]
            for entry in filter(None, table.entries_of(row, key)):
                writes += entry, key
            put_with_totals(machine.store, writes, totalled)
            if number % _ROWS_A_CHECKPOINT == 0:
                filled.checkpoint_if_due()
        machine.store.put_all([SCHEMA, msgspec.msgpack.encode(schema)])
        for table, count in counts.items():
            machine.store.put_all([table.count_key, b"%d" % count if count else b""])
