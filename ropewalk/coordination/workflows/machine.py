"""The workflow state machine: it stores each run's journal, and decides which of two racing entries wins.

    Start ──► notes of steps, sleeps and waits ──► completed
                     │ the function raised Rejected ──► notes of undos ──► compensated
                     └ the code doesn't match the journal, or failed ──► stuck, until retried or abandoned

The machine knows nothing about the functions: workers run them, one activation of a run at a time, and record the
results here. Late notes of an earlier activation are refused. `dispatch` has what follows from each change.
This module routes each command to its rules, in `starts`, `steps`, `signals`, `operator_actions` and `reruns`.

Version 1 (release 0.2.0) had no activations: one node ran all functions, fenced by the partition's term.

Pure:       no I/O, clock or randomness.
Promise:    a once-only entry is recorded once, with one number; a wait's first answer or timeout counts.
Not given:  that a step runs once. A step that was in progress during a crash runs again, with the same key.
Checked by: tests/coordination/workflows/test_machine.py, tests/coordination/workflows/
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, cast

import msgspec

from ropewalk.coordination.jobs.messages import A_COMMAND, DropStream, Issued, JobEnded, StreamBegun
from ropewalk.coordination.workflows import (
    backlog,
    continuation,
    direct_runs,
    dispatch,
    dropped_runs,
    erasure,
    incidents,
    key_history,
    large_values,
    overdue,
    repeated_starts,
    retrying,
    unclaimed,
)
from ropewalk.coordination.workflows import rule_versions as rules
from ropewalk.coordination.workflows.dispatch import WorkflowSettings
from ropewalk.coordination.workflows.limits import (
    DATA_BYTES_MAX,
    EARLY_MAX,
    RUNS_PAGE_MAX,
    WAITING_ANSWERS_BYTES_MAX,
    WORKFLOWS_KEPT_S,
)
from ropewalk.coordination.workflows.messages import (
    Adopt,
    Answer,
    AnswersClaimed,
    ChildEnded,
    Command,
    ConfirmTimer,
    DiscardIncidents,
    ExpireUnclaimed,
    Forget,
    ForgetHistory,
    ForgetIncident,
    Grant,
    HoldTimeouts,
    Lead,
    Message,
    Note,
    OpenShards,
    Operate,
    Query,
    Reclaim,
    Refused,
    ReportOvertaken,
    Rerun,
    SettleStart,
    Start,
    StartChild,
    StartWithOptions,
    TimeOver,
    Timer,
    Wake,
    queue_name,
)
from ropewalk.coordination.workflows.operator_actions import mark_dropped, operate
from ropewalk.coordination.workflows.queries import answer, check, listed_ids
from ropewalk.coordination.workflows.reruns import rerun
from ropewalk.coordination.workflows.rule_versions import VERSION
from ropewalk.coordination.workflows.run_entries import (
    SUPERSEDED,
    UNKNOWN,
    Overlay,
    Writes,
    is_over,
    partition_in,
    refusal,
    run_in,
    runs_in,
    settings_of,
    summary_of,
    with_entry,
)
from ropewalk.coordination.workflows.signals import apply_answer, is_overtaken
from ropewalk.coordination.workflows.starts import (
    SUCCESSOR,
    as_first_stamped,
    end_of_earlier_run,
    start_child,
    start_run,
    start_with_options,
)
from ropewalk.coordination.workflows.state import (
    INCIDENT_COUNT,
    PARTITION,
    TIME_MAX_NS,
    TIMEOUT_HOLD,
    Adoption,
    ContinuedRun,
    Entry,
    Partition,
    QueuedRun,
    Run,
    RunTerms,
    State,
    TimeoutHold,
    Value,
    What,
    home_of,
    journal_from,
    queued_names,
    reruns_of,
)
from ropewalk.coordination.workflows.steps import apply_note, incident_in, job_ended, step_ended, with_late_effect
from ropewalk.core import keyed
from ropewalk.core.attention import Finding, ReportingMachine
from ropewalk.core.codec import encode_value
from ropewalk.core.effects import At, Effect, Send
from ropewalk.core.keyed import Applied
from ropewalk.core.keyed_state.state import CachedTable, keys_after
from ropewalk.core.machine import Batch, Outcome, Saved
from ropewalk.core.sealed_values import are_same_values
from ropewalk.errors import Rejected

__all__ = ["UNKNOWN", "VERSION", "WorkflowMachine", "Writes", "answer", "apply", "check", "settings_of", "summary_of"]

_FOR_SUCCESSORS: Final = (StartWithOptions, Answer, Operate)
_S: Final = 10**9
_LATE: Final = ("answered", "ended", "not_running")
_HELD_PAUSE_NS: Final = 60 * _S
_SCHEDULED_ID: Final = re.compile(r".+@\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ")
_ADOPTED_KEYS_MAX: Final = 2_000
_COMMANDS_A_SNAPSHOT: Final = 4_000
"""Replaying so many commands takes up to a fifth of a second."""

_CACHED_KEYS: Final = 16_384
"""A short run uses about ten keys, and several workers have some thousand runs in progress."""

_RUNS_SAMPLED: Final = 16
"""The stuck or paused runs that a finding describes."""

_CHANGING_STATE: Final = frozenset({What.STUCK, What.COMPENSATING, What.COMPLETED, What.COMPENSATED})
_CHANGING_UNREAD: Final = frozenset({What.WAITING, What.RECEIVED, What.CONTINUED})


def apply(state: Mapping[str, Value], entry: keyed.Entry[Command | Timer | Message]) -> Applied[Value]:
    """Apply one command, timer or message to a partition's workflow runs."""
    if entry.version < VERSION:
        entry = msgspec.structs.replace(entry, command=rules.as_of(entry.command, entry.version))
    applied = _apply(state, entry)
    if INCIDENT_COUNT in applied.writes:
        if entry.version < rules.INCIDENTS_HAVE_NO_LIMIT:
            applied = incidents.without_overflow(applied)
        if entry.version >= rules.INCIDENTS_ARE_DISCARDED:
            applied = incidents.without_expiry(applied)
    return applied


