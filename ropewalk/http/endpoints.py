"""Endpoints, which a `Router` builds, and their conversion to HTTP operations.

    LEND = LIBRARY.command("/books/{book}/lend", "Lend a book", Lend, answer=Loan)

    replace(service, operations=operations_of([LEND]))      served and documented over HTTP
    async with connect(at) as client:                       called locally or at a URL: `ropewalk.http.clients.client`
        loan = await client.ask(LEND, Lend("moby-dick", "ada"))

Fields named in the path come from the path. The others are the query of a GET, or the JSON body of any other method.
If one field is the `content`, it is the whole body, as bytes or JSON, and the others are in the query.

Promise:    an endpoint behaves the same locally and over HTTP: the same body, response and errors.
Checked by: tests/http/test_endpoints.py
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache
from http import HTTPStatus
from types import NoneType, UnionType
from typing import Any, Final, Literal, Self, Union, get_args

import msgspec
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.core.callers import Caller, Permission, has_who, signed_by
from ropewalk.core.limits import COMMAND_BYTES_MAX, DEADLINE_DEFAULT_S
from ropewalk.core.machine import NO_ID
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.http.authorization import VERIFIED, check_owner, count_batch, is_built_in
from ropewalk.http.json_bodies import body_decoder
from ropewalk.http.long_polls import while_caller_waits
from ropewalk.http.problems import check_worker_release, not_found
from ropewalk.http.request_coalescing import CoalescingRule
from ropewalk.http.requests import (
    ENDS,
    body_of,
    deadline_s_of,
    json_response,
    level_of,
    priority_of,
    query_of,
    request_id_of,
    seen_in,
)
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.runtime.service.handles import Reply, ServiceHandle
from ropewalk.runtime.service.operations import (
    BYTES,
    IN_HANDLER,
    JSON,
    KEY_PARAMETER,
    LEVEL_PARAMETERS,
    PRIORITY_PARAMETER,
    SEEN_PARAMETER,
    TOKEN_PARAMETER,
    WORKER_RELEASE,
    WRITE_PARAMETERS,
    Operation,
    Parameter,
)
from ropewalk.storage.ports.read_levels import STRONG, ReadLevel

_IN_PATH: Final = re.compile(r"{(\w+)(?::\w+)?}")


Method = Literal["GET", "POST", "PUT", "PATCH", "DELETE"]


async def _is_here() -> bool:
    return False


class CallOptions(msgspec.Struct, frozen=True):
    """The options of a call: request id for deduplication, deadline, read level and priority.

    `is_gone` reports whether the caller has disconnected. `until_s` is the deadline on the event loop's clock.
    `seen` lists the versions that an If-Match header names. `caller` is None without access control, and within the
    program.
    """

    request_id: bytes = NO_ID
    deadline_s: float = DEADLINE_DEFAULT_S
    level: ReadLevel = STRONG
    priority: Priority = DEFAULT_PRIORITY
    is_gone: Callable[[], Awaitable[bool]] = _is_here
    until_s: float | None = None
    seen: Sequence[str] | None = None
    caller: Caller | None = None

    @classmethod
    def within(
        cls,
        deadline_s: float,
        *,
        request_id: bytes = NO_ID,
        level: ReadLevel = STRONG,
        priority: Priority = DEFAULT_PRIORITY,
        caller: Caller | None = None,
    ) -> Self:
        """Return options with a deadline `deadline_s` seconds from now."""
        return cls(request_id, deadline_s, level, priority, until_s=deadline_after(deadline_s), caller=caller)

    @property
    def left_s(self) -> float:
        """The time left until the deadline, which all steps of a call share."""
        if self.until_s is None:
            return self.deadline_s
        return max(0.0, self.until_s - asyncio.get_running_loop().time())


class Endpoint[B: msgspec.Struct, A](msgspec.Struct, frozen=True):
    """A typed operation that clients can call, locally or over HTTP. Build one with a `Router`.

    - `give` is the handler. It returns the response, or a `Reply` with the response and its token.
    - `meanings` describe the path and query fields. `terms` are the call options that callers may set.
    - `waits` marks a long poll, which is aborted when the server shuts down.
    - `changes` is true for every method but GET, unless it is turned off.
    - `errors` builds error responses, for an industry standard with its own format.
    - `status` is the HTTP status of a success.
    - `reads` parses the HTTP request, for a route that needs its own errors for invalid ones.
    - `joins` tells clients how to coalesce several requests into one.
    - `empty_body` replaces an empty JSON body. By default it is `{}` if no field is required; `b""` refuses it.
    - `is_batch` counts each item of its `content` as a request against the caller's rate.
    - `priority` applies to HTTP requests that state none.
    - `needs`, `owner` and `key_in_query` are those of an `Operation`. An owner rule names any field of the body.
    """

    method: Method
    path: str
    summary: str
    body: type[B]
    answer: object
    give: Callable[[ServiceHandle, B, CallOptions], Awaitable[A | Reply]]
    terms: Sequence[Parameter] | None = None
    meanings: Mapping[str, str] = {}
    group: str = ""
    waits: bool = False
    changes: bool = True
    body_bytes_max: int = COMMAND_BYTES_MAX
    content: str = ""
    errors: Callable[[RopewalkError], Response] | None = None
    status: HTTPStatus = HTTPStatus.OK
    reads: Callable[[HttpRequest], Awaitable[B]] | None = None
    joins: CoalescingRule[B, A] | None = None
    empty_body: bytes | None = None
    priority: Priority = DEFAULT_PRIORITY
    needs: Permission | None = None
    owner: Mapping[str, str] = {}
    key_in_query: bool = False
    is_batch: bool = False

    @property
    def in_path(self) -> Sequence[str]:
        """The names of the fields that are path parameters."""
        return _IN_PATH.findall(self.path)

    @property
    def has_query(self) -> bool:
        """True if fields that are not in the path are in the query."""
        return self.method == "GET" or bool(self.content)


def operations_of(offers: Iterable[Endpoint[Any, Any]]) -> tuple[Operation, ...]:
    """Convert endpoints to a service's HTTP operations."""
    return tuple([operation_of(offer) for offer in offers])


