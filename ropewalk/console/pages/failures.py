"""The failures of a run or job, and the user's lines that an extension finds for them.

Checked by: tests/console/test_failed_work.py
"""

from collections.abc import Sequence
from typing import NamedTuple

from ropewalk.console.layout import Section
from ropewalk.console.markup import Markup, joined
from ropewalk.coordination.jobs.messages import JobView


class Failures(NamedTuple):
    """The failures of a run or job that began at `since_ns`: their texts, and the jobs that have had any.

    `steps` has the functions of a run's other failed steps. `has_undo` says that an undo has failed, and
    `has_own_error` that the workflow's function may have raised.
    """

    since_ns: int
    errors: Sequence[str]
    jobs: Sequence[JobView]
    workflow: str = ""
    steps: Sequence[str] = ()
    has_undo: bool = False
    has_own_error: bool = False
    run: str = ""


class ErrorSites(NamedTuple):
    """The user's lines that have raised, and the addresses of their tracebacks."""

    links: Sequence[str]
    body: Markup

    def placed_in(self, sections: Sequence[Section], *, is_failing: bool) -> list[Section]:
        """Return a page's sections with these lines: after its head while the work fails, and else at its end."""
        # A live update can't move a section, so both places exist.
        present, past = (self.body, joined([])) if is_failing else (joined([]), self.body)
        head, *rest = sections
        return [head, Section("errors", present, "whole"), *rest, Section("past-errors", past, "whole")]
