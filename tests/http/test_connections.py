"""The bounds of HTTP connections, met by clients that send too much, too slowly, or nothing."""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any, NamedTuple

import msgspec
import pytest
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from ropewalk import open_engine, open_node
from ropewalk.http.protocol.connections import ConnectionBounds, Connections
from ropewalk.http.responses import AT_ONCE
from ropewalk.http.server import serving, serving_application
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.operations import Operation
from tests.runtime.served import counters, with_operations
from tests.support.waiting import until

GET = b"GET /health HTTP/1.1\r\nHost: here\r\n\r\n"
ADD = b'{"counter": "a", "amount": 1}'
HALF = b"POST /commands/Add HTTP/1.1\r\nHost: here\r\nContent-Length: 29\r\n\r\n"


class Answer(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def detail(self) -> str:
        assert self.headers["content-type"] == "application/problem+json"
        return str(msgspec.json.decode(self.body)["detail"])


class Client:
    """A connection whose bytes the test writes itself."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    async def answer(self) -> Answer:
        head = (await self.reader.readuntil(b"\r\n\r\n")).decode().splitlines()
        headers = dict(line.lower().split(": ", 1) for line in head[1:] if line)
        body = await self.reader.readexactly(int(headers["content-length"]))
        return Answer(int(head[0].split()[1]), headers, body)

    async def ask(self, request: bytes = GET) -> Answer:
        self.writer.write(request)
        return await self.answer()

    async def ends(self) -> bool:
        """True when the service has closed the connection without another word."""
        return await self.reader.read() == b""


@asynccontextmanager
async def connected(port: int) -> AsyncIterator[Client]:
    client = Client(*await asyncio.open_connection("127.0.0.1", port))
    try:
        yield client
    finally:
        client.writer.transport.abort()
        with suppress(ConnectionError):
            await client.writer.wait_closed()


class Served(NamedTuple):
    port: int
    gate: asyncio.Event
    held: list[str]
    clients: AsyncExitStack

    async def connect(self) -> Client:
        return await self.clients.enter_async_context(connected(self.port))

    async def holds(self, count: int) -> None:
        await until(lambda: len(self.held) >= count, every_s=0)


@asynccontextmanager
async def served(**bounds: Any) -> AsyncIterator[Served]:
    """A service with `GET /held`, which is answered when the gate opens."""
    gate, held = asyncio.Event(), list[str]()

    async def hold(_: Node, request: Request) -> Response:
        held.append(str(request.url))
        await gate.wait()
        return Response(b"held")

    async def stream(_: Node, __: Request) -> Response:
        async def pieces() -> AsyncIterator[bytes]:
            yield b"one,"
            await gate.wait()
            yield b"two"

        return StreamingResponse(pieces())

    service = with_operations(
        counters(),
        Operation(method="GET", path="/held", summary="", handler=hold),
        Operation(method="GET", path="/stream", summary="", handler=stream),
    )
    async with (
        open_node(service, open_engine("memory:")) as node,
        serving(node, port=0, bounds=ConnectionBounds(**bounds)) as url,
        AsyncExitStack() as clients,
    ):
        try:
            yield Served(int(url.rpartition(":")[2]), gate, held, clients)
        finally:
            gate.set()


def run(story: Callable[[Served], Awaitable[None]], **bounds: Any) -> None:
    async def main() -> None:
        async with asyncio.timeout(30), served(**bounds) as service:
            await story(service)

    asyncio.run(main())


HELD = b"GET /held HTTP/1.1\r\nHost: here\r\n\r\n"


@pytest.mark.parametrize("size", [5_000, 200_000])
def test_a_head_that_is_too_large_is_431_and_the_requests_before_it_are_answered(size: int) -> None:
    async def story(service: Served) -> None:
        client = await service.connect()
        client.writer.write(HELD + GET + GET[:-2] + b"A: " + b"a" * size)
        await service.holds(1)
        service.gate.set()
        assert (await client.answer()).body == b"held"
        assert (await client.answer()).status == 200
        refused = await client.answer()
        assert refused.status == 431
        assert refused.detail == "The request line and headers are larger than 1000 bytes."
        assert await client.ends()
        assert (await (await service.connect()).ask()).status == 200

    run(story, head_bytes_max=1_000)


def test_fields_behind_a_body_are_bounded_too() -> None:
    async def story(service: Served) -> None:
        client = await service.connect()
        client.writer.write(b"POST /commands/Add HTTP/1.1\r\nHost: here\r\nTransfer-Encoding: chunked\r\n\r\n")
        refused = await client.ask(b"1\r\n{\r\n0\r\nA: " + b"a" * 100_000)
        assert refused.status == 431

    run(story, head_bytes_max=1_000)


def test_a_head_and_a_body_of_the_usual_size_pass() -> None:
    async def story(service: Served) -> None:
        client = await service.connect()
        body = b'[{"type": "Add", "counter": "a", "amount": 1}' + b" " * 1_500_000 + b"]"
        head = b"POST /commands HTTP/1.1\r\nHost: here\r\nA: %b\r\nContent-Length: %d\r\n\r\n" % (
            b"a" * 20_000,
            len(body),
        )
        for total in (1, 2):
            done = await client.ask(head + body)
            assert msgspec.json.decode(done.body)["replies"] == [total]

    run(story)


def test_what_comes_behind_a_large_body_is_the_next_request() -> None:
    async def story(service: Served) -> None:
        client = await service.connect()
        body = ADD + b" " * 300_000
        add = b"POST /commands/Add HTTP/1.1\r\nHost: here\r\nContent-Length: %d\r\n\r\n" % len(body) + body
        client.writer.write(add + GET + add)
        assert msgspec.json.decode((await client.answer()).body)["reply"] == 1
        assert (await client.answer()).status == 200
        assert msgspec.json.decode((await client.answer()).body)["reply"] == 2

    run(story)


def test_requests_in_line_wait_unread_and_are_all_answered_in_order() -> None:
    """Most of what is sent stays with the sender while the first request is being answered."""
    count, longest = 5_000, 0

    async def app(scope: Any, _: Any, send: Any) -> None:
        nonlocal longest
        for connection in connections._open:
            longest = max(longest, len(connection.pipeline))
        await asyncio.sleep(0)
        path = scope["path"].encode()
        await send(
            {"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"%d" % len(path))]}
        )
        await send({"type": "http.response.body", "body": path})

    async def main() -> None:
        nonlocal connections
        connections = Connections(ConnectionBounds())
        loop = asyncio.get_running_loop()
        server = await loop.create_server(lambda: connections.connection(app), "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        async with asyncio.timeout(60), server, connected(port) as client:
            client.writer.write(
                b"".join(b"GET /%d HTTP/1.1\r\nHost: here\r\n\r\n" % number for number in range(count))
            )
            for number in range(count):
                assert (await client.answer()).body == b"/%d" % number

    connections: Connections
    asyncio.run(main())
    assert 0 < longest <= 4_096 // len("GET /0 HTTP/1.1\r\nHost: here\r\n\r\n")


def test_one_connection_too_many_closes_the_one_that_is_idle_for_longest() -> None:
    async def story(service: Served) -> None:
        used = await service.connect()
        assert (await used.ask()).status == 200
        silent = [await service.connect() for _ in range(3)]
        assert (await (await service.connect()).ask()).status == 200
        assert await silent[0].ends(), "one that never sent anything goes first"
        assert (await used.ask()).status == 200

    run(story, connections_max=4)


def test_one_connection_too_many_is_refused_if_all_others_are_busy() -> None:
    async def story(service: Served) -> None:
        busy = [await service.connect() for _ in range(4)]
        for client in busy:
            client.writer.write(HELD)
        await service.holds(4)
        late = await service.connect()
        refused = await late.answer()
        assert (refused.status, refused.headers["retry-after"]) == (503, "1")
        assert "connections are open (4)" in refused.detail
        assert await late.ends()
        service.gate.set()
        assert {(await client.answer()).body for client in busy} == {b"held"}

    run(story, connections_max=4)


def test_a_new_connection_replaces_an_idle_one_while_a_refused_one_is_still_open() -> None:
    async def story(service: Served) -> None:
        busy = [await service.connect() for _ in range(4)]
        for client in busy:
            client.writer.write(HELD)
        await service.holds(4)
        assert (await (await service.connect()).answer()).status == 503
        service.gate.set()
        assert {(await client.answer()).body for client in busy} == {b"held"}
        assert (await (await service.connect()).ask()).status == 200

    run(story, connections_max=4)


@pytest.mark.parametrize(("size", "statuses"), [(2, {200}), (65_000, {200, 503})])
def test_a_connection_that_was_answered_in_this_turn_makes_room_if_all_is_sent(size: int, statuses: set[int]) -> None:
    """The system decides how much of a large response it takes at once."""

    async def main() -> None:
        async def app(scope: Any, _: Any, __: Any) -> None:
            assert scope[AT_ONCE](scope, 200, [(b"content-length", b"%d" % size)], bytes(size))
            if newcomers:
                transport, newcomer = newcomers.pop(), connections.connection(app)
                transport.set_protocol(newcomer)
                newcomer.connection_made(transport)

        class Unregistered(asyncio.Protocol):
            def connection_made(self, transport: Any) -> None:
                newcomers.append(transport)

        connections, newcomers = Connections(ConnectionBounds(connections_max=1)), []
        loop, listener = asyncio.get_running_loop(), socket.create_server(("127.0.0.1", 0))
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
        async with (
            asyncio.timeout(60),
            await loop.create_server(lambda: connections.connection(app), sock=listener) as server,
            await loop.create_server(Unregistered, "127.0.0.1", 0) as other,
            connected(server.sockets[0].getsockname()[1]) as first,
            connected(other.sockets[0].getsockname()[1]) as second,
        ):
            await until(lambda: newcomers)
            assert (await first.ask()).body == bytes(size)
            assert (await second.ask()).status in statuses

    asyncio.run(main())


@pytest.mark.parametrize("begun", [GET[:10], HALF, HALF + ADD[:5]])
def test_a_request_that_does_not_arrive_whole_in_time_is_408(begun: bytes) -> None:
    async def story(service: Served) -> None:
        client = await service.connect()
        assert (await client.ask()).status == 200
        refused = await client.ask(begun)
        assert refused.status == 408
        assert "did not arrive completely" in refused.detail
        assert await client.ends()

    run(story, request_s=0.05)


def test_a_connection_that_sends_nothing_is_closed_without_a_word() -> None:
    async def story(service: Served) -> None:
        assert await (await service.connect()).ends()

    run(story, first_request_s=0.05)


def test_a_connection_is_closed_when_it_was_idle_for_long_enough() -> None:
    async def story(service: Served) -> None:
        client = await service.connect()
        assert (await client.ask()).status == 200
        assert await client.ends()

    run(story, idle_s=0.05)


def test_what_is_no_http_is_a_problem() -> None:
    async def story(service: Served) -> None:
        client = await service.connect()
        refused = await client.ask(b"EHLO here\r\n\r\n")
        assert refused.status == 400
        assert "not an HTTP request" in refused.detail
        assert await client.ends()

    run(story)


def test_a_client_that_leaves_with_requests_in_line_is_no_error(caplog: pytest.LogCaptureFixture) -> None:
    async def story(service: Served) -> None:
        async with connected(service.port) as client:
            client.writer.write(HELD * 3)
            await service.holds(1)
        gone = await service.connect()
        assert (await gone.ask()).status == 200
        service.gate.set()
        assert (await gone.ask()).status == 200

    run(story)
    assert not caplog.records


def test_answers_that_are_ready_together_reach_each_client_in_order() -> None:
    async def story(service: Served) -> None:
        add = b"POST /commands/Add HTTP/1.1\r\nHost: here\r\nContent-Length: %d\r\n\r\n%b" % (len(ADD), ADD)
        clients = [await service.connect() for _ in range(20)]
        for client in clients:
            client.writer.write(add + GET + add)
        clients.pop().writer.transport.abort()
        totals = []
        for client in clients:
            first, health, last = [await client.answer() for _ in range(3)]
            assert health.status == 200
            totals.append([msgspec.json.decode(each.body)["reply"] for each in (first, last)])
        assert all(first < last for first, last in totals)
        assert len({total for each in totals for total in each}) == 2 * len(clients)

    run(story)


def test_a_client_that_sends_nothing_more_gets_an_answer_that_is_ready() -> None:
    async def story(service: Served) -> None:
        service.gate.set()
        client = await service.connect()
        client.writer.write(HELD)
        client.writer.write_eof()
        assert (await client.answer()).body == b"held"
        assert await client.ends()

    run(story)


def test_a_client_that_sends_nothing_more_gets_an_answer_that_takes_time() -> None:
    async def story(service: Served) -> None:
        client = await service.connect()
        client.writer.write(HALF + ADD + HELD)
        client.writer.write_eof()
        await service.holds(1)
        assert (await (await service.connect()).ask()).status == 200
        service.gate.set()
        assert (await client.answer()).status == 200
        assert (await client.answer()).body == b"held"
        assert await client.ends()

    run(story)


def test_a_stream_ends_when_its_client_sends_nothing_more() -> None:
    async def story(service: Served) -> None:
        client = await service.connect()
        client.writer.write(b"GET /stream HTTP/1.1\r\nHost: here\r\n\r\n")
        await client.reader.readuntil(b"one,\r\n")
        client.writer.write_eof()
        assert await client.ends()

    run(story)


def upgrading(protocol: bytes, headers: bytes) -> bytes:
    line = b"POST /commands/Add HTTP/1.1\r\nHost: here\r\n"
    return b"%bConnection: Upgrade, HTTP2-Settings\r\nUpgrade: %b\r\n%b\r\n\r\n" % (line, protocol, headers)


@pytest.mark.parametrize("piece", [1, 7, 1_000_000])
@pytest.mark.parametrize("protocol", [b"h2c", b"websocket"])
def test_a_request_that_asks_for_an_upgrade_is_served_with_its_body(protocol: bytes, piece: int) -> None:
    sized = upgrading(protocol, b"Content-Length: 29") + ADD
    chunked = upgrading(protocol, b"Transfer-Encoding: chunked") + b"1d\r\n%b\r\n0\r\n\r\n" % ADD
    large = upgrading(protocol, b"Content-Length: 100029") + b" " * 100_000 + ADD
    last = upgrading(protocol, b"Connection: close\r\nContent-Length: 29") + ADD

    async def story(service: Served) -> None:
        client = await service.connect()
        sent = sized + chunked + sized
        for start in range(0, len(sent), piece):
            client.writer.write(sent[start : start + piece])
            await asyncio.sleep(0)
        client.writer.write(large + last)
        assert [msgspec.json.decode((await client.answer()).body)["reply"] for _ in range(5)] == [1, 2, 3, 4, 5]
        assert await client.ends()

    run(story)


def test_a_request_that_asks_for_an_upgrade_is_told_to_continue() -> None:
    async def story(service: Served) -> None:
        client = await service.connect()
        client.writer.write(upgrading(b"h2c", b"Expect: 100-continue\r\nContent-Length: 29"))
        assert await client.reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        assert msgspec.json.decode((await client.ask(ADD)).body)["reply"] == 1

    run(story)


@pytest.mark.parametrize(
    ("head", "reason"),
    [
        (b"GET /health HTTP/1.1", "0 Host headers"),
        (b"GET /health HTTP/1.1\r\nHost: a\r\nHost: b", "2 Host headers"),
        (b"CONNECT here:80 HTTP/1.1\r\nHost: here\r\nConnection: upgrade\r\nUpgrade: h2c", "CONNECT"),
    ],
)
def test_a_request_without_exactly_one_host_or_for_a_tunnel_is_400(head: bytes, reason: str) -> None:
    async def story(service: Served) -> None:
        refused = await (await service.connect()).ask(head + b"\r\n\r\n")
        assert refused.status == 400
        assert reason in refused.detail

    run(story)


def test_the_host_in_an_absolute_target_counts() -> None:
    async def story(service: Served) -> None:
        service.gate.set()
        client = await service.connect()
        for target in (b"http://there", b"http://there?a=1", b"HTTP://there:81/held?a=1"):
            assert (await client.ask(b"GET %b HTTP/1.1\r\nHost: here\r\n\r\n" % target)).status == 200
        assert service.held == ["http://there:81/held?a=1"]

    run(story)


def test_a_stream_to_an_http_1_0_client_has_no_chunks() -> None:
    async def story(service: Served) -> None:
        service.gate.set()
        client = await service.connect()
        client.writer.write(b"GET /stream HTTP/1.0\r\n\r\n")
        head, _, body = (await client.reader.read()).partition(b"\r\n\r\n")
        assert body == b"one,two"
        assert b"transfer-encoding" not in head

    run(story)


def test_a_stop_answers_what_arrived_whole_and_does_not_wait_for_the_rest() -> None:
    async def main() -> None:
        async with asyncio.timeout(30), AsyncExitStack() as clients:
            async with served() as service:
                port = service.port
                whole, half, both = [await clients.enter_async_context(connected(port)) for _ in range(3)]
                whole.writer.write(HELD)
                half.writer.write(HALF + ADD[:5])
                both.writer.write(HELD + HALF + ADD[:5])
                await service.holds(2)
            assert (await whole.answer()).body == b"held"
            refused = await half.answer()
            assert refused.status == 503
            assert "shutting down" in refused.detail
            assert (await both.answer()).body == b"held"
            assert (await both.answer()).status == 503

    asyncio.run(main())


def test_a_client_that_does_not_take_its_answer_is_cut_off() -> None:
    async def main() -> None:
        async def large(_: Node, __: Request) -> Response:
            return Response(bytes(50_000_000))

        service = with_operations(counters(), Operation(method="GET", path="/large", summary="", handler=large))
        async with (
            asyncio.timeout(30),
            AsyncExitStack() as clients,
            open_node(service, open_engine("memory:")) as node,
            serving(node, port=0, bounds=ConnectionBounds(unread_s=0.05)) as url,
        ):
            client = await clients.enter_async_context(connected(int(url.rpartition(":")[2])))
            client.writer.write(b"GET /large HTTP/1.1\r\nHost: here\r\n\r\n")
            await client.reader.readexactly(1)
            # Now a stop would wait for it.

    asyncio.run(main())


async def answer_in_one_piece(scope: Any, receive: Any, send: Any) -> None:
    """Answer the path `/STATUS/BYTES`, and say how often it was written at once."""
    status, size = map(int, scope["path"].split("/")[1:3])
    headers = [(b"x-value", scope["query_string"]), (b"content-length", b"%d" % size)]
    at_once = scope[AT_ONCE]
    is_written = at_once(scope, status, headers, b"x" * size)
    if not is_written:
        await Response(b"x" * size, status, headers={"x-written": "in pieces"})(scope, receive, send)
    # A request has one answer.
    assert not at_once(scope, status, headers, b"again")


@pytest.mark.parametrize(
    ("line", "is_at_once"),
    [
        (b"GET /200/5 HTTP/1.1", True),
        (b"POST /409/65536 HTTP/1.1", True),
        (b"GET /200/65537 HTTP/1.1", False),
        (b"HEAD /200/5 HTTP/1.1", False),
        (b"GET /200/0 HTTP/1.1", False),
        (b"GET /200/5 HTTP/1.0", False),
    ],
)
def test_a_whole_answer_is_written_at_once_unless_it_is_unusual(line: bytes, is_at_once: bool) -> None:
    class Answering:
        __call__ = staticmethod(answer_in_one_piece)

        def close(self) -> None: ...

    async def main() -> None:
        async with serving_application(Answering(), port=0) as url, connected(int(url.rpartition(":")[2])) as client:
            client.writer.write(line + b"\r\nHost: here\r\n\r\n")
            head = (await client.reader.readuntil(b"\r\n\r\n")).decode().lower()
            assert head.startswith(f"http/1.1 {line.split(b'/')[1].decode()} ")
            assert ("x-written: in pieces" not in head) == is_at_once
            size = 0 if line.startswith(b"HEAD") else int(line.split()[1].split(b"/")[2])
            assert await client.reader.readexactly(size) == b"x" * size
            if line.endswith(b"1.0"):
                assert await client.ends()
                return
            # The connection goes on, and two requests that come together are answered in order.
            client.writer.write(b"GET /201/1 HTTP/1.1\r\nHost: a\r\n\r\nGET /202/2 HTTP/1.1\r\nHost: a\r\n\r\n")
            assert [(await client.answer())[0] for _ in range(2)] == [201, 202]

    asyncio.run(main())


@pytest.mark.parametrize("version", [b"1.0", b"1.1"])
def test_an_answer_at_hand_ends_the_connection_of_an_http_1_0_client(version: bytes) -> None:
    class Answering:
        async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
            await Response(b"made")(scope, receive, send)

        def close(self) -> None: ...

    async def main() -> None:
        answer = b"content-length: 4\r\n\r\nkept"
        async with (
            asyncio.timeout(30),
            serving_application(Answering(), port=0, at_hand=lambda *_: answer) as url,
            connected(int(url.rpartition(":")[2])) as client,
        ):
            asked = b"GET / HTTP/%b\r\nHost: here\r\nConnection: keep-alive\r\n\r\n" % version
            if version == b"1.1":
                assert [(await client.ask(asked)).body for _ in range(2)] == [b"kept", b"kept"]
                return
            told = await client.ask(asked)
            assert (told.body, told.headers["connection"]) == (b"made", "close")
            assert await client.ends()

    asyncio.run(main())
