"""Operations that only one node of a cluster can run, served by all nodes through the engine's RPC transport.

    relay = OperationRelay("search")
    operation = relay.wrap(operation)       on every node
    await relay.serve(node)                 on the owner, for example in a companion's task

The node that receives a request authenticates and authorizes it. It then polls the owner, which asks for the next
chunk of the request's body, or returns one of the response's. So bodies of any size take little memory in transit.

A request runs at most once, for the same caller and public URL. A response that is cut off is not ended as if it
were whole. The relay elects no owner: the caller of `serve` decides that.

Checked by: tests/http/test_operation_relay.py, tests/systems/clinical/test_several_nodes.py
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import suppress
from contextvars import Context
from typing import Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.types import Message

from ropewalk.core.callers import Caller
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host import open_tasks, random_bytes
from ropewalk.host.tasks import is_set_within
from ropewalk.http.application import Application
from ropewalk.http.authorization import VERIFIED, verified_caller
from ropewalk.http.download import Download
from ropewalk.http.limits import FORWARDED_RUNNING_MAX
from ropewalk.http.public_urls import BELOW, CONFIGURED, PublicUrl, public_url_of
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.operations import Operation

LOG = logging.getLogger("ropewalk")

_CHUNK_BYTES: Final = 256 * 1_024
"""A quarter of the largest message that NATS takes by default."""

_POLL_S: Final = 1.0
"""How long the owner holds a poll while it has nothing to return."""

_SILENT_S: Final = 15.0
"""How long a poll may be unanswered before the owner counts as lost."""

_ABANDONED_S: Final = 120.0
"""How long the owner keeps a request that is not polled."""

_HANDOVER_S: Final = 3.0
"""How long requests wait for a new owner."""

_AGAIN_S: Final = 0.05
_ID_BYTES: Final = 16
_SCOPE: Final = ("type", "method", "scheme", "path", "query_string", "path_params", BELOW)
_CREDENTIALS: Final = (b"authorization", b"cookie")


class _Head(msgspec.Struct, frozen=True):
    operation: tuple[str, str]
    scope: dict[str, Any]
    headers: list[tuple[bytes, bytes]]
    url: PublicUrl
    caller: Caller | None


class _Poll(msgspec.Struct, frozen=True, omit_defaults=True):
    """A message to the owner. The first of a request has its `head`. `received` is an ASGI message with its body."""

    id: bytes
    head: _Head | None = None
    received: dict[str, Any] | None = None


class _Output(msgspec.Struct, frozen=True, omit_defaults=True):
    """The owner's reply to a poll. It is empty while the handler is at work."""

    wants_body: bool = False
    status: int = 0
    headers: list[tuple[bytes, bytes]] = []
    is_streamed: bool = False
    body: bytes = b""
    is_last: bool = False
    is_refused: bool = False
    is_lost: bool = False


