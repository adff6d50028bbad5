"""The jobs that stand for the tasks of sagas: their ids, queues and settings.

The task `o1/card/1` of the kind `charge` is the job `task/o1/card/1` in the queue `task:charge`. The job only names
its task. The data stays in the saga, so the queue neither stores nor shows it.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/sagas/test_task_jobs.py
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from ropewalk.coordination.jobs.messages import Enqueue, QueueSettings
from ropewalk.coordination.sagas.messages import TaskName
from ropewalk.core.codec import checksum

QUEUE_PREFIX: Final = "task:"
JOB_PREFIX: Final = "task/"

PAUSE_S: Final = 1
PAUSE_MAX_S: Final = 30
"""First and longest retry delay after a handler raises. A recovery may go unnoticed for that long."""

_KEY_CHARS_MAX: Final = 400
"""The length at which a task's key is shortened in its job's id. The name of a step has no limit."""


class TaskLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits for one kind of task, over all workers. A limit of 0 means none.

    At most `at_once` tasks are leased at a time, and at most `rate` are handed out within any `period_s` seconds.
    """

    at_once: int = 0
    rate: int = 0
    period_s: int = 1


class TaskArguments(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The arguments of a task's job: the task, and the headers that continue the trace of its cause."""

    task: TaskName
    trace: Mapping[str, str] = {}


ARGUMENTS: Final = msgspec.json.Decoder(TaskArguments)


def job_id(id_: str, step: str, tries: int) -> str:
    """Return the id of the job for one attempt of a saga's step."""
    key = f"{id_}/{step}/{tries}"
    return JOB_PREFIX + (key if len(key) <= _KEY_CHARS_MAX else key[:_KEY_CHARS_MAX] + checksum(key.encode()).hex())


def job_of(name: TaskName) -> str:
    """Return the id of a task's job."""
    return job_id(name.id, name.step, name.tries)


def queue_settings(kind: str, limits: TaskLimits | None = None) -> QueueSettings:
    """Return the settings of a kind's queue. Its jobs are retried until their tasks are answered."""
    limits = limits or TaskLimits()
    return QueueSettings(
        f"{QUEUE_PREFIX}{kind}",
        tries=0,
        at_once=limits.at_once,
        rate=limits.rate,
        rate_period_ns=limits.period_s * 10**9 if limits.rate else 0,
        pause_ns=PAUSE_S * 10**9,
        pause_max_ns=PAUSE_MAX_S * 10**9,
        # A saga's id may be used again, and then its tasks need new jobs.
        kept_ns=0,
    )


def enqueue_command(name: TaskName, trace: Mapping[str, str], limits: TaskLimits | None) -> Enqueue:
    """Return the command that adds a task's job, unless it exists."""
    settings = queue_settings(name.kind, limits)
    return Enqueue(job_of(name), settings.name, msgspec.json.encode(TaskArguments(name, trace)), settings=settings)
