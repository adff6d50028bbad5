"""The coordination service's endpoint handlers. Each runs one command or query, and may await an event.

A caller that waits for a claim subscribes before its command is written, so it can't miss the grant.

Promise:    an uncontended claim takes one command; a waiting claim is notified by the same record that grants it.
Checked by: tests/coordination/locks/test_routes.py, test_client.py
"""

import asyncio
from http import HTTPStatus
from typing import Final, TypeVar, cast

import msgspec

from ropewalk.coordination.locks.limits import PAGE_MAX, VALUE_BYTES_MAX, WAIT_MAX_S
from ropewalk.coordination.locks.machine import space
from ropewalk.coordination.locks.messages import (
    Acquire,
    Busy,
    Command,
    Counted,
    Granted,
    Held,
    Holder,
    Key,
    List,
    Query,
    Reason,
    Refused,
    Reply,
    Waiting,
)
from ropewalk.coordination.locks.refusals import explained
from ropewalk.coordination.locks.requests import Change, Changes, Claiming, Following
from ropewalk.coordination.locks.state import claim_key, space_of, subject_of
from ropewalk.core.callers import Caller
from ropewalk.core.codec import encode_message
from ropewalk.core.event_feed import NumberedEvent
from ropewalk.core.machine import Request
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.http.authorization import check_owner, may_not
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.problems import Problem, bad_request
from ropewalk.http.router import Router
from ropewalk.http.submission import submit_requests
from ropewalk.runtime.service import handles
from ropewalk.runtime.service.handles import EventWatch, PartitionHandle, ServiceHandle

A = TypeVar("A")

_REPLIES: Final = msgspec.msgpack.Decoder(cast("type[Reply]", Reply))

SPACE: Final = "space"
"""The kind of owner that limits a caller to one space, with its names and its sessions."""

BODY_BYTES_MAX: Final = 8 * VALUE_BYTES_MAX
"""The request body limit, which allows for JSON escaping one byte of a value as six."""

MEANINGS: Final = {
    "after": "Return only what comes after this: a name in a list, or the number of a change.",
    "kind": ("lock (the default), semaphore or election; for changes also config (the default) and counter."),
    "limit": "How many to return at most.",
    "name": "A name; for changes also a prefix that ends with /.",
    "prefix": "Beginning of the names: SPACE/ and more.",
    "session": "Id of the session.",
    "space": "The space: the first part of a name.",
    "wait_s": f"How many seconds to wait for a change, up to {WAIT_MAX_S:g}.",
}
"""Descriptions of the query parameters, for the API documentation."""

_STATUSES: Final[dict[Reason, HTTPStatus]] = {
    "session_expired": HTTPStatus.GONE,
    "session_unknown": HTTPStatus.NOT_FOUND,
    "unknown": HTTPStatus.NOT_FOUND,
    "no_limit": HTTPStatus.NOT_FOUND,
    "not_claimed": HTTPStatus.CONFLICT,
    "permits_differ": HTTPStatus.CONFLICT,
    "version_differs": HTTPStatus.CONFLICT,
    "value_differs": HTTPStatus.CONFLICT,
    "full": HTTPStatus.INSUFFICIENT_STORAGE,
}
"""The HTTP status for each refusal reason. All others are 422."""


class LockRouter(Router):
    """A router that sends each command and query to the partition of its namespace."""

    sends_tokens = False

    async def submit(
        self, service: ServiceHandle, command: Command, terms: CallOptions, *, partition: int | None = None
    ) -> handles.Reply:
        """Apply a command, and return its reply with an empty token. Raises Problem on a refusal."""
        del partition
        return handles.Reply(await applied(service, command, terms), VectorClock())

    async def ask(
        self,
        service: ServiceHandle,
        query: Query,
        terms: CallOptions,
        *,
        answer: type[A],
        partition: int | None = None,
    ) -> tuple[A, VectorClock]:
        """Return the answer to a query. Raises Problem (400) if it names no namespace."""
        del partition
        if terms.caller is not None and SPACE in terms.caller.only:
            _check_query(terms.caller, query)
        owner = partition_at(service, space(query))
        read = await owner.read(encode_message(query), level=terms.level, deadline_s=terms.deadline_s)
        return msgspec.msgpack.decode(read.answer, type=answer), VectorClock()


def _check_query(caller: Caller, query: Query) -> None:
    """Raise Problem (403) unless a query stays within the space of a limited caller."""
    check_owner(caller, SPACE, space(query))
    # The prefix `app` also matches the names of the space `apple`.
    if isinstance(query, List) and "/" not in query.prefix:
        raise may_not(f"{caller.name} is limited to the space {query.prefix!r}. Use the prefix {query.prefix}/.")


async def applied(node: ServiceHandle, message: Command, terms: CallOptions) -> Reply:
    """Apply a command, and return its reply. Raises Problem on a refusal, or NotAccepted for a full queue."""
    if terms.caller is not None:
        check_owner(terms.caller, SPACE, space(message))
    partition, request = node.partition_of(space(message)), Request(terms.request_id, encode_message(message))
    reply, _ = await submit_requests(node, partition, [request], deadline_s=terms.deadline_s, caller=terms.caller)
    return accepted(_REPLIES.decode(reply))


