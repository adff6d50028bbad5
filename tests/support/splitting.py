"""Splits an open node's app while it serves: `await split(node, partitions=4)`, or with `key=`."""

import asyncio

import msgspec

from ropewalk.app.state_machine.splits.requests import begin_call
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.partitioning import count_of
from ropewalk.runtime.calls.inspections import Inspection
from tests.support.waiting import Wait


async def _is_splitting(local, _):
    return local.partition.machine.topology.is_splitting


_IS_SPLITTING = Inspection("tests.is_splitting", _is_splitting, question=None, result=bool)


async def begin_split(node, **target):
    """Begin a split, and return once the node has the new partitions' handles."""
    await node.refresh_topology()
    before = node.topology.logs
    answers = await node.submit([Request(NO_ID, msgspec.msgpack.encode(begin_call(**target)))], deadline_s=60)
    await node.refresh_topology(deadline_s=60)
    assert node.topology.logs > before, answers.replies


async def wait_for_split(node, *, spare=0):
    """Wait until the split in progress has ended. Partition 0 must be led in this process, by any node."""
    async with asyncio.timeout(120):
        wait = Wait()
        while await _IS_SPLITTING.of(node.partitions[0], None, deadline_s=60, on_leader=True):
            await wait.pause()
    await node.refresh_topology(deadline_s=60)
    assert count_of(node.partitioning) == len(node.partitions) - spare


async def split(node, **target):
    await begin_split(node, **target)
    await wait_for_split(node)
