"""The rules for a signal to a run: it answers a wait, comes early, joins a queue, or is refused.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/workflows/test_machine.py, test_dispatch.py
"""

from collections.abc import Mapping
from typing import cast

from msgspec import UNSET
from msgspec.structs import replace

from ropewalk.coordination.jobs.value_sizes import size_problem
from ropewalk.coordination.workflows import backlog, dispatch, large_values
from ropewalk.coordination.workflows import rule_versions as rules
from ropewalk.coordination.workflows.limits import (
    CARRIED_MAX,
    DATA_BYTES_MAX,
    EARLY_MAX,
    SIGNALS_MAX,
    STEP_CHARS_MAX,
    WORDS_CHARS_MAX,
)
from ropewalk.coordination.workflows.messages import Answer, Note
from ropewalk.coordination.workflows.run_entries import (
    UNKNOWN,
    Writes,
    entry_writes,
    find_entry,
    refusal,
    run_in,
    summary_of,
    with_entry,
)
from ropewalk.coordination.workflows.signal_queues import signal_of
from ropewalk.coordination.workflows.state import Entry, QueuedRun, Run, Value, What, queued_names
from ropewalk.core.codec import encode_value
from ropewalk.core.keyed import Applied
from ropewalk.core.sealed_values import are_same_values


def apply_answer(state: Mapping[str, Value], command: Answer, now_ns: int, version: int) -> Applied[Value]:
    """Add a signal to its run, or refuse it."""
    id_, name = command.id, command.name
    run = run_in(state, id_)
    if run is None:
        return Applied(UNKNOWN)
    if not (1 <= len(name) <= STEP_CHARS_MAX and len(command.who) <= WORDS_CHARS_MAX):
        detail = f"Give the name of a wait in 1 to {STEP_CHARS_MAX} characters, and who in up to {WORDS_CHARS_MAX}."
        return refusal("bad_words", detail)
    value = encode_value(command.value)
    if len(value) > DATA_BYTES_MAX and (refused := _large_answer_refusal(run, name, len(value), version)):
        return refused
    queued = queued_names(run)
    if (signal := signal_of(name, queued)) != name:
        return refusal("bad_input", f"{name!r} takes the next signal of a queue. Answer {signal!r}.")
    carried = backlog.oldest(state, id_, run, name)
    first = None if name in queued else carried or find_entry(state, id_, run, What.ANSWERED, name)
    if first is not None:
        if (first.what, first.who) == (What.ANSWERED, command.who) and are_same_values(first.value, value):
            return Applied(summary_of(id_, run))
        by = f" by {first.who}" if first.who else ""
        ended = f"was already answered{by}" if first.what is What.ANSWERED else "got no answer in time"
        return refusal("answered", f"{name!r} {ended}. Only the first answer counts.")
    if run.ended_ns is not None:
        return refusal("ended", f"The run is {run.state}, and takes no answers.")
    if run.is_turned_back:
        return refusal("not_running", "The run is being undone, and takes no answers.")
    if name in queued:
        return _signal(dispatch.queued(run), command, value, now_ns, has_backlog=carried is not None)
    begun = find_entry(state, id_, run, What.WAITING, name) or find_entry(state, id_, run, What.DONE, name)
    if begun is not None and begun.what is not What.WAITING:
        return refusal("bad_input", f"{name!r} is a step and not a wait. Answer what `waits_for` names.")
    if begun is None and run.early >= EARLY_MAX:
        detail = f"The run has {run.early} answers that it has not asked for yet. Answer what `waits_for` names."
        return refusal("too_many", detail)
    if begun is None and (count := run.early + backlog.size_of(run).single) >= CARRIED_MAX:
        detail = (
            f"The run has {count} unread answers, most of them from earlier runs. Answer what `waits_for` names. "
            "If no wait will read them, declare @app.workflow(drop_unread=True)."
        )
        return refusal("too_many", detail)
    changes = {"early": run.early + 1} if begun is None else {"waits": run.waits - 1}
    types = command.types if version >= rules.ANSWERS_KEEP_TYPES and isinstance(command.types, bytes) else b""
    digest = types if len(value) + len(types) <= DATA_BYTES_MAX else b""
    return with_entry(
        id_, run, What.ANSWERED, now_ns, step=name, value=value, digest=digest, who=command.who,
        stamp=command.stamp or b"", changes=changes,
    )  # fmt: skip


