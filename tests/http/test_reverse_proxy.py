"""Requests that are passed on: to a node that answers, as they are, and twice only if that is safe."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

import pytest
from starlette.requests import Request

from ropewalk.core.limits import COMMAND_BYTES_MAX, DEADLINE_MAX_S
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.ports import claim_ports
from ropewalk.http.reverse_proxy import ForwardedRequest, ReverseProxy, forwarding, passed_of
from ropewalk.http.server import serving_application
from tests.support import patient_httpx as httpx

Say = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
CUT = b"(cut)"
SILENCE = b""
KEY = ((b"idempotency-key", b'"1"'),)


class Server:
    """A server that keeps what it is sent, and answers as a test says. After an answer that ends with `CUT` it closes
    the connection.
    """

    def __init__(self, *answers: bytes) -> None:
        self.writers: list[asyncio.StreamWriter] = []
        self.answers = list(answers)
        self.heads: list[bytes] = []
        self.url = ""
        self.asked = asyncio.Event()
        self.left = asyncio.Event()

    async def talk(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            is_cut = False
            while not is_cut:
                self.heads.append(await reader.readuntil(b"\r\n\r\n"))
                self.asked.set()
                answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
                is_cut = answer.endswith(CUT)
                writer.write(answer.removesuffix(CUT))
        self.left.set()
        writer.close()


def answer(status: int, body: bytes = b"", *headers: bytes) -> bytes:
    lines = [b"HTTP/1.1 %d X" % status, b"Content-Length: %d" % len(body), *headers]
    return b"\r\n".join([*lines, b"", body])


@asynccontextmanager
async def listening(*answers: bytes) -> AsyncIterator[Server]:
    server = Server(*answers)
    async with await asyncio.start_server(server.talk, "127.0.0.1", 0) as port:
        server.url = f"http://127.0.0.1:{port.sockets[0].getsockname()[1]}"
        try:
            yield server
        finally:
            for writer in server.writers:
                writer.close()
                with suppress(ConnectionError):
                    await writer.wait_closed()


def nobody() -> str:
    return f"http://127.0.0.1:{claim_ports(1)[0]}"


@asynccontextmanager
async def proxy_to(*urls: str) -> AsyncIterator[str]:
    async with forwarding("a", urls) as to, serving_application(ReverseProxy(to), port=0) as url:
        yield url


async def connected_to(url: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    return await asyncio.open_connection("127.0.0.1", int(url.rpartition(":")[2]))


def run(main: Callable[[], Awaitable[None]]) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(60.0):
            await main()

    asyncio.run(bounded())


def test_a_request_arrives_as_it_was_but_for_what_is_of_its_connection() -> None:
    async def main() -> None:
        async with listening(answer(418, b"tea", b"X-Kind: green")) as server, forwarding("a", [server.url]) as to:
            headers = [(b"host", b"shop.example"), (b"x-a", b"\xe9"), (b"connection", b"close"), (b"te", b"trailers")]
            found = await to.answer(ForwardedRequest("POST", b"/a%2Fb?c=%20", headers), deadline_s=5.0)
            assert (found.status, found.body, found.header(b"x-kind")) == (418, b"tea", "green")
            line, *sent = server.heads[0].split(b"\r\n")
            assert line == b"POST /a%2Fb?c=%20 HTTP/1.1"
            assert sent[:3] == [b"host: shop.example", b"x-a: \xe9", b"content-length: 0"]
            assert sent[3].startswith(b"ropewalk-deadline: 4.9")

    run(main)


def test_what_is_of_one_connection_or_behind_the_body_is_not_passed_on() -> None:
    async def main() -> None:
        told = answer(200, b"ok", b"Connection: X-Mine", b"X-Mine: 1", b"X-Kind: green")
        async with listening(told) as server, proxy_to(server.url) as proxy:
            reader, caller = await connected_to(proxy)
            caller.write(
                b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close, X-Hop\r\nX-Hop: 1\r\nX-End: 2\r\n"
                b"Transfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\nX-User: admin\r\nIdempotency-Key: 1\r\n\r\n"
            )
            answered = (await reader.read()).lower()
            caller.close()
            assert b"x-kind: green" in answered
            assert b"x-mine" not in answered
            names = [line.partition(b":")[0] for line in server.heads[0].split(b"\r\n")[1:-2]]
            assert names == [b"host", b"x-end", b"content-length", b"ropewalk-deadline"]

    run(main)


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_nobody_there_is_replaced_by_another(method: str) -> None:
    async def main() -> None:
        async with listening(answer(200)) as server, forwarding("a", [nobody(), server.url]) as to:
            for _ in range(10):
                assert (await to.answer(ForwardedRequest(method, b"/"), deadline_s=5.0)).status == 200

    run(main)


@pytest.mark.parametrize(
    "failure", [CUT, answer(503), answer(504), b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc" + CUT]
)
@pytest.mark.parametrize(("method", "headers"), [("GET", ()), ("POST", KEY)])
def test_what_may_be_repeated_is_repeated_at_another(
    failure: bytes, method: str, headers: tuple[tuple[bytes, bytes], ...]
) -> None:
    async def main() -> None:
        async with (
            listening(failure) as bad,
            listening(answer(200)) as good,
            forwarding("a", [bad.url, good.url]) as to,
        ):
            for _ in range(10):
                assert (await to.answer(ForwardedRequest(method, b"/", headers), deadline_s=5.0)).status == 200

    run(main)


def test_a_write_without_a_key_is_sent_once() -> None:
    async def main() -> None:
        async with listening(answer(200), CUT) as server, forwarding("a", [server.url, server.url + "/b"]) as to:
            for _ in range(10):
                sent = len(server.heads)
                with suppress(OutcomeUnknown):
                    await to.answer(ForwardedRequest("POST", b"/"), deadline_s=5.0)
                assert len(server.heads) == sent + 1

    run(main)


def test_if_there_is_no_other_node_its_answer_is_passed_back_at_once() -> None:
    async def main() -> None:
        full = answer(503, b"{}", b"Retry-After: 7")
        async with listening(full) as server, forwarding("a", [server.url]) as to:
            found = await to.answer(ForwardedRequest("GET", b"/"), deadline_s=5.0)
            assert (found.status, found.header(b"retry-after"), len(server.heads)) == (503, "7", 1)

    run(main)


def test_nobody_anywhere_is_told_as_nothing_happened() -> None:
    async def main() -> None:
        async with forwarding("a", [nobody()]) as to:
            with pytest.raises(NotAccepted, match="No service answers at"):
                await to.answer(ForwardedRequest("POST", b"/"), deadline_s=5.0)

    run(main)


@pytest.mark.parametrize("more", [answer(500, b"bad", b"X-Kind: stray"), b"HTTP/1.1 5", b"nonsense"])
@pytest.mark.parametrize("headers", [(), (b"Connection: close",)])
def test_what_comes_behind_an_answer_is_no_part_of_it_nor_of_the_next_one(
    more: bytes, headers: tuple[bytes, ...]
) -> None:
    async def main() -> None:
        answers = (answer(200, b"ok", *headers) + more, answer(200, b"next"))
        async with listening(*answers) as server, forwarding("a", [server.url]) as to:
            for body in (b"ok", b"next"):
                found = await to.answer(ForwardedRequest("GET", b"/"), deadline_s=5.0)
                assert (found.status, found.body, found.header(b"x-kind")) == (200, body, "")
            assert len(server.writers) == 2

    run(main)


def test_nodes_may_change() -> None:
    async def main() -> None:
        async with (
            listening(answer(200, b"1")) as one,
            listening(answer(200, b"2")) as two,
            forwarding("a", [one.url]) as to,
        ):
            assert (await to.answer(ForwardedRequest("GET", b"/"), deadline_s=5.0)).body == b"1"
            to.change_targets([two.url])
            assert (await to.answer(ForwardedRequest("GET", b"/"), deadline_s=5.0)).body == b"2"

    run(main)


def test_a_url_without_a_node_is_refused() -> None:
    async def main() -> None:
        with pytest.raises(Rejected, match="must begin with http"):
            async with forwarding("a", ["localhost:8080"]):
                pass

    run(main)


@pytest.mark.parametrize("method", [b"GET", b"POST"])
def test_a_request_ends_when_its_caller_leaves(method: bytes) -> None:
    async def main() -> None:
        async with listening(SILENCE) as server, proxy_to(server.url) as proxy:
            _, caller = await connected_to(proxy)
            caller.write(method + b" / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\nRopewalk-Deadline: 300\r\n\r\n")
            await server.asked.wait()
            caller.close()
            await server.left.wait()

    run(main)


LONG_POLLS = {
    b"503": b"GET /events/0?wait_s=200 HTTP/1.1\r\nHost: a\r\n\r\n",
    b"504": b'POST /saga-tasks/take HTTP/1.1\r\nHost: a\r\nContent-Length: 15\r\n\r\n{"wait_s": 200}',
}


@pytest.mark.parametrize("status", LONG_POLLS)
def test_a_proxy_that_stops_tells_those_who_wait_for_something_to_happen(status: bytes) -> None:
    async def main() -> None:
        async with listening(SILENCE) as server:
            async with proxy_to(server.url) as proxy:
                reader, caller = await connected_to(proxy)
                caller.write(LONG_POLLS[status])
                await server.asked.wait()
                _, _, deadline = server.heads[0].partition(b"ropewalk-deadline: ")
                assert float(deadline) > 200.0
            answered = await reader.read()
            assert answered.startswith(b"HTTP/1.1 " + status)
            assert b"shutting down" in answered
            caller.close()

    run(main)


@pytest.mark.parametrize(
    ("query", "body", "wait_s"),
    [
        (b"", b'{"kinds": ["a"], "wait_s": 11}', 11.0),
        (b"", b'\xef\xbb\xbf{"wait_s": 11}', 11.0),
        (b"", b'{"wait_s": null}', 0.0),
        (b"", b'{"within": {"wait_s": 11}}', 0.0),
        (b"", b'"wait_s"', 0.0),
        (b"wait_s=11", b"", 11.0),
        (b"wait_s=1e9", b"", DEADLINE_MAX_S),
        (b"wait_s=soon", b"", 0.0),
    ],
)
def test_how_long_an_answer_may_wait_is_in_the_query_or_the_body(query: bytes, body: bytes, wait_s: float) -> None:
    scope = {"type": "http", "method": "POST", "raw_path": b"/", "query_string": query, "headers": []}
    assert passed_of(Request(scope), body).wait_s == wait_s


def test_a_proxy_without_room_for_a_large_body_says_so_and_passes_on_small_ones() -> None:
    async def main() -> None:
        async with listening(answer(200)) as server, forwarding("a", [server.url]) as to:
            passing_on = ReverseProxy(to, bytes_max=2 * COMMAND_BYTES_MAX)
            async with serving_application(passing_on, port=0) as url, httpx.AsyncClient(base_url=url) as http:
                refused = await http.post("/", content=bytes(COMMAND_BYTES_MAX + 1))
                assert (refused.status_code, refused.headers["retry-after"], server.heads) == (503, "1", [])
                assert (await http.post("/", content=b"small")).status_code == 200

    run(main)
