"""How the HTTP sender reaches receivers: by its name, past private addresses, through proxies."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from ropewalk.errors import Rejected
from ropewalk.net.happy_eyeballs import Address
from ropewalk.net.http_client import client as http
from ropewalk.net.http_client.client import HttpSender
from tests.events.webhooks.receiver import receiving

CERTIFICATE = Path(__file__).parent / "localhost.pem"
VARIABLES = ("http_proxy", "https_proxy", "all_proxy", "no_proxy")


@pytest.fixture(autouse=True)
def no_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in VARIABLES:
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


async def post(sender: HttpSender, url: str) -> tuple[int, str]:
    answer = await sender.post(url, headers={"webhook-id": "event-1"}, body=b"{}")
    return answer.status, answer.why


class Proxy:
    """Made by `proxying`: what it was asked."""

    def __init__(self) -> None:
        self.url = ""
        self.heads: list[str] = []
        self.refuses = False

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        self.heads.append(head)
        if self.refuses or not head.startswith("CONNECT"):
            writer.write(b"HTTP/1.1 %s\r\nconnection: close\r\n\r\n" % (b"403 No" if self.refuses else b"204 Taken"))
            writer.close()
            return
        port = int(head.split()[1].rpartition(":")[2])
        to_reader, to_writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"HTTP/1.1 200 Connected\r\n\r\n")
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(pass_on(reader, to_writer))
            tasks.create_task(pass_on(to_reader, writer))


async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while data := await reader.read(65_536):
            writer.write(data)
    except ConnectionError:
        pass
    writer.close()


@asynccontextmanager
async def proxying() -> AsyncIterator[Proxy]:
    proxy = Proxy()
    async with await asyncio.start_server(proxy.serve, "127.0.0.1", 0) as server:
        proxy.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        yield proxy


def test_a_receiver_is_told_who_sends() -> None:
    async def main() -> None:
        async with receiving() as receiver:
            sender = HttpSender()
            assert (await post(sender, receiver.url))[0] == 204
            assert receiver.got[0].headers["user-agent"].startswith("ropewalk/")
            await sender.close()

    asyncio.run(main())


def test_with_public_only_nothing_is_sent_to_a_private_address_under_whatever_name() -> None:
    async def main() -> None:
        async with receiving() as receiver:
            port = urlsplit(receiver.url).port

            async def look_up(_: str, port: int) -> Sequence[Address]:
                mapped = Address(socket.AF_INET6, ("::ffff:127.0.0.1", port, 0, 0))
                return [Address(socket.AF_INET, ("127.0.0.1", port)), mapped]

            sender = HttpSender(public_only=True, resolve=look_up)
            told = await post(sender, f"http://hooks.example:{port}/")
            why = "127.0.0.1, ::ffff:127.0.0.1 is not a public address, and only those are allowed"
            assert told == (0, f"can't connect: {why}")
            assert "127.0.0.1 is not a public address" in (await post(HttpSender(public_only=True), receiver.url))[1]
            assert receiver.connections == 0

    asyncio.run(main())


def test_the_address_that_was_checked_is_the_one_that_is_connected_to(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "is_public", lambda ip: ip == "127.0.0.1")
    asked: list[str] = []

    async def look_up(host: str, port: int) -> Sequence[Address]:
        asked.append(host)
        ips = ["127.0.0.2", "127.0.0.1"] if len(asked) == 1 else ["127.0.0.2"]
        return [Address(socket.AF_INET, (ip, port)) for ip in ips]

    async def main() -> None:
        async with receiving() as receiver:
            port = urlsplit(receiver.url).port
            sender = HttpSender(public_only=True, resolve=look_up)
            assert (await post(sender, f"http://hooks.example:{port}/"))[0] == 204
            assert asked == ["hooks.example"]
            await sender.close()

    asyncio.run(main())


@pytest.mark.parametrize("is_given", [False, True])
def test_a_proxy_is_told_the_whole_url_and_the_password(is_given: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with proxying() as proxy:
            url = proxy.url.replace("http://", "http://ada:s%40fe@")
            if not is_given:
                monkeypatch.setenv("HTTP_PROXY", url)
            sender = HttpSender(proxy=url if is_given else None)
            assert await post(sender, "http://hooks.example/a?b=c") == (204, "")
            [head] = proxy.heads
            assert head.startswith("POST http://hooks.example/a?b=c HTTP/1.1\r\nhost: hooks.example\r\n")
            assert "proxy-authorization: Basic YWRhOnNAZmU=\r\n" in head

    asyncio.run(main())


def test_no_proxy_names_whom_no_proxy_is_asked_for(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with proxying() as proxy, receiving() as receiver:
            monkeypatch.setenv("HTTP_PROXY", proxy.url)
            monkeypatch.setenv("NO_PROXY", "localhost,127.0.0.1")
            sender = HttpSender()
            assert (await post(sender, receiver.url))[0] == 204
            assert (proxy.heads, len(receiver.got)) == ([], 1)
            await sender.close()

    asyncio.run(main())


def test_over_tls_a_proxy_passes_on_what_it_can_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(CERTIFICATE)
    monkeypatch.setenv("SSL_CERT_FILE", str(CERTIFICATE))

    async def main() -> None:
        async with proxying() as proxy, receiving(tls) as receiver:
            monkeypatch.setenv("HTTPS_PROXY", proxy.url)
            sender = HttpSender()
            for _ in range(2):
                assert (await post(sender, receiver.url))[0] == 204
            assert [head.split()[0] for head in proxy.heads] == ["CONNECT"], "one connection serves both"
            assert len(receiver.got) == 2
            await sender.close()
            proxy.refuses = True
            assert (
                "the proxy in HTTPS_PROXY (it answered 'HTTP/1.1 403 No')"
                in (await post(HttpSender(), receiver.url))[1]
            )

    asyncio.run(main())


def test_with_public_only_a_proxy_is_not_asked_for_a_private_address() -> None:
    async def main() -> None:
        async with proxying() as proxy:
            sender = HttpSender(proxy=proxy.url, public_only=True)
            assert "10.0.0.1 is not a public address" in (await post(sender, "http://10.0.0.1/"))[1]
            assert proxy.heads == []

    asyncio.run(main())


@pytest.mark.parametrize("url", ["socks5://ada:hunter2@{}", "http://ada:hunter2/x@{}", "http://ada:hunter2@{}"])
def test_a_failure_of_a_proxy_names_its_variable_and_no_password(url, monkeypatch) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setenv("ALL_PROXY", url.format(f"127.0.0.1:{closed.getsockname()[1]}"))
        status, why = asyncio.run(post(HttpSender(), "http://hooks.example/"))
    assert (status, "proxy in ALL_PROXY" in why, "hunter2" in why) == (0, True, False), why


def test_a_proxy_that_can_not_be_used_is_refused_at_once() -> None:
    with pytest.raises(Rejected, match=r"Invalid proxy in the option `proxy`\. Use http://"):
        HttpSender(proxy="socks5://127.0.0.1:1080")
