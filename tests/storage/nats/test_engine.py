"""Logs on real NATS servers keep what any engine promises, and what several processes need of each other."""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from nats.aio.client import Client

from ropewalk.core.chain import START, Position
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.ports import claim_ports
from ropewalk.storage.nats import engine as engine_module
from ropewalk.storage.nats import local_servers as servers
from ropewalk.storage.nats.connection import ApiError, Connection, Refused, connect
from ropewalk.storage.nats.engine import NatsEngine
from ropewalk.storage.nats.local_servers import LocalServers, Ports
from ropewalk.storage.nats.log import NatsLog, names_of
from ropewalk.storage.nats.streams import TooFewServers
from ropewalk.storage.ports.log import PlacedLog, SharedLog
from ropewalk.storage.transfer import snapshot_transfer
from ropewalk.storage.urls import open_engine
from ropewalk.testing.virtual_time import run_virtual
from tests.storage.conformance.ports import ENGINE_CHECKS, SHARED_CHECKS, EngineCheck
from tests.support.waiting import Wait, until

NUMBERS = count()


class Renamed:
    """An engine whose logs are new for each test, on servers that go on."""

    def __init__(self, engine: NatsEngine, prefix: str) -> None:
        self._engine = engine
        self._prefix = prefix
        self._is_open = True

    async def close(self) -> None:
        """Close it, if it is not closed yet."""
        if self._is_open:
            self._is_open = False
            await self._engine.close()

    async def open(self, service: str, partition: int) -> object:
        return await self._engine.open(f"{self._prefix}-{service}", partition)


def opening(servers: LocalServers, folder: Path) -> Callable[[], Renamed]:
    prefix = f"test{next(NUMBERS)}"
    replicas = min(len(servers.addresses), 3)
    urls = [f"nats://{address}" for address in servers.addresses]
    return lambda: Renamed(NatsEngine(urls, folder, replicas=replicas, streams=1), prefix)


@pytest.mark.parametrize("check", ENGINE_CHECKS, ids=lambda check: check.__name__)
def test_one_server(check: EngineCheck, one_server: LocalServers, tmp_path: Path) -> None:
    asyncio.run(check(opening(one_server, tmp_path)))  # type: ignore[arg-type]


@pytest.mark.parametrize("check", ENGINE_CHECKS, ids=lambda check: check.__name__)
def test_three_servers(check: EngineCheck, three_servers: LocalServers, tmp_path: Path) -> None:
    asyncio.run(check(opening(three_servers, tmp_path)))  # type: ignore[arg-type]


