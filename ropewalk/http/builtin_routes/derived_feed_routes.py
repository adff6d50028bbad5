"""The routes of a derived feed. They have the protocol of `event_routes`, so that any subscriber can follow it.

A subscriber continues after the last event of a page. So a page that would end in a gap ends with a bookmark.

Checked by: tests/systems/payments/routes/test_activity.py
"""

from collections.abc import Callable, Set
from http import HTTPStatus
from typing import Final

import msgspec

from ropewalk.core.derived_feed import DeriveEvents
from ropewalk.http.builtin_routes.event_routes import (
    COMMIT,
    EVENTS,
    FEEDS,
    GONE,
    CommitCursor,
    CursorCommitted,
    Events,
    EventView,
    Feeds,
    FeedState,
    GetEvents,
    GetFeeds,
    feed_operations,
    find_partition,
)
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.problems import Problem
from ropewalk.http.router import Router
from ropewalk.runtime.service.derived_feeds import DERIVED_FEED, DerivedFeed
from ropewalk.runtime.service.extensions import extend
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.operations import IN_HANDLER
from ropewalk.runtime.service.service import Service

_BOOKMARK: Final = "bookmark"


def with_derived_feed(
    service: Service, name: str, *, kinds: Set[str], encode: Callable[[DeriveEvents], bytes], owner: str = ""
) -> Service:
    """Return the service with a feed at /NAME/events, whose events its machine computes when they are read.

    The machine answers the query that `encode` makes with `DerivedEvents`. Webhooks get the `kinds` that they name.
    A caller who is limited by `--only OWNER=VALUE` gets the events whose subject is that value.
    """
    feed = DerivedFeed(name, kinds, encode)

    async def ranges(node: ServiceHandle, asked: GetFeeds, _: CallOptions) -> Feeds:
        pages = (await feed.read_ranges(node)).values()
        states = [FeedState(number, page.oldest, page.last) for number, page in enumerate(pages)]
        return Feeds(states, name, sorted(kinds)) if asked.describe else Feeds(states)

    async def events(node: ServiceHandle, asked: GetEvents, options: CallOptions) -> Events:
        subject = None if options.caller is None else options.caller.only.get(owner)
        query = DeriveEvents(asked.after, asked.limit, subject or "")
        page = await feed.read(await find_partition(node, asked.partition), query, wait_s=asked.wait_s)
        if asked.after + 1 < page.oldest:
            detail = f"Event {asked.after + 1} is no longer kept. The oldest is {page.oldest}."
            raise Problem(HTTPStatus.GONE, GONE, detail)
        views = []
        for each in page.events:
            if subject in (None, each.event.subject):
                data = msgspec.msgpack.decode(each.event.data) if each.event.data else None
                views.append(EventView(each.number, each.time_ns, each.event.kind, each.event.subject, data))
        shown = views[-1].number if views else asked.after
        if shown < page.through:
            views.append(EventView(page.through, page.through_ns, _BOOKMARK, "", None))
        return Events(views, page.last)

    async def commit(node: ServiceHandle, asked: CommitCursor, _: CallOptions) -> CursorCommitted:
        await find_partition(node, asked.partition)
        return CursorCommitted(asked.reader)

    meanings = {**EVENTS.meanings, "limit": "How many numbers to examine at most. Not every number has an event."}
    router = Router(
        meanings=meanings, group=name, read_terms=(), write_terms=(), read_needs="read", write_needs="read"
    )
    rule = {owner: IN_HANDLER} if owner else {}
    router.endpoint(f"/{name}{FEEDS.path}", FEEDS.summary, handler=ranges, owner=rule)
    router.endpoint(f"/{name}{EVENTS.path}", EVENTS.summary, handler=events, waits=True, owner=rule)
    summary = "Acknowledge a subscriber's cursor. It isn't stored, because this feed's events don't expire"
    router.endpoint(f"/{name}{COMMIT.path}", summary, handler=commit, method="POST", owner=rule)
    return extend(service, DERIVED_FEED.to(feed), operations=feed_operations(router))
