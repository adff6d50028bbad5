"""Followers on PostgreSQL run the commands of tenants, while links are cut and a standby is promoted."""

import asyncio
import os
import signal
import tempfile
from collections import defaultdict
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime
from itertools import count
from pathlib import Path
from random import Random

import pytest

from ropewalk import App, open_engine
from ropewalk.advice.measurement.postgresql import USER, installed, server
from ropewalk.app.node.optimistic.followers import FollowerPartition
from ropewalk.observability.metrics import APP_ATTEMPTS
from tests.access.secured import secured
from tests.storage.postgresql.conftest import Server, running_server
from tests.support.relay import relaying
from tests.support.waiting import Wait, until

TENANTS = "ab"
CALLERS = 4
ROWS = 40


def visits_service():
    app = App("visits")

    @dataclass
    class Visits:
        tenant: str
        id: int
        count: int

    visits = app.table(Visits, key=("tenant", "id"))

    @app.command(owner={"tenant": "tenant"})
    def visit(tenant: str, id: int) -> tuple[int, datetime, str]:
        row = visits.get((tenant, id)) or visits.add(Visits(tenant, id, 0))
        row.count += 1
        return row.count, app.now(), app.caller().name

    return app.service()


@contextmanager
def synchronous_standby(primary):
    """Run a standby on the primary's port, at another address."""
    with tempfile.TemporaryDirectory() as made, pytest.MonkeyPatch.context() as patch:
        Path(made).chmod(0o755)
        patch.setenv("PGPORT", str(primary.port))
        with server(Path(made), installed(), {"listen_addresses": "127.0.0.2"}, copy_of=primary.sockets) as sockets:
            primary.run("ALTER SYSTEM SET synchronous_standby_names = '*'", "SELECT pg_reload_conf()")
            yield Server(Path(made), sockets, primary.port)


class Callers:
    """Both tenants use the same idempotency keys. Each call is repeated at another node, as after a lost reply."""

    def __init__(self, sites, keys):
        self.sites, self.keys, self.random, self.is_running = sites, keys, Random(1), True
        self.numbers = {tenant: count() for tenant in TENANTS}
        self.replies = defaultdict(list)

    async def run(self, node, tenant):
        while self.is_running:
            number, id_ = next(self.numbers[tenant]), self.random.randrange(ROWS)
            reply = await self.call(node, tenant, number, id_)
            if number % 10 == 0:
                assert await self.call(node + 1, tenant, number, id_) == reply
                assert (await self.post(node, tenant, -number - 1, {"tenant": "c", "id": 0})).status_code == 403
            self.replies[tenant, id_].append(reply)

    async def call(self, node, tenant, number, id_):
        response = await self.post(node, tenant, number, {"tenant": tenant, "id": id_})
        return response.raise_for_status().json()["reply"]

    async def post(self, node, tenant, number, body):
        headers, wait = self.keys[tenant] | {"Idempotency-Key": f"call-{number}"}, Wait()
        while True:
            response = await self.sites[node % 3].http.post("/commands/visit", json=body, headers=headers)
            if response.status_code not in (429, 503, 504):
                return response
            node += 1
            await wait.pause(0.1)


async def until_followers_run_commands():
    counts = APP_ATTEMPTS["visits"]
    before = counts.get(("visit", "valid"), 0)
    await until(lambda: counts.get(("visit", "valid"), 0) >= before + 40, every_s=0.05)


@pytest.mark.third_tier
def test_each_command_takes_effect_once_and_followers_resume_their_attempts(tmp_path, monkeypatch):
    # All nodes and callers share one event loop, so batches are small, and each node seems slow.
    monkeypatch.setattr(FollowerPartition, "calls_min", 1)
    monkeypatch.setattr(FollowerPartition, "_may_reserve", lambda *_: True)

    async def scenario(primary, standby):
        async with AsyncExitStack() as stack:
            sites, links, engines = [], [], []
            for number in range(3):
                links.append(link := await stack.enter_async_context(relaying(f"http://127.0.0.1:{primary.port}")))
                hosts = f"{link.url.removeprefix('http://')},127.0.0.2:{standby.port}"
                options = f"folder={tmp_path}/{number}&name=node-{number}&listen=127.0.0.1"
                engines.append(engine := open_engine(f"postgresql://{USER}@{hosts}/postgres?{options}"))
                sites.append(await stack.enter_async_context(secured(visits_service(), tmp_path / "acc", engine)))
            callers = Callers(
                sites, {each: await sites[0].key(each, "client", only={"tenant": each}) for each in TENANTS}
            )

            def leader():
                return max(range(3), key=lambda each: sites[each].node.replicas[0].leads)

            async with asyncio.TaskGroup() as tasks:
                for number in range(3 * CALLERS):
                    tasks.create_task(callers.run(number % 3, TENANTS[number % 2]))
                await until_followers_run_commands()
                for distance in 1, 0:
                    cut = (leader() + distance) % 3
                    await links[cut].be_away()
                    await until_followers_run_commands()
                    await links[cut].come_back()
                    await until(lambda cut=cut: sites[cut].node.replicas[0].serves)
                for connection in [*engines[leader()].switchboard._listener.callers]:
                    connection._transport.abort()
                await until_followers_run_commands()
                os.kill(int((primary.folder / "data/postmaster.pid").read_text().split()[0]), signal.SIGQUIT)
                await asyncio.to_thread(standby.run, "SELECT pg_promote()")
                await until_followers_run_commands()
                callers.is_running = False
            for (tenant, id_), replies in callers.replies.items():
                replies.append(await callers.call(0, tenant, next(callers.numbers[tenant]), id_))
                counts, times, names = zip(*sorted(replies), strict=True)
                assert counts == tuple(range(1, len(replies) + 1))
                assert sorted(times, key=datetime.fromisoformat) == [*times]
                assert {*names} == {f"key:{tenant}"}
            wait = Wait("equal replicas")
            while not all(each.is_equal for each in await sites[0].node.cluster.verify()):
                await wait.pause(0.5)

    with running_server() as primary, synchronous_standby(primary) as standby:
        asyncio.run(scenario(primary, standby))
