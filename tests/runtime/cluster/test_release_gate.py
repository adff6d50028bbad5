"""A node runs only beside nodes of neighbouring releases."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from msgspec.structs import replace

from ropewalk import open_node
from ropewalk.core.release_skew import PREVIOUS_RELEASE, RELEASE, UNREPORTED_RELEASE
from ropewalk.errors import Rejected
from ropewalk.runtime.cluster import Cluster
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual
from tests.core.test_release_skew import NEXT, TOO_NEW
from tests.runtime.replicas.test_replicas import add
from tests.runtime.service.test_handles import COUNTERS
from tests.support.waiting import until


class Nodes:
    """The nodes of one cluster, which can pose as other releases."""

    def __init__(self, stack, releases):
        self.stack, self.releases, self.shared = stack, releases, SharedMemory()

    async def open(self):
        return await self.stack.enter_async_context(open_node(COUNTERS, self.shared.engine()))

    def pose(self, node, release):
        self.releases[node.cluster.name] = release
        if release == UNREPORTED_RELEASE:
            node.cluster._gate._drain_too_old = lambda: asyncio.sleep(0)


@pytest.fixture
def run(monkeypatch):
    releases, describe = {}, Cluster._describe
    monkeypatch.setattr(
        Cluster, "_describe", lambda self: replace(describe(self), release=releases.get(self.name, RELEASE))
    )

    async def scenario(body):
        async with AsyncExitStack() as stack:
            await body(Nodes(stack, releases))

    return lambda body: run_virtual(scenario(body))


async def releases_seen_by(node):
    return [each.release for each in await node.cluster.nodes()]


@pytest.mark.parametrize("release", [PREVIOUS_RELEASE, NEXT])
def test_a_node_joins_a_neighbouring_release(run, release):
    async def body(nodes):
        nodes.pose(await nodes.open(), release)
        new = await nodes.open()
        assert await releases_seen_by(new) == [release, RELEASE]
        assert new.cluster.warnings == []

    run(body)


@pytest.mark.parametrize(("release", "upgraded"), [(UNREPORTED_RELEASE, "member-1"), (TOO_NEW, "member-2")])
def test_a_node_refuses_to_join_a_distant_release_and_leaves_no_trace(run, release, upgraded):
    async def body(nodes):
        nodes.pose(first := await nodes.open(), release)
        with pytest.raises(Rejected, match=f"member-1 runs {release}, and member-2 runs .* Upgrade {upgraded} to"):
            await nodes.open()
        assert await add(first) == 1
        assert "member-2" not in await nodes.shared.engine().read_roster()

    run(body)


def test_an_old_node_that_joins_later_is_drained_and_named_until_it_is_upgraded(run):
    async def body(nodes):
        old, new, _ = [await nodes.open() for _ in range(3)]
        nodes.pose(old, UNREPORTED_RELEASE)
        await until(lambda: old.cluster.is_drained and new.cluster.warnings, every_s=1)
        assert await releases_seen_by(new) == [UNREPORTED_RELEASE, RELEASE, RELEASE]
        assert (await new.cluster.nodes())[0].leading == []
        assert [(each.kind, each.subject) for each in new.cluster.attention.entries()] == [("release", "member-1")]
        nodes.pose(old, RELEASE)
        await until(lambda: not new.cluster.warnings, every_s=1)

    run(body)


def test_a_single_new_node_does_not_drain_an_old_cluster(run):
    async def body(nodes):
        new, *olds = [await nodes.open() for _ in range(3)]
        for old in olds:
            nodes.pose(old, UNREPORTED_RELEASE)
        await until(lambda: len(new.cluster.warnings) == 2, every_s=1)
        assert not any(old.cluster.is_drained for old in olds)

    run(body)
