"""Requests that are submitted together end independently."""

import asyncio
from uuid import uuid4

import msgspec
import pytest

from ropewalk.core.machine import Request
from ropewalk.errors import OutcomeUnknown
from ropewalk.host.tasks import open_tasks
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY
from ropewalk.runtime.calls.dispatch import Dispatch
from ropewalk.runtime.calls.placed_partition import PlacedPartition
from tests.app.state_machine.spanning_commands.test_faults import A, C, Story, add, usual_bounds  # noqa: F401
from tests.runtime.calls.test_remote_partition import run_batched
from tests.runtime.partition.test_leader import seconds_pass
from tests.runtime.service.test_handles import added
from tests.support.waiting import until


def submitted(partition, requests, start_task=asyncio.create_task):
    outcomes, connections = [], [None] * len(requests)
    dispatch = Dispatch(requests, connections, 60, DEFAULT_PRIORITY, lambda _, new: outcomes.extend(new), start_task)
    dispatch.submit({partition: range(len(requests))})
    return dispatch, outcomes


@pytest.mark.usefixtures("usual_bounds")
def test_a_command_that_waits_for_a_lock_does_not_hold_back_the_replies_of_its_batch():
    async def story(s):
        await s.fill()
        s.take_down(2)
        calls = [add.call_from(msgspec.json.encode({"home": A[0], "keys": [key]})) for key in (C[0], A[0], C[1])]
        _, outcomes = submitted(s.leader(0), [Request(uuid4().bytes, msgspec.msgpack.encode(each)) for each in calls])
        await seconds_pass(0.3)
        assert [number for number, _ in outcomes] == [1]
        await s.recover()
        await seconds_pass(5)
        assert [number for number, _ in outcomes] == [1, 0, 2]

    Story(story)


@pytest.mark.parametrize("is_shutdown", [False, True])
def test_a_request_that_is_cancelled_before_its_rpc_is_not_sent_and_gets_an_outcome(is_shutdown):
    async def body(_, caller, transport):
        async with open_tasks() as tasks:
            dispatch, outcomes = submitted(PlacedPartition(None, caller, int), [*added(1)], tasks.create_task)
            for each in tasks.running if is_shutdown else [dispatch]:
                each.cancel()
        await until(lambda: outcomes)
        assert ([type(each) for _, each in outcomes], transport.batches) == ([OutcomeUnknown], [])

    run_batched(body)
