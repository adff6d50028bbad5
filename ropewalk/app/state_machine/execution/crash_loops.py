"""Finding the enqueued command that kills or hangs its process, so that it alone becomes a dead letter.

A leader runs the due commands in its first record. So a term without a record may be a crash loop, and the next
leader isolates the commands that are due, one after the other:

    announce the attempt in a record ──► run the command alone in the next ──► the next command
            ▲                                     │ a new term instead
            └───────────── pause ─────────────────┴──► after `CRASHES_MAX`: a dead letter

Pure:       no I/O, clock or randomness.
Promise:    until a term has ended without a record, nothing is written; a command is blamed only for terms that ended
            while it ran alone in its partition.
Checked by: tests/app/state_machine/execution/test_crash_loops.py
"""

from enum import Enum, auto
from typing import Final

import msgspec
from msgspec.structs import replace

from ropewalk.app.database.limits import CRASHES_MAX, ENQUEUED_AT_ONCE
from ropewalk.core.codec import checksum

_PAUSE_MAX_NS: Final = 10**9
"""Pauses differ, or sound commands of the process's other partitions would run at the moment of each crash."""


class Isolation(msgspec.Struct, frozen=True):
    """The stored state of an isolation, which ends after `left` commands. It has reached the command `key`."""

    left: int = ENQUEUED_AT_ONCE
    key: bytes = b""
    crashes: int = 0
    is_announced: bool = False
    paused_until_ns: int = 0


class IsolationStep(Enum):
    """A record's action on the first due command."""

    WAIT = auto()
    RUN_ALONE = auto()
    GIVE_UP = auto()


def next_step(
    state: Isolation, key: bytes, *, is_new_term: bool, time_ns: int
) -> tuple[Isolation | None, IsolationStep]:
    """Return the state after a record in which the command with this key is the first due one, and its step."""
    if state.key != key:
        state = Isolation(state.left, key)
    if not state.is_announced:
        is_paused = 0 < state.paused_until_ns - time_ns <= _PAUSE_MAX_NS
        return replace(state, is_announced=not is_paused), IsolationStep.WAIT
    following = Isolation(state.left - 1, key) if state.left > 1 else None
    if not is_new_term:
        return following, IsolationStep.RUN_ALONE
    if state.crashes + 1 >= CRASHES_MAX:
        return following, IsolationStep.GIVE_UP
    pause_ns = pause_after_crash_ns(key, time_ns)
    return Isolation(state.left, key, state.crashes + 1, False, time_ns + pause_ns), IsolationStep.WAIT


def pause_after_crash_ns(key: bytes, time_ns: int) -> int:
    """Return how long the command with this key waits for its next attempt."""
    return int.from_bytes(checksum(key, b"%d" % time_ns)) % _PAUSE_MAX_NS
