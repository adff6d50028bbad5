"""The service of the data in `stored/`, which release 0.2.0 wrote, and how that data is put into an engine."""

from collections.abc import Mapping
from pathlib import Path

import msgspec

from ropewalk import Applied, At, Entry, Send, Service
from ropewalk.core.chain import Position
from ropewalk.storage.local.memory import MemoryEngine, MemoryLog
from ropewalk.storage.ports.engine import Storage


class _WholeLog(MemoryLog):
    async def trim(self, *, through: Position) -> None:
        pass


class WholeLogs(MemoryEngine):
    """An engine that deletes no record, so that a start can do without snapshots."""

    def __init__(self) -> None:
        super().__init__()
        self._logs: dict[tuple[str, int], MemoryLog] = {}

    async def open(self, service: str, partition: int) -> Storage:
        storage = await super().open(service, partition)
        log = self._logs.setdefault((service, partition), _WholeLog())
        return storage._replace(log=log)


class Count(msgspec.Struct, frozen=True, tag=True):
    key: str


class CountLater(msgspec.Struct, frozen=True, tag=True):
    key: str
    by_message: bool = False


class Undeclared(msgspec.Struct, frozen=True, tag=True):
    key: str


def apply(counts: Mapping[str, int], entry: Entry[Count | CountLater | Undeclared]) -> Applied[int]:
    match entry.command:
        case CountLater(key, by_message):
            later = Send(key, Undeclared(key)) if by_message else At(entry.time_ns + 10**9, Undeclared(key))
            return Applied(0, effects=[later])
        case Count(key) | Undeclared(key):
            return Applied(counts.get(key, 0) + 1, {key: counts.get(key, 0) + 1})


def tally(*, messages: object = None) -> Service:
    return Service.keyed("tally", commands=Count | CountLater, messages=messages, value=int, reply=int, apply=apply)


async def engine_with(name: str, *, has_snapshot: bool) -> MemoryEngine:
    """Load a file whose paragraphs are `record` or `snapshot POSITION`, and then hexadecimal digits."""
    engine = WholeLogs()
    storage = await engine.open("tally", 0)
    for paragraph in (Path(__file__).parent / "stored" / name).read_text().split("\n\n"):
        heading, _, digits = paragraph.partition("\n")
        if heading == "record":
            await storage.log.append(bytes.fromhex(digits))
        elif has_snapshot:
            await storage.snapshots.write(Position(int(heading.split()[1])), [bytes.fromhex(digits)])
    return engine
