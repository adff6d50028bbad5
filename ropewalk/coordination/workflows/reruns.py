"""The retry of a run from one of its steps: that step and all that began after it are discarded, and run again.

    started, done a, done b, answered c, waiting c, done d, stuck              becomes, from b,
    started, done a, discarded b, answered c, discarded c, discarded d, stuck, retried

Each entry keeps its number, which signals and the backlog refer to. A replay skips the discarded ones, so the signals
that they had read are unread again. A step's `marked_step` has the number of times that it was discarded. That name
is in its keys and in the ids of its jobs and children, and its timers have the number too.

Pure:       no I/O, clock or randomness.
Promise:    a step that began earlier keeps its result and its key; a discarded one gets a key that it has never had,
            and none of its old timers counts.
Not given:  an undo of the discarded steps.
Checked by: tests/app/node/effects/test_reruns.py, tests/coordination/workflows/test_reruns.py
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from ropewalk.coordination.jobs.messages import DropStream, RemoveJobs
from ropewalk.coordination.workflows import backlog, dispatch, key_history, overdue
from ropewalk.coordination.workflows.dispatch import WorkflowSettings
from ropewalk.coordination.workflows.ended_runs import rewritten
from ropewalk.coordination.workflows.large_values import SMALL_BYTES_MAX
from ropewalk.coordination.workflows.limits import ENTRIES_MAX, STEP_CHARS_MAX, WORDS_CHARS_MAX
from ropewalk.coordination.workflows.messages import Reason, Refused, Rerun, function_of, marked_step, queue_name
from ropewalk.coordination.workflows.run_entries import UNKNOWN, run_in, with_entry
from ropewalk.coordination.workflows.state import (
    JSON,
    LATER_ATTEMPT,
    DiscardMark,
    Entry,
    QueuedRun,
    State,
    Value,
    What,
    journal_from,
    times_discarded,
)
from ropewalk.core.codec import encode_value
from ropewalk.core.effects import Send
from ropewalk.core.keyed import Applied

_WAITS: Final = frozenset({What.SLEEPING, What.WAITING})
_WAIT_ENDS: Final = frozenset({What.SLEPT, What.ANSWERED, What.TIMED_OUT, What.RECEIVED})
_DELEGATING: Final = frozenset({What.ENQUEUED, What.CHILD_STARTED})
_ATTEMPT_ENDS: Final = frozenset({What.DONE, What.REFUSED, What.GAVE_UP, What.ATTEMPT_FAILED})
_RUN_ENDS: Final = frozenset({What.COMPENSATING, What.COMPENSATED, What.COMPLETED})
_OF_STEPS: Final = (
    _WAITS | _DELEGATING | _ATTEMPT_ENDS | {What.BEGUN, What.STEP_CANCELLED} | _WAIT_ENDS - {What.ANSWERED}
)
"""The entries that a step has caused. A signal is its sender's, and so is never discarded."""

_NAMED_MAX: Final = 10

ADVICE_TO_ACCEPT: Final = "If they may run again, accept that, as `ropewalk workflow retry --accept` does."
"""Ends the refusal for steps that may have had an effect. The console has its own way to accept that."""