def operation_of(offer: Endpoint[Any, Any], *, body: object = None) -> Operation:
    """Convert an endpoint to an HTTP operation. `body` overrides the body type in the documentation."""
    read = offer.reads or _reader(offer)
    stated = tuple(_terms(offer))
    has_key, has_level, has_priority, has_seen = (
        parameter in stated for parameter in (KEY_PARAMETER, TOKEN_PARAMETER, PRIORITY_PARAMETER, SEEN_PARAMETER)
    )
    changes = offer.changes and offer.method != "GET"
    is_signed = changes and has_who(offer.body)
    read_verified = _reader_without_who(offer) if is_signed and offer.reads is None else read
    owner_fields = _owner_fields(offer)
    names_owner = bool(offer.owner) and IN_HANDLER not in offer.owner.values()
    is_users = not (is_built_in(offer.body) and is_built_in(offer.give))
    is_for_workers = offer.needs == "work"

    async def handle(service: ServiceHandle, http: HttpRequest) -> Response:
        # A worker in another language has no release. The API's compatibility covers it.
        if is_for_workers and (release := http.headers.get(WORKER_RELEASE)):
            check_worker_release(release)
        caller: Caller | None = http.scope.get(VERIFIED)
        body = await (read if caller is None else read_verified)(http)
        if caller is not None:
            for kind, field in owner_fields:
                check_owner(caller, kind, getattr(body, field))
            if offer.is_batch:
                count_batch(http, len(getattr(body, offer.content)))
            body = signed_by(body, caller) if is_signed else body
        deadline_s = deadline_s_of(http)
        terms = CallOptions(
            request_id_of(http, names_owner=names_owner) if has_key else NO_ID,
            deadline_s,
            level_of(http) if has_level else STRONG,
            priority_of(http, usual=offer.priority) if has_priority else offer.priority,
            http.is_disconnected,
            http.scope[ENDS],
            seen_in(http) if has_seen else None,
            caller,
        )
        giving = offer.give(service, body, terms)
        given = await (while_caller_waits(giving) if offer.waits and not changes else giving)
        if isinstance(given, Reply):
            return json_response(given.value, status=offer.status, token=given.token)
        return json_response(given, status=offer.status)

    return Operation(
        method=offer.method,
        path=offer.path,
        summary=offer.summary,
        handler=handle,
        body=_described(offer) if body is None else {JSON: body},
        answer={JSON: offer.answer},
        parameters=(*_fields(offer), *stated),
        group=offer.group or offer.path.split("/")[1],
        waits=offer.waits,
        changes=offer.changes,
        errors=offer.errors,
        status=offer.status,
        needs=offer.needs or (("write" if changes else "read") if is_users else None),
        owner={kind: rule if rule in offer.in_path else IN_HANDLER for kind, rule in offer.owner.items()},
        key_in_query=offer.key_in_query,
    )


