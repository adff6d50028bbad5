"""Card messages over TCP: real sockets, many in flight, and bytes that are no messages."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import msgspec
import pytest

from ropewalk import open_engine, open_node
from ropewalk.core.limits import BATCH_REQUESTS_MAX
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.tasks import open_tasks
from ropewalk.http.command_batcher import CommandFailure
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.systems.payments.cards.client import connected_cards
from ropewalk.systems.payments.cards.codec import Codec, Fields
from ropewalk.systems.payments.cards.commands import Answer, Origin, Reverse, encode_command
from ropewalk.systems.payments.cards.framing import Frames, framed
from ropewalk.systems.payments.cards.issuers import Desk, Issuers
from ropewalk.systems.payments.cards.limits import IN_FLIGHT_MAX, UNREAD_BYTES_MAX
from ropewalk.systems.payments.cards.reasons import Reason
from ropewalk.systems.payments.cards.server import Connection, DeclinedFees, Host, Terms, serving_cards
from ropewalk.systems.payments.cards.specification import Encoding, Framing, load_specification
from tests.support.waiting import LIMIT_S, Wait, until
from tests.systems.payments.cards.bank import KEY
from tests.systems.payments.cards.served import card_port, management, message, naming, service

ASCII = load_specification("1987-ascii")
CODEC = Codec(ASCII)
FLOOD_BYTES = 16 * 1_048_576
"""More than the buffers of both sides take before the answers that nobody fetches hold everything up."""


@asynccontextmanager
async def wire(address: tuple[str, int]) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """A connection for bytes of any kind, until the block ends. It reads nothing that is not asked for."""
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
    connection.connect(address)
    reader, writer = await asyncio.open_connection(sock=connection, limit=1)
    try:
        yield reader, writer
    finally:
        # Closing waits until all is sent: for ever, if a test fails while the server reads no further.
        if writer.transport.get_write_buffer_size():
            writer.transport.abort()
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()


async def is_answered(address: tuple[str, int]) -> bool:
    """True if a new connection is taken and answered."""
    async with connected_cards(*address, ASCII) as client:
        try:
            return (await client.ask(management("301")))["39"] == "00"
        except OutcomeUnknown:
            return False


@pytest.mark.parametrize("name", ["1987-ascii", "1987-bcd", "1987-ebcdic"])
def test_an_authorisation_is_held_completed_and_reversed_in_any_specification(name: str) -> None:
    async def main() -> list[str]:
        async with (
            card_port(specification=name) as (_, address),
            connected_cards(*address, load_specification(name)) as client,
        ):
            hold = message("0100", 0, 900_00)
            asked = [
                hold, message("0100", 0, 200_00), {**hold, "t": "0101"},
                completion := message("0220", 0, 850_00, f90=naming(hold)),
                message("0420", 0, 850_00, f90=naming(completion)), message("0200", 0, 999_00),
            ]  # fmt: skip
            answers = [await client.ask(each) for each in asked]
            assert [each["t"] for each in answers] == ["0110", "0110", "0110", "0230", "0430", "0210"]
            assert answers[0] == answers[2]
            assert answers[0]["2"] == hold["2"]
            return [each["39"] for each in answers]

    assert asyncio.run(main()) == ["00", "51", "00", "00", "00", "00"]


@pytest.mark.parametrize("was_stored", [False, True])
def test_a_message_in_flight_during_a_failover_is_answered_and_counts_once(was_stored, monkeypatch) -> None:
    async def main() -> list[str]:
        async with card_port() as (node, address), connected_cards(*address, ASCII) as client:
            submit = node.replicas[0].submit

            async def lose_leader(requests, **options):
                monkeypatch.setattr(node.replicas[0], "submit", submit)
                if was_stored:
                    await submit(requests, **options)
                raise OutcomeUnknown("The leader ended before it answered.")

            async def ask(fields) -> str:
                monkeypatch.setattr(node.replicas[0], "submit", lose_leader)
                return (await client.ask(fields, deadline_s=LIMIT_S))["39"]

            purchase = message("0200", 0, 400_00)
            reversal = message("0420", 0, 400_00, f90=naming(purchase))
            rest = [message("0200", 0, cents) for cents in (300_00, 700_00, 1)]
            return [await ask(each) for each in (purchase, reversal, *rest)]

    assert asyncio.run(main()) == ["00", "00", "00", "00", "51"]


def test_a_refused_retry_leaves_the_outcome_unknown(monkeypatch) -> None:
    errors = iter([OutcomeUnknown("The leader ended before it answered.")])

    async def fail(*_, **__):
        raise next(errors, NotAccepted("There is no leader."))

    async def main() -> None:
        async with card_port() as (node, _), asyncio.TaskGroup() as tasks:
            monkeypatch.setattr(node.replicas[0], "submit", fail)
            outcome = asyncio.Future()
            Desk(node, 0, tasks=tasks, deadline_s=LIMIT_S).ask(b"command", outcome.set_result)
            assert isinstance(await outcome, OutcomeUnknown)

    asyncio.run(main())


def test_many_connections_have_many_in_flight_and_each_gets_its_own_answers() -> None:
    async def connection(address: tuple[str, int], card: int) -> list[tuple[str, str]]:
        async with connected_cards(*address, ASCII) as client, asyncio.TaskGroup() as tasks:
            sent = [message("0200", card, 10_00) for _ in range(20)]
            asked = [tasks.create_task(client.ask(each)) for each in sent]
            answers = [await each for each in asked]
            assert [each["11"] for each in answers] == [each["11"] for each in sent]
            return [(each["2"], each["39"]) for each in answers]

    async def main() -> list[list[tuple[str, str]]]:
        async with card_port(cards=8) as (_, address), asyncio.TaskGroup() as tasks:
            running = [tasks.create_task(connection(address, card)) for card in range(8)]
            return [await each for each in running]

    for card, answers in enumerate(asyncio.run(main())):
        assert answers == [(message("0100", card)["2"], "00")] * 20


def test_a_connection_that_asks_more_than_may_be_in_flight_is_answered_all_the_same() -> None:
    async def main() -> int:
        async with (
            card_port() as (_, address),
            connected_cards(*address, ASCII) as client,
            asyncio.TaskGroup() as tasks,
        ):
            asked = [tasks.create_task(client.ask(message("0100", 0, 1))) for _ in range(3 * IN_FLIGHT_MAX)]
            return sum([(await each)["39"] == "00" for each in asked])

    assert asyncio.run(main()) == 3 * IN_FLIGHT_MAX


def test_what_can_not_be_read_is_a_format_error_and_the_connection_goes_on() -> None:
    async def main() -> None:
        async with card_port() as (_, address), wire(address) as (reader, writer):
            frames = Frames(ASCII.framing)
            whole = CODEC.pack(message("0100", 0, 1))
            broken = [whole[:-4], b"0100ZZZZZZZZZZZZZZZZ", b"\xff\xfe\xfd\xfc", whole + b"0", b"01X0" + whole[4:]]
            writer.writelines(framed(each, ASCII.framing) for each in [*broken, whole])
            answers: list[Fields] = []
            while len(answers) < 6:
                answers += [CODEC.unpack(each) for each in frames.feed(await reader.read(65_536))]
            by_code = sorted((each["39"], each["t"]) for each in answers)
            assert by_code == [("00", "0110"), *[("30", "0110")] * 3, *[("30", "0810")] * 2]

    asyncio.run(main())


def test_a_length_that_can_not_be_ends_its_connection_and_no_other() -> None:
    async def main() -> None:
        async with (
            card_port() as (_, address),
            connected_cards(*address, ASCII) as other,
            wire(address) as (reader, writer),
        ):
            whole = framed(CODEC.pack(message("0100", 0, 1)), ASCII.framing)
            writer.write(whole + b"\xff\xff" + bytes(64))
            answers = [CODEC.unpack(each) for each in Frames(ASCII.framing).feed(await reader.read())]
            assert sorted((each["t"], each["39"]) for each in answers) == [("0110", "00"), ("0810", "30")]
            assert (await other.ask(message("0100", 0, 1)))["39"] == "00"

    asyncio.run(main())


def test_a_sender_with_another_framing_is_told_what_is_expected(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> str:
        async with card_port() as (_, address), wire(address) as (reader, writer):
            writer.write(framed(CODEC.pack(management("301")), Framing(Encoding.ASCII, 4)))
            (answer,) = Frames(ASCII.framing).feed(await reader.read())
            return CODEC.unpack(answer)["44"]

    assert asyncio.run(main()) == "length: 2 bytes, binary"
    (warned,) = [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]
    assert "expected a length of 2 bytes, binary in front of each message, got b'00'" in warned


def test_connections_sign_on_and_off_and_are_told_that_we_are_here() -> None:
    async def main() -> list[str]:
        async with card_port() as (_, address), connected_cards(*address, ASCII) as client:
            asked = [
                management("301"), management("001"), message("0100", 0, 1), management("002"), message("0100", 0, 1),
                management("301"), management("999"), management("001"), message("0100", 0, 1), message("0300", 0),
            ]  # fmt: skip
            return [(await client.ask(each))["39"] for each in asked]

    assert asyncio.run(main()) == ["00", "00", "00", "00", "58", "00", "40", "00", "00", "40"]


@pytest.fixture
def accepted(monkeypatch):
    """The server's transports. Their send buffers are small: the kernel's default holds 70,000 unread answers."""
    transports, made = [], Connection.connection_made

    def connection_made(self, transport):
        transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
        transports.append(transport)
        made(self, transport)

    monkeypatch.setattr(Connection, "connection_made", connection_made)
    return transports


@pytest.fixture
def paused(monkeypatch):
    """A connection's unread bytes at each pause. A poll can miss the peak, as the kernel takes more later."""
    sizes, pause = [], Connection.pause_writing

    def pause_writing(self):
        sizes.append(self._transport.get_write_buffer_size())
        pause(self)

    monkeypatch.setattr(Connection, "pause_writing", pause_writing)
    return sizes