def _large_answer_refusal(run: Run, name: str, size: int, version: int) -> Applied[Value] | None:
    if version < rules.VALUES_MAY_BE_LARGE:
        return refusal("too_large", f"The answer has {size} bytes. The limit is {DATA_BYTES_MAX}.")
    if problem := size_problem(f"The answer to {name}", size):
        return refusal("too_large", problem)
    if problem := large_values.total_problem(dispatch.queued(run).large_bytes + backlog.size_of(run).large_bytes):
        return refusal("too_many", problem)
    return None


def _signal(run: QueuedRun, command: Answer, value: bytes, now_ns: int, *, has_backlog: bool) -> Applied[Value]:
    size = backlog.size_of(run)
    if (count := run.unread + size.queued) >= SIGNALS_MAX:
        detail = f"The run has {count} unread signals, which is the limit. Send this one when it has read some."
        return refusal("too_many", detail)
    if has_backlog:
        # No open wait lacks a signal. Between two entries the backlog only grows, so its size is a serial.
        signal = Entry(
            0, What.SIGNALLED, command.name, now_ns, value, who=command.who, stamp=command.stamp or UNSET,
            arrival=(run.number, run.entries, size.count),
        )  # fmt: skip
        run = replace(run, changed_ns=now_ns, backlog=backlog.resized(size, [signal], 1))
        return Applied(summary_of(command.id, run), {backlog.key_of(command.id, signal): signal, command.id: run})
    missed = encode_value(command.missed_waits) if command.missed_waits else b""
    return with_entry(
        command.id, run, What.SIGNALLED, now_ns, step=command.name, value=value, digest=missed, who=command.who,
        stamp=command.stamp or b"", changes={"unread": run.unread + 1},
    )  # fmt: skip


def fetch(state: Mapping[str, Value], run: QueuedRun, wait: Note) -> Writes:
    """Return the writes that move a new wait's signal from the backlog to the journal, if it has one there."""
    signal = backlog.oldest(state, wait.id, run, wait.signal or wait.step)
    if signal is None:
        return {}
    large_bytes = run.large_bytes + backlog.large_bytes_of(signal)
    changes: dict[str, object] = {
        "backlog": backlog.resized(run.backlog, [signal], -1),
        "large_bytes": large_bytes,
        "has_large_values": run.has_large_values or large_bytes > 0,
    }
    if wait.signal:
        what, digest, changes["unread"] = What.SIGNALLED, b"", run.unread + 1
    else:
        what, digest, changes["early"] = What.ANSWERED, signal.digest, run.early + 1
    writes = entry_writes(
        wait.id, run, what, signal.time_ns, step=signal.step, value=signal.value, digest=digest, who=signal.who,
        stamp=signal.stamp or b"", arrival=signal.arrival, changes=changes,
    )  # fmt: skip
    return {backlog.key_of(wait.id, signal): None, **writes}


def is_overtaken(state: Mapping[str, Value], id_: str, name: str, given_ns: int) -> bool:
    """Return True if a wait has timed out while its answer's command was on its way."""
    run = cast(Run, state[id_])
    ended = None if run.is_cancelled else find_entry(state, id_, run, What.TIMED_OUT, name)
    if ended is None or ended.what is not What.TIMED_OUT or name in queued_names(run):
        return False
    return given_ns < (int.from_bytes(ended.digest) or ended.time_ns)
