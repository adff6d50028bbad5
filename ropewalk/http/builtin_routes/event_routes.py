"""Endpoints through which a subscriber reads a service's events, partition by partition.

    GET /events                               {"partitions": [{"partition": 0, "oldest": 1, "last": 42}, …]}
    GET /events/0?after=40&wait_s=30          {"events": [{"number": 41, "kind": …}, …], "last": 42}
    POST /events/0/cursor                     {"reader": "points", "through": 42}: later events are retained

A subscriber stores the number of the last event it has processed, and requests the events after it. With `wait_s` the
request is a long poll. `ropewalk.events.subscriptions` does this for a service.

Promise:    as in `ropewalk.core.event_feed`; an event that is no longer retained is reported as gone (410), never
            skipped.
Checked by: tests/http/test_event_routes.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence, Set
from contextlib import suppress
from http import HTTPStatus
from typing import Annotated, Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ropewalk.core.callers import SUBSCRIBER
from ropewalk.core.event_feed import NumberedEvent
from ropewalk.core.event_fields import JsonSchema, Reads
from ropewalk.core.event_readers import ReaderMode
from ropewalk.core.limits import DEADLINE_MAX_S, EVENTS_READ_BYTES, EVENTS_READ_MAX, PARTITIONS_MAX, READS_BYTES_MAX
from ropewalk.core.trace_context import UNTRACED
from ropewalk.errors import Rejected
from ropewalk.http.endpoints import CallOptions, operations_of
from ropewalk.http.problems import Problem, bad_request, not_found
from ropewalk.http.router import Router
from ropewalk.observability.traces import told_headers
from ropewalk.runtime.calls.event_readers import commit_cursor, name_of_deployment
from ropewalk.runtime.service.derived_feeds import DERIVED_FEED
from ropewalk.runtime.service.event_feeds import is_interleaved, predecessors_of, read_ends, read_feeds
from ropewalk.runtime.service.extensions import ExtensionKey, extend
from ropewalk.runtime.service.handles import FeedPage, PartitionHandle, ServiceHandle
from ropewalk.runtime.service.operations import Operation
from ropewalk.runtime.service.service import Service

GONE: Final = "events_gone"
"""The problem name for an event that is no longer retained."""

_PUBLISHER: Final = ExtensionKey[str]("ropewalk.publisher", default="")
"""The name of the companion whose events a service shows as its own."""

DECLARED_KINDS: Final = ExtensionKey[Set[str] | None]("ropewalk.declared_kinds", default=None)
"""All kinds of a service's events, including those of its derived feed. None if it hasn't declared them."""

EVENT_SCHEMAS: Final = ExtensionKey[Mapping[str, JsonSchema]]("ropewalk.event_schemas", default={})
"""The JSON Schema of each kind's data, if a service has declared its events with their types."""

STORE_READS: Final = ExtensionKey[Callable[[Any, str, Reads], Awaitable[None]] | None](
    "ropewalk.store_reads", default=None
)
"""A function of the service's node that stores what a reader uses, if the service checks deploys against that."""


class GetFeeds(msgspec.Struct, frozen=True):
    """Get the range of retained events of each partition.

    An app waits up to `wait_s` seconds until it has `more_than` this number of partitions.
    """

    more_than: Annotated[int, msgspec.Meta(ge=0, le=PARTITIONS_MAX)] = 0
    wait_s: Annotated[float, msgspec.Meta(ge=0, le=DEADLINE_MAX_S)] = 0.0
    describe: bool = False


class GetEvents(msgspec.Struct, frozen=True):
    """Get a partition's events after number `after`, waiting up to `wait_s` seconds for the first."""

    partition: int
    after: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)] = 0
    limit: Annotated[int, msgspec.Meta(ge=0, le=EVENTS_READ_MAX)] = EVENTS_READ_MAX
    wait_s: Annotated[float, msgspec.Meta(ge=0, le=DEADLINE_MAX_S)] = 0.0
    stamps: bool = False