def rerun(state: Mapping[str, Value], command: Rerun, now_ns: int, settings: WorkflowSettings) -> Applied[Value]:
    """Discard a run's steps from one on, and let it go on."""
    id_, stored = command.id, run_in(state, command.id)
    if stored is None:
        return Applied(UNKNOWN)
    run = dispatch.queued(stored)
    if refused := _refusal_by_state(run, command):
        return Applied(refused)
    journal = [entry for _, entry in journal_from(state, run.last)][::-1]
    steps: dict[str, list[Entry]] = {}
    for entry in journal:
        if entry.what in _OF_STEPS:
            steps.setdefault(entry.step, []).append(entry)
    first = steps.get(command.step) or next((steps[each] for each in steps if function_of(each) == command.step), [])
    if not first:
        names = _named(dict.fromkeys(map(function_of, steps))) or "none"
        return Applied(Refused("bad_input", f"The run has no step {command.step!r}. It has {names}."))
    cut = first[0].number
    later = {step: entries for step, entries in steps.items() if entries[0].number >= cut}
    if refused := _refusal_by_steps(steps, later, cut, accepts=command.accepts):
        return Applied(refused)

    # An earlier wait takes its signal again, since a replay may now match the waits in another way.
    numbers = {each.number for each in journal[cut - 1 :] if each.what is What.RECEIVED or each.what in _RUN_ENDS}
    numbers |= {each.number for entries in later.values() for each in entries}
    if run.ended_ns is not None:
        # An ended run drops its timers, so an earlier wait that is open must begin again too.
        over = {each.step for each in journal if each.what in _WAIT_ENDS and each.number not in numbers}
        later |= {step: own for step, own in steps.items() if own[0].what in _WAITS and step not in over}
        numbers |= {entries[0].number for entries in later.values()}
    times = _times_in(journal)
    marks = {entries[0].number: times.get(step, 0) + 1 for step, entries in later.items()}
    after = [
        _discarded(each, marks.get(each.number, 0), command) if each.number in numbers else _unmissed(each, later)
        for each in journal
    ]
    first_changed = next(new.number for old, new in zip(journal, after, strict=True) if new is not old)
    writes, last = rewritten(state, id_, run, after, first_changed)
    writes |= {key: None for step in later if (key := overdue.key_of(id_, step)) in state}
    reopened = replace(_reopened(run, journal, after), last=last)
    value = JSON + msgspec.json.encode({"from": first[0].step, **({"accepted": True} if command.accepts else {})})
    retried = with_entry(id_, reopened, What.RETRIED, now_ns, value=value, why=command.why, who=command.who)
    # A retry replaces a step's failed job, but the next one of a discarded step has another id.
    removals = [Send("", RemoveJobs([job]), at=settings.queue) for job in map(_failed_job, later.values()) if job]
    if run.has_stream:
        writers = [marked_step(step, times.get(step, 0)) for step in later]
        removals.append(Send("", DropStream(queue_name(run.workflow), id_, writers), at=settings.queue))
    applied: Applied[Value] = Applied(retried.reply, {**writes, **retried.writes}, [*retried.effects, *removals])
    return backlog.indexed(applied, id_)


def _refusal_by_state(run: QueuedRun, command: Rerun) -> Refused | None:
    reason: Reason = "not_stuck"
    if not (1 <= len(command.who) <= WORDS_CHARS_MAX and len(command.why) <= WORDS_CHARS_MAX):
        reason, detail = "bad_words", f"Say who you are, and why, each in up to {WORDS_CHARS_MAX} characters."
    elif not 1 <= len(command.step) <= STEP_CHARS_MAX:
        reason, detail = "bad_words", f"Give the name of a step in 1 to {STEP_CHARS_MAX} characters."
    elif command.if_changed_ns not in (0, run.changed_ns):
        reason, detail = "changed", "The run has changed since you saw it. Look at it again."
    elif command.if_state and run.state is not command.if_state:
        reason, detail = "not_running", f"The run is no longer {command.if_state}, but {run.state}."
    elif run.state is State.ABANDONED or (run.state is State.COMPENSATED and not run.failed_step):
        reason, detail = "ended", f"The run is {run.state}. It can't be changed any more."
    elif run.ended_ns is None and not run.stuck:
        detail = f"The run is {run.state}. Only a stuck or completed run can be retried from a step."
    elif run.is_cancelled or (run.is_turned_back and run.ended_ns is None):
        detail = "The run is cancelled, or being undone. Its steps can't run again: start a new run."
    elif run.ended_ns is not None and run.parent is not None:
        reason = "ended"
        detail = f"Its parent has its result. Retry the run {run.parent.id} from the step {run.parent.step}."
    elif run.entries >= ENTRIES_MAX:
        reason, detail = "too_many", f"The run's journal has {run.entries} entries, and the limit is {ENTRIES_MAX}."
    elif run.is_active and run.ended_ns is None:
        # They may take effect without an entry.
        reason, detail = "active", "Some of the run's steps are still running. Retry it when they have ended."
    else:
        return None
    return Refused(reason, detail)


