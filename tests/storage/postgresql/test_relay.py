"""Instances that can't connect to each other call through PostgreSQL, and its other roles can't interfere."""

import asyncio
import os
import socket
from base64 import b64decode, b64encode
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import count

import msgspec
import psycopg
import pytest

from ropewalk import App
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.net.disconnects import CALLER
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.rpc import Blocked
from ropewalk.net.tcp_rpc import Address
from ropewalk.observability.rpc_metrics import RPC_COUNTS
from ropewalk.storage.postgresql.relay import channel_of
from ropewalk.storage.postgresql.tunnel import WINDOW_PACKETS, Tunnel
from ropewalk.storage.urls import open_engine
from tests.storage.conformance.ports import SHARED_CHECKS
from tests.storage.postgresql.test_engine import opening
from tests.support.waiting import until

RELAYED = "&ephemeral=on&listen=off"
ANSWERING = "ropewalk_relayed.answering"


@pytest.fixture(autouse=True)
def _is_patient(monkeypatch):
    """Keep a pause of the machine from ending a handshake, a session or a diagnosis."""
    monkeypatch.setattr("ropewalk.net.tcp_rpc._GREETING_S", 15.0)
    for name in "relay._GREETING_S", "session._SILENT_S", "dialer._DRAIN_S", "rpc._QUERY_S", "rpc._RUNNING_S":
        monkeypatch.setattr(f"ropewalk.storage.postgresql.{name}", 10.0)


@pytest.fixture
def url(database, tmp_path):
    folders = count()
    return lambda options=RELAYED: database.url(tmp_path / str(next(folders)), more=f"&namespace=relayed{options}")


class Pair:
    """Two engines' transports. The server echoes each request, and keeps b"wait" waiting until `proceed` is set."""

    def __init__(self, database, server_engine, client_engine):
        self.database = database
        self.server_engine = server_engine
        self.server = server_engine.switchboard
        self.client = client_engine.switchboard
        self.requests = []
        self.proceed = asyncio.Event()
        self.serving = AsyncExitStack()

    async def echo(self, request):
        self.requests.append(request)
        self.caller = CALLER.get()
        if request == b"wait":
            await self.proceed.wait()
        return request

    async def ask(self, request):
        return await self.client.ask("echo", request, deadline_s=60)

    async def is_answered(self):
        with suppress(NotAccepted, OutcomeUnknown):
            return await self.ask(b"ping")

    def is_relayed(self):
        return isinstance(self.client._lines[self.server._listener.key]._transport, Tunnel)

    def advertise(self, port):
        address = msgspec.msgpack.encode(Address("127.0.0.1", port, self.server._listener.key))
        self.database.run(
            f"UPDATE {ANSWERING} SET address = '\\x{address.hex()}' WHERE session = {self.server._session}"
        )

    def end_session(self, end):
        self.database.run(f"SELECT pg_terminate_backend({getattr(self, end)._session})")


@pytest.fixture
def run_pair(database, url):
    async def run(scenario, server=RELAYED, client=RELAYED, group_keys=(None, None)):
        async with AsyncExitStack() as stack:
            engines = [open_engine(url(server)), open_engine(url(client))]
            for engine, keys in zip(engines, group_keys, strict=True):
                stack.push_async_callback(engine.close)
                if keys:
                    await engine.switchboard.require_group_key(keys.copy)
                await engine.read_roster()
            pair = Pair(database, *engines)
            await stack.enter_async_context(pair.serving)
            await pair.serving.enter_async_context(pair.server.answering("echo", pair.echo))
            stack.callback(pair.proceed.set)
            await scenario(pair)

    return lambda scenario, **options: asyncio.run(run(scenario, **options))


@pytest.mark.parametrize("check", SHARED_CHECKS, ids=lambda check: check.__name__)
def test_instances_without_a_port_conform(check, url):
    asyncio.run(check(opening(url)))


def test_concurrent_calls_of_any_size_arrive_once_and_whole(run_pair):
    async def scenario(pair):
        requests = [os.urandom(size) for size in (1, *range(5_870, 5_910), 9_000_000, 400_000, 2)]
        assert await asyncio.gather(*map(pair.ask, requests)) == requests
        assert sorted(pair.requests) == sorted(requests)
        assert await pair.server.gather("echo", b"itself", wait_s=60) == [b"itself"]

    run_pair(scenario)


