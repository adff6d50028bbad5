"""Long work as a generator, which yields wherever it may be paused, and returns its result.

`host.time_slices.run_in_slices` lets an event loop run at those points. Calling the function alone does nothing.

Checked by: tests/app/node/preflight/test_sliced_checks.py
"""

from collections.abc import Generator
from typing import cast

type Pausable[T] = Generator[None, None, T]


def run_to_end[T](work: Pausable[T]) -> T:
    """Return the result of some work, without pausing it."""
    try:
        while True:
            next(work)
    except StopIteration as end:
        return cast(T, end.value)