def _apply(state: Mapping[str, Value], entry: keyed.Entry[Command | Timer | Message]) -> Applied[Value]:
    if entry.version < rules.FUNCTIONS_RUN_AS_JOBS:
        return _changed(state, entry, None)
    command, now_ns = entry.command, entry.time_ns
    if entry.version < rules.MESSAGES_WAIT_FOR_RUNS:
        return _apply_to_run(state, entry, rules.as_in_version_3(command))
    if entry.version < rules.TIMEOUTS_WAIT_FOR_ANSWERS and isinstance(command, Answer):
        command = msgspec.structs.replace(command, types=msgspec.UNSET, caused_ns=msgspec.UNSET)
    match command:
        case Note() | JobEnded():
            # Most commands are of these kinds, and each pattern that fails takes time.
            pass
        case Start() | StartChild():
            if isinstance(command, Start) and entry.sender and entry.version >= rules.REPEATED_STARTS_ARE_COMPARED:
                applied = _start_or_compare(state, entry, command)
            else:
                applied = _start_and_claim(state, entry, command)
                if isinstance(command, Start) and command.holder:
                    applied = direct_runs.granted(applied, command.id, command.holder)
            return overdue.with_markers(applied, now_ns) if entry.version >= rules.INCIDENTS_ARE_KEPT else applied
        case Answer(keyed_id=unclaimed.OUTDATED):
            why = (
                f"The answer {command.name!r} is older than the run {command.id!r}, and may be for an earlier run "
                "with that id. If it is for this one, answer again."
            )
            return _fail_unclaimed(state, entry, command, why)
        case Answer(keyed_id=str(keyed_id)):
            callers_id, command = command.callers_id, msgspec.structs.replace(command, callers_id=msgspec.UNSET)
            if callers_id and entry.version >= rules.CALLERS_RUNS_ARE_ANSWERED:
                keyed_id = unclaimed.preferred(state, callers_id, keyed_id)
            if entry.version >= rules.TEXTS_NAME_ONE_RUN:
                id_ = unclaimed.only_addressee(state, command, keyed_id)
            else:
                id_ = unclaimed.addressee(state, command.id, keyed_id)
            if id_ is None:
                if entry.sender:
                    return unclaimed.keep(state, command, now_ns)
                why = f"No run with the id or key {command.id!r} has claimed the answer {command.name!r}."
                return _fail_unclaimed(state, entry, command, why)
            given_ns = command.issued.time_ns if isinstance(command.issued, Issued) else 0
            if isinstance(command.caused_ns, int):
                given_ns = min(given_ns, command.caused_ns)
                if is_overtaken(state, id_, command.name, given_ns):
                    return overdue.overtaken(id_, command, now_ns)
            applied = _answer_in_time(state, entry, command.addressed_to(id_), given_ns)
            if isinstance(applied.reply, Refused) and applied.reply.reason not in _LATE:
                raise Rejected(applied.reply.detail)
            if entry.version >= rules.INCIDENTS_ARE_KEPT:
                applied = _with_unused_signal(state, applied, command.addressed_to(id_), entry)
            return unclaimed.keep_for_successor(state, id_, command, applied, now_ns)
        case Answer() if not entry.sender:
            return _answer_in_time(state, entry, command, TIME_MAX_NS)
        case Answer() if entry.version >= rules.INCIDENTS_ARE_KEPT and not entry.tag and run_in(state, command.id):
            return incidents.with_refused_answer(state, _apply_to_run(state, entry, command), command, now_ns)
        case ForgetIncident(key):
            return Applied(None, {} if entry.version >= rules.INCIDENTS_ARE_DISCARDED else {key: None})
        case DiscardIncidents() if entry.version >= rules.INCIDENTS_ARE_DISCARDED:
            return incidents.discard(state, command)
        case ForgetHistory():
            return key_history.expire(state, command)
        case Operate(issued=Issued()):
            unclaimed.check_rivals(state, command.id, command.rivals or ())
            applied = _apply_to_run(state, entry, command)
            return applied if applied.writes else unclaimed.keep(state, command, now_ns)
        case ExpireUnclaimed():
            applied = unclaimed.expire(state, command, now_ns)
            return overdue.with_markers(applied, now_ns) if entry.version >= rules.INCIDENTS_ARE_KEPT else applied
        case HoldTimeouts(is_held):
            return Applied(int(TIMEOUT_HOLD in state), {TIMEOUT_HOLD: TimeoutHold() if is_held else None})
        case TimeOver():
            return _time_over(state, entry, command, may_defer=dispatch.settings_in(entry.settings).defers_timeouts)
        case ReportOvertaken():
            return overdue.report(state, command)
        case ConfirmTimer():
            return _confirm(state, entry, command)
        case StreamBegun(queue, id_):
            if isinstance(run := run_in(state, id_), QueuedRun) and queue == queue_name(run.workflow):
                return Applied(None, {id_: msgspec.structs.replace(run, has_stream=True)})
            return Applied(
                None, {}, [Send("", DropStream(queue, id_), at=dispatch.settings_in(entry.settings).queue)]
            )
        case Reclaim():
            return direct_runs.reclaim(state, command, dispatch.settings_in(entry.settings))
        case SettleStart():
            return repeated_starts.settle(state, command)
    return _apply_to_run(state, entry, command)


