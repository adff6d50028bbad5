"""The client for plain HTTP behaves as httpx does."""

import asyncio
from contextlib import aclosing, asynccontextmanager
from functools import partial

import httpx
import pytest

from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.http.clients.httpx_clients import WITHOUT_KEY
from ropewalk.http.clients.plain_client import PlainClient, is_plain
from ropewalk.http.clients.transport import HttpRequest, HttpTarget
from ropewalk.net.resilience.deadlines import deadline_in

OK = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"
LAST = b"HTTP/1.1 200 OK\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\n\r\n"


@pytest.fixture(params=["plain", "portable"])
def scripted(request):
    kind = partial(PlainClient, credentials=WITHOUT_KEY, is_portable=request.param == "portable")
    return partial(scripted_client, kind)


@asynccontextmanager
async def scripted_client(kind, *connections, prefix=""):
    """Yield a client of a server that gives each connection its list of responses, and then closes it."""
    scripts = iter(connections)

    async def serve(reader, writer):
        for response in next(scripts):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(response)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with aclosing(kind(url + prefix, connect_s=600)) as http:
            yield http


async def get(http, path="/", params=None, headers=None):
    return await http.request("GET", path, params=params, content=None, headers=headers)


@pytest.mark.parametrize("prefix", ["", "/", "/a b/", "/shop"])
def test_a_request_goes_to_the_url_that_httpx_would_use(scripted, prefix):
    path, params = "/state/é%2F x", {"after": "a&b", "all": True}

    async def url():
        async with scripted([OK], prefix=prefix) as http:
            return (await get(http, path, params)).url

    with httpx.Client(base_url=f"http://127.0.0.1{prefix}", verify=False, timeout=None) as own:
        assert asyncio.run(url()).raw_path == own.build_request("GET", path, params=params).url.raw_path


def test_a_connection_that_the_server_ends_is_replaced(scripted):
    async def texts():
        async with scripted([LAST], [OK]) as http:
            return [(await get(http)).text for _ in range(2)]

    assert asyncio.run(texts()) == ["ok", "ok"]


@pytest.mark.parametrize("response", [b"", OK[:-1], OK[:20], b"no HTTP\r\n\r\n"])
def test_an_incomplete_response_is_an_error_and_the_next_request_works(scripted, response):
    async def text():
        async with scripted([response], [OK]) as http:
            with pytest.raises(httpx.RemoteProtocolError):
                await get(http)
            return (await get(http)).text

    assert asyncio.run(text()) == "ok"


@pytest.mark.parametrize("headers", [{"a": "b\r\nc: d"}, {"a: b\r\nc": "d"}])
def test_a_header_with_a_line_break_is_not_sent(scripted, headers):
    async def send():
        async with scripted() as http:
            await get(http, headers=headers)

    with pytest.raises(httpx.LocalProtocolError):
        asyncio.run(send())


def test_a_chunked_response_and_one_that_ends_with_its_connection_are_read_and_a_redirect_is_not_followed(scripted):
    chunked = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\n\r\n"
    moved = b"HTTP/1.1 307 Moved\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n"

    async def main():
        async with scripted([chunked, moved, b"HTTP/1.1 200 OK\r\n\r\nall"], [chunked[:-5]]) as http:
            responses = [await get(http) for _ in range(3)]
            assert [(each.status_code, each.text) for each in responses] == [(200, "ok"), (307, ""), (200, "all")]
            with pytest.raises(httpx.RemoteProtocolError):
                await get(http)

    asyncio.run(main())


BUSY = b'HTTP/1.1 503 Busy\r\nContent-Length: 12\r\n\r\n{"type":"x"}'


@pytest.mark.parametrize(
    ("key", "scripts", "error"),
    [
        ("k", [[OK, BUSY]], NotAccepted),
        ("k", [[OK, b""], [BUSY]], OutcomeUnknown),
        (" ", [[OK]], Rejected),
        ("k ", [[OK]], Rejected),
    ],
)
def test_a_keyed_request_is_said_to_have_no_effect_only_if_no_attempt_can_have_had_one(scripted, key, scripts, error):
    async def send():
        async with scripted(*scripts) as http:
            target = HttpTarget(http._url, lambda: http)
            deadline = deadline_in(600, now_s=asyncio.get_running_loop().time())
            # As long polls, so that a slow machine causes no hedged attempts.
            await target.send(HttpRequest("GET", "/", wait_s=600), deadline=deadline)
            with pytest.raises(error):
                await target.send(HttpRequest("POST", "/", key=key, wait_s=600), deadline=deadline)

    asyncio.run(send())


def test_tls_and_proxies_are_left_to_httpx(monkeypatch):
    monkeypatch.setenv("http_proxy", "http://proxy.invalid:3128")
    urls = (
        "http://127.0.0.1:1",
        "http://[::1]:1",
        "https://127.0.0.1:1",
        "http://shop.invalid",
        "http://a:b@127.0.0.1:1",
    )
    assert list(map(is_plain, urls)) == [True, True, False, False, False]
