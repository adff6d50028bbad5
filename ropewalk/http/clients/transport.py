"""The HTTP transport to a service at a URL, for `net.resilience.client.Client`, and its error mapping.

    async with open_client("tickets", ["http://10.0.0.1:8080", "http://10.0.0.2:8080"]) as client:
        sold = await call(client, Sell("Ada"), reply=int, key="order-42")
        best = await ask(client, Top(10), answer=list[str])
        page = await keys(client, after="tickets", limit=100)
        state = await client.call(HttpRequest("GET", "/state/tickets"), nature=Idempotency.READ)

Promise:    an error says whether anything happened, as the service reported it or, without a response, as far as is
            known; the deadline is propagated, so the service gives up no later than its caller.
Checked by: tests/http/test_transport.py, tests/http/test_silence.py
"""

import asyncio
import random
import ssl
import threading
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import lru_cache, partial
from http import HTTPStatus
from types import GenericAlias
from typing import Any, Final, cast
from urllib.parse import urlsplit

import httpx
import msgspec
from opentelemetry import trace

from ropewalk.core.limits import DEADLINE_DEFAULT_S, DEADLINE_MAX_S, KEYS_PAGE_DEFAULT
from ropewalk.errors import Failed, NotAccepted, OutcomeUnknown, Rejected, RopewalkError, sentence
from ropewalk.host.system import random_bytes
from ropewalk.host.tasks import open_tasks
from ropewalk.http.clients.connection_pool import ConnectionPool, Http
from ropewalk.http.clients.httpx_clients import (
    FROM_ENVIRONMENT,
    WITHOUT_KEY,
    ClientCredentials,
    async_http_client,
    may_need_tls,
    tls_mismatch,
    tls_needed,
    wants_local_key,
)
from ropewalk.http.clients.plain_client import PlainClient, is_direct, is_plain
from ropewalk.http.clients.worker_identity import WorkerId
from ropewalk.http.problems import INTERNAL_ERROR, MEDIA_TYPE, REFUSAL, Problem
from ropewalk.http.typed_routes import members
from ropewalk.net.http_client.connection import can_wait_sync
from ropewalk.net.http_client.sender import seconds_of
from ropewalk.net.httpx_factory import ProxyFailure
from ropewalk.net.resilience.client import Client
from ropewalk.net.resilience.deadlines import Deadline, deadline_in
from ropewalk.net.resilience.limits import HOP_LEAST_S
from ropewalk.net.resilience.outcomes import ForeignAnswer, Unavailable, Unreachable
from ropewalk.net.resilience.retries import Idempotency
from ropewalk.net.urls import without_password
from ropewalk.observability.traces import answered, calling, start_call
from ropewalk.runtime.partition.resilience_metrics import RESILIENCE
from ropewalk.runtime.service.operations import DEADLINE, IDEMPOTENCY_KEY, JSON, TOKEN
from ropewalk.storage.ports.read_levels import STRONG, AtLeast, ReadLevel, Stale

_CONNECT_S: Final = 5.0

_SILENT_S: Final = 1.0
"""How long a connection may be silent before the request is also sent on a new one.

The time doubles with each further connection, so that a busy service is not flooded.
"""

TARGET_SILENT_S: Final = 2 * _SILENT_S
"""How long a node may be silent before the request is also sent to another, if there is one."""

_KEY_BYTES: Final = 16
_KEY_LINE: Final = IDEMPOTENCY_KEY.encode() + b": %b\r\n"

_READ: Final = f"{JSON}, {MEDIA_TYPE}"
"""The Accept header. It makes services with a custom error format send problem documents instead."""

_UNEXPECTED: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
_NO_ROOM: Final = (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE)


