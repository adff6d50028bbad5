"""The one read cache that all ordered stores of this process share: its size, and its metrics.

Checked by: tests/storage/test_cache_budget.py
"""

import os
from collections.abc import Iterator
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from ropewalk.core.lsm.read_cache import ReadCache
from ropewalk.errors import Rejected
from ropewalk.host.memory_limit import memory_bytes_max
from ropewalk.observability.metrics import REGISTRY

CACHE_VARIABLE: Final = "ROPEWALK_CACHE_MB"
CACHE_MB_MAX: Final = 1_000_000

_MB: Final = 1_000_000
_DEFAULT_MB: Final = 256
_DEFAULT_MB_MIN: Final = 8

_MEMORY_SHARE: Final = 4
"""By default, a node's caches take at most one part in this many of its memory."""

_CACHE: Final = ReadCache(0)


def process_cache() -> ReadCache:
    """Return this process's cache. If it has no budget yet, it gets the default one."""
    if not _CACHE.bytes_max:
        set_cache_budget()
    return _CACHE


def set_cache_budget(cache_mb: int | None = None, *, workers: int = 1) -> None:
    """Size this process's cache as `resolve_cache_mb` says."""
    _CACHE.resize(resolve_cache_mb(cache_mb, workers=workers) * _MB)


def resolve_cache_mb(cache_mb: int | None, *, workers: int) -> int:
    """Return the argument, else ROPEWALK_CACHE_MB, else the default for so many workers on this machine.

    Raises Rejected for an invalid size.
    """
    name = "cache_mb"
    given: object = cache_mb
    if given is None and (text := os.environ.get(CACHE_VARIABLE, "").strip()[:40]):
        name, given = CACHE_VARIABLE, int(text) if text.isdecimal() else text
    if given is None:
        given = default_cache_mb(memory_bytes_max(), workers)
    if type(given) is not int or not 1 <= given <= CACHE_MB_MAX:
        raise Rejected(f"Invalid {name} {given!r}. Use a whole number of megabytes from 1 to {CACHE_MB_MAX}.")
    return given


def default_cache_mb(memory_bytes: int | None, workers: int) -> int:
    """Return the default budget of each worker, if all of them together may use this much memory."""
    if memory_bytes is None:
        return _DEFAULT_MB
    return max(_DEFAULT_MB_MIN, min(_DEFAULT_MB, memory_bytes // _MEMORY_SHARE // workers // _MB))


class _CacheCollector(Collector):
    def collect(self) -> Iterator[Metric]:
        name = "ropewalk_store_cache"
        yield GaugeMetricFamily(f"{name}_bytes", "Memory of the cached rows, blocks and indexes.", _CACHE.size)
        yield GaugeMetricFamily(f"{name}_bytes_max", "The store cache's budget: --cache-mb.", _CACHE.bytes_max)
        yield CounterMetricFamily(f"{name}_hits", "Rows, blocks and indexes found in the cache.", _CACHE.hits)
        yield CounterMetricFamily(f"{name}_misses", "Rows, blocks and indexes not found in the cache.", _CACHE.misses)
        yield CounterMetricFamily(f"{name}_evictions", "Cache entries evicted for lack of room.", _CACHE.evictions)


REGISTRY.register(_CacheCollector())
