"""A node that has used most of its memory says so, without firing an alert."""

import asyncio
import re
import sys

import pytest

from ropewalk import open_node
from ropewalk.host.memory_limit import private_bytes
from ropewalk.runtime.node.memory_notice import memory_notice
from ropewalk.storage.local.memory import MemoryEngine
from tests.access.test_purge import Put, notes
from tests.harness.requirements import skip_as_impossible


@pytest.fixture(autouse=True)
def on_linux():
    if sys.platform != "linux":
        skip_as_impossible("only Linux reports private memory")


def test_a_node_near_its_limit_has_a_notice_that_names_its_largest_state(monkeypatch):
    async def report(limit_bytes):
        monkeypatch.setattr("ropewalk.runtime.node.node.memory_bytes_max", lambda: limit_bytes)
        async with open_node(notes(), MemoryEngine(), check=False) as node:
            for key in "abc":
                await node.call(Put(key, "x" * 900_000))
            await node.replicas[0].save_snapshot()
            return node.cluster.attention.report()

    for limit_bytes in None, 4 * private_bytes():
        assert asyncio.run(report(limit_bytes)).notices == []
    attention, [notice] = asyncio.run(report(private_bytes()))
    assert (notice.kind, [each for each in attention if each.kind == "memory"]) == ("memory", [])
    assert re.search(r"uses [\d,]+ MB of memory.* notes/0, with a snapshot of \d MB", notice.text)


def test_each_worker_has_a_share_of_the_limit():
    limit_bytes = 4 * private_bytes()
    assert [len([*memory_notice("a", [], limit_bytes=limit_bytes, workers=each)]) for each in (2, 4)] == [0, 1]