def _owner_fields(offer: Endpoint[Any, Any]) -> list[tuple[str, str]]:
    """Return the kinds of owner and their fields that are not in the path. Raises Rejected for an unknown field."""
    rules = [(kind, rule) for kind, rule in offer.owner.items() if rule != IN_HANDLER and rule not in offer.in_path]
    for kind, field in rules:
        if field not in offer.body.__struct_fields__:
            raise Rejected(
                f"The {kind} rule of {offer.path} names {field!r}, but {offer.body.__name__} has no such field."
            )
    return rules


def deadline_after(deadline_s: float) -> float:
    """Return the event loop time `deadline_s` seconds from now."""
    return asyncio.get_running_loop().time() + deadline_s


def _described(offer: Endpoint[Any, Any]) -> Mapping[str, object]:
    """Map an endpoint's request media type to its body type, for the API documentation."""
    if offer.content:
        kind = _kind_of_content(offer)
        return {BYTES if kind is bytes else JSON: kind}
    return {} if offer.method == "GET" else {JSON: _without(offer.body, offer.in_path)}


def _kind_of_content(offer: Endpoint[Any, Any]) -> Any:
    return next(field.type for field in msgspec.structs.fields(offer.body) if field.name == offer.content)


def _fields(offer: Endpoint[Any, Any]) -> Iterator[Parameter]:
    """Yield an endpoint's path and query parameters, which are fields of its body type."""
    for field in msgspec.structs.fields(offer.body):
        place = "path" if field.name in offer.in_path else "query"
        if place == "path" or (offer.has_query and field.name != offer.content):
            yield Parameter(field.encode_name, offer.meanings.get(field.name, ""), _given(field.type), place=place)


def _given(kind: Any) -> object:
    """Return a field's type without None, since a URL expresses None by omitting the field."""
    kinds = [each for each in get_args(kind) if each is not NoneType] if isinstance(kind, UnionType) else [kind]
    return Union[tuple(kinds)]  # noqa: UP007


def _terms(offer: Endpoint[Any, Any]) -> Sequence[Parameter]:
    if offer.terms is not None:
        return offer.terms
    return LEVEL_PARAMETERS if offer.method == "GET" else WRITE_PARAMETERS


def _reader[B: msgspec.Struct](offer: Endpoint[B, Any]) -> Callable[[HttpRequest], Awaitable[B]]:
    """Return a function that parses an endpoint's body from an HTTP request."""
    if not offer.in_path:
        return _rest_reader(offer, offer.body)
    in_path = _only(offer.body, tuple(offer.in_path))
    read_rest = _rest_reader(offer, _without(offer.body, offer.in_path))

    async def read(http: HttpRequest) -> B:
        try:
            named = msgspec.convert(http.path_params, in_path, strict=False)
        except msgspec.ValidationError as error:
            raise not_found(f"Nothing can be at {http.scope['path']}: {error}") from error
        rest = await read_rest(http)
        return offer.body(**msgspec.structs.asdict(named), **msgspec.structs.asdict(rest))

    return read


