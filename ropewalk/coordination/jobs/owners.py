"""How operators see the jobs that belong to a workflow's run or to a saga: through their owner.

Pure:       no I/O, clock or randomness.
Checked by: tests/console/test_runs.py
"""

from typing import Final, Literal, NamedTuple

from ropewalk.coordination.jobs.limits import WORKER_LISTED_S

WORKFLOW_QUEUES: Final = "workflow/"
"""The prefix of a workflow's queue. Its jobs are activations: each continues one run until that has to wait."""

START_QUEUE: Final = "workflow-starts"
"""The queue of the jobs that start scheduled runs. Such a job has the id of its run, and matters only if it fails."""

TASK_QUEUES: Final = "task:"
"""The prefix of the queue of one kind of saga tasks."""

OWNED_IDS: Final = ("task/", "workflow/")
"""The prefixes of the ids of jobs that have an owner. The owner's id follows."""


class Owner(NamedTuple):
    """The run or saga that a job belongs to."""

    kind: Literal["run", "saga"]
    id: str

    @property
    def advice(self) -> str:
        """A sentence for an operator who tries to retry or cancel the job."""
        if self.kind == "saga":
            return f"This job is a task of the saga {self.id}. Use `ropewalk saga answer`, `compensate` or `resolve`."
        return f"This job belongs to the workflow run {self.id}. Retry or cancel that run."


def hidden_queues(queue: str | None, state: str | None) -> tuple[str, ...]:
    """Return the prefixes of the queues that a list with this filter leaves out, since it has their runs instead."""
    if queue:
        return ()
    return (WORKFLOW_QUEUES,) if state == "failed" else (WORKFLOW_QUEUES, START_QUEUE)


def is_unserved(queue: str, *, workers: int, running: int, waited_s: int) -> bool:
    """Return True if nobody can run the waiting jobs of a queue. The oldest has waited for `waited_s` seconds.

    Programs may take sagas' tasks over HTTP without being listed as workers, so there only a standstill shows it.
    """
    return not workers and (not queue.startswith(TASK_QUEUES) or (not running and waited_s >= WORKER_LISTED_S))


def owner_of(job_id: str, queue: str, reply_to: str = "") -> Owner | None:
    """Return the owner of a saga's task or of an activation. With `reply_to`, also that of a workflow's step."""
    prefix, _, rest = job_id.partition("/")
    if prefix == "task" and queue.startswith(TASK_QUEUES):
        return Owner("saga", rest.partition("/")[0])
    if prefix == "workflow" and (reply_to or queue.startswith(WORKFLOW_QUEUES)):
        return Owner("run", rest.partition("/")[0])
    return None
