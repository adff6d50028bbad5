"""HTTP routes to manage webhook endpoints and their failed messages.

    POST /webhooks            {"url": "https://…"}    add one; the response has its secret, even if it existed
    GET  /webhooks                                    the status of each
    GET  /webhooks/ID/dead    /webhooks/ID/waiting    failed messages, with reasons
    POST /webhooks/ID/retry   {"event_ids": [...]}    resend failed messages now: those named, or all
    POST /webhooks/ID/drop    {"event_ids": [...]}    delete dead letters: those named, or all
    POST /webhooks/ID/replay  {"after": 17}           resend the events after a retained one
    POST /webhooks/ID/change  /rotate /enable /disable /remove

A request with an Idempotency-Key takes effect once. A retry gets the original response, including the generated
secret, which is not derived from any caller input.

Checked by: tests/events/webhooks/test_routes.py
"""

from collections.abc import Mapping, Sequence, Set
from contextlib import suppress
from http import HTTPStatus
from typing import Annotated, Final, cast

import msgspec

from ropewalk.errors import OutcomeUnknown, Rejected, invariant
from ropewalk.events.webhooks.deliveries import states_of
from ropewalk.events.webhooks.filters import count_behind
from ropewalk.events.webhooks.limits import IN_FLIGHT_DEFAULT
from ropewalk.events.webhooks.machine import is_endpoint_url, room
from ropewalk.events.webhooks.messages import (
    AddEndpoint,
    Begin,
    ChangeEndpoint,
    Done,
    Drop,
    Endpoint,
    Failed,
    Record,
    Refused,
    RemoveEndpoint,
    Replay,
    Reply,
    Retry,
    RotateSecret,
    State,
    Supply,
    SwitchEndpoint,
)
from ropewalk.events.webhooks.sealed_secrets import open_secrets, sealed_command, sealed_supply
from ropewalk.events.webhooks.signatures import secret_text
from ropewalk.events.webhooks.sources import companion_feeds, followed_kinds, named_derived_feed
from ropewalk.host.system import random_bytes
from ropewalk.http.companions import ANYBODY, call_companion
from ropewalk.http.endpoints import CallOptions, operations_of
from ropewalk.http.problems import Problem, not_found, refusal
from ropewalk.http.router import NoFields, Router
from ropewalk.net.urls import without_password
from ropewalk.runtime.service.event_feeds import read_feeds
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.operations import DEADLINE_PARAMETER, WRITE_PARAMETERS, Operation

Number = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
Numbers = Number | dict[Number, Number]

_SECRET_BYTES: Final = 32
_ID_BYTES: Final = 8
_KEEP_S: Final = 86_400
_BY_AN_OPERATOR: Final = "an operator disabled it"
_STATUSES: Final = {
    "unknown_endpoint": HTTPStatus.NOT_FOUND,
    "exists": HTTPStatus.CONFLICT,
    "events_gone": HTTPStatus.GONE,
}


