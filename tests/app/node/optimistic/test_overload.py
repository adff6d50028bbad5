"""More callers than a leader has room for wait on their own node, and no follower runs a command in vain."""

import asyncio
from collections import Counter
from itertools import chain

import pytest

from ropewalk.app.node.optimistic.attempts import Attempter
from ropewalk.app.node.optimistic.forwarding import AttemptingPartition
from ropewalk.errors import NotAccepted
from ropewalk.net.disconnects import ClientConnection
from ropewalk.net.resilience import admission
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.net.resilience.limits import ADMISSION_FLOOR
from ropewalk.runtime.calls.dispatch import Dispatch
from ropewalk.runtime.service.handles import Answers
from ropewalk.storage.local.shared_memory import CommonLog, MemoryRpcTransport
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.node.optimistic.test_followers import add, cluster, outcomes, requests_of, stamp, together, warm_up
from tests.http.test_direct_commands import Counted
from tests.runtime.replicas.test_replicas import passed
from tests.support import patient_httpx as httpx

CROWD = 1_024
WINDOW = 288
"""The room of each of three nodes, at the lowest limit."""


def with_full_leader(monkeypatch, scenario, *, append_s):
    """Run a scenario on three nodes, whose leader keeps its lowest limit. It also gets the counts of runs."""
    runs, run, append, delays_s = Counter(), Attempter.run, CommonLog.append, []

    def counted_run(attempter, *arguments):
        runs["on followers"] += len(results := run(attempter, *arguments))
        return results

    async def slow_append(log, payload):
        await passed(sum(delays_s))
        return await append(log, payload)

    async def main():
        async with cluster() as nodes:
            nodes[0].partitions[0].call_queue.admission.limit = ADMISSION_FLOOR
            for follower in 1, 2, 1:
                await warm_up(nodes[follower])
            monkeypatch.setattr(Attempter, "run", counted_run)
            delays_s.append(append_s)
            await scenario(nodes, runs)

    monkeypatch.setattr(admission, "ADMISSION_STEP", 0)
    monkeypatch.setattr(CommonLog, "append", slow_append)
    run_virtual(main())


def crowd(nodes, command):
    return asyncio.gather(
        *[together(nodes[each], requests_of(command, range(each * CROWD, (each + 1) * CROWD))) for each in range(3)]
    )


@pytest.mark.parametrize("command", [add, stamp], ids=["add", "stamp"])
def test_a_crowd_on_each_node_is_answered_and_the_leader_reruns_nothing(monkeypatch, command):
    async def scenario(nodes, runs):
        results = await crowd(nodes, command)
        assert not [each for own in results for each in own if isinstance(each, Exception)]
        assert outcomes() == {"valid": 2 * CROWD}
        assert runs["on followers"] == 2 * CROWD

    with_full_leader(monkeypatch, scenario, append_s=0.005)


def test_a_call_that_finds_no_room_in_time_is_refused_before_it_runs(monkeypatch):
    async def scenario(nodes, runs):
        results = await crowd(nodes, add)
        answered = [own.count(1) for own in results]
        assert all(0 < each < CROWD for each in answered)
        assert all(each == 1 or isinstance(each, NotAccepted) for own in results for each in own)
        assert runs["on followers"] == sum(answered[1:])
        # Only the answered calls have taken effect.
        for number, result in [*enumerate(chain(*results))][::100]:
            assert await together(nodes[0], requests_of(add, [number])) == [2 if result == 1 else 1]

    with_full_leader(monkeypatch, scenario, append_s=0.4)


def own_calls_beside_crowds(monkeypatch, *, followers=(1, 2), load=1.0, is_distant=False, priority=DEFAULT_PRIORITY):
    """Return how many of a crowd on the leader are answered while each follower's crowd gets three windows."""
    ask, answered = MemoryRpcTransport.ask, []

    async def slow_ask(transport, *arguments, **terms):
        await passed(0.05)
        return await ask(transport, *arguments, **terms)

    async def scenario(nodes, _):
        monkeypatch.setattr(MemoryRpcTransport, "ask", slow_ask)
        virtual_loop().simulated_load, counts = load, Counter()

        def send(node, calls):
            def receive(_, outcomes):
                counts[node] += sum(isinstance(outcome, Answers) for _, outcome in outcomes)

            partition, terms = nodes[node].partitions[0], (60, priority if node else DEFAULT_PRIORITY)
            for first in range(node * 10_000, node * 10_000 + calls, 32):
                requests = requests_of(add, range(first, first + 32))
                Dispatch(requests, [None] * 32, *terms, receive, asyncio.create_task).submit({partition: range(32)})

        async def answers(calls):
            for _ in range(1_000):
                if min(counts[each] for each in followers) >= calls:
                    return
                await passed(0.002)
            raise AssertionError(f"The calls have stalled: {counts}")

        # A follower learns its window from its first answer.
        for each in followers:
            send(each, 32)
        await answers(32)
        for each in followers:
            if is_distant:
                nodes[each].partitions[0].remote._round_trip_s = 0.05
            send(each, 5 * WINDOW)
        # Its second window is the first to report a backlog.
        await answers(32 + WINDOW + 1)
        before = counts[1]
        send(0, 5 * WINDOW)
        await answers(before + 3 * WINDOW)
        answered.append(counts[0])
        # The followers' crowds end first, and then hold nothing back.
        await passed(1)
        assert counts[0] == 5 * WINDOW

    with_full_leader(monkeypatch, scenario, append_s=0.002)
    return answered[0]


