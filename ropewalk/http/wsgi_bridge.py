"""Answers a WSGI request with an ASGI application that runs on another thread's event loop.

The server's thread does all that may block or belongs to it: it reads the request's body, and yields the response's.
So both are streamed, at the pace of the slower side.

A request holds that thread, which may be the server's only one. So an event stream ends after its first events, and
asks the browser to reconnect.

Checked by: tests/app/callables/frameworks/test_wsgi.py
"""

import asyncio
import queue
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import Future
from functools import partial
from http.client import responses
from typing import Any, Final, TypeVar
from wsgiref.types import StartResponse, WSGIEnvironment
from wsgiref.util import is_hop_by_hop

from starlette.types import Message, Scope

from ropewalk.net.urls import is_local_host

T = TypeVar("T")

_READ_BYTES: Final = 65_536

_RECONNECT: Final = b"retry: 1000\n\n"
"""The last bytes of an event stream. The console counts a page as live for three seconds after an event."""

_SILENT_STREAM_S: Final = 15.0
"""How long an event stream may hold a thread without a message. A page sends none in an outage."""


class WsgiExchange:
    """One request. The event loop calls `receive`, `send` and `in_thread`, while the server iterates `response`."""

    def __init__(self, environ: WSGIEnvironment, *, silent_stream_s: float = _SILENT_STREAM_S) -> None:
        self._silent_stream_s = silent_stream_s
        self._is_event_stream = False
        self._is_head = environ.get("REQUEST_METHOD") == "HEAD"
        """True if the response must have no content. An ASGI server drops it, but not every WSGI server does."""
        self._body = _request_messages(environ)
        self._work: queue.SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = queue.SimpleQueue()
        """Functions for the server's thread, and then None when the application has ended."""
        self._sent: list[Message] = []
        """The message that the server's thread has just taken, if any."""

    async def in_thread(self, function: Callable[[], T]) -> T:
        """Call a function in the server's thread. If it raises, the server gets the exception."""
        result = Future[T]()
        self._work.put((function, result))
        return await asyncio.wrap_future(result)

    async def receive(self) -> Message:
        """Return the next part of the body. After the last, wait until cancelled: WSGI reports no disconnect."""
        message = await self.in_thread(lambda: next(self._body, None))
        return message or await asyncio.Future[Message]()

    async def send(self, message: Message) -> None:
        """Pass on a part of the response, once the server has written the previous one."""
        await self.in_thread(partial(self._sent.append, message))

    def response(self, answering: Future[None], start_response: StartResponse) -> Generator[bytes]:
        """Yield the body that the application is `answering` with. Closing this generator cancels the application."""
        try:
            for message in self._response_messages(answering):
                if message["type"] == "http.response.start":
                    headers = _response_headers(message)
                    self._is_event_stream = dict(headers).get("content-type", "").startswith("text/event-stream")
                    start_response(f"{message['status']:d} {responses.get(message['status'], 'Unknown')}", headers)
                    if self._is_head:
                        # Without any part, wsgiref would add `Content-Length: 0` to a streamed response.
                        yield b""
                        return
                elif body := bytes(message.get("body", b"")):
                    yield body
                    if self._is_event_stream and b"data:" in body:
                        break
            if self._is_event_stream:
                yield _RECONNECT
        finally:
            answering.cancel()

    def _response_messages(self, answering: Future[None]) -> Iterator[Message]:
        answering.add_done_callback(lambda _: self._work.put(None))
        while True:
            try:
                work = self._work.get(timeout=self._silent_stream_s if self._is_event_stream else None)
            except queue.Empty:
                return
            if work is None:
                break
            function, result = work
            if result.set_running_or_notify_cancel():
                result.set_result(function())
            if self._sent:
                yield self._sent.pop()
        # An error keeps the server from ending a partial response as if it were whole.
        answering.result()


def scope_of(environ: WSGIEnvironment, prefix: str) -> Scope:
    """Return the ASGI scope of a request to an application that is mounted at `prefix`."""
    script = _text(environ.get("SCRIPT_NAME", "")).rstrip("/")
    client = server = None
    if address := environ.get("REMOTE_ADDR"):
        client = address, _number(environ, "REMOTE_PORT") or 0
        # SERVER_NAME may come from the caller's `Host`, so the server's address is known only on loopback.
        if is_local_host(address):
            server = address, _number(environ, "SERVER_PORT")
    return {
        "type": "http",
        "http_version": environ.get("SERVER_PROTOCOL", "HTTP/1.1").removeprefix("HTTP/"),
        "method": environ["REQUEST_METHOD"],
        "scheme": environ["wsgi.url_scheme"],
        "root_path": script + prefix,
        "path": script + _text(environ["PATH_INFO"]),
        # PEP 3333 has no raw path, but most servers add one of these.
        "raw_path": (environ.get("RAW_URI") or environ.get("REQUEST_URI", "")).partition("?")[0].encode("latin-1"),
        "query_string": environ.get("QUERY_STRING", "").encode("latin-1"),
        "headers": list(_request_headers(environ)),
        "client": client,
        "server": server,
    }


def _text(value: str) -> str:
    """Decode a path, whose bytes WSGI passes as Latin-1."""
    return value.encode("latin-1").decode(errors="replace")


def _number(environ: WSGIEnvironment, name: str) -> int | None:
    text = str(environ.get(name, ""))
    return int(text) if text.isdecimal() and len(text) < 20 else None


def _request_headers(environ: WSGIEnvironment) -> Iterator[tuple[bytes, bytes]]:
    for key, value in environ.items():
        if key.startswith("HTTP_") or (key in ("CONTENT_TYPE", "CONTENT_LENGTH") and value):
            name = key.removeprefix("HTTP_").replace("_", "-").lower()
            yield name.encode("latin-1"), value.encode("latin-1")
    if "waitress.client_disconnected" in environ:
        # Waitress removes forwarding headers by default, so any request may have come through a proxy.
        yield b"via", b"1.1 waitress"


def _response_headers(start: Message) -> list[tuple[str, str]]:
    headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in start.get("headers", ())]
    return [(name, value) for name, value in headers if not is_hop_by_hop(name)]


def _request_messages(environ: WSGIEnvironment) -> Iterator[Message]:
    """Yield a request's body in parts. One that can't be read to its end is followed by a disconnect."""
    try:
        for part in _body_parts(environ):
            yield {"type": "http.request", "body": part, "more_body": True}
    except OSError:
        yield {"type": "http.disconnect"}
    else:
        yield {"type": "http.request", "body": b""}


def _body_parts(environ: WSGIEnvironment) -> Iterator[bytes]:
    read = environ["wsgi.input"].read
    remaining = _number(environ, "CONTENT_LENGTH")
    if remaining is None and environ.get("wsgi.input_terminated"):
        yield from iter(partial(read, _READ_BYTES), b"")
    elif remaining is None and "HTTP_TRANSFER_ENCODING" in environ:
        raise ConnectionError("This server doesn't decode a chunked body.")
    while remaining:
        part = read(min(remaining, _READ_BYTES))
        if not part:
            raise ConnectionError("The body is shorter than its Content-Length.")
        remaining -= len(part)
        yield part