class HttpRequest(msgspec.Struct, frozen=True):
    """An HTTP request. With an idempotency `key`, a retry gets the original response.

    A GET, or a request with `changes` false, can be retried without a key. `wait_s` is its long-poll time.
    If its route `is_optional`, another program's 404 is Rejected, and no sign of a sick server. The URL of each
    attempt is appended to `sent_to`. `worker` and `discovers` are those of `ConnectionPool.take`. If its caller has
    `begun` an attempt, that target waits for its response instead of sending the request again.
    """

    method: str
    path: str
    params: Mapping[str, str | int | float | bool] = {}
    body: bytes | None = None
    key: str = ""
    headers: Mapping[str, str] = {}
    changes: bool = True
    wait_s: float = 0.0
    is_optional: bool = False
    sent_to: list[str] | None = None
    worker: WorkerId | None = None
    discovers: bool = False
    begun: FirstAttempt | None = None

    @property
    def may_repeat(self) -> bool:
        """True if it is safe to send twice."""
        return bool(self.key) or self.method == "GET" or not self.changes


class Replied[R](msgspec.Struct, frozen=True):
    """The reply to a command, and the consistency token of the record in which it was applied."""

    reply: R
    token: str


class Answered[R](msgspec.Struct, frozen=True):
    """A query's result, and the consistency token of the state that it was read from."""

    answer: R
    token: str


class Page(msgspec.Struct, frozen=True):
    """A page of keys. `next` is the cursor to pass as `after` for the next page, or None on the last."""

    keys: Sequence[str]
    next: str | None
    token: str


class FirstAttempt:
    """A repeatable request on a borrowed connection, which any thread may send and wait for.

    It ends in one of three ways: its caller calls `finish` or `abandon`, or its target takes it over.
    """

    def __init__(self, request: HttpRequest, url: str, pool: ConnectionPool, http: PlainClient) -> None:
        self.request = request
        self.url = url
        self.http = http
        self.connection = http.connection
        self.began_s = pool.now_s()
        self.pool = pool
        self.head = b""
        """The encoded request line and headers without the key, once it is sent."""
        self._span: trace.Span | None = None
        self._claim = threading.Lock()

    @property
    def elapsed_s(self) -> float:
        """The time since the attempt began."""
        return self.pool.now_s() - self.began_s

    @property
    def is_claimed(self) -> bool:
        """True if it has ended, or was taken over."""
        return self._claim.locked()

    def claim(self) -> bool:
        """Return True to the first caller, which must then close the connection or return it to the pool."""
        return self._claim.acquire(False)

    def send(self, deadline_s: float) -> None:
        """Send the request without waiting."""
        request = self.request
        headers = _headers_of(request, _first_deadline(deadline_s))
        if request.key:
            del headers[IDEMPOTENCY_KEY]
        self._span = start_call(request.method, self.url, headers)
        self.send_with(self.http.head_of(request.method, request.path, request.params, headers))

    def send_with(self, head: bytes) -> None:
        """Send the request with the `head` of one that differs only in its key and its body."""
        self.head = head
        if key := self.request.key:
            head += _KEY_LINE % key.encode("ascii")
        self.http.send(head, self.request.body or b"")

    def finish(self, status: int) -> None:
        """Give the connection back, after the caller has used its response."""
        if self.claim():
            self.pool.give_back(self.http)
            if self._span is not None:
                answered(self._span, status, is_error=not httpx.codes.is_success(status))
                self._span.end()

    def abandon(self) -> None:
        """Close the connection, unless it has another owner by now."""
        if self.claim():
            self.http.close()
            if self._span is not None:
                self._span.end()

    async def resume(self, until: Deadline) -> httpx.Response:
        """Wait for the response, after a successful `claim`."""
        with trace.use_span(self._span or trace.INVALID_SPAN, end_on_exit=True) as span:
            async with asyncio.timeout_at(until.at_s):
                response = await self.http.resume(self.request.method, self.request.path, self.request.params)
            answered(span, response.status_code, is_error=not response.is_success)
            return response


