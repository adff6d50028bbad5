"""Tells a job's or step's own refusal from one that escapes from a call that it makes.

    its own `Refuse` or `Rejected`         ends it
    a call's `Refuse`                      ends it, since its caller may expect that; is logged and listed
    a call that no function has answered   fails the attempt, so the work is kept for other code or credentials

Checked by: tests/app/test_escaped_refusals.py
"""

import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from ropewalk.app.calls.contracts import OUTDATED_CALLER
from ropewalk.app.calls.functions import Function
from ropewalk.app.errors import AppUsageError, Refuse, line_that_raised
from ropewalk.app.jobs import JobRun
from ropewalk.app.refused_jobs import RefusedJobs
from ropewalk.app.rows.ignored import warn_once
from ropewalk.errors import Failed, Rejected

_CALLING_MODULES: Final = frozenset({Function.__module__, JobRun.__module__})

_LIKELY_MISTAKES: Final = frozenset({"invalid_argument", "key_reused", "may_not", "too_large"})
"""The codes that are logged for a step too. Its workflow gets every refusal."""


@contextmanager
def checking_refusals(name: str, refused_jobs: RefusedJobs | None = None) -> Iterator[None]:
    """Run a job, or without `refused_jobs` a step. Raises AppUsageError if the rejection of a call escapes."""
    is_step = refused_jobs is None
    try:
        yield
    except Rejected as error:
        frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
        modules = [str(frame.f_globals.get("__name__")) for frame in frames]
        if isinstance(error, Failed) or _CALLING_MODULES.isdisjoint(modules):
            raise
        subject, line = f"The {'step' if is_step else 'job'} {name}", line_that_raised(error)
        if isinstance(error, Refuse) and error.code == OUTDATED_CALLER:
            raise AppUsageError(f"{subject} needs a worker with newer code. {error.detail}", where=line) from error
        is_outcome = frames[-1].f_code is JobRun._result_in.__code__
        if not (isinstance(error, Refuse) or is_outcome) and modules[-1].startswith("ropewalk."):
            raise AppUsageError(f"{subject} made a call that was rejected: {error}", where=line) from error
        code = error.code if isinstance(error, Refuse) else "rejected"
        if refused_jobs is not None:
            refused_jobs.note(name, code)
        if not is_step or code in _LIKELY_MISTAKES:
            warn_once(
                f"{subject} has ended without a retry, because a call ({line}) was refused: {code}. If that is "
                "intended, catch the refusal, and return or raise your own. This is logged once."
            )
        raise
