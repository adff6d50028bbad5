"""A node that opens a stream warns of a replica that stays behind, and not of one with a write on its way."""

import asyncio
import re
import signal
from functools import partial
from pathlib import Path

import pytest

from ropewalk.host.retry_loops import retry
from ropewalk.host.tasks import background_tasks
from ropewalk.storage.nats.connection import Connection, connect
from ropewalk.storage.nats.engine import NatsEngine
from ropewalk.storage.nats.local_servers import LocalServers
from ropewalk.storage.nats.log import NatsLog, names_of
from ropewalk.storage.nats.streams import warn_of_absent_replicas
from tests.support.waiting import until

patiently = partial(retry, pause_s=0.05, within_s=60)


async def opened(connection: Connection, service: str) -> NatsLog:
    log = NatsLog(connection, names_of(service, 0), replicas=3, release=lambda through: through)
    await patiently(log.open)
    return log


def test_replicas_that_keep_up_with_writes_are_not_reported(
    three_servers: LocalServers, caplog: pytest.LogCaptureFixture
) -> None:
    async def write(log: NatsLog) -> None:
        while True:
            await patiently(partial(log.append, b"record"))

    async def main() -> None:
        connection = await connect([f"nats://{three_servers.addresses[0]}"], name="node", timeout_s=5)
        try:
            async with background_tasks(write(await opened(connection, "busy"))):
                check = partial(warn_of_absent_replicas, connection, names_of("busy", 0).stream, catch_up_s=60)
                async with asyncio.TaskGroup() as checks:
                    for _ in range(100):
                        checks.create_task(check())
                        await patiently(partial(connection.api, "INFO"))
        finally:
            await connection.close()

    asyncio.run(main())
    assert "current replicas" not in caplog.text


def test_a_node_reports_a_replica_that_stays_behind(
    three_servers: LocalServers, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        engine = NatsEngine([f"nats://{three_servers.addresses[0]}"], tmp_path, streams=1)
        try:
            log = (await engine.open("lagging", 0)).log
            assert isinstance(log, NatsLog)
            stopped = 2 if await patiently(partial(log.lead_elsewhere, ())) == "server-1" else 1
            three_servers.signal(stopped, signal.SIGSTOP)
            await patiently(partial(log.append, b"record"))
            await patiently(partial(engine.open, "lagging", 0))
            async with asyncio.timeout(90):
                await until(
                    lambda: re.search(f"rw_lagging_0000 has . of 3 current replicas.*server-{stopped}", caplog.text)
                )
        finally:
            for number in range(3):
                three_servers.signal(number, signal.SIGCONT)
            await engine.close()

    asyncio.run(main())
