"""Calls between two linked sites, whichever of them opened the connection.

    south ── call ──► north ── result ──► south                     south has north's URL
    south ── long poll ──► north ── call ──► south ── result ──► north   north lacks south's

A poll may be that of a node that has since stopped, or handed its links over. So its call is offered to further polls
until the result arrives.

Not given:  that a call is handled only once. The transport repeats requests.
Checked by: tests/replication/sites/test_calls.py, tests/systems/clinical/test_strong.py
"""

import asyncio
from collections.abc import Awaitable, Callable

from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.host.tasks import is_set_within
from ropewalk.replication.sites.limits import CALLS_MAX, LISTEN_S, PICK_UP_S, REDELIVER_S
from ropewalk.replication.sites.protocol import Call, CallResult
from ropewalk.runtime.service.handles import ServiceHandle


class _PendingCall:
    def __init__(self, peer: str, call: Call) -> None:
        self.peer = peer
        self.call = call
        self.is_offered = self.is_polled = False
        self.picked_up = asyncio.Event()
        self.result: asyncio.Future[CallResult] = asyncio.get_running_loop().create_future()


class CallQueue:
    """The calls that wait for peers. A link, or a peer's poll, picks them up. `handler` answers theirs."""

    def __init__(self) -> None:
        self.handler: Callable[[ServiceHandle, str, Call], Awaitable[bytes]] | None = None
        self._pending: dict[bytes, _PendingCall] = {}
        self._waiters: list[asyncio.Event] = []

    async def send(self, peer: str, call: Call) -> bytes:
        """Return the response to a call. Raises NotAccepted if it was not sent, and else OutcomeUnknown."""
        if len(self._pending) >= CALLS_MAX:
            raise NotAccepted(f"{CALLS_MAX} calls already wait for other sites.")
        pending = self._pending[call.id] = _PendingCall(peer, call)
        self._offer(pending)
        try:
            async with asyncio.timeout(call.deadline_s):
                async with asyncio.timeout(PICK_UP_S):
                    await pending.picked_up.wait()
                result = await self._result_of(pending)
        except TimeoutError:
            if pending.picked_up.is_set():
                raise OutcomeUnknown(f"{call.to} did not answer in time.") from None
            raise NotAccepted(f"{peer} is not connected, or runs release 0.3.0 or earlier.") from None
        finally:
            del self._pending[call.id]
        if result.error:
            raise OutcomeUnknown(result.error)
        return result.body

    def _offer(self, pending: _PendingCall) -> None:
        pending.is_offered = True
        # The newest poll first: an older one may be of a connection that is gone.
        for waiter in reversed(self._waiters):
            waiter.set()

    async def _result_of(self, pending: _PendingCall) -> CallResult:
        wait_s = REDELIVER_S
        while True:
            await asyncio.wait([pending.result], timeout=wait_s)
            if pending.result.done() or not pending.is_polled:
                return await pending.result
            self._offer(pending)
            wait_s *= 2

    async def pick_up(self, peer: str, *, is_poll: bool = False) -> Call | None:
        """Return the next call for a peer, or None if there is none for the length of a long poll."""
        now_s = asyncio.get_running_loop().time
        until_s, waiter = now_s() + LISTEN_S, asyncio.Event()
        self._waiters.append(waiter)
        try:
            while True:
                for pending in self._pending.values():
                    if pending.peer == peer and pending.is_offered:
                        pending.is_offered, pending.is_polled = False, is_poll
                        pending.picked_up.set()
                        return pending.call
                waiter.clear()
                if not await is_set_within(waiter, until_s - now_s()):
                    return None
        finally:
            self._waiters.remove(waiter)

    def resolve(self, peer: str, result: CallResult) -> None:
        """Pass a peer's result to the caller, if that still waits."""
        pending = self._pending.get(result.id)
        if pending is not None and pending.peer == peer and not pending.result.done():
            pending.result.set_result(result)

    async def answer(self, node: ServiceHandle, peer: str, call: Call) -> CallResult:
        """Handle a peer's call."""
        if self.handler is None:
            return CallResult(call.id, error=f"{node.name} takes no calls from other sites.")
        try:
            return CallResult(call.id, await self.handler(node, peer, call))
        except RopewalkError as error:
            return CallResult(call.id, error=str(error) or type(error).__name__)
