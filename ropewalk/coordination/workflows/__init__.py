"""Durable workflows: async functions that resume from a journal after a crash."""

from typing import TYPE_CHECKING

from ropewalk.exports import lazy_exports

if TYPE_CHECKING:
    from ropewalk.coordination.workflows.client import (
        abandon,
        answer,
        cancel,
        pause,
        resume,
        retry,
        start,
        wait_workflow,
    )
    from ropewalk.coordination.workflows.flow import Flow, WorkflowUsageError, this_step
    from ropewalk.coordination.workflows.schedules import workflow_schedule
    from ropewalk.coordination.workflows.service import job_step, with_workflows
else:
    __getattr__, __dir__ = lazy_exports(__name__)

__all__ = [
    "Flow",
    "WorkflowUsageError",
    "abandon",
    "answer",
    "cancel",
    "job_step",
    "pause",
    "resume",
    "retry",
    "start",
    "this_step",
    "wait_workflow",
    "with_workflows",
    "workflow_schedule",
]
