"""A node stops serving other nodes in bounded time."""

import asyncio
from contextlib import asynccontextmanager

import msgspec

from ropewalk.runtime.cluster.rpc import MOVE_S, ClusterRpc, NodeReply, NodeRequest
from ropewalk.testing.virtual_time import run_virtual


class OneRequest:
    """A transport that delivers one request. Like the NATS engine's, it waits for its handlers at the end."""

    @asynccontextmanager
    async def answering(self, address, answer):
        async with asyncio.TaskGroup() as tasks:
            if address.startswith("member/"):
                self.reply = tasks.create_task(answer(msgspec.json.encode(NodeRequest(lead=["shop/0"]))))
            yield


def test_a_takeover_that_never_ends_does_not_keep_a_node_from_stopping():
    async def main():
        has_begun, transport, loop = asyncio.Event(), OneRequest(), asyncio.get_running_loop()

        async def take_over(_):
            has_begun.set()
            await asyncio.Event().wait()

        async with asyncio.timeout(3_600), ClusterRpc("a", transport).serving(NodeReply, take_over):
            await has_begun.wait()
            stopped_s = loop.time()
        assert round(loop.time() - stopped_s) == MOVE_S
        assert msgspec.json.decode(transport.reply.result(), type=NodeReply).refused

    run_virtual(main())