def _with_unused_signal(
    state: Mapping[str, Value],
    applied: Applied[Value],
    command: object,
    entry: keyed.Entry[Command | Timer | Message],
) -> Applied[Value]:
    """Return the change of an app's message, with an incident if it is a signal that its run has not taken."""
    if entry.version < rules.EQUAL_SIGNALS_ARE_INCIDENTS or not isinstance(command, Answer) or applied.writes:
        return incidents.with_refused_answer(state, applied, command, entry.time_ns)
    # A command's signal arrives once, so an equal one is another command's.
    why = f"{command.name!r} was already answered with this value. Only the first answer counts."
    if isinstance(applied.reply, Refused):
        why = applied.reply.detail
    return incidents.with_answer(state, applied, command, why, entry.time_ns, may_repeat=False)


def _fail_unclaimed(
    state: Mapping[str, Value], entry: keyed.Entry[Command | Timer | Message], answer: Answer, why: str
) -> Applied[Value]:
    """Make a dead letter of an answer that has no run, or an incident if this is that dead letter's retry."""
    if entry.version < rules.INCIDENTS_ARE_KEPT or overdue.is_marked(state, answer):
        raise Rejected(why)
    return incidents.with_answer(state, refusal("unknown", why), answer, why, entry.time_ns)


def _time_over(
    state: Mapping[str, Value], entry: keyed.Entry[Command | Timer | Message], timer: TimeOver, *, may_defer: bool
) -> Applied[Value]:
    """End a sleep or a wait, unless timeouts are held, or an answer may be in transit."""
    applied = _apply_to_run(state, entry, timer)
    if applied.writes and timer.what is What.TIMED_OUT and TIMEOUT_HOLD in state:
        return Applied(None, {}, [At(entry.time_ns + _HELD_PAUSE_NS, msgspec.structs.replace(timer, due_ns=0))])
    if applied.writes and may_defer and cast(Run, state[timer.id]).waits:
        return overdue.defer(state, timer, entry.time_ns)
    return applied


