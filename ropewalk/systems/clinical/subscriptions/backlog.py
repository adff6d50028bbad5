"""The versions that a subscription has yet to consider, read from the site's feed.

If the feed has a gap, a scan finds the current versions instead.

Checked by: tests/systems/clinical/subscriptions/test_notifications.py
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Final, NamedTuple

from ropewalk.runtime import ServiceHandle
from ropewalk.systems.clinical.machine.versions import ResourceVersion
from ropewalk.systems.clinical.site.feed import changes_after, feed_end, versions_beyond

WAIT_S: Final = 2.0
"""How long to wait for a change. The transfer of a state has no event, and is noticed after this time."""

_GATHER_S: Final = 0.05
"""The pause at the end of the feed, so that a busy site's changes are read in batches."""

KeyedVersions = Sequence[tuple[str, ResourceVersion]]


class FeedPosition(NamedTuple):
    """The changes that have been read: the events up to `after`, and all in the vector `clock`."""

    after: int
    clock: dict[str, int]


class BacklogStep(NamedTuple):
    """Some versions without their content, and the position after them. Inside a gap, the position stands still."""

    versions: KeyedVersions
    position: FeedPosition
    ends_gap: bool = False


async def next_steps(
    node: ServiceHandle, type_: str, position: FeedPosition, *, wait_s: float = WAIT_S
) -> AsyncIterator[BacklogStep]:
    """Yield the next batch of changes to records of a type. At the end of the feed, then wait a while for more."""
    prefix, clock = f"{type_}/", position.clock
    changes, through = await changes_after(node, position.after, prefix=prefix)
    last, known = await feed_end(node)
    oldest = (await node.partitions[0].read_events(None)).oldest
    was_transferred = any(number > clock.get(site, 0) for site, number in known.base)
    if was_transferred or not oldest - 1 <= position.after <= last:
        async for versions in versions_beyond(node, clock, prefix=prefix):
            yield BacklogStep(versions, position)
        yield BacklogStep((), FeedPosition(last, known.clock()), ends_gap=True)
        return
    for change in changes:
        clock = clock | {change.site: change.site_number}
        yield BacklogStep(change.versions, FeedPosition(change.number, clock))
    yield BacklogStep((), FeedPosition(through, clock))
    if through == last:
        await node.partitions[0].read_events(through, limit=1, wait_s=wait_s)
        await asyncio.sleep(_GATHER_S)
