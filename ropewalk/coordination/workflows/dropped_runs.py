"""The runs of a workflow that a deploy has dropped: the rule that makes them stuck, and their notice.

Their code is gone, so nothing can continue or undo them. They have an index of their own, since other stuck runs
need attention, and these don't. `drop_watch` finds them.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/callables/workflows/test_dropped_workflows.py
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Final

from ropewalk.coordination.workflows.messages import Listed, Operate
from ropewalk.coordination.workflows.state import DROPPED, Run, State, Value, What, index_prefix
from ropewalk.core.attention import Finding
from ropewalk.core.keyed_state.state import keys_after

UNDER_WAY: Final = (State.RUNNING, State.COMPENSATING)
"""The states in which a run is marked. A paused or stuck run is listed already."""

_WHO: Final = "a deploy"
_RUNS_SAMPLED: Final = 16


def marking(id_: str, workflow: str) -> Operate:
    """Return the command that makes a run of a dropped workflow stuck."""
    why = (
        f"The workflow {workflow} is dropped, so this run can't end, and its steps are not undone. "
        "Settle them yourself and abandon the run, or deploy the workflow again."
    )
    return Operate(id_, What.STUCK, _WHO, why)


def change_for(run: Listed, *, dropped: Collection[str], defined: Collection[str]) -> Operate | None:
    """Return the command that marks a run, or that continues it if its workflow is back. Else return None."""
    if run.workflow in dropped and run.state in UNDER_WAY:
        return marking(run.id, run.workflow)
    if run.workflow in defined and run.is_dropped:
        return Operate(run.id, What.RETRIED, _WHO, "The workflow is defined again.", if_state=State.STUCK)
    return None


def sample(state: Mapping[str, Value]) -> list[Run]:
    """Return the first few runs that are stuck because their workflow is dropped."""
    prefix = index_prefix(DROPPED, is_by_time=False)
    keys = keys_after(state, prefix, limit=_RUNS_SAMPLED)
    values = [state[key.removeprefix(prefix)] for key in keys if key.startswith(prefix)]
    return [each for each in values if isinstance(each, Run)]


def findings(state: Mapping[str, Value], log: str) -> Iterator[Finding]:
    """Yield a notice if there are such runs."""
    if runs := sample(state):
        yield Finding(
            "dropped_runs",
            log,
            f"Runs of {', '.join(sorted({run.workflow for run in runs}))} can't end in {log}.",
            "Their workflow is dropped, so their steps are not undone.",
            "See `ropewalk workflow list --state stuck`, settle each run, and use `ropewalk workflow abandon ID`.",
            min(run.changed_ns for run in runs),
            is_notice=True,
        )
