"""The rules for a run's steps: the notes of its activation, and the ends of its jobs and children.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/workflows/test_machine.py, test_dispatch.py
"""

from collections.abc import Mapping
from typing import Final, cast

import msgspec

from ropewalk.coordination.jobs.messages import (
    AFTER_EARLIER_ATTEMPT,
    ESCAPED_REFUSAL,
    JobEnded,
    JobState,
    UnstorableResult,
)
from ropewalk.coordination.workflows import continuation, dispatch, incidents, signals
from ropewalk.coordination.workflows import rule_versions as rules
from ropewalk.coordination.workflows.dispatch import WorkflowSettings
from ropewalk.coordination.workflows.limits import ACTIVATION_TRIES, WORDS_CHARS_MAX
from ropewalk.coordination.workflows.messages import (
    Command,
    Message,
    Note,
    TimeOver,
    Timer,
    failed_times,
    job_id,
    marked_step,
    unmarked_step,
)
from ropewalk.coordination.workflows.run_entries import (
    SUPERSEDED,
    UNKNOWN,
    Writes,
    entry_writes,
    find_entry,
    partition_in,
    published,
    refusal,
    run_in,
    with_entry,
)
from ropewalk.coordination.workflows.state import (
    BEGUN_DIRECTLY,
    HAS_UNDO,
    JSON,
    LATER_ATTEMPT,
    SLOTS,
    TRIES_USED,
    AttemptDetails,
    Entry,
    IncidentKind,
    QueuedRun,
    Run,
    State,
    Value,
    What,
    entry_key,
    journal_from,
    queued_names,
    reruns_of,
)
from ropewalk.core import keyed
from ropewalk.core.effects import At, Effect, Send
from ropewalk.core.keyed import Applied
from ropewalk.core.sealed_values import SEALED_START

_JOB_ENDS: Final = {JobState.DONE: What.DONE, JobState.REJECTED: What.REFUSED}
_DELEGATING: Final = (What.ENQUEUED, What.CHILD_STARTED, What.UNDO_ENQUEUED)


