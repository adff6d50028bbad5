"""An application's ASGI messages become valid HTTP, and its mistakes never become a response that looks complete."""

import asyncio
import re
import subprocess
import sys

import pytest

from ropewalk.http.server import serving_application

CLOSE = b"connection: close\r\n"
OK = b"HTTP/1.1 200 OK\r\n"


class Scripted:
    """An application that reads the request, and then sends or raises its steps."""

    def __init__(self, *steps) -> None:
        self.steps = steps

    async def __call__(self, scope, receive, send) -> None:
        self.scope, self.request = scope, await receive()
        for step in self.steps:
            if isinstance(step, BaseException):
                raise step
            await send(step)

    def close(self) -> None:
        """Nothing waits."""


def start(*headers: tuple[bytes, bytes], status: int = 200) -> dict:
    return {"type": "http.response.start", "status": status, "headers": headers}


def body(piece: bytes, *, more: bool = False) -> dict:
    return {"type": "http.response.body", "body": piece, "more_body": more}


def exchange(app: Scripted, line: bytes = b"GET / HTTP/1.1", headers: bytes = b"", invited: bytes = b"") -> bytes:
    """Return all that the server sends until it closes, without the date."""

    async def main() -> bytes:
        async with serving_application(app, port=0) as url, asyncio.timeout(30):
            reader, writer = await asyncio.open_connection("127.0.0.1", int(url.rpartition(":")[2]))
            writer.write(b"%b\r\nHost: a\r\n%b\r\n" % (line, headers))
            if invited:
                assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
                writer.write(invited)
            response = await reader.read()
            writer.close()
            return re.sub(rb"date: \w{3}, .* GMT\r\n", b"", response)

    return asyncio.run(main())


@pytest.mark.parametrize(
    ("line", "status", "rest"),
    [
        (b"GET / HTTP/1.1", 200, b"transfer-encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n"),
        (b"GET / HTTP/1.0", 200, b"\r\nabc"),
        (b"HEAD / HTTP/1.1", 200, b"\r\n"),
        (b"GET / HTTP/1.1", 304, b"\r\n"),
    ],
)
def test_a_body_of_unknown_length_is_framed_for_its_client(line, status, rest) -> None:
    app = Scripted(start(status=status), body(b"ab", more=True), body(b"", more=True), body(b"c"))
    assert exchange(app, line, CLOSE).partition(CLOSE)[2] == rest


@pytest.mark.parametrize(
    ("steps", "sent"),
    [
        ([start((b"a", b"1\r\nb: 2")), body(b"")], b""),
        ([start((b"a: 1\r\nb", b"2")), body(b"")], b""),
        ([start((b"Content-Length", b"2")), body(b"abc")], OK + b"content-length: 2\r\n\r\n"),
        ([start((b"Content-Length", b"2")), body(b"a")], OK + b"content-length: 2\r\n\r\n"),
        ([start(), body(b"a", more=True)], OK + b"transfer-encoding: chunked\r\n\r\n1\r\na\r\n"),
    ],
)
def test_an_invalid_or_unfinished_response_ends_the_connection(steps, sent) -> None:
    assert exchange(Scripted(*steps)) == sent


@pytest.mark.parametrize("steps", [[], [KeyError()], [SystemExit()], [body(b"")]])
def test_an_application_that_fails_before_its_response_gives_500(steps) -> None:
    assert exchange(Scripted(*steps)).startswith(b"HTTP/1.1 500 ")


def test_a_client_that_waits_is_invited_to_send_its_body() -> None:
    app = Scripted(start((b"connection", b"close")), body(b""))
    exchange(app, b"PUT /%C3%A4?b=%20 HTTP/1.1", b"Expect: 100-Continue \r\nContent-Length: 1\r\n", invited=b"x")
    assert (app.scope["path"], app.scope["query_string"], app.request["body"]) == ("/ä", b"b=%20", b"x")


def test_the_server_does_not_depend_on_the_version_of_uvicorn() -> None:
    program = "import sys; sys.modules['uvicorn'] = None; import ropewalk.cli.launch.foreground, ropewalk.http.server"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
