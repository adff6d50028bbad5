"""Parsing of HTTP requests: the size-limited body, request id, deadline and read level.

Checked by: tests/http/test_edge.py
"""

import asyncio
import re
from collections.abc import AsyncIterator, Collection
from difflib import get_close_matches
from http import HTTPStatus
from itertools import islice
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Message, Scope

from ropewalk.core.callers import Caller
from ropewalk.core.limits import COMMAND_BYTES_MAX, DEADLINE_DEFAULT_S, DEADLINE_MAX_S
from ropewalk.core.machine import NO_ID
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import Rejected
from ropewalk.http.authorization import VERIFIED
from ropewalk.http.budgets import hold_bytes
from ropewalk.http.limits import UNCOUNTED_BYTES
from ropewalk.http.problems import Problem, bad_request
from ropewalk.http.responses import whole_response
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.runtime.service.operations import DEADLINE, IDEMPOTENCY_KEY, JSON, PRIORITY, TOKEN
from ropewalk.storage.ports.read_levels import STRONG, AtLeast, ReadLevel, Stale
lazy from ropewalk.runtime.calls.pipeline import EARLIER_ID, Terms, identify

ABOUT_KEYS: Final[dict[str, object]] = {"documentation": "/docs"}
"""Extra members of a problem about an Idempotency-Key: a link to its documentation."""

_ENCODER: Final = msgspec.json.Encoder()
_KEY, _DEADLINE, _PRIORITY, _TOKEN = (name.lower().encode() for name in (IDEMPOTENCY_KEY, DEADLINE, PRIORITY, TOKEN))
_PRIORITIES: Final = {priority.name.lower(): priority for priority in Priority}

CLOSING: Final = "ropewalk.closing"
"""The ASGI scope key for a function that reports whether the application is shutting down."""

ENDS: Final = "ropewalk.ends_s"
"""The ASGI scope key for the request's deadline."""

_ADVICE: Final = "Send it in several requests."
"""The usual advice to a caller whose body is too large."""

_NAMES_CHECKED: Final = 16
"""Maximum number of query parameters checked for misspellings: more than any operation has."""

_ALIKE: Final = 0.8
"""Similarity at which a name counts as misspelt: `afetr` matches `after`, but `format` not `from`."""

_DIGITS: Final = re.compile(r"[0-9]{1,19}")
_QUOTED_KEY: Final = re.compile(r'"(?:[ !#-\[\]-~]|\\["\\])+"')
_ESCAPED: Final = re.compile(r'\\(["\\])')
_VERSION: Final = re.compile(r'[^\s",]+')
_BARE_KEY: Final = re.compile(r"[!#-~](?:[ -~]*[!-~])?")
_PLAIN_KEY: Final = re.compile(rb'("?)([!#-\[\]-~]+)\1')
"""The usual key, with or without quotes: it has no spaces and no escapes."""


def header(request: Request, name: bytes) -> str | None:
    """Return a header by its lower-case name. Five times as fast as `request.headers`, for the hot path."""
    for known, value in request.scope["headers"]:
        if known == name:
            return str(value, "latin-1")
    return None


def header_text(request: Request, name: bytes) -> str | None:
    """Return a header that may have any text, such as a person's name: see `utf8_or_latin1`."""
    value = header(request, name)
    return value and utf8_or_latin1(value.encode("latin-1"))


def utf8_or_latin1(content: bytes) -> str:
    """Decode a part of a header or a URL, which names no encoding. Browsers send Latin-1, and curl UTF-8."""
    try:
        return content.decode()
    except UnicodeDecodeError:
        return content.decode("latin-1")


def charset_of(request: Request) -> str | None:
    """Return the encoding that a request's Content-Type names."""
    found = re.search(r'(?i);\s*charset="?([^";\s]+)', header(request, b"content-type") or "")
    return found[1] if found else None


def is_closing(request: Request) -> bool:
    """Return True if the application is shutting down. Only for an operation that `waits`."""
    return bool(request.scope[CLOSING]())


def has_media_type(request: Request, media: str) -> bool:
    """Return True if the request's Content-Type is `media`."""
    return (header(request, b"content-type") or "").partition(";")[0].strip().lower() == media


