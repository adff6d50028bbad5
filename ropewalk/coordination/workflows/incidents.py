"""Incidents: the answers that no run has read, and the steps that have ended after an attempt of unknown outcome.

Either may stand for a payment, or be harmless, and only the program's author knows which. So they stay until an
operator discards them, as dead letters do. They outlive their run.

Pure:       no I/O, clock or randomness.
Promise:    each incident is kept; a repeated one only once, unless it is a queued signal, or a command's.
Checked by: tests/app/callables/workflows/test_incidents.py, tests/coordination/workflows/test_dispatch.py
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import takewhile
from typing import Final, cast

from msgspec.structs import replace

from ropewalk.coordination.workflows import backlog
from ropewalk.coordination.workflows.limits import INCIDENTS_KEPT_S, INCIDENTS_REPORTED_S
from ropewalk.coordination.workflows.messages import Answer, DiscardIncidents, ForgetIncident, ListedIncident, Refused
from ropewalk.coordination.workflows.state import (
    INCIDENT_COUNT,
    INCIDENT_KEYS,
    Entry,
    Incident,
    IncidentCount,
    IncidentKind,
    QueuedRun,
    Run,
    Value,
    What,
    journal_from,
    plain,
    queued_names,
)
from ropewalk.core.attention import Finding
from ropewalk.core.codec import checksum, encode_value
from ropewalk.core.effects import At, Publish
from ropewalk.core.keyed import Applied
from ropewalk.core.keyed_state.state import keys_after

SUBJECT: Final = "/incidents"
"""The subject of the events that announce incidents. No run has this id."""

PAGE_MAX: Final = 32
"""A page is short, since its values may be large."""

_PAGE_BYTES: Final = 2 * 1_048_576
"""The size of values at which a page ends early."""

_SLOTS: Final = 100
"""The first incidents of a run's id have numbered slots. Those of all others begin with `_OVERFLOW`."""

_OVERFLOW: Final = "x"

_KEYS_A_PAGE: Final = 100
_S: Final = 10**9

_KINDS: Final = {
    "dropped_answer": "an answer that no run has read",
    "refused_step": "a step that was refused after a failed attempt, or by a call that it made",
    "failed_step": "a step that was given up after a failed attempt",
    "cancelled_step": "a step that may have taken effect although its task was cancelled",
    "changed_undo": "an undo with other arguments than its step",
}

_STEP_REASONS: Final = {
    "refused_step": "The step was refused after a failed attempt, which may have taken effect. It won't be undone.",
    "failed_step": "The step has used up its tries, and may have taken effect. Only an `undo` reverses that.",
    "cancelled_step": "The step's task was cancelled, but an attempt had begun, and may have taken effect.",
    "changed_undo": "Since a migration, the undo has other arguments than its step had.",
}

_SHOWN_REASONS: Final = {
    "failed_step": "The step was given up after a failed attempt, which may have taken effect. "
    "Only an `undo` reverses that.",
    "refused_step": "The step was refused after a failed attempt, or by a call that it made. It may have taken "
    "effect. Only an `undo` reverses that.",
}
"""Corrections of stored reasons, which replicas must keep equal. A cancellation ends a step before its last try."""

_ACTION: Final = (
    "See in `ropewalk workflow incidents` whether one needs a refund or another correction, and then use "
    "`ropewalk workflow discard-incidents`. A deploy script can skip this: "
    "`status --check --ignore workflow_incidents`."
)

_EVENT: Final = Publish("workflow_incident", SUBJECT, None)
"""A change has it once, and first, so that it doesn't displace the run's end from the retained events."""


def with_answer(
    state: Mapping[str, Value],
    applied: Applied[Value],
    answer: Answer,
    why: str,
    now_ns: int,
    *,
    may_repeat: bool = True,
) -> Applied[Value]:
    """Return a change that also keeps a dropped answer, unless that `may_repeat` an equal one which is kept."""
    incident = Incident(answer.id, "dropped_answer", answer.name, why, now_ns, encode_value(answer.value), answer.who)
    return _with(state, applied, incident, may_repeat=may_repeat)


def with_refused_answer(
    state: Mapping[str, Value], applied: Applied[Value], command: object, now_ns: int
) -> Applied[Value]:
    """Return the change of a command whose reply nobody gets. If it is an answer that was refused, keep that."""
    if isinstance(command, Answer) and isinstance(applied.reply, Refused):
        return with_answer(state, applied, command, applied.reply.detail, now_ns)
    return applied


