"""Schedules that start workflow runs. A due time enqueues a short job, which starts the run with its own id.

Checked by: tests/coordination/workflows/test_delegation.py
"""

from collections.abc import Callable
from datetime import datetime
from typing import Final, cast

import msgspec

from ropewalk.coordination.jobs.messages import Enqueue, LeasedJob, QueueSettings, ScheduleSettings
from ropewalk.coordination.jobs.schedules import Schedule
from ropewalk.coordination.jobs.worker import JobKind, WorkerContext
from ropewalk.coordination.workflows.client import SUFFIX, submit_start
from ropewalk.coordination.workflows.flow import Function
from ropewalk.coordination.workflows.limits import RUN_ID_CHARS_MAX
from ropewalk.coordination.workflows.messages import GetSummary, Start, Summary
from ropewalk.coordination.workflows.state import State
from ropewalk.core.codec import checksum
from ropewalk.http.companions import ask_as, companion_of
from ropewalk.runtime.service.handles import ServiceHandle

STARTS: Final = "workflow-starts"
"""The queue of the jobs that start scheduled runs."""

_ENDED: Final = (State.COMPLETED, State.COMPENSATED, State.ABANDONED)


def workflow_schedule(
    workflow: Function | str,
    cron: str,
    *,
    tz: str = "UTC",
    missed: str = "latest",
    overlap: str = "skip",
    input_of: Callable[[datetime], object] = lambda due: due,
) -> Schedule:
    """Return a schedule for `with_workflows` that starts a run at each due time, by default with that time as input.

    With `overlap="skip"`, no run starts while the previous one has not ended. Raises Rejected for invalid settings.
    """
    name = workflow if isinstance(workflow, str) else workflow.__name__

    def job(id_: str, due: datetime) -> Enqueue:
        arguments = msgspec.json.encode(Start(run_id_of(id_), name, input_of(due)))
        return Enqueue(id_, STARTS, arguments, settings=START_KIND.settings)

    return Schedule(ScheduleSettings(name, cron, tz, missed, overlap), job, _is_running)


def run_id_of(job_id: str) -> str:
    """Return the id of the run that a schedule's job starts."""
    return job_id if len(job_id) <= RUN_ID_CHARS_MAX and "/" not in job_id else checksum(job_id.encode()).hex()


def start_in(job: LeasedJob) -> Start:
    """Return the command that a schedule's job stands for."""
    return msgspec.json.decode(job.arguments, type=Start)


async def _start(context: WorkerContext, job: LeasedJob) -> bytes:
    await submit_start(cast(ServiceHandle, context.at), start_in(job), is_keyed=False)
    return b"null"


async def _is_running(node: ServiceHandle, job_id: str) -> bool:
    own = companion_of(node, SUFFIX, made_by="with_workflows")
    summary: Summary | None = await ask_as(own, GetSummary(run_id_of(job_id)), Summary | None)
    return summary is not None and summary.state not in _ENDED


START_KIND: Final = JobKind(QueueSettings(STARTS), _start, needs_node=True)
