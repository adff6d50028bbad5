"""Whatever becomes of one server of three, logs keep their promises, for one process and for two."""

import asyncio
import gc
import signal
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import pytest

from ropewalk.core.chain import START, Position
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.storage.nats import engine
from ropewalk.storage.nats.engine import NatsEngine
from ropewalk.storage.nats.local_servers import LocalServers
from ropewalk.storage.nats.streams import TooFewServers
from ropewalk.storage.ports.log import Log, SharedLog
from tests.storage.conformance.ports import ENGINE_CHECKS, SHARED_CHECKS, EngineCheck, payloads
from tests.storage.nats.cut import cuttable
from tests.storage.nats.test_engine import NUMBERS, Renamed
from tests.storage.nats.test_failover_log import Insisting
from tests.support.waiting import pause

TRIES = 20
"""How often a check may be told that a server is away. It then begins again with a new log."""

Fault = tuple[Callable[[], None], Callable[[], None]]
"""How it begins, and how it ends."""


@pytest.fixture
def faults(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LocalServers, dict[str, Fault]]]:
    with cuttable(tmp_path_factory.mktemp("faults")) as (servers, relays):

        def sent(*signals: signal.Signals) -> Callable[[], None]:
            return lambda: [servers.signal(0, each) for each in signals] and None

        yield (
            servers,
            {
                "killed": (sent(signal.SIGKILL), lambda: servers.start(0)),
                "stopped": (sent(signal.SIGSTOP), sent(signal.SIGCONT)),
                "cut off": (relays.cut, relays.mend),
            },
        )


def opening(servers: LocalServers, folder: Path, *, first: int, streams: int, shared: bool) -> Callable[[], Renamed]:
    """Opens an engine whose own server is the `first`; with `shared`, each time that of another process."""
    prefix, folders = f"faulty{next(NUMBERS)}", count()
    urls = [f"nats://{address}" for address in [*servers.addresses[first:], *servers.addresses[:first]]]
    return lambda: (Renamed if streams == 1 else Insisting)(
        NatsEngine(urls, folder / prefix / str(next(folders) if shared else 0), streams=streams), prefix
    )


class Outage:
    """Checks that are not done (`left`), and of those the ones that wait for its end to create another log."""

    def __init__(self, checks: int) -> None:
        self.left, self._waiting = checks, 0
        self._changed, self._is_over = asyncio.Event(), asyncio.Event()

    async def wait_over(self) -> None:
        """Wait for the server, without which no log can be created."""
        self._waiting += 1
        self._changed.set()
        await self._is_over.wait()

    def count_done(self, _: asyncio.Task[None]) -> None:
        """Take note of a check that has ended."""
        self.left -= 1
        self._changed.set()

    async def last(self, fault: Fault) -> None:
        """Begin a fault, and end it when no check can go on without the server."""
        begin, end = fault
        await self._changed.wait()
        begin()
        try:
            while self._waiting < self.left:
                self._changed.clear()
                await self._changed.wait()
        finally:
            end()
        self._is_over.set()


def needs_all(error: BaseException) -> bool:
    """Whether a log could not be created."""
    return isinstance(error, TooFewServers) or (
        isinstance(error, ExceptionGroup) and any(needs_all(each) for each in error.exceptions)
    )


def is_away(error: BaseException) -> bool:
    """Whether this says only that nobody answers now, and not that a promise is broken."""
    if isinstance(error, ExceptionGroup):
        return all(is_away(each) for each in error.exceptions)
    return isinstance(error, NotAccepted | OutcomeUnknown | TimeoutError)


async def passes(
    check: EngineCheck, servers: LocalServers, folder: Path, *, first: int, streams: int, shared: bool, outage: Outage
) -> None:
    """Run a check until it gets to its end. What it finds to be false is an AssertionError."""
    for attempt in range(TRIES):
        opened: list[Renamed] = []
        open_engine = opening(servers, folder, first=first, streams=streams, shared=shared)

        def kept(open_engine: Callable[[], Renamed] = open_engine, opened: list[Renamed] = opened) -> Renamed:
            opened.append(open_engine())
            return opened[-1]

        try:
            async with asyncio.timeout(90):
                await check(kept)  # type: ignore[arg-type]
            return
        except (ExceptionGroup, NotAccepted, OutcomeUnknown, TimeoutError) as error:
            if not is_away(error):
                raise
            last = f"{attempt}: {error!r}"
            for each in opened:
                await each.close()
            if needs_all(error):
                await outage.wait_over()
    raise NotAccepted(f"{check.__name__} never got to its end: {last}")


# The NATS client leaves connections to a server that is silent, and Python complains of each.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize(
    ("first", "streams"), [(0, 1), (1, 2)], ids=["its own server", "another server, two streams"]
)
@pytest.mark.parametrize("fault", ["killed", "stopped", "cut off"])
def test_the_whole_suite_holds_while_a_server_is(
    fault: str,
    first: int,
    streams: int,
    faults: tuple[LocalServers, dict[str, Fault]],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    servers, known = faults
    begin, end = known[fault]
    # While a server is away nobody waits for it; when it is back, the others may take it for lost a while longer.
    usual_s = engine.RETURN_S
    monkeypatch.setattr(engine, "RETURN_S", 0.0)

    def end_outage() -> None:
        end()
        monkeypatch.setattr(engine, "RETURN_S", usual_s)

    checks = [(check, False) for check in ENGINE_CHECKS]
    checks += [(check, True) for check in (*SHARED_CHECKS, nothing_acknowledged_moves_or_is_lost)]

    async def main() -> None:
        outage = Outage(len(checks))
        async with asyncio.TaskGroup() as tasks:
            running = [
                tasks.create_task(
                    passes(check, servers, tmp_path, first=first, streams=streams, shared=shared, outage=outage),
                    name=check.__name__,
                )
                for check, shared in checks
            ]
            for each in running:
                each.add_done_callback(outage.count_done)
            # It begins in the middle of them, when the first is done.
            tasks.create_task(outage.last((begin, end_outage)))
        assert not [each.get_name() for each in running if each.cancelled()], "no log cancels who uses it"
        await servers.wait_ready()

    asyncio.run(main())
    # What the client leaves behind is reported now. Else another test would fail for it.
    gc.collect()


async def nothing_acknowledged_moves_or_is_lost(open_engine: Callable[[], Renamed]) -> None:
    """Two processes write until each has 100 positions, and ask again whenever one is not told."""
    engines = open_engine(), open_engine()
    logs: list[Log] = [(await each.open("conformance", 0)).log for each in engines]  # type: ignore[attr-defined]
    told: dict[Position, bytes] = {}

    async def write(log: Log, name: int) -> None:
        for number in range(100):
            payload = bytes([name, number])
            while True:
                try:
                    told[await log.append(payload)] = payload
                    break
                except NotAccepted, OutcomeUnknown:
                    await pause()

    await asyncio.gather(*(write(log, name) for name, log in enumerate(logs)))
    for log in logs:
        found = await through(log, max(told))
        assert {position: found[position - 1] for position in told} == told, "each is where it was said to be"
    for each in engines:
        await each.close()


async def through(log: Log, last: Position) -> list[bytes]:
    """All records up to a position, as soon as this process can read them."""
    assert isinstance(log, SharedLog)
    while True:
        try:
            found = await payloads(log, after=START)
        except NotAccepted:
            await pause()
            continue
        if len(found) >= last:
            return found
        await log.wait(after=Position(len(found)), deadline_s=1)
