"""Reading of a derived feed (`ropewalk.core.derived_feed`). No write announces its events, so a reader polls.

Checked by: tests/systems/payments/routes/test_activity.py
"""

import asyncio
from collections.abc import Callable, Set
from typing import Final

import msgspec

from ropewalk.core.derived_feed import DerivedEvents, DeriveEvents
from ropewalk.core.partitioning import log_name
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.runtime.service.extensions import ExtensionKey
from ropewalk.runtime.service.handles import FeedPage, PartitionHandle, ServiceHandle
from ropewalk.storage.ports.read_levels import STRONG, ReadLevel, Stale

POLL_MIN_S: Final = 0.05
_POLL_MAX_S: Final = 0.5
"""The longest pause of a waiting reader, which delays the first event after a quiet time."""

_POLLED: Final = Stale(5.0)
"""The level of polls, which a healthy replica answers without its leader."""


class DerivedFeed(msgspec.Struct, frozen=True):
    """A feed with these `kinds` of events. The machine answers the query from `encode` with `DerivedEvents`."""

    name: str
    kinds: Set[str]
    encode: Callable[[DeriveEvents], bytes]

    def log_names(self, service: ServiceHandle) -> list[str]:
        """Return the name under which each partition's events are numbered."""
        return [log_name(self.name, number) for number in range(len(service.partitions))]

    async def read_ranges(self, service: ServiceHandle) -> dict[str, FeedPage]:
        """Return the range of each partition's numbers, by its name in `log_names`."""
        ranges = {}
        for log, partition in zip(self.log_names(service), service.partitions, strict=True):
            page = await self.read(partition, DeriveEvents(limit=0))
            ranges[log] = FeedPage((), page.oldest, page.last)
        return ranges

    async def read(self, partition: PartitionHandle, query: DeriveEvents, *, wait_s: float = 0.0) -> DerivedEvents:
        """Return a page, waiting up to `wait_s` seconds for a new entry. Raises NotAccepted if none can be read."""
        now_s = asyncio.get_running_loop().time
        ends_s, pause_s = now_s() + wait_s, POLL_MIN_S
        page = await self._read(partition, query, STRONG)
        while page.last == query.after and now_s() < ends_s:
            await asyncio.sleep(min(pause_s, ends_s - now_s()))
            pause_s = min(2 * pause_s, _POLL_MAX_S)
            polled = await self._read(partition, query, _POLLED)
            if polled.last > query.after:
                return polled
        return page

    async def _read(self, partition: PartitionHandle, query: DeriveEvents, level: ReadLevel) -> DerivedEvents:
        try:
            read = await partition.read(self.encode(query), level=level)
        except Rejected as error:
            raise NotAccepted(
                f"{partition.log_name} can't serve the feed {self.name} ({error}). Upgrade all nodes."
            ) from error
        return msgspec.msgpack.decode(read.answer, type=DerivedEvents)


DERIVED_FEED: Final = ExtensionKey[DerivedFeed | None]("ropewalk.derived_feed", default=None)
"""A service's derived feed, for its webhooks."""
