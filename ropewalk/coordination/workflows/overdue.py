"""The timers that are due, but must not overtake an answer that is still in an app's outbox.

    timer fires ──► overdue ──all earlier messages have arrived──► `ConfirmTimer` ──► journal entry
                       └── an answer from before the deadline still counts

A sleep is treated alike while its run has a wait, since the two may race.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/callables/workflows/test_deadlines.py, tests/coordination/workflows/test_dispatch.py
"""

from collections.abc import Mapping
from typing import Final, cast

from ropewalk.coordination.workflows.messages import Answer, ConfirmTimer, ReportOvertaken, TimeOver
from ropewalk.coordination.workflows.signal_queues import WAIT_MARK
from ropewalk.coordination.workflows.state import (
    OVERDUE_KEYS,
    Entry,
    Overdue,
    Run,
    Unclaimed,
    Value,
    What,
    entry_key,
    reruns_of,
)
from ropewalk.core.attention import STALLED_S, Finding
from ropewalk.core.codec import checksum, encode_value
from ropewalk.core.dead_letters import SETTLE_BY_HAND
from ropewalk.core.effects import At, Publish
from ropewalk.core.keyed import Applied
from ropewalk.core.keyed_state.state import keys_after
from ropewalk.errors import Rejected

SUBJECT: Final = "/overdue"
"""The subject of the events that announce overdue timers. No run has this id."""

_LISTED_MAX: Final = 1_000


def defer(state: Mapping[str, Value], timer: TimeOver, now_ns: int) -> Applied[Value]:
    """Store a timer that has fired, until it is confirmed."""
    begun = cast(Entry, state[entry_key(timer.id, "begin", timer.step)])
    stored = Overdue(timer.id, timer.began_ns, timer.step, timer.what, timer.due_ns or now_ns, begun.number)
    return Applied(None, {key_of(timer.id, timer.step): stored}, [Publish("workflow_overdue", SUBJECT, None)])


def take(state: Mapping[str, Value], command: ConfirmTimer) -> tuple[str, TimeOver] | None:
    """Return the key and the timer that a command confirms, or None if that has happened already."""
    stored = state.get(key := key_of(command.id, command.step))
    if not isinstance(stored, Overdue) or stored.began_ns != command.began_ns:
        return None
    run = state.get(stored.id)
    reruns = reruns_of(state, stored.id, run, stored.step) if isinstance(run, Run) else 0
    return key, TimeOver(stored.id, stored.began_ns, stored.step, stored.what, command.due_ns, reruns)


def is_late(state: Mapping[str, Value], id_: str, name: str, given_ns: int) -> bool:
    """Return True if a wait is overdue, and an answer at this time has missed its deadline."""
    stored, run = state.get(key_of(id_, name)), state.get(id_)
    return (
        isinstance(stored, Overdue)
        and isinstance(run, Run)
        # An answer to a cancelled run may be meant for its successor.
        and not run.is_cancelled
        and (stored.what, stored.began_ns) == (What.TIMED_OUT, run.began_ns)
        and entry_key(id_, "answer", name) not in state
        and given_ns >= stored.due_ns
    )


def missed_waits(state: Mapping[str, Value], id_: str, name: str, given_ns: int) -> list[str]:
    """Return the overdue waits for a queued name whose deadlines a signal at this time has missed."""
    prefix = key = f"{OVERDUE_KEYS}{id_}/{name}{WAIT_MARK}"
    steps = []
    while (keys := keys_after(state, key, limit=1)) and keys[0].startswith(prefix):
        key = keys[0]
        steps.append(cast(Overdue, state[key]).step)
    return [each for each in steps if is_late(state, id_, each, given_ns)]


def overtaken(id_: str, answer: Answer, now_ns: int) -> Applied[Value]:
    """Make a dead letter of an answer that can never apply, in such a way that a retry removes it.

    A command that fails can't write. So one timer fails while a marker exists, and the next deletes that.
    """
    first = ReportOvertaken(id_, answer)
    timers = [At(now_ns, first), At(now_ns, ReportOvertaken(id_, answer, is_reported=True))]
    return Applied(None, {_marker(first): Unclaimed(())}, timers)


def report(state: Mapping[str, Value], timer: ReportOvertaken) -> Applied[Value]:
    """Fire a timer of `overtaken`."""
    if timer.is_reported or _marker(timer) not in state:
        return Applied(None, {_marker(timer): None})
    raise Rejected(
        f"The wait {timer.answer.name!r} of the run {timer.id!r} timed out while this answer's command was delayed. "
        f"The run has gone on without it. {SETTLE_BY_HAND}"
    )


def with_markers(applied: Applied[Value], now_ns: int) -> Applied[Value]:
    """Mark the unclaimed answers among a change's timers until these have fired, as `overtaken` does."""
    answers = [each.command for each in applied.effects if isinstance(each, At) and isinstance(each.command, Answer)]
    if not answers:
        return applied
    timers = [ReportOvertaken(each.id, each, is_reported=True) for each in answers]
    writes = {**applied.writes, **dict.fromkeys(map(_marker, timers), Unclaimed(()))}
    return Applied(applied.reply, writes, [*applied.effects, *(At(now_ns, each) for each in timers)])


def is_marked(state: Mapping[str, Value], answer: Answer) -> bool:
    """Return True for an unclaimed answer's timer, and False for the retry of its dead letter."""
    return _marker(ReportOvertaken(answer.id, answer)) in state


def _marker(timer: ReportOvertaken) -> str:
    return entry_key(timer.id, "overtaken", checksum(encode_value(timer.answer)).hex())


def listed(state: Mapping[str, Value], *, limit: int = _LISTED_MAX) -> list[Overdue]:
    """Return some overdue timers, in the order in which they have fired."""
    keys = [key for key in keys_after(state, OVERDUE_KEYS, limit=limit) if key.startswith(OVERDUE_KEYS)]
    return sorted([cast(Overdue, state[key]) for key in keys], key=lambda each: (each.due_ns, each.number))


def stall_finding(journal: str, *, excused_s: int = 0, progress: object = None) -> Finding:
    """Return the finding that a journal's timers stay overdue, for longer than they may wait on purpose."""
    return Finding(
        "workflow",
        f"{journal} timeouts",
        f"Waits in {journal} don't time out.",
        "An app's partition is unreachable or can't deliver its messages, which may answer them.",
        "Bring that partition back.",
        patience_s=STALLED_S + excused_s,
        progress=progress,
    )


def key_of(id_: str, step: str) -> str:
    """Return the key of a step's overdue timer."""
    # The first id keeps a run's timers together, and `home_of` reads the last.
    return f"{OVERDUE_KEYS}{id_}/{step}/{id_}"