def with_unread_answers(
    state: Mapping[str, Value], applied: Applied[Value], id_: str, open_waits: Collection[str], now_ns: int
) -> Applied[Value]:
    """Return a change that, if it ends a run, also keeps the answers which its function has not received."""
    run = applied.writes.get(id_)
    if (
        not isinstance(run, Run)
        or run.ended_ns is None
        or not (run.early or open_waits or run.stuck or queued_names(run) or backlog.size_of(run).count)
    ):
        return applied
    entries = [entry for _, entry in journal_from(state, cast(Run, state[id_]).last)]
    if run.stuck:
        unseen = takewhile(lambda each: each.what not in (What.STUCK, What.PAUSED), entries)
        open_waits = [*open_waits, *(each.step for each in unseen)]
    why = f"The run was {'cancelled' if run.is_cancelled else run.state} without reading this answer."
    unread = list(unread_answers(entries, open_waits))
    if isinstance(run, QueuedRun) and run.backlog:
        unread = sorted([*unread, *backlog.signals_of(state, id_, run)], key=lambda each: each.arrival_in(run.number))
    return with_dropped(state, applied, id_, unread, why, now_ns)


def with_dropped(
    state: Mapping[str, Value], applied: Applied[Value], id_: str, signals: Iterable[Entry], why: str, now_ns: int
) -> Applied[Value]:
    """Return a change that also keeps some signals which a run has accepted, and will never read."""
    for each in signals:
        applied = _with(state, applied, Incident(id_, "dropped_answer", each.step, why, now_ns, each.value, each.who))
    return applied


def unread_answers(journal: Sequence[Entry], open_waits: Collection[str]) -> Iterator[Entry]:
    """Yield the answers that a run's function has not received, oldest first. The `journal` is newest first."""
    read = {each.step for each in journal if each.what is What.WAITING}.difference(open_waits)
    received = {int.from_bytes(each.digest) for each in journal if each.what is What.RECEIVED}
    for each in reversed(journal):
        is_unread_signal = each.what is What.SIGNALLED and each.number not in received
        if is_unread_signal or (each.what is What.ANSWERED and each.step not in read):
            yield each


def with_step(
    state: Mapping[str, Value], applied: Applied[Value], kind: IncidentKind, id_: str, step: str, now_ns: int
) -> Applied[Value]:
    """Return a step's entry with an incident, unless the journal has not taken it."""
    return (
        _with(state, applied, Incident(id_, kind, step, _STEP_REASONS[kind], now_ns)) if applied.writes else applied
    )


def with_late_step(
    state: Mapping[str, Value], applied: Applied[Value], id_: str, step: str, now_ns: int
) -> Applied[Value]:
    """Return a change with the incident of a cancelled step, even if its run has ended and takes no entry."""
    return _with(state, applied, Incident(id_, "cancelled_step", step, _STEP_REASONS["cancelled_step"], now_ns))


def _with(
    state: Mapping[str, Value], applied: Applied[Value], incident: Incident, *, may_repeat: bool = True
) -> Applied[Value]:
    writes, effects = dict(applied.writes), list(applied.effects)
    if isinstance(run := state.get(incident.id), Run):
        incident = replace(incident, began_ns=run.began_ns)
    may_repeat = may_repeat and not (incident.kind == "dropped_answer" and incident.step in queued_names(run))
    before = writes.get(INCIDENT_COUNT) or state.get(INCIDENT_COUNT)
    count = before.count if isinstance(before, IncidentCount) and _is_recent(before, incident.time_ns) else 0
    for slot in range(_SLOTS):
        key = _key(incident, f"{slot:02}")
        stored = writes.get(key) or state.get(key)
        if not isinstance(stored, Incident):
            effects.append(At(incident.time_ns + INCIDENTS_KEPT_S * _S, ForgetIncident(key)))
            break
        if may_repeat and replace(stored, time_ns=incident.time_ns, why=incident.why) == incident:
            return applied
    else:
        # A search would take ever longer. So a repeat gets the key of its equal, and any other incident a new one.
        content = checksum(encode_value(replace(incident, time_ns=0, why=""))).hex()
        key = _key(incident, _OVERFLOW + (content if may_repeat else f"{incident.time_ns:016x}{count:012x}"))
    writes[key] = incident
    writes[INCIDENT_COUNT] = IncidentCount(count + 1, incident.time_ns, incident.kind)
    return Applied(applied.reply, writes, effects if _EVENT in effects else [_EVENT, *effects])


