"""The identity of a use of `once_in`: its run's id and incarnation, its step, and its key.

It doesn't depend on `this_step().key`, which a later run may share. Rows outlive a deploy, so neither `row_id` nor
the incarnation of a run that has begun may ever change.

Checked by: tests/app/node/once_in/test_runs.py
"""

import re
from typing import Final

import msgspec

from ropewalk.coordination.jobs.messages import LeasedJob
from ropewalk.coordination.jobs.shard_marks import unmarked
from ropewalk.coordination.workflows.dispatch import is_child_id
from ropewalk.coordination.workflows.flow import StepIdentity
from ropewalk.coordination.workflows.messages import JOB_PREFIX
from ropewalk.core.codec import checksum

_DUE_TIME: Final = re.compile(r"\w+@[-0-9T:]+Z")


def identity_of(job: LeasedJob) -> StepIdentity:
    """Return a job's identity. That of a workflow's job is its step's, since a retried undo is a new job."""
    if not job.id.startswith(JOB_PREFIX):
        return StepIdentity(job.id, job.incarnation)
    _, run, incarnation, role, step = job.id.split("/", 4)
    return StepIdentity(run, int(incarnation), step, is_undo=role != "step")


def is_due_time(identity: StepIdentity) -> bool:
    """Return True for a scheduled run, whose id stands for its arguments."""
    return _DUE_TIME.fullmatch(identity.run) is not None


def stored_incarnation(identity: StepIdentity) -> int | None:
    """Return the incarnation, or 0 if only a restore can start another run with this id."""
    if identity.incarnation is not None and identity.incarnation < 0:
        # An earlier run with this id may have continued as new.
        return identity.incarnation
    is_unique = is_due_time(identity) or (identity.step and is_child_id(identity.run))
    return 0 if is_unique else identity.incarnation


def row_id(identity: StepIdentity, key: str, salt: bytes = b"") -> bytes:
    """Return the primary key of a use's row."""
    parts = unmarked(identity.run), stored_incarnation(identity), identity.step, identity.is_undo, key
    return checksum(msgspec.msgpack.encode(parts), salt)
