"""The change feed from which edge nodes learn what to invalidate.

    GET /edges/changes/0?after=7-1766500000000000000&wait_s=0.25
    {"partitions": 1, "events": [{"number": 8, "time_ns": …, "subjects": ["variants/roses"]}], "is_last": true, …}

The response also lists the cacheable paths, so edge nodes need only the service's URL.

Promise:    a response with `is_last` includes every change that was acknowledged before the request.
Checked by: tests/replication/caches/test_changes.py
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Annotated

import msgspec

from ropewalk.core.event_feed import NumberedEvent
from ropewalk.core.limits import DEADLINE_MAX_S, EVENTS_KEPT
from ropewalk.core.machine import Event
from ropewalk.errors import Rejected
from ropewalk.http.builtin_routes.event_routes import find_partition
from ropewalk.http.endpoints import CallOptions, Endpoint
from ropewalk.http.requests import parse_uint
from ropewalk.http.router import Router
from ropewalk.replication.caches.limits import SUBJECTS_READ_MAX
from ropewalk.runtime.service.event_feeds import discover_partitions
from ropewalk.runtime.service.handles import PartitionHandle, ServiceHandle
from ropewalk.storage.indexes.change_log import START, Mark
from ropewalk.storage.ports.read_levels import STRONG


def subject_of(event: Event) -> Iterable[str]:
    """Return the subjects that an event invalidates by default: only its own subject."""
    return (event.subject,)


class Cached(msgspec.Struct, frozen=True):
    """The paths that edge nodes may cache, each with the subject that its response depends on.

        Cached({"/books": "", "/books/{isbn}": "{isbn}"})

    An event of the service, or of its `companion`, invalidates the responses for the subjects that `subjects_of`
    returns. The subject "" is invalidated by every event. A path with the subject None is not cached: `with_edges`
    adds those for other paths of the service that a pattern would match.
    """

    about: Mapping[str, str | None]
    companion: str = ""
    subjects_of: Callable[[Event], Iterable[str]] = subject_of


class GetChanges(msgspec.Struct, frozen=True):
    """Get a partition's changes after the mark `after`, waiting up to `wait_s` seconds for the first."""

    partition: int
    after: str = ""
    wait_s: Annotated[float, msgspec.Meta(ge=0, le=DEADLINE_MAX_S)] = 0.0


class ChangedBy(msgspec.Struct, frozen=True):
    """An event, and the subjects that it changed."""

    number: int
    time_ns: int
    subjects: Sequence[str]


class News(msgspec.Struct, frozen=True):
    """A page of changes, in order.

    If the requested mark is unknown, `begins` is the mark to continue from. `is_last` is true if there were no more
    changes. `about` maps cacheable paths to their subjects. `leader` identifies the partition's leader process, and
    changes with each restart, including after a restore.
    """

    about: Mapping[str, str | None]
    partitions: int
    begins: str | None
    events: Sequence[ChangedBy]
    is_last: bool
    leader: str


def changes_offer(cached: Cached) -> Endpoint[GetChanges, News]:
    """Return the endpoint from which edge nodes read a service's changes."""

    async def give(service: ServiceHandle, asked: GetChanges, _: CallOptions) -> News:
        own = service.companions[cached.companion] if cached.companion else service
        partition = await find_partition(own, asked.partition)
        # The current leader confirms it: a leader that was cut off knows nothing of the newest events.
        last = await partition.read_snapshot(lambda _, last: last, level=STRONG)
        after = await _known(partition, asked.after)
        if after is not None and last - after > EVENTS_KEPT:
            # An empty cache is current sooner than one that reads days of events.
            after = None
        try:
            page = None if after is None else await partition.read_events(after, wait_s=asked.wait_s)
        except Rejected:
            # The next event is no longer kept.
            page = None
        if after is None or page is None:
            after, page = None, await partition.read_events(None)
        await discover_partitions(own, page)
        count = len(own.partitions)
        if after is None:
            # Without its time it is a mark that no other log has, if it is not the first.
            newest = await _mark_at(partition, page.last) or Mark(page.last, 0)
            return News(cached.about, count, text_of(newest), [], is_last=True, leader=page.leader.hex())
        events = _within_bounds(page.events, cached)
        through = events[-1].number if events else after
        is_last = through >= max(last, page.last)
        return News(cached.about, count, None, events, is_last=is_last, leader=page.leader.hex())

    meanings = {
        "partition": "Number of the partition, from 0.",
        "after": "Number and time of the last event that the caller has heard, as in 7-1766500000000000000.",
        "wait_s": "How many seconds to wait if nothing has changed.",
    }
    return Router(meanings=meanings, read_terms=(), read_needs="peer").endpoint(
        "/edges/changes/{partition}", "List what has changed after an event, for edge nodes", handler=give, waits=True
    )


def text_of(mark: Mark) -> str:
    """Format a high-water mark as NUMBER-TIME."""
    return f"{mark.number}-{mark.time_ns}"


def mark_of(text: str) -> Mark | None:
    """Parse a high-water mark from NUMBER-TIME, or return None if it is invalid."""
    number, _, time_ns = text.partition("-")
    found = parse_uint(number), parse_uint(time_ns)
    return None if found[0] is None or found[1] is None else Mark(found[0], found[1])


async def _known(partition: PartitionHandle, text: str) -> int | None:
    """Return the event number of a feed cursor, or None if this log has another event there or has dropped it."""
    mark = mark_of(text)
    if mark is None:
        return None
    return mark.number if await _mark_at(partition, mark.number) == mark else None


async def _mark_at(partition: PartitionHandle, number: int) -> Mark | None:
    if number == START.number:
        return START
    try:
        found: Sequence[NumberedEvent] = (await partition.read_events(number - 1, limit=1)).events
    except Rejected:
        return None
    return Mark(found[0].number, found[0].time_ns) if found else None


def _within_bounds(events: Sequence[NumberedEvent], cached: Cached) -> list[ChangedBy]:
    chosen: list[ChangedBy] = []
    count = 0
    for each in events:
        subjects = list(cached.subjects_of(each.event))
        count += len(subjects)
        if chosen and count > SUBJECTS_READ_MAX:
            break
        chosen.append(ChangedBy(each.number, each.time_ns, subjects))
    return chosen
