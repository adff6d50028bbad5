"""Read levels: how fresh the state that serves a read must be.

    Strong()            includes everything acknowledged before the read began (linearizable, one partition)
    AtLeast(token)      includes everything that the token's reply was based on, and its own write (causal)
    Stale(max_age_s)    was current at most `max_age_s` seconds ago

Checked by: tests/runtime/partition/test_reads.py
"""

import math
from typing import Final

import msgspec

from ropewalk.core.vector_clock import VectorClock


class Strong(msgspec.Struct, frozen=True):
    """The read level that includes every write acknowledged, to any caller, before the read began."""

    def __str__(self) -> str:
        return "all acknowledged changes"


class AtLeast(msgspec.Struct, frozen=True):
    """The read level that includes at least the state that `token` refers to."""

    token: VectorClock

    def __str__(self) -> str:
        return f"the state that token {self.token} names"


class Stale(msgspec.Struct, frozen=True):
    """The read level that accepts a state that was current at most `max_age_s` seconds ago."""

    max_age_s: float

    def __str__(self) -> str:
        return f"a state at most {self.max_age_s:g} s old"


ReadLevel = Strong | AtLeast | Stale

STRONG: Final = Strong()

ANY_STALENESS: Final = Stale(math.inf)
"""The read level that accepts a state of any age."""