def _confirm(
    state: Mapping[str, Value], entry: keyed.Entry[Command | Timer | Message], command: ConfirmTimer
) -> Applied[Value]:
    if (taken := overdue.take(state, command)) is None:
        return Applied(0)
    key, timer = taken
    applied = _time_over(state, entry, timer, may_defer=False)
    return Applied(1, {**applied.writes, key: None}, applied.effects)


def _answer_in_time(
    state: Mapping[str, Value], entry: keyed.Entry[Command | Timer | Message], answer: Answer, given_ns: int
) -> Applied[Value]:
    """Apply an answer, unless it was given after the deadline of its overdue wait. A queued one stays."""
    if answer.name in queued_names(state.get(answer.id)):
        missed = overdue.missed_waits(state, answer.id, answer.name, given_ns)
        answer = msgspec.structs.replace(answer, missed_waits=missed or msgspec.UNSET)
    elif overdue.is_late(state, answer.id, answer.name, given_ns):
        return refusal("answered", f"The time to answer {answer.name!r} is over.")
    return _apply_to_run(state, entry, answer)


def _start_or_compare(
    state: Mapping[str, Value], entry: keyed.Entry[Command | Timer | Message], start: Start
) -> Applied[Value]:
    """Apply a start that is a message. If a migration may explain its refusal, that waits for a comparison."""
    if entry.sender.startswith(f"{dispatch.settings_in(entry.settings).own.service}/"):
        repeated_starts.check_conflict(state, start)
    try:
        return _start_and_claim(state, entry, start)
    except Rejected:
        deferred = None if entry.tag else repeated_starts.defer(state, start, entry.time_ns)
        if deferred is None:
            raise
        return deferred


def _start_and_claim(
    state: Mapping[str, Value], entry: keyed.Entry[Command | Timer | Message], start: Start | StartChild
) -> Applied[Value]:
    """Start a run, and apply the messages that have waited for it in the same write."""
    # A due time is unique, unless its run is forgotten before its steps' jobs are.
    is_scheduled = (
        _SCHEDULED_ID.fullmatch(start.id) and dispatch.settings_in(entry.settings).kept_s >= WORKFLOWS_KEPT_S
    )
    if is_scheduled and type(start) is Start:
        start = StartWithOptions(start.id, start.workflow, start.input, nonce=1, stamp=start.stamp, terms=start.terms)
    if start.terms and start.terms.reuse == "new" and (ended_ns := end_of_earlier_run(state, start.id, start.terms)):
        return _start_again(state, entry, start, ended_ns)
    if isinstance(start, Start) and isinstance(start.input, dict) and (run := run_in(state, start.id)):
        start = as_first_stamped(state, run, start)
    applied = _apply_to_run(state, entry, start)
    if not applied.writes:
        return applied
    issued = start.issued if isinstance(start, StartWithOptions) else None
    if issued is None and not (entry.sender or isinstance(start, StartChild) or _SCHEDULED_ID.fullmatch(start.id)):
        # Its caller learns the id only now, so nothing has overtaken it.
        issued = Issued(time_ns=TIME_MAX_NS)
    is_reused = entry.version >= rules.REUSED_KEYS_CLAIM_NO_SIGNALS and key_history.has_had_run(state, start.id)
    commands, outdated, writes = unclaimed.claim(state, start.id, issued, is_reused=is_reused)
    writes |= applied.writes
    effects = [*applied.effects, *(At(entry.time_ns, each) for each in outdated)]
    for command in commands:
        after = Overlay(writes, state)
        changed = _apply_to_run(after, entry, command)
        if entry.version >= rules.INCIDENTS_ARE_KEPT:
            changed = _with_unused_signal(after, changed, command, entry)
        writes |= changed.writes
        effects += changed.effects
    return Applied(applied.reply, writes, effects)


