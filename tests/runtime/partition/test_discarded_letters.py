"""`POST /aside/discard` deletes exactly the named dead letters, on every replica and for good."""

import asyncio
import tarfile
from pathlib import Path

import pytest

from ropewalk import open_engine, open_node
from ropewalk.errors import Rejected
from ropewalk.http.application import Edge
from tests.coordination.rooms import Remind, Tell, rooms
from tests.runtime.calls.test_absent_replicas import with_empty_node
from tests.runtime.cluster.test_placement import virtual
from tests.runtime.replicas.test_replicas import passed
from tests.support import patient_httpx as httpx


@virtual
async def test_any_node_discards_the_named_letters_or_none_and_records_that():
    actions = []

    async def record(*action):
        actions.append(action)

    async def discard(node, *numbers, **body):
        node.record_action = record
        async with httpx.AsyncClient(transport=httpx.ASGITransport(Edge(node)), base_url="http://rooms") as client:
            return await client.post("/aside/discard", json={"numbers": numbers, **body})

    def numbers():
        [left] = {tuple(each.number for each in node.replicas[0].dead_letters()) for node in (nodes[0], nodes[1])}
        return left

    async with with_empty_node(rooms(partitions=2), replicas=2) as nodes:
        for command in Remind, Tell:
            for room in "abcdefghijkl":
                await nodes[0].call(command(room, 0, *[1] * (command is Remind)))
            await passed(1)
        before = numbers()
        assert "rooms/0, rooms/1" in (await discard(nodes[2], 1)).text
        assert "a service waits" in (await discard(nodes[2], 1, before[-1], partition=0)).text
        assert (await discard(nodes[2], 1, 99, partition=0)).status_code == 404
        assert (await discard(nodes[2], partition=0)).is_client_error
        assert (numbers(), actions) == (before, [])
        for number in 1, 2, 3:
            response = await discard(nodes[number - 1], number, partition=0, why="Paid by hand.")
            assert response.json() == {"service": "rooms", "partition": 0, "discarded": 1}
        await passed(1)
        assert numbers() == before[3:]
        assert actions[0][1:] == ("discard", "rooms/0", "Discarded the dead letters [1] of rooms/0. Paid by hand.")


@virtual
async def test_a_discard_is_refused_if_a_retry_or_another_discard_comes_first():
    async with with_empty_node(rooms(), replicas=2) as nodes:
        await nodes[0].call(Remind("a", 0, 1))
        await passed(1)
        [leader] = [each.replicas[0] for each in (nodes[0], nodes[1]) if each.replicas[0].leads]
        for first in leader.retry_dead_letters, leader.discard_dead_letters:
            position, error = await asyncio.gather(
                first([1]), leader.discard_dead_letters([1]), return_exceptions=True
            )
            assert position > 0
            assert isinstance(error, Rejected)
        with pytest.raises(Rejected, match="retried or discarded"):
            await nodes[2].partitions[0].discard_dead_letters([1])


def test_a_stored_log_is_replayed_with_its_discard(tmp_path):
    """It was copied from a running node after three timers had failed, and the second had been discarded."""
    with tarfile.open(Path(__file__).parents[1] / "discarded-letter.tar.gz") as sample:
        sample.extractall(tmp_path, **({"filter": "data"} if hasattr(tarfile, "data_filter") else {}))

    async def numbers():
        async with open_node(rooms(), open_engine(f"sqlite:{tmp_path}")) as node:
            return [each.number for each in node.replicas[0].dead_letters()]

    assert asyncio.run(numbers()) == [1, 3]
