"""A log that is made of two keeps what any log promises."""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.storage.failover.failover_log import FailoverLog
from ropewalk.storage.local.memory import MemoryEngine, MemoryLog
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.local.sqlite import SqliteEngine
from tests.storage.conformance.ports import ENGINE_CHECKS, SHARED_CHECKS, EngineCheck, OpenEngine
from tests.storage.relayed import RelayedEngine
from tests.storage.two_streams import run_two_streams


def memory(_: Path) -> OpenEngine:
    kept = MemoryEngine()
    return lambda: RelayedEngine(kept)


def sqlite(folder: Path) -> OpenEngine:
    return lambda: RelayedEngine(SqliteEngine(folder))


@pytest.mark.parametrize("check", ENGINE_CHECKS, ids=lambda check: check.__name__)
@pytest.mark.parametrize("engine", [memory, sqlite])
def test_two_logs(engine: Callable[[Path], OpenEngine], check: EngineCheck, tmp_path: Path) -> None:
    asyncio.run(check(engine(tmp_path)))


@pytest.mark.parametrize("check", SHARED_CHECKS, ids=lambda check: check.__name__)
def test_two_logs_that_two_processes_have_open(check: EngineCheck) -> None:
    shared = SharedMemory()
    asyncio.run(check(lambda: RelayedEngine(shared.engine())))


def test_a_writer_remembers_no_more_however_long_it_writes() -> None:
    async def main() -> None:
        log = FailoverLog((MemoryLog(), MemoryLog()))
        for _ in range(3):
            for _ in range(600):
                position = await log.append(b"record")
            await log.trim(through=position)
            assert len(log._courses._marks) == 1

    asyncio.run(main())


@pytest.mark.parametrize("first", range(0, 40, 10))
def test_promises_hold_while_streams_lose_delay_and_fall_silent(first: int) -> None:
    counts = sum((run_two_streams(seed) for seed in range(first, first + 10)), Counter[str]())
    assert all(counts[what] > 10 for what in ("silent", "restarts", "trimmed", "OutcomeUnknown")), counts


def test_a_writer_that_slept_through_a_trim_can_append_again() -> None:
    async def main() -> None:
        logs = MemoryLog(), MemoryLog()
        sleeper, other = FailoverLog(logs), FailoverLog(logs)
        await sleeper.append(b"first")
        await other.last()
        last = [await other.append(b"later") for _ in range(5)][-1]
        await other.trim(through=last)
        appended = None
        for _ in range(4):
            with suppress(NotAccepted, OutcomeUnknown):
                appended = appended or await sleeper.append(b"late")
        assert appended == last + 1

    asyncio.run(main())


def test_a_writer_switches_once_when_asked_and_stays_if_the_other_log_is_down() -> None:
    async def refuse(_: bytes) -> None:
        raise NotAccepted("The stream has no leader.")

    async def main() -> None:
        logs = MemoryLog(), MemoryLog()
        writer, used = FailoverLog(logs), []
        for payload in b"a", b"switch", b"b", b"switch in vain", b"c":
            if b"switch" in payload:
                writer.switch_logs()
            if b"in vain" in payload:
                logs[1].append = refuse
            used.append((await writer.append(payload), writer.in_use))
        assert used == [(1, 1), (2, 0), (3, 0), (4, 0), (5, 0)]
        assert await FailoverLog(logs).last() == 5

    asyncio.run(main())