def _start_again(
    state: Mapping[str, Value],
    entry: keyed.Entry[Command | Timer | Message],
    start: Start | StartChild,
    ended_ns: int,
) -> Applied[Value]:
    """Forget an ended run, and start another with its id in the same write."""
    forgotten = _apply_to_run(state, entry, Forget(start.id, ended_ns))
    after = Overlay(forgotten.writes, state)
    began_ns = max(entry.time_ns, cast(Run, state[start.id]).began_ns + 1)
    started = _start_and_claim(after, msgspec.structs.replace(entry, time_ns=began_ns), start)
    if not started.writes:
        return started
    return Applied(started.reply, {**forgotten.writes, **started.writes}, [*forgotten.effects, *started.effects])


def _apply_to_run(
    state: Mapping[str, Value], entry: keyed.Entry[Command | Timer | Message], command: Command | Timer | Message
) -> Applied[Value]:
    """Apply a command in the place of an entry's own, with all that follows from it."""
    settings = dispatch.settings_in(entry.settings)
    if command is not entry.command:
        entry = msgspec.structs.replace(entry, command=command)
    if entry.version >= rules.CANCELLED_RUNS_ARE_REPLACED and isinstance(command, _FOR_SUCCESSORS):
        run = run_in(state, command.id)
        if run and run.is_cancelled and (next_ := _for_successor(command, dispatch.queued(run), entry)):
            noted: Applied[Value] = Applied(summary_of(command.id, run), {command.id: next_})
            if entry.version >= rules.INCIDENTS_ARE_KEPT and not next_.successor:
                for each in map(SUCCESSOR.decode, dispatch.queued(run).successor[1:]):
                    why = "The run was cancelled before it began."
                    noted = incidents.with_answer(state, noted, each, why, entry.time_ns)
            return _dispatched(state, command.id, noted, entry, settings)
    match command:
        case Note():
            id_, applied = command.id, apply_note(state, command, entry.time_ns, settings, entry.version)
            if command.step:
                applied = retrying.after_note(applied, command)
                if entry.version >= rules.VALUES_MAY_BE_LARGE and (
                    command.job or len(command.value) > DATA_BYTES_MAX
                ):
                    applied = large_values.counted(applied, id_, command.job)
            if command.what in _CHANGING_UNREAD and entry.version >= rules.UNREAD_SIGNALS_ARE_INDEXED:
                applied = backlog.indexed(applied, id_)
            if kind := incident_in(state, command, applied, entry.version):
                return incidents.with_step(state, applied, kind, id_, command.step, entry.time_ns)
            if command.what is What.CONTINUED:
                return dispatch.dispatched(state, id_, applied, settings, entry.time_ns)
            if command.what not in _CHANGING_STATE:
                # Only an active run takes notes, so nothing follows from these.
                return applied
        case Grant() | OpenShards() | AnswersClaimed():
            return refusal("bad_input", "Only an app's journal has shards.")
        case Lead() | HoldTimeouts():
            return Applied(SUPERSEDED)
        case Adopt():
            return _adopt(state, settings, entry.time_ns)
        case JobEnded():
            id_, applied = job_ended(state, command, entry, settings)
        case _:
            id_, applied = command.id, _changed(state, entry, settings)
    if isinstance(command, Start) and entry.sender and not entry.tag and isinstance(applied.reply, Refused):
        # Nobody gets the reply, so the message becomes a dead letter.
        raise Rejected(applied.reply.detail)
    if entry.version >= rules.INCIDENTS_ARE_KEPT and isinstance(command, (Note, Operate)):
        open_waits = command.open_waits if isinstance(command, Note) else ()
        applied = incidents.with_unread_answers(state, applied, id_, open_waits, entry.time_ns)
    return _dispatched(state, id_, applied, entry, settings)


def _for_successor(
    command: StartWithOptions | Answer | Operate, run: QueuedRun, entry: keyed.Entry[Command | Timer | Message]
) -> QueuedRun | None:
    """Return a cancelled run after a command that is meant for the run which replaces it. Else return None."""
    match command:
        case StartWithOptions(terms=RunTerms(reuse="same")) if run.is_forgotten:
            return None
        case StartWithOptions(replaces_cancelled=True) if run.successor:
            if not are_same_values(*map(encode_value, (SUCCESSOR.decode(run.successor[0]).input, command.input))):
                raise Rejected(f"The id {command.id!r} was already used with another input. Use a new one.")
            return run
        case StartWithOptions(replaces_cancelled=True):
            due_ns = min(max(entry.time_ns + command.after_ns, command.at_ns), TIME_MAX_NS)
            start = msgspec.structs.replace(command, after_ns=0, at_ns=due_ns, nonce=0)
            return msgspec.structs.replace(run, successor=(encode_value(start),))
        case Answer() if 0 < len(run.successor) <= EARLY_MAX:
            if (
                entry.version >= rules.VALUES_MAY_BE_LARGE
                and sum(map(len, run.successor)) >= WAITING_ANSWERS_BYTES_MAX
            ):
                return None
            return msgspec.structs.replace(run, successor=(*run.successor, encode_value(command)))
        case Operate(what=What.CANCELLED) if run.successor and not (command.if_state or command.forgets):
            if command.who == A_COMMAND or entry.version < rules.ONLY_COMMANDS_DROP_SUCCESSORS:
                return msgspec.structs.replace(run, successor=())
    return None