async def body_of(request: Request, *, bytes_max: int = COMMAND_BYTES_MAX, advice: str = _ADVICE) -> bytes:
    """Read and return the whole request body. Raises Problem: 413 if it exceeds `bytes_max`, 429 beyond a budget."""
    if (announced := _check_announced(request, bytes_max, advice)) > UNCOUNTED_BYTES:
        hold_bytes(request.scope, announced)
    body, has_more = await _piece(request)
    if not has_more and len(body) <= bytes_max:
        return body
    pieces, size = [body], len(body)
    while has_more and size <= bytes_max:
        if not announced:
            hold_bytes(request.scope, len(pieces[-1]))
        piece, has_more = await _piece(request)
        pieces.append(piece)
        size += len(piece)
    check_size(size, bytes_max=bytes_max, advice=advice)
    return b"".join(pieces)


def check_size(size: int, *, bytes_max: int, advice: str = _ADVICE) -> None:
    """Raise Problem (413) if a body of `size` bytes is larger than `bytes_max`."""
    if size > bytes_max:
        detail = f"The body is larger than {bytes_max} bytes. {advice}"
        raise Problem(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, "too_large", detail)


def with_body(scope: Scope, body: bytes) -> Request:
    """Return a request with the given body, for an in-process call or to read a body again."""

    async def receive() -> Message:
        return {"type": "http.request", "body": body, "more_body": False}

    return Request(scope, receive)


async def stream_of(request: Request, *, bytes_max: int, advice: str = _ADVICE) -> AsyncIterator[bytes]:
    """Yield the body in chunks as they arrive. Raises Problem (413) past `bytes_max`."""
    _check_announced(request, bytes_max, advice)
    size = 0
    has_more = True
    while has_more:
        piece, has_more = await _piece(request)
        size += len(piece)
        check_size(size, bytes_max=bytes_max, advice=advice)
        yield piece


def check_query(request: Request, known: Collection[str]) -> None:
    """Raise Problem (400) if a query parameter looks like a misspelling of a `known` one.

    Other unknown parameters are ignored, since proxies, browsers and older clients add their own.
    """
    for name in islice(request.query_params, _NAMES_CHECKED):
        if name not in known and (nearest := get_close_matches(name, known, 1, _ALIKE)):
            raise bad_request(f"Unknown query parameter {name!r}. Did you mean {nearest[0]!r}?")


def query_of[T](request: Request, kind: type[T]) -> T:
    """Parse the URL's query as `kind`.

    Raises Problem (400) if it is invalid. An empty `after` is the first page.
    """
    return _converted_query(dict(request.query_params), kind)


def _converted_query[T](query: dict[str, str], kind: type[T]) -> T:
    try:
        return msgspec.convert(query, kind, strict=False)
    except msgspec.ValidationError as error:
        if query.get("after") == "":
            return _converted_query({name: value for name, value in query.items() if name != "after"}, kind)
        raise bad_request(f"Invalid query parameters: {error}") from error


def request_id_of(request: Request, *, names_owner: bool = False) -> bytes:
    """Return the request id for the Idempotency-Key, or `NO_ID` without one.

    Under access control each caller has its own keys. `names_owner` says that no other tenant can send an equal
    command. Raises Problem (400) if invalid.
    """
    if (key := key_of(request)) is None:
        return NO_ID
    request_id, earlier = identify(key.encode(), request.scope.get(VERIFIED), names_owner)
    if earlier is not None:
        EARLIER_ID.set(earlier)
    return request_id


def key_of(request: Request) -> str | None:
    """Return the Idempotency-Key without its quotes, or None without one. Raises Problem (400) if invalid."""
    keys = [value for known, value in request.scope["headers"] if known == _KEY]
    if not keys:
        return None
    if len(keys) > 1:
        raise _bad_key(f"There are {len(keys)} {IDEMPOTENCY_KEY} headers. Send one.")
    return parse_key(keys[0]).decode()


def parse_key(value: bytes) -> bytes:
    """Parse an Idempotency-Key value: an RFC 9651 String, or the unquoted form that most clients send."""
    if plain := _PLAIN_KEY.fullmatch(value):
        return plain[2]
    text = str(value, "latin-1")
    if _QUOTED_KEY.fullmatch(text):
        return _ESCAPED.sub(r"\1", text[1:-1]).encode()
    if _BARE_KEY.fullmatch(text):
        return value
    raise _bad_key(f"Invalid {IDEMPOTENCY_KEY} {text!r}. Use printable ASCII characters in double quotes.")


def seen_in(request: Request) -> list[str] | None:
    """Return the versions that an If-Match header names; None without one."""
    given = header(request, b"if-match")
    return None if given is None else _VERSION.findall(given)


def terms_of(request: Request, caller: Caller | None, *, changes: bool, has_level: bool = True) -> Terms:
    """Return the terms of a command or query. Raises Problem (400) if they are invalid."""
    if changes:
        return Terms(deadline_s_of(request), priority_of(request, caller=caller))
    return Terms(deadline_s_of(request), level=level_of(request) if has_level else STRONG)


