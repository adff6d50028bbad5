"""The task of each process that runs the new runs of the `shards` that it leads, or hands them to the job queue.

Promise:    a run begins here only if its queue would give it to this worker, and that has room.
Checked by: tests/app/callables/workflows/test_run_shards.py
"""

import asyncio
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final

from ropewalk.coordination.jobs.own_worker import direct_attempts, own_worker
from ropewalk.coordination.workflows import direct_starts
from ropewalk.coordination.workflows.direct_runs import NO_HOLDER
from ropewalk.coordination.workflows.limits import RUNS_PAGE_MAX
from ropewalk.coordination.workflows.messages import Grant, GrantedJobs, run_of_job
from ropewalk.coordination.workflows.shards import OFFERS
from ropewalk.core.codec import decode_value, encode_message
from ropewalk.core.machine import NO_ID, Request
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host.tasks import open_tasks
from ropewalk.net.resilience.admission import Priority
from ropewalk.observability.traces import local_headers, told_headers
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import EventWatch
from ropewalk.storage.ports.read_levels import ANY_STALENESS

_LOOK_S: Final = 0.1
"""How soon a process notices that it leads a shard, or tries again after an error."""


async def serve_led_shards(node: Node, journal: Node, queues: Collection[str]) -> None:
    """Take the offers of each shard while this process leads it, until cancelled."""
    await journal.topology.wait_until(lambda: len(journal.partitions) > 1)
    serving: dict[int, asyncio.Task[None]] = {}
    async with open_tasks() as tasks:
        while True:
            for replica in journal.local_replicas:
                number = replica.identity.partition
                if number and replica.leads and (number not in serving or serving[number].done()):
                    serving[number] = tasks.create_task(_serve(node, replica, queues))
            await asyncio.sleep(_LOOK_S)


async def _serve(node: Node, shard: LocalPartition, queues: Collection[str]) -> None:
    """Take a shard's offers until another process leads it, or a call fails."""
    with suppress(NotAccepted, OutcomeUnknown):
        async with shard.subscribe(OFFERS) as watch:
            while True:
                page = await direct_starts.list_direct(shard, ANY_STALENESS)
                if earlier := {each.id: b"" for each in page if each.holder == NO_HOLDER}:
                    await _take(node, shard, queues, earlier)
                if not earlier or len(page) < RUNS_PAGE_MAX:
                    break
            while shard.leads:
                if offers := await _next_offers(shard, watch):
                    await _take(node, shard, queues, offers)


async def _next_offers(shard: LocalPartition, watch: EventWatch) -> dict[str, bytes]:
    """Return the ids of some new runs, each with the context of its start's trace. Return none after a while."""
    offers: dict[str, bytes] = {}
    with suppress(TimeoutError):
        async with asyncio.timeout(10 * _LOOK_S):
            while not offers or (watch.has_news and len(offers) < RUNS_PAGE_MAX):
                offer = await watch.event(deadline_s=20 * _LOOK_S)
                context = shard.partition.traces.of_events(offer.number, 1).get(offer.number, b"")
                offers[decode_value(offer.event.data, str)] = context
    return offers


async def _take(node: Node, shard: LocalPartition, queues: Collection[str], offers: Mapping[str, bytes]) -> None:
    """Begin as many of some offered runs as the node's worker can, and have the others enqueued."""
    attempts, worker = await direct_attempts(node, queues), own_worker(node)
    grant = Grant([*offers], NO_HOLDER, [], 0)
    if worker is not None:
        # The grants of the other shards that this process leads may be under way.
        shards = node.companions[shard.identity.service].local_replicas
        room = worker.unclaimed_room // max(1, sum(each.leads for each in shards if each.identity.partition))
        grant = Grant([*offers], direct_starts.new_holder(worker), [*attempts], room)
    try:
        answers = await shard.submit([Request(NO_ID, encode_message(grant))], priority=Priority.CRITICAL)
    except OutcomeUnknown:
        direct_starts.give_back(node, offers, grant.holder)
        raise
    for job in decode_value(answers.replies[0] or b"", GrantedJobs).jobs:
        id_ = run_of_job(job.id) or ""
        trace = (told_headers(context) or local_headers(context)) if (context := offers[id_]) else {}
        if not attempts[job.queue].begin(job, trace):
            direct_starts.give_back(node, [id_], grant.holder)
