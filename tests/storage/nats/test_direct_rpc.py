"""Nodes that are connected ask each other without a NATS server between, and through one where they can't be."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.ports import claim_ports
from ropewalk.net import tcp_rpc
from ropewalk.net.rpc import DirectRpcTransport
from ropewalk.net.tcp_rpc import Address, Answered, Listener, PeerConnections, open_line, own_host, parse_listen
from ropewalk.storage.nats.engine import NatsEngine, open_nats
from ropewalk.storage.nats.local_servers import LocalServers
from tests.support.waiting import Wait, until

HERE = "127.0.0.1"


@pytest.fixture(autouse=True)
def _is_patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give both ends time to greet each other, however busy the machine is."""
    monkeypatch.setattr(tcp_rpc, "_GREETING_S", 60.0)


@asynccontextmanager
async def listening() -> AsyncIterator[tuple[Listener, Address]]:
    """A node that answers to `echo` at once, and to `silent` never."""
    listener = Listener()

    def echo(question: bytes, answered: Answered) -> None:
        answered(question)

    def swallow(question: bytes, answered: Answered) -> None:
        del question, answered

    listener.names |= {"echo": echo, "silent": swallow}
    try:
        yield listener, await listener.open(HERE)
    finally:
        await listener.close()


async def connected(lines: PeerConnections, name: str) -> None:
    """Return when there is a connection to whoever answers to a name."""
    async with asyncio.timeout(60):
        wait = Wait()
        while await lines.ask(name, b"", deadline_s=60) is None:
            await wait.pause(0)


def test_all_questions_to_a_node_use_one_connection() -> None:
    async def main() -> None:
        async with listening() as (listener, address):
            looked: list[str] = []

            async def find(name: str) -> Address:
                looked.append(name)
                return address

            listener.names["other"] = listener.names["echo"]
            lines = PeerConnections(find)
            await connected(lines, "echo")
            await connected(lines, "other")
            large = bytes(range(256)) * 10_000
            questions = [b"", b"small", large, b"another"]
            async with asyncio.TaskGroup() as tasks:
                asked = [tasks.create_task(lines.ask("echo", each, deadline_s=60)) for each in questions]
            assert [each.result() for each in asked] == questions
            assert (looked, len(listener.callers)) == (["echo", "other"], 1)
            await lines.close()

    asyncio.run(main())


def test_a_node_that_answers_to_a_name_no_more_says_so() -> None:
    async def main() -> None:
        async with listening() as (listener, address):
            line = await open_line(address)
            assert await line.ask("echo", b"a", deadline_s=60) == b"a"
            del listener.names["echo"]
            assert await line.ask("echo", b"a", deadline_s=60) is None
            line.close()

    asyncio.run(main())


def test_who_waits_for_an_answer_learns_at_once_that_the_connection_is_lost() -> None:
    async def main() -> None:
        async with listening() as (listener, address):
            line = await open_line(address)

            async def close() -> None:
                await line.ask("echo", b"", deadline_s=60)
                await listener.close()

            answer, _ = await asyncio.gather(
                line.ask("silent", b"", deadline_s=3_600), close(), return_exceptions=True
            )
            assert isinstance(answer, OutcomeUnknown)
            assert not line.is_open

    asyncio.run(main())


def test_a_connection_that_did_not_answer_in_time_is_asked_no_more() -> None:
    async def main() -> None:
        async with listening() as (_, address):
            line = await open_line(address)
            with pytest.raises(OutcomeUnknown, match="in time"):
                await line.ask("silent", b"", deadline_s=0)
            assert not line.is_open

    asyncio.run(main())


def test_a_stranger_is_not_answered() -> None:
    async def main() -> None:
        async with listening() as (_, address):
            with pytest.raises(OSError, match=r"closed|reset"):
                await open_line(Address(address.host, address.port, bytes(len(address.key))))

    asyncio.run(main())


