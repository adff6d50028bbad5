"""The HTTP server under TLS, on both event loops."""

import asyncio
import logging
import os
import socket
import ssl
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import uvloop

from ropewalk.access import AccessFolder
from ropewalk.http.protocol.connections import ConnectionBounds
from ropewalk.http.protocol.zero_copy import ZERO_COPY
from ropewalk.http.public_urls import public_url_of
from ropewalk.http.server import serving_application
from tests.access.secured import access_folder, trusting

CONTENT = os.urandom(2_000_000)
PATIENCE_S = 60


class Site:
    """An application with a file and its own URL. `/held` is answered only after `release`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.has_held, self.release = asyncio.Event(), asyncio.Event()

    async def __call__(self, scope, _, send) -> None:
        if scope["path"] == "/held":
            self.has_held.set()
            await self.release.wait()
        body = CONTENT[5:] if scope["path"] == "/file" else str(public_url_of(scope)).encode()
        await send(
            {"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"%d" % len(body))]}
        )
        if scope["path"] == "/file":
            with (self.folder / "file").open("rb") as file:
                await send({"type": ZERO_COPY, "file": file, "offset": 5, "count": len(body)})
        else:
            await send({"type": "http.response.body", "body": body})

    def close(self) -> None:
        pass

    def tcp(self) -> socket.socket:
        return self.sockets.enter_context(socket.create_connection(("127.0.0.1", self.port), PATIENCE_S))

    async def tls(self, request: bytes = b"") -> ssl.SSLSocket:
        def connect() -> ssl.SSLSocket:
            context = trusting(self.folder)
            client = context.wrap_socket(self.tcp(), server_hostname="127.0.0.1", suppress_ragged_eofs=False)
            self.sockets.enter_context(client).sendall(request)
            return client

        return await asyncio.to_thread(connect)


def get(path: str, more: str = "connection: close\r\n") -> bytes:
    return f"GET {path} HTTP/1.1\r\nhost: bank.example\r\n{more}\r\n".encode()


async def rest_of(client: socket.socket) -> bytes:
    return await asyncio.to_thread(lambda: b"".join(iter(lambda: client.recv(65_536), b"")))


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = access_folder(tmp_path_factory.mktemp("tls"))
    (folder / "file").write_bytes(CONTENT)
    return folder


@pytest.fixture(params=[asyncio.SelectorEventLoop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def served(request: pytest.FixtureRequest, folder: Path, caplog: pytest.LogCaptureFixture):
    """Run a scenario against a server, and check that it logs nothing. Clients stay open during its shutdown."""

    async def main(scenario: Callable[[Site], Awaitable[None]], bounds: ConnectionBounds) -> None:
        site, tls = Site(folder), AccessFolder(folder / "node").server_context
        with ExitStack() as site.sockets:
            async with serving_application(site, port=0, bounds=bounds, tls=tls) as url:
                assert url.startswith("https://")
                site.port = urlsplit(url).port
                await scenario(site)

    def run(scenario: Callable[[Site], Awaitable[None]], **bounds: float) -> None:
        with asyncio.Runner(loop_factory=request.param) as runner:
            runner.run(main(scenario, ConnectionBounds(**bounds)))
        assert [each.message for each in caplog.records if each.levelno >= logging.WARNING] == []

    return run


def test_a_large_file_arrives_whole_and_links_begin_with_https(served) -> None:
    async def scenario(site: Site) -> None:
        answers = await rest_of(await site.tls(get("/file", "") + get("/")))
        assert answers.partition(b"\r\n\r\n")[2].startswith(CONTENT[5:] + b"HTTP/1.1 200")
        assert answers.endswith(b"https://bank.example")

    served(scenario)


def test_a_head_that_is_too_large_gets_431(served) -> None:
    async def scenario(site: Site) -> None:
        assert (await rest_of(await site.tls(get("/", f"x: {'a' * 100_000}\r\n")))).startswith(b"HTTP/1.1 431")

    served(scenario)


def test_a_client_that_has_stopped_sending_gets_its_answer(served) -> None:
    async def scenario(site: Site) -> None:
        client = await site.tls(get("/held", ""))
        socket.socket.shutdown(client, socket.SHUT_WR)
        await site.has_held.wait()
        # By the end of another request, the server has seen the end of this one.
        await rest_of(await site.tls(get("/")))
        site.release.set()
        assert (await rest_of(client)).startswith(b"HTTP/1.1 200")

    served(scenario)


def test_failed_handshakes_get_no_answer_and_an_idle_client_does_not_hold_the_shutdown(served) -> None:
    async def scenario(site: Site) -> None:
        plain = site.tcp()
        plain.sendall(get("/"))
        assert b"HTTP" not in await rest_of(plain)
        with pytest.raises(ssl.SSLCertVerificationError):
            await asyncio.to_thread(
                ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket, site.tcp(), server_hostname="a"
            )
        await site.tls()
        site.tcp().sendall(b"\x16\x03\x01")

    served(scenario)


def test_an_unfinished_handshake_times_out(served) -> None:
    async def scenario(site: Site) -> None:
        client = site.tcp()
        client.sendall(b"\x16\x03\x01")
        with suppress(ConnectionResetError):
            assert await rest_of(client) == b""

    served(scenario, first_request_s=0.05)


def test_unfinished_handshakes_count_as_connections_and_make_room(served) -> None:
    async def scenario(site: Site) -> None:
        silent = site.tcp()
        held = await site.tls(get("/held"))
        assert await rest_of(silent) == b""
        await site.has_held.wait()
        try:
            assert (await rest_of(await site.tls())).startswith(b"HTTP/1.1 503")
        finally:
            site.release.set()
        assert (await rest_of(held)).startswith(b"HTTP/1.1 200")

    served(scenario, connections_max=1, first_request_s=10 * PATIENCE_S)
