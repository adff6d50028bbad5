"""The copies of a log are in different regions, and one region can be chosen to lead it."""

import asyncio
from collections import Counter
from contextlib import suppress
from pathlib import Path

from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host.ports import claim_ports
from ropewalk.storage.nats.failover_log import NatsFailoverLog
from ropewalk.storage.nats.local_servers import LocalServers, Ports
from ropewalk.storage.ports.log import LocatedLog
from ropewalk.storage.urls import open_engine
from tests.support.waiting import Wait

REGIONS = {"server-0": "eu", "server-1": "eu", "server-2": "us", "server-3": "ap"}


async def place_on(log: NatsFailoverLog, server: str) -> None:
    """Write to a log and place it, until NATS reports that a server leads the stream in use but not the standby."""
    async with asyncio.timeout(90):
        wait = Wait()
        while True:
            with suppress(NotAccepted, OutcomeUnknown):
                await log.place_on({server})
                await log.append(b"record")
                leaders = [await stream.lead_elsewhere(()) for stream in log.streams]
                if log.leader == leaders[log.in_use] == server and leaders[1 - log.in_use] not in ("", server):
                    return
            await wait.pause()


async def place_across(log: NatsFailoverLog, near: str, far: str) -> None:
    """Write to a log and place it, until `near` leads the stream in use and `far` the standby."""
    async with asyncio.timeout(90):
        wait = Wait()
        while (log.leader, log.standby_leader) != (near, far):
            with suppress(NotAccepted, OutcomeUnknown):
                await log.place_across([{"without-a-copy"}, {near}, {far}])
                await log.append(b"record")
            await wait.pause()


def test_each_region_has_one_copy_of_a_log_and_can_lead_the_stream_in_use(tmp_path: Path) -> None:
    ports = iter(claim_ports(3 * len(REGIONS)))
    places = [Ports(next(ports), next(ports), next(ports)) for _ in REGIONS]
    servers = LocalServers(tmp_path / "servers", places, regions=[*REGIONS.values()])

    async def main() -> None:
        await servers.start_all()
        engine = open_engine(f"nats://{','.join(servers.addresses)}?monitor=off&folder={tmp_path / 'node'}&streams=2")
        try:
            for number in range(4):
                log = (await engine.open("counters", number)).log
                assert isinstance(log, LocatedLog)
                for names in log.copies:
                    assert Counter(REGIONS[name] for name in names) == {"eu": 1, "us": 1, "ap": 1}
                assert len(log.copies) == 2
            assert engine.server == "server-0"  # type: ignore[attr-defined]
            assert isinstance(log, NatsFailoverLog)
            await place_on(log, "server-2")
            await log.rotate()
            await place_on(log, "server-2")
            await place_across(log, "server-3", "server-2")
            await place_across(log, "server-2", "server-3")
        finally:
            await engine.close()

    try:
        asyncio.run(main())
    finally:
        servers.stop_all()