def test_a_saturated_leader_keeps_its_own_calls_to_their_share_while_those_of_its_followers_wait(monkeypatch):
    share = 0.7 * 3 * WINDOW
    assert share <= own_calls_beside_crowds(monkeypatch) <= share + WINDOW


@pytest.mark.parametrize(
    "case", [{"load": 0.5}, {"is_distant": True}, {"followers": [1]}, {"priority": Priority.BULK}], ids=min
)
def test_a_leader_does_not_hold_its_own_calls_back_in_vain(monkeypatch, case):
    assert own_calls_beside_crowds(monkeypatch, **case) == 5 * WINDOW


def test_a_critical_call_passes_the_crowd_on_every_node(monkeypatch):
    async def scenario(nodes, _):
        crowded, loop = crowd(nodes, add), asyncio.get_running_loop()
        await passed(0.01)
        began_s = loop.time()
        critical = [
            nodes[each].partitions[0].submit(requests_of(add, [-each - 1]), priority=Priority.CRITICAL)
            for each in range(3)
        ]
        await asyncio.gather(*critical)
        assert loop.time() - began_s <= 3 * 0.05
        assert not crowded.done()
        await crowded

    with_full_leader(monkeypatch, scenario, append_s=0.05)


def test_a_forwarded_call_that_waits_beyond_its_first_attempt_takes_effect_once(monkeypatch):
    async def scenario(nodes, runs):
        monkeypatch.setattr(AttemptingPartition, "_only_forwards", lambda *_: True)
        began_s = asyncio.get_running_loop().time()
        assert await crowd(nodes, add) == [[1] * CROWD] * 3
        assert asyncio.get_running_loop().time() - began_s > 1.2
        assert not runs

    with_full_leader(monkeypatch, scenario, append_s=0.15)


def test_a_call_that_waits_on_a_follower_is_dropped_if_it_is_withdrawn_or_its_caller_has_left(monkeypatch):
    async def scenario(nodes, _):
        crowded, partition, outcomes = crowd(nodes, add), nodes[1].partitions[0], {}
        clients = [ClientConnection() for _ in range(6)]

        def dispatched(*numbers):
            def receive(_, ended):
                outcomes.update({numbers[place]: type(outcome).__name__ for place, outcome in ended})

            requests, own = requests_of(add, [~each for each in numbers]), [clients[each] for each in numbers]
            dispatch = Dispatch(requests, own, 60, Priority.INTERACTIVE, receive, asyncio.create_task)
            dispatch.submit({partition: range(len(numbers))})
            return dispatch

        async def submit(number):
            with clients[number].behind(None):
                await partition.submit(requests_of(add, [~number]), deadline_s=60)

        await passed(0.01)
        # A task may outlive the request that has started it.
        clients[2].leave()
        mixed, cancelled = dispatched(0, 1, 2), dispatched(3)
        alone = [asyncio.gather(submit(each), return_exceptions=True) for each in (4, 5)]
        await passed(0.05)
        mixed.withdraw(0)
        clients[1].leave()
        cancelled.cancel()
        alone[0].cancel()
        clients[5].leave()
        await asyncio.gather(crowded, alone[0], return_exceptions=True)
        await passed(1)
        assert await together(nodes[0], requests_of(add, [~each for each in range(6)])) == [1, 1, 2, 1, 1, 1]
        assert outcomes == {0: "NotAccepted", 1: "NotAccepted", 2: "Answers", 3: "OutcomeUnknown"}
        assert [type(each) for each in await alone[1]] == [NotAccepted]
        assert [each._unanswered for each in (partition.remote, *partition.remote._windows.values())] == [0] * 4

    with_full_leader(monkeypatch, scenario, append_s=0.1)


@pytest.mark.parametrize("node", [0, 1], ids=["leader", "follower"])
def test_a_batch_of_a_connected_app_waits_for_its_calls_that_wait_for_room(monkeypatch, node):
    async def scenario(nodes, _):
        crowded = crowd(nodes, add)
        await passed(0.01)
        # The first call is declined, so the batch has an outcome at once.
        calls = [{"name": name, "arguments": {"id": -1}} for name in ("none", "add")]
        transport = httpx.ASGITransport(Counted(nodes[node]))
        async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as http:
            declined, added = (await http.post("/commands/-/batch", json=calls)).json()["outcomes"]
        await crowded
        assert (declined, added.get("result"), added.get("problem")) == ({}, 1, None)

    with_full_leader(monkeypatch, scenario, append_s=0.1)
