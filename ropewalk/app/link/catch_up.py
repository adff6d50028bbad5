"""The catch-up after an outage: the calls that have waited in PostgreSQL take turns with the overdue timers.

    the outbox      pay 12:01   pay 12:03                   pay 12:07
    the queue                               expire 12:05                 expire 12:09

All partitions begin with their queues held: see `transactions.link_gate`. Before a call that is later than the next
timer, the earlier calls run, and then all queues up to the call's time.

Promise:    after a restart, linked commands and timers run in the order of their times, on any partitions.
Not given:  that if the link has stalled, or if a partition has kept its leader.
Checked by: tests/app/link/test_catch_up.py
"""

import asyncio
import logging
import math
from contextlib import suppress
from typing import Final, NamedTuple, cast

import msgspec

from ropewalk.app.admin.repair_calls import send_built_in
from ropewalk.app.background.event_delivery import wait_for_inbox
from ropewalk.app.background.link_progress import RelayProgress
from ropewalk.app.calls.rerouting import active_partitions
from ropewalk.app.following.messages import LinkedCall, LinkEntry
from ropewalk.app.machine import AppMachine
from ropewalk.app.messages import Call
from ropewalk.app.store.schema import QUEUE, QUEUE_END
from ropewalk.app.transactions import queue
from ropewalk.app.transactions.link_gate import SET_GATE, GateChange, LinkGate, stored_gate
from ropewalk.core.machine import NO_ID
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.runtime.handles import PartitionHandle
from ropewalk.runtime.inspections import Inspection
from ropewalk.runtime.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.scatter_gather import ask_each

LOG = logging.getLogger("ropewalk")

_POLL_S: Final = 0.001


class _GatedQueue(NamedTuple):
    gate: LinkGate
    time_ns: int
    due_ns: int | None


class LinkCatchUp:
    """One relay's control of all partitions' gates. They hold their queues while it `is_active`."""

    def __init__(self, node: Node, progress: RelayProgress) -> None:
        self._node, self._progress = node, progress
        self.is_active, self.began_s = True, asyncio.get_running_loop().time()
        self._is_outdated: bool | None = None
        self._held_ns = self._restart_ns = 0
        self._due_ns: float = math.inf

    async def begin(self) -> None:
        """Bring the queues to one time, or release them if nothing is overdue. Repeat it after any error."""
        if times := await self._hold_all(0):
            self._restart_ns = self._restart_ns or max(each.time_ns for each in await self._queues())
            await self._advance(max(times))

    def is_after_timer(self, entry: LinkEntry) -> bool:
        """Return True for a call that must wait for `run_timers_before`."""
        return self.is_active and _time_of(entry) >= self._due_ns

    async def run_timers_before(self, entry: LinkEntry | None) -> None:
        """Run the delivered commands, and then the timers that were due before an entry, or else all."""
        if self.is_active:
            await self.wait_for_commands()
            await self._advance(self._restart_ns if entry is None else min(_time_of(entry), self._restart_ns))

    async def wait_for_commands(self) -> None:
        """Wait until all queues have run up to the held time. Raises NotAccepted when the link has stalled."""
        try:
            async with asyncio.timeout_at(self._progress.stalls_at_s):
                await wait_for_inbox(self._node, poll_s=_POLL_S, until_ns=self._held_ns)
        except TimeoutError:
            raise NotAccepted("An overdue command has not run yet. It may be waiting for an index.") from None

    async def end(self) -> None:
        """Release the queues."""
        if self.is_active:
            self.is_active = False
            await self._update_gates()

    async def mark_outdated(self, is_outdated: bool) -> None:
        """Stop or allow the app's commands."""
        if is_outdated != self._is_outdated:
            self._is_outdated = is_outdated
            await self._update_gates()

    async def supervise(self, every_s: float) -> None:
        """Renew the holds until the link stalls. Afterwards, end the hold of each new leader."""
        while True:
            await asyncio.sleep(every_s)
            if self.is_active and self._progress.has_stalled:
                LOG.warning("The link of %s has stalled, so overdue timers run before its calls.", self._node.name)
                self.is_active = False
            await self._update_gates()

    async def _advance(self, time_ns: int) -> None:
        if not await self._hold_all(time_ns):
            return
        before_ns, self._held_ns = self._held_ns, max(self._held_ns, time_ns)
        if before_ns and time_ns > before_ns:
            await self.wait_for_commands()
            self._progress.progressed_s = asyncio.get_running_loop().time()
        self._due_ns = min(each.due_ns or math.inf for each in await self._queues())
        if self._due_ns > self._restart_ns or time_ns >= self._restart_ns:
            await self.end()

    async def _hold_all(self, time_ns: int) -> list[int]:
        """Return the partitions' held times, or end the catch-up if one is not held."""
        partitions, change = await active_partitions(self._node), GateChange(True, time_ns)
        if not all(times := await ask_each(partitions, lambda number: self._send(partitions[number], change))):
            await self.end()
        return [*times] if self.is_active else []

    async def _update_gates(self) -> None:
        async def update(number: int) -> None:
            # A partition that is down must not stop the link. `supervise` tries again.
            with suppress(RopewalkError):
                gate = (await _QUEUE.of(partitions[number], None, on_leader=True)).gate
                if gate.held_until_ns or self._is_outdated not in (None, gate.is_outdated):
                    await self._send(partitions[number], GateChange(self.is_active, 0, self._is_outdated))

        with suppress(RopewalkError):
            partitions = await active_partitions(self._node)
            await ask_each(partitions, update)

    async def _queues(self) -> list[_GatedQueue]:
        return [await _QUEUE.of(each, None, on_leader=True) for each in await active_partitions(self._node)]

    async def _send(self, partition: PartitionHandle, change: GateChange) -> int:
        reply, _ = await send_built_in(
            self._node, Call(SET_GATE, msgspec.json.encode(change)), NO_ID, None, partition
        )
        return int(reply)


def _time_of(entry: LinkEntry) -> int:
    created = entry.created_at if isinstance(entry, LinkedCall) else None
    return queue.nanoseconds(created - queue.EPOCH) if created else 0


async def _gated_queue(replica: LocalPartition, _: None) -> _GatedQueue:
    """Return a partition's gate and time, and when the first command that it holds is due."""
    store = cast(AppMachine, replica.partition.machine).store
    gate = stored_gate(store)
    held = store.page(QUEUE + (gate.time_ns + 1).to_bytes(8), QUEUE_END, limit=1) if gate.held_until_ns else []
    return _GatedQueue(gate, replica.partition.time_ns, queue.due_ns_of(held[0][0]) if held else None)


_QUEUE: Final = Inspection("app.link_gate", _gated_queue, question=None, result=_GatedQueue)
