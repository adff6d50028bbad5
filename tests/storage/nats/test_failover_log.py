"""A log on two streams of real NATS servers keeps every promise, and goes on while one stream has no leader."""

import asyncio
import gc
import signal
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import cast

import pytest

from ropewalk import open_engine
from ropewalk.core.chain import Position
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.storage.failover import failover_log
from ropewalk.storage.nats import engine as engine_module
from ropewalk.storage.nats.engine import NatsEngine
from ropewalk.storage.nats.failover_log import NatsFailoverLog, NatsSingleLog
from ropewalk.storage.nats.local_servers import LocalServers
from ropewalk.storage.nats.log import NatsLog
from ropewalk.storage.nats.streams import TooFewServers
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.log import Log
from tests.storage.conformance.ports import ENGINE_CHECKS, SHARED_CHECKS, EngineCheck, payloads
from tests.storage.nats.conftest import running
from tests.storage.nats.test_engine import NUMBERS, Renamed, leader_of
from tests.storage.relayed import insisting
from tests.support.waiting import Wait, until

TRIES = 10
"""How often a server may be lost too slowly: NATS then has another leader before the log needs its other stream."""


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let an append take as long as a busy machine needs: the checks repeat none whose outcome is unknown."""
    monkeypatch.setattr(failover_log, "_PATIENCE_S", 60.0)


class Insisting(Renamed):
    """An engine whose logs append again if nothing was appended."""

    async def open(self, service: str, partition: int) -> object:
        return insisting(cast(Storage, await super().open(service, partition)))


def opening(servers: LocalServers, folder: Path, *, shared: bool) -> Callable[[], Renamed]:
    """Open an engine with two streams a log; with `shared`, each time that of another process."""
    prefix, folders = f"relayed{next(NUMBERS)}", count()
    urls = [f"nats://{address}" for address in servers.addresses]
    return lambda: Insisting(
        NatsEngine(urls, folder / prefix / str(next(folders) if shared else 0), replicas=len(urls), streams=2), prefix
    )


def test_the_whole_suite_holds(three_servers: LocalServers, tmp_path: Path) -> None:
    async def main() -> None:
        checks: list[tuple[EngineCheck, bool]] = [(check, False) for check in ENGINE_CHECKS]
        checks += [(check, True) for check in SHARED_CHECKS]
        async with asyncio.TaskGroup() as tasks:
            for check, shared in checks:
                opened = opening(three_servers, tmp_path, shared=shared)
                tasks.create_task(check(opened), name=check.__name__)  # type: ignore[arg-type]

    asyncio.run(main())


@pytest.fixture(scope="module")
def losable(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalServers]:
    """Three servers of which a test may lose one."""
    yield from running(tmp_path_factory, 3)


async def appended(log: Log, payload: bytes) -> Position:
    """Append until the outcome is known."""
    wait = Wait()
    while True:
        with suppress(NotAccepted, OutcomeUnknown):
            return await log.append(payload)
        await wait.pause()


async def lose_leader(log: NatsFailoverLog, servers: LocalServers, lost: signal.Signals) -> int:
    """Have the stream in use led by another machine than this process is on, and lose that server."""
    wait = Wait()
    while True:
        with suppress(NotAccepted):
            await log.place_apart()
            leaders = [await leader_of(stream) for stream in log.streams]
            if all(leaders) and len({*leaders, log.streams[0].at}) == 3:
                break
        await wait.pause()
    number = int(str(leaders[log.in_use]).rpartition("-")[2])
    servers.signal(number, lost)
    return number


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("lost", [signal.SIGKILL, signal.SIGSTOP])
def test_it_goes_on_in_the_other_stream_when_a_server_is_lost(
    lost: signal.Signals, losable: LocalServers, tmp_path: Path
) -> None:
    urls = [f"nats://{address}" for address in losable.addresses]

    async def main() -> None:
        engine = NatsEngine(urls, tmp_path)
        log = (await engine.open(f"lost{next(NUMBERS)}", 0)).log
        assert isinstance(log, NatsFailoverLog)
        given = [b"first"]
        await appended(log, given[0])
        for attempt in range(TRIES):
            before = log.in_use
            number = await lose_leader(log, losable, lost)
            given.append(b"%d" % attempt)
            assert await appended(log, given[-1]) == len(given)
            has_moved = log.in_use != before
            losable.signal(number, signal.SIGCONT) if lost == signal.SIGSTOP else losable.start(number)
            await losable.wait_ready()
            if has_moved:
                break
        else:
            pytest.fail("it never used its other stream")
        assert await payloads(log) == given
        await engine.close()

    asyncio.run(main())
    # What the client leaves behind is reported now. Else another test would fail for it.
    gc.collect()


def test_a_server_that_was_just_lost_gets_no_lead(losable: LocalServers, tmp_path: Path) -> None:
    async def main() -> None:
        engine = NatsEngine(losable.urls_from(0), tmp_path, streams=1)
        log = (await engine.open(f"spared{next(NUMBERS)}", 0)).log
        assert isinstance(log, NatsLog)
        wait = Wait()
        while await leader_of(log) != "server-0":
            with suppress(NotAccepted):
                await log.lead_elsewhere({"server-1", "server-2"})
            await wait.pause()
        await appended(log, b"all replicas are current")
        losable.signal(2, signal.SIGKILL)
        # What the lost server sent last has arrived when a later record is acknowledged.
        await appended(log, b"one is lost")
        # The servers answer nothing while they elect a leader for their own bookkeeping.
        with suppress(NotAccepted):
            assert await log.lead_elsewhere({"server-0", "server-1"}) != "server-2"
        losable.start(2)
        await engine.close()
        await losable.wait_ready()

    asyncio.run(main())


@pytest.mark.first_tier
def test_a_node_returns_to_its_own_server_when_that_is_back(losable: LocalServers, tmp_path: Path) -> None:
    async def main() -> None:
        engine = NatsEngine(losable.urls_from(0), tmp_path)
        log = (await engine.open(f"returning{next(NUMBERS)}", 0)).log
        assert isinstance(log, NatsFailoverLog)
        await appended(log, b"before")
        losable.signal(0, signal.SIGKILL)
        await appended(log, b"meanwhile")
        assert log.streams[0].at != "server-0"
        losable.start(0)
        async with asyncio.timeout(120):
            await until(lambda: engine.server == "server-0")
        await appended(log, b"after")
        assert [*dict.fromkeys(await payloads(log))] == [b"before", b"meanwhile", b"after"]
        await engine.close()
        await losable.wait_ready()

    asyncio.run(main())


def test_a_log_on_one_stream_goes_on_with_two_and_keeps_them(one_server: LocalServers, tmp_path: Path) -> None:
    service = f"moving{next(NUMBERS)}"
    urls = [f"nats://{address}" for address in one_server.addresses]

    async def main() -> None:
        for life, streams in enumerate((1, 1, 2, 1, 2)):
            engine = NatsEngine(urls, tmp_path, replicas=1, streams=streams)
            log = (await engine.open(service, 0)).log
            assert isinstance(log, NatsLog if life < 2 else NatsFailoverLog)
            assert await payloads(log) == [bytes([earlier]) for earlier in range(life)]
            assert await appended(log, bytes([life])) == life + 1
            await engine.close()

    asyncio.run(main())


def test_a_log_keeps_its_one_stream_while_a_server_is_down(
    three_servers: LocalServers, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    service = f"waiting{next(NUMBERS)}"

    async def opened(options: str = "") -> tuple[type[Log], list[bytes]]:
        engine = open_engine(f"nats://{','.join(three_servers.addresses)}?monitor=off&folder={tmp_path}{options}")
        try:
            log = (await engine.open(service, 0)).log
            if options == "&streams=1":
                await appended(log, b"before")
            return type(log), await payloads(log)
        finally:
            await engine.close()

    async def main() -> None:
        assert await opened("&streams=1") == (NatsSingleLog, [b"before"])
        with monkeypatch.context() as patched:
            patched.setattr(NatsLog, "_made", too_few)
            patched.setattr(engine_module, "RETURN_S", 0.0)
            assert await opened() == (NatsSingleLog, [b"before"])
            with pytest.raises(TooFewServers):
                await opened("&streams=2")
        assert await opened() == (NatsFailoverLog, [b"before"])

    async def too_few(*_: object) -> None:
        raise TooFewServers("3 NATS servers must run to create it")

    asyncio.run(main())
    assert "logs get no second stream. Restart this node when all servers run." in caplog.text