def apply_note(
    state: Mapping[str, Value], command: Note, now_ns: int, settings: WorkflowSettings | None, version: int
) -> Applied[Value]:
    """Add an entry from a run's activation, unless that is superseded or has added it before."""
    id_, what, step = command.id, command.what, command.step
    if settings is None and partition_in(state).term != command.term:
        return refusal("superseded", "Another node runs these workflows now.")
    run = run_in(state, id_)
    if run is None:
        return Applied(UNKNOWN)
    if settings is not None:
        token = command.began_ns, command.term
        if not isinstance(run, QueuedRun) or not run.is_active or token != (run.began_ns, run.activation):
            return Applied(SUPERSEDED)
        if what is What.STARTED and command.attempt > run.attempt:
            return Applied(1, {id_: msgspec.structs.replace(run, attempt=command.attempt)})
        if command.attempt != run.attempt:
            return Applied(SUPERSEDED)
        if what is What.CONTINUED:
            if run.state is not State.RUNNING:
                # Such as by a pause. The activation after that continues the run.
                return Applied(SUPERSEDED)
            return continuation.next_run(state, run, command, now_ns, settings)
    slot = f"{what}{command.serial}" if command.serial else ""
    if what is What.STUCK:
        if run.stuck:
            return Applied(run.entries)
        if command.sticks and run.is_cancelled:
            # The next activation sees the cancellation, and undoes the run.
            return Applied(SUPERSEDED)
    else:
        first = state.get(entry_key(id_, slot, step)) if slot else find_entry(state, id_, run, what, step)
        if isinstance(first, Entry):
            return Applied(first.number)
    if run.ended_ns is not None:
        return refusal("ended", f"The run is {run.state}.")
    if command.follows and not _is_last(state, id_, run, *command.follows):
        # The next activation gives the function its entries in their real order.
        return Applied(SUPERSEDED)
    fetched: Writes = {}
    if what is What.WAITING and isinstance(run, QueuedRun) and run.backlog:
        fetched = signals.fetch(state, run, command)
        run = cast(Run, fetched.get(id_, run))
    is_told = True
    changes: dict[str, object]
    match what:
        case What.DONE:
            changes, is_told = {}, False
        case What.STUCK:
            changes = {"stuck": command.why}
        case What.COMPENSATING:
            changes = {"is_turned_back": True, "why": command.why}
        case What.COMPLETED | What.COMPENSATED:
            changes = {"ended_ns": now_ns, "result": command.value, "stuck": ""}
            if isinstance(run, QueuedRun) and run.parent is not None:
                changes["result_stamp"] = command.stamp
        case What.WAITING:
            is_answered = (fetched and not command.signal) or find_entry(state, id_, run, What.ANSWERED, step)
            changes, is_told = {"early": run.early - 1} if is_answered else {"waits": run.waits + 1}, False
            if command.signal and command.signal not in queued_names(run):
                changes["queued"] = (*queued_names(run), command.signal)
        case What.RECEIVED:
            changes, is_told = {"unread": dispatch.queued(run).unread - 1}, False
            # The timer may have fired between the signal and this note.
            if find_entry(state, id_, run, What.TIMED_OUT, step) is None:
                changes["waits"] = run.waits - 1
        case _:
            changes, is_told = {}, False
    effects: list[Effect] = []
    other, reruns = "", reruns_of(state, id_, run, step)
    if what in _DELEGATING and settings is not None and isinstance(run, QueuedRun):
        other, effects = dispatch.delegated(id_, run, command, marked_step(step, reruns), settings)
        changes = {"delegated": run.delegated + (what is not What.UNDO_ENQUEUED), "sticks": command.sticks}
    elif what is What.STEP_CANCELLED and settings is not None:
        changes = {"needs_version_9": True}
        if (begun := find_entry(state, id_, run, What.BEGUN, step)) and begun.what in _DELEGATING:
            effects = [dispatch.cancellation(id_, begun.what, begun.who, settings)]
        elif begun and begun.why == BEGUN_DIRECTLY and version >= rules.JOBS_AFTER_DIRECT_ATTEMPTS_ARE_CANCELLED:
            job = job_id(id_, dispatch.queued(run).incarnation, f"step/{marked_step(step, reruns)}")
            effects = [dispatch.cancellation(id_, What.ENQUEUED, job, settings)]
    elif what is What.REFUSED and command.is_doubtful and version >= rules.LATE_REFUSALS_ARE_MARKED:
        other = LATER_ATTEMPT
    elif command.wait_ns:
        over = What.SLEPT if what is What.SLEEPING else What.TIMED_OUT
        due_ns = now_ns + command.wait_ns
        timer = TimeOver(
            id_, run.began_ns, step, over, due_ns if settings and settings.defers_timeouts else 0, reruns
        )
        effects = [At(due_ns, timer)]
    # A cancellation is final, and a parent goes on with its child's end.
    if command.failed_step and (what is What.STUCK or not (run.is_cancelled or dispatch.queued(run).parent)):
        changes["failed_step"] = command.failed_step
    if command.has_shared_number:
        changes["has_shared_number"] = True
    if (
        version >= rules.DIGESTS_MAY_BE_SEALED
        and command.digest.startswith(SEALED_START)
        and isinstance(run, QueuedRun)
    ):
        changes["has_sealed_digests"] = True
    writes = entry_writes(
        id_, run, what, now_ns, step=step, value=command.value, digest=command.digest, why=command.why, who=other,
        slot=slot, stamp=command.stamp, is_repeatable=command.is_repeatable, outline=command.outline,
        changes=changes,
    )  # fmt: skip
    if fetched:
        writes = {**fetched, **writes}
    if is_told:
        kept_s = command.kept_s if settings is None else settings.kept_s_of(id_, run)
        writes, told = published(state, id_, writes, kept_s=kept_s)
        effects += told
    return Applied(run.entries + 1, writes, effects)


def _is_last(state: Mapping[str, Value], id_: str, run: Run, number: int, step: str) -> bool:
    """Return True if a step's result is a journal's last entry, and has this number."""
    entry = find_entry(state, id_, run, What.DONE, step)
    return entry is not None and entry.what is What.DONE and entry.number == number == run.entries


