"""Anchors, by which a subscriber recognizes its source's log after a restore or a new start has reused the numbers.

An anchor is an event's number, followed by `ANCHOR_BITS` bits of a checksum of its time. So anchors grow as cursors
do, and a mailbox stores the newest one like a cursor, under a second sender that has no messages.

Once that event is no longer retained, the identity of the source's data decides. A remote source's is stored under a
third sender, `IDENTITIES`, as a serial number followed by 40 bits of the identity. A fourth,
`BRANCHES`, has the time of the source's last restore that the subscriber has followed. After a later one, the anchor
must not be beyond the restored events.

Not given:  noticing a copy once the anchor's event is gone; one replaced log in a million passes by chance.
Checked by: tests/events/test_subscriptions.py
"""

from collections.abc import Mapping
from hashlib import blake2b
from typing import Final
from zlib import crc32

from ropewalk.core.mailbox import ANCHOR_BITS, EVENTS
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.http.builtin_routes import event_routes
from ropewalk.http.builtin_routes.event_routes import EventView, Feeds, FeedState, GetEvents, GetFeeds
from ropewalk.http.clients.client import ServiceClient
from ropewalk.http.problems import Problem

IDENTITIES: Final = f"{EVENTS}id:"
BRANCHES: Final = f"{EVENTS}branch:"
_IDENTITY_BITS: Final = 40


def anchor_of(event: EventView) -> int:
    """Return an event's anchor. It leaves out the content, which a replay by a newer program may change."""
    checksum = crc32(f"{event.time_ns}".encode())
    return event.number << ANCHOR_BITS | checksum % 2**ANCHOR_BITS


def with_identity(stored: int, identity: str) -> int:
    """Return the number that replaces a `stored` identity by another. It is the same number for the same identity."""
    bits = int.from_bytes(blake2b(identity.encode(), digest_size=_IDENTITY_BITS // 8).digest())
    serial, stored_bits = divmod(stored, 1 << _IDENTITY_BITS)
    return stored if serial and bits == stored_bits else (serial + 1) << _IDENTITY_BITS | bits


def branch_of(feed: FeedState) -> int:
    """Return the time of a feed's last restore, or 0."""
    return max((each.time_ns for each in feed.restores or ()), default=0)


async def check_replay(
    client: ServiceClient, feeds: Feeds, abandoned: Mapping[str, Mapping[int, int]], subscriber: str, name: str
) -> None:
    """Raise Rejected if a feed has one of the anchors, by partition, that a subscriber has under a former name."""
    for former, anchors in abandoned.items():
        for feed in feeds.partitions:
            if await _has_anchor(client, feed.partition, anchors.get(feed.partition, 0)):
                problem = f"{subscriber} has already read the feed of {name!r} as {former!r}."
                raise Rejected(f"{problem} {replay_advice(name, former)}")


def replay_advice(name: str, former: str) -> str:
    """Say how to keep a former name's position, or to declare a replay."""
    return (
        f"To keep the position, subscribe with renamed_from={former!r}. "
        f"To read the events again, pass after={{'{name}/0': 0}}."
    )


async def _has_anchor(client: ServiceClient, partition: int, anchor: int) -> bool:
    """Return True if a source's partition still retains the event of an anchor."""
    if not (number := anchor >> ANCHOR_BITS):
        return False
    try:
        page = await client.ask(event_routes.EVENTS, GetEvents(partition, number - 1, limit=1))
    except Problem as error:
        if error.name == event_routes.GONE:
            return False
        raise
    return bool(page.events) and anchor_of(page.events[0]) == anchor


async def find_mismatch(client: ServiceClient, partition: int, anchor: int, identity: int, branch: int) -> str | None:
    """Return how a source's partition contradicts an anchor and the stored `identity` and `branch`, if it does."""
    if not (number := anchor >> ANCHOR_BITS):
        return None
    try:
        page = await client.ask(event_routes.EVENTS, GetEvents(partition, number - 1, limit=1))
    except Problem as error:
        if error.name != event_routes.GONE:
            raise
        feeds = await client.ask(event_routes.FEEDS, GetFeeds(describe=True))
        if identity and feeds.identity and with_identity(identity, feeds.identity) != identity:
            return "the source's data has another identity now"
        for restore in feeds.partitions[partition].restores or ():
            if restore.time_ns > branch and restore.last < number:
                return f"the source was restored to its event {restore.last}"
        return None
    if page.events:
        return None if anchor_of(page.events[0]) == anchor else "another event has that number now"
    # A replica catches up only for a reader that is ahead of it.
    last = (await client.ask(event_routes.EVENTS, GetEvents(partition, number, limit=1))).last
    if last >= number:
        raise NotAccepted(f"A replica of the source did not have event {number} yet.")
    return f"its last event is {last}"