def _dispatched(
    state: Mapping[str, Value],
    id_: str,
    applied: Applied[Value],
    entry: keyed.Entry[Command | Timer | Message],
    settings: WorkflowSettings,
) -> Applied[Value]:
    """Return a change with all that follows from it. An ended run gives way to its successor in the same write."""
    if entry.version >= rules.VALUES_MAY_BE_LARGE:
        applied = large_values.counted(applied, id_)
    applied = dispatch.dispatched(state, id_, applied, settings, entry.time_ns)
    run = applied.writes.get(id_)
    if not isinstance(run, QueuedRun) or run.ended_ns is None or not run.successor:
        return applied
    writes, effects = dict(applied.writes), list(applied.effects)
    after = Overlay(writes, state)
    # Timers, jobs and steps tell the runs of one id apart by their beginning.
    now_ns = max(entry.time_ns, run.began_ns + 1)
    for command in Forget(id_, run.ended_ns), *map(SUCCESSOR.decode, run.successor):
        changed = _changed(after, msgspec.structs.replace(entry, command=command, time_ns=now_ns), settings)
        if isinstance(new := changed.writes.get(id_), QueuedRun) and not new.version:
            marked = {**changed.writes, id_: msgspec.structs.replace(new, is_successor=True)}
            changed = Applied(changed.reply, marked, changed.effects)
        if entry.version >= rules.INCIDENTS_ARE_KEPT:
            changed = _with_unused_signal(after, changed, command, entry)
        if entry.version >= rules.VALUES_MAY_BE_LARGE:
            changed = large_values.counted(changed, id_)
        changed = dispatch.dispatched(after, id_, changed, settings, entry.time_ns)
        writes |= changed.writes
        effects += changed.effects
    return Applied(applied.reply, writes, effects)


