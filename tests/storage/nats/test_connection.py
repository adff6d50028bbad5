"""A connection to NATS whose server goes away, and questions whose answer fails."""

import asyncio
import json
import logging
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from ropewalk.core.chain import START
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host.ports import claim_ports
from ropewalk.storage.nats.connection import Connection, connect
from ropewalk.storage.nats.engine import NatsEngine
from ropewalk.storage.nats.local_servers import LocalServers
from ropewalk.storage.urls import open_engine
from tests.storage.nats.conftest import configured
from tests.support.waiting import Wait, until


def test_it_is_closed_though_its_server_goes_away_meanwhile(
    one_server: LocalServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lost() -> None:
        raise ConnectionResetError("Connection lost")

    async def main() -> None:
        connection = await connect([f"nats://{one_server.addresses[0]}"], name="closing", timeout_s=60)
        client = connection.client
        transport = client._transport
        await client.subscribe("anything")
        monkeypatch.setattr(transport, "drain", lost)
        client._pending, client._pending_data_size = [b"PING\r\n"], 6
        await connection.close()
        assert client.is_closed
        assert transport._io_writer.is_closing()
        assert not client._subs

    asyncio.run(main())


def test_a_task_that_is_cancelled_while_its_answer_comes_ends() -> None:
    class Asked:
        """Waits as the client does."""

        _server_info: Mapping[str, object] = {"version": "2.15.1"}

        def __init__(self) -> None:
            self.answered: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        async def request(self, *_: object, **__: object) -> bytes:
            return await asyncio.wait_for(self.answered, 60)

    async def main() -> None:
        client: Any = Asked()
        async with asyncio.TaskGroup() as tasks:
            asking = tasks.create_task(Connection(client, timeout_s=60).request("anything", b""))
            await until(lambda: client.answered._callbacks)
            client.answered.set_result(b"")
            asking.cancel()
        assert asking.cancelled()

    asyncio.run(main())


def test_closing_it_cancels_nobody_though_it_was_about_to_connect_again(one_server: LocalServers) -> None:
    async def main() -> None:
        connection = await connect([f"nats://{one_server.addresses[0]}"], name="closing", timeout_s=60)
        async with asyncio.TaskGroup() as tasks:
            connecting_again = tasks.create_task(connection.client._transport.wait_closed())
            await asyncio.sleep(0)
            connecting_again.cancel()
        await connection.close()
        assert connection.client.is_closed

    asyncio.run(main())


def test_an_answer_that_fails_costs_only_its_caller(
    one_server: LocalServers, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def answer(question: bytes) -> bytes:
        if question == b"broken":
            raise KeyError(question)
        return question

    async def main() -> None:
        engine = NatsEngine([f"nats://{one_server.addresses[0]}"], tmp_path, replicas=1)
        async with engine.switchboard.answering("somebody", answer):
            with pytest.raises(OutcomeUnknown):
                await engine.switchboard.ask("somebody", b"broken", deadline_s=0.2)
            assert await engine.switchboard.ask("somebody", b"sound", deadline_s=60) == b"sound"
        await engine.close()

    with caplog.at_level(logging.ERROR):
        asyncio.run(main())
    assert "Could not answer a question to somebody" in caplog.text


@asynccontextmanager
async def listening(*, login: Mapping[str, str] | None) -> AsyncIterator[str]:
    """Yield the address of a server that admits who has this login. Without one it never says a word."""

    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if login is None:
            await reader.read()
        else:
            writer.write(b'INFO {"version": "2.15.1", "jetstream": true, "max_payload": 8388608}\r\n')
            given = json.loads((await reader.readline()).removeprefix(b"CONNECT "))
            await reader.readline()
            is_admitted = login.items() <= given.items()
            writer.write(b"PONG\r\n" if is_admitted else b"-ERR 'Authorization Violation'\r\n")
            while is_admitted and await reader.readline():
                writer.write(b"PONG\r\n")
        writer.close()

    server = await asyncio.start_server(greet, "127.0.0.1", 0)
    try:
        yield "{}:{}".format(*server.sockets[0].getsockname())
    finally:
        server.close()


@pytest.mark.parametrize(
    ("written", "login"),
    [("ada:s%40cret%2C", {"user": "ada", "pass": "s@cret,"}), ("t0ken", {"auth_token": "t0ken"})],
)
def test_a_login_is_written_once_and_used_for_every_server(written: str, login: Mapping[str, str]) -> None:
    async def main() -> None:
        async with listening(login={"user": "nobody"}) as first, listening(login=login) as second:
            servers = [f"nats://{written}@{first}", f"nats://{second}"]
            connection = await connect(servers, name="ada", timeout_s=60)
            await connection.close()
            with pytest.raises(NotAccepted, match="Authorization Violation") as refused:
                await connect(servers[:1], name="ada", timeout_s=0.5)
            assert written not in str(refused.value)

    asyncio.run(main())


@asynccontextmanager
async def freezing() -> AsyncIterator[str]:
    """Yield the address of a server that admits a client, and then neither reads nor closes."""
    has_ended = asyncio.Event()

    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b'INFO {"version": "2.15.1", "jetstream": true, "max_payload": 8388608}\r\n')
        await reader.readuntil(b"PING\r\n")
        writer.write(b"PONG\r\n")
        await has_ended.wait()
        writer.transport.abort()

    server = await asyncio.start_server(greet, "127.0.0.1", 0)
    try:
        yield "{}:{}".format(*server.sockets[0].getsockname())
    finally:
        has_ended.set()
        server.close()


async def congested(*servers: str) -> Connection:
    """Connect, and send more than the first server's socket takes."""
    connection = await connect([f"nats://{each}" for each in servers], name="ada", timeout_s=60, warns=False)
    for _ in range(4):
        await connection.client.publish("large", bytes(8_000_000))
    await until(lambda: connection.client._transport._io_writer.transport.get_write_buffer_size())
    return connection


@pytest.mark.second_tier
def test_unsent_bytes_do_not_keep_a_client_at_a_frozen_server() -> None:
    async def main() -> None:
        async with freezing() as first, listening(login={}) as second:
            connection = await congested(first, second)
            await until(lambda: connection.client.is_connected and connection.is_at(f"nats://{second}"))
            await connection.close()

    asyncio.run(main())


@pytest.mark.second_tier
def test_unsent_bytes_do_not_keep_a_client_from_closing() -> None:
    async def main() -> None:
        async with freezing() as server, asyncio.TaskGroup() as tasks:
            await until(tasks.create_task((await congested(server)).close()).done)

    asyncio.run(main())


def test_a_server_that_can_not_be_used_is_named_with_the_reason() -> None:
    [port] = claim_ports(1)

    async def main() -> None:
        await connect([f"nats://127.0.0.1:{port}"], name="lost", timeout_s=0.2)

    with pytest.raises(NotAccepted, match=rf"server at 127.0.0.1:{port}\. Connect call failed"):
        asyncio.run(main())


def test_a_server_is_found_behind_two_machines_that_say_nothing() -> None:
    async def main() -> None:
        async with listening(login=None) as one, listening(login=None) as other, listening(login={}) as third:
            await (await connect([f"nats://{each}" for each in (one, other, third)], name="ada", timeout_s=2)).close()

    asyncio.run(main())


def account_with(limits: str) -> str:
    return f"accounts {{ A {{ jetstream: enabled, limits {{ {limits} }}, users: [{{user: u, password: p}}] }} }}"


async def echo(question: bytes) -> bytes:
    return question


def test_a_record_fits_an_account_whose_max_payload_is_lower_than_the_servers(tmp_path: Path) -> None:
    async def main(address: str) -> None:
        engine = open_engine(f"nats://u:p@{address}?monitor=off&replicas=1&folder={tmp_path}/node")
        try:
            log = (await engine.open("large", 0)).log
            await log.append(b"x" * 200_000)
            assert [len(each.payload) for each in await log.read(after=START, limit=1)] == [200_000]
        finally:
            await engine.close()

    with configured(tmp_path, account_with("max_payload: 64KB")) as server:
        asyncio.run(main(server.addresses[0]))


def test_it_connects_again_after_an_error_of_the_server(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def main(address: str) -> None:
        engine = NatsEngine([f"nats://u:p@{address}"], tmp_path / "node", replicas=1)
        async with asyncio.timeout(60), engine.switchboard.answering("echo", echo):
            client = (await engine._connected()).client
            # Headers count for the server, and not for the client.
            await client.publish("anywhere", b"x" * client.max_payload, headers={"One": "more"})
            await until(lambda: client.stats["reconnects"])
            assert await engine.switchboard.ask("echo", b"hello", deadline_s=60) == b"hello"
            assert client.max_payload == 65_536
        await engine.close()

    with configured(tmp_path, account_with("max_payload: 64KB")) as server:
        asyncio.run(main(server.addresses[0]))
    assert "maximum payload violation" in caplog.text.lower()


@pytest.mark.parametrize("reconnects", [True, False])
def test_a_subscription_whose_confirmation_is_lost_fails_unless_the_client_has_reconnected(
    reconnects: bool, one_server: LocalServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        servers, received = [f"nats://{one_server.addresses[0]}"], asyncio.Queue()
        connection = await connect(servers, name="returning", timeout_s=60)
        client = connection.client
        client._ping_interval_task.cancel()

        async def lose_ping(pong: asyncio.Future[bool]) -> None:
            monkeypatch.undo()
            client._pongs.append(pong)
            if reconnects:
                await client.force_reconnect()

        monkeypatch.setattr(client, "_send_ping", lose_ping)
        async with asyncio.timeout(60), AsyncExitStack() as stack:
            stack.push_async_callback(connection.close)
            if reconnects:
                await connection.subscribe("news", received.put)
                await client.publish("news", b"hello")
                assert (await received.get()).data == b"hello"
            else:
                with pytest.raises(NotAccepted, match="No answer came in time"):
                    await connection.subscribe("news", received.put)

    asyncio.run(main())


def test_a_refused_subscription_names_the_limit_and_costs_no_other(tmp_path: Path) -> None:
    async def main(address: str) -> None:
        engine = NatsEngine([f"nats://u:p@{address}"], tmp_path / "node", replicas=1)
        async with engine.switchboard.answering("echo", echo):
            assert await engine.switchboard.ask("echo", b"before", deadline_s=60) == b"before"
            with pytest.raises(NotAccepted, match="Increase max_subscriptions"):
                await engine.switchboard.answering("other", echo).__aenter__()
            assert await engine.switchboard.ask("echo", b"after", deadline_s=60) == b"after"
        await engine.close()

    # One each for replies, for news of a full store, for heartbeats, and for the first name.
    with configured(tmp_path, "max_subscriptions: 4") as server:
        asyncio.run(main(server.addresses[0]))


def test_a_refused_subscription_is_repeated_when_there_is_room(tmp_path: Path) -> None:
    async def main(address: str) -> None:
        client: Any = (await connect([f"nats://{address}"], name="ada", timeout_s=60)).client
        first, refused = await client.subscribe("first"), await client.subscribe("second")
        await first.unsubscribe()
        # The first PING may overtake the commands before it.
        await client.flush()
        await client.flush()
        assert client._subscribing is not None
        client._subscribe_again()
        await client.publish("second", b"heard")
        assert (await refused.next_msg(timeout=60)).data == b"heard"
        await client.close()

    with configured(tmp_path, "max_subscriptions: 1") as server:
        asyncio.run(main(server.addresses[0]))


def test_no_reconnection_outlives_a_close_at_any_turn_of_the_event_loop() -> None:
    async def is_reconnecting_after_close(turns: int) -> bool:
        async with listening(login={}) as server:
            connection = await connect([f"nats://{server}"], name="ada", timeout_s=60)
        client = connection.client
        client.options["reconnect_time_wait"] = 0
        await client._process_op_err(ConnectionResetError())
        for _ in range(turns):
            await asyncio.sleep(0)
        await connection.close()
        _, pending = await asyncio.wait([client._reconnection_task], timeout=10)
        wait = Wait()
        while not client._reconnection_task.done():
            client._reconnection_task.cancel()
            await wait.pause()
        return bool(pending)

    for turns in range(30):
        assert not asyncio.run(is_reconnecting_after_close(turns)), turns
