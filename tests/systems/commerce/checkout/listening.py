"""An agent with a profile of its own, which is sent the events of its orders."""

import asyncio
import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple


class Received(NamedTuple):
    """A request as it came. Names of headers are in lower case."""

    method: str
    target: str
    headers: dict[str, str]
    body: bytes


@asynccontextmanager
async def listening_agent(
    events: str = "/events", *, keys: Sequence[object] = ()
) -> AsyncIterator[tuple[str, asyncio.Queue[Received]]]:
    """Listen at a free port; yield the value of the agent's header UCP-Agent, and the events that it receives.

    Its profile has the public `keys`.
    """
    received: asyncio.Queue[Received] = asyncio.Queue()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while request := await _request(reader):
            if request.method == "POST":
                received.put_nowait(request)
            config = {"webhook_url": f"http://127.0.0.1:{port}{events}"}
            capabilities = {"dev.ucp.shopping.order": [{"config": config}]}
            profile = {"ucp": {"capabilities": capabilities}, "signing_keys": keys}
            answer = json.dumps(profile).encode()
            writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(answer), answer))
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    async with server:
        try:
            yield f'profile="http://127.0.0.1:{port}/profile.json"', received
        finally:
            # The block's end waits for all connections, and the shop keeps its own open.
            server.close()
            server.close_clients()


async def _request(reader: asyncio.StreamReader) -> Received | None:
    try:
        first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
    except asyncio.IncompleteReadError:
        return None
    pairs = (line.split(":", 1) for line in lines if line)
    headers = {name.lower(): value.strip() for name, value in pairs}
    method, target, _ = first.split(" ")
    return Received(method, target, headers, await reader.readexactly(int(headers.get("content-length", 0))))
