"""A busy leader writes larger records, and nobody waits for callers that don't exist."""

import asyncio
from random import Random

import pytest

from ropewalk.host.linger import LINGER_MAX_S, Linger
from ropewalk.runtime.partition.group_commit import GroupCommit
from ropewalk.runtime.partition.local import lead
from ropewalk.storage.local.memory import MemoryLog
from ropewalk.storage.local.shared_memory import CommonLog, SharedMemoryLog
from ropewalk.testing.simulation.concurrent_calls import run_concurrently
from ropewalk.testing.verdict import Passed
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.state_machine.spanning_commands import contended
from tests.runtime.counter import Add, counter, request
from tests.runtime.partition.test_leader import IDENTITY, memory, seconds_pass, value

APPEND_S = 0.001
ROUNDS = 10


class Disk(MemoryLog):
    async def append(self, payload):
        await seconds_pass(APPEND_S)
        return await super().append(payload)


def serve(*crowds, load, think_s=0.0):
    """Run each number of looping callers in turn. Return the last crowd's number of records, and its latencies."""
    positions, latencies_s, random = set(), [], Random(1)

    async def caller(leader):
        for _ in range(ROUNDS):
            began_s = virtual_loop().time()
            positions.add((await leader.submit([request(Add("a", 1))])).position)
            latencies_s.append(virtual_loop().time() - began_s)
            if think_s:
                await seconds_pass(random.uniform(0, think_s))

    async def main():
        virtual_loop().simulated_load = load
        async with lead(counter(), await memory(Disk()), IDENTITY, now_ns=virtual_loop().now_ns) as leader:
            for callers in crowds:
                positions.clear()
                latencies_s.clear()
                await asyncio.gather(*[caller(leader) for _ in range(callers)])
            assert await value(leader, "a") == sum(crowds) * ROUNDS

    run_virtual(main())
    return len(positions), latencies_s


def test_scattered_calls_share_records_under_load_and_wait_for_a_bounded_time():
    idle_records, idle_s = serve(64, load=0, think_s=0.02)
    busy_records, busy_s = serve(64, load=4, think_s=0.02)
    assert busy_records < idle_records / 3
    assert max(idle_s) < 2.1 * APPEND_S < max(busy_s) < LINGER_MAX_S + 2.1 * APPEND_S


@pytest.mark.parametrize("callers", [1, 2, 64])
def test_callers_in_a_tight_loop_never_wait(callers):
    assert serve(callers, load=20) == serve(callers, load=0)


@pytest.mark.parametrize("callers", [1, 3])
def test_callers_that_a_crowd_leaves_behind_wait_at_most_once(callers):
    _, latencies_s = serve(64, callers, load=20)
    assert max(latencies_s[callers:]) == pytest.approx(APPEND_S)


class SharedDisk(CommonLog, Disk):
    pass


def confirm(senders, *, queries, load, timed=None):
    """Return the number of records for scattered batches of queries, and their longest wait, or that of `timed`."""
    positions, latencies_s, random = set(), {}, Random(1)

    async def sender(leader, call=None):
        for _ in range(5 * ROUNDS):
            await seconds_pass(random.uniform(0, 0.02))
            began_s = virtual_loop().time()
            if call:
                await call(leader)
            else:
                positions.add(await leader.position(random.choice(queries)))
            latencies_s.setdefault(call, []).append(virtual_loop().time() - began_s)

    async def main():
        virtual_loop().simulated_load = load
        storage = await memory(SharedMemoryLog(SharedDisk(), "owner"))
        async with lead(counter(), storage, IDENTITY, now_ns=virtual_loop().now_ns) as leader:
            await asyncio.gather(
                *[sender(leader) for _ in range(senders)], *([sender(leader, timed)] if timed else [])
            )

    run_virtual(main())
    return len(positions), max(latencies_s[timed])


def test_scattered_batches_of_strong_queries_share_records_under_load():
    (idle_records, idle_s), (busy_records, busy_s) = (confirm(8, queries=[12], load=load) for load in (0, 4))
    assert busy_records < idle_records * 0.7
    assert idle_s < 2.1 * APPEND_S < busy_s < LINGER_MAX_S + 2.1 * APPEND_S


@pytest.mark.parametrize(("senders", "queries"), [(8, [0]), (1, [2, 64])])
def test_single_strong_queries_and_a_lone_sender_of_batches_never_wait(senders, queries):
    assert confirm(senders, queries=queries, load=20) == confirm(senders, queries=queries, load=0)


@pytest.mark.parametrize(
    "call", [lambda leader: leader.position(), lambda leader: leader.submit([request(Add("a", 1))])]
)
def test_no_command_or_single_query_waits_for_batches_of_queries(call):
    _, longest_s = confirm(8, queries=[2, 12, 64], load=4, timed=call)
    assert longest_s < 2.1 * APPEND_S


def test_commands_stay_serializable_under_faults_while_leaders_linger(monkeypatch):
    delays_s, gather = [], GroupCommit.gather
    monkeypatch.setattr(Linger, "load", lambda _: 20.0)
    monkeypatch.setattr(GroupCommit, "gather", lambda self, wait_s: delays_s.append(wait_s) or gather(self, wait_s))
    for seed in range(3):
        verdict = run_concurrently(contended.app, seed, partitions=2 + seed)
        assert isinstance(verdict, Passed), verdict.claim
    assert delays_s