def _key(incident: Incident, slot: str) -> str:
    # The first id keeps a run's incidents together, and `home_of` reads the last.
    return f"{INCIDENT_KEYS}{incident.id}/{slot}/{incident.id}"


def without_expiry(applied: Applied[Value]) -> Applied[Value]:
    """Return a change without the timers by which versions up to 13 delete its incidents."""
    effects = [
        each for each in applied.effects if not (isinstance(each, At) and isinstance(each.command, ForgetIncident))
    ]
    return Applied(applied.reply, applied.writes, effects)


def without_overflow(applied: Applied[Value]) -> Applied[Value]:
    """Return a change without the incidents that versions up to 14 have only counted."""
    writes = {
        key: value
        for key, value in applied.writes.items()
        if not (isinstance(value, Incident) and key.split("/")[-2].startswith(_OVERFLOW))
    }
    return Applied(applied.reply, writes, applied.effects)


def discard(state: Mapping[str, Value], command: DiscardIncidents) -> Applied[Value]:
    """Delete some or all of the incidents of a run's id."""
    prefix = f"{INCIDENT_KEYS}{command.id}/"
    if command.cursors is None:
        chosen = list(_keys_with(state, prefix))
    else:
        named = sorted({INCIDENT_KEYS + each for each in command.cursors})
        chosen = [key for key in named if key.startswith(prefix) and key in state]
    return Applied(len(chosen), dict.fromkeys(chosen))


def _keys_with(state: Mapping[str, Value], prefix: str) -> Iterator[str]:
    after = prefix
    while page := [key for key in keys_after(state, after, limit=_KEYS_A_PAGE) if key.startswith(prefix)]:
        yield from page
        after = page[-1]


def keys(state: Mapping[str, Value], after: str = "") -> list[str]:
    """Return a page of the incidents' keys, from the first or `after` one."""
    page = keys_after(state, after or INCIDENT_KEYS, limit=_KEYS_A_PAGE) if INCIDENT_COUNT in state else ()
    return [key for key in page if key.startswith(INCIDENT_KEYS)]


def listed(
    state: Mapping[str, Value], *, id_: str = "", after: str = "", limit: int = PAGE_MAX
) -> list[ListedIncident]:
    """Return the incidents of one run or of all, in the order of their cursors."""
    prefix = f"{INCIDENT_KEYS}{id_}/" if id_ else INCIDENT_KEYS
    keys = keys_after(state, prefix + after, limit=max(1, min(limit, PAGE_MAX))) if INCIDENT_COUNT in state else ()
    stored = ((key.removeprefix(INCIDENT_KEYS), cast(Incident, state[key])) for key in keys if key.startswith(prefix))
    rows = (
        ListedIncident(
            each.id,
            each.kind,
            each.step,
            plain(each.value),
            _SHOWN_REASONS.get(each.kind, each.why),
            each.who,
            each.time_ns,
            cursor,
        )
        for cursor, each in stored
    )
    return first_page(rows, limit)[0]


def first_page(rows: Iterable[ListedIncident], limit: int) -> tuple[list[ListedIncident], bool]:
    """Return as many of the first incidents as fit a page, and whether that is full."""
    page, size = [], 0
    for row in rows:
        page.append(row)
        size += len(encode_value(row.value))
        if len(page) >= min(limit, PAGE_MAX) or size >= _PAGE_BYTES:
            return page, True
    return page, False


def findings(state: Mapping[str, Value], log: str) -> Iterator[Finding]:
    """Yield a finding while a partition has incidents. Ids and values may be private, and are left out."""
    if page := keys(state):
        count = f"{len(page)} or more" if len(page) == _KEYS_A_PAGE else len(page)
        reason = f"One is {_KINDS[cast(Incident, state[page[0]]).kind]}."
        yield Finding("workflow_incidents", log, f"Incidents in {log}: {count}.", reason, _ACTION)


def warning(counted: Value | None, log: str, now_ns: int) -> str:
    """Return the text to log for a partition's `IncidentCount`, or an empty string if its last one is not recent."""
    if isinstance(counted, IncidentCount) and _is_recent(counted, now_ns):
        return f"Recent incidents in {log}: {counted.count:,}. The last is {_KINDS[counted.kind]}. {_ACTION}"
    return ""


def _is_recent(counted: IncidentCount, now_ns: int) -> bool:
    return now_ns - counted.last_ns < INCIDENTS_REPORTED_S * _S