def _changed(
    state: Mapping[str, Value], entry: keyed.Entry[Command | Timer | Message], settings: WorkflowSettings | None
) -> Applied[Value]:
    """Return a command's change of one run and its journal. Version 1 has no `settings`."""
    now_ns = entry.time_ns
    match entry.command:
        case Note() as command:
            return apply_note(state, command, now_ns, settings, entry.version)
        case StartWithOptions() as command if settings is not None:
            return start_with_options(state, command, now_ns, entry.version)
        case Start(id_, workflow, input_, stamp=stamp, terms=terms):
            return start_run(
                state,
                id_,
                Run(workflow, now_ns, now_ns),
                encode_value(input_),
                stamp or b"",
                terms or None,
                version=entry.version,
            )
        case StartChild() as command:
            return start_child(state, command, now_ns, entry.version)
        case ChildEnded(id_, began_ns, step, what, value, why, stamp):
            applied = step_ended(state, id_, began_ns, Entry(0, what, step, now_ns, value, why=why, stamp=stamp))
            if what is not What.REFUSED and (run := run_in(state, id_)) and run.began_ns == began_ns:
                return with_late_effect(state, applied, id_, step, now_ns)
            return applied
        case Wake(id_, began_ns, activation):
            run = run_in(state, id_)
            if not isinstance(run, QueuedRun) or (run.began_ns, run.activation) != (began_ns, activation):
                return Applied(None)
            return Applied(None, {id_: msgspec.structs.replace(run, seen=0, is_delayed=False)})
        case Answer() as command:
            applied = apply_answer(state, command, now_ns, entry.version)
            if entry.version < rules.UNREAD_SIGNALS_ARE_INDEXED:
                return applied
            return backlog.indexed(applied, command.id)
        case Operate(what=What.STUCK) as command if (
            settings is not None and entry.version >= rules.DROPPED_RUNS_ARE_MARKED
        ):
            return mark_dropped(state, command, now_ns, settings)
        case Operate(what=What.CANCELLED, forgets=True) as command if settings is not None:
            return erasure.marked(state, command, now_ns, settings)
        case Operate() as command:
            return operate(state, command, now_ns, settings or entry.settings)
        case Rerun() as command if settings is not None and entry.version >= rules.RUNS_ARE_RERUN:
            return rerun(state, command, now_ns, settings)
        case Lead():
            return _lead(state)
        case TimeOver(id_, began_ns, step, what, deadline_ns, reruns):
            run = run_in(state, id_)
            if run is None or run.began_ns != began_ns or run.ended_ns is not None:
                return Applied(None)
            if is_over(state, id_, run, what, step) or reruns != reruns_of(state, id_, run, step):
                return Applied(None)
            changes = {"waits": run.waits - 1} if what is What.TIMED_OUT else {}
            keeps_deadline = (
                entry.version >= rules.TIMEOUTS_WAIT_FOR_ANSWERS and what is What.TIMED_OUT and deadline_ns
            )
            digest = deadline_ns.to_bytes(8) if keeps_deadline else b""
            return with_entry(id_, run, what, now_ns, step=step, digest=digest, changes=changes)
        case Forget(id_, ended_ns):
            if isinstance(continued := state.get(id_), ContinuedRun) and continued.ended_ns == ended_ns:
                return Applied(None, {id_: None})
            run = run_in(state, id_)
            if run is None or run.ended_ns != ended_ns:
                return Applied(None)
            partition = partition_in(state)
            counted = msgspec.structs.replace(partition, remembered=partition.remembered - 1)
            keys, journal = zip(*journal_from(state, run.last), strict=True)
            if dispatch.queued(run).number > 1:
                keys += (continuation.first_start_key(id_), *backlog.keys_of(state, id_, run))
            kept: Applied[Value] = Applied(None)
            if entry.version >= rules.RUNS_HAVE_TERMS and settings:
                kept = key_history.left_by(id_, dispatch.queued(run), journal, is_in_app=settings.defers_timeouts)
            if settings and dispatch.queued(run).is_forgotten:
                remains = erasure.remains_of(state, id_, dispatch.queued(run), settings)
                kept = Applied(None, {**kept.writes, **remains.writes}, [*kept.effects, *remains.effects])
            effects = list(kept.effects)
            if settings and dispatch.queued(run).has_stream:
                effects.append(Send("", DropStream(queue_name(run.workflow), id_), at=settings.queue))
            return Applied(None, {**dict.fromkeys(keys), id_: None, PARTITION: counted, **kept.writes}, effects)
        case _:
            return refusal("bad_input", "Version 1 of the workflows has no such command.")