class NewEndpoint(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A URL to send events to. `endpoint` (its id) and `secret` are generated if omitted.

    `kinds` and `subject_prefix` filter events. `after` is the event number to start after, or one number per
    partition. Otherwise delivery starts at the next event or, with `from_oldest`, at the oldest retained one. An
    `in_flight` of 1 preserves order as long as every message is accepted. `plain` sends only each event's data, as
    JSON, with its kind in the X-Event-Type header; the default is CloudEvents.
    """

    url: str
    endpoint: str | None = None
    kinds: tuple[str, ...] = ()
    subject_prefix: str = ""
    in_flight: int = IN_FLIGHT_DEFAULT
    secret: str | None = None
    from_oldest: bool = False
    after: Numbers = {}
    plain: bool = False


class _OfEndpoint(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """A request about the endpoint that the path names."""

    endpoint: str = ""


class Changes(_OfEndpoint, frozen=True):
    """The settings to change. Omitted ones are kept."""

    url: str | None = None
    kinds: tuple[str, ...] | None = None
    subject_prefix: str | None = None
    in_flight: int | None = None


class Rotation(_OfEndpoint, frozen=True):
    """A secret rotation.

    The old secret also signs for `keep_s` seconds. `secret` is generated if omitted.
    """

    keep_s: int = _KEEP_S
    secret: str | None = None


class Replaying(_OfEndpoint, frozen=True):
    """The event number to resume after, or one number for each partition to rewind."""

    after: Numbers


class Chosen(_OfEndpoint, frozen=True):
    """Failed messages, by event id. Omit `event_ids` to select all."""

    event_ids: tuple[str, ...] | None = None


class Nothing(_OfEndpoint, frozen=True):
    """An empty object."""


class Settings(msgspec.Struct, frozen=True, omit_defaults=True):
    """An endpoint's settings. `secret` verifies messages, and is returned only on add and rotate.

    `warnings` name the `kinds` that the service never publishes.
    """

    endpoint: str
    url: str
    kinds: tuple[str, ...] = ()
    subject_prefix: str = ""
    in_flight: int = IN_FLIGHT_DEFAULT
    disabled_because: str = ""
    secret: str = ""
    warnings: tuple[str, ...] = ()


class EndpointStatus(msgspec.Struct, frozen=True):
    """An endpoint's status: sending, held_up (too many failed messages, so no new ones are sent) or disabled.

    `behind` counts unprocessed events. `missed` counts events that were no longer retained when their turn came.
    """

    endpoint: str
    url: str
    kinds: tuple[str, ...]
    subject_prefix: str
    in_flight: int
    status: str
    disabled_because: str
    delivered: int
    behind: int
    waiting: int
    dead: int
    missed: int


class Endpoints(msgspec.Struct, frozen=True):
    """All webhook endpoints, with their status."""

    items: tuple[EndpointStatus, ...]


class Letters(msgspec.Struct, frozen=True):
    """Failed messages, oldest first."""

    items: tuple[Failed, ...]


class Counted(msgspec.Struct, frozen=True):
    """The number of messages affected."""

    count: int


def webhook_operations(
    name: str, *, internal: Set[str] = frozenset(), kinds: Set[str] | None = None
) -> list[Operation]:
    """Return the HTTP operations for webhooks. `name` is the name of the webhooks companion.

    Events of `internal` kinds go only to endpoints that name their kind. `kinds` are all that an endpoint can get,
    or None if they are unknown.
    """

    def with_warnings(settings: Settings) -> Settings:
        if kinds is None:
            return settings
        advice = f"Use one of {', '.join(sorted(kinds))}."
        warnings = [f"No event has the kind {each!r}. {advice}" for each in settings.kinds if each not in kinds]
        return msgspec.structs.replace(settings, warnings=tuple(warnings))

    async def add(node: ServiceHandle, body: NewEndpoint, terms: CallOptions) -> Settings:
        after = _after(node, body.after, body.kinds)
        command = AddEndpoint(_new(body), after, Begin.OLDEST if body.from_oldest else Begin.NEXT)
        return with_warnings(_settings(await call_webhooks(node, name, command, terms), shows_secret=True))

    async def show(node: ServiceHandle, _: NoFields, __: CallOptions) -> Endpoints:
        states = await states_of(node.companions[name])
        own = await read_feeds(node)
        statuses = []
        for state in states:
            feeds = {**own, **await companion_feeds(node, followed_kinds(node, state))}
            statuses.append(_status(node, state, {log: feed.last for log, feed in feeds.items()}))
        return Endpoints(tuple(statuses))

    async def waiting(node: ServiceHandle, body: Nothing, _: CallOptions) -> Letters:
        return Letters((await _state(node.companions[name], body.endpoint)).progress.waiting)

    async def dead(node: ServiceHandle, body: Nothing, _: CallOptions) -> Letters:
        return Letters((await _state(node.companions[name], body.endpoint)).progress.dead)

    async def retry(node: ServiceHandle, body: Chosen, terms: CallOptions) -> Counted:
        return _counted(await call_webhooks(node, name, Retry(body.endpoint, body.event_ids, waiting=True), terms))

    async def drop(node: ServiceHandle, body: Chosen, terms: CallOptions) -> Counted:
        return _counted(await call_webhooks(node, name, Drop(body.endpoint, body.event_ids), terms))

    async def replay(node: ServiceHandle, body: Replaying, terms: CallOptions) -> Counted:
        named = await _kinds_of(node, name, body.endpoint)
        after, again = _after(node, body.after, named), 0
        if named_derived_feed(node, named) is not None:
            # Counting its events could mean reading the whole history, so the answer counts positions.
            return _counted(await call_webhooks(node, name, Replay(body.endpoint, after), terms))
        # An unknown endpoint, or an event that is no longer kept, is refused where the command is applied.
        with suppress(Rejected):
            again = await count_behind(node, await _state(node.companions[name], body.endpoint), after, internal)
        return _counted(await call_webhooks(node, name, Replay(body.endpoint, after), terms, again=again))

    async def change(node: ServiceHandle, body: Changes, terms: CallOptions) -> Settings:
        command = ChangeEndpoint(**msgspec.structs.asdict(body))
        return with_warnings(_settings(await call_webhooks(node, name, command, terms)))

    async def rotate(node: ServiceHandle, body: Rotation, terms: CallOptions) -> Settings:
        command = RotateSecret(body.endpoint, body.secret or "", body.keep_s)
        return _settings(await call_webhooks(node, name, command, terms), shows_secret=True)

    async def enable(node: ServiceHandle, body: Nothing, terms: CallOptions) -> Settings:
        return _settings(await call_webhooks(node, name, SwitchEndpoint(body.endpoint), terms))

    async def disable(node: ServiceHandle, body: Nothing, terms: CallOptions) -> Settings:
        return _settings(await call_webhooks(node, name, SwitchEndpoint(body.endpoint, _BY_AN_OPERATOR), terms))

    async def remove(node: ServiceHandle, body: Nothing, terms: CallOptions) -> Counted:
        return _counted(await call_webhooks(node, name, RemoveEndpoint(body.endpoint), terms))

    router = Router(
        meanings={"endpoint": "Id of the endpoint."},
        read_terms=(DEADLINE_PARAMETER,),
        write_terms=WRITE_PARAMETERS,
        empty_body=b"{}",
        read_needs="operate",
        write_needs="operate",
    )
    one = "/webhooks/{endpoint}"
    router.endpoint("/webhooks", "Add an endpoint that gets events", handler=add, method="POST")
    router.endpoint("/webhooks", "List the endpoints with their state", handler=show)
    router.endpoint(f"{one}/waiting", "List messages that will be sent again", handler=waiting)
    router.endpoint(f"{one}/dead", "List dead letters: messages that are sent again only on request", handler=dead)
    router.endpoint(f"{one}/retry", "Send waiting messages and dead letters again now", handler=retry, method="POST")
    router.endpoint(f"{one}/drop", "Delete dead letters", handler=drop, method="POST")
    router.endpoint(f"{one}/replay", "Send events again from a number on", handler=replay, method="POST")
    router.endpoint(f"{one}/change", "Change an endpoint", handler=change, method="POST")
    router.endpoint(f"{one}/rotate", "Create a new secret", handler=rotate, method="POST")
    router.endpoint(f"{one}/enable", "Enable an endpoint", handler=enable, method="POST")
    router.endpoint(f"{one}/disable", "Disable an endpoint", handler=disable, method="POST")
    router.endpoint(f"{one}/remove", "Delete an endpoint", handler=remove, method="POST")
    return list(operations_of(router.endpoints))


async def call_webhooks(
    node: ServiceHandle,
    name: str,
    command: msgspec.Struct,
    caller: CallOptions = ANYBODY,
    *,
    again: int | None = None,
) -> Reply:
    """Submit an operator's command to the webhooks companion `name`, and return its reply.

    Under access control, secrets are sealed on the way in. Only adding and rotating return them in the clear. Raises
    Problem if the command is refused.
    """
    kinds = command.endpoint.kinds if isinstance(command, AddEndpoint) else ()
    if isinstance(command, Replay):
        kinds = await _kinds_of(node, name, command.endpoint)
    cursors = await _new_cursors(node, name, command) if isinstance(command, ChangeEndpoint) else []
    _refuse_password(command)
    command = sealed_command(node, command)
    supply = sealed_supply(node, msgspec.structs.replace(await _supply(node, kinds), again=again))
    match await call_companion(node.companions[name], command, caller, before=[*cursors, supply]):
        case Refused() as refused:
            raise refusal(refused, _STATUSES)
        case Endpoint() as endpoint if isinstance(command, AddEndpoint | RotateSecret):
            return msgspec.structs.replace(endpoint, secrets=open_secrets(node, endpoint))
        case Endpoint() | Done() as done:
            return done
        case unknown:
            raise OutcomeUnknown(f"{type(unknown).__name__} is no answer to this: start the newer program")


def _refuse_password(command: object) -> None:
    """Refuse a URL with a password here. The machine would too, but it would log the URL, and quote it."""
    match command:
        case AddEndpoint(endpoint=Endpoint(url=url)) | ChangeEndpoint(url=str(url)):
            if (shown := without_password(url)) != url and not is_endpoint_url(url):
                text = f"Invalid URL {shown!r}. Use http:// or https://, a host and a path, without a login."
                raise refusal(Refused("invalid_url", text), _STATUSES)


async def _state(webhooks: ServiceHandle, endpoint: str) -> State:
    """Return an endpoint's state. Raises Problem (404) if there is no such endpoint."""
    for state in await states_of(webhooks):
        if state.endpoint.endpoint == endpoint:
            return state
    raise not_found(f"There is no endpoint {endpoint!r}. GET /webhooks lists them.")


async def _kinds_of(node: ServiceHandle, name: str, endpoint: str) -> tuple[str, ...]:
    """Return the kinds that an endpoint follows. An unknown endpoint follows none."""
    states = await states_of(node.companions[name])
    return next((followed_kinds(node, each) for each in states if each.endpoint.endpoint == endpoint), ())


def _new(given: NewEndpoint) -> Endpoint:
    return Endpoint(
        endpoint=given.endpoint or "",
        url=given.url,
        secrets=(given.secret,) if given.secret else (),
        kinds=given.kinds,
        subject_prefix=given.subject_prefix,
        in_flight=given.in_flight,
        is_plain=given.plain,
    )


def _after(node: ServiceHandle, given: Numbers, kinds: Sequence[str]) -> dict[str, int]:
    """Return the event numbers by log name. Raises Problem (422) for a missing or unknown partition.

    If an endpoint's `kinds` include any of the derived feed, the numbers are that feed's.
    """
    logs = [partition.log_name for partition in node.partitions]
    derived = named_derived_feed(node, kinds)
    if derived is not None:
        logs = derived.log_names(node)
    if isinstance(given, int) and len(logs) > 1:
        raise _no_partition(f"{given} could be in any of {len(logs)} partitions. Name the partition.")
    numbers = {0: given} if isinstance(given, int) else given
    unknown = [partition for partition in numbers if partition >= len(logs)]
    if unknown:
        raise _no_partition(f"There is no partition {unknown[0]}. {node.name} has {len(logs)}, numbered from 0.")
    return {logs[partition]: number for partition, number in numbers.items()}


def _no_partition(detail: str) -> Problem:
    return Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "no_partition", detail)


