"""Handles as a caller has them whose partitions another process leads: no state, and every answer takes a while.

service = led_elsewhere(payments_with(shards=3))        its operations get such handles
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any

import msgspec
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.errors import OutcomeUnknown
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.calls.rpc_server import RpcServer
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.handles import PartitionHandle
from ropewalk.runtime.service.operations import Operation
from ropewalk.runtime.service.service import Service

_TURNS_MAX = 8


class Way(RpcTransport):
    """The way to the process that leads some partitions: there and back takes some turns of the event loop."""

    def __init__(self, partitions: Sequence[PartitionHandle]) -> None:
        self.random = Random(0)
        self._answering = {partition.log_name: RpcServer(partition) for partition in partitions}

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
        try:
            async with asyncio.timeout(deadline_s):
                await self.go()
                # A leader's own name begins with that of its log.
                leader = self._answering.get(name) or self._answering[name.rpartition("/")[0]]
                answer = await leader.answer(request)
                await self.go()
                return answer
        except TimeoutError:
            raise OutcomeUnknown(f"{name} did not answer in time") from None

    async def go(self) -> None:
        for _ in range(self.random.randrange(_TURNS_MAX)):
            await asyncio.sleep(0)


def as_elsewhere(node: Node) -> Node:
    """The same service and its companions, as another process reaches them."""
    way = Way(node.partitions)
    partitions: Any = [RemotePartition(each.log_name, way) for each in node.partitions]
    return Node(node.service, partitions, {name: as_elsewhere(each) for name, each in node.companions.items()})


def led_elsewhere(service: Service) -> Service:
    """The same service, whose own operations reach it as if other processes led it."""
    far: dict[int, Node] = {}

    async def handle(operation: Operation, node: Node, http: HttpRequest) -> Response:
        if id(node) not in far:
            far[id(node)] = as_elsewhere(node)
        return await operation.handler(far[id(node)], http)

    operations = [
        msgspec.structs.replace(operation, handler=partial(handle, operation)) for operation in service.operations
    ]
    return msgspec.structs.replace(service, operations=operations)