@pytest.mark.parametrize("fault", ["refuses", "drops packets", "stays silent", "is another instance"])
def test_a_call_is_relayed_if_the_direct_address(run_pair, fault):
    async def scenario(pair):
        with socket.socket() as port, ExitStack() as stack:
            port.bind(("127.0.0.1", 0))
            pair.advertise(port.getsockname()[1])
            if fault == "stays silent":
                port.listen()
            elif fault == "drops packets":
                # Linux ignores a connection attempt while the backlog is full.
                port.listen(0)
                stack.enter_context(socket.create_connection(port.getsockname()))
            elif fault == "is another instance":
                pair.advertise(msgspec.msgpack.decode(pair.client._address, type=Address).port)
            assert await pair.ask(b"hello") == b"hello"
            assert pair.is_relayed()

    run_pair(scenario, client="&ephemeral=on")


def test_a_tunnel_opens_although_its_first_caller_has_given_up(run_pair):
    async def scenario(pair):
        waiting = asyncio.gather(pair.ask(b"ping"), return_exceptions=True)
        await until(lambda: pair.client._dialer._attempts, every_s=0)
        waiting.cancel()
        with suppress(asyncio.CancelledError):
            await waiting
        await until(lambda: pair.client._lines)
        assert not pair.requests

    run_pair(scenario)


def test_calls_go_direct_once_they_can_and_a_relayed_one_still_gets_its_response(run_pair):
    async def scenario(pair):
        with socket.socket() as port:
            port.bind(("127.0.0.1", 0))
            pair.advertise(port.getsockname()[1])
            waiting = asyncio.gather(pair.ask(b"wait"))
            await until(lambda: pair.requests)
            server = await asyncio.get_running_loop().create_server(pair.server._listener.accept, sock=port)
            await until(lambda: not pair.is_relayed())
            server.close()
        pair.proceed.set()
        assert await waiting == [b"wait"]
        await until(lambda: not pair.server._dialer._relay._tunnels)
        relayed_bytes = RPC_COUNTS.relayed_bytes
        await pair.ask(b"direct")
        assert (pair.requests, RPC_COUNTS.relayed_bytes) == ([b"wait", b"direct"], relayed_bytes)

    run_pair(scenario)


@pytest.mark.parametrize("end", ["server", "client"])
def test_a_call_ends_with_either_session_and_the_next_session_relays_again(run_pair, end):
    async def scenario(pair):
        waiting = asyncio.gather(pair.ask(b"wait"))
        await until(lambda: pair.requests)
        has_left = asyncio.Event()
        pair.caller.waits[has_left] = lambda _: has_left.set()
        pair.end_session(end)
        with pytest.raises(OutcomeUnknown, match="was lost"):
            await waiting
        await until(pair.is_answered)
        await until(has_left.is_set)
        assert pair.requests.count(b"wait") == 1

    run_pair(scenario)


def test_a_node_sends_its_last_responses_before_it_stops(run_pair):
    async def scenario(pair):
        waiting = asyncio.gather(pair.ask(b"wait"))
        await until(lambda: pair.requests)
        asyncio.get_running_loop().call_soon(pair.proceed.set)
        # As without a session, it leaves its rows, and so has no statement to wait for.
        pair.server._listener.names = {}
        await pair.serving.aclose()
        await pair.server_engine.close()
        assert await waiting == [b"wait"]

    run_pair(scenario)


def test_only_a_window_waits_in_the_database_for_a_node_that_reads_nothing(run_pair):
    async def scenario(pair):
        await pair.ask(b"first")
        relay, unread = pair.server._dialer._relay, []
        receivers, channel = relay._notifications._receivers, channel_of(relay._public_key).encode()
        receivers[channel] = unread.append
        waiting = asyncio.gather(pair.ask(bytes(2_000_000)))
        await until(lambda: len(unread) >= WINDOW_PACKETS and not pair.client._dialer._relay._ready)
        assert len(unread) == WINDOW_PACKETS
        receivers[channel] = relay._receive
        for notification in unread:
            relay._receive(notification)
        assert await waiting == [bytes(2_000_000)]

    run_pair(scenario)


def test_a_batch_that_the_server_refuses_is_sent_again(run_pair, caplog):
    async def scenario(pair):
        await pair.ask(b"first")
        notifications = pair.client._dialer._relay._notifications
        statement, notifications._notify_one = notifications._notify_one, b"missing"
        waiting = asyncio.gather(pair.ask(b"second"))
        await until(lambda: "does not relay calls" in caplog.text)
        notifications._notify_one = statement
        await waiting
        assert pair.requests == [b"first", b"second"]

    run_pair(scenario)


