"""The runs with a step that has failed and will try again: their index, and their finding.

Only the workers of an app report such steps, since its retries go on for hours.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/callables/jobs/test_long_retries.py
"""

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from ropewalk.coordination.jobs.limits import RETRYING_REPORTED_S
from ropewalk.coordination.workflows.messages import Note
from ropewalk.coordination.workflows.state import RETRYING, Listing, QueuedRun, Value, What, index_keys, index_prefix
from ropewalk.core.attention import Finding
from ropewalk.core.keyed import Applied
from ropewalk.core.keyed_state.state import keys_after

_STEP_ENDS: Final = frozenset({What.DONE, What.REFUSED, What.GAVE_UP, What.UNDONE, What.STEP_CANCELLED})
_RUNS_SAMPLED: Final = 16


def after_note(applied: Applied[Value], note: Note) -> Applied[Value]:
    """Return a note's change with the run's `retrying_step` set or cleared, and its index keys."""
    run = applied.writes.get(note.id)
    if not isinstance(run, QueuedRun):
        return applied
    if note.will_retry and not run.stuck:
        after = replace(run, retrying_step=note.step)
    elif note.step == run.retrying_step and note.what in _STEP_ENDS:
        after = replace(run, retrying_step="")
    else:
        return applied
    writes: dict[str, Value | None] = {**applied.writes, note.id: after}
    writes |= dict.fromkeys(index_keys(note.id, run))
    writes |= dict.fromkeys(index_keys(note.id, after), Listing())
    return Applied(applied.reply, writes, applied.effects)


def findings(state: Mapping[str, Value], log: str) -> Iterator[Finding]:
    """Yield a finding if runs are retrying. It is listed once one has done so for some minutes."""
    prefix = index_prefix(RETRYING, is_by_time=False)
    keys = keys_after(state, prefix, limit=_RUNS_SAMPLED)
    values = [state[key.removeprefix(prefix)] for key in keys if key.startswith(prefix)]
    if runs := [each for each in values if isinstance(each, QueuedRun)]:
        yield Finding(
            "retrying",
            log,
            f"Runs of {', '.join(sorted({run.workflow for run in runs}))} keep failing in {log}.",
            "A step or an undo fails, and will try again.",
            "See `ropewalk workflow list --state retrying`. `ropewalk workflow retry` ends a pause.",
            patience_s=RETRYING_REPORTED_S,
            progress=min(run.began_ns for run in runs),
        )
