"""In-memory logs that several engines in one program share, as a cluster's processes would.

    shared = SharedMemory()
    async with open_node(service, shared.engine()) as first, open_node(service, shared.engine()) as second: …

Each engine stands for one process with its own disk: it has its own snapshots and segment store. The logs and the RPC
transport are shared. For tests and simulation: the data ends with the program.

Checked by: tests/storage/test_shared_memory.py
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Final

from ropewalk.core.chain import START, Position
from ropewalk.errors import OutcomeUnknown
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.rpc import Handler
from ropewalk.storage.local.identity import MemoryRegister
from ropewalk.storage.local.memory import MemoryLog, MemorySegmentStore, MemorySnapshots
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.snapshots import StoredSnapshots

Place = tuple[str, int]


class SharedMemory:
    """The in-memory logs and RPC transport that several engines share."""

    def __init__(self) -> None:
        self.logs: dict[Place, CommonLog] = {}
        self.storages: dict[Place, dict[object, Storage]] = {}
        self.switchboard = MemoryRpcTransport()
        self.roster: dict[str, bytes] = {}
        self.home_regions = 0, b""
        self.identity_register = MemoryRegister()
        self.numbers = count(1)

    def engine(self) -> SharedMemoryEngine:
        """Return a new engine, which stands for another process."""
        return SharedMemoryEngine(self)


class CommonLog(MemoryLog):
    """A shared log, with each process's retention position."""

    def __init__(self) -> None:
        super().__init__()
        self.not_needed: dict[object, Position] = {}
        self._news = asyncio.Event()

    async def append(self, payload: bytes) -> Position:
        """Append a record, and wake the waiting readers."""
        position = await super().append(payload)
        self._news.set()
        self._news = asyncio.Event()
        return position

    async def wait(self, *, after: Position, deadline_s: float) -> None:
        """Wait until there is a record after `after`, or until the timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(deadline_s):
                while await self.last() <= after:
                    await self._news.wait()


class SharedMemoryLog:
    """One process's handle on a shared log."""

    def __init__(self, common: CommonLog, owner: object) -> None:
        self._common = common
        self._owner = owner
        self.append = common.append
        self.read = common.read
        self.last = common.last
        self.wait = common.wait
        common.not_needed.setdefault(owner, START)

    async def trim(self, *, through: Position) -> None:
        """Release this process's hold on the records up to `through`, and delete those that no process needs."""
        not_needed = self._common.not_needed
        not_needed[self._owner] = max(through, not_needed.get(self._owner, START))
        await self._common.trim(through=min(not_needed.values()))

    async def skip(self, *, through: Position) -> None:
        """Make an empty log start after `through`."""
        await self._common.skip(through=through)
        self._common.not_needed[self._owner] = through

    async def close(self) -> None:
        """Do nothing: an in-memory engine has no resources to release."""


class SharedMemoryEngine:
    """The engine of one simulated process. Its data survives `close` and reopening."""

    def __init__(self, shared: SharedMemory) -> None:
        self._shared = shared
        self.member = f"member-{next(shared.numbers)}"
        self.switchboard: Final = shared.switchboard
        self.identity_register = shared.identity_register

    async def open(self, service: str, partition: int) -> Storage:
        """Open this process's storage for a partition."""
        common = self._shared.logs.setdefault((service, partition), CommonLog())
        storages = self._shared.storages.setdefault((service, partition), {})
        if self not in storages:
            storages[self] = Storage(SharedMemoryLog(common, self), MemorySnapshots(), MemorySegmentStore())
        common.not_needed.setdefault(self, START)
        others = [each for owner, each in storages.items() if owner is not self]
        storages[self].others = [StoredSnapshots(each.snapshots, each.shelf) for each in others]
        return storages[self]

    async def read_roster(self) -> Mapping[str, bytes]:
        """Return each node's roster entry by its name."""
        return dict(self._shared.roster)

    async def write_roster_entry(self, entry: bytes) -> None:
        """Store this node's roster entry."""
        self._shared.roster[self.member] = entry

    async def read_home_regions(self) -> tuple[int, bytes]:
        """Return the version and the document of the home regions."""
        return self._shared.home_regions

    async def write_home_regions(self, document: bytes, after: int) -> int | None:
        """Replace version `after` of the home regions. Return the new version, or None on a conflict."""
        if self._shared.home_regions[0] != after:
            return None
        self._shared.home_regions = after + 1, document
        return after + 1

    async def remove_member(self, member: str) -> None:
        """Delete another node's roster entry, and its holds on all logs."""
        self._shared.roster.pop(member, None)
        for common in self._shared.logs.values():
            for owner in [each for each in common.not_needed if getattr(each, "member", None) == member]:
                del common.not_needed[owner]

    def has_replica(self, service: str, partition: int) -> bool:
        """Return True if this engine has opened a partition, and not dropped it since."""
        return self in self._shared.storages.get((service, partition), {})

    async def drop_replica(self, service: str, partition: int) -> None:
        """Release this engine's hold on a partition's log, and delete its snapshots and blobs."""
        if self.has_replica(service, partition):
            del self._shared.storages[service, partition][self]
            self._shared.logs[service, partition].not_needed.pop(self, None)

    async def close(self) -> None:
        """Do nothing: an in-memory engine has no resources to release."""


class MemoryRpcTransport:
    """An in-memory RPC transport that calls handlers directly."""

    def __init__(self) -> None:
        self._handlers: dict[str, list[Handler]] = {}

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
        """Send a request to the first handler registered for `name`."""
        handlers = self._handlers.get(name)
        if not handlers:
            raise Unreachable(f"No node leads {name}.")
        try:
            async with asyncio.timeout(deadline_s):
                return await handlers[0](request)
        except TimeoutError:
            raise OutcomeUnknown(f"{name} did not answer within {deadline_s:.3g} s.") from None

    async def gather(self, name: str, request: bytes, *, wait_s: float) -> list[bytes]:
        """Send a request to all handlers of `name`, and return their responses."""
        del wait_s
        return [await handler(request) for handler in [*self._handlers.get(name, ())]]

    @asynccontextmanager
    async def answering(self, name: str, handler: Handler) -> AsyncIterator[None]:
        """Serve requests for `name` until the block ends."""
        handlers = self._handlers.setdefault(name, [])
        handlers.append(handler)
        try:
            yield
        finally:
            handlers.remove(handler)
