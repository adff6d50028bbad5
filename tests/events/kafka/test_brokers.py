"""A partition is read whatever happens to other partitions' brokers, to the controller or to the group."""

import asyncio
from contextlib import closing
from dataclasses import replace

import pytest

from tests.events.kafka.apps import expect, numbered, problem_of, reader_of
from tests.events.kafka.brokers import MockCluster
from tests.support.waiting import until


@pytest.fixture
def brokers():
    with closing(MockCluster(brokers=3)) as cluster:
        yield cluster


def test_a_lost_controller_and_coordinator_stops_only_its_own_partitions_which_are_listed(brokers, monkeypatch):
    monkeypatch.setattr("ropewalk.events.kafka.source.STALLED_S", 0)
    monkeypatch.setattr("ropewalk.events.kafka.admin._REQUEST_S", 1.0)
    topic = brokers.topic(24)
    for partition in range(24):
        brokers.set_leader(topic, partition, partition % 3 + 1)
    brokers.set_coordinator("ropewalk.reader", 1)
    for partition, key in enumerate(["ada", "ben", "cy"]):
        brokers.produce(topic, numbered(key, [0]), partition=partition)
    app = reader_of(replace(topic, servers=brokers.servers.split(",")[1]))

    async def lists_partition_0(node):
        return f"{topic.label}/0" in await problem_of(node)

    async def main():
        async with app.open("memory:") as node:
            await expect(app, {"ada": [0], "ben": [0], "cy": [0]})
            with brokers.down(1):
                await until(lambda: lists_partition_0(node))
                brokers.produce(topic, numbered("ben", [1]), partition=22)
                await expect(app, {"ada": [0], "ben": [0, 1], "cy": [0]})
            brokers.produce(topic, numbered("ada", [1]), partition=0)
            await expect(app, {"ada": [0, 1], "ben": [0, 1], "cy": [0]})

    asyncio.run(main())


def test_a_coordinator_that_returns_after_a_commit_has_timed_out_gets_the_newest_offset(brokers, caplog):
    topic = brokers.topic()
    brokers.set_leader(topic, 0, 2)
    brokers.set_coordinator("ropewalk.reader", 1)
    brokers.produce(topic, numbered("ada", [0]))
    app = reader_of(topic)

    async def main():
        async with app.open("memory:"):
            await until(lambda: brokers.committed(topic, "ropewalk.reader") == 1, every_s=0.3)
            with brokers.down(1):
                brokers.produce(topic, numbered("ada", [1]))
                await until(lambda: "lag monitors are wrong" in caplog.text)
            await until(lambda: brokers.committed(topic, "ropewalk.reader") == 2, every_s=0.3)

    asyncio.run(main())


def test_a_group_without_permission_stops_no_partition(mock, caplog):
    topic = mock.topic()
    mock.produce(topic, numbered("ada", [0]))
    mock.refuse_groups()
    app = reader_of(topic)

    async def main():
        async with app.open("memory:"):
            await until(lambda: "lag monitors are wrong" in caplog.text)
            await expect(app, {"ada": [0]})

    asyncio.run(main())
    assert f"{topic.label}/0" not in caplog.text
