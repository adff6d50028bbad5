"""The rules for a direct run: one whose first activation runs in the process that has started it, without a job.

    queued    start ──► [job, lease] ──► steps ──► end ──► [result] ──► job ended       [ ] in the queue's log
    direct    start ──► steps ──► end

The journal gives the activation's job to the run's `Holder`, in place of the queue. If the activation ends its run,
the queue never hears of it. Otherwise, and if it takes long, its worker claims it with the next poll, and it is a
leased job like any other. If the holder fails before that, `Reclaim` enqueues the job's second attempt, which fences
the first. The queue ignores that for a job that has been claimed.

Pure:       no I/O, clock or randomness.
Promise:    a run stays in the index `DIRECT` until its first activation has ended, or its job is enqueued.
Checked by: tests/coordination/workflows/test_direct_runs.py
"""

from collections.abc import Mapping
from typing import Final, cast

from msgspec.structs import replace

from ropewalk.coordination.jobs.messages import Enqueue
from ropewalk.coordination.workflows import dispatch
from ropewalk.coordination.workflows.dispatch import WorkflowSettings
from ropewalk.coordination.workflows.limits import RUNS_PAGE_MAX
from ropewalk.coordination.workflows.messages import Granted, Reclaim, job_id
from ropewalk.coordination.workflows.state import DIRECT, Holder, Listing, QueuedRun, Value, direct_key
from ropewalk.core.effects import Send
from ropewalk.core.keyed import Applied
from ropewalk.core.keyed_state.state import keys_after

NO_HOLDER: Final = Holder("", "", 0)
"""The holder of a run that one of the `shards` has offered to its leader."""


def granted(started: Applied[Value], id_: str, holder: Holder) -> Applied[Value]:
    """Return a start's change with its activation as the reply. One that has activated no run stays as it is."""
    if not isinstance(run := started.writes.get(id_), QueuedRun):
        return started
    first = job_id(id_, run.began_ns, "1")
    for effect in started.effects:
        if isinstance(effect, Send) and isinstance(job := effect.command, Enqueue) and job.id == first:
            writes = {**started.writes, id_: replace(run, holder=holder), direct_key(id_): Listing()}
            return Applied(Granted(job), writes, [each for each in started.effects if each is not effect])
    return started


def reclaim(state: Mapping[str, Value], command: Reclaim, settings: WorkflowSettings) -> Applied[Value]:
    """Enqueue the activation of a direct run, unless that has ended."""
    run = state.get(command.id)
    if not isinstance(run, QueuedRun) or run.holder != command.holder:
        return Applied(0)
    job = dispatch.activation_job(command.id, run, settings, run.began_ns)
    if command.may_have_begun:
        job = job.with_options(is_resumed=True)
    writes = {command.id: replace(run, holder=None), direct_key(command.id): None}
    return Applied(1, writes, [Send("", job, at=settings.queue)])


def listed(state: Mapping[str, Value]) -> list[Reclaim]:
    """Return the command that reclaims each of some direct runs."""
    keys = keys_after(state, DIRECT, limit=RUNS_PAGE_MAX)
    ids = [key.removeprefix(DIRECT) for key in keys if key.startswith(DIRECT)]
    holders = {id_: cast(Holder, cast(QueuedRun, state[id_]).holder) for id_ in ids}
    return [Reclaim(id_, holder, may_have_begun=holder != NO_HOLDER) for id_, holder in holders.items()]
