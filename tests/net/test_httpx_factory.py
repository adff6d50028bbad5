"""Ropewalk's httpx clients behind proxies. All servers are on loopback, where the names in `.test` lead too."""

import asyncio
import select
import socket
import ssl
import subprocess
import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from urllib.parse import unquote

import httpx
import pytest
from click.testing import CliRunner

from ropewalk.cli.main import main
from ropewalk.errors import NotAccepted
from ropewalk.http.clients.httpx_clients import tls_mismatch
from ropewalk.http.clients.plain_client import is_direct
from ropewalk.http.clients.transport import HttpRequest, open_client
from ropewalk.net import httpx_factory
from ropewalk.net.httpx_factory import ProxyFailure, new_httpx_client
from ropewalk.net.resilience.retries import Idempotency
from ropewalk.storage.nats.connection import check_syncs
from ropewalk.testing.virtual_time import run_virtual
from tests.harness.requirements import require

LOGIN = "ada:hunter2"
AUTHORIZATION = "Basic YWRhOmh1bnRlcjI="


class Origin(BaseHTTPRequestHandler):
    """Answers `origin`, or redirects to the URL after `/to/`."""

    def do_GET(self) -> None:
        if self.path.startswith("/to/"):
            self.answer(302, location=unquote(self.path.removeprefix("/to/")))
        else:
            self.answer(200, b"origin")

    def answer(self, status: int, body: bytes = b"", **headers: str) -> None:
        self.send_response(status)
        for name, value in {"content-length": str(len(body)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


class MockProxy(Origin):
    """Wants a login. It answers `proxy` to plain requests itself, and opens tunnels to ports of loopback."""

    def do_GET(self) -> None:
        if self.admits():
            self.answer(200, b"proxy")

    def do_CONNECT(self) -> None:
        if not self.admits():
            return
        with socket.create_connection(("127.0.0.1", int(self.path.rpartition(":")[2]))) as origin, suppress(OSError):
            self.wfile.write(b"HTTP/1.1 200 Connected\r\n\r\n")
            other = {origin: self.connection, self.connection: origin}
            while data := (ready := select.select(other, [], [])[0][0]).recv(65_536):
                other[ready].sendall(data)

    def admits(self) -> bool:
        self.server.requests.append(f"{self.command} {self.path}")
        if self.headers["proxy-authorization"] != AUTHORIZATION:
            self.answer(407)
            return False
        return True


@contextmanager
def serving(handler: type[Origin], pem: Path | None = None) -> Iterator[ThreadingHTTPServer]:
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        server.requests, server.address = [], f"127.0.0.1:{server.server_port}"
        if pem is not None:
            tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            tls.load_cert_chain(pem, pem.with_suffix(".key"))
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        thread = Thread(target=server.serve_forever, args=[0.005])
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture(autouse=True)
def own_network(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "https_proxy", "all_proxy", "no_proxy", "ssl_cert_file", "ssl_cert_dir"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *more, **named: resolve("127.0.0.1", *more, **named))


@pytest.fixture
def origin() -> Iterator[ThreadingHTTPServer]:
    with serving(Origin) as server:
        yield server


@pytest.fixture
def proxy() -> Iterator[ThreadingHTTPServer]:
    with serving(MockProxy) as server:
        yield server


@pytest.fixture
def closed_address() -> Iterator[str]:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{unused.getsockname()[1]}"


@pytest.fixture(scope="module")
def pem(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A self-signed certificate of shop.test and proxy.test, in a folder that SSL_CERT_DIR can name."""
    require("openssl")
    folder = tmp_path_factory.mktemp("certificates")
    create = (
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout shop.key -out shop.pem -subj /CN=shop "
        "-addext subjectAltName=DNS:shop.test,DNS:proxy.test"
    )
    for words in create, "rehash .":
        subprocess.run(["openssl", *words.split()], cwd=folder, check=True, capture_output=True)
    return folder / "shop.pem"


@pytest.fixture(params=["sync", "async"])
def fetch(request: pytest.FixtureRequest):
    """A function that gets some URLs with one new client, and returns the bodies."""

    def fetch_sync(*urls: str) -> list[str]:
        with new_httpx_client(httpx.Client, timeout=60, follow_redirects=True) as http:
            return [http.get(url).text for url in urls]

    async def fetch_async(*urls: str) -> list[str]:
        async with new_httpx_client(httpx.AsyncClient, timeout=60, follow_redirects=True) as http:
            return [(await http.get(url)).text for url in urls]

    return fetch_sync if request.param == "sync" else lambda *urls: asyncio.run(fetch_async(*urls))


@pytest.mark.parametrize("variable", ["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"])
def test_a_request_goes_to_the_proxy_with_its_login(fetch, proxy, monkeypatch, variable) -> None:
    monkeypatch.setenv(variable, f"{LOGIN}@{proxy.address}")
    assert fetch("http://shop.test/a?b") == ["proxy"]
    assert proxy.requests == ["GET http://shop.test/a?b"]


def test_the_proxy_of_the_systems_settings_is_used(fetch, proxy, monkeypatch) -> None:
    monkeypatch.setattr(httpx_factory, "getproxies", lambda: {"http": f"http://{LOGIN}@{proxy.address}"})
    assert fetch("http://shop.test/") == ["proxy"]


@pytest.mark.parametrize("no_proxy", ["shop.test", "fd00:7::/64, [::1], .test", "shop.test:{}", "*"])
def test_a_server_in_no_proxy_is_reached_directly(fetch, origin, proxy, monkeypatch, no_proxy) -> None:
    monkeypatch.setenv("HTTP_PROXY", f"http://{LOGIN}@{proxy.address}")
    monkeypatch.setenv("no_proxy", no_proxy.format(origin.server_port))
    url = f"http://shop.test:{origin.server_port}/"
    assert (fetch(url), is_direct(url)) == (["origin"], True)


@pytest.mark.parametrize("url", ["socks5://{}", "ftp://{}", "http://[", "http://{}"])
def test_this_machine_is_reached_whatever_the_variables_say(fetch, origin, closed_address, monkeypatch, url) -> None:
    monkeypatch.setenv("ALL_PROXY", url.format(closed_address))
    monkeypatch.setenv("NO_PROXY", "fd00:7::/64")
    assert fetch(f"http://{origin.address}/", f"http://localhost:{origin.server_port}/") == ["origin", "origin"]


def test_each_request_and_redirect_of_a_client_chooses_for_itself(fetch, origin, proxy, monkeypatch) -> None:
    monkeypatch.setenv("HTTP_PROXY", f"http://{LOGIN}@{proxy.address}")
    monkeypatch.setenv("NO_PROXY", "near.test")
    near = f"http://near.test:{origin.server_port}"
    assert fetch(near, "http://far.test/", f"{near}/to/http://far.test/b") == ["origin", "proxy", "proxy"]
    assert (is_direct(near), is_direct("http://far.test")) == (True, False)


@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR"])
@pytest.mark.parametrize("scheme", [None, "http", "https"])
def test_the_environments_authorities_are_trusted(fetch, pem, monkeypatch, variable, scheme) -> None:
    monkeypatch.setenv(variable, str(pem if variable == "SSL_CERT_FILE" else pem.parent))
    with serving(Origin, pem) as origin, serving(MockProxy, pem if scheme == "https" else None) as proxy:
        if scheme:
            monkeypatch.setenv("HTTPS_PROXY", f"{scheme}://{LOGIN}@proxy.test:{proxy.server_port}")
        assert fetch(f"https://shop.test:{origin.server_port}/") == ["origin"]
    assert proxy.requests == ([f"CONNECT shop.test:{origin.server_port}"] if scheme else [])


def test_an_untrusted_server_is_not_blamed_on_the_proxy(fetch, pem, proxy, monkeypatch) -> None:
    monkeypatch.setenv("HTTPS_PROXY", f"http://{LOGIN}@{proxy.address}")
    with serving(Origin, pem) as origin, pytest.raises(httpx.ConnectError) as raised:
        fetch(f"https://shop.test:{origin.server_port}/")
    assert "is not trusted" in tls_mismatch(raised.value, "https://shop.test")


def test_an_untrusted_proxy_is_not_blamed_on_the_server(fetch, pem, monkeypatch) -> None:
    with serving(MockProxy, pem) as proxy:
        monkeypatch.setenv("HTTPS_PROXY", f"https://{LOGIN}@proxy.test:{proxy.server_port}")
        with pytest.raises(ProxyFailure, match=r"HTTPS_PROXY .*certificate verify failed") as raised:
            fetch("https://shop.test/")
    assert tls_mismatch(raised.value, "https://shop.test") == ""


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize(
    ("url", "remedy"),
    [
        ("socks5://ada:hunter2@{closed}", "install socksio"),
        ("socks://ada:hunter2@{closed}", "Use http://[USER:PASSWORD@]HOST:PORT"),
        ("http://ada:hunter2/x@{closed}", "escape / ? # in the password"),
        ("http://127.0.0.1:{port}#hunter2@{closed}", "escape / ? # in the password"),
        ("http://ada:hunter2\x01@{closed}", "Invalid proxy"),
        ("http://ada:hunter2@127.0.0.1:99999", "Invalid proxy"),
        ("http://ada:hunter2@{closed}", "add shop.test to NO_PROXY"),
        ("http://eve:hunter2@127.0.0.1:{port}", "(407 Proxy Authentication Required). Check the proxy and its URL"),
    ],
)
def test_a_proxys_failure_names_its_variable_and_the_remedy_and_no_password(
    fetch, proxy, closed_address, monkeypatch, scheme, url, remedy
) -> None:
    monkeypatch.setitem(sys.modules, "socksio", None)
    monkeypatch.setenv("all_proxy", url.format(closed=closed_address, port=proxy.server_port))
    with pytest.raises(ProxyFailure, match="proxy in all_proxy") as raised:
        fetch(f"{scheme}://shop.test/")
    assert remedy in str(raised.value)
    assert "hunter2" not in "".join(traceback.format_exception(raised.value))


def test_a_command_names_the_proxy_that_it_can_not_use(closed_address, monkeypatch) -> None:
    monkeypatch.setenv("HTTP_PROXY", f"http://{LOGIN}@{closed_address}")
    done = CliRunner().invoke(main, ["status", "--url", "http://shop.test"])
    assert done.exit_code == 69
    assert "Error: Can't reach shop.test through the proxy in HTTP_PROXY" in done.output


def test_a_client_of_a_service_names_the_proxy_that_it_can_not_use(closed_address, monkeypatch) -> None:
    async def call() -> None:
        async with open_client("shop", ["http://shop.test"]) as client:
            await client.call(HttpRequest("GET", "/health"), nature=Idempotency.READ, deadline_s=1)

    monkeypatch.setenv("HTTP_PROXY", f"socks://{LOGIN}@{closed_address}")
    with pytest.raises(NotAccepted, match="Invalid proxy in HTTP_PROXY"):
        run_virtual(call())


def test_the_check_of_nats_names_the_proxy_that_it_can_not_use(closed_address, monkeypatch) -> None:
    monkeypatch.setenv("HTTP_PROXY", f"http://{LOGIN}@{closed_address}")
    with pytest.raises(NotAccepted, match="through the proxy in HTTP_PROXY"):
        asyncio.run(check_syncs("nats.test:8222"))