def _reader_without_who[B: msgspec.Struct](offer: Endpoint[B, Any]) -> Callable[[HttpRequest], Awaitable[B]]:
    """Return a reader for which `who` is optional, because the verified name replaces it."""
    kind = offer.body
    read_lenient = _reader(msgspec.structs.replace(offer, body=with_optional_who(kind)))

    async def read(http: HttpRequest) -> B:
        return kind(**msgspec.structs.asdict(await read_lenient(http)))

    return read


def with_optional_who(kind: type[msgspec.Struct]) -> type[msgspec.Struct]:
    """Return a subclass of a struct, with the same tag, whose `who` may be left out."""
    tag: dict[str, Any] = {} if kind.__struct_config__.tag is None else {"tag": kind.__struct_config__.tag}
    return msgspec.defstruct(kind.__name__, [("who", str, "")], bases=(kind,), kw_only=True, **tag)


def _rest_reader[B: msgspec.Struct](
    offer: Endpoint[Any, Any], kind: type[B]
) -> Callable[[HttpRequest], Awaitable[B]]:
    """Return a function that parses the fields that are not in the path."""
    if offer.content:
        return _content_reader(offer, kind)
    if offer.method == "GET":

        async def read_query(http: HttpRequest) -> B:
            return query_of(http, kind)

        return read_query
    read = body_decoder(kind)
    empty_body = offer.empty_body
    if empty_body is None:
        empty_body = b"" if any(field.required for field in msgspec.structs.fields(kind)) else b"{}"

    async def read_body(http: HttpRequest) -> B:
        return read(await body_of(http, bytes_max=offer.body_bytes_max) or empty_body)

    return read_body


def _content_reader[B: msgspec.Struct](
    offer: Endpoint[Any, Any], kind: type[B]
) -> Callable[[HttpRequest], Awaitable[B]]:
    """Return a function that parses the `content` field from the body, and the others from the query."""
    in_query = _without(kind, [offer.content])
    kind_of_content = _kind_of_content(offer)
    read = bytes if kind_of_content is bytes else body_decoder(kind_of_content)

    async def read_content(http: HttpRequest) -> B:
        others = msgspec.structs.asdict(query_of(http, in_query))
        return kind(**others, **{offer.content: read(await body_of(http, bytes_max=offer.body_bytes_max))})

    return read_content


def _without(kind: type[msgspec.Struct], names: Sequence[str]) -> type[msgspec.Struct]:
    """Return a struct type without the fields in `names`, or `kind` itself if `names` is empty."""
    if not names:
        return kind
    return _only(kind, tuple([field.name for field in msgspec.structs.fields(kind) if field.name not in names]))


@cache
def _only(kind: type[msgspec.Struct], names: tuple[str, ...]) -> type[msgspec.Struct]:
    """Return a struct type with only the fields in `names`.

    Cached, since the docs identify types by name.
    """
    fields = [
        (field.name, field.type, msgspec.field(name=field.encode_name, **_default(field)))
        for field in msgspec.structs.fields(kind)
        if field.name in names
    ]
    config = kind.__struct_config__
    only = msgspec.defstruct(
        kind.__name__, fields, frozen=True, kw_only=True, forbid_unknown_fields=config.forbid_unknown_fields
    )
    only.__doc__ = kind.__doc__
    return only


def _default(field: msgspec.structs.FieldInfo) -> dict[str, Any]:
    if field.default is not msgspec.NODEFAULT:
        return {"default": field.default}
    return {} if field.required else {"default_factory": field.default_factory}