class HttpTarget:
    """The HTTP transport to one service, created by `service_at`.

    Each request has a connection to itself. `connect` creates connections, which open on demand. If one is silent for
    a second, a retryable request is also sent on a new one.
    """

    def __init__(
        self,
        url: str,
        connect: Callable[[], Http],
        connect_directly: Callable[[], PlainClient] | None = None,
        credentials: ClientCredentials = FROM_ENVIRONMENT,
    ) -> None:
        self.url = url
        self.name = without_password(url)
        """The URL as messages, metrics and traces show it. Clients know their targets by this name."""
        self.connections = ConnectionPool(connect, connect_directly)
        self._now_s = asyncio.get_running_loop().time
        self._has_answered = False
        self._credentials = credentials
        self._keyless = self.connections

    async def send(self, request: HttpRequest, *, deadline: Deadline) -> httpx.Response:
        """Send a request and return its successful response.

        Problem         refused for good; its name says why
        Rejected        nothing happened: TLS can't be agreed on, as with a certificate that is not trusted
        Failed          nothing happened: the service's code needs a fix
        NotAccepted     nothing happened this time; `Unreachable` if nothing listens there
        OutcomeUnknown  no response came in time, or not one that a Ropewalk service gives
        """
        now_s = self._now_s()
        until = deadline.sooner(deadline_in(DEADLINE_MAX_S, now_s=now_s))
        if until.left_s(now_s) < HOP_LEAST_S:
            raise NotAccepted(f"The deadline is too close to ask {self.name}. Nothing was sent.")
        if request.key:
            _check_key(request.key)
        connections = self.connections
        response = await (self._first_answer if request.may_repeat else self._ask)(request, until)
        if not response.is_success:
            if wants_local_key(response) and self._use_local_key(connections):
                await connections.close()
                return await self.send(request, deadline=deadline)
            error = error_of(response)
            raise Rejected(str(error)) if request.is_optional and isinstance(error, ForeignAnswer) else error
        return response

    def borrow(self, request: HttpRequest, *, worker: WorkerId | None, discovers: bool) -> FirstAttempt | None:
        """Prepare an attempt for the calling thread, or return None if the request has to go through `send`."""
        if not _has_simple_values(request):
            return None
        http = self.connections.borrow(worker, discovers=discovers)
        return None if http is None else FirstAttempt(request, self.name, self.connections, http)

    async def close(self) -> None:
        """Close the idle connections."""
        await self._keyless.close()
        await self.connections.close()

    def _use_local_key(self, refused: ConnectionPool) -> bool:
        """Change to the slower connections that send the local key. Return False if that can't help."""
        if refused is not self._keyless or self._credentials is WITHOUT_KEY:
            return False
        if self.connections is refused:
            timeout = httpx.Timeout(None, connect=_CONNECT_S)
            self.connections = ConnectionPool(
                partial(async_http_client, self.url, timeout=timeout, credentials=self._credentials, is_operator=True)
            )
        return True

    async def _first_answer(self, request: HttpRequest, until: Deadline) -> httpx.Response:
        """Send a hedged request: add a new connection whenever the earlier ones are silent for too long.

        The first response on any of them wins, since the service may just be slow.
        """
        spare_s = max(0.0, until.left_s(self._now_s()) - request.wait_s)
        silent_s = request.wait_s + min(_SILENT_S, spare_s / 2)
        lost: list[OutcomeUnknown] = []
        async with open_tasks() as tasks:
            asked = [tasks.create_task(self._outcome(request, until))]
            while True:
                await asyncio.wait(asked, timeout=silent_s, return_when=asyncio.FIRST_COMPLETED)
                ended = next((each for each in asked if each.done()), None)
                outcome = None if ended is None else ended.result()
                asked = [each for each in asked if each is not ended]
                if isinstance(outcome, OutcomeUnknown):
                    lost.append(outcome)
                match outcome:
                    case None:
                        silent_s *= 2
                    case httpx.Response():
                        break
                    case _ if asked:
                        continue
                    case OutcomeUnknown() if len(lost) == 1 and until.left_s(self._now_s()) >= HOP_LEAST_S:
                        # Perhaps the service had closed a connection that was idle: a new one will tell.
                        pass
                    case _:
                        break
                asked.append(tasks.create_task(self._outcome(request, until, is_again=True)))
            for each in asked:
                each.cancel()
        if isinstance(outcome, httpx.Response):
            return outcome
        # Of several attempts one may have had an effect, though the last one surely had none.
        raise lost[0] if lost and request.key else outcome

    async def _outcome(
        self, request: HttpRequest, until: Deadline, *, is_again: bool = False
    ) -> httpx.Response | NotAccepted | Rejected | OutcomeUnknown:
        try:
            response = await self._ask(request, until, is_again=is_again)
        except (Unreachable, Rejected, OutcomeUnknown) as error:
            return error
        # "Not this time" says nothing about another attempt, which may have taken effect.
        if request.key and response.status_code in _NO_ROOM and isinstance(busy := error_of(response), NotAccepted):
            return busy
        return response

    async def _ask(self, request: HttpRequest, until: Deadline, *, is_again: bool = False) -> httpx.Response:
        """Send a request once, and return the response whatever its status."""
        connections, begun = self.connections, request.begun
        if begun is not None and not (begun.url == self.name and begun.claim()):
            begun = None
        asked_at_s = connections.now_s() if begun is None else begun.began_s
        if request.sent_to is not None:
            request.sent_to.append(self.name)
        http: Http
        if begun is not None:
            http = begun.http
        elif is_again:
            http = connections.open()
        else:
            http = connections.take(may_repeat=request.may_repeat, worker=request.worker, discovers=request.discovers)
        has_answered = False
        try:
            response = await (self._exchange(http, request, until) if begun is None else begun.resume(until))
            has_answered = self._has_answered = True
        except ProxyFailure as error:
            raise Unreachable(str(error)) from error
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            await self._check_tls(error)
            raise Unreachable(f"No service answers at {self.name}.") from error
        except (httpx.RequestError, ssl.SSLError, TimeoutError) as error:
            # httpx lets a TLS alert through if it arrives after the handshake.
            await self._check_tls(error)
            why = str(error) or "timeout"
            raise OutcomeUnknown(
                f"The answer of {self.name} was lost ({why}). The request may have taken effect."
            ) from error
        finally:
            if has_answered:
                await connections.put_back(http)
            elif is_again and connections.workers:
                # A hedge that has lost is no reason to find all workers again.
                await http.aclose()
            else:
                await connections.give_up(http, asked_at_s=asked_at_s, wait_s=request.wait_s)
        return response

    async def _exchange(self, http: Http, request: HttpRequest, until: Deadline) -> httpx.Response:
        headers = _headers_of(request, until.header(self._now_s()))
        with calling(request.method, self.name, headers) as span:
            async with asyncio.timeout_at(until.at_s):
                response = await http.request(
                    request.method, request.path, params=request.params, content=request.body, headers=headers
                )
            answered(span, response.status_code, is_error=not response.is_success)
            return response

    async def _check_tls(self, error: Exception) -> None:
        """Raise Rejected if a request has failed because the two sides disagree about TLS."""
        message = tls_mismatch(error, self.name, self._credentials)
        if not self._has_answered and may_need_tls(error, self.name):
            message = await asyncio.to_thread(tls_needed, self.name)
        if message:
            raise Rejected(message) from error


