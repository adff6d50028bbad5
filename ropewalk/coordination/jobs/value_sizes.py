"""The size limit of a value: the arguments or the result of a job, a step or a workflow, or a signal.

Releases up to 0.7.0 had lower limits. Those still apply to the steps of the runs that such a release has started,
whose code may have caught the refusal.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/node/effects/test_large_values.py
"""

from typing import Final, NamedTuple

from ropewalk.coordination.jobs.limits import VALUE_BYTES_MAX


class SizeLimit(NamedTuple):
    """The most bytes that a value may have. The `scope` ends a sentence that says why that is less than usual."""

    bytes_max: int = VALUE_BYTES_MAX
    scope: str = ""


VALUE_LIMIT: Final = SizeLimit()


def size_problem(name: str, size: int, limit: SizeLimit = VALUE_LIMIT) -> str:
    """Return why a value, with a name such as "The result of fetch", can't be stored. Else return an empty string."""
    if size <= limit.bytes_max:
        return ""
    bound = f"{limit.bytes_max} {limit.scope}".rstrip()
    return f"{name} has {size} bytes, over the limit of {bound}. Store the data elsewhere, and pass a reference."
