"""The guarantees that a fault run on real nodes checks.

A promise counts as held only if the run put it to the test and all evidence was examined. Otherwise it is unknown,
which counts as a failure.

Checked by: tests/testing/test_promises.py
"""

from collections.abc import Collection, Mapping
from enum import Enum
from typing import Final


class Promise(Enum):
    """A guarantee that clients rely on."""

    KEPT = "nothing acknowledged is lost"
    ONCE = "everything takes effect once"
    ANSWERS = "every answer follows from the log"
    RULES = "the rules of the service hold"
    ORDER = "calls take effect one at a time"
    READS = "reads are as current as they promise"
    REPLICAS = "all replicas are equal"
    BACK = "clients are answered after each fault"
    JOBS = "every job that is due ends, with one recorded result"
    ACCESS = "a request without a key is refused"


OF_SERVICES: Final = frozenset(Promise) - {Promise.JOBS, Promise.ACCESS}
"""The promises of a run of a service. Only a run of an app checks the others."""


class State(Enum):
    """The verdict on a promise."""

    HELD = "held"
    BROKEN = "broken"
    UNKNOWN = "unknown"


def states(
    *, broken: Promise | None, undecided: Collection[Promise], among: Collection[Promise] = OF_SERVICES
) -> Mapping[Promise, State]:
    """Return the state of each of a run's promises. If one is broken, the others were not checked to the end."""
    promises = [each for each in Promise if each in among or each is broken]
    if broken is not None:
        return {each: State.BROKEN if each is broken else State.UNKNOWN for each in promises}
    return {each: State.UNKNOWN if each in undecided else State.HELD for each in promises}