def _headers_of(request: HttpRequest, deadline: str) -> dict[str, str]:
    headers = {DEADLINE: deadline, "Content-Type": JSON, "Accept": _READ, **request.headers}
    if request.key:
        headers[IDEMPOTENCY_KEY] = request.key
    return headers


@lru_cache(maxsize=64)
def _first_deadline(deadline_s: float) -> str:
    """Return the deadline header of a request that is sent at once."""
    return Deadline(min(deadline_s, DEADLINE_MAX_S)).for_next_hop(0.0).header(0.0)


def _has_simple_values(request: HttpRequest) -> bool:
    """Return True if the key and the headers' values are printable ASCII, so that they need no further check."""
    try:
        text = "".join(request.headers.values()) + request.key
    except TypeError:
        return False
    return text.isascii() and text.isprintable()


@asynccontextmanager
async def service_at(
    url: str,
    *,
    trusted: ssl.SSLContext | None = None,
    credentials: ClientCredentials = FROM_ENVIRONMENT,
    lends: bool = False,
) -> AsyncIterator[HttpTarget]:
    """Open a transport to the service at `url` until the block ends. Raises Rejected for an invalid URL.

    `trusted` replaces the certificates of `credentials`. If it `lends`, other threads can borrow direct connections.
    """
    check_url(url)
    trusted = trusted or credentials.tls_context(url)
    timeout = httpx.Timeout(None, connect=_CONNECT_S)
    plain = is_plain(url)
    is_portable = lends and is_direct(url) and can_wait_sync()

    def connect_directly() -> PlainClient:
        return PlainClient(url, connect_s=_CONNECT_S, credentials=credentials, tls=trusted, is_portable=is_portable)

    def connect() -> Http:
        if plain or is_portable:
            return connect_directly()
        return async_http_client(url, timeout=timeout, trusted=trusted, credentials=credentials)

    service = HttpTarget(url, connect, connect_directly if plain or is_direct(url) else None, credentials)
    try:
        yield service
    finally:
        await service.close()


