"""The tasks that move an app's `event_gate`, so that a timer runs after the events from before its time.

The first partition's leader runs the subscriptions, and closes all gates if one falls behind. Each leader opens its
own gate, once the subscriptions have caught up. While all are current, nothing is asked of a source.

Promise:    a timer waits for earlier events after a start, a takeover or a backlog, as long as `event_progress` does.
Not given:  that for an event from the last second or two before the timer, or before a failover of the first
            partition.
Checked by: tests/app/node/background/test_timers_behind_events.py
"""

import asyncio
from contextlib import suppress
from typing import Final, NoReturn, cast

import msgspec

from ropewalk.app.database.messages import Call
from ropewalk.app.database.transactions.event_gate import MOVE_EVENT_GATE, stored_event_gate
from ropewalk.app.node.admin.repair_calls import send_built_in
from ropewalk.app.node.background.event_progress import backlog_signal, wait_for_events
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.machine import NO_ID
from ropewalk.core.partitioning import count_of
from ropewalk.errors import RopewalkError
from ropewalk.host.retry_loops import schedule
from ropewalk.host.tasks import open_tasks
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import PartitionHandle
from ropewalk.runtime.service.scatter_gather import ask_each

_LOOKS_S: Final = (0.01, 0.05, 0.1, 0.2, 0.5)
"""The pauses between looks at the local gates. They are closed at a start."""

_GRACE_S: Final = 0.5
"""A burst of events that is handled this quickly is no backlog."""


async def close_gates(node: Node) -> NoReturn:
    """Close the gates of all partitions whenever a subscription has fallen behind."""

    async def close(number: int) -> None:
        # A partition that is down closes its gate in its next term.
        with suppress(RopewalkError):
            await _move_gate(node, node.partitions[number], None)

    may_be_behind = backlog_signal(node)
    while True:
        await may_be_behind.wait()
        may_be_behind.clear()
        try:
            async with asyncio.timeout(_GRACE_S):
                await wait_for_events([node])
        except TimeoutError:
            await ask_each(node.partitions[: count_of(node.partitioning)], close)
            await wait_for_events([node])
        await asyncio.sleep(_GRACE_S)


async def open_gates(node: Node) -> NoReturn:
    """Move the closed gates of the partitions that this process leads, until they open."""
    steps: dict[str, asyncio.Task[None]] = {}
    pauses_s = schedule(_LOOKS_S)
    async with open_tasks() as tasks:
        while True:
            for replica in filter(_is_closed, node.local_replicas):
                if replica.log_name not in steps or steps[replica.log_name].done():
                    steps[replica.log_name] = tasks.create_task(_catch_up(node, replica))
            await asyncio.sleep(next(pauses_s))


def _is_closed(replica: LocalPartition) -> bool:
    return replica.leads and stored_event_gate(cast(AppMachine, replica.partition.machine).store).closed_until_ns > 0


async def _catch_up(node: Node, replica: LocalPartition) -> None:
    with suppress(RopewalkError):
        while _is_closed(replica):
            began_ns = max(replica.clock_ns(), replica.partition.time_ns)
            is_handled = await wait_for_events([node])
            now_ns = max(replica.clock_ns(), replica.partition.time_ns)
            await _move_gate(node, replica, began_ns if is_handled else now_ns)


async def _move_gate(node: Node, partition: PartitionHandle, handled_ns: int | None) -> None:
    await send_built_in(node, Call(MOVE_EVENT_GATE, msgspec.json.encode(handled_ns)), NO_ID, None, partition)
