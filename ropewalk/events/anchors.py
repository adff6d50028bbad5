"""Anchors, by which a subscriber recognizes its source's log after a restore or a new start has reused the numbers.

An anchor is an event's number, followed by `ANCHOR_BITS` bits of a checksum of its time. So anchors grow as cursors
do, and a mailbox stores the newest one like a cursor, under a second sender that has no messages.

Not given:  a check once the anchor's event is no longer retained; one replaced log in a million passes by chance.
Checked by: tests/events/test_subscriptions.py
"""

from zlib import crc32

from ropewalk.core.mailbox import ANCHOR_BITS
from ropewalk.errors import NotAccepted
from ropewalk.http.builtin_routes import event_routes
from ropewalk.http.builtin_routes.event_routes import EventView, GetEvents
from ropewalk.http.clients.client import ServiceClient
from ropewalk.http.problems import Problem


def anchor_of(event: EventView) -> int:
    """Return an event's anchor. It leaves out the content, which a replay by a newer program may change."""
    checksum = crc32(f"{event.time_ns}".encode())
    return event.number << ANCHOR_BITS | checksum % 2**ANCHOR_BITS


async def has_anchor(client: ServiceClient, partition: int, anchor: int) -> bool:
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


async def find_mismatch(client: ServiceClient, partition: int, anchor: int) -> str | None:
    """Return how a source's partition contradicts an anchor, if it does."""
    if not (number := anchor >> ANCHOR_BITS):
        return None
    try:
        page = await client.ask(event_routes.EVENTS, GetEvents(partition, number - 1, limit=1))
    except Problem as error:
        if error.name == event_routes.GONE:
            return None
        raise
    if page.events:
        return None if anchor_of(page.events[0]) == anchor else "another event has that number now"
    # A replica catches up only for a reader that is ahead of it.
    last = (await client.ask(event_routes.EVENTS, GetEvents(partition, number, limit=1))).last
    if last >= number:
        raise NotAccepted(f"A replica of the source did not have event {number} yet.")
    return f"its last event is {last}"