class CommitCursor(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Have a partition retain its events after `through` for a reader. Only with `rewinds` does a cursor go back.

    `reads` registers the kinds and fields that the reader uses, for the `schema check` of an app. Send it for
    partition 0. Deployments of one reader with different values of `identity` get a cursor each.
    """

    partition: int
    reader: Annotated[str, msgspec.Meta(pattern=r"^\w[\w.-]*(?!\n)$", max_length=200)]
    through: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
    rewinds: bool = True
    reads: Reads | msgspec.UnsetType = msgspec.UNSET
    identity: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{16}$", max_length=16)] | msgspec.UnsetType = (
        msgspec.UNSET
    )


class CursorCommitted(msgspec.Struct, frozen=True):
    """The reader's name at the source. Under access control it ends with `@` and the caller's name."""

    reader: str


class FeedRestore(msgspec.Struct, frozen=True):
    """A restore at `time_ns`. The numbers after `last` may have had other events before it."""

    time_ns: int
    last: int


class FeedState(msgspec.Struct, frozen=True):
    """The range of events that a partition retains, `oldest` to `last`. Empty if `oldest` is larger.

    Once a split has moved keys here, `follows` has an event number for each partition that had them before. To keep
    the order of a key's events, process those partitions up to these numbers first. Data that was restored lists its
    `restores`.
    """

    partition: int
    oldest: int
    last: int
    follows: Mapping[int, int] | msgspec.UnsetType = msgspec.UNSET
    restores: Sequence[FeedRestore] | msgspec.UnsetType = msgspec.UNSET


class Feeds(msgspec.Struct, frozen=True):
    """The range of retained events of every partition.

    With `describe`, it also has the feed's `name`, and the `kinds` of its events if they are declared. An app that
    declares them gives the JSON `schemas` of their data. With `stores_reads`, a cursor may have `reads`. The
    `identity` of the data changes if the service is recreated. With one, a cursor may have an `identity` too.
    """

    partitions: Sequence[FeedState]
    name: str | msgspec.UnsetType = msgspec.UNSET
    kinds: Sequence[str] | msgspec.UnsetType = msgspec.UNSET
    schemas: Mapping[str, JsonSchema] | msgspec.UnsetType = msgspec.UNSET
    stores_reads: bool | msgspec.UnsetType = msgspec.UNSET
    identity: str | msgspec.UnsetType = msgspec.UNSET


class EventView(msgspec.Struct, frozen=True):
    """An event, with its number in its partition and its time in nanoseconds since 1970 (UTC).

    If a traced request caused it, `trace` has the headers `traceparent` and `tracestate` that name the span.
    """

    number: int
    time_ns: int
    kind: str
    subject: str
    data: object
    trace: Mapping[str, str] | msgspec.UnsetType = msgspec.UNSET
    stamp: bytes | msgspec.UnsetType = msgspec.UNSET
    seed: bytes | msgspec.UnsetType = msgspec.UNSET


class Events(msgspec.Struct, frozen=True):
    """A page of events, oldest first.

    `last` is the partition's newest event, which may be on a later page. If the page is `interleaved`, merge it
    with the other partitions by `time_ns` to get the order of commits.
    """

    events: Sequence[EventView]
    last: int
    interleaved: bool | msgspec.UnsetType = msgspec.UNSET


def with_feed(service: Service, companion: str, *, below: str = "") -> Service:
    """Return the service with a companion's events at `below` + `/events`, under the permission of its own.

    Without `below`, subscribers of the service get these events in place of its own.
    """
    if not below:
        return extend(service, _PUBLISHER.to(companion))

    def of_companion(operation: Operation) -> Operation:
        async def handle(node: ServiceHandle, request: Request) -> Response:
            return await operation.handler(node.companions[companion], request)

        return msgspec.structs.replace(operation, path=below + operation.path, handler=handle, group=companion)

    return extend(service, operations=[of_companion(each) for each in FOLLOWING_OPERATIONS])


def publisher_of(node: ServiceHandle) -> ServiceHandle:
    """Return the service that has a node's events. Raises Problem (404) if it runs elsewhere."""
    service = getattr(node, "service", None)
    name = _PUBLISHER.of(service) if isinstance(service, Service) else ""
    if not name:
        return node
    if name not in node.companions:
        raise not_found(f"The events of {node.name} come from {name}, which does not run here. Use its URL.")
    return node.companions[name]


async def _feeds(node: ServiceHandle, asked: GetFeeds, _: CallOptions) -> Feeds:
    service = publisher_of(node)
    first = await service.partitions[0].read_events(None)
    if asked.wait_s and first.topology is not None:
        with suppress(TimeoutError):
            async with asyncio.timeout(asked.wait_s):
                await service.wait_for_partitions(asked.more_than)
    is_horizon = (
        not asked.wait_s and first.topology is not None and max(first.topology.logs, len(service.partitions)) > 1
    )
    pages = await read_ends(service) if is_horizon else [*(await read_feeds(service)).values()]
    states = [
        FeedState(
            number,
            page.oldest,
            page.last,
            await predecessors_of(service, page, pages) or msgspec.UNSET,
            [FeedRestore(each.restored_ns, each.last_event) for each in page.restores] or msgspec.UNSET,
        )
        for number, page in enumerate(pages)
    ]
    if not asked.describe:
        return Feeds(states)
    if not isinstance(own := getattr(service, "service", None), Service):
        return Feeds(states, node.name)
    identity = service.cluster.identities.get(service.name)
    return Feeds(
        states,
        node.name,
        _kinds_of(own),
        EVENT_SCHEMAS.of(own) or msgspec.UNSET,
        STORE_READS.of(own) is not None or msgspec.UNSET,
        msgspec.UNSET if identity is None else identity.id,
    )


def declared_kinds(service: Service) -> Sequence[str] | msgspec.UnsetType:
    """Return the declared kinds of the feed that a service's subscribers get."""
    name = _PUBLISHER.of(service) or service.name
    return next((_kinds_of(each) for each in service.together() if each.name == name), msgspec.UNSET)


def _kinds_of(service: Service) -> Sequence[str] | msgspec.UnsetType:
    """Return the declared kinds of a service's own feed."""
    if schemas := EVENT_SCHEMAS.of(service):
        return sorted(schemas)
    if (kinds := DECLARED_KINDS.of(service)) is None:
        return msgspec.UNSET
    derived = DERIVED_FEED.of(service)
    return sorted(kinds if derived is None else kinds - derived.kinds)


async def find_partition(service: ServiceHandle, number: int) -> PartitionHandle:
    """Return a partition, including one from a recent split. Raises Problem (404) for an unknown number."""
    if number >= len(service.partitions):
        await service.refresh_topology()
    count = len(service.partitions)
    if not 0 <= number < count:
        raise not_found(f"There is no partition {number}. {service.name} has {count}, numbered from 0.")
    return service.partitions[number]


async def _events(service: ServiceHandle, asked: GetEvents, _: CallOptions) -> Events:
    partition = await find_partition(publisher_of(service), asked.partition)
    try:
        page = await partition.read_events(asked.after, limit=asked.limit, wait_s=asked.wait_s)
    except Rejected as error:
        raise Problem(HTTPStatus.GONE, GONE, str(error)) from error
    return Events(_views_of(page, with_stamps=asked.stamps), page.last, is_interleaved(page) or msgspec.UNSET)


async def _commit(service: ServiceHandle, asked: CommitCursor, options: CallOptions) -> CursorCommitted:
    service = publisher_of(service)
    partition, caller = await find_partition(service, asked.partition), options.caller
    if asked.reads is not msgspec.UNSET:
        # The limit on a partition's readers then bounds the registrations too.
        if asked.partition:
            raise bad_request("Send `reads` with the cursor of partition 0.")
        if (size := len(msgspec.json.encode(asked.reads))) > READS_BYTES_MAX:
            raise bad_request(f"`reads` has {size:,} bytes, and the limit is {READS_BYTES_MAX:,}.")
    if asked.through > (last := (await partition.read_events(None)).last):
        raise Problem(HTTPStatus.CONFLICT, "not_yet", f"There is no event {asked.through}. The last is {last}.")
    # A caller can't move another's cursor, and one that may only read can't hold up writers.
    reader = asked.reader if caller is None else f"{asked.reader}@{caller.name}"
    mode = ReaderMode.SLOWS if caller is None or caller.may("write") else ReaderMode.RETAINS
    if asked.identity:
        reader = await name_of_deployment(partition, reader, asked.identity)
    await commit_cursor(partition, reader, asked.through, mode=mode, rewinds=asked.rewinds)
    own = getattr(service, "service", None)
    if asked.reads is not msgspec.UNSET and isinstance(own, Service) and (store_reads := STORE_READS.of(own)):
        await store_reads(service, reader, asked.reads)
    return CursorCommitted(reader)


def _views_of(page: FeedPage, *, with_stamps: bool) -> list[EventView]:
    """Convert events to their JSON form, up to the response size limit but at least one."""
    views: list[EventView] = []
    size = 0
    for numbered in page.events:
        size += numbered.event.size
        if views and size > EVENTS_READ_BYTES:
            break
        views.append(_view_of(numbered, page.traces.get(numbered.number, UNTRACED), with_stamp=with_stamps))
    return views


def _view_of(numbered: NumberedEvent, context: bytes, *, with_stamp: bool) -> EventView:
    event = numbered.event
    data = msgspec.msgpack.decode(event.data) if event.data else None
    trace = told_headers(context) or msgspec.UNSET
    return EventView(
        numbered.number,
        numbered.time_ns,
        event.kind,
        event.subject,
        data,
        trace,
        (with_stamp and event.stamp) or msgspec.UNSET,
        (with_stamp and event.seed) or msgspec.UNSET,
    )


def feed_operations(router: Router) -> list[Operation]:
    """Return the operations of a feed's routes. The role `subscriber` may use them, although it may not `read`."""
    return [msgspec.structs.replace(each, roles=frozenset({SUBSCRIBER})) for each in operations_of(router.endpoints)]


_MEANINGS: Final = {
    "stamps": "For subscribing apps: include the types with which an app has written each event.",
    "describe": "Include the feed's name, its kinds of events and their schemas, for a subscriber's checks.",
    "partition": "Number of the partition, from 0.",
    "after": "Number of the last event that the caller has processed.",
    "limit": "How many events to return at most.",
    "wait_s": "How many seconds to wait if there is nothing new yet.",
    "more_than": "Number of partitions that the caller knows. Only an app can get more while it runs.",
}
_ROUTER: Final = Router(meanings=_MEANINGS, read_terms=(), write_terms=(), read_needs="read", write_needs="read")
FEEDS: Final = _ROUTER.endpoint("/events", "Which events of each partition are kept", handler=_feeds, waits=True)
EVENTS: Final = _ROUTER.endpoint(
    "/events/{partition}", "List the events of a partition after a number, oldest first", handler=_events, waits=True
)
COMMIT: Final = _ROUTER.endpoint(
    "/events/{partition}/cursor", "Keep the events after a number for a reader", handler=_commit, method="POST"
)

FOLLOWING_OPERATIONS: Final = feed_operations(_ROUTER)
"""The event operations, for every service that shows its events."""