class WorkflowMachine(keyed.KeyedMachine[Value, Command | Timer | Message, Query], ReportingMachine):
    """The keyed machine of workflows. It asks for snapshots often, so that a start replays few commands."""

    _caches_values = True
    _unsaved = 0

    def __init__(self, name: str, *, timeouts_wait_s: Callable[[], int] = int, **options: Any) -> None:
        super().__init__(name, **options)
        self._timeouts_wait_s = timeouts_wait_s
        """Returns how long an overdue timer may wait on purpose. Only findings use it."""
        if isinstance(self._state, CachedTable):
            self._state.generation_keys = _CACHED_KEYS

    def apply(self, batch: Batch) -> Outcome:
        """Apply a record, and count its commands."""
        outcome = super().apply(batch)
        self._unsaved += len(outcome.replies) + len(outcome.causes.fired)
        return outcome

    def next_work_ns(self, wakes_at_ns: int) -> int | None:
        """Return when a run goes on by itself. The next wake-up may be for one that has ended, or has its answer."""
        del wakes_at_ns
        timers = (timer for group in self.frozen_timers() for timer in group)
        return next((time_ns for time_ns, _, command in timers if self._is_work(self._known.decode(command))), None)

    def _is_work(self, timer: Command | Timer | Message) -> bool:
        if isinstance(timer, ExpireUnclaimed):
            return bool(unclaimed.expire(self._state, timer, 0).effects)
        if isinstance(timer, SettleStart):
            return timer.key in self._state
        if not isinstance(timer, TimeOver | Wake):
            return not isinstance(timer, Forget | ForgetIncident | ForgetHistory)
        run = run_in(self._state, timer.id)
        if run is None or run.began_ns != timer.began_ns or run.ended_ns is not None:
            return False
        if isinstance(timer, Wake):
            return True
        is_current = timer.reruns == reruns_of(self._state, timer.id, run, timer.step)
        return is_current and not is_over(self._state, timer.id, run, timer.what, timer.step)

    @property
    def incident_count(self) -> Value | None:
        """The partition's `IncidentCount`, if it has ever had an incident."""
        return self._state.get(INCIDENT_COUNT)

    def run_ids(self, states: Sequence[str], after: str) -> list[str]:
        """Return a page of the ids of this partition's runs in some states."""
        return listed_ids(self._state, states, after, RUNS_PAGE_MAX)

    def incident_keys(self, after: str) -> list[str]:
        """Return a page of the keys of this partition's incidents."""
        return incidents.keys(self._state, after)

    @property
    def long_queues(self) -> dict[str, int]:
        """The number of unread signals of each run whose queue is at least half full."""
        return backlog.long_queues(self._state)

    @property
    def has_dropped_runs(self) -> bool:
        """True if a run is stuck because its workflow is dropped."""
        return bool(dropped_runs.sample(self._state))

    def findings(self, now_ns: int) -> Iterator[Finding]:
        """Yield findings for incidents, and stuck, paused and overdue runs. They omit private ids and errors."""
        del now_ns
        log = self._place.log_name
        yield from incidents.findings(self._state, log)
        yield from retrying.findings(self._state, log)
        yield from dropped_runs.findings(self._state, log)
        yield from backlog.findings(self._state, log)
        if waiting := overdue.listed(self._state, limit=1):
            yield overdue.stall_finding(log, excused_s=self._timeouts_wait_s(), progress=waiting[0])
        for kind, state, reason, verb in (
            (
                "workflow",
                State.STUCK,
                "Their code, a step or an undo has failed, or doesn't match the journal.",
                "retry",
            ),
            ("paused", State.PAUSED, "An operator has paused them.", "resume"),
        ):
            # Until the runs of version 1 are converted, a list would read them all.
            ids = [] if PARTITION in self._state else listed_ids(self._state, [state], "", _RUNS_SAMPLED)
            if runs := [run for id_ in ids if (run := run_in(self._state, id_))]:
                problem = f"Runs of {', '.join(sorted({run.workflow for run in runs}))} are {state} in {log}."
                action = f"See `ropewalk workflow list --state {state}`, then use `ropewalk workflow {verb} ID`."
                yield Finding(kind, log, problem, reason, action, min(run.changed_ns for run in runs))

    @property
    def is_worth_saving(self) -> bool:
        """True if a store has filled its memtable, or many commands were applied, since the last snapshot."""
        return self._unsaved >= _COMMANDS_A_SNAPSHOT or super().is_worth_saving

    def save_in_pieces(self) -> Saved:
        """Return a snapshot whose stores are flushed while it is written."""
        self._unsaved = 0
        return super().save_in_pieces()


def _adopt(state: Mapping[str, Value], settings: WorkflowSettings, now_ns: int) -> Applied[Value]:
    """Convert the next runs of version 1: index them, and activate those that can make progress."""
    progress = state.get(PARTITION)
    if progress is None:
        return Applied(0)
    keys = keys_after(state, progress.after if isinstance(progress, Adoption) else "", limit=_ADOPTED_KEYS_MAX)
    has_more = len(keys) == _ADOPTED_KEYS_MAX
    writes: dict[str, Value | None] = {PARTITION: Adoption(keys[-1]) if has_more else None}
    effects: list[Effect] = []
    for key in keys:
        if home_of(key) == key and type(run := state[key]) is Run:
            adopted = dispatch.dispatched(state, key, Applied(None, {key: run}), settings, now_ns)
            writes |= adopted.writes
            effects += adopted.effects
    return Applied(int(has_more), writes, effects)


def _lead(state: Mapping[str, Value]) -> Applied[Value]:
    """Begin a new term, and recount the runs, since a partition split may have moved some."""
    runs = [run for _, run in runs_in(state)]
    term = partition_in(state).term + 1
    unended = len([run for run in runs if run.ended_ns is None])
    return Applied(term, {PARTITION: Partition(term, unended, len(runs))})
