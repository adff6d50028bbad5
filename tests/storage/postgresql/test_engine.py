"""Logs on a real PostgreSQL server keep what any engine promises, and what several nodes need of each other."""

import asyncio
import os
import shutil
import signal
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, AsyncExitStack, asynccontextmanager, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any, cast

import msgspec
import psycopg
import pytest

from ropewalk import open_node
from ropewalk.access import AccessFolder, open_guarded_nodes
from ropewalk.advice.measurement.postgresql import USER, address
from ropewalk.core.chain import START, Position
from ropewalk.core.consistent_cut import Reached
from ropewalk.core.mailbox import MailCounts
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.ports import claim_ports
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.rpc import Blocked
from ropewalk.net.security.certificates import AUTHORITY_FILE, KEY_FILE, create_certificates
from ropewalk.net.tcp_rpc import Address
from ropewalk.net.urls import without_password
from ropewalk.runtime.backups.restore import restore
from ropewalk.runtime.node.node import Node
from ropewalk.storage.ports.engine import Engine, Storage
from ropewalk.storage.ports.log import SharedLog
from ropewalk.storage.postgresql import connections, log, rpc
from ropewalk.storage.postgresql.rpc import Reachability
from ropewalk.storage.transfer.backup_format import End, Head, Part, PartitionAt, Records
from ropewalk.storage.urls import folder_of, open_engine
from tests.access.secured import access_folder
from tests.cli.running import Running, running
from tests.runtime.backups.test_backup import check_a_refused_restore_joins_nobody
from tests.runtime.service.test_handles import COUNTERS, Add
from tests.storage.conformance.ports import ENGINE_CHECKS, SHARED_CHECKS, EngineCheck, payloads
from tests.storage.postgresql.conftest import Server
from tests.support import patient_httpx as httpx
from tests.support.relay import relaying
from tests.support.waiting import Wait, until_sync

NUMBERS = count()


class Renamed:
    """An engine whose logs are new for each test, on a server that goes on."""

    def __init__(self, engine: Engine, prefix: str) -> None:
        self._engine = engine
        self._prefix = prefix

    async def open(self, service: str, partition: int) -> Storage:
        return await self._engine.open(f"{self._prefix}-{service}", partition)

    async def close(self) -> None:
        await self._engine.close()


def new_name() -> str:
    return f"test{next(NUMBERS)}"


def opening(url: Callable[[], str]) -> Callable[[], Engine]:
    prefix = new_name()
    return lambda: Renamed(open_engine(url()), prefix)


@asynccontextmanager
async def opened(url: str) -> AsyncIterator[Storage]:
    engine = open_engine(url)
    try:
        yield await engine.open(new_name(), 0)
    finally:
        await engine.close()


@pytest.mark.parametrize("check", ENGINE_CHECKS, ids=lambda check: check.__name__)
def test_one_node(check: EngineCheck, database: Server, tmp_path: Path) -> None:
    asyncio.run(check(opening(lambda: database.url(tmp_path))))


@pytest.mark.parametrize("check", SHARED_CHECKS, ids=lambda check: check.__name__)
def test_two_nodes(check: EngineCheck, database: Server, tmp_path: Path) -> None:
    folders = count()
    asyncio.run(check(opening(lambda: database.url(tmp_path / f"{next(folders)}"))))


@pytest.mark.parametrize(
    ("url", "told"),
    [
        ("postgresql://u:secret@h/d?colour=red", "colour"),
        ("postgresql://u:secret@h/d?name=a_b", "letters, digits and hyphens"),
        ("postgresql://u:secret@h/d?listen=h:70000", "listen=HOST:PORT"),
        ("postgresql://u:secret@h/d?namespace=a;b", "Invalid namespace"),
        ("postgresql://u:%secret@h/d", "%25 for %"),
        ("postgresql://u:a/secret@h/d", "%2F for /"),
        ("postgresql://u:a@secret@h/d", "%40 for @"),
        ("postgresql://u:a?secret@h/d", "%3F for"),
        ("postgresql://u:secret@[h/d", "can't be read"),
        ("postgres-ql://u:secret@h/d", "Unknown engine"),
    ],
)
def test_a_url_that_says_something_else_is_refused_without_its_password(url: str, told: str) -> None:
    with pytest.raises(Rejected, match=told) as refused:
        open_engine(url)
    assert "secret" not in str(refused.value)


