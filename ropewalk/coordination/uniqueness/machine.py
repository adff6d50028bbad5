"""A state machine that gives each value one owner across all partitions: the first claim wins.

    Claim ──► Claimed ──► Settle(is_used=True)      the value is the owner's for ever
                     └──► Settle(is_used=False)     free again, unless the owner has another attempt under way

An attempt that is never settled, because its program crashed, leaves the value with its owner, who can try again.

Pure:       no I/O, clock or randomness.
Promise:    no value ever has two owners.
Not given:  a way to free such a value for others.
Checked by: tests/coordination/uniqueness/test_service.py
"""

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from ropewalk.core.keyed import Applied, Entry

ATTEMPTS_MAX: Final = 64
"""Maximum number of one owner's unsettled attempts on a value, whether in progress or crashed."""


class Claim(msgspec.Struct, frozen=True, tag=True):
    """Claim a unique value for an owner. `attempt` is a fresh id for each attempt to use the value."""

    value: str
    owner: str
    attempt: str


class Settle(msgspec.Struct, frozen=True, tag=True):
    """End an attempt, and report whether the value is now in use."""

    value: str
    attempt: str
    is_used: bool


class Owned(msgspec.Struct, frozen=True):
    """A claimed value's owner, its unsettled attempts, and whether it is permanently in use."""

    owner: str
    attempts: Sequence[str] = ()
    is_used: bool = False


Command = Claim | Settle


def apply(values: Mapping[str, Owned], entry: Entry[Command]) -> Applied[Owned]:
    """Apply a claim or settlement, and reply with the value's owner, or an empty string if it is free."""
    command = entry.command
    owned = values.get(command.value)
    match command:
        case Claim():
            owned = owned or Owned(command.owner)
            if owned.owner != command.owner or owned.is_used:
                return Applied(owned.owner)
            if len(owned.attempts) == ATTEMPTS_MAX:
                # So many never ended. The value is the owner's for ever, which is safe.
                owned = Owned(owned.owner, is_used=True)
            else:
                owned = Owned(owned.owner, [*owned.attempts, command.attempt])
        case Settle():
            if owned is None or owned.is_used:
                return Applied(owned.owner if owned else "")
            left = [] if command.is_used else [each for each in owned.attempts if each != command.attempt]
            owned = Owned(owned.owner, left, command.is_used) if left or command.is_used else None
    return Applied(owned.owner if owned else "", {command.value: owned})
