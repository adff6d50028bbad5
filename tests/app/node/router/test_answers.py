"""Right and wrong requests get the same answers with and without a router."""

import asyncio
import re

import pytest

from tests.app.node.router.routed import client_of, request, routed
from tests.support.waiting import until

pytestmark = pytest.mark.anyio

ADD, KEY = "POST /commands/add", "Idempotency-Key: k\r\n"
ONE = request(ADD, '{"id":"a"}')
LAST = request("GET /queries/value?id=a", "", "Connection: close\r\n")
HEADERS = [KEY, KEY, KEY * 2, "Host: b\r\n", "Ropewalk-Deadline: never\r\n", "Origin: http://other.example\r\n"]
REQUESTS = [
    *(request(ADD, '{"id":"a"}', each) for each in [*HEADERS, "Connection: upgrade\r\nUpgrade: h2c\r\n"]),
    *(request(ADD, each) for each in ["", "{", '{"id":7}', '{"id":"a","amount":-1}', '{"id":"a"}' + " " * 50_000]),
    *(request(f"GET /queries/value{each}") for each in ["", "?id=a#b", "?id=%ff", "?id=a&times=200000", "é"]),
    *map(request, ["HEAD /queries/value?id=a", "PUT /commands/add", "GET /none", "GET http://h/queries/value?id=a"]),
    request("POST /queries/value", '{"id":"a"}'),
    request("POST /echo", "0123456" * 200_000),
    request("GET /none", "", f"A: {'a' * 40_000}\r\n"),
    b"POST /echo HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\n\r\n",
    ONE.replace(b"1.1", b"1.0"),
    ONE * 3 + b"nonsense\r\n\r\n",
]


async def transcript(url, sent):
    async with client_of(url) as client:
        client.writer.write(sent + LAST)
        received = await client.reader.read()
    # An app writes records of its own, so tokens and their lengths differ.
    varying = rb'(date|ropewalk-token|content-length|connection): .*\n|"token":"[^"]*"'
    assert received.startswith(b"HTTP/1.1 ")
    return re.sub(varying, b"", received), received.count(b"connection: close")


async def test_a_router_changes_no_answer():
    async with routed() as one, routed() as other:
        for each in REQUESTS:
            assert await transcript(one.url, each) == await transcript(other.node_url, each), each[:200]


async def test_interleaved_pieces_of_requests_stay_with_their_connections():
    async def count(url, step):
        sent = request(ADD, f'{{"id":"c{step}","amount":{step}}}')
        async with client_of(url) as client:
            for total in range(step, 4 * step, step):
                for start in range(0, len(sent), step):
                    client.writer.write(sent[start : start + step])
                    await asyncio.sleep(0)
                assert (await client.answer()).body.startswith(b'{"reply":%d,' % total)

    async with routed() as site:
        await asyncio.gather(*(count(site.url, step) for step in range(1, 120, 3)))


async def test_the_node_decides_whether_a_client_may_send_its_body():
    async with routed() as site, client_of(site.url) as client:
        client.writer.write(request("POST /echo", "a", "Expect: 100-continue\r\n")[:-1])
        assert await client.reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        assert (await client.ask(b"a")).status == 200
        assert (await client.ask(request("POST /none", "a", "Expect: 100-continue\r\n")[:-1])).status == 404


async def test_a_stream_waits_for_its_reader_delays_nobody_and_ends_when_the_reader_leaves():
    async with routed() as site, client_of(site.url) as other:
        async with client_of(site.url) as client:
            client.writer.write(request("GET /endless"))
            await client.reader.readexactly(1_000_000)
            before = 0
            while before != (before := site.pieces):
                assert site.pieces < 2_000
                assert [(await other.ask(ONE)).status for _ in range(3)] == [200] * 3
            await client.reader.readexactly(site.pieces * 65_536)
        await until(lambda: site.has_ended)