def test_who_does_not_fetch_answers_is_read_no_further_and_others_go_on(accepted, paused) -> None:
    async def main() -> None:
        async with card_port() as (_, address), wire(address) as (_, writer):
            echo = framed(CODEC.pack(management("301")), ASCII.framing)
            writer.write(echo * (FLOOD_BYTES // len(echo)))
            [unread] = await until(lambda: paused)
            [flooded] = accepted
            assert UNREAD_BYTES_MAX < unread < 2 * UNREAD_BYTES_MAX
            async with connected_cards(*address, ASCII) as other:
                assert (await other.ask(message("0100", 0, 1)))["39"] == "00"
            assert flooded.get_write_buffer_size() <= unread
            assert not flooded.is_reading()

    asyncio.run(main())


@pytest.mark.usefixtures("accepted")
def test_a_paused_connection_is_answered_in_full_once_it_reads_again(paused) -> None:
    async def main() -> None:
        async with card_port() as (_, address), wire(address) as (reader, writer):
            echo = framed(CODEC.pack(management("301")), ASCII.framing)
            unanswered = 2 * UNREAD_BYTES_MAX // len(echo)
            writer.write(echo * unanswered)
            await until(lambda: paused)
            frames = Frames(ASCII.framing)
            async with asyncio.timeout(LIMIT_S):
                while unanswered:
                    received = await reader.read(UNREAD_BYTES_MAX)
                    assert received
                    unanswered -= len(list(frames.feed(received)))

    asyncio.run(main())


def test_a_connection_that_says_nothing_is_closed() -> None:
    async def main() -> None:
        async with card_port(idle_s=0.05) as (_, address), wire(address) as (reader, _):
            assert await reader.read() == b""

    asyncio.run(main())


@pytest.mark.parametrize("spoken", [False, True])
def test_a_message_that_does_not_arrive_whole_in_time_ends_its_connection(spoken: bool) -> None:
    async def main() -> None:
        async with card_port(message_s=0.1) as (_, address), wire(address) as (reader, writer):
            echo = framed(CODEC.pack(management("301")), ASCII.framing)
            writer.write(echo * spoken + echo[:10])
            assert bool(await reader.read()) == spoken

    asyncio.run(main())


def test_connections_that_never_sent_a_message_make_room() -> None:
    async def main() -> None:
        async with (
            card_port(connections_max=2) as (_, address),
            connected_cards(*address, ASCII) as used,
            wire(address) as (silent, _),
        ):
            assert (await used.ask(management("301")))["39"] == "00"
            assert await is_answered(address)
            assert await silent.read() == b""
            assert (await used.ask(management("301")))["39"] == "00"

    asyncio.run(main())


def test_retrying_on_a_closed_connection_lets_other_tasks_run() -> None:
    async def main() -> None:
        async with card_port(connections_max=1) as (_, address), connected_cards(*address, ASCII) as evicted:
            assert await is_answered(address)
            for _ in range(5):
                has_run = asyncio.Event()
                asyncio.get_running_loop().call_soon(has_run.set)
                with pytest.raises(OutcomeUnknown):
                    await evicted.ask(management("301"))
                assert has_run.is_set()

    asyncio.run(main())


@pytest.mark.usefixtures("accepted")
def test_who_fetches_no_answers_for_too_long_is_cut_off() -> None:
    async def main() -> None:
        async with card_port(idle_s=0.3, connections_max=1) as (_, address), wire(address) as (_, writer):
            echo = framed(CODEC.pack(management("301")), ASCII.framing)
            writer.write(echo * (FLOOD_BYTES // len(echo)))
            try:
                with pytest.raises(ConnectionError):
                    await asyncio.wait_for(writer.drain(), LIMIT_S)
            finally:
                writer.transport.abort()
            wait = Wait()
            while not await is_answered(address):
                await wait.pause(0)

    asyncio.run(main())


class Counted(Connection):
    """A connection that counts its answers."""

    answers = 0

    def answer(self, message: bytes) -> None:
        self.answers += 1
        super().answer(message)


class Owner:
    """The owner of one connection."""

    def opened(self, _: Connection) -> bool:
        return True

    def closed(self, _: Connection) -> None:
        """There is nobody to tell."""


class Written(asyncio.Transport):
    """A transport whose other side fetches everything."""

    def is_closing(self) -> bool:
        return False

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """It is never full."""

    def write(self, _: object) -> None:
        """It is fetched."""

    def pause_reading(self) -> None:
        """Nothing comes by itself."""

    resume_reading = pause_reading


@asynccontextmanager
async def connection() -> AsyncIterator[Counted]:
    """A connection without a socket, on which nothing is asked that an issuer answers."""
    async with card_port() as (node, _), open_tasks() as tasks:
        one = Counted(Host(CODEC, KEY, Issuers(node, tasks=tasks), False, DeclinedFees()), Owner())
        one.connection_made(Written())
        yield one


def test_a_flood_has_no_more_than_its_share_of_a_turn() -> None:
    async def main() -> None:
        async with connection() as one:
            one.data_received(framed(b"none", ASCII.framing) * 10 * IN_FLIGHT_MAX)
            assert one.answers == IN_FLIGHT_MAX
            while one.answers < 10 * IN_FLIGHT_MAX:
                before = one.answers
                await asyncio.sleep(0)
                assert before < one.answers <= before + IN_FLIGHT_MAX

    asyncio.run(main())


def test_only_whole_messages_keep_a_connection_open() -> None:
    async def main() -> None:
        async with connection() as one:
            echo, before = framed(CODEC.pack(management("301")), ASCII.framing), one.heard_at_s
            for place in range(len(echo) - 1):
                one.data_received(echo[place : place + 1])
            assert one.heard_at_s == before
            one.data_received(echo[-1:])
            assert one.heard_at_s > before

    asyncio.run(main())


def test_an_answer_that_fits_no_message_is_a_short_one_and_everybody_is_served_on() -> None:
    short = msgspec.structs.replace(ASCII, framing=Framing(Encoding.ASCII, 2))

    async def main() -> None:
        async with card_port() as (node, _), serving_cards(node, Terms(KEY, short), port=0) as address:
            asked = Codec(short).pack(message("0100", 0, 1, f37="000000000001"))
            async with wire(address) as (reader, writer):
                writer.write(framed(asked, short.framing))
                answer = (await reader.readexactly(2 + 22))[2:]
                assert Codec(short).unpack(answer)["39"] == "00"
            async with connected_cards(*address, short) as client:
                assert (await client.ask(management("301")))["39"] == "00"

    asyncio.run(main())


def test_more_messages_than_fit_one_record_are_answered_all_the_same() -> None:
    async def main() -> None:
        # However busy the machine is, nothing is late, so nothing is refused.
        async with card_port(bounds=Bounds(answer_target_s=1e9)) as (node, _), open_tasks() as tasks:
            desk = Desk(node, 0, tasks=tasks, deadline_s=30.0)
            answers: list[Answer | CommandFailure] = []
            asked = encode_command(Reverse(Origin("17", "1125120000", "000001"), bytes(16), "", 1, "840"))
            for _ in range(BATCH_REQUESTS_MAX + 1):
                desk.ask(asked, answers.append)
            await until(lambda: len(answers) > BATCH_REQUESTS_MAX, every_s=0)
        assert answers == [Answer(Reason.NO_ISSUER)] * (BATCH_REQUESTS_MAX + 1)

    asyncio.run(main())


def test_a_connection_too_many_is_closed_and_there_is_room_again_when_one_goes() -> None:
    async def main() -> None:
        async with card_port(connections_max=1) as (_, address):
            async with connected_cards(*address, ASCII) as first:
                assert (await first.ask(management("301")))["39"] == "00"
                async with wire(address) as (reader, _):
                    assert await reader.read() == b""
            wait = Wait()
            while not await is_answered(address):
                await wait.pause(0)

    asyncio.run(main())


def test_a_stop_answers_what_was_read() -> None:
    async def main() -> list[str]:
        async with AsyncExitStack() as client_lives_on, asyncio.TaskGroup() as tasks:
            async with card_port() as (node, address):
                client = await client_lives_on.enter_async_context(connected_cards(*address, ASCII))
                asked = [tasks.create_task(client.ask(message("0100", 0, 1))) for _ in range(100)]
                await until(lambda: node.replicas[0].waiting or asked[0].done(), every_s=0)
            return [(await each)["39"] for each in asked]

    assert asyncio.run(main()) == ["00"] * 100


def test_a_port_that_is_taken_is_told_with_its_number() -> None:
    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as taken:
            port = taken.getsockname()[1]
            async with open_node(service(), open_engine("memory:")) as node:
                with pytest.raises(Rejected, match=rf"port {port}: it is in use\. Use another port"):
                    await serving_cards(node, Terms(KEY, ASCII), port=port).__aenter__()

    asyncio.run(main())
