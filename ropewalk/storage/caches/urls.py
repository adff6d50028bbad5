"""Cache URLs, and a context manager that opens them.

    memory:                                                     in this process
    redis://[USER:PASSWORD@]HOST[:PORT][/N]                     Redis or a compatible server; N is the database
    redis+cluster://[USER:PASSWORD@]HOST[:PORT],…               some nodes of a Redis Cluster
    redis+sentinel://[USER:PASSWORD@]HOST[:PORT],…/PRIMARY[/N]  sentinels, and the name of their primary
    memcached://HOST[:PORT]                                     Memcached

`rediss` in place of `redis` is for TLS. TLS, Cluster and Sentinel need the extra `redis`.

Checked by: tests/storage/caches/test_caches.py
"""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final
from urllib.parse import SplitResult, unquote, urlsplit

from ropewalk.errors import Rejected
from ropewalk.host.tasks import background_tasks
from ropewalk.net.urls import split_servers_url, without_password
from ropewalk.storage.caches.connection import CacheServer
from ropewalk.storage.caches.memcached import Memcached
from ropewalk.storage.caches.memory import MemoryCache
from ropewalk.storage.caches.port import WAIT_S, Cache
from ropewalk.storage.caches.redis import Redis, RedisAddress

if TYPE_CHECKING:
    from ropewalk.storage.caches.redis_client import RedisCache

MEMORY: Final = "memory:"

_REDIS_PORT: Final = 6_379
_SENTINEL_PORT: Final = 26_379
_MEMCACHED_PORT: Final = 11_211

_REDIS_FORMS: Final = re.compile(r"rediss? \d*|rediss?\+cluster |rediss?\+sentinel [^/]+(/\d+)?")
"""A scheme and, after a space, the paths that it allows."""


@asynccontextmanager
async def open_cache(url: str = MEMORY, *, wait_s: float = WAIT_S) -> AsyncIterator[Cache]:
    """Open the cache at a URL. While its server is unreachable, every lookup is a miss.

    A server that does not respond within `wait_s` is skipped briefly. Raises Rejected if the URL is invalid.
    """
    if url == MEMORY:
        yield MemoryCache()
        return
    server = _server_at(url, wait_s=wait_s)
    tried = asyncio.Event()
    async with background_tasks(server.run(tried)):
        await tried.wait()
        yield server


def _server_at(url: str, *, wait_s: float) -> CacheServer | RedisCache:
    address = None
    with suppress(ValueError):
        parts = split_servers_url(url) if "+" in url.partition(":")[0] else urlsplit(url)
        path = parts.path.strip("/")
        if parts.scheme == "memcached" and not path:
            return CacheServer(*_host_and_port(parts, _MEMCACHED_PORT), Memcached(), wait_s=wait_s)
        if _REDIS_FORMS.fullmatch(f"{parts.scheme} {path}"):
            address = _redis_address(parts, path)
    if address is None:
        raise Rejected(
            f"Invalid cache {without_password(url)!r}. Use redis://HOST:PORT, rediss://HOST:PORT, "
            f"redis+cluster://HOST:PORT, redis+sentinel://HOST:PORT/PRIMARY, memcached://HOST:PORT or {MEMORY}"
        )
    if parts.scheme == "redis":
        return CacheServer(*address.servers[0], Redis(address.user, address.password, path), wait_s=wait_s)
    from ropewalk.storage.caches.redis_client import RedisCache

    return RedisCache(address, wait_s=wait_s)


def _redis_address(parts: SplitResult, path: str) -> RedisAddress:
    """Parse a Redis URL. Raises ValueError for an invalid server or unsupported options."""
    scheme, _, topology = parts.scheme.partition("+")
    if parts.query and parts.scheme != "redis":
        raise ValueError("options are not supported")
    primary, _, database = path.partition("/") if topology == "sentinel" else ("", "", path)
    hosts = [urlsplit(f"//{host}") for host in parts.netloc.rpartition("@")[2].split(",")] if topology else [parts]
    return RedisAddress(
        [_host_and_port(host, _SENTINEL_PORT if primary else _REDIS_PORT) for host in hosts],
        unquote(parts.username or ""),
        unquote(parts.password or ""),
        int(database or 0),
        is_tls=scheme == "rediss",
        is_cluster=topology == "cluster",
        primary=unquote(primary),
    )


def _host_and_port(parts: SplitResult, default_port: int) -> tuple[str, int]:
    if not parts.hostname:
        raise ValueError("the host is missing")
    return parts.hostname, parts.port or default_port
