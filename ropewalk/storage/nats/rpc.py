"""The RPC transport of a NATS cluster: a partition's leader serves requests on its subject.

A serving node also reports its address for direct connections (`ropewalk.net.tcp_rpc`).

Checked by: tests/storage/nats/test_engine.py
"""

import asyncio
import errno
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

import msgspec
from nats.aio.msg import Msg
from nats.errors import Error

from ropewalk.errors import NotAccepted
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.rpc import GroupKeys, Handler
from ropewalk.net.rpc_connection import RpcConnection, begin_answer
from ropewalk.net.tcp_rpc import Address, Listener, PeerConnections, cannot_listen, own_host
from ropewalk.storage.nats.connection import Connection

LOG = logging.getLogger("ropewalk")

_WHERE: Final = "Ropewalk-Where"
"""The message header that requests the responding node's address for direct connections."""

_WHERE_S: Final = 1.0


class NatsRpcTransport:
    """An RPC transport over core NATS request-reply, which involves no disk and no quorum."""

    def __init__(
        self, connected: Callable[[], Awaitable[Connection]], prefix: str = "rw", listen: tuple[str, int] = ("", 0)
    ) -> None:
        self._listen = listen
        self._prefix = f"{prefix}.call."
        self._connected = connected
        self._listener = Listener()
        self._lines = PeerConnections(self._find)

    async def require_group_key(self, keys: GroupKeys) -> None:
        """Encrypt direct connections, and refuse nodes without one of the keys. Their requests go through NATS."""
        self._lines.group_keys = keys
        await self._listener.require_group_key(keys)

    async def ask_directly(self, name: str, request: bytes, *, deadline_s: float) -> bytes | None:
        """Send a request directly to the node that serves `name`. Return None if there is no connection yet."""
        if len(request) > (await self._connected()).client.max_payload:
            # It is refused as if there was no such connection.
            return None
        return await self._lines.ask(name, request, deadline_s=deadline_s)

    def connection_to(self, name: str) -> RpcConnection | None:
        """Return the direct connection to the node that last served `name`, if one is known."""
        return self._lines.connection_to(name)

    async def close(self) -> None:
        """End the direct connections."""
        await self._lines.close()
        await self._listener.close()

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
        """Send a request to the node that serves `name`. Raises Unreachable at once if there is none."""
        connection = await self._connected()
        try:
            answer: bytes = (await connection.request(self._subject(name), request, timeout_s=deadline_s)).data
        except NotAccepted as error:
            raise Unreachable(f"No node leads {name}.") from error
        return answer

    async def gather(self, name: str, request: bytes, *, wait_s: float) -> list[bytes]:
        """Send a request to all nodes that serve `name`, and return the responses received within `wait_s`."""
        client = (await self._connected()).client
        inbox = client.new_inbox()
        answers: list[bytes] = []

        async def hear(message: Msg) -> None:
            # Nobody there is told by a message with a status and no content.
            if message.data:
                answers.append(message.data)

        subscription = None
        try:
            subscription = await client.subscribe(inbox, cb=hear)
            await client.publish(self._subject(name), request, reply=inbox)
            await asyncio.sleep(wait_s)
        except Error as error:
            raise NotAccepted(f"The cluster does not answer now: {error}") from error
        finally:
            if subscription is not None and not client.is_closed:
                await subscription.unsubscribe()
        return answers

    @asynccontextmanager
    async def answering(self, name: str, handler: Handler) -> AsyncIterator[None]:
        """Serve requests for `name` until the block ends, then finish those in progress."""
        tasks = await asyncio.TaskGroup().__aenter__()

        async def answer(question: bytes, respond: Callable[[bytes], Awaitable[None]]) -> None:
            try:
                await respond(await handler(question))
            except (Error, OSError) as error:
                LOG.warning("Could not send an answer of %s: %s", name, error)
            except Exception:
                # Only its caller waits for an answer. In the group, the error would end the name's RPC server.
                LOG.exception("Could not answer a question to %s", name)

        async def begin(message: Msg) -> None:
            # The client waits for one callback before the next, and a call may wait for its turn.
            asks_where = _WHERE in (message.headers or ())
            tasks.create_task(self._tell_where(message) if asks_where else answer(message.data, message.respond))

        begin_directly = partial(begin_answer, name, handler, tasks.create_task)
        subscription = None
        try:
            connection = await self._connected()
            if any(self._listen):
                await self._check_listen(connection)
            subscription = await connection.subscribe(self._subject(name), begin)
            self._listener.names[name] = begin_directly
            yield
        finally:
            if self._listener.names.get(name) is begin_directly:
                del self._listener.names[name]
            if subscription is not None and not connection.client.is_closed:
                await subscription.unsubscribe()
            # Entered and left by hand: a group would wrap what the block raised in one of its own.
            await tasks.__aexit__(None, None, None)

    async def _find(self, name: str) -> Address:
        """Return the address of the node that serves `name`. Raises DecodeError if it takes no connections."""
        connection = await self._connected()
        told = await connection.request(self._subject(name), b"", timeout_s=_WHERE_S, headers={_WHERE: "?"})
        return msgspec.msgpack.decode(told.data, type=Address)

    async def _check_listen(self, connection: Connection) -> None:
        """Open the configured port. Raises Rejected if it is taken, or its configured host is not this machine."""
        if (host := self._host(connection)) is None:
            return
        try:
            await self._listener.open(host, self._listen[1])
        except OSError as error:
            # The servers may advertise names, from which no address of this machine follows.
            if self._listen[0] or error.errno == errno.EADDRINUSE:
                raise cannot_listen(host, self._listen[1], error) from error

    def _host(self, connection: Connection) -> str | None:
        return self._listen[0] or own_host(connection.client._server_info.get("connect_urls") or ())

    async def _tell_where(self, message: Msg) -> None:
        """Reply with this node's direct address. The reply is empty if it can't listen, or is less safe than NATS."""
        connection = await self._connected()
        told = b""
        with suppress(Error, OSError):
            host = self._host(connection)
            if host is not None and (self._listener.encryption[1] or not connection.client._transport_encrypted):
                told = msgspec.msgpack.encode(await self._listener.open(host, self._listen[1]))
        with suppress(Error, OSError):
            await message.respond(told)

    def _subject(self, name: str) -> str:
        return self._prefix + name.replace("_", "_0").replace(".", "_1").replace("/", ".")
