"""A request that one worker forwards to another."""

from functools import partial

import pytest
from starlette.responses import PlainTextResponse

from ropewalk.http.asgi_tunnel import answer_request, forward_request
from ropewalk.net.unix_sockets import connect_unix, serving_unix
from tests.support.waiting import pause, until


@pytest.mark.anyio
async def test_a_response_arrives_whole_if_its_route_has_not_read_the_body(tmp_path):
    sent = []

    async def receive():
        await until(lambda: sent)
        await pause()
        return {"type": "http.request", "body": b"late", "more_body": True}

    async def send(message):
        sent.append(message)
        for _ in range(20):
            await pause()

    async with serving_unix(tmp_path / "socket", partial(answer_request, PlainTextResponse("No.", 401))):
        stream = await connect_unix(tmp_path / "socket")
        await forward_request(stream, {"type": "http", "method": "POST", "headers": []}, receive, send)
    assert (sent[0]["status"], sent[1]["body"]) == (401, b"No.")
