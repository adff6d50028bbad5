"""The names of the steps and sleeps that have no key.

    poll, poll#2, poll#3            in the first task that runs `poll`
    poll#task2, poll#task2#2        in the second task that the workflow's function has started
    poll#task2.1                    in the first task that this one has started

Promise:    these names are stored, and no key can produce one.
Checked by: tests/app/callables/workflows/test_everyday_steps.py
"""

from collections import Counter
from typing import Final

from ropewalk.coordination.workflows.event_loop import MAIN_PLACE, WorkflowTask
from ropewalk.coordination.workflows.flow import WorkflowUsageError

_TASK_MARK: Final = "#task"


class StepNames:
    """The numbering of one replay."""

    def __init__(self) -> None:
        self._series: dict[tuple[str, int], str] = {}
        """The name of each task's first step of a function."""
        self._counts = Counter[str]()
        self._is_parallel = False

    def next_name(self, function: str, task: WorkflowTask) -> str:
        """Return the name of a task's next step of a function."""
        if function == "<lambda>":
            # With neither names nor arguments to compare, one that a deploy inserts would get the next one's result.
            return function
        if (series := self._series.get((function, hash(task)))) is None:
            series = self._series[function, hash(task)] = self._first_name(function, task.place)
        self._counts[series] = count = self._counts[series] + 1
        return series if count == 1 else f"{series}#{count}"

    def _first_name(self, function: str, place: str | None) -> str:
        is_taken = function in self._counts
        if place is None:
            if is_taken:
                raise WorkflowUsageError(
                    f"`as_completed` starts the steps of {function} in a random order. Pass it a list."
                )
            return function
        # Which task comes first may differ after a restore, so the plain name is only for a run that has no parallel
        # steps yet. The journals of release 0.10.0 and earlier are of such runs.
        self._is_parallel |= is_taken
        if is_taken or (self._is_parallel and place != MAIN_PLACE):
            return f"{function}{_TASK_MARK}{place}"
        return function


def is_named_by_task(step: str) -> bool:
    """Return True if a step's name has the place of its task."""
    return _TASK_MARK in step.partition("/")[0]