def test_a_stranger_is_asked_nothing() -> None:
    async def main() -> None:
        heard = bytearray()

        async def pretend(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            heard.extend(await reader.readexactly(32))
            writer.write(bytes(16))
            heard.extend(await reader.read())
            writer.close()

        async with await asyncio.start_server(pretend, HERE, 0) as server:
            port = server.sockets[0].getsockname()[1]
            with pytest.raises(OSError, match=r"closed|reset"):
                await open_line(Address(HERE, port, b"k" * 32))
        assert heard == b"k" * 32

    asyncio.run(main())


def test_a_frame_that_is_too_long_ends_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with listening() as (_, address):
            line = await open_line(address)
            monkeypatch.setattr(tcp_rpc, "_FRAME_BYTES_MAX", 100)
            with pytest.raises(OutcomeUnknown, match="was lost"):
                await line.ask("echo", bytes(200), deadline_s=60)

    asyncio.run(main())


def test_a_node_that_can_not_be_reached_is_left_alone_for_a_while() -> None:
    async def main() -> None:
        looked = []
        with socket.socket() as bound:
            # Bound, and nobody listens.
            bound.bind((HERE, 0))
            address = Address(HERE, bound.getsockname()[1], bytes(32))

            async def find(name: str) -> Address:
                looked.append(name)
                return address

            lines = PeerConnections(find)
            assert await lines.ask("echo", b"", deadline_s=60) is None
            await until(lambda: not lines._looking, every_s=0)
            assert await lines.ask("echo", b"", deadline_s=60) is None
            await lines.close()
        assert looked == ["echo"]

    asyncio.run(main())


def test_closed_connections_are_not_made_again() -> None:
    async def main() -> None:
        looked = []

        async def find(name: str) -> Address:
            looked.append(name)
            raise NotAccepted("nobody is there")

        lines = PeerConnections(find)
        await lines.close()
        assert await lines.ask("echo", b"", deadline_s=60) is None
        await asyncio.sleep(0)
        assert looked == []

    asyncio.run(main())


def test_while_nobody_tells_an_address_there_is_no_connection() -> None:
    async def main() -> None:
        async def find(name: str) -> Address:
            raise NotAccepted(f"Nobody answers to {name}.")

        lines = PeerConnections(find)
        assert await lines.ask("echo", b"", deadline_s=60) is None
        await lines.close()

    asyncio.run(main())


@pytest.mark.parametrize(
    ("servers", "host"),
    [([], None), (["127.0.0.1:4222", "127.0.0.1:4223"], HERE), (["127.0.0.2:4222", "127.0.0.1:4222"], HERE)],
)
def test_the_own_address_is_that_on_the_way_to_other_servers(servers: list[str], host: str | None) -> None:
    assert own_host(servers) == host


def test_nodes_on_nats_servers_connect_to_each_other(three_servers: LocalServers, tmp_path: Path) -> None:
    urls = [f"nats://{address}" for address in three_servers.addresses]

    async def double(question: bytes) -> bytes:
        return question * 2

    async def main() -> None:
        one, other = (NatsEngine(urls, tmp_path / name, name=name) for name in ("one", "other"))
        assert isinstance(other.switchboard, DirectRpcTransport)
        async with one.switchboard.answering("bank/0", double):
            answers = set()
            async with asyncio.timeout(60):
                while (answer := await other.switchboard.ask_directly("bank/0", b"a", deadline_s=60)) is None:
                    answers.add(await other.switchboard.ask("bank/0", b"a", deadline_s=60))
            assert {*answers, answer} == {b"aa"}
        assert await other.switchboard.ask_directly("bank/0", b"a", deadline_s=60) is None
        await other.close()
        await one.close()

    asyncio.run(main())


def test_a_node_on_nats_listens_where_its_url_says_and_refuses_a_port_that_is_taken(one_server, tmp_path) -> None:
    [port] = claim_ports(1)

    def engine(name: str, listen: str = "") -> NatsEngine:
        return open_nats(f"nats://{one_server.addresses[0]}?monitor=off&folder={tmp_path / name}&listen={listen}")

    async def echo(question: bytes) -> bytes:
        return question

    async def main() -> None:
        engines = one, other, third = engine("one", f"{HERE}:{port}"), engine("other"), engine("x", f"{HERE}:{port}")
        async with one.switchboard.answering("bank/0", echo):
            wait = Wait()
            while await other.switchboard.ask_directly("bank/0", b"a", deadline_s=60) is None:
                await wait.pause()
            assert other.switchboard.connection_to("bank/0")._transport.get_extra_info("peername") == (HERE, port)
            with pytest.raises(Rejected, match=f"Can't listen for other nodes on {HERE}, port {port}"):
                await third.switchboard.answering("bank/1", echo).__aenter__()
        for each in engines:
            await each.close()

    asyncio.run(main())


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("", ("", 0)),
        (":7000", ("", 7000)),
        ("0.0.0.0:7000", ("", 7000)),
        ("host-a", ("host-a", 0)),
        ("[::1]:7000", ("::1", 7000)),
        ("7000", None),
        ("a:70000", None),
        ("::1", None),
    ],
)
def test_listen_is_a_host_or_a_port_or_both(text: str, address: tuple[str, int] | None) -> None:
    assert parse_listen(text) == address


def test_under_access_control_both_ends_must_have_a_group_key_and_use_tls() -> None:
    old, new, foreign = b"o" * 32, b"n" * 32, b"f" * 32

    async def main() -> None:
        async with listening() as (listener, open_address):
            with pytest.raises(OSError, match="without --access"):
                await open_line(open_address, lambda: [new])
            await listener.require_group_key(lambda: [old, new])
            address = await listener.open(HERE)
            for key in (old, new):
                line = await open_line(address, lambda key=key: [key])
                assert await line.ask("echo", b"hello", deadline_s=60) == b"hello"
                line.close()
            plain = Address(address.host, address.port, address.key)
            for at, keys in ((address, None), (address, lambda: [foreign]), (plain, None)):
                with pytest.raises(OSError, match=r"closed|reset"):
                    await open_line(at, keys)

    asyncio.run(main())


@pytest.mark.anyio
@pytest.mark.parametrize("turns", range(6))
async def test_a_connection_that_arrives_during_a_close_is_closed_too(turns):
    async with listening() as (listener, address):
        with socket.create_connection((HERE, address.port), timeout=60) as caller:
            for _ in range(turns):
                await Wait().pause(0)
            await listener.close()
            await Wait().pause(0)
            with suppress(ConnectionResetError):
                assert caller.recv(1) == b""


@pytest.mark.anyio
@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("turns", range(1, 7))
async def test_a_close_frees_a_port_that_is_still_being_opened(turns, is_cancelled):
    listener, [port] = Listener(), claim_ports(1)
    async with asyncio.TaskGroup() as tasks:
        opening = tasks.create_task(listener.open(HERE, port))
        for _ in range(turns):
            await Wait().pause(0)
        if is_cancelled:
            opening.cancel()
        await listener.close()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((HERE, port)).close()
