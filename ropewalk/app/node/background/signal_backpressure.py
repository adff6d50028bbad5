"""Slows a subscription down to the pace of the workflows that its handlers signal.

Handlers run much faster than a workflow reads its queue. So a subscription takes small pages,
and waits while a run's queue is half full.

Promise:    a backlog doesn't overflow the queue of a run that keeps reading, if each event gives it one signal.
Not given:  a wait for a run that has read nothing for `_PATIENCE_S`. It may itself wait for a later event.
Checked by: tests/events/kafka/test_source.py
"""

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast

from ropewalk.app.callables.registry import Registry
from ropewalk.app.node.background.message_barrier import wait_for_messages
from ropewalk.coordination.workflows.limits import SIGNALS_MAX
from ropewalk.core.limits import EVENTS_READ_MAX
from ropewalk.errors import RopewalkError
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition

if TYPE_CHECKING:
    from ropewalk.coordination.workflows.machine import WorkflowMachine

_PAGE_LIMIT: Final = SIGNALS_MAX // 4

_PATIENCE_S: Final = 30.0
_POLL_S: Final = 0.05


class SignalBackpressure:
    """One subscription's view of the queues of the runs on its node."""

    def __init__(self, code: Registry, node: Node) -> None:
        apps = {code.name: code, **code.colocated}
        names = [
            f"{name}-workflows"
            for name, app in apps.items()
            if any(each.queued_names for each in app.workflows.values())
        ]
        self._node, self._journals = node, [node.companions[each] for each in names if each in node.companions]
        self._unchecked = _PAGE_LIMIT
        self._queues: dict[str, tuple[int, float]] = {}
        """The length of each long queue, and when it was first seen or has last shrunk."""

    @property
    def page_limit(self) -> int:
        """The maximum number of events in a page."""
        return _PAGE_LIMIT if self._journals else EVENTS_READ_MAX

    def note_event(self) -> None:
        """Count an event that a handler gets."""
        self._unchecked += 1

    async def wait(self) -> None:
        """Wait until the runs have room for another page. Call this when the handlers have run."""
        if not self._journals or 2 * self._unchecked < _PAGE_LIMIT:
            return
        self._unchecked = 0
        # A journal that is down must not stop the events that have nothing to do with it.
        with suppress(TimeoutError, RopewalkError):
            async with asyncio.timeout(_PATIENCE_S):
                has_shards = any(len(each.partitions) > 1 for each in self._journals)
                await wait_for_messages(self._node, self._journals, hops=3 if has_shards else 2)
            while await self._has_busy_reader():
                await asyncio.sleep(_POLL_S)

    async def _has_busy_reader(self) -> bool:
        now_s, queues = asyncio.get_running_loop().time(), {}
        for partition in [each for journal in self._journals for each in journal.partitions]:
            for id_, length in (await _LONG_QUEUES.of(partition, None, on_leader=True)).items():
                before, since_s = self._queues.get(id_, (length, now_s))
                queues[id_] = length, now_s if length < before else since_s
        self._queues = queues
        return any(now_s - since_s < _PATIENCE_S for _, since_s in queues.values())


async def _long_queues(replica: LocalPartition, _: None) -> dict[str, int]:
    return cast("WorkflowMachine", replica.partition.machine).long_queues


_LONG_QUEUES: Final = Inspection("workflows.long_queues", _long_queues, question=None, result=dict[str, int])
