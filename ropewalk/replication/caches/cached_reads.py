"""A read-through cache whose responses are at most a second old, with one load for concurrent requests.

    request ──► a fresh copy? ── yes ──► hit
                     │ no
                     ▼
              a load in progress? ─ no ──► load: every request from before it began gets the result
                     │ yes                       ▲
                     └──► wait: still fresh? ─ no ┘

A 404 is cached and invalidated like any other response.

In "Scaling Memcache at Facebook" (R. Nishtala et al., 2013), a lease from the cache server keeps a slow load from
restoring an old value. Here each copy records which changes it includes, so the server needs no leases.

Promise:    a result includes every change that was acknowledged a second before the request came.
Checked by: tests/replication/caches/test_cached_reads.py
"""

import asyncio
import enum
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

import msgspec

from ropewalk.core.codec import checksum
from ropewalk.errors import Failed, NotAccepted, RopewalkError
from ropewalk.host.tasks import Tasks
from ropewalk.replication.caches.invalidation import InvalidationListener
from ropewalk.storage.caches.memory import MemoryCache
from ropewalk.storage.caches.port import Cache
from ropewalk.storage.indexes.change_log import Mark

LOG = logging.getLogger("ropewalk")


class Copy(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A cached response, with the high-water marks that were known when its load began."""

    marks: tuple[Mark, ...]
    status: int
    headers: list[tuple[bytes, bytes]]
    etag: str
    body: bytes


class Loaded(NamedTuple):
    """The result of a load.

    `may_be_kept` is true if it describes the data, and not, for example, an overload.
    """

    status: int
    headers: list[tuple[bytes, bytes]]
    body: bytes
    may_be_kept: bool


class CacheStatus(enum.Enum):
    """How the cache served a read, as parameters of the Cache-Status header (RFC 9211)."""

    HIT = "hit"
    MISSED = "fwd=uri-miss"
    STALE = "fwd=stale"
    JOINED = "fwd=uri-miss; collapsed"


class Found(NamedTuple):
    """A response with its cache status."""

    copy: Copy
    how: CacheStatus


class _Load:
    """A cache load in progress, which concurrent readers can wait for."""

    def __init__(self) -> None:
        self.ended = asyncio.Event()
        self.copy: Copy | None = None
        self.error: RopewalkError | None = None


_DECODER = msgspec.msgpack.Decoder(Copy)
_ENCODER = msgspec.msgpack.Encoder()


class CachedReads:
    """Cached reads by key. Loads run in `tasks`, so they continue for others if the first caller leaves."""

    def __init__(self, cache: Cache, hearing: InvalidationListener, tasks: Tasks) -> None:
        self._cache = cache
        self._hearing = hearing
        self._tasks = tasks
        self._loads: dict[str, _Load] = {}

    def at_hand(self, key: str, subject: str) -> Copy | None:
        """Return the copy for `key` from the in-process cache, if it is still fresh."""
        kept = self._cache.at_hand(key) if isinstance(self._cache, MemoryCache) else None
        copy = _decoded(kept) if kept is not None else None
        return copy if copy is not None and self._hearing.is_true(copy.marks, subject) else None

    async def read(
        self, key: str, subject: str, load: Callable[[], Awaitable[Loaded]], *, deadline_s: float
    ) -> Found:
        """Return the cached copy for `key` if it is still fresh, or else the result of `load`.

        Raises what `load` raises, and NotAccepted if the deadline passes.
        """
        kept = await self._cache.get(key)
        copy = _decoded(kept) if kept is not None else None
        if copy is not None and self._hearing.is_true(copy.marks, subject):
            return Found(copy, CacheStatus.HIT)
        try:
            async with asyncio.timeout(deadline_s):
                copy, is_own = await self._loaded(key, subject, load)
        except TimeoutError:
            raise NotAccepted("The service did not answer in time. Ask again.") from None
        return Found(
            copy, CacheStatus.JOINED if not is_own else CacheStatus.MISSED if kept is None else CacheStatus.STALE
        )

    async def _loaded(self, key: str, subject: str, load: Callable[[], Awaitable[Loaded]]) -> tuple[Copy, bool]:
        """Join or start a load of `key`. Return its result, and whether this caller started it."""
        running = self._loads.get(key)
        if running is not None:
            await running.ended.wait()
            if running.error is not None:
                raise running.error
            if running.copy is not None and self._hearing.is_true(running.copy.marks, subject):
                return running.copy, False
            # It began before this caller asked, and something has changed: the next one is new enough.
            running = self._loads.get(key)
        is_own = running is None
        if running is None:
            running = self._loads[key] = _Load()
            self._tasks.create_task(self._load(key, running, load))
        await running.ended.wait()
        if running.copy is None:
            raise running.error or NotAccepted("This node is shutting down. Use another one.")
        return running.copy, is_own

    async def _load(self, key: str, running: _Load, load: Callable[[], Awaitable[Loaded]]) -> None:
        marks: Sequence[Mark] = self._hearing.marks
        try:
            loaded = await load()
            etag = f'"{checksum(loaded.body).hex()}"'
            running.copy = copy = Copy(tuple(marks), loaded.status, loaded.headers, etag, loaded.body)
            if loaded.may_be_kept and marks:
                self._cache.put(key, _ENCODER.encode(copy))
        except RopewalkError as error:
            running.error = error
        except Exception as error:
            # The supervisor: what goes wrong with one load is told to those who wait for it, and stops nobody else.
            LOG.exception("Loading %s", key)
            running.error = Failed(f"Internal error ({type(error).__name__}). Nothing was changed.")
        finally:
            del self._loads[key]
            running.ended.set()


def _decoded(kept: bytes) -> Copy | None:
    """Decode a cached copy. Return None if another version or another program wrote it."""
    try:
        return _DECODER.decode(kept)
    except msgspec.DecodeError:
        return None