def _refusal_by_steps(
    steps: Mapping[str, Sequence[Entry]], later: Collection[str], cut: int, *, accepts: bool
) -> Refused | None:
    if unfinished := [step for step, entries in steps.items() if _is_delegated(entries)]:
        detail = f"The job or child of these steps has not ended: {_named(unfinished)}. Wait for it, or cancel it."
        return Refused("unfinished", detail)
    for step, entries in steps.items():
        if step not in later and any(each.what is What.STEP_CANCELLED and each.number > cut for each in entries):
            return Refused("bad_input", f"The step {step} began earlier, and was cancelled later. Retry from that.")
    if not accepts and (effects := [step for step in later if _may_have_effect(steps[step])]):
        detail = f"These steps may have had an effect, which nothing will undo or deduplicate: {_named(effects)}."
        return Refused("has_effects", f"{detail} {ADVICE_TO_ACCEPT}")
    return None


def _is_delegated(entries: Sequence[Entry]) -> bool:
    """Return True if a step's last job or child has not ended."""
    kinds = [each.what for each in entries if each.what in _DELEGATING or each.what in _ATTEMPT_ENDS]
    return bool(kinds) and kinds[-1] in _DELEGATING


def _may_have_effect(entries: Sequence[Entry]) -> bool:
    """Return True for a command, a child or a step with an undo, unless it was refused at its first attempt."""
    # The end of a job is not its worker's entry, and so has no mark.
    marked = [each for each in entries if each.what is What.BEGUN or each.what in _DELEGATING] or entries
    if entries[0].what in _WAITS or all(each.repeatable for each in marked):
        return False
    ends = [(each.what, each.who == LATER_ATTEMPT) for each in entries if each.what in _ATTEMPT_ENDS]
    # A refused child has undone only those of its steps that have an undo.
    return ends != [(What.REFUSED, False)] or entries[0].what is What.CHILD_STARTED


def _failed_job(entries: Sequence[Entry]) -> str:
    """Return the id of a step's job if that has used up its tries, or else an empty string."""
    jobs = [each.who for each in entries if each.what is What.ENQUEUED]
    return jobs[-1] if jobs and entries[-1].what in (What.ATTEMPT_FAILED, What.GAVE_UP) else ""


def _times_in(journal: Iterable[Entry]) -> dict[str, int]:
    return {each.step: times for each in journal if (times := times_discarded(each))}


def _discarded(entry: Entry, times: int, command: Rerun) -> Entry:
    """Return the entry that displays a discarded one. A step's first has the number of `times`."""
    has_reason = entry.why and entry.what in _ATTEMPT_ENDS
    why = f"{entry.what}: {entry.why}"[:WORDS_CHARS_MAX] if has_reason else entry.what.value
    is_shown = entry.what in (What.DONE, What.COMPLETED) and len(entry.value) <= SMALL_BYTES_MAX
    value, digest = entry.value if is_shown else b"", DiscardMark(times).as_digest()
    return Entry(entry.number, What.DISCARDED, entry.step, entry.time_ns, value, digest, why, command.who)


def _unmissed(entry: Entry, discarded: Collection[str]) -> Entry:
    """Return an entry. A queued signal has not missed the deadline of a wait that begins again."""
    if entry.what is not What.SIGNALLED or not entry.digest:
        return entry
    missed = [each for each in msgspec.msgpack.decode(entry.digest) if each not in discarded]
    return replace(entry, digest=encode_value(missed) if missed else b"")


def _reopened(run: QueuedRun, before: Sequence[Entry], after: Sequence[Entry]) -> QueuedRun:
    """Return a run that goes on, with the counts of its new journal."""
    waits = {each.step for each in after if each.what is What.WAITING}
    heard = {each.step for each in after if each.what in (What.ANSWERED, What.TIMED_OUT, What.RECEIVED)}
    return replace(
        run,
        ended_ns=None,
        is_turned_back=False,
        why="",
        stuck="",
        result=b"",
        result_stamp=b"",
        failed_step="",
        is_active=False,
        seen=0,
        waits=len(waits - heard),
        early=len(heard - waits),
        unread=sum((each.what is What.SIGNALLED) - (each.what is What.RECEIVED) for each in after),
        large_bytes=sum(map(backlog.large_bytes_of, after)),
        has_shared_number=key_history.has_used_number(run, before),
        needs_version_9=True,
        is_rerun=True,
    )


def _named(steps: Collection[str]) -> str:
    more = f" and {len(steps) - _NAMED_MAX:,} more" if len(steps) > _NAMED_MAX else ""
    return ", ".join([*steps][:_NAMED_MAX]) + more