@asynccontextmanager
async def analyst(database):
    """Connect as a role that may read every table, and listen on each session's channel."""
    database.run("CREATE USER analyst IN ROLE pg_read_all_data")
    try:
        with psycopg.connect(f"postgresql://analyst@127.0.0.1:{database.port}/postgres", autocommit=True) as role:
            heard = []
            role.add_notify_handler(heard.append)
            for [name] in role.execute(f"SELECT name FROM {ANSWERING} WHERE name ^@ 'relay key'").fetchall():
                role.execute(f"LISTEN {channel_of(bytes.fromhex(name.split()[-1]))}")
            yield role, heard
    finally:
        database.run("DROP USER analyst")


def test_another_role_can_not_read_alter_or_replay_calls_which_travel_in_batches(run_pair, database, caplog):
    async def scenario(pair):
        async with analyst(database) as (role, heard):
            await pair.ask(b"secret")
            line = pair.client.connection_to("echo")
            await asyncio.gather(*(line.ask("echo", b"secret", deadline_s=60) for _ in range(99)))
            role.execute("SELECT")
            messages = [b64decode(each.payload) for each in heard]
            assert 4 < len(messages) < 10
            assert not any(b"secret" in each or b"echo" in each for each in messages)

            channels = {each.channel for each in heard}
            for at in (0, 32, 39, 40, 41, 60):
                messages += [each[:at] + bytes([each[at] ^ 1]) + each[at + 1 :] for each in messages[:3]]
            payloads = ["", "é", "a", "AAAA", *(b64encode(each).decode() for each in messages)]
            # First into the open tunnel, and then after its end.
            for _ in range(2):
                for channel in channels:
                    role.execute("SELECT pg_notify(%s, each) FROM unnest(%s::text[]) each", (channel, payloads))
                await pair.ask(b"later")
                pair.client.connection_to("echo").close()
                await until(lambda: not pair.server._dialer._relay._tunnels)
            assert pair.requests == [b"secret"] * 100 + [b"later"] * 2
            await until(lambda: not pair.server._dialer._relay._unverified)

    run_pair(scenario)
    assert not [each for each in caplog.records if each.exc_info]


def test_a_sender_whose_key_is_not_in_the_schema_is_ignored(run_pair, database):
    async def scenario(pair):
        database.run(f"DELETE FROM {ANSWERING} WHERE session = {pair.client._session}")
        with pytest.raises((OutcomeUnknown, Unreachable)):
            await pair.client.ask("echo", b"forged", deadline_s=0.5)
        assert not pair.requests

    run_pair(scenario)


@pytest.mark.parametrize("keys", [[b"old"], [b"other"], None])
def test_under_access_control_a_relayed_caller_needs_a_group_key(run_pair, keys):
    async def scenario(pair):
        if keys == [b"old"]:
            assert await pair.ask(b"hello") == b"hello"
        else:
            with pytest.raises(Blocked, match=r"same group\.key"):
                await pair.ask(b"hello")
            assert not pair.requests

    run_pair(scenario, group_keys=([b"new", b"old"], keys))


def test_a_node_without_the_option_is_told_that_it_needs_it(run_pair):
    async def scenario(pair):
        with pytest.raises(Blocked, match="both need ephemeral=on"):
            await pair.ask(b"hello")

    run_pair(scenario, client="")


def test_an_instance_copies_the_snapshot_of_another(url):
    async def scenario():
        async with AsyncExitStack() as stack:
            storages = []
            for engine in (open_engine(url()), open_engine(url())):
                stack.push_async_callback(engine.close)
                storages.append(await engine.open("copied", 0))
            snapshot = os.urandom(1_200_000)
            await storages[0].snapshots.write(7, [snapshot])
            [remote] = storages[1].others
            assert await remote.read(7) == snapshot

    asyncio.run(scenario())


@dataclass
class Note:
    id: str
    text: str


def notes_app():
    app = App("notes")
    notes = app.table(Note)

    @app.command
    def write(id: str, also: str, text: str) -> None:
        notes.add(Note(id, text))
        notes.add(Note(also, text))

    @app.query
    def texts() -> list[str]:
        return [each.text for each in notes]

    return app, write, texts


def test_two_instances_share_commands_large_replies_live_queries_and_status(url):
    async def scenario():
        first, write, _ = notes_app()
        second, write_there, texts = notes_app()
        text = os.urandom(20_000).hex()
        async with asyncio.timeout(300), first.open(url(), partitions=2), second.open(url(), partitions=2) as node:
            await node.cluster.move("notes/1", node.cluster.name)
            async for seen in texts.watch():
                if len(seen) == 12:
                    break
                await (write if len(seen) % 4 else write_there).call(f"a{len(seen)}", f"b{len(seen)}", text)
            assert await texts.call() == [text] * 12

            async def sees_both():
                return len(await node.cluster.members()) == 2

            await until(sees_both)

    asyncio.run(scenario())
