"""Locks and elections at a real service whose connections fall silent, or that is away for a while."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from ropewalk import open_engine, open_node
from ropewalk.coordination.locks import client_session
from ropewalk.coordination.locks.client import Coordination, SessionLost, connected
from ropewalk.coordination.locks.service import coordination as service
from ropewalk.errors import NotAccepted
from ropewalk.http.server import serving
from tests.support.relay import Relay, relaying
from tests.support.waiting import Wait


@asynccontextmanager
async def together() -> AsyncIterator[tuple[Coordination, Coordination, Relay]]:
    """Two ways to one service: in its program, and over a relay."""
    async with (
        open_node(service, open_engine("memory:")) as node,
        serving(node, port=0) as url,
        relaying(url) as relay,
        connected(node) as here,
        connected(relay.url) as there,
    ):
        yield here, there, relay


async def queued(coordination: Coordination, name: str, count: int) -> None:
    """Return when so many wait."""
    wait = Wait()
    while len((await coordination.claims(name)).queue) != count:
        await wait.pause(0)


def test_a_lock_outlives_the_connections_that_kept_it() -> None:
    async def main() -> None:
        async with together() as (here, there, relay), there.lock("jobs/a", ttl_s=2) as token:
            # It is kept alive after a third of its life, and silence takes a sixth: these are more than one life.
            for _ in range(3):
                relay.fall_silent()
                await relay.wait_answered()
            [held] = (await here.claims("jobs/a")).held
            assert held.token == token

    asyncio.run(main())


def test_who_waits_over_a_silent_connection_keeps_its_place() -> None:
    async def main() -> None:
        async with together() as (here, there, relay), asyncio.TaskGroup() as tasks:
            async with here.lock("jobs/a"):
                waiting = tasks.create_task(there.lease("jobs/a", ttl_s=2))
                await relay.wait_answered()
                [before] = (await here.claims("jobs/a")).queue
                for _ in range(3):
                    relay.fall_silent()
                    await relay.wait_answered()
                assert [each.session for each in (await here.claims("jobs/a")).queue] == [before.session]
            assert (await waiting).session == before.session

    asyncio.run(main())


@pytest.mark.parametrize("has_ended", [True, False], ids=["the session has ended", "the session lives"])
def test_who_only_waits_when_the_service_goes_away_waits_anew(
    has_ended: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(client_session, "_AGAIN_S", 0.05)

    async def main() -> None:
        async with together() as (here, there, relay), asyncio.TaskGroup() as tasks:
            async with here.lock("jobs/a") as first:
                waiting = tasks.create_task(there.lease("jobs/a", ttl_s=0.5 if has_ended else 60))
                await relay.wait_asked_again()
                await relay.be_away()
                if has_ended:
                    await queued(here, "jobs/a", 0)
                await relay.come_back()
                await queued(here, "jobs/a", 1)
            assert (await waiting).token > first
        assert ("Still waiting for 'jobs/a'" in caplog.text) == has_ended

    asyncio.run(main())


def test_who_waits_for_so_long_and_no_longer_is_told_that_it_was_not_free(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_session, "_AGAIN_S", 0.05)

    async def main() -> None:
        async def go_away(relay: Relay) -> None:
            await relay.wait_asked_again()
            await relay.be_away()

        async with together() as (here, there, relay), here.lock("jobs/a"), asyncio.TaskGroup() as tasks:
            tasks.create_task(go_away(relay))
            with pytest.raises(NotAccepted, match=r"'jobs/a' was not free within 2 s: No service answers"):
                await there.lease("jobs/a", ttl_s=0.3, wait_s=2)

    asyncio.run(main())


def test_work_that_has_ended_counts_though_the_service_is_away(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(client_session, "_LEAVE_S", 0.2)

    async def main() -> None:
        async with together() as (here, there, relay):
            async with there.lock("jobs/a", ttl_s=60) as token:
                await relay.be_away()
            assert "Can't release 'jobs/a': the service does not answer. Others can have it in" in caplog.text
            [held] = (await here.claims("jobs/a")).held
            assert held.token == token

    caplog.set_level(logging.WARNING)
    asyncio.run(main())


def test_who_holds_something_has_lost_it_when_the_service_was_away_for_too_long() -> None:
    async def main() -> None:
        async def work(there: Coordination, relay: Relay) -> None:
            async with there.lock("jobs/a", ttl_s=0.5):
                await relay.be_away()
                await asyncio.Event().wait()

        async with together() as (_, there, relay):
            with pytest.raises(SessionLost, match="did not confirm it"):
                await work(there, relay)

    asyncio.run(main())
