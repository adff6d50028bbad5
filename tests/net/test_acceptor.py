"""Crowds of new connections, mostly on uvloop. Each crowd connects before the server's next turn."""

import asyncio
import logging
import os
import resource
import socket
from collections import Counter
from contextlib import ExitStack, asynccontextmanager, suppress
from urllib.parse import urlsplit

import pytest
import uvloop

from ropewalk import open_engine, open_node
from ropewalk.access import AccessFolder
from ropewalk.http.protocol.connections import ConnectionBounds, Connections
from ropewalk.http.server import accepting, serving
from ropewalk.net.acceptor import ACCEPTS_MAX, Acceptor
from ropewalk.net.listener import open_listener, reserve_port
from tests.access.secured import access_folder, trusting
from tests.runtime.served import counters
from tests.support.waiting import until

GET = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"


@pytest.fixture
def crowd(caplog):
    """Yield a function that connects many clients. The server must log nothing."""

    def connect(port, count, request=GET):
        clients = [sockets.enter_context(socket.create_connection(("127.0.0.1", port), 60)) for _ in range(count)]
        for client in clients:
            client.sendall(request)
        return clients

    with ExitStack() as sockets:
        yield connect
    assert [each.message for each in caplog.get_records("call") if each.levelno >= logging.WARNING] == []


async def responses_of(clients):
    """Return each client's first bytes, which are empty if it was cut off."""

    def read(client):
        with suppress(ConnectionResetError):
            return client.recv(65_536)
        return b""

    return await asyncio.to_thread(lambda: [read(each) for each in clients])


def statuses(responses):
    return Counter(each[9:12].decode() for each in responses)


class Site:
    """An HTTP server that counts its connections and requests, and answers while `is_open` is set."""

    def __init__(self):
        self.accepted = self.requests = 0
        self.is_open = asyncio.Event()
        self.is_open.set()

    async def __call__(self, _, __, send):
        self.requests += 1
        await self.is_open.wait()
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"0")]})
        await send({"type": "http.response.body"})

    @asynccontextmanager
    async def serving(self, *, port=0, tls=None, **bounds):
        def accept():
            self.accepted += 1
            return connections.connection(self)

        connections = Connections(ConnectionBounds(**bounds), tls=tls)
        listener = open_listener("127.0.0.1", port, is_shared=bool(port))
        async with accepting(listener, accept, connections, lambda: None):
            yield listener.getsockname()[1]


def test_commands_on_new_connections_share_their_records(crowd):
    body = b'{"counter":"a","amount":1}'
    head = b"POST /commands/Add HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\ncontent-length: %d\r\n\r\n"

    async def main():
        async with open_node(counters(), open_engine("memory:")) as node, serving(node, port=0) as url:
            before = await node.at("a").position()
            clients = crowd(urlsplit(url).port, 120, head % len(body) + body)
            assert statuses(await responses_of(clients)) == {"200": 120}
            assert (await node.get("a")).value == 120
            # Three on an idle machine, and a few more on a busy one. Accepted one by one, they take over 100.
            assert await node.at("a").position() - before <= 10

    uvloop.run(main())


@pytest.mark.parametrize("run", [uvloop.run, asyncio.run], ids=["uvloop", "asyncio"])
@pytest.mark.parametrize(("room", "most"), [(1_000, ACCEPTS_MAX), (7, 5), (0, 1)])
def test_a_turn_accepts_no_more_than_the_server_has_room_for(crowd, room, most, run):
    async def main():
        made, counts = [], []

        class Closing(asyncio.Protocol):
            def connection_made(self, transport):
                made.append(transport)
                transport.close()

        listener = open_listener("127.0.0.1", 0)
        acceptor = Acceptor(listener, Closing, lambda: room)
        await acceptor.start()
        crowd(listener.getsockname()[1], 120)
        while len(made) < 120:
            before = len(made)
            await asyncio.sleep(0)
            counts.append(len(made) - before)
        await acceptor.close()
        assert max(counts) == most

    run(main())


@pytest.mark.parametrize("turns", range(1, 5))
def test_a_shutdown_answers_the_request_of_every_accepted_connection(crowd, turns):
    async def main():
        site = Site()
        async with site.serving() as port:
            clients = crowd(port, 120)
            for _ in range(turns):
                await asyncio.sleep(0)
        assert statuses(await responses_of(clients))["200"] == site.accepted >= ACCEPTS_MAX

    uvloop.run(main())


def test_a_crowd_beyond_the_limit_is_told_when_to_retry(crowd):
    async def main():
        site = Site()
        site.is_open.clear()
        async with site.serving(connections_max=20) as port:
            clients = crowd(port, 120)
            try:
                refusals = await responses_of(clients[20:])
            finally:
                site.is_open.set()
            assert statuses(refusals) == {"503": 100}
            assert all(b"retry-after: 1\r\n" in each for each in refusals)
            assert statuses(await responses_of(clients[:20])) == {"200": 20}
            assert site.requests == 20

    uvloop.run(main())


def test_a_crowd_is_served_over_tls(crowd, tmp_path):
    async def ask(client, context):
        reader, writer = await asyncio.open_connection(sock=client, ssl=context, server_hostname="127.0.0.1")
        writer.write(GET)
        response = await reader.readline()
        writer.transport.abort()
        return response

    async def main():
        folder = access_folder(tmp_path)
        context = trusting(folder)
        async with Site().serving(tls=AccessFolder(folder / "node").server_context, first_request_s=180) as port:
            responses = await asyncio.gather(*[ask(each, context) for each in crowd(port, 20, b"")])
            assert statuses(responses) == {"200": 20}

    uvloop.run(main())


def test_listeners_that_share_a_port_each_serve_their_part_of_a_crowd(crowd):
    async def main():
        first, second = Site(), Site()
        with reserve_port("127.0.0.1", 0) as reserved:
            port = reserved.getsockname()[1]
            async with first.serving(port=port), second.serving(port=port):
                assert statuses(await responses_of(crowd(port, 120))) == {"200": 120}
        assert 0 < first.requests == 120 - second.requests < 120

    uvloop.run(main())


def test_a_server_that_runs_out_of_descriptors_sheds_the_crowd_and_goes_on(crowd):
    async def main():
        site, limits = Site(), resource.getrlimit(resource.RLIMIT_NOFILE)
        site.is_open.clear()
        async with site.serving() as port:
            clients = crowd(port, 60)
            free = [os.dup(0) for _ in range(10)]
            for descriptor in free:
                os.close(descriptor)
            resource.setrlimit(resource.RLIMIT_NOFILE, (max(free) + 1, limits[1]))
            try:
                await until(lambda: site.requests >= 10)
            finally:
                resource.setrlimit(resource.RLIMIT_NOFILE, limits)
                site.is_open.set()
            assert statuses(await responses_of(clients)) == {"200": site.accepted, "": 60 - site.accepted}
            assert site.accepted < 60
            assert statuses(await responses_of(crowd(port, 60))) == {"200": 60}

    uvloop.run(main())
