"""Cached reads of partitions, so that console pages never slow a service down.

    Reads.ask(node, partition, query, kind)

A query that scans a large state blocks all other requests for some milliseconds. So its result is cached until the
partition changes, and at least long enough to keep the console's share of the time small. Without a replica here,
the leader answers, and only the time counts.

Promise:    a page waits at most `WAIT_S` for a partition, also if its leader hangs.
Checked by: tests/console/test_cached_reads.py
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from time import perf_counter
from types import GenericAlias
from typing import Any, Final, NamedTuple, TypeVar, cast

import msgspec

from ropewalk.core.codec import decode_value, encode_message
from ropewalk.errors import RopewalkError
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.panels import Panel, Show
from ropewalk.runtime.service.scatter_gather import ask_each
from ropewalk.storage.ports.read_levels import ANY_STALENESS

R = TypeVar("R")

WAIT_S: Final = 2.0

_PANEL_S: Final = 1.0
"""The minimum time for which a system's panel is cached."""

_PANEL_S_MAX: Final = 5.0
"""The maximum time. On a busy node a panel mostly waits, and would otherwise stand still for minutes."""

_SCAN_S_MAX: Final = 60.0
"""The maximum time for which the result of a scan is cached."""

_SCANS_KEPT: Final = 32
_KEPT: Final = 256
_SHARE: Final = 50
"""Results are cached for this multiple of their query's duration, limiting it to 2 % of the time."""

_BYTES_MAX: Final = 4_194_304


class _Answer(NamedTuple):
    position: int
    until_s: float
    encoded: bytes


class Reads:
    """A bounded cache of the latest query results and panels."""

    def __init__(self) -> None:
        self._kept: OrderedDict[tuple[str, bytes], _Answer] = OrderedDict()
        self._now_s = asyncio.get_running_loop().time
        self._bytes = 0
        self._panels: dict[str, tuple[float, Panel]] = {}
        self._scans: dict[Hashable, tuple[float, object]] = {}
        self._scanning = asyncio.Lock()

    async def ask(self, node: Node, partition: int, query: msgspec.Struct, kind: object) -> Any:
        """Query one partition, or return the cached result."""
        asked = node.partitions[partition]
        encoded = encode_message(query)
        name = asked.log_name, encoded
        known, local = self._kept.get(name), replica_of(asked)
        position = None if local is None else local.partition.applied.position
        if known is None or (known.position != position and self._now_s() >= known.until_s):
            began_s = perf_counter()
            read = await asked.read(encoded, level=ANY_STALENESS, deadline_s=WAIT_S)
            kept_s = _SHARE * (perf_counter() - began_s)
            # A remote read may have spent its time waiting for a new leader.
            known = _Answer(read.position, self._now_s() + (kept_s if local else min(kept_s, WAIT_S)), read.answer)
            self._keep(name, known)
        return decode_value(known.encoded, kind)

    async def rows(self, node: Node, query: msgspec.Struct, row: type[R], missing: list[str]) -> list[R]:
        """Query every partition, and return all rows in partition order.

        A partition that fails to reply doesn't block the page: its name is appended to `missing`.
        """
        kind = GenericAlias(list, (row,))

        async def ask(partition: int) -> list[R]:
            try:
                rows: list[R] = await self.ask(node, partition, query, kind)
            except RopewalkError:
                missing.append(node.partitions[partition].log_name)
                return []
            return rows

        return [row for rows in await ask_each(node.partitions, ask) for row in rows]

    async def scan(self, name: Hashable, read: Callable[[], Awaitable[R]]) -> R:
        """Return the result of a `read` of many pages, which is cached for a multiple of its duration."""
        async with self._scanning:
            known = self._scans.pop(name, None)
            if known is None or self._now_s() >= known[0]:
                began_s = perf_counter()
                result = await read()
                known = self._now_s() + min(_SHARE * (perf_counter() - began_s), _SCAN_S_MAX), result
            self._scans[name] = known
            if len(self._scans) > _SCANS_KEPT:
                del self._scans[next(iter(self._scans))]
            return cast(R, known[1])

    async def panel(self, node: Node, show: Show) -> Panel:
        """Return a service's panel, rebuilding it if the cached one has expired."""
        known = self._panels.get(node.name)
        if known is not None and self._now_s() < known[0]:
            return known[1]
        began_s = perf_counter()
        try:
            async with asyncio.timeout(WAIT_S):
                panel = await show(node)
        except (TimeoutError, RopewalkError) as error:
            panel = Panel("No answer now", str(error) or f"It took longer than {WAIT_S:g} s.", needs_look=True)
        took_s = perf_counter() - began_s
        self._panels[node.name] = self._now_s() + min(max(_PANEL_S, _SHARE * took_s), _PANEL_S_MAX), panel
        return panel

    def forget(self) -> None:
        """Clear the cached query results, so that a change just made here is visible."""
        self._kept.clear()
        self._scans.clear()
        self._bytes = 0

    def _keep(self, name: tuple[str, bytes], answer: _Answer) -> None:
        before = self._kept.pop(name, None)
        self._bytes += len(answer.encoded) - (len(before.encoded) if before else 0)
        self._kept[name] = answer
        while len(self._kept) > _KEPT or (self._bytes > _BYTES_MAX and len(self._kept) > 1):
            _, oldest = self._kept.popitem(last=False)
            self._bytes -= len(oldest.encoded)
