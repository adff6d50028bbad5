"""The rules for pausing, resuming, cancelling, retrying and abandoning a run, and for marking it as dropped.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/workflows/test_machine.py, test_dispatch.py
"""

from collections.abc import Mapping
from typing import cast

import msgspec

from ropewalk.coordination.jobs.messages import RemoveJobs
from ropewalk.coordination.workflows import dispatch, dropped_runs
from ropewalk.coordination.workflows.dispatch import WorkflowSettings
from ropewalk.coordination.workflows.ended_runs import reopened
from ropewalk.coordination.workflows.limits import ENTRIES_MAX, WORDS_CHARS_MAX, WORKFLOWS_KEPT_S
from ropewalk.coordination.workflows.messages import Operate, job_id
from ropewalk.coordination.workflows.run_entries import (
    UNKNOWN,
    entry_writes,
    published,
    refusal,
    run_in,
    settings_of,
    summary_of,
    with_entry,
)
from ropewalk.coordination.workflows.state import ACCEPTED, PAUSE_ENDED, QueuedRun, Run, Value, What
from ropewalk.core.effects import Send
from ropewalk.core.keyed import Applied


def operate(
    state: Mapping[str, Value], command: Operate, now_ns: int, settings: WorkflowSettings | bytes
) -> Applied[Value]:
    """Apply an operator's action, unless the run's state rules it out."""
    run = run_in(state, command.id)
    if run is None:
        return Applied(UNKNOWN)
    if not (1 <= len(command.who) <= WORDS_CHARS_MAX and len(command.why) <= WORDS_CHARS_MAX):
        return refusal("bad_words", f"Say who you are, and why, each in up to {WORDS_CHARS_MAX} characters.")
    if command.if_state and run.state is not command.if_state:
        return refusal("not_running", f"The run is no longer {command.if_state}, but {run.state}.")
    has_failed_step = isinstance(run, QueuedRun) and bool(run.failed_step)
    if run.ended_ns is not None and not (has_failed_step and command.what is What.RETRIED):
        return refusal("ended", f"The run is {run.state}. It can't be changed any more.")
    if run.entries >= ENTRIES_MAX and command.what in (What.PAUSED, What.RETRIED):
        detail = f"The run has {run.entries} entries in its journal. With {ENTRIES_MAX} it can't be {command.what}."
        return refusal("too_many", detail)
    if run.ended_ns is not None:
        changed = reopened(state, dispatch.queued(run), command, now_ns)
        return Applied(summary_of(command.id, cast(Run, changed[command.id])), changed)
    changes: dict[str, object]
    match command.what:
        case What.PAUSED:
            if run.is_paused or run.stuck:
                return refusal("not_running", f"The run is {run.state}, so it begins nothing.")
            changes = {"is_paused": True}
        case What.RESUMED:
            if not run.is_paused:
                return refusal("not_paused", f"The run is {run.state}. Only a paused run can be resumed.")
            changes = {"is_paused": False}
        case What.CANCELLED:
            if run.is_turned_back or run.is_cancelled:
                instead = " It is stuck: mend the code and retry, or abandon the run." if run.stuck else ""
                return refusal("not_running", f"The run is already cancelled, or being undone.{instead}")
            # A stuck or paused run would not see it.
            changes = {"is_cancelled": True, "stuck": "", "is_paused": False}
        case What.RETRIED if isinstance(run, QueuedRun) and run.retrying_step and not run.is_paused:
            return with_entry(
                command.id, run, What.RETRIED, now_ns, value=PAUSE_ENDED, why=command.why, who=command.who
            )
        case What.RETRIED:
            if not run.stuck:
                return refusal("not_stuck", f"The run is {run.state}. Only a stuck run can be retried.")
            changes = {"stuck": ""}
        case What.ABANDONED:
            if not run.stuck and isinstance(settings, bytes):
                return refusal("not_stuck", f"The run is {run.state}. Only a stuck run can be abandoned.")
            if not (run.stuck or run.is_paused):
                return refusal("not_stuck", f"The run is {run.state}. Only a stuck or paused run can be abandoned.")
            changes = {"ended_ns": now_ns, "stuck": run.stuck or f"Abandoned by {command.who}"}
        case _:
            return refusal("bad_input", f"An operator can't say that a run is {command.what}.")
    if has_failed_step and command.what is not What.RESUMED:
        changes["failed_step"] = ""
    if command.what is not What.ABANDONED:
        value = ACCEPTED if command.accepts and command.what is What.RETRIED else b""
        return with_entry(
            command.id, run, command.what, now_ns, value=value, why=command.why, who=command.who, changes=changes
        )
    if isinstance(settings, WorkflowSettings):
        settings = settings_of(settings.kept_s_of(command.id, run))
    # The entry has the settings, as in every stored log. That made replicas of release 0.2.0, which ignored them,
    # stop at this record: they compared their writes, but not their timers.
    added = with_entry(
        command.id, run, command.what, now_ns, value=settings, why=command.why, who=command.who, changes=changes
    )
    kept_s = msgspec.msgpack.decode(settings)["kept_s"] if settings else WORKFLOWS_KEPT_S
    writes, told = published(state, command.id, added.writes, kept_s=kept_s)
    return Applied(added.reply, writes, [*added.effects, *told])


def mark_dropped(
    state: Mapping[str, Value], command: Operate, now_ns: int, settings: WorkflowSettings
) -> Applied[Value]:
    """Make a run of a dropped workflow stuck, and withdraw its activation, which no worker would take."""
    id_, run = command.id, run_in(state, command.id)
    if not isinstance(run, QueuedRun) or run.state not in dropped_runs.UNDER_WAY:
        return refusal("not_running", "The run is not under way.")
    changes = {"stuck": command.why, "is_dropped": True, "is_active": False}
    marked = entry_writes(id_, run, What.STUCK, now_ns, why=command.why, who=command.who, changes=changes)
    writes, effects = published(state, id_, marked, kept_s=settings.kept_s)
    if run.is_active:
        activation = job_id(id_, run.began_ns, str(run.activation))
        effects = [*effects, Send("", RemoveJobs([activation]), at=settings.queue)]
    return Applied(summary_of(id_, cast(Run, writes[id_])), writes, effects)
