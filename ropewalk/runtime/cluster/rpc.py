"""The requests that the nodes of a cluster send each other.

    members         to all: describe yourself
    member/NAME     to one: a `NodeRequest`
    notes           to all: a query on a topic, for which a feature has registered a handler

Nodes of different releases run in one cluster, so these addresses and the fields of the messages must not change.

Checked by: tests/runtime/cluster/test_cluster.py, tests/runtime/cluster/test_cluster_rpc.py
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

import msgspec

from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.net.rpc import RpcTransport

LOG = logging.getLogger("ropewalk")

_EVERYBODY: Final = "members"
_NOTES: Final = "notes"
GATHER_S: Final = 0.25
"""How long to wait for all nodes to respond to a broadcast."""

_NAMESAKES_S: Final = 1.0

_THERE_S: Final = 0.1
"""How long to wait for proof that a silent process has ended. Without proof, it may only be busy."""

MOVE_S: Final = 10.0
"""How long a node may take to carry out a request."""


class NodeRequest(msgspec.Struct, frozen=True):
    """A request to another node: lead partitions, drain, empty, report a state's digest, or check a log."""

    lead: Sequence[str] = ()
    drain: bool | None = None
    digest: tuple[str, int] | None = None
    read: str = ""
    polls: bool = False
    """True with a `digest`. Without it, a node of release 0.12 reads a whole state before it replies."""
    empty: bool | None = None
    is_move: bool = False
    """True if an operator has asked for the `lead`. With `lead_on_traffic`, the node's whole release then leads."""


class NodeReply(msgspec.Struct, frozen=True):
    """The reply to a `NodeRequest`. Unless `refused` gives a reason, the request was carried out."""

    refused: str = ""
    position: int = 0
    digest: str = ""
    damaged: str = ""
    is_pending: bool = False


class ClusterRpc:
    """One node's client and server for cluster RPC. Without a transport, the node runs alone."""

    def __init__(self, name: str, transport: RpcTransport | None, node_name: str = "") -> None:
        self.name = name
        self.node_name = node_name or name
        """The name in the roster. It differs from `name` in all workers of a node but the first."""
        self.transport = transport
        self.note_handlers: dict[str, Callable[[bytes], bytes]] = {}

    async def request(self, name: str, request: NodeRequest) -> NodeReply:
        """Send a request to one node. Raises NotAccepted if it refuses or doesn't respond."""
        try:
            encoded = await self._connected().ask(_address(name), msgspec.json.encode(request), deadline_s=MOVE_S)
        except OutcomeUnknown as error:
            raise NotAccepted(f"{name} does not answer: {error}") from error
        reply = msgspec.json.decode(encoded, type=NodeReply)
        if reply.refused:
            raise NotAccepted(f"{name}: {reply.refused}")
        return reply

    async def ping(self, name: str) -> None:
        """Send an empty request. Raises Unreachable if the node has ended, OutcomeUnknown if it may only be busy."""
        await self._connected().ask(_address(name), msgspec.json.encode(NodeRequest()), deadline_s=_THERE_S)

    async def descriptions(self, *, wait_s: float) -> Sequence[bytes]:
        """Return the JSON description of each node that responds within `wait_s`."""
        return await self._connected().gather(_EVERYBODY, b"", wait_s=wait_s)

    async def notes(self, about: str, question: bytes, *, wait_s: float = GATHER_S) -> Sequence[bytes]:
        """Query all processes on the topic `about`, and return their non-empty responses."""
        if self.transport is None:
            return [self.note_handlers[about](question)] if about in self.note_handlers else []
        asked = msgspec.msgpack.encode((about, question))
        return [each for each in await self.transport.gather(_NOTES, asked, wait_s=wait_s) if each]

    async def look_for_namesakes(self) -> None:
        """Log an error if another process has the same name.

        Engines refuse that, unless both start simultaneously.
        """
        with suppress(RopewalkError):
            ping = msgspec.json.encode(NodeRequest())
            replies = await self._connected().gather(_address(self.name), ping, wait_s=_NAMESAKES_S)
            if len(replies) > 1:
                LOG.error(
                    "Another node named %s runs, so each may lose records that it needs. Stop one of them, and give "
                    "it its own name and folder: put name=NAME&folder=FOLDER into the URL of the engine.",
                    self.name,
                )

    @asynccontextmanager
    async def serving(
        self, describe: Callable[[], msgspec.Struct], handle: Callable[[NodeRequest], Awaitable[NodeReply]]
    ) -> AsyncIterator[None]:
        """Serve other nodes' requests until the block ends. An error in `handle` becomes a refusal.

        Unfinished requests then get as long as their senders wait. A takeover would wait for a lost engine for ever.
        """
        deadlines: set[asyncio.Timeout] = set()
        ends_s: float | None = None

        async def handle_until_end(request: NodeRequest) -> NodeReply:
            async with asyncio.timeout_at(ends_s) as deadline:
                deadlines.add(deadline)
                try:
                    return await handle(request)
                finally:
                    deadlines.remove(deadline)

        async def answer_members(_: bytes) -> bytes:
            return msgspec.json.encode(describe())

        async def answer_request(encoded: bytes) -> bytes:
            request = msgspec.json.decode(encoded, type=NodeRequest)
            try:
                reply = await handle_until_end(request)
            except (RopewalkError, OSError, KeyError) as error:
                reply = NodeReply(str(error) or repr(error))
            return msgspec.json.encode(reply)

        transport = self._connected()
        async with (
            transport.answering(_EVERYBODY, answer_members),
            transport.answering(_address(self.name), answer_request),
            transport.answering(_NOTES, self._answer_notes),
        ):
            try:
                yield
            finally:
                ends_s = asyncio.get_running_loop().time() + MOVE_S
                for deadline in deadlines:
                    deadline.reschedule(ends_s)

    async def _answer_notes(self, asked: bytes) -> bytes:
        about, question = msgspec.msgpack.decode(asked, type=tuple[str, bytes])
        return self.note_handlers[about](question) if about in self.note_handlers else b""

    def _connected(self) -> RpcTransport:
        if self.transport is None:
            raise Rejected("This node is alone. Start others with the same engine, nats://…")
        return self.transport


def _address(member: str) -> str:
    return f"member/{member}"