class OperationRelay:
    """One node's end of the relay called `name`. `scope_keys` are further plain values of a scope to pass on."""

    def __init__(self, name: str, *, scope_keys: tuple[str, ...] = ()) -> None:
        self._name = name
        self._scope_keys = (*_SCOPE, *scope_keys)
        self._operations: dict[tuple[str, str], Operation] = {}
        self._is_owner = False
        self._owner = ""
        self._waits_until_s: float | None = None

    def wrap(self, operation: Operation, *, when: Callable[[Request], object] = lambda _: True) -> Operation:
        """Return an operation whose requests run on the owner, `when` they must. Without an owner, they run here."""
        self.register(operation)

        async def handle(node: ServiceHandle, request: Request) -> Response:
            response = await self.forward(node, operation, request) if when(request) else None
            return response or await operation.handler(node, request)

        return msgspec.structs.replace(operation, handler=handle)

    def register(self, operation: Operation) -> None:
        """Let other nodes `forward` requests for an operation."""
        self._operations[operation.method, operation.path] = operation

    async def serve(self, node: ServiceHandle, scope: Mapping[str, object] | None = None) -> None:
        """Be the owner until cancelled, if this is a cluster. `scope` is added to that of each relayed request."""
        if (transport := node.cluster.switchboard) is None:
            return
        # Requests go to an address of this term alone: NATS would deliver them to two owners that share one.
        address = f"{self._address(node)}-{random_bytes(_ID_BYTES).hex()}"

        async def locate(_: bytes) -> bytes:
            return address.encode()

        self._is_owner, self._waits_until_s = True, None
        try:
            async with open_tasks() as tasks:
                owner = _Owner(node, self._operations, scope or {}, tasks)
                async with (
                    transport.answering(address, owner.answer),
                    transport.answering(self._address(node), locate),
                ):
                    await asyncio.Event().wait()
        finally:
            self._is_owner = False

    async def forward(self, node: ServiceHandle, operation: Operation, request: Request) -> Response | None:
        """Return the owner's response, or None if no other node is the owner. The body is then still unread.

        If the owner is lost meanwhile, raises NotAccepted for a read and OutcomeUnknown for a write.
        """
        if self._is_owner or (transport := node.cluster.switchboard) is None:
            return None
        scope, now_s = request.scope, asyncio.get_running_loop().time
        head = _Head(
            (operation.method, operation.path),
            {key: scope[key] for key in self._scope_keys if key in scope},
            [each for each in scope["headers"] if each[0] not in _CREDENTIALS],
            public_url_of(scope),
            verified_caller(request),
        )
        while not self._is_owner:
            try:
                return await _Forwarded(transport, await self._locate(node, transport)).response(head, request)
            except Unreachable:
                self._owner, self._waits_until_s = "", self._waits_until_s or now_s() + _HANDOVER_S
                if now_s() >= self._waits_until_s:
                    break
            except OutcomeUnknown as error:
                self._owner, lost = "", "The node that runs such requests stopped answering."
                if operation.method == "GET" or not operation.changes:
                    raise NotAccepted(f"{lost} Retry.") from error
                raise OutcomeUnknown(f"{lost} The request may have taken effect.") from error
            await asyncio.sleep(_AGAIN_S)
        return None

    async def _locate(self, node: ServiceHandle, transport: RpcTransport) -> str:
        if not self._owner:
            try:
                self._owner = (await transport.ask(self._address(node), b"?", deadline_s=_SILENT_S)).decode()
            except OutcomeUnknown as error:
                raise Unreachable(str(error)) from error
            self._waits_until_s = None
        return self._owner

    def _address(self, node: ServiceHandle) -> str:
        # While access control is being switched on, an open node and a secured one don't act for each other.
        return f"{node.name}/relay-{self._name}-{'secured' if getattr(node, 'access', None) else 'open'}"


class _Forwarded:
    """A request at the node that received it."""

    def __init__(self, transport: RpcTransport, owner: str) -> None:
        self._transport, self._owner, self._id = transport, owner, random_bytes(_ID_BYTES)

    async def response(self, head: _Head, request: Request) -> Response:
        """Run the request on the owner. Raises Unreachable only if nothing was sent."""
        output, messages = await self._poll(head=head), _body_messages(request)
        while not output.status:
            output = await self._poll(received=await anext(messages) if output.wants_body else None)
        chunks = self._chunks(output)
        response = Download(chunks) if output.is_streamed else Response(b"".join([each async for each in chunks]))
        response.status_code, response.raw_headers = output.status, output.headers
        return response

    async def _chunks(self, output: _Output) -> AsyncIterator[bytes]:
        yield output.body
        while not output.is_last:
            yield (output := await self._poll()).body

    async def _poll(self, *, head: _Head | None = None, received: dict[str, Any] | None = None) -> _Output:
        poll = msgspec.msgpack.encode(_Poll(self._id, head, received))
        try:
            reply = await self._transport.ask(self._owner, poll, deadline_s=_SILENT_S)
        except NotAccepted as error:
            if head is not None:
                raise
            raise OutcomeUnknown(str(error)) from error
        output = msgspec.msgpack.decode(reply, type=_Output)
        if output.is_refused:
            raise NotAccepted(
                "The node that runs such requests is overloaded, or of an earlier release. Retry later."
            )
        if output.is_lost:
            raise OutcomeUnknown("The node that ran the request has given it up.")
        return output