def incident_in(state: Mapping[str, Value], note: Note, applied: Applied[Value], version: int) -> IncidentKind | None:
    """Return the kind of incident that a note stands for, if any."""
    if note.what is What.STEP_CANCELLED:
        end = state.get(entry_key(note.id, SLOTS[What.DONE], note.step))
        return "cancelled_step" if note.is_doubtful or (isinstance(end, Entry) and end.what is What.DONE) else None
    if note.is_doubtful and version >= rules.INCIDENTS_ARE_KEPT:
        return (
            "failed_step"
            if note.what is What.GAVE_UP and version >= rules.FAILED_STEPS_ARE_INCIDENTS
            else "refused_step"
        )
    if note.is_changed:
        return "changed_undo"
    run = applied.writes.get(note.id)
    if isinstance(run, QueuedRun) and run.needs_version_9 and note.what in (What.DONE, What.ATTEMPT_FAILED):
        return "cancelled_step" if find_entry(state, note.id, run, What.STEP_CANCELLED, note.step) else None
    return None


def job_ended(
    state: Mapping[str, Value],
    ended: JobEnded,
    entry: keyed.Entry[Command | Timer | Message],
    settings: WorkflowSettings,
) -> tuple[str, Applied[Value]]:
    """Return the run that a job belongs to, and its change by the end of that activation, step or undo."""
    _, id_, began, role, *name = ended.id.split("/", 4)
    run, now_ns = run_in(state, id_), entry.time_ns
    if run is None and settings.own.partitions > 1 and entry.sender.startswith(f"{settings.queue.service}/"):
        # A split may have moved the run since it enqueued the job.
        return id_, Applied(None, {}, [Send(id_, ended)])
    if not isinstance(run, QueuedRun) or began not in (str(run.began_ns), str(run.nonce or "")):
        return id_, Applied(None)
    if name:
        step = unmarked_step(name[0]) if run.is_rerun else name[0]
        if run.ended_ns is None and name[0] != marked_step(step, reruns_of(state, id_, run, step)):
            # An operator has retried the job of a discarded step.
            return id_, Applied(None)
        applied = _step_job_ended(state, id_, run, step, ended, entry, is_undo=role != "step")
        if role == "step" and (ended.state is JobState.DONE or ended.failures):
            applied = with_late_effect(state, applied, id_, step, now_ns)
        return id_, applied
    error = ended.error.partition("\n")[0]
    if run.ended_ns is not None or not run.is_active or role != str(run.activation):
        return id_, Applied(None)
    after, effects = dispatch.parked(id_, run, ended, now_ns, entry.version)
    if ended.state not in (JobState.FAILED, JobState.REJECTED) or run.entries > run.seen or run.stuck:
        return id_, Applied(None, {id_: after}, effects)
    why = f"{ACTIVATION_TRIES} workers in a row failed on this run, which may be what kills them: {error}"
    if ended.state is JobState.REJECTED:
        why = f"A worker has refused this run: {error}"
    why = why[:WORDS_CHARS_MAX]
    writes, told = published(
        state, id_, entry_writes(id_, after, What.STUCK, now_ns, why=why, changes={"stuck": why}), kept_s=0
    )
    return id_, Applied(None, writes, told)