def check_url(url: str) -> None:
    """Raise Rejected unless `url` is a valid HTTP or HTTPS service URL."""
    try:
        # The library escapes what no host can have, and takes any number for a port.
        host, port = httpx.URL(url).host, urlsplit(url).port
    except (httpx.InvalidURL, ValueError) as error:
        # The error may quote a part of the password, which it took for a port.
        shown = without_password(url)
        why = sentence(error) if shown == url else "Its host or port can't be read. Escape / ? # in a password."
        raise Rejected(f"Invalid URL {shown!r}: {why}") from None
    if not url.lower().startswith(("http://", "https://")):
        raise Rejected(f"Invalid URL {without_password(url)!r}. It must begin with http:// or https://.")
    if not host or port == 0 or ("%" in host and ":" not in host):
        raise Rejected(f"Invalid URL {without_password(url)!r}. Use the form http://HOST:PORT.")


@asynccontextmanager
async def open_client(
    name: str, urls: Sequence[str], *, credentials: ClientCredentials = FROM_ENVIRONMENT
) -> AsyncIterator[Client[HttpRequest, httpx.Response]]:
    """Open a client for interchangeable service URLs. Its metrics are labelled with `name`."""
    async with open_pooled_client(name, urls, credentials) as (client, _):
        yield client


@asynccontextmanager
async def open_pooled_client(
    name: str, urls: Sequence[str], credentials: ClientCredentials, *, lends: bool = False
) -> AsyncIterator[tuple[Client[HttpRequest, httpx.Response], Mapping[str, HttpTarget]]]:
    """Do as `open_client` does, and yield the targets by name too. `lends` is that of `service_at`."""
    async with AsyncExitStack() as stack:
        services = {
            url: await stack.enter_async_context(service_at(url, credentials=credentials, lends=lends))
            for url in dict.fromkeys(urls)
        }
        client = Client([services[url] for url in urls], draw=random.random)
        RESILIENCE.watch_client(name, client)
        yield client, {each.name: each for each in services.values()}


async def call[R](
    client: Client[HttpRequest, httpx.Response],
    command: msgspec.Struct,
    *,
    reply: type[R],
    key: str = "",
    deadline_s: float = DEADLINE_DEFAULT_S,
) -> Replied[R]:
    """Submit a command to a typed service, to be applied once, and return its reply as the type `reply`.

    `key` is the idempotency key for later retries; by default it is random. Errors are those of the client.
    """
    [(name, _)] = members(type(command))
    question = HttpRequest(
        "POST", f"/commands/{name}", body=msgspec.json.encode(command), key=key or random_bytes(_KEY_BYTES).hex()
    )
    answer = await client.call(
        question, nature=Idempotency.REPEATABLE_WRITE, deadline_s=deadline_s, silent_s=TARGET_SILENT_S
    )
    try:
        return msgspec.json.decode(answer.content, type=cast("type[Replied[R]]", GenericAlias(Replied, (reply,))))
    except _UNEXPECTED as error:
        raise OutcomeUnknown(f"{name} took effect, but its reply has another type than expected: {error}") from error


