"""On real engines, a leader whose event loop is blocked keeps its partitions, unless it is cut off too."""

import asyncio
import secrets
import threading
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from ropewalk import open_engine, open_node
from ropewalk.host.background_loop import BackgroundLoop
from tests.runtime.service.test_handles import COUNTERS, added
from tests.storage.nats.conftest import configured
from tests.storage.postgresql.conftest import database  # noqa: F401
from tests.support.relay import relaying
from tests.support.waiting import Wait, until

# With more partitions, the balancer would move some.
COUNTER_SERVICE = replace(COUNTERS, partitions=1)


@pytest.fixture(params=["nats", "postgresql"])
def server(request, tmp_path):
    """A server's port, and a function that opens an engine with a name and a port."""
    if request.param == "postgresql":
        postgresql, more = request.getfixturevalue("database"), f"&namespace=b{secrets.token_hex(4)}"
        yield postgresql.port, lambda name, port: open_engine(postgresql.url(tmp_path / name, port=port, more=more))
    else:
        # It drops the connection of a blocked loop after three or four seconds.
        with configured(tmp_path, 'ping_interval: "1s"') as servers:
            yield (
                int(servers.addresses[0].rpartition(":")[2]),
                lambda name, port: open_engine(
                    f"nats://127.0.0.1:{port}?monitor=off&replicas=1&folder={tmp_path / name}"
                ),
            )


@asynccontextmanager
async def blocked_leader(server):
    """Yield a follower's replica, the leader's link to the server, and the event that unblocks the leader."""
    port, engine = server
    is_blocked, unblocked = threading.Event(), threading.Event()

    async def block(node):
        await node.at("visits").take_lead()
        await node.at("visits").submit(added(1))
        is_blocked.set()
        unblocked.wait()

    async with asyncio.timeout(120), relaying(f":{port}") as link:
        linked = int(link.url.rpartition(":")[2])
        leader = BackgroundLoop(lambda: open_node(COUNTER_SERVICE, engine("leader", linked)), name="leader")
        await asyncio.to_thread(leader.resource)
        try:
            async with open_node(COUNTER_SERVICE, engine("follower", port)) as node:
                leader.submit(block)
                await until(lambda: is_blocked.is_set())
                try:
                    yield node.at("visits"), link, unblocked
                finally:
                    unblocked.set()
        finally:
            unblocked.set()
            await asyncio.to_thread(leader.close)


async def wait_for_failed_pings(follower, seconds):
    """Return when the follower's pings have failed for this long. It must not take over."""
    wait = Wait()
    while (
        state := follower._election
    ).leaderless_ns is None or state.pinged_ns - state.leaderless_ns < seconds * 1e9:
        assert not follower.leads
        await wait.pause()


def test_neither_a_follower_nor_a_starting_node_deposes_a_blocked_leader(server):
    async def scenario():
        async with blocked_leader(server) as (follower, _, unblocked), asyncio.TaskGroup() as tasks:
            write = tasks.create_task(follower.submit(added(2), deadline_s=100))
            await wait_for_failed_pings(follower, 4.5)
            port, engine = server
            async with open_node(COUNTER_SERVICE, engine("newcomer", port)) as newcomer:
                assert not newcomer.at("visits").leads
            assert not follower.leads
            unblocked.set()
            await write
            assert not follower.leads

    asyncio.run(scenario())


def test_a_blocked_leader_that_is_cut_off_from_its_log_is_replaced_as_a_dead_one(server, caplog):
    async def scenario():
        async with blocked_leader(server) as (follower, link, _):
            await wait_for_failed_pings(follower, 1)
            await link.be_away()
            await until(lambda: follower.leads)
            await follower.submit(added(2))
            await link.come_back()

    asyncio.run(scenario())
    assert "No process leads" in caplog.text
    assert "has been blocked" not in caplog.text