def test_a_url_names_the_folder_of_this_machine() -> None:
    assert folder_of("postgresql://h/d?folder=here") == Path("here")
    assert folder_of("postgresql://h/d") == folder_of("postgres://h/d") == Path("ropewalk-postgresql")


def test_a_url_is_shown_without_its_password() -> None:
    assert without_password("postgresql://u:secret@h,i:5/d?folder=a@b") == "postgresql://u:***@h,i:5/d?folder=a@b"
    assert without_password("postgresql://h:5/d?password=secret&name=a") == "postgresql://h:5/d?password=***&name=a"
    assert without_password("nats://h:4222,i:4222") == "nats://h:4222,i:4222"
    assert without_password("nats://token@h:4222,i?name=a") == "nats://***@h:4222,i?name=a"


async def fails(url: str) -> None:
    async with opened(url):
        pass


def test_who_can_not_use_the_server_is_told_why(database: Server, tmp_path: Path) -> None:
    hba = database.folder / "data" / "pg_hba.conf"
    usual = hba.read_text()
    database.run("CREATE USER guest PASSWORD 'right'")
    hba.write_text(f"host all guest 127.0.0.1/32 scram-sha-256\n{usual}")
    at = f"127.0.0.1:{database.port}/postgres?folder={tmp_path}"
    try:
        database.run("SELECT pg_reload_conf()")
        with pytest.raises(NotAccepted, match='password authentication failed for user "guest"') as refused:
            asyncio.run(fails(f"postgresql://guest:wrong@{at}"))
        assert "wrong" not in str(refused.value)
        # The schema of the tests before this one belongs to another user.
        with pytest.raises(Rejected, match=r"permission denied .* Grant it to this user"):
            asyncio.run(fails(f"postgresql://guest:right@{at}"))
    finally:
        hba.write_text(usual)
        database.run("SELECT pg_reload_conf()", "DROP USER guest")
    with pytest.raises(NotAccepted, match='database "none" does not exist'):
        asyncio.run(fails(f"postgresql://postgres@{at.replace('/postgres', '/none')}"))
    with socket.socket() as taken:
        # A port at which nobody listens, and nobody else can.
        taken.bind(("127.0.0.1", 0))
        url = f"postgresql://postgres@127.0.0.1:{taken.getsockname()[1]}/postgres?folder={tmp_path}"
        with pytest.raises(NotAccepted, match=r"can't be used: .*Connection refused"):
            asyncio.run(fails(url))


def test_a_user_that_may_not_write_to_the_tables_is_told(database: Server, tmp_path: Path) -> None:
    asyncio.run(fails(database.url(tmp_path)))
    database.run("CREATE USER reader", "GRANT USAGE ON SCHEMA ropewalk TO reader")
    try:
        with pytest.raises(Rejected, match=r"permission denied for table .* Grant it to this user"):
            asyncio.run(fails(database.url(tmp_path).replace(f"{USER}@", "reader@")))
    finally:
        database.run("DROP OWNED BY reader", "DROP USER reader")