def deadline_s_of(request: Request) -> float:
    """Return the seconds left until the request's deadline, which starts at the first call of this function.

    All steps of a request share that deadline. Raises Problem (400) if the header is invalid or out of range.
    """
    now_s = asyncio.get_running_loop().time()
    ends_s: float | None = request.scope.get(ENDS)
    if ends_s is not None:
        return max(0.0, ends_s - now_s)
    given = header(request, _DEADLINE)
    wait_s = DEADLINE_DEFAULT_S if given is None else seconds(DEADLINE, given, least_s=0.001, most_s=DEADLINE_MAX_S)
    request.scope[ENDS] = now_s + wait_s
    return wait_s


def priority_of(request: Request, *, usual: Priority = DEFAULT_PRIORITY, caller: Caller | None = None) -> Priority:
    """Return the request's priority, or `usual` if it has none. Raises Problem (400) if it is invalid.

    Of callers, only operators get `critical` by asking for it. By default the `caller` is the verified one.
    """
    given = header(request, _PRIORITY)
    if given is None:
        return usual
    if given not in _PRIORITIES:
        raise bad_request(f"Invalid {PRIORITY} {given!r}. Use {', '.join(_PRIORITIES)}.")
    priority, caller = _PRIORITIES[given], caller or request.scope.get(VERIFIED)
    return usual if priority is Priority.CRITICAL and caller is not None and not caller.may("operate") else priority


def level_of(request: Request) -> ReadLevel:
    """Return the request's read level. Raises Problem (400) if it is invalid."""
    token = header(request, _TOKEN)
    url = request.scope["query_string"]
    if token is None and b"level" not in url and b"%" not in url:
        return STRONG
    query = request.query_params
    level = query.get("level", "strong")
    if token is not None and "level" in query:
        raise bad_request(f"The request has a {TOKEN} header and a level. Send only one of them.")
    if token is not None:
        return AtLeast(_token(token))
    match level:
        case "strong":
            return STRONG
        case "stale":
            return Stale(seconds("max_age_s", query.get("max_age_s", "1"), least_s=0.0, most_s=float("inf")))
        case _:
            raise bad_request(f"Invalid level {level!r}. Use strong or stale.")


def json_response(value: object, *, status: HTTPStatus = HTTPStatus.OK, token: VectorClock | None = None) -> Response:
    """Return a JSON response, with `token` in a header."""
    response = whole_response(_ENCODER.encode(value), JSON, status=status)
    if token is not None:
        response.raw_headers.append((_TOKEN, str(token).encode("latin-1")))
    return response


def seconds(name: str, given: str, *, least_s: float, most_s: float) -> float:
    """Parse a number of seconds. Raises Problem (400) if it is invalid or out of range."""
    try:
        value = float(given)
    except ValueError:
        value = float("nan")
    if not least_s <= value <= most_s:
        raise bad_request(f"Invalid {name} {given!r}. Use seconds, {least_s} to {most_s}.")
    return value


def parse_bounded_int(name: str, given: str, *, most: int) -> int:
    """Parse an integer from 0 to `most`. Raises Problem (400) if it is invalid."""
    value = parse_uint(given)
    if value is None or value > most:
        raise bad_request(f"Invalid {name} {given!r}. Use a whole number, 0 to {most}.")
    return value


def parse_uint(text: str) -> int | None:
    """Parse 1 to 19 ASCII digits, else return None.

    `int` accepts more forms, and raises on very long input.
    """
    return int(text) if _DIGITS.fullmatch(text) else None


def _bad_key(detail: str) -> Problem:
    return Problem(HTTPStatus.BAD_REQUEST, "bad_key", detail, more=ABOUT_KEYS)


def _check_announced(request: Request, bytes_max: int, advice: str) -> int:
    announced = header(request, b"content-length")
    size = int(announced) if announced is not None and announced.isdigit() else 0
    check_size(size, bytes_max=bytes_max, advice=advice)
    return size


async def _piece(request: Request) -> tuple[bytes, bool]:
    """Return the next chunk of the body, and whether more follow."""
    message = await request.receive()
    if message["type"] == "http.disconnect":
        raise bad_request("The connection closed before the whole body had arrived. Nothing was changed.")
    return message.get("body", b""), message.get("more_body", False)


def _token(text: str) -> VectorClock:
    try:
        return VectorClock.parse(text)
    except Rejected as error:
        raise bad_request(str(error)) from error
