"""Idle replicas share their pings and stop polling, and still notice every change in time. The clock is virtual."""

from contextlib import asynccontextmanager
from functools import wraps

import pytest
from msgspec.structs import replace

from ropewalk import open_node
from ropewalk.runtime.partition.leader_watch import LeaderWatch
from ropewalk.runtime.partition.replica import Replica
from ropewalk.storage.local.shared_memory import CommonLog, SharedMemory
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.replicas.test_replicas import ANY, Counting, Silent, add, passed
from tests.runtime.service.test_handles import COUNTERS


def virtual(test):
    return wraps(test)(lambda **arguments: run_virtual(test(**arguments)))


class Network(Counting, Silent):
    is_silent = False


@asynccontextmanager
async def idle_nodes():
    shared, service = SharedMemory(), replace(COUNTERS, partitions=12)
    shared.switchboard = Network()
    async with open_node(service, shared.engine()) as first, open_node(service, shared.engine()) as second:
        await passed(3)
        assert all(each.leads for each in first.replicas)
        yield first, second, shared.switchboard


@pytest.fixture
def lost_announcements(monkeypatch):
    monkeypatch.setattr(CommonLog, "wait", lambda _, **options: passed(options["deadline_s"]))


@virtual
async def test_idle_partitions_share_one_ping_and_read_no_log(monkeypatch):
    async with idle_nodes() as (_, _, network):
        reads, catch_up, network.pings = [], Replica.catch_up, 0
        monkeypatch.setattr(Replica, "catch_up", lambda self: reads.append(self) or catch_up(self))
        await passed(1)
        assert 9 <= network.pings <= 11
        assert not reads


@virtual
async def test_followers_of_a_leader_that_reports_no_positions_ping_for_themselves(monkeypatch):
    monkeypatch.setattr(LeaderWatch, "answer_ping", lambda *_: None)
    async with idle_nodes() as (_, _, network):
        network.pings = 0
        await passed(1)
        assert network.pings >= 12 * 9


@virtual
async def test_a_silent_process_loses_all_its_partitions_as_soon_as_with_a_ping_for_each():
    async with idle_nodes() as (_, second, network):
        network.is_silent = True
        await passed(0.59)
        assert not any(each.leads for each in second.replicas)
        await passed(0.22)
        assert all(each.leads for each in second.replicas)


@pytest.mark.parametrize("number", [0, 7])
@virtual
async def test_a_partition_that_stops_in_a_live_process_is_taken_over(number):
    async with idle_nodes() as (first, second, _):
        await first.replicas[number].stop()
        await passed(0.23)
        assert [each.identity.partition for each in second.replicas if each.leads] == [number]


@virtual
async def test_a_sleeping_leader_notices_its_successor():
    async with idle_nodes() as (first, second, _):
        await second.replicas[7].take_lead()
        await passed(0.01)
        assert not first.replicas[7].leads


@pytest.mark.usefixtures("lost_announcements")
@virtual
async def test_a_sleeping_follower_gets_a_record_whose_announcement_is_lost():
    async with idle_nodes() as (first, second, _):
        await add(first)
        await passed(0.15)
        assert (await second.get("visits", level=ANY)).value == 1


@pytest.mark.usefixtures("lost_announcements")
@virtual
async def test_a_leader_that_gets_no_pings_polls_its_log_again():
    async with idle_nodes() as (first, _, network):
        network.is_silent = True
        await passed(1.1)
        assert not any(each.leads for each in first.replicas)
