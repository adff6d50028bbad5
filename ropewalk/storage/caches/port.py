"""The cache port: bytes by key, which may be missing or stale at any time.

    async with open_cache("redis://127.0.0.1") as cache:
        cache.put("/variants/roses", entry)
        entry = await cache.get("/variants/roses")

Entries are never deleted, since an unreachable server would miss the request. Instead, the reader decides from an
entry's own metadata whether it is still valid (`ropewalk.storage.indexes.change_log`).

Promise:    no call raises or waits long if the server is down, full or slow: `get` then returns None.
Not given:  that a stored value is still there, or that `get` returns the latest one.
Checked by: tests/storage/caches/test_caches.py, on every engine
"""

from typing import Final, Protocol

from ropewalk.errors import invariant

CACHE_BYTES_MAX: Final = 67_108_864
"""Capacity of an in-process cache, in bytes. The least recently used values are evicted."""

ENTRY_BYTES_MAX: Final = 524_288
"""Maximum size of a cached value. Memcached refuses more than a megabyte."""

ENTRY_S: Final = 60
"""How long a cache server retains a value.

A new version of a service may respond differently for the same data. The old version's responses expire after this
time.
"""

WAIT_S: Final = 0.1
"""The timeout for a cache server's response. Querying the service itself takes a few milliseconds."""

AWAY_S: Final = 1.0
"""How long a cache server is skipped after it fails."""

invariant(WAIT_S < AWAY_S, "a server that hangs is waited for in less than a tenth of the time")


class Cache(Protocol):
    """The port of a cache engine."""

    async def get(self, key: str) -> bytes | None:
        """Return a value that was put under this key, or None."""
        ...

    def put(self, key: str, value: bytes) -> None:
        """Store a value, if there is room."""
        ...
