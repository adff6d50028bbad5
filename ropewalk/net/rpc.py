"""The RPC transport port: requests to the process that currently serves a name, local or remote.

    async with transport.answering("bank/0", handle):       one process answers at a time: the partition's leader
        …
    await transport.ask("bank/0", request, deadline_s=5)    from any process

Promise:    `Unreachable` means that nothing happened, and unless it is `Blocked`, that nobody answers to the name.
Not given:  that one process answers alone: two may believe that they lead. Their log decides between them.
Checked by: tests/storage/test_conformance.py (checks of shared engines)
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Protocol, runtime_checkable

from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.rpc_connection import RpcConnection

Handler = Callable[[bytes], Awaitable[bytes]]
"""A function that answers a request. If it returns a future, which must not fail, it needs no task."""

GroupKeys = Callable[[], Sequence[bytes]]
"""A function that returns the current secrets of a cluster's nodes. The first is used, and all are accepted."""


class Blocked(Unreachable):
    """A live process serves the RPC name, but this one can't connect to it. It should not be replaced."""


class RpcTransport(Protocol):
    """The connection between the processes of one cluster."""

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
        """Send a request to the process that serves `name`, and return its response.

        Unreachable     no process serves it: nothing happened
        OutcomeUnknown  no response came in time
        """
        ...

    async def gather(self, name: str, request: bytes, *, wait_s: float) -> Sequence[bytes]:
        """Send a request to all processes that serve `name`, and return the responses that arrive within `wait_s`."""
        ...

    def answering(self, name: str, handler: Handler) -> AbstractAsyncContextManager[None]:
        """Serve `name` with `handler` until the block ends."""
        ...


@runtime_checkable
class ListeningRpcTransport(RpcTransport, Protocol):
    """An RPC transport that opens a port of its own, which access control must guard."""

    async def require_group_key(self, keys: GroupKeys) -> None:
        """Encrypt direct connections, and refuse processes without one of the keys. Call it before any request."""
        ...


@runtime_checkable
class DirectRpcTransport(RpcTransport, Protocol):
    """An RPC transport whose processes also connect directly to each other, which is faster than its usual route."""

    async def ask_directly(self, name: str, request: bytes, *, deadline_s: float) -> bytes | None:
        """Send a request to a directly connected process that serves `name`, or return None if there is none.

        That process may be cut off from the others, so a response does not show that it can make progress. Raises
        OutcomeUnknown if no response came in time, or the connection was lost.
        """
        ...


@runtime_checkable
class ConnectedRpcTransport(RpcTransport, Protocol):
    """An RPC transport that lends its connections, on which a request needs no task."""

    def connection_to(self, name: str) -> RpcConnection | None:
        """Return the connection to the process that last served `name`, if one is known. It may have closed."""
        ...
