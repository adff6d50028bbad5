"""The verdict of a simulation: every promise held, or one was broken, with a trace.

Checked by: tests/testing/simulation/test_single_partition.py, test_multi_partition.py
"""

import logging
from collections.abc import Callable, Coroutine, Mapping, Sequence
from random import Random
from typing import Any

import msgspec

from ropewalk.errors import RopewalkError
from ropewalk.testing.virtual_time import Deadlock, Livelock, run_virtual

TRACE_LINES = 80

SUCCEEDED = "(succeeded)"
"""The outcome of a call that was not refused. No refusal has this code."""


class Suspicion(msgspec.Struct, frozen=True):
    """A violation in a story with `invented` values, which may never occur. `kind` is equal for the same mistake."""

    seed: int
    kind: str
    claim: str
    invented: Sequence[str]
    story: Sequence[str]


class Passed(msgspec.Struct, frozen=True):
    """A run in which every promise held, with counts of what happened and the end of its trace.

    `misled` counts processes started with a wrong partition count. `messages` counts messages that took effect, and
    `again` their duplicates. Delivery faults are counted under their names in `ropewalk.testing.simulation.faults`.
    `cut_off` counts cuts of links between partitions. `calls` counts the outcomes of an app's calls, by function and
    by refusal code. `moved` counts replicas that nodes added while they ran.

    For an app's workflows, `steps` counts the outcomes of runs and steps by function, `replaced` names the functions
    that were not called, and `warning` is a violation that needs invented values.
    """

    seed: int
    trace: Sequence[str]
    acknowledged: int = 0
    reads: int = 0
    unknown: int = 0
    crashes: int = 0
    deposed: int = 0
    misled: int = 0
    records: int = 0
    skipped: int = 0
    messages: int = 0
    refused: int = 0
    lost: int = 0
    untold: int = 0
    repeated: int = 0
    late: int = 0
    overtaken: int = 0
    again: int = 0
    cut_off: int = 0
    retaken: int = 0
    calls: Mapping[str, Mapping[str, int]] = {}
    moved: int = 0
    steps: Mapping[str, Mapping[str, int]] = {}
    replaced: Sequence[str] = ()
    warning: Suspicion | None = None


COUNTS = tuple(
    field
    for field in Passed.__struct_fields__
    if field not in ("seed", "trace", "calls", "steps", "replaced", "warning")
)
"""The names of the counts in `Passed`."""


class Violation(msgspec.Struct, frozen=True):
    """A failed simulation: the broken promise (`claim`), and the last lines of its trace.

    If a user's service broke it, `claim` is what happened, `expected` what should have, and `story` has the commands
    that lead to it.
    """

    seed: int
    claim: str
    trace: Sequence[str]
    expected: str = ""
    story: Sequence[str] = ()


def run_judged(
    simulation: Callable[[], Coroutine[Any, Any, Passed]], *, seed: int, random: Random, trace: list[str]
) -> Passed | Violation:
    """Run a simulation in virtual time. A failed check, deadlock or livelock becomes a `Violation`."""
    shuffle = Random(random.random()) if random.random() < 0.5 else None
    log = logging.getLogger("ropewalk")
    level = log.level
    log.setLevel(logging.CRITICAL)
    try:
        return run_virtual(simulation(), shuffle=shuffle)
    except (AssertionError, Deadlock, Livelock, RopewalkError, ExceptionGroup) as error:
        return Violation(seed, _claim(error), trace[-TRACE_LINES:])
    finally:
        log.setLevel(level)


def _claim(error: Exception) -> str:
    """Describe an error, or the first innermost error of an exception group."""
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    return f"{type(error).__name__}: {error}"
