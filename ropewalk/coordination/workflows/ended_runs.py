"""The retry of a run that has ended because a step used up its tries, with nothing undone.

    … gave_up … compensating … compensated      becomes      … attempt_failed … stuck … retried

That is the journal which `on_failure="stuck"` would have written, so a replay needs no rule for it. The worker that
ends a run decides whether this is safe: see `Replay.retriable_step`.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/node/effects/test_failures.py
"""

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from ropewalk.coordination.workflows.messages import Operate
from ropewalk.coordination.workflows.state import (
    ACCEPTED,
    Entry,
    Past,
    QueuedRun,
    Value,
    What,
    entry_key,
    journal_from,
    slot_of,
)

_REWRITTEN: Final = {What.GAVE_UP: What.ATTEMPT_FAILED, What.COMPENSATING: What.STUCK}


def reopened(state: Mapping[str, Value], run: QueuedRun, retry: Operate, now_ns: int) -> dict[str, Value | None]:
    """Return the writes that let an ended run go on at its `failed_step`."""
    *journal, _ = reversed([entry for _, entry in journal_from(state, run.last)])
    failure = next(each for each in journal if (each.what, each.step) == (What.GAVE_UP, run.failed_step))
    for at, entry in enumerate(journal):
        if entry.number >= failure.number and entry.what in _REWRITTEN:
            journal[at] = replace(entry, what=_REWRITTEN[entry.what], value=b"")
    retried = Entry(
        run.entries, What.RETRIED, "", now_ns, ACCEPTED if retry.accepts else b"", b"", retry.why, retry.who
    )
    writes, last = rewritten(state, retry.id, run, [*journal, retried], failure.number)
    writes[retry.id] = replace(
        run, last=last, changed_ns=now_ns, ended_ns=None, is_turned_back=False, why="", result=b"", failed_step="",
        is_active=False, seen=0, needs_version_9=True,
    )  # fmt: skip
    return writes


def rewritten(
    state: Mapping[str, Value], id_: str, run: QueuedRun, journal: Sequence[Entry], first_changed: int
) -> tuple[dict[str, Value | None], str]:
    """Return the writes that replace a journal with one as long (oldest entry first), and its last key."""
    old_keys = reversed([key for key, _ in journal_from(state, run.last)])
    is_folded = isinstance(state[run.last], Past)
    writes: dict[str, Value | None] = {}
    keys, before = set[str](), ""
    for old_key, entry in zip(old_keys, journal, strict=True):
        key = old_key
        if entry.number >= first_changed or is_folded:
            key = entry_key(id_, slot_of(entry), entry.step)
            if key in keys:
                # The step's job was enqueued again.
                key = entry_key(id_, str(entry.number), entry.step)
            if old_key not in keys:
                writes[old_key] = None
            writes[key] = replace(entry, before=before)
        keys.add(before := key)
    return writes, before
