"""Pins: one node keeps another's files or replicas as they are, for as long as it renews a lease.

    member/NAME/pins    acquire ─► renew, use, renew, … ─► release
                                   silence for `LEASE_S` ─► released too

A pin is a context manager that runs on the other node. It yields a handler for the owner's further requests.

Promise:    a pin ends soon after its owner dies; one that has ended is never taken for held.
Checked by: tests/runtime/calls/test_absent_replicas.py
"""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Final, Literal, TypeVar, cast

import msgspec

from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.host.tasks import background_tasks, fail_future, is_set_within
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.cluster.replica_calls import call, respond
from ropewalk.runtime.cluster.rpc import MOVE_S, ClusterRpc

T = TypeVar("T")

PinHandler = Callable[[bytes], Awaitable[object]]

LEASE_S: Final = 60.0
"""How long a pin outlasts its owner's last request."""

_RENEW_S: Final = LEASE_S / 6

_ANSWER_S: Final = 2.0
"""How long a node works on acquiring a pin before it tells the owner to ask again."""

_RELEASE_S: Final = 1.0


class _PinRequest(msgspec.Struct, frozen=True):
    """A request about the pin `id`. `kind` and `log` say what to acquire, and `body` goes to the pin's handler."""

    id: bytes
    action: Literal["acquire", "renew", "use", "release"]
    kind: str = ""
    log: str = ""
    body: bytes = b""


class RemotePin:
    """A pin that this node owns on the node `name`."""

    def __init__(self, transport: RpcTransport, name: str) -> None:
        self.name = name
        self._transport, self._id = transport, os.urandom(16)

    async def acquire(self, kind: str, log: str) -> bool:
        """Begin or go on acquiring the pin, and return True once it is held."""
        return await self._send(_PinRequest(self._id, "acquire", kind, log), bool)

    async def renew(self) -> None:
        """Extend the lease. Raises NotAccepted if the pin has ended."""
        await self._send(_PinRequest(self._id, "renew"), type(None))

    async def use(self, request: object, type_: type[T]) -> T:
        """Send a request to the pin's handler, and return its result. Raises NotAccepted if the pin has ended."""
        return await self._send(_PinRequest(self._id, "use", body=msgspec.msgpack.encode(request)), type_)

    async def release(self) -> None:
        """End the pin. If the request is lost, the lease ends it."""
        with suppress(RopewalkError):
            await self._send(_PinRequest(self._id, "release"), type(None), deadline_s=_RELEASE_S)

    async def keep(self) -> None:
        """Renew the lease until cancelled."""
        while True:
            await asyncio.sleep(_RENEW_S)
            with suppress(RopewalkError):
                await self.renew()

    async def _send(self, request: _PinRequest, type_: type[T], *, deadline_s: float = MOVE_S) -> T:
        return await call(self._transport, pins_at(self.name), request, type_, deadline_s=deadline_s)


class _Lease:
    """The state of a pin that another node owns here. `handler` is done once it is acquired."""

    def __init__(self) -> None:
        self.handler: asyncio.Future[PinHandler | None] = asyncio.get_running_loop().create_future()
        self.used = asyncio.Event()
        self.is_released = False


class Pins:
    """One node's pins on others, and theirs on it. `kinds` make a pin's context manager from a log name."""

    def __init__(self, rpc: ClusterRpc, start: Callable[[Coroutine[object, object, object]], None]) -> None:
        self.kinds: dict[str, Callable[[str], AbstractAsyncContextManager[PinHandler | None]]] = {}
        self._rpc, self._start = rpc, start
        self._leases: dict[bytes, _Lease] = {}

    @asynccontextmanager
    async def pinning(self, name: str, kind: str, log: str = "", *, within_s: float) -> AsyncIterator[RemotePin]:
        """Hold a pin on the node `name` until the block ends.

        Raises Unreachable if the node has ended, and TimeoutError after `within_s`.
        """
        pin = RemotePin(cast(RpcTransport, self._rpc.transport), name)
        now_s = asyncio.get_running_loop().time
        ends_s = now_s() + within_s
        try:
            while not await pin.acquire(kind, log):
                if now_s() > ends_s:
                    raise TimeoutError
            async with background_tasks(pin.keep()):
                yield pin
        finally:
            await pin.release()

    async def answer(self, encoded: bytes) -> bytes:
        """Handle another node's encoded request, and return the encoded response."""
        return await respond(self._handle(encoded))

    async def _handle(self, encoded: bytes) -> object:
        request = msgspec.msgpack.decode(encoded, type=_PinRequest)
        if request.action == "acquire" and request.id not in self._leases:
            pinning = self.kinds[request.kind](request.log)
            self._leases[request.id] = _Lease()
            self._start(self._hold(request.id, pinning))
        lease = self._leases.get(request.id)
        if lease is None or lease.is_released:
            raise NotAccepted(f"{self._rpc.name} has restarted, or heard nothing from this node for {LEASE_S:g} s.")
        lease.used.set()
        lease.is_released = request.action == "release"
        if request.action == "acquire":
            await asyncio.wait([lease.handler], timeout=_ANSWER_S)
            if not lease.handler.done():
                return False
            lease.handler.result()
            return True
        if request.action == "use" and (handler := lease.handler.result()) is not None:
            return await handler(request.body)
        return None

    async def _hold(self, id_: bytes, pinning: AbstractAsyncContextManager[PinHandler | None]) -> None:
        lease = self._leases[id_]
        try:
            async with pinning as handler:
                lease.handler.set_result(handler)
                while not lease.is_released and await is_set_within(lease.used, LEASE_S):
                    lease.used.clear()
        except (RopewalkError, OSError) as error:
            fail_future(lease.handler, error)
        finally:
            del self._leases[id_]


def pins_at(member: str) -> str:
    """Return the RPC address at which a member handles pins."""
    return f"member/{member}/pins"