@pytest.mark.parametrize("servers", ["one_server", "three_servers"])
@pytest.mark.parametrize("check", SHARED_CHECKS, ids=lambda check: check.__name__)
def test_two_members(check: EngineCheck, servers: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    started: LocalServers = request.getfixturevalue(servers)
    folders, prefix = count(), f"test{next(NUMBERS)}"
    urls = [f"nats://{address}" for address in started.addresses]

    def open_member() -> Renamed:
        return Renamed(NatsEngine(urls, tmp_path / f"{next(folders)}", replicas=len(urls), streams=1), prefix)

    asyncio.run(check(open_member))  # type: ignore[arg-type]


LOSES: list[tuple[str, object, str]] = [
    ("storage", "memory", 'has storage "memory", but needs "file"'),
    ("retention", "interest", 'has retention "interest", but needs "limits"'),
    ("max_msgs", 5, "has max_msgs 5, but needs -1"),
    ("max_bytes", 10_000, "has max_bytes 10000, but needs -1"),
    ("max_age", 10**12, "has max_age 1000000000000, but needs 0"),
    ("max_msgs_per_subject", 5, "has max_msgs_per_subject 5, but needs -1"),
    ("max_msg_size", 5_000, "has max_msg_size 5000, but needs -1"),
    ("persist_mode", "async", 'has persist_mode "async", but needs "default"'),
    ("no_ack", True, "has no_ack true, but needs false"),
    ("compression", "s2", 'has compression "s2", but needs "none"'),
    ("first_seq", 7, "has first_seq 7, but needs 0"),
    ("deny_purge", True, "has deny_purge true, but needs false"),
]


@pytest.mark.parametrize(("setting", "value", "told"), LOSES, ids=[setting for setting, _, _ in LOSES])
def test_a_stream_that_would_lose_records_is_refused_with_its_setting(
    setting: str, value: object, told: str, one_server: LocalServers, tmp_path: Path
) -> None:
    service = f"careless{next(NUMBERS)}"
    names = names_of(service, 0)

    async def main() -> None:
        connection = await connect([f"nats://{one_server.addresses[0]}"], name="careless", timeout_s=5)
        made = {"name": names.stream, "subjects": [names.subject], "num_replicas": 1, "storage": "file"}
        await connection.api(f"STREAM.CREATE.{names.stream}", made | {setting: value})
        await connection.close()
        engine = NatsEngine([f"nats://{one_server.addresses[0]}"], tmp_path, replicas=1)
        try:
            with pytest.raises(Rejected, match=told):
                await engine.open(service, 0)
        finally:
            await engine.close()

    asyncio.run(main())


@pytest.mark.parametrize(
    ("setting", "value", "told"),
    [
        ("max_msg_size", 5_000, "has max_msg_size 5000. It refuses larger records."),
        ("compression", "s2", 'has compression "s2". Replicas of compressed streams have differed'),
        ("deny_purge", True, "has deny_purge true. It keeps records that nobody needs any more."),
    ],
)
def test_a_log_with_records_goes_on_with_a_setting_that_loses_none(
    setting: str, value: object, told: str, one_server: LocalServers, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    service = f"edited{next(NUMBERS)}"
    stream = names_of(service, 0).stream

    async def append() -> None:
        engine = NatsEngine([f"nats://{one_server.addresses[0]}"], tmp_path, replicas=1)
        try:
            log = (await engine.open(service, 0)).log
            await log.append(b"a record")
        finally:
            await engine.close()

    async def main() -> None:
        await append()
        connection = await connect([f"nats://{one_server.addresses[0]}"], name="editing", timeout_s=5)
        config = (await connection.api(f"STREAM.INFO.{stream}"))["config"]
        await connection.api(f"STREAM.UPDATE.{stream}", config | {setting: value})
        await connection.close()
        await append()

    asyncio.run(main())
    assert told in caplog.text


def test_a_server_that_accepts_only_small_messages_is_warned_of(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(servers, "_SERVER", servers._SERVER.replace("max_payload: 8MB", "max_payload: 64KB"))
    server = LocalServers(tmp_path / "small", [Ports(*claim_ports(3))])
    try:
        asyncio.run(server.start_all())

        async def main() -> None:
            await (await connect([f"nats://{server.addresses[0]}"], name="small", timeout_s=5)).close()

        asyncio.run(main())
        assert "has max_payload 65536, so nodes can't send each other snapshots. Set it to 8MB." in caplog.text
    finally:
        server.stop_all()


def test_two_nodes_with_one_name_are_refused(
    one_server: LocalServers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_transfer, "_NAMESAKE_TRIES", 1)

    async def main() -> None:
        service = f"named{next(NUMBERS)}"
        urls = [f"nats://{address}" for address in one_server.addresses]
        # The folders of two services may have one name.
        one, other = (NatsEngine(urls, tmp_path / each / "node", replicas=1) for each in ("one", "other"))
        try:
            await one.open(service, 0)
            with pytest.raises(Rejected, match="Give each node its own name"):
                await other.open(service, 0)
        finally:
            await other.close()
            await one.close()

    asyncio.run(main())


def test_servers_of_one_machine_share_its_processors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.cpu_count", lambda: 8)
    assert [servers.environment_of(count, {})["GOMAXPROCS"] for count in (1, 3, 9)] == ["8", "2", "1"]
    assert servers.environment_of(3, {"GOMAXPROCS": "5"}) == {"GOMAXPROCS": "5"}


@pytest.mark.parametrize(
    ("url", "told"),
    [
        ("nats://", "it names no server"),
        ("nats://a?replicas=2", "replicas is 2, not 1, 3 or 5"),
        ("nats://a?streams=3", "streams is 3, not 1 or 2"),
        ("nats://a?name=a.b", "name is 'a.b', not letters, digits and hyphens"),
        ("nats://a/b", "/b is a path"),
        ("nats://ada:secret@a:b,c:0,d", "a:b is not HOST or HOST:PORT, c:0 is not"),
        ("nats://a?folder=x&colour=red", "colour is no option"),
    ],
)
def test_a_url_that_says_something_else_is_refused_with_what_is_wrong(url: str, told: str) -> None:
    with pytest.raises(Rejected, match="nats://HOST,HOST,HOST") as refused:
        open_engine(url)
    assert told in str(refused.value)
    assert "secret" not in str(refused.value)


def test_a_server_that_does_not_sync_every_write_is_refused(
    three_servers: LocalServers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"nats://{three_servers.addresses[0]}?folder={tmp_path}&monitor={three_servers.monitors[0]}"

    async def opened() -> list[str]:
        engine = open_engine(url)
        try:
            await engine.open(f"checked{next(NUMBERS)}", 0)
            return [*engine.unverified]  # type: ignore[attr-defined]
        finally:
            await engine.close()

    assert asyncio.run(opened()) == []
    careless = tmp_path / "careless"
    monkeypatch.setattr(servers, "_SERVER", servers._SERVER.replace(", sync_interval: always", ""))
    ports = claim_ports(3)
    server = LocalServers(careless, [Ports(*ports)])
    try:
        asyncio.run(server.start_all())
        url = f"nats://{server.addresses[0]}?replicas=1&folder={tmp_path}&monitor={server.monitors[0]}"
        with pytest.raises(Rejected, match="Set its sync_interval to `always`"):
            asyncio.run(opened())
    finally:
        server.stop_all()


def test_a_server_whose_monitoring_port_is_silent_is_used_and_asked_again(
    one_server: LocalServers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(engine_module, "_CHECK_AGAIN_S", 0)
    [port] = claim_ports(1)
    url = f"nats://{one_server.addresses[0]}?replicas=1&folder={tmp_path}&monitor=127.0.0.1:{port}"

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer as a server that syncs every write."""
        await reader.readuntil(b"\r\n\r\n")
        body = b'{"jetstream": {"config": {"sync_always": true}}}'
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%b" % (len(body), body))
        writer.close()

    async def main() -> None:
        engine = open_engine(url)
        try:
            await engine.open(f"checked{next(NUMBERS)}", 0)
            unverified = engine.unverified  # type: ignore[attr-defined]
            assert unverified == [f"whether sync_interval is `always` at 127.0.0.1:{port}"]
            async with await asyncio.start_server(forward, "127.0.0.1", port), asyncio.timeout(60):
                await until(lambda: not unverified, every_s=0)
        finally:
            await engine.close()

    asyncio.run(main())
    assert "No NATS server answers on its monitoring port" in caplog.text


def test_a_server_that_is_alone_is_not_asked_for_three_copies(one_server: LocalServers, tmp_path: Path) -> None:
    async def main() -> None:
        engine = NatsEngine([f"nats://{one_server.addresses[0]}"], tmp_path)
        try:
            await engine.open(f"copied{next(NUMBERS)}", 0)
        finally:
            await engine.close()

    with pytest.raises(Rejected, match=r"is in no cluster, so it can't keep 3 copies .* put replicas=1 into the URL"):
        asyncio.run(main())


def test_servers_without_a_leader_are_waited_for_and_then_told_of(caplog: pytest.LogCaptureFixture) -> None:
    async def ask() -> None:
        raise Refused("STREAM.INFO.x", ApiError(503, 10008, "JetStream system temporarily unavailable"))

    with pytest.raises(NotAccepted, match="Most servers of the cluster must run, and reach each other"):
        run_virtual(engine_module._patiently(ask))
    assert caplog.text.count("Waiting for the NATS servers") == 1


def test_a_log_is_led_on_another_machine_than_its_partition(three_servers: LocalServers, tmp_path: Path) -> None:
    hosts = ",".join(three_servers.addresses)

    async def placed() -> None:
        engine = open_engine(f"nats://{hosts}?monitor=off&folder={tmp_path}&streams=1")
        try:
            for number in range(3):
                log = (await engine.open(f"placed{next(NUMBERS)}", number)).log
                assert isinstance(log, PlacedLog)
                await log.append(b"before")
                own = log._connection.at  # type: ignore[attr-defined]
                async with asyncio.timeout(60):
                    wait = Wait()
                    while await leader_of(log) in (None, "", own):
                        with suppress(NotAccepted):
                            await log.place_apart()
                        await wait.pause()
                # It goes on where it was.
                assert await log.append(b"after") == 2
        finally:
            await engine.close()

    asyncio.run(placed())


async def leader_of(log: Any) -> str | None:
    """Which server leads the stream of a log now."""
    with suppress(NotAccepted):
        told = await log._connection.api(f"STREAM.INFO.{log._stream}")
        return str(told["cluster"].get("leader", ""))
    return None


def test_a_question_that_is_lost_with_its_connection_is_asked_again(one_server: LocalServers) -> None:
    async def main() -> None:
        connection = await connect([f"nats://{one_server.addresses[0]}"], name="lost", timeout_s=1)
        # The server has closed it while this process was busy, which it has not noticed yet.
        connection.client._transport._io_writer.get_extra_info("socket").shutdown(socket.SHUT_RDWR)
        assert "streams" in await connection.api("INFO")
        await connection.close()

    asyncio.run(main())


def test_a_question_whose_connection_is_lost_each_time_is_given_up() -> None:
    class Losing:
        _server_info: Mapping[str, str] = {"version": "2.15.1"}

        def __init__(self) -> None:
            self.stats = {"reconnects": 0}

        async def request(self, *_: object, **__: object) -> None:
            self.stats["reconnects"] += 1
            raise TimeoutError

    with pytest.raises(NotAccepted, match="No answer"):
        asyncio.run(Connection(cast(Client, Losing()), timeout_s=1).api("INFO"))


def test_records_whose_announcements_are_lost_are_read_at_once(one_server: LocalServers, tmp_path: Path) -> None:
    async def main() -> None:
        urls = [f"nats://{one_server.addresses[0]}"]
        engine, silent = NatsEngine(urls, tmp_path, replicas=1), await connect(urls, name="silent", timeout_s=5)
        log = (await engine.open("silent", 0)).log
        for number in range(1, 4):
            await silent.request(names_of("silent", 0).subject, b"record")
            assert await log.read(after=Position(number - 1), limit=10) == [(number, b"record")]
            assert await log.read(after=Position(number), limit=10) == []
        await silent.close()
        await engine.close()

    asyncio.run(main())


def test_a_follower_is_told_small_records_and_need_not_ask_for_them(one_server: LocalServers, tmp_path: Path) -> None:
    urls = [f"nats://{address}" for address in one_server.addresses]

    async def main() -> None:
        one, other = (NatsEngine(urls, tmp_path / name, replicas=1, name=name) for name in ("one", "other"))
        writing, following = [(await each.open("told", 0)).log for each in (one, other)]
        assert isinstance(following, SharedLog)
        assert await writing.append(b"small") == 1
        await following.wait(after=START, deadline_s=30)
        await other.close()
        assert await following.read(after=START, limit=10) == [(1, b"small")]
        await one.close()

    asyncio.run(main())


FIRST = SimpleNamespace(headers={"Nats-Sequence": "1"}, data=b"first")


class Stopping:
    """A connection to servers of which the first `silent` that are asked for a record are stopped, and the leader.

    Then two answer at once, both with the first record. `waited_s` is the time of requests that got no answer.
    """

    def __init__(self, *, silent: int) -> None:
        self.client = self
        self.timeout_s = 5.0
        self.is_closed = False
        self.waited_s = 0.0
        self._silent = silent
        self.messages = [FIRST, FIRST]

    async def request(self, _: str, __: bytes, *, timeout_s: float) -> SimpleNamespace:
        self._silent -= 1
        if self._silent < 0:
            return FIRST
        self.waited_s += timeout_s
        raise OutcomeUnknown("No answer.")

    async def api(self, _: str, __: object, *, timeout_s: float) -> None:
        self.waited_s += timeout_s
        raise NotAccepted("No answer.")

    def new_inbox(self) -> str:
        return "inbox"

    async def subscribe(self, _: str, *, cb: Callable[[SimpleNamespace], Awaitable[None]]) -> Stopping:
        self._deliver = cb
        return self

    async def unsubscribe(self) -> None:
        del self._deliver

    async def publish(self, _: str, __: bytes, *, reply: str) -> None:
        assert reply == "inbox"
        self._silent -= 1
        if self._silent < 0:
            ends = SimpleNamespace(headers={"Status": "204"}, data=b"")
            for message in (*self.messages, ends, ends):
                await self._deliver(message)


@pytest.mark.parametrize("limit", [1, 2])
def test_a_read_that_stopped_servers_get_is_soon_given_to_another(limit: int) -> None:
    async def main() -> None:
        stopping = Stopping(silent=4)
        log = NatsLog(cast(Connection, stopping), names_of("stopped", 0), replicas=3, release=lambda through: through)
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        log._now_s = lambda: now_s() - began_s + stopping.waited_s
        assert await log._batch("stream", "subject", 1, limit) == [(1, b"first")]
        assert log._now_s() < 0.5

    run_virtual(main())


def test_a_batch_that_has_arrived_is_read_without_waiting_for_other_tasks() -> None:
    async def main() -> None:
        server = Stopping(silent=0)
        server.messages = [SimpleNamespace(headers={"Nats-Sequence": str(each)}, data=b"") for each in range(1, 65)]
        log = NatsLog(cast(Connection, server), names_of("busy", 0), replicas=3, release=lambda through: through)
        has_yielded = asyncio.Event()
        asyncio.get_running_loop().call_soon(has_yielded.set)
        assert len(await log._batch("stream", "subject", 1, 64)) == 64
        assert not has_yielded.is_set()

    run_virtual(main())


def test_namespaces_share_no_log_member_or_name(one_server: LocalServers, tmp_path: Path) -> None:
    async def main() -> None:
        url = f"nats://{one_server.addresses[0]}?monitor=off&replicas=1&folder={tmp_path}/"
        options = ["a&name=same", "b&name=same&namespace=staging", "c&name=other&namespace=eu-test"]
        engines = [open_engine(url + each) for each in options]
        try:
            for engine in engines:
                storage = await engine.open("namespaced", 0)
                assert await storage.log.append(b"record") == 1
                assert not storage.others
        finally:
            for engine in engines:
                await engine.close()

    asyncio.run(main())
    with pytest.raises(Rejected, match="Invalid namespace ''"):
        open_engine("nats://a?monitor=off&namespace=")


def test_a_trimmed_record_is_not_read_from_a_replica_that_still_has_it(
    one_server: LocalServers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    api = Connection.api

    async def without_purges(connection: Connection, verb: str, *body: object, **options: Any) -> Mapping[str, Any]:
        return {} if verb.startswith("STREAM.PURGE") else await api(connection, verb, *body, **options)

    monkeypatch.setattr(Connection, "api", without_purges)
    [check] = [each for each in ENGINE_CHECKS if each.__name__.startswith("reading_what_was_trimmed")]
    asyncio.run(check(opening(one_server, tmp_path)))  # type: ignore[arg-type]


def test_a_new_stream_waits_for_an_election_and_then_for_the_statistics_of_all_servers() -> None:
    async def main(online_s: float) -> float:
        now_s = asyncio.get_running_loop().time
        began_s = now_s()

        async def create() -> float:
            if (waited_s := now_s() - began_s) < online_s:
                raise NotAccepted("No leader.") if waited_s < 9 else TooFewServers("peer offline")
            return waited_s

        return await engine_module._patiently(create)

    assert 19 <= run_virtual(main(19)) < 20
    with pytest.raises(TooFewServers):
        run_virtual(main(60))


def test_a_start_waits_until_the_servers_know_a_new_stream() -> None:
    async def main(refusals: int) -> int:
        attempts = count()

        async def ask() -> int:
            if (attempt := next(attempts)) < refusals:
                raise Refused("STREAM.INFO.rw_needs", ApiError(404, 10059, "stream not found"))
            return attempt

        return await engine_module._patiently(ask)

    assert run_virtual(main(3)) == 3
    with pytest.raises(Refused, match="stream not found"):
        run_virtual(main(1_000_000))


def test_neither_a_start_nor_a_trim_trusts_a_list_of_members_from_a_replica_that_is_behind(
    one_server: LocalServers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    api, answers, stale = Connection.api, [], []

    async def api_behind(self: Connection, verb: str, body: Any = None, **options: Any) -> Mapping[str, Any]:
        answer = await api(self, verb, body, **options)
        if body and "subjects_filter" in body:
            answers.append(answer)
            return stale.pop() if stale else answer
        return answer

    async def main() -> None:
        urls, service = [f"nats://{one_server.addresses[0]}"], f"behind{next(NUMBERS)}"
        engines = [NatsEngine(urls, tmp_path / name, replicas=1, streams=1) for name in ("one", "other")]
        monkeypatch.setattr(Connection, "api", api_behind)
        try:
            one = (await engines[0].open(service, 0)).log
            stale.append({"state": {"last_seq": 0}})
            opened = await engines[1].open(service, 0)
            other = opened.log
            assert (len(opened.others), stale) == (1, [])
            stale.append(answers[0])
            for _ in range(4):
                await one.append(b"record")
            with pytest.raises(NotAccepted, match="replica that is behind"):
                await one.trim(through=Position(3))
            assert len(await other.read(after=START, limit=9)) == 4
        finally:
            for each in engines:
                await each.close()

    asyncio.run(main())


def test_a_url_needs_a_monitor_or_says_that_it_has_none(tmp_path: Path) -> None:
    with pytest.raises(Rejected, match=r"sync_interval: always.*monitor=off"):
        open_engine(f"nats://127.0.0.1?folder={tmp_path}/node")
    assert not (tmp_path / "node").exists()
    engine = open_engine(f"nats://127.0.0.1?folder={tmp_path}/node&monitor=off")
    assert engine.unverified
    asyncio.run(engine.close())
