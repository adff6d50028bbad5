"""The task that marks the runs of dropped workflows, and continues them after a rollback: see `dropped_runs`.

It reads the list of runs once in a term. A run that starts or wakes later has an activation that no worker takes, so
after that it watches only the dropped workflows' queues.

Checked by: tests/app/callables/workflows/test_dropped_workflows.py
"""

import asyncio
from collections.abc import Collection, Iterable
from functools import partial
from typing import Final, cast

from ropewalk.coordination.jobs import client as jobs
from ropewalk.coordination.jobs.messages import JobPage, JobState, ListJobs
from ropewalk.coordination.workflows import client
from ropewalk.coordination.workflows.dropped_runs import UNDER_WAY, change_for, marking
from ropewalk.coordination.workflows.limits import RUNS_PAGE_MAX
from ropewalk.coordination.workflows.machine import WorkflowMachine
from ropewalk.coordination.workflows.messages import Operate, queue_name, run_of_job
from ropewalk.coordination.workflows.state import State
from ropewalk.host.retry_loops import retry
from ropewalk.host.tasks import open_tasks
from ropewalk.http.companions import call_companion
from ropewalk.runtime.node.node import Node

_PAGE_PAUSE_S: Final = 0.02
"""Leaves most of the time to calls while a long list of runs is read."""

_POLL_S: Final = 10.0
"""Shorter than the time after which a queue without a worker needs attention."""


async def follow_drops(node: Node, journal: Node, *, dropped: Collection[str], defined: Collection[str]) -> None:
    """Keep exactly the runs of the `dropped` workflows marked, for as long as this node leads their journal."""
    states: list[State] = [*UNDER_WAY] if dropped else []
    machines = [cast(WorkflowMachine, each.partition.machine) for each in journal.local_replicas]
    if defined and (len(machines) < len(journal.partitions) or any(each.has_dropped_runs for each in machines)):
        states.append(State.STUCK)
    for state in states:
        await retry(partial(_change_listed, node, journal, state, dropped, defined), pause_s=_POLL_S)
    while dropped:
        await asyncio.sleep(_POLL_S)
        for name in sorted(dropped):
            await retry(partial(_mark_activated, node, journal, name), pause_s=_POLL_S)


async def _change_listed(
    node: Node, journal: Node, state: State, dropped: Collection[str], defined: Collection[str]
) -> None:
    after = ""
    while page := await client.workflows(node, state=state, after=after, limit=RUNS_PAGE_MAX):
        await _submit(journal, filter(None, (change_for(run, dropped=dropped, defined=defined) for run in page)))
        after = page[-1].id
        await asyncio.sleep(_PAGE_PAUSE_S)


async def _mark_activated(node: Node, journal: Node, workflow: str) -> None:
    page = await jobs.read(node, ListJobs(queue_name(workflow), JobState.WAITING), JobPage)
    ids = filter(None, (run_of_job(job.id) for job in page.items))
    await _submit(journal, [marking(id_, workflow) for id_ in ids])


async def _submit(journal: Node, commands: Iterable[Operate]) -> None:
    """Apply commands together. One is refused if its run has changed meanwhile, which needs no further step."""
    async with open_tasks() as tasks:
        for command in commands:
            tasks.create_task(call_companion(journal, command))
