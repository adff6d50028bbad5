"""The responses to a router's clients when it or a node stops, freezes or is killed."""

import asyncio
import os
import signal

import pytest

from ropewalk.app.node.router.server import open_router
from tests.app.node.router.routed import HERE, client_of, request, routed
from tests.cli.running import running
from tests.support.waiting import until

pytestmark = pytest.mark.anyio

ADD, READ = (request(f"POST {path}", '{"id":"a"}') for path in ("/commands/add", "/queries/value"))


@pytest.mark.parametrize("stopped", ["router", "node"])
async def test_a_shutdown_ends_live_queries_and_answers_other_requests(stopped):
    async def finish():
        await live.reader.readuntil(b"\r\n0\r\n\r\n")
        site.gate.set()
        return await client.answer()

    async with routed() as site, client_of(site.url) as client, client_of(site.url) as live:
        live.writer.write(request("GET /queries/value?id=a", "", "Accept: text/event-stream\r\n"))
        await live.reader.readuntil(b"[0]")
        await client.ask(ADD)
        await live.reader.readuntil(b"[1]")
        client.writer.write(request("POST /held"))
        await until(lambda: site.held)
        async with asyncio.TaskGroup() as tasks:
            finishing = tasks.create_task(finish())
            await getattr(site, stopped).aclose()
        assert finishing.result().body == b'"held"'


async def test_only_a_command_that_was_sent_has_an_unknown_outcome():
    with running("serve", "tests.app.node.router.routed:app") as node:
        async with open_router([node.url], **HERE) as url, client_of(url) as a, client_of(url) as b:
            os.kill(node.process.pid, signal.SIGSTOP)
            try:
                a.writer.write(ADD)
                b.writer.write(READ)
                async with client_of(url) as c:
                    late = await c.ask(request("POST /commands/add", '{"id":"a"}', "Ropewalk-Deadline: 0.1\r\n"))
            finally:
                node.process.kill()
            assert [late.status, (await a.answer()).status, (await b.answer()).status] == [504, 504, 503]
            assert (await a.ask(ADD)).status == 503
