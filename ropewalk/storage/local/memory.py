"""The in-memory engine, for tests and simulation. Its data ends with the process.

Fault injection wraps these classes (`ropewalk.testing.simulation.faults`).
"""

from collections.abc import Sequence

from ropewalk.core.chain import START, Position
from ropewalk.core.codec import checksum
from ropewalk.errors import Damaged, Rejected
from ropewalk.storage.local.identity import MemoryRegister
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.high_water_mark import Mark
from ropewalk.storage.ports.log import LogRecord, Trimmed


class MemoryLog:
    """An in-memory log."""

    def __init__(self) -> None:
        self._trimmed = START
        self._payloads: list[bytes] = []

    async def append(self, payload: bytes) -> Position:
        self._payloads.append(payload)
        return await self.last()

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        first = after - self._trimmed
        if first < 0:
            raise Trimmed(
                f"The records after {after} were deleted: those up to {self._trimmed} are in snapshots only.",
                begins=Position(self._trimmed + 1),
            )
        return [
            LogRecord(Position(after + 1 + index), payload)
            for index, payload in enumerate(self._payloads[first : first + limit])
        ]

    async def last(self) -> Position:
        return Position(self._trimmed + len(self._payloads))

    async def trim(self, *, through: Position) -> None:
        count = min(through - self._trimmed, len(self._payloads))
        if count > 0:
            del self._payloads[:count]
            self._trimmed = Position(self._trimmed + count)

    async def skip(self, *, through: Position) -> None:
        if await self.last() != START:
            raise Rejected(
                f"This log has {len(self._payloads)} records. Only an empty log can start at another position."
            )
        self._trimmed = through

    async def close(self) -> None:
        pass


class MemorySnapshots:
    """An in-memory snapshot store."""

    def __init__(self) -> None:
        self._kept: dict[Position, bytes] = {}

    async def write(self, position: Position, parts: Sequence[bytes | memoryview]) -> None:
        self._kept[position] = b"".join(parts)

    async def read(self, position: Position, *, bytes_max: int | None = None) -> bytes:
        if position not in self._kept:
            raise Damaged(f"There is no snapshot at position {position}.")
        return self._kept[position][:bytes_max]

    async def positions(self) -> Sequence[Position]:
        return sorted(self._kept)

    async def remove(self, position: Position) -> None:
        self._kept.pop(position, None)


class MemorySegmentStore:
    """An in-memory segment store."""

    def __init__(self) -> None:
        self._blobs: dict[str, bytes] = {}

    def put(self, name: str, content: bytes | memoryview) -> None:
        self._blobs[name] = bytes(content)

    def get(self, name: str) -> memoryview:
        return memoryview(self._blobs[name])

    def remove(self, name: str) -> None:
        self._blobs.pop(name, None)

    def names(self) -> list[str]:
        return sorted(self._blobs)

    async def sync(self, name: str) -> bytes:
        return checksum(self._blobs[name])


class MemoryMarker:
    """An in-memory high-water mark."""

    where = "this process's memory"

    def __init__(self) -> None:
        self._mark: Mark | None = None

    def write(self, position: Position, results: bytes) -> None:
        self._mark = Mark(position, results)

    def read(self) -> Mark | None:
        return self._mark


class MemoryEngine:
    """An in-memory engine. Reopening a partition returns the same storage, as a disk would."""

    def __init__(self) -> None:
        self._opened: dict[tuple[str, int], Storage] = {}
        self.identity_register = MemoryRegister()

    async def open(self, service: str, partition: int) -> Storage:
        new = Storage(MemoryLog(), MemorySnapshots(), MemorySegmentStore(), mark=MemoryMarker())
        return self._opened.setdefault((service, partition), new)

    async def close(self) -> None:
        pass
