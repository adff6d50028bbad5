"""An RPC connection shares writes and one timer among its requests, and ends each of them once."""

import asyncio
import socket
from contextlib import AsyncExitStack

import pytest

from ropewalk.core.machine import NO_ID, Request
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.net.rpc_connection import BUFFER_BYTES_MAX
from ropewalk.net.unix_rpc import UnixConnection, UnixRpc, connect_rpc
from ropewalk.net.unix_sockets import connect_unix
from ropewalk.observability.metrics import REGISTRY
from ropewalk.runtime.calls.remote_partition import RemotePartition
from tests.support.waiting import until

pytestmark = pytest.mark.anyio


def echo(request):
    future = asyncio.Future()
    future.set_result(request)
    return future


async def fail(_):
    raise KeyError


async def connected(stack, path):
    rpc = UnixRpc()
    for name, handler in {"a": echo, "b": echo, "silent": lambda _: asyncio.Future(), "failing": fail}.items():
        await stack.enter_async_context(rpc.answering(name, handler))
    await stack.enter_async_context(rpc.serving(path))
    return await connect_rpc(path)


async def test_the_requests_of_one_turn_share_a_write_and_so_do_their_responses(tmp_path):
    async with AsyncExitStack() as stack:
        connection, outcomes = await connected(stack, tmp_path / "rpc"), []
        before = REGISTRY.get_sample_value("ropewalk_rpc_writes_total")
        for name in "abab":
            connection.call(name, name.encode(), 60, outcomes.append)
        await until(lambda: len(outcomes) == 4)
        assert outcomes == [b"a", b"b", b"a", b"b"]
        assert REGISTRY.get_sample_value("ropewalk_rpc_writes_total") == before + 2
        assert await connection.ask("a", bytes(3_000_000), deadline_s=60) == bytes(3_000_000)
    await connection.has_ended.wait()


async def test_a_request_ends_at_its_own_deadline_or_with_the_connection(tmp_path):
    async with AsyncExitStack() as stack:
        connection, patient, hasty = await connected(stack, tmp_path / "rpc"), [], []
        connection.call("silent", b"", 3_600, patient.append)
        connection.call("silent", b"", 0.1, hasty.append)
        connection.call("failing", b"", 0.0, hasty.append)
        await until(lambda: len(hasty) == 2)
        assert (await connection.ask("a", b"!", deadline_s=60), patient) == (b"!", [])
    await connection.has_ended.wait()
    connection.call("a", b"", 3_600, patient.append)
    await until(lambda: len(patient) == 2)
    assert [*map(type, patient + hasty)] == [OutcomeUnknown] * 4


async def test_a_frozen_peer_gets_a_bounded_buffer_and_new_calls_are_refused_until_it_reads():
    loop, (near, far), rpc, received = asyncio.get_running_loop(), socket.socketpair(), UnixRpc(), []
    transport, connection = await loop.create_unix_connection(UnixConnection, sock=near)
    rpc.connection, large = connection, bytes(BUFFER_BYTES_MAX // 4)
    for _ in range(12):
        with pytest.raises(OutcomeUnknown):
            await connection.ask("expired", large, deadline_s=0.001)
    assert transport.get_write_buffer_size() < BUFFER_BYTES_MAX + 2 * len(large)
    for name in "abcdefgh":
        connection.call(name, large, 3_600, lambda _: None)
    await until(lambda: connection.is_stalled)
    remote = RemotePartition("bank/0", rpc)
    for call in remote.submit([Request(NO_ID, b"")]), remote.read(b""):
        with pytest.raises(NotAccepted, match="stopped reading"):
            await call

    peer = UnixConnection()
    peer._receive = lambda _, name, __: received.append(name)
    await loop.create_unix_connection(lambda: peer, sock=far)
    await until(lambda: "h" in received)
    assert (received[-8:], connection.is_stalled) == ([*"abcdefgh"], False)
    assert received.count("expired") <= 6
    peer.close()
    await connection.has_ended.wait()


async def test_the_frames_are_those_of_earlier_releases(tmp_path):
    async with AsyncExitStack() as stack:
        (await connected(stack, tmp_path / "rpc")).close()
        stream = await connect_unix(tmp_path / "rpc")
        for name, request, response in ("a", b"!", b"!"), ("a", None, b""), ("absent", b"!", None):
            await stream.send((7, name, request))
            assert await stream.receive() == [7, response]
        stream.close()