async def _body_messages(request: Request) -> AsyncIterator[dict[str, Any]]:
    """Yield a request's ASGI messages, divided into chunks."""
    while True:
        message = await request.receive()
        *first, last = _divided(message.get("body", b""))
        for chunk in first:
            yield {**message, "body": chunk, "more_body": True}
        yield {**message, "body": last}


def _divided(body: bytes | memoryview) -> list[memoryview]:
    return [memoryview(body)[start : start + _CHUNK_BYTES] for start in range(0, len(body) or 1, _CHUNK_BYTES)]


class _Running:
    """A request at the owner. Its handler offers one output at a time, and waits until a poll has taken it."""

    def __init__(self) -> None:
        self._output = _Output()
        self._is_offered, self._is_taken = asyncio.Event(), asyncio.Event()
        self._received: asyncio.Queue[Message] = asyncio.Queue(1)

    async def take(self, received: Message | None) -> _Output:
        if received is not None:
            self._received.put_nowait(received)
        if not await is_set_within(self._is_offered, _POLL_S):
            return _Output()
        self._is_offered.clear()
        self._is_taken.set()
        return self._output

    async def receive(self) -> Message:
        with suppress(TimeoutError):
            await self._offer(_Output(wants_body=True))
            async with asyncio.timeout(_ABANDONED_S):
                return await self._received.get()
        return {"type": "http.disconnect"}

    async def respond(self, response: Response) -> None:
        head = _Output(status=int(response.status_code), headers=response.raw_headers)
        if not isinstance(response, StreamingResponse):
            await self._offer_body(head, response.body, is_last=True)
            return

        async def send(message: Message) -> None:
            if message["type"] == "http.response.start":
                await self._offer(msgspec.structs.replace(head, is_streamed=True))
            else:
                await self._offer_body(_Output(), message["body"], is_last=not message.get("more_body"))

        await response.stream_response(send)

    async def _offer_body(self, head: _Output, body: bytes | memoryview, *, is_last: bool) -> None:
        chunks = _divided(body)
        for chunk in chunks:
            await self._offer(
                msgspec.structs.replace(head, body=bytes(chunk), is_last=is_last and chunk is chunks[-1])
            )

    async def _offer(self, output: _Output) -> None:
        self._output = output
        self._is_taken.clear()
        self._is_offered.set()
        async with asyncio.timeout(_ABANDONED_S):
            await self._is_taken.wait()


class _Owner:
    """The requests that a node runs for the others."""

    def __init__(
        self,
        node: ServiceHandle,
        operations: Mapping[tuple[str, str], Operation],
        scope: Mapping[str, object],
        tasks: asyncio.TaskGroup,
    ) -> None:
        self._node, self._operations, self._scope, self._tasks = node, operations, scope, tasks
        self._error_response = Application(node, ()).error_response
        self._running: dict[bytes, _Running] = {}

    async def answer(self, message: bytes) -> bytes:
        poll = msgspec.msgpack.decode(message, type=_Poll)
        if poll.head is not None:
            if poll.head.operation not in self._operations or len(self._running) >= FORWARDED_RUNNING_MAX:
                return msgspec.msgpack.encode(_Output(is_refused=True))
            self._running[poll.id] = _Running()
            self._tasks.create_task(self._run(poll.id, poll.head), context=Context())
        running = self._running.get(poll.id)
        return msgspec.msgpack.encode(await running.take(poll.received) if running else _Output(is_lost=True))

    async def _run(self, id_: bytes, head: _Head) -> None:
        running, operation = self._running[id_], self._operations[head.operation]
        scope = {**head.scope, **self._scope, "headers": head.headers, CONFIGURED: head.url}
        request = Request(scope if head.caller is None else {**scope, VERIFIED: head.caller}, running.receive)
        try:
            try:
                response = await operation.handler(self._node, request)
            except Exception as error:  # noqa: BLE001 - `error_response` logs it
                response = self._error_response(operation, request, error)
            with suppress(TimeoutError):
                await running.respond(response)
        except Exception:
            # The supervisor: one response that fails must not end the others.
            LOG.exception("The response to %s %s was cut off.", *head.operation)
        finally:
            del self._running[id_]