async def ask[R](
    client: Client[HttpRequest, httpx.Response],
    query: msgspec.Struct,
    *,
    answer: type[R],
    level: ReadLevel = STRONG,
    deadline_s: float = DEADLINE_DEFAULT_S,
) -> Answered[R]:
    """Query a typed service, and return the response as the type `answer`.

    Errors are those of the client.
    """
    [(name, _)] = members(type(query))
    params, headers = seeing(level)
    body = msgspec.json.encode(query)
    question = HttpRequest("POST", f"/queries/{name}", params=params, body=body, headers=headers, changes=False)
    kind = cast("type[Answered[R]]", GenericAlias(Answered, (answer,)))
    return await _read(client, question, kind, deadline_s=deadline_s)


async def keys(
    client: Client[HttpRequest, httpx.Response],
    *,
    after: str | None = None,
    limit: int = KEYS_PAGE_DEFAULT,
    level: ReadLevel = STRONG,
    deadline_s: float = DEADLINE_DEFAULT_S,
) -> Page:
    """Return a page of a service's keys, starting after `after`. Errors are those of the client."""
    params, headers = seeing(level)
    begins = {} if after is None else {"after": after}
    question = HttpRequest("GET", "/state", params={**params, **begins, "limit": limit}, headers=headers)
    return await _read(client, question, Page, deadline_s=deadline_s)


async def _read[R](
    client: Client[HttpRequest, httpx.Response], question: HttpRequest, kind: type[R], *, deadline_s: float
) -> R:
    try:
        response = await client.call(
            question, nature=Idempotency.READ, deadline_s=deadline_s, silent_s=TARGET_SILENT_S
        )
    except OutcomeUnknown as error:
        raise NotAccepted(f"No answer ({error}). Ask again; this changes nothing.") from error
    try:
        return msgspec.json.decode(response.content, type=kind)
    except _UNEXPECTED as error:
        raise Rejected(f"The answer to {question.path} has another type than expected: {error}") from error


def seeing(level: ReadLevel) -> tuple[dict[str, str | float], dict[str, str]]:
    """Return the query parameters and headers that request a read level."""
    match level:
        case AtLeast(token):
            return {}, {TOKEN: str(token)}
        case Stale(max_age_s):
            return {"level": "stale", "max_age_s": max_age_s}, {}
        case _:
            return {}, {}


def _check_key(key: str) -> None:
    if not (key.isascii() and key.isprintable()):
        raise Rejected(f"Invalid key {key!r}. Use printable ASCII characters. Nothing was sent.")
    # HTTP drops such spaces, so two keys could become one, or none.
    if key != key.strip():
        raise Rejected(f"Invalid key {key!r}. It must not begin or end with a space. Nothing was sent.")


def error_of(response: httpx.Response) -> RopewalkError:
    """Convert an error response to an exception. Only a problem document counts as coming from Ropewalk."""
    header = response.headers.get("retry-after", "")
    header_s = seconds_of(header, now_s=int(time.time())) if header else 0
    try:
        told = msgspec.json.decode(response.content, type=dict[str, Any])
        kind, retry_after_s = str(told["type"]), float(told.get("retry_after_s", header_s or 1.0))
        status = HTTPStatus(response.status_code)
    except ValueError, TypeError, RecursionError, KeyError:
        if header and response.status_code in _NO_ROOM:
            busy = Unavailable if response.is_server_error else NotAccepted
            detail = f"{response.url} answered {response.status_code}. Retry after {header_s} s."
            return busy(detail, retry_after_s=header_s)
        # A proxy in front may say 502 for a service that has done what it was asked.
        kind_of = OutcomeUnknown if response.is_server_error else ForeignAnswer
        asked = f"{response.url} answered {response.status_code}"
        return kind_of(f"{asked}, but not as Ropewalk does. Check the URL.")
    detail = str(told.get("detail", told))
    if status in _NO_ROOM and REFUSAL not in told:
        return NotAccepted(detail, retry_after_s=retry_after_s)
    name = kind.rpartition(":")[2]
    if name == INTERNAL_ERROR and REFUSAL not in told:
        return Failed(detail)
    if response.is_server_error:
        return OutcomeUnknown(detail)
    more = {name: value for name, value in told.items() if name not in ("type", "title", "status", "detail")}
    return Problem(status, name, detail, more=more)
