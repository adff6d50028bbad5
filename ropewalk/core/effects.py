"""Effects that a keyed machine can return with its reply and writes: timers, messages and events.

An effect is part of the state until it has happened, so no crash loses it.

Checked by: tests/core/test_keyed.py
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from ropewalk.core import machine
from ropewalk.core.partitioning import PartitionId

LATER: Final = msgspec.Raw(machine.LATER)
"""A placeholder reply to a message. The sender waits for the real reply, sent later with `Respond`."""


class At(msgspec.Struct, frozen=True, gc=False):
    """A timer: `command` is applied once, with the first batch whose time is `time_ns` or later."""

    time_ns: int
    command: msgspec.Struct


class Send(msgspec.Struct, frozen=True, gc=False):
    """A message: the partition that owns key `to` applies `command` once, in the order of sending.

    With a `tag`, the reply comes back as the command `Replied`. If the key belongs to another service, `at` is any
    partition id of that service. A command in bytes is sent unchanged, for a machine that decodes its own.
    """

    to: str
    command: msgspec.Struct | bytes
    tag: str = ""
    at: PartitionId | None = None


class Respond(msgspec.Struct, frozen=True, gc=False):
    """The deferred reply to a message that was answered with `LATER`. `to` is the sender's log."""

    to: str
    tag: str
    reply: object


class Publish(msgspec.Struct, frozen=True, gc=False):
    """An effect that publishes an event of some `kind` about a `subject` to subscribers."""

    kind: str
    subject: str
    data: object = None


class Tombstone(msgspec.Struct, frozen=True, gc=False):
    """An effect that keeps `value` on disk for as long as request ids, less `age_ns` (`keyed_state.tombstones`).

    If it `outlasts_purges`, a purge leaves a checksum of its key for the rest of that time.
    """

    key: str
    value: object
    age_ns: int = 0
    outlasts_purges: bool = False


class Replied(msgspec.Struct, frozen=True, gc=False):
    """The reply to a `Send` with a tag, delivered to the sending machine as a command."""

    tag: str
    reply: object


Effect = At | Send | Respond | Publish | Tombstone


def mistake_in(effects: object) -> str:
    """Describe the likely mistake in effects that can't be encoded. The text names types, never values."""
    if not isinstance(effects, Iterable):
        return f"`effects` has type {type(effects).__name__}. Use a list, also for one effect."
    for effect in effects:
        for field, kind, expected in _FIELDS.get(type(effect), ()):
            value = getattr(effect, field)
            if not isinstance(value, kind) or isinstance(value, bool):
                return f"`{field}` of {type(effect).__name__} has type {type(value).__name__}. Use {expected}."
    return "Something in `effects` can't be encoded. Use structs, plain data, and integers of up to 64 bits."


_FIELDS: Final[dict[type, tuple[tuple[str, type | tuple[type, ...], str], ...]]] = {
    At: (("time_ns", int, "whole nanoseconds since 1970, such as entry.time_ns + 10**9"),),
    Send: (("to", str, "a key"), ("tag", str, "a text"), ("at", (PartitionId, type(None)), "a PartitionId")),
    Respond: (("to", str, "entry.sender"), ("tag", str, "entry.tag.decode()")),
    Publish: (("kind", str, "a text"), ("subject", str, "a text")),
}