async def _new_cursors(node: ServiceHandle, name: str, change: ChangeEndpoint) -> list[Record]:
    """Return the command by which an endpoint skips the past events of the companions that a change adds."""
    feeds = await companion_feeds(node, change.kinds or ())
    if not feeds:
        return []
    state = await _state(node.companions[name], change.endpoint)
    followed = await companion_feeds(node, followed_kinds(node, state))
    after = {log: feed.last for log, feed in feeds.items() if log not in followed}
    return [Record(change.endpoint, after=after, replays=state.progress.replays)]


async def _supply(node: ServiceHandle, kinds: Sequence[str]) -> Supply:
    feeds = {**await read_feeds(node), **await companion_feeds(node, kinds)}
    return Supply(
        endpoint=f"ep_{random_bytes(_ID_BYTES).hex()}",
        secret=secret_text(random_bytes(_SECRET_BYTES)),
        oldest={log: feed.oldest for log, feed in feeds.items()},
        last={log: feed.last for log, feed in feeds.items()},
    )


def _settings(reply: Reply, *, shows_secret: bool = False) -> Settings:
    invariant(isinstance(reply, Endpoint), "a change of an endpoint is answered with the endpoint")
    endpoint = cast(Endpoint, reply)
    return Settings(
        endpoint.endpoint,
        endpoint.url,
        endpoint.kinds,
        endpoint.subject_prefix,
        endpoint.in_flight,
        endpoint.disabled_because,
        secret=endpoint.secrets[0] if shows_secret else "",
    )


def _counted(reply: Reply) -> Counted:
    invariant(isinstance(reply, Done), "what is done to messages is answered with their number")
    return Counted(cast(Done, reply).count)


def _status(node: ServiceHandle, state: State, lasts: Mapping[str, int]) -> EndpointStatus:
    endpoint, progress = state.endpoint, state.progress
    disabled_because = endpoint.disabled_because
    try:
        open_secrets(node, endpoint)
    except Rejected as error:
        disabled_because = disabled_because or str(error)
    held_up = "held_up" if room(progress) == 0 else "sending"
    return EndpointStatus(
        endpoint=endpoint.endpoint,
        url=endpoint.url,
        kinds=endpoint.kinds,
        subject_prefix=endpoint.subject_prefix,
        in_flight=endpoint.in_flight,
        status="disabled" if disabled_because else held_up,
        disabled_because=disabled_because,
        delivered=progress.delivered,
        behind=sum(last - progress.after.get(log, 0) for log, last in lasts.items()),
        waiting=len(progress.waiting),
        dead=len(progress.dead),
        missed=progress.missed,
    )
