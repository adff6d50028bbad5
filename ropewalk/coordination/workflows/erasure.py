"""The rules for a run that a command forgets: it is cancelled, and deleted at its end with all that it has started.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/callables/workflows/test_forget.py
"""

from collections.abc import Mapping
from typing import cast

from msgspec.structs import replace

from ropewalk.coordination.jobs.limits import JOBS_AT_ONCE_MAX
from ropewalk.coordination.jobs.messages import A_COMMAND, CancelJobs
from ropewalk.coordination.workflows import continuation, dispatch, incidents
from ropewalk.coordination.workflows.dispatch import WorkflowSettings
from ropewalk.coordination.workflows.messages import DiscardIncidents, Forget, Operate, job_id, marked_step
from ropewalk.coordination.workflows.operator_actions import operate
from ropewalk.coordination.workflows.run_entries import UNKNOWN, run_in
from ropewalk.coordination.workflows.state import ContinuedRun, Entry, QueuedRun, Run, Value, What, journal_from
from ropewalk.core.effects import At, Effect, Send
from ropewalk.core.keyed import Applied


def marked(state: Mapping[str, Value], command: Operate, now_ns: int, settings: WorkflowSettings) -> Applied[Value]:
    """Cancel a run unless it has ended, and mark it for deletion."""
    if (run := run_in(state, command.id)) is None:
        return Applied(UNKNOWN)
    cancelled = operate(state, command, now_ns, settings)
    after = replace(
        dispatch.queued(cast(Run, cancelled.writes.get(command.id, run))), is_forgotten=True, successor=()
    )
    deletion = [] if run.ended_ns is None else [At(now_ns, Forget(command.id, run.ended_ns))]
    return Applied(None, {**cancelled.writes, command.id: after}, [*cancelled.effects, *deletion])


def remains_of(state: Mapping[str, Value], id_: str, run: QueuedRun, settings: WorkflowSettings) -> Applied[Value]:
    """Return the change that deletes a run's incidents and earlier runs, and forgets their jobs and children."""
    writes, runs = dict(incidents.discard(state, DiscardIncidents(id_)).writes), [run]
    for number in range(run.number - 1, 0, -1):
        if (earlier := continuation.earlier_run(state, id_, number)) is None:
            break
        writes[earlier.run.last] = None
        runs.append(earlier.run)
    jobs, children = list[str](), list[str]()
    for own, entry in ((each, entry) for each in runs for entry in _entries(state, each.last)):
        if entry.what in (What.ENQUEUED, What.UNDO_ENQUEUED):
            jobs.append(entry.who)
        elif entry.what is What.CHILD_STARTED:
            children.append(entry.who)
        elif entry.what is What.DISCARDED and entry.digest:
            # It no longer says whether its step had a job or a child.
            step = marked_step(entry.step, int.from_bytes(entry.digest) - 1)
            jobs.append(job_id(id_, own.incarnation, f"step/{step}"))
            children.append(dispatch.child_id(id_, own.incarnation, step))
    effects: list[Effect] = [Send(each, Operate(each, What.CANCELLED, A_COMMAND, forgets=True)) for each in children]
    for at in range(0, len(jobs), JOBS_AT_ONCE_MAX):
        effects.append(
            Send("", CancelJobs(jobs[at : at + JOBS_AT_ONCE_MAX], A_COMMAND, forgets=True), at=settings.queue)
        )
    return Applied(None, writes, effects)


def _entries(state: Mapping[str, Value], last: str) -> list[Entry]:
    if isinstance(continued := state[last], ContinuedRun):
        state = {last: continued.journal}
    return [entry for _, entry in journal_from(state, last)]