def test_a_node_that_can_not_listen_for_others_says_where(database: Server, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(Rejected, match=f"Can't listen for other nodes on 127.0.0.1, port {port}"):
            asyncio.run(fails(database.url(tmp_path, more=f"&listen=127.0.0.1:{port}")))


def test_a_server_is_refused_that_is_too_old_for_its_settings(
    database: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections, "_OLDEST_SERVER", 99)
    monkeypatch.setattr(connections, "_SESSION", "SELECT set_config('setting_of_version_99', '0', false)")
    with pytest.raises(Rejected, match="Use 99 or newer"):
        asyncio.run(fails(database.url(tmp_path)))


def test_nodes_that_make_the_tables_at_the_same_time_all_start(database: Server, tmp_path: Path) -> None:
    asyncio.run(fails(database.url(tmp_path)))
    # What the second one sees: the last table was not there, and then the others are.
    database.run("DROP TABLE ropewalk.needs")
    asyncio.run(fails(database.url(tmp_path)))


@contextmanager
def configured(database: Server, setting: str, value: str) -> Iterator[None]:
    """Have the server run with another setting until the block ends."""

    def change(statement: str, expected: object) -> None:
        database.run(statement, "SELECT pg_reload_conf()")
        until_sync(lambda: database.run(f"SHOW {setting}") == [(expected,)])

    [(usual,)] = database.run(f"SHOW {setting}")
    change(f"ALTER SYSTEM SET {setting} = '{value}'", value)
    try:
        yield
    finally:
        change(f"ALTER SYSTEM RESET {setting}", usual)


def test_a_server_that_syncs_nothing_is_refused(database: Server, tmp_path: Path) -> None:
    with configured(database, "fsync", "off"), pytest.raises(Rejected, match="Set its fsync to on"):
        asyncio.run(fails(database.url(tmp_path)))


def test_a_server_that_leaves_syncing_to_the_storage_of_neon_is_used(database: Server) -> None:
    async def scenario() -> None:
        pool = connections.Connections({"host": "127.0.0.1", "port": str(database.port), "user": USER})
        try:
            assert await pool.run("SHOW fsync") == [("off",)]
        finally:
            await pool.close()

    with configured(database, "fsync", "off"), configured(database, "synchronous_standby_names", "walproposer"):
        asyncio.run(scenario())


def test_an_append_is_synced_whatever_the_database_is_set_to(database: Server, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with opened(database.url(tmp_path)) as storage:
            log: Any = storage.log
            assert await log._connections.run("SHOW synchronous_commit") == [("on",)]

    with configured(database, "synchronous_commit", "off"):
        asyncio.run(scenario())


def test_a_record_that_may_be_on_one_server_alone_is_not_acknowledged(database: Server, tmp_path: Path) -> None:
    """PostgreSQL says that it has committed when somebody cancels the wait for a standby. It warns only."""

    async def scenario() -> None:
        hiding_warnings = "&options=-c%20client_min_messages%3Derror"
        async with opened(database.url(tmp_path, more=hiding_warnings)) as storage:
            with configured(database, "synchronous_standby_names", "absent"):
                async with asyncio.TaskGroup() as tasks:
                    appending = tasks.create_task(append_until_unknown(storage))
                    wait = Wait()
                    while not appending.done():
                        database.run(
                            "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
                        )
                        await wait.pause(0)
            assert len(await payloads(storage.log)) == appending.result()

    async def append_until_unknown(storage: Storage) -> int:
        # The server may still take a few records before it looks for its standby.
        for number in count(1):
            try:
                await storage.log.append(b"record")
            except OutcomeUnknown as error:
                return number if "might not have been replicated to the standby" in str(error) else 0
        raise AssertionError

    asyncio.run(scenario())


def test_other_warnings_do_not_make_the_outcome_unknown(database: Server, tmp_path: Path) -> None:
    """When transaction numbers run out, PostgreSQL warns with each statement, long before it refuses any."""

    async def scenario() -> None:
        async with opened(database.url(tmp_path)) as storage:
            database.run(
                """CREATE FUNCTION warn() RETURNS trigger LANGUAGE plpgsql AS
                $$ BEGIN RAISE WARNING 'must be vacuumed'; RETURN NEW; END $$""",
                "CREATE TRIGGER warn BEFORE INSERT ON ropewalk.records FOR EACH ROW EXECUTE FUNCTION warn()",
            )
            try:
                assert await storage.log.append(b"record") == 1
            finally:
                database.run("DROP FUNCTION warn CASCADE")

    asyncio.run(scenario())


def test_a_node_goes_on_when_somebody_else_writes_to_its_channel(database: Server, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with opened(database.url(tmp_path)) as storage:
            log: Any = storage.log
            database.run("NOTIFY ropewalk, 'hello'", f"NOTIFY ropewalk, '-1:1 {log._number}:99'")
            await log.wait(after=START, deadline_s=60)
            assert log._session.expected(-1) == START
            assert await log.append(b"record") == 1
            assert len(await log.read(after=START, limit=9)) == 1
            assert not await log._session.wait(log._number, 1, within_s=0)
            database.run(f"NOTIFY ropewalk, '{log._number}:99'")
            await log.wait(after=Position(1), deadline_s=60)
            assert await log.last() == 1
            assert not await log._session.wait(log._number, 1, within_s=0)

    asyncio.run(scenario())


def test_a_follower_appends_nothing_in_place_of_a_lost_record_that_it_has_read(
    database: Server, tmp_path: Path
) -> None:
    async def scenario() -> None:
        async with opened(database.url(tmp_path)) as storage:
            log: Any = storage.log
            database.run(f"INSERT INTO ropewalk.records VALUES ({log._number}, 1, 'unannounced')")
            assert await log.read(after=START, limit=1)
            database.run(f"DELETE FROM ropewalk.records WHERE log = {log._number}")
            with pytest.raises(Damaged, match="PostgreSQL has lost records"):
                await log.append(b"another")

    asyncio.run(scenario())


@pytest.mark.anyio
@pytest.mark.parametrize("is_ahead", [False, True])
async def test_nothing_is_appended_after_a_record_that_has_replaced_a_known_one(
    database: Server, tmp_path: Path, *, is_ahead: bool
) -> None:
    async with opened(database.url(tmp_path)) as storage:
        log: Any = storage.log
        await log.append(b"lost in a failover")
        database.run(f"UPDATE ropewalk.records SET payload = 'of another instance' WHERE log = {log._number}")
        (turn := asyncio.Event()).set()
        with pytest.raises(Damaged, match="another record at position 1"):
            await (log.append_ahead(b"next", after=1, turn=turn) if is_ahead else log.append(b"next"))
        assert await log.last() == 1


def test_a_follower_that_looks_often_does_not_ask_the_server_each_time(
    database: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with opened(database.url(tmp_path)) as storage:
            asked: list[Position] = []

            async def last() -> Position:
                asked.append(START)
                return START

            monkeypatch.setattr(storage.log, "last", last)
            for _ in range(3):
                await cast(SharedLog, storage.log).wait(after=START, deadline_s=0.01)
            assert not asked

    asyncio.run(scenario())


def test_a_node_that_can_not_tell_that_it_answers_to_a_name_does_not(database: Server, tmp_path: Path) -> None:
    async def answer(question: bytes) -> bytes:
        return question

    async def scenario() -> None:
        engine = open_engine(database.url(tmp_path))
        try:
            await engine.open(new_name(), 0)
            nodes: Any = engine.switchboard  # type: ignore[attr-defined]
            database.run("ALTER TABLE ropewalk.answering RENAME TO elsewhere")
            try:
                with pytest.raises(NotAccepted):
                    await nodes.answering("greeting", answer).__aenter__()
            finally:
                database.run("ALTER TABLE ropewalk.elsewhere RENAME TO answering")
            # With its next session it would tell of all these.
            assert "greeting" not in nodes._begins
        finally:
            await engine.close()

    asyncio.run(scenario())


def test_a_node_that_answers_no_longer_does_not_hide_one_that_does(database: Server, tmp_path: Path) -> None:
    async def answer(question: bytes) -> bytes:
        return question + b"!"

    async def scenario() -> None:
        one, other = (open_engine(database.url(tmp_path / name)) for name in "ab")
        try:
            for engine in (one, other):
                await engine.open(new_name(), 0)
            nodes: Any = (one.switchboard, other.switchboard)  # type: ignore[attr-defined]
            async with nodes[0].answering("greeting", answer), nodes[1].answering("another", answer):
                # As if it had answered to this name too, and could not remove its row.
                database.run(
                    "INSERT INTO ropewalk.answering (name, session, address) "
                    "SELECT 'greeting', session, address FROM ropewalk.answering WHERE name = 'another'"
                )
                assert await nodes[1].ask("greeting", b"hello", deadline_s=60) == b"hello!"
        finally:
            await one.close()
            await other.close()

    asyncio.run(scenario())


def test_a_node_without_a_session_does_not_wait_for_the_server_to_forget_its_names(
    database: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def answer(question: bytes) -> bytes:
        return question

    async def scenario() -> None:
        engine = open_engine(database.url(tmp_path))
        try:
            await engine.open(new_name(), 0)
            nodes: Any = engine.switchboard  # type: ignore[attr-defined]
            asked: list[object] = []

            async def run(*given: object) -> None:
                asked.append(given)

            with monkeypatch.context() as patch:
                async with nodes.answering("greeting", answer):
                    nodes.left()
                    patch.setattr(nodes._connections, "run", run)
            assert not asked
        finally:
            await engine.close()

    asyncio.run(scenario())


def test_records_that_a_failover_has_lost_are_noticed(database: Server, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with opened(database.url(tmp_path)) as storage:
            for _ in range(3):
                await storage.log.append(b"record")
            # As on a standby that had not got the last two.
            [(log,)] = database.run("SELECT max(id) FROM ropewalk.logs")
            database.run(
                f"DELETE FROM ropewalk.records WHERE log = {log} AND position > 1",
                f"UPDATE ropewalk.logs SET last = 1 WHERE id = {log}",
            )
            for after in (1, 3):
                with pytest.raises(Damaged, match="ended at position 1, but this node knows of position 3"):
                    await storage.log.read(after=Position(after), limit=1)
            with pytest.raises(Damaged, match=r"PostgreSQL has lost records.*highest pg_last_wal_receive_lsn"):
                await storage.log.append(b"another")
            # In their place, others would take it for what they have applied.
            assert database.run(f"SELECT last FROM ropewalk.logs WHERE id = {log}") == [(1,)]

    asyncio.run(scenario())


def test_a_full_disk_is_told_and_nothing_is_written(database: Server, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with opened(database.url(tmp_path)) as storage:
            await storage.log.append(b"before")
            # What the server answers when it can't extend a file.
            database.run(
                """CREATE FUNCTION full_disk() RETURNS trigger LANGUAGE plpgsql AS
                $$ BEGIN RAISE EXCEPTION 'could not extend file' USING ERRCODE = 'disk_full'; END $$""",
                "CREATE TRIGGER full_disk BEFORE INSERT ON ropewalk.records EXECUTE FUNCTION full_disk()",
            )
            try:
                with pytest.raises(NotAccepted, match="Free some space on the server's disk"):
                    await storage.log.append(b"refused")
            finally:
                database.run("DROP FUNCTION full_disk CASCADE")
            assert await storage.log.append(b"after") == 2
            assert await payloads(storage.log) == [b"before", b"after"]

    asyncio.run(scenario())


def test_a_server_that_falls_silent_is_given_up_and_asked_again(
    database: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with relaying(f"http://127.0.0.1:{database.port}") as relay:
            port = int(relay.url.rpartition(":")[2])
            async with opened(database.url(tmp_path, port=port)) as storage:
                assert await storage.log.append(b"before") == 1
                with monkeypatch.context() as patch:
                    patch.setattr(connections, "_ANSWER_S", 0.5)
                    relay.fall_silent()
                    with pytest.raises(OutcomeUnknown):
                        await storage.log.append(b"on its way")
                assert await storage.log.append(b"after") == 2
                assert await payloads(storage.log) == [b"before", b"after"]
                await relay.be_away()
                with pytest.raises(NotAccepted):
                    await storage.log.append(b"refused")
                await relay.come_back()
                assert await storage.log.read(after=Position(2), limit=1) == []

    asyncio.run(scenario())


@pytest.mark.first_tier
def test_nodes_share_a_service_and_go_on_when_the_server_has_crashed(database: Server, tmp_path: Path) -> None:
    service = msgspec.structs.replace(COUNTERS, name=new_name())

    async def scenario() -> None:
        one, other = (open_engine(database.url(tmp_path / name)) for name in "ab")
        async with asyncio.timeout(300), open_node(service, one) as first, open_node(service, other) as second:
            await first.cluster.move(first.at("visits").log_name, second.cluster.name)
            assert [await called(node) for node in (first, second)] == [1, 2]
            # The server ends all connections when one of its processes is killed, and recovers.
            [(process,)] = database.run(
                "SELECT pid FROM pg_stat_activity WHERE application_name = 'ropewalk' LIMIT 1"
            )
            os.kill(int(str(process)), signal.SIGKILL)
            for expected, node in enumerate((first, second, first), start=3):
                assert await called(node) == expected

    async def called(node: Node) -> int:
        """Add one, with the same id until it is acknowledged."""
        request_id = os.urandom(16)
        while True:
            try:
                return int((await node.call(Add("visits", 1), request_id=request_id)).value)
            except NotAccepted, OutcomeUnknown:
                await asyncio.sleep(0)

    asyncio.run(scenario())


def test_a_node_takes_over_from_one_that_was_killed(database: Server, tmp_path: Path) -> None:
    def serving(name: str) -> AbstractContextManager[Running]:
        url = database.url(tmp_path / name).replace("@", ":secret@")
        return running("serve", "tests.runtime.service.test_handles:COUNTERS", "--engine", url)

    def add(url: str, key: str) -> int:
        """Add one, with the same key until it is acknowledged."""
        while True:
            answer = httpx.post(
                f"{url}/commands/Add",
                json={"counter": "visits", "amount": 1},
                headers={"Idempotency-Key": f'"{key}"'},
                timeout=60,
            )
            if answer.status_code == 200:
                return int(answer.json()["reply"])

    with serving("a") as one, serving("b") as other:
        assert "secret" not in str(one.started)
        assert [add(each.url, f"{number}") for number, each in enumerate((one, other))] == [1, 2]
        one.process.kill()
        assert add(other.url, "1") == 2
        assert add(other.url, "2") == 3


def test_nodes_reach_each_other_as_they_reach_the_server(
    database: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a failover they may have another address on the way to it, or encryption."""
    keys = database.folder / "keys"
    create_certificates(keys, [])
    for file in keys.iterdir():
        shutil.copy(file, database.folder / "data")
        shutil.chown(database.folder / "data" / file.name, USER if os.geteuid() == 0 else os.geteuid())

    async def answer(question: bytes) -> bytes:
        return question + b"!"

    async def ask(nodes: Any, over: Callable[[asyncio.Transport], bool]) -> None:
        """Ask until there is an answer over such a connection."""
        answered = b""
        wait = Wait()
        while not (answered and any(over(line._transport) for line in nodes[1]._lines.values() if line.is_open)):
            with suppress(NotAccepted, OutcomeUnknown):
                answered = await nodes[1].ask("greeting", b"hello", deadline_s=60)
            await wait.pause(0)
        assert answered == b"hello!"

    def end_sessions() -> None:
        database.run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'ropewalk'")

    async def scenario() -> None:
        one, other = (open_engine(database.url(tmp_path / name)) for name in "ab")
        try:
            for engine in (one, other):
                await engine.open(new_name(), 0)
            nodes: Any = (one.switchboard, other.switchboard)  # type: ignore[attr-defined]
            async with asyncio.timeout(300), nodes[0].answering("greeting", answer):
                await ask(nodes, lambda line: line.get_extra_info("peername")[0] == "127.0.0.1")
                monkeypatch.setattr(rpc, "own_host", lambda _: "127.0.0.2")
                end_sessions()
                await ask(nodes, lambda line: line.get_extra_info("peername")[0] == "127.0.0.2")
                with (
                    configured(database, "ssl_cert_file", AUTHORITY_FILE),
                    configured(database, "ssl_key_file", KEY_FILE),
                    configured(database, "ssl", "on"),
                ):
                    end_sessions()
                    await ask(nodes, lambda line: line.get_extra_info("cipher") is not None)
        finally:
            await one.close()
            await other.close()

    asyncio.run(scenario())


def test_followers_hear_of_more_logs_than_fit_one_notification(database: Server, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with opened(database.url(tmp_path / "a")) as one, opened(database.url(tmp_path / "b")) as other:
            teller, hearer = (cast(Any, each.log)._session for each in (one, other))
            logs = range(2**31 - 600, 2**31)
            for number in logs:
                teller.watch(number)
                hearer.watch(number)
                teller.tell(number, 2**63 - 1)
            for number in logs:
                assert await hearer.wait(number, START, within_s=60)

    asyncio.run(scenario())


def test_namespaces_share_no_log_member_or_name(
    database: Server, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        service, options = new_name(), ["&name=same", "&name=same&namespace=eu-test"]
        engines = [open_engine(database.url(tmp_path / f"{n}", more=each)) for n, each in enumerate(options)]
        try:
            logs: Any = [(await engine.open(service, 0)).log for engine in engines]
            assert [await log.append(b"record") for log in logs] == [1, 1]
            assert "joins" not in caplog.text
            engines.append(open_engine(database.url(tmp_path / "new", more="&name=new&namespace=eu-test")))
            joined: Any = (await engines[-1].open(service, 0)).log
            await logs[1].append(b"another")
            assert await joined._session.wait(joined._number, 1, within_s=60)
        finally:
            for engine in engines:
                await engine.close()

    asyncio.run(scenario())
    assert database.run("SELECT last FROM ropewalk_eu_test.logs") == [(2,)]


def test_only_the_first_start_of_a_node_says_whom_it_joins(
    database: Server, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        for name in "abab":
            engine = open_engine(database.url(tmp_path / name, more=f"&name={name}"))
            for partition in range(2):
                await engine.open("joined", partition)
            await engine.close()

    caplog.set_level("INFO", "ropewalk.cluster")
    asyncio.run(scenario())
    [message] = caplog.messages
    assert message.startswith("The new node b joins a, and shares the data of joined")


def test_batches_keep_their_order_between_single_records(database, tmp_path):
    batch = [b"", b"\0", *(b"%d" % each for each in range(3_000))]

    async def scenario():
        async with opened(database.url(tmp_path)) as storage:
            await storage.log.append(b"first")
            assert await storage.log.extend(batch) == 1 + len(batch)
            await storage.log.append(b"last")
            return await storage.log.read(after=START, limit=5_000)

    assert asyncio.run(scenario()) == list(enumerate([b"first", *batch, b"last"], start=1))


def test_a_restore_does_not_commit_each_record(database, tmp_path):
    async def frames():
        at = PartitionAt("shop", 0, 1, START, Reached(30, MailCounts({}, {}, {})))
        head = Head(1, "", 0, "shop", {"shop/0": at})
        for frame in head, Part("shop/0"), *[Records([b"record"])] * 30, End():
            yield frame

    async def scenario():
        engine = open_engine(database.url(tmp_path, more="&namespace=bulk"))
        try:
            await restore(frames(), engine, on_part=lambda _: None)
            return await engine._connections.run(
                "SELECT count(*), count(DISTINCT xmin::text) FROM ropewalk.records WHERE log > 0"
            )
        finally:
            await engine.close()

    assert asyncio.run(scenario()) == [(30, 1)]


def test_a_refused_restore_does_not_join_the_cluster(
    database: Server, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def open_member(name: str) -> Engine:
        return open_engine(database.url(tmp_path / name, more="&namespace=refused"))

    asyncio.run(check_a_refused_restore_joins_nobody(open_member, caplog))


def test_a_node_leaves_the_lead_to_a_running_one_that_it_can_not_connect_to(
    database: Server, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    service = msgspec.structs.replace(COUNTERS, name=new_name())

    async def scenario(wrong: bytes) -> None:
        one, other = (open_engine(database.url(tmp_path / name)) for name in "ab")
        async with asyncio.timeout(300), AsyncExitStack() as later:
            async with open_node(service, one) as first:
                database.run(f"UPDATE ropewalk.answering SET address = decode('{wrong.hex()}', 'hex')")
                second = await later.enter_async_context(open_node(service, other))
                with pytest.raises(NotAccepted, match="listen=HOST:PORT"):
                    await second.call(Add("visits", 1), deadline_s=0.3)
                assert all(each.leads for each in first.replicas)
                assert not any(each.leads or each.serves for each in second.replicas)
            assert (await second.call(Add("visits", 1), deadline_s=60)).value == 1

    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        asyncio.run(scenario(msgspec.msgpack.encode(Address(*refusing.getsockname(), b"key"))))
    assert "listen=HOST:PORT" in caplog.text


def test_a_session_that_outlives_its_node_does_not_block_a_takeover(database: Server, tmp_path: Path) -> None:
    """A pooler may keep the session of a crashed machine open."""
    address, refused = Address("127.0.0.1", 1, b"key"), ConnectionRefusedError()

    async def scenario() -> None:
        async with opened(database.url(tmp_path)) as storage:
            pool = cast(Any, storage.log)._connections
            reachability = Reachability(pool)
            async with pool.connected() as session:
                await session.execute(
                    "INSERT INTO ropewalk.answering (name, session, address) VALUES ('left', pg_backend_pid(), %b)",
                    (msgspec.msgpack.encode(address),),
                )
                reachability.connected(address)
                for _ in range(3):
                    await reachability.failed(address, refused)
                with pytest.raises(Blocked):  # noqa: PT012
                    for _ in range(100):
                        await session.execute("SELECT 1")
                        await reachability.failed(address, refused)

    asyncio.run(scenario())


def test_under_access_control_only_nodes_with_the_group_key_are_answered(database: Server, tmp_path: Path) -> None:
    access = AccessFolder(access_folder(tmp_path / "acc") / "node")

    def engine(name: str):
        return open_engine(database.url(tmp_path / name, more=f"&namespace=guarded&name={name}"))

    async def main() -> None:
        async with (
            open_node(COUNTERS, engine("a"), access=access) as first,
            open_node(COUNTERS, engine("b"), access=access) as second,
        ):
            assert [(await node.call(Add("a", 1), deadline_s=60)).value for node in (first, second)] == [1, 2]
            stranger = engine("c")
            try:
                await stranger.open("other", 0)
                with pytest.raises(Unreachable):
                    await stranger.switchboard.ask("snapshots/counters/0/a", b"", deadline_s=60)
            finally:
                await stranger.close()

    asyncio.run(main())


def test_a_node_without_access_control_does_not_join_nodes_with_it(database: Server, tmp_path: Path) -> None:
    def node(name: str, access: Path | None):
        engine = open_engine(database.url(tmp_path / name, more=f"&namespace=secured&name={name}"))
        return open_guarded_nodes([COUNTERS], engine, access=access, check=False)

    async def main() -> None:
        async with node("a", access_folder(tmp_path / "acc") / "node"):
            with pytest.raises(Rejected, match="Add --access FOLDER"):
                await node("b", None).__aenter__()
        with pytest.raises(Rejected, match="This data is secured"):
            await node("c", None).__aenter__()

    asyncio.run(main())


@pytest.mark.anyio
async def test_an_engine_that_closes_while_its_session_reconnects_frees_its_port(database, tmp_path, monkeypatch):
    [port] = claim_ports(1)
    engine = open_engine(database.url(tmp_path, more=f"&listen=127.0.0.1:{port}"))
    await engine.open(new_name(), 0)
    connected, is_reconnecting = engine._connections.connected, asyncio.Event()

    @asynccontextmanager
    async def connected_late():
        is_reconnecting.set()
        await engine._session._is_closed.wait()
        async with connected() as connection:
            yield connection

    monkeypatch.setattr(engine._connections, "connected", connected_late)
    database.run(f"SELECT pg_terminate_backend({engine.switchboard._session})")
    await is_reconnecting.wait()
    await engine.close()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port)).close()


def test_two_trims_with_different_plans_do_not_deadlock(database, tmp_path):
    def connect(**options):
        return psycopg.connect(address(database.sockets), port=database.port, **options)

    def trim(disabled):
        with connect(autocommit=True, options=" ".join(f"-c enable_{each}=off" for each in disabled)) as session:
            return len(session.execute(log._DELETE, (number, number, 3, 3, number)).fetchall())

    asyncio.run(fails(database.url(tmp_path)))
    [(number,)] = database.run("SELECT max(id) FROM ropewalk.logs")
    database.run(f"INSERT INTO ropewalk.records SELECT {number}, generate_series(3, 1, -1), 'record'")
    with ThreadPoolExecutor() as pool, connect() as blocker:
        # Each trim reaches the middle row from its own end.
        blocker.execute("SELECT FROM ropewalk.records WHERE log = %s AND position = 2 FOR UPDATE", [number])
        deleted = pool.map(trim, [("nestloop", "mergejoin", "indexscan"), ("nestloop", "hashjoin")])
        until_sync(lambda: database.run("SELECT count(*) FROM pg_locks WHERE NOT granted") == [(2,)])
    assert sum(deleted) == 3