def _step_job_ended(
    state: Mapping[str, Value],
    id_: str,
    run: QueuedRun,
    step: str,
    ended: JobEnded,
    entry: keyed.Entry[Command | Timer | Message],
    *,
    is_undo: bool,
) -> Applied[Value]:
    """Return a run's change by the end of the job of a step, or of its undo."""
    what, error, now_ns = _JOB_ENDS.get(ended.state, What.GAVE_UP), ended.error.partition("\n")[0], entry.time_ns
    value = JSON + ended.result if ended.result else b""
    if ended.state is JobState.FAILED:
        if entry.version >= rules.ONE_FAILURE_IS_SINGULAR:
            error = failed_times(ended.failures, error)
        else:
            error = f"Failed {ended.failures} times: {error}"
        value = TRIES_USED if entry.version >= rules.FAILED_STEPS_ARE_RETRIED else value
    elif ended.state is JobState.REJECTED:
        if entry.version >= rules.UNSTORABLE_RESULTS_ARE_UNDONE and error.startswith(
            f"{UnstorableResult.__name__}: "
        ):
            # The step has taken effect, so it must be undone.
            what, value = What.GAVE_UP, b""
        error = error.partition(": ")[2] or error
    if is_undo:
        what, value = What.UNDONE if what is What.DONE else What.UNDO_FAILED, b""
    elif what is What.GAVE_UP and ended.state is not JobState.CANCELLED and run.sticks and not _is_stopping(run):
        what, value = What.ATTEMPT_FAILED, b""
    if ended.receipts and what in (What.ATTEMPT_FAILED, What.UNDO_FAILED):
        value = AttemptDetails(receipts=ended.receipts).encoded()
    is_doubtful = False
    if entry.version >= rules.INCIDENTS_ARE_KEPT and what is What.REFUSED:
        begun = find_entry(state, id_, run, What.ENQUEUED, step)
        has_escaped = entry.version >= rules.ESCAPED_REFUSALS_ARE_INCIDENTS and ended.error.endswith(ESCAPED_REFUSAL)
        if begun and begun.value == HAS_UNDO:
            is_doubtful = has_escaped or _had_failed(state, run, step, ended)
    who = LATER_ATTEMPT if is_doubtful and entry.version >= rules.LATE_REFUSALS_ARE_MARKED else ""
    why = "" if ended.state is JobState.DONE else error[:WORDS_CHARS_MAX]
    end = Entry(0, what, step, now_ns, value, why=why, who=who, stamp=ended.stamp if value else msgspec.UNSET)
    applied = step_ended(state, id_, run.began_ns, end)
    if entry.version >= rules.FAILED_STEPS_ARE_INCIDENTS and what is What.GAVE_UP and ended.state is JobState.FAILED:
        return incidents.with_step(state, applied, "failed_step", id_, step, now_ns)
    if is_doubtful:
        return incidents.with_step(state, applied, "refused_step", id_, step, now_ns)
    return applied


def _had_failed(state: Mapping[str, Value], run: QueuedRun, step: str, ended: JobEnded) -> bool:
    """Return True if a step had an attempt before its last one, in this job or before an operator's retry."""
    if ended.failures or ended.error.endswith(AFTER_EARLIER_ATTEMPT):
        return True
    journal = journal_from(state, run.last) if run.needs_version_9 else ()
    return any((each.what, each.step) == (What.ATTEMPT_FAILED, step) for _, each in journal)


def _is_stopping(run: Run) -> bool:
    return run.is_cancelled or run.is_turned_back


def step_ended(state: Mapping[str, Value], id_: str, began_ns: int, end: Entry) -> Applied[Value]:
    """Add the entry that a step's job or child has ended with."""
    run = run_in(state, id_)
    if not isinstance(run, QueuedRun) or run.began_ns != began_ns or run.ended_ns is not None:
        return Applied(None)
    begun = find_entry(state, id_, run, What.BEGUN, end.step) or find_entry(state, id_, run, What.DONE, end.step)
    if begun is None or (end.what in SLOTS and find_entry(state, id_, run, end.what, end.step) is not None):
        return Applied(None)
    changes = {} if end.what in (What.UNDONE, What.UNDO_FAILED) else {"delegated": run.delegated - 1}
    if end.what is What.ATTEMPT_FAILED:
        changes["needs_version_9"] = True
    return with_entry(
        id_, run, end.what, end.time_ns, step=end.step, value=end.value, digest=begun.digest, why=end.why,
        who=end.who, stamp=end.stamp or b"", changes=changes,
    )  # fmt: skip


def with_late_effect(
    state: Mapping[str, Value], applied: Applied[Value], id_: str, step: str, now_ns: int
) -> Applied[Value]:
    """Return the end of a job or child that may have taken effect, with an incident if its step was cancelled."""
    run = cast(QueuedRun, state[id_])
    if not (run.needs_version_9 and find_entry(state, id_, run, What.STEP_CANCELLED, step)):
        return applied
    return incidents.with_late_step(state, applied, id_, step, now_ns)
