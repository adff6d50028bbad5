"""Logs in memory that several engines have open keep the promises of any engine, and those of a shared one."""

import asyncio

import pytest

from ropewalk.errors import OutcomeUnknown
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.storage.local.shared_memory import MemoryRpcTransport, SharedMemory
from tests.storage.conformance.ports import ENGINE_CHECKS, SHARED_CHECKS, EngineCheck


@pytest.mark.parametrize("check", ENGINE_CHECKS, ids=lambda check: check.__name__)
def test_engine(check: EngineCheck) -> None:
    engine = SharedMemory().engine()
    asyncio.run(check(lambda: engine))


@pytest.mark.parametrize("check", SHARED_CHECKS, ids=lambda check: check.__name__)
def test_two_engines(check: EngineCheck) -> None:
    asyncio.run(check(SharedMemory().engine))


def test_a_name_that_nobody_answers_to_is_told_at_once() -> None:
    async def scenario() -> None:
        switchboard = MemoryRpcTransport()

        async def double(request: bytes) -> bytes:
            return request * 2

        async def silent(_: bytes) -> bytes:
            await asyncio.Event().wait()
            return b""

        async with switchboard.answering("bank/0", double):
            assert await switchboard.ask("bank/0", b"a", deadline_s=5) == b"aa"
        with pytest.raises(Unreachable, match="No node leads bank/0"):
            await switchboard.ask("bank/0", b"a", deadline_s=5)
        async with switchboard.answering("bank/0", silent):
            with pytest.raises(OutcomeUnknown, match="did not answer"):
                await switchboard.ask("bank/0", b"a", deadline_s=0.01)

    asyncio.run(scenario())