async def acquire(node: ServiceHandle, asked: Claiming, terms: CallOptions) -> Held | Waiting | Busy:
    """Acquire a claim, waiting up to the request's `wait_s`.

    The session identifies the caller, so a retry needs no idempotency key.
    """
    message = Acquire(
        asked.name,
        asked.session,
        asked.kind,
        asked.ttl_ms,
        asked.wait_s > 0,
        asked.takes,
        asked.permits,
        asked.value,
    )
    terms = CallOptions(deadline_s=terms.deadline_s, caller=terms.caller)
    if not message.waits:
        return cast("Held | Busy", await applied(node, message, terms))
    subject = subject_of(claim_key(asked.kind, asked.name), asked.session)
    async with partition_at(node, space(message)).subscribe(subject) as heard:
        reply = cast("Held | Waiting", await applied(node, message, terms))
        if isinstance(reply, Held):
            return reply
        return await _granted(heard, reply, wait_s=min(asked.wait_s, WAIT_MAX_S))


async def changes(node: ServiceHandle, asked: Following, terms: CallOptions) -> Changes:
    """Return the changes after a given number, or wait for the next one if there are none yet."""
    check_owner(terms.caller, SPACE, space_of(asked.name))
    partition = partition_at(node, space_of(asked.name))
    last = (await partition.read_events(None)).last
    after = last if asked.after is None else asked.after
    if after < 0:
        raise bad_request(f"Invalid after {after}. Leave it out to begin now.")
    # A timer for no number at all may hold up every other of this program.
    if not asked.wait_s >= 0:
        raise bad_request(f"Invalid wait_s {asked.wait_s}. Use 0 or more seconds.")
    if after > last:
        # Of another log: this one was divided from it, or begun anew.
        raise _forgotten(f"Invalid after {after}: the last change here has number {last}. Leave it out to begin now.")
    async with partition.subscribe(f"{asked.kind}:{asked.name}") as heard:
        found = await _behind(partition, asked, after)
        if found.changes or not asked.wait_s:
            return found
        change = await _next(asked, heard)
        if change is not None:
            return Changes([change], change.number)
        # What came just now is found by the next question.
        return found if heard.has_news else Changes([], max(found.next, heard.through))


def partition_at(node: ServiceHandle, name: str) -> PartitionHandle:
    """Return the partition that owns a namespace. Raises Problem if the namespace is empty."""
    if not name:
        raise bad_request("The name or prefix has no space. Write SPACE/ before it.")
    return node.at(name)


def accepted(reply: Reply) -> Reply:
    """Return a reply unchanged, or raise the matching error if it is a refusal."""
    if not isinstance(reply, Refused):
        return reply
    if reply.reason == "queue_full":
        raise NotAccepted(explained(reply), retry_after_s=1.0)
    more: dict[str, object] = {} if reply.current is None else {"current": reply.current}
    status = _STATUSES.get(reply.reason, HTTPStatus.UNPROCESSABLE_ENTITY)
    raise Problem(status, reply.reason, explained(reply), more=more)


async def _granted(heard: EventWatch, waiting: Waiting, *, wait_s: float) -> Held | Waiting:
    try:
        event = (await heard.event(deadline_s=wait_s)).event
    except NotAccepted:
        # Its place is kept for as long as its session lives: it asks again.
        return waiting
    if event.kind == "withdrawn":
        accepted(msgspec.msgpack.decode(event.data, type=Refused))
    return Held(msgspec.msgpack.decode(event.data, type=Granted).token)


async def _behind(partition: PartitionHandle, asked: Following, after: int) -> Changes:
    """Return the next matching changes after `after`, or just the advanced cursor if there are none."""
    while True:
        try:
            events = (await partition.read_events(after, limit=PAGE_MAX)).events
        except Rejected as error:
            raise _forgotten(str(error)) from error
        found = [change for each in events if (change := _change(each, asked)) is not None]
        after = events[-1].number if events else after
        if found or not events:
            return Changes(found, after)


async def _next(asked: Following, heard: EventWatch) -> Change | None:
    """Wait for the next matching change. Return None on a timeout."""
    now_s = asyncio.get_running_loop().time
    until_s = now_s() + min(asked.wait_s, WAIT_MAX_S)
    try:
        while True:
            numbered = await heard.event(deadline_s=until_s - now_s())
            change = _change(numbered, asked)
            if change is not None or (now_s() >= until_s and not heard.has_news):
                return change
    except NotAccepted:
        # If the partition has stopped, that is said by the next read.
        return None


def _forgotten(detail: str) -> Problem:
    return Problem(HTTPStatus.GONE, "changes_forgotten", detail)


def _change(numbered: NumberedEvent, asked: Following) -> Change | None:
    event = numbered.event
    kind, _, name = event.subject.partition(":")
    is_below = asked.name.endswith("/") and name.startswith(asked.name)
    if kind != asked.kind or not (name == asked.name or is_below):
        return None
    match event.kind:
        case "set" | "deleted":
            key = msgspec.msgpack.decode(event.data, type=Key)
            return Change(numbered.number, event.kind, name, key.value, key.version, key.session)
        case "elected" | "vacant" | "held" | "released":
            holder = msgspec.msgpack.decode(event.data, type=Holder)
            value = holder.value if event.kind in ("elected", "held") else None
            return Change(numbered.number, event.kind, name, value, holder.token, holder.session)
        case "counted":
            counted = msgspec.msgpack.decode(event.data, type=Counted)
            return Change(numbered.number, event.kind, name, str(counted.value), 0, "")
        case _:
            return None
