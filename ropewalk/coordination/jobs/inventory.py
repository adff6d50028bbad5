"""The jobs that a purge keeps: see `ropewalk.runtime.service.retained_data`.

Checked by: tests/access/test_purge_report.py
"""

import asyncio

from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.owners import WORKFLOW_QUEUES
from ropewalk.coordination.jobs.state import FAILED, JOB_ROWS, JOBS, TIMERS
from ropewalk.coordination.jobs.transitions import is_retention_timer, timer_ns
from ropewalk.runtime.service.retained_data import RetainedData


async def retained_jobs(machine: JobMachine) -> list[RetainedData]:
    """Count the jobs that have their arguments. The activations of workflows have none."""
    ended = unfinished = failed = until_ns = 0
    for keys, rows in machine.store.frozen_rows():
        for key, row in zip(keys, rows, strict=True):
            if key.startswith(JOBS):
                job = JOB_ROWS.decode(row)
                ended += job.state.has_ended
                unfinished += not (job.state.has_ended or job.queue.startswith(WORKFLOW_QUEUES))
            elif key.startswith(FAILED):
                failed += 1
            elif key.startswith(TIMERS) and is_retention_timer(key):
                until_ns = timer_ns(key) - machine.offset_ns
        await asyncio.sleep(0)
    return [
        RetainedData.expiring("finished jobs", ended - failed, until_ns),
        RetainedData("failed jobs", failed, removed_by="ropewalk job cancel"),
        RetainedData("unfinished jobs", unfinished),
    ]
