"""A script of batches, run once by an optimistic worker and once by a plain node, in the order of the log.

Both runs must have the same replies, events and stored keys, including index entries, counts, totals and timers.
"""

from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field

import pytest

from ropewalk.app.database.store.overlay import scan
from ropewalk.app.database.store.schema import KEY_EPOCH, ORIGIN, SCHEMA
from ropewalk.app.node.optimistic import attempts
from ropewalk.app.node.optimistic.messages import MARK
from ropewalk.app.node.optimistic.setup import with_attempts
from ropewalk.app.node.optimistic.shared_memory import ChangeRing
from ropewalk.core.machine import Request
from ropewalk.observability.metrics import APP_ATTEMPTS
from ropewalk.runtime.node.node import open_nodes
from ropewalk.runtime.replicas.worker import Worker
from ropewalk.storage.local.shared_memory import MemoryRpcTransport
from ropewalk.storage.urls import open_engine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.node.optimistic.simulation import SentCall, logged_order, submit
from tests.runtime.replicas.test_replicas import passed


@dataclass
class Batch:
    """Requests that a worker runs together. Before they arrive, `delay_s` pass, and the leader runs `meanwhile`."""

    requests: Sequence[Request]
    meanwhile: Sequence[Request] = ()
    delay_s: int = 0


@dataclass
class Outcome:
    """Each request's result or code of refusal, and how many attempts the leader has taken."""

    results: list[object]
    valid: int
    order: list[int] = field(default_factory=list, compare=False, repr=False)


class InterruptedTransport(MemoryRpcTransport):
    """Awaits `interruption` before it delivers the next batch."""

    interruption = None

    async def ask(self, name, request, *, deadline_s):
        if request.startswith(MARK) and b"SubmitAttempts" in request and (interruption := self.interruption):
            self.interruption = None
            await interruption
        return await super().ask(name, request, deadline_s=deadline_s)


def compare(app, setup, *batches):
    """Run the requests of `setup`, and then the batches. Return their outcomes, if they are those of a serial run."""
    outcomes, stored, events = run_virtual(_run(app, setup, batches, None))
    serial_outcomes, serial_stored, serial_events = run_virtual(_run(app, setup, batches, outcomes))
    assert [each.results for each in outcomes] == [each.results for each in serial_outcomes], "A reply differs."
    assert stored == serial_stored, "The stored keys or values differ."
    assert events == serial_events, "The events differ."
    return outcomes


async def _run(app, setup, batches, optimistic_outcomes):
    loop, rpc, outcomes, leap_ns = virtual_loop(), InterruptedTransport(), [], 0
    is_optimistic = optimistic_outcomes is None

    def clock_ns():
        return loop.now_ns() + leap_ns

    async def interrupt(batch):
        nonlocal leap_ns
        leap_ns += batch.delay_s * 10**9
        await _one_by_one(leader, batch.meanwhile)

    async def no_wait(_):
        return

    service = with_attempts(app.service(), 2, ring=ChangeRing(10**6)) if is_optimistic else app.service()
    async with AsyncExitStack() as stack:
        patches = stack.enter_context(pytest.MonkeyPatch.context())
        log = stack.enter_context(logged_order())
        # On a slow machine, a batch would end early.
        patches.setattr(attempts, "thread_time", lambda: 0.0)
        stack.callback(APP_ATTEMPTS.pop, service.name, None)
        nodes = []
        for number in range(2):
            worker = Worker(number, 2, [service], rpc=rpc, barrier=no_wait, homes={})
            opening = open_nodes([service], open_engine("memory:"), clock_ns=clock_ns, worker=worker, check=False)
            nodes.append((await stack.enter_async_context(opening))[service.name])
        leader, sender = nodes
        # With its first call the worker finds the leader, and with its second it asks for a copy.
        await _one_by_one(sender, [*setup, *setup[-1:]])
        await passed(0.1)
        for number, batch in enumerate(batches):
            ids = [each.id for each in batch.requests]
            if is_optimistic:
                rpc.interruption = interrupt(batch)
                results = await _together(sender, batch.requests)
                assert rpc.interruption is None, "The worker has sent no attempts."
                places = {request_id: place for place, (request_id, _, _) in enumerate(log)}
                valid = sum(request_id in ids and not has_run for request_id, _, has_run in log)
                outcomes.append(Outcome(results, valid, sorted(range(len(ids)), key=lambda each: places[ids[each]])))
            else:
                await interrupt(batch)
                order = optimistic_outcomes[number].order
                results = await _one_by_one(leader, [batch.requests[each] for each in order])
                outcomes.append(Outcome([results[order.index(each)] for each in range(len(ids))], 0))
        [partition] = leader.partitions
        stored = dict(scan(partition.partition.machine.store, b"", None))
        del stored[KEY_EPOCH], stored[ORIGIN], stored[SCHEMA]
        events = (await partition.read_events(0)).events
        return outcomes, stored, [(each.event.kind, each.event.subject, each.event.data) for each in events]


async def _together(node, requests):
    calls = [SentCall(each, 0) for each in requests]
    await submit(node, calls)
    return [each.result for each in calls]


async def _one_by_one(node, requests):
    return [result for each in requests for result in await _together(node, [each])]
