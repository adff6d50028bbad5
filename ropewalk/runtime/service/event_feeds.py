"""The event feeds of a service that may be split while it is read.

    shop/0   1 2 3 ┊ 4 5        Some keys moved to shop/1 after event 3. A reader keeps the order of each key's
    shop/1         ┊ 1 2        events if it begins shop/1 only when it has processed that one.

Checked by: tests/app/state_machine/splits/test_events.py
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple, NoReturn

from ropewalk.core.partitioning import count_of
from ropewalk.errors import NotAccepted
from ropewalk.runtime.service.extensions import ExtensionKey
from ropewalk.runtime.service.handles import FeedPage, PartitionHandle, ServiceHandle
from ropewalk.storage.ports.read_levels import STRONG

_POLL_S: Final = 0.05
_END_S: Final = 5.0


class EventSealing(NamedTuple):
    """The functions with which a reader stores an event's JSON. `sealed` also takes the event's stamp."""

    sealed: Callable[[bytes, bytes], bytes]
    opened: Callable[[bytes], bytes]


EVENT_SEALING: Final = ExtensionKey("ropewalk.event_sealing", default=EventSealing(lambda json, _: json, bytes))


async def read_feeds(service: ServiceHandle) -> dict[str, FeedPage]:
    """Return the present range of each log's events, in order, also of those that this node has yet to open."""
    pages: dict[str, FeedPage] = {}
    while len(pages) < len(service.partitions):
        partition = service.partitions[len(pages)]
        page = pages[partition.log_name] = await partition.read_events(None)
        await discover_partitions(service, page)
    return pages


def is_interleaved(page: FeedPage) -> bool:
    """Return True if a page's events may follow those of other logs: see `ropewalk.events.merge`."""
    return page.topology is not None and count_of(page.topology.partitioning) > 1


async def read_ends(service: ServiceHandle) -> list[FeedPage]:
    """Return the range of each log's events as of a Strong read, which a deposed leader can't answer."""
    pages: list[FeedPage] = []
    while len(pages) < len(service.partitions):
        for page in await asyncio.gather(*map(_read_end, service.partitions[len(pages) :]), return_exceptions=True):
            if isinstance(page, BaseException):
                raise page
            pages.append(page)
            await discover_partitions(service, page)
    if any(each.topology is not None and count_of(each.topology.partitioning) > len(pages) for each in pages):
        raise NotAccepted(f"This node has not yet opened the new partitions of {service.name}.", retry_after_s=0.1)
    return pages


async def _read_end(partition: PartitionHandle) -> FeedPage:
    try:
        async with asyncio.timeout(_END_S):
            last = await partition.read_snapshot(lambda _, last: last, level=STRONG)
            return await partition.read_events(last, limit=1)
    except TimeoutError:
        raise NotAccepted(f"{partition.log_name} is down or overloaded: see /health.") from None


async def discover_partitions(service: ServiceHandle, page: FeedPage) -> None:
    """Have `service.partitions` include all that a page's partition knows of."""
    if page.topology is not None and page.topology.logs > len(service.partitions):
        await service.refresh_topology()


async def for_each_partition(service: ServiceHandle, start: Callable[[int], object]) -> NoReturn:
    """Call `start` with the number of each partition, and of each that a split adds, until cancelled."""
    started = 0
    while True:
        while started < len(service.partitions):
            start(started)
            started += 1
        await service.wait_for_partitions(started)


async def predecessors_of(service: ServiceHandle, page: FeedPage, known: Sequence[FeedPage] = ()) -> dict[int, int]:
    """Return the partitions that had the keys of a page's partition before it, each with its last event then."""
    if page.topology is None or (parent := page.topology.parent) is None:
        return {}
    of_parent = known[parent] if known else await service.partitions[parent].read_events(None)
    earlier = await predecessors_of(service, of_parent, known)
    return {**earlier, parent: page.topology.parent_events}


async def wait_for_predecessors(predecessors: Mapping[int, int], processed: Callable[[int], int]) -> None:
    """Wait until a reader is past some events. `processed` returns its last event number in a partition."""
    while any(processed(partition) < last for partition, last in predecessors.items()):
        await asyncio.sleep(_POLL_S)
