"""Services for `ropewalk serve` to find."""

from starlette.requests import Request
from starlette.responses import Response

from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.operations import Operation
from tests.runtime.served import counters, with_operations

SERVICE = counters()


async def _wrong(_: Node, __: Request) -> Response:
    raise LookupError("a bug in the handler")


WRONG = with_operations(SERVICE, Operation(method="GET", path="/wrong", summary="", handler=_wrong))
"""With an operation that fails."""

CONSOLED = with_operations(SERVICE, Operation(method="GET", path="/console/{id}", summary="", handler=_wrong))
"""With a path where the node's console would be."""
