"""The validation and encoding of a keyed command's effects, before the command changes anything.

Checked by: tests/core/test_keyed.py, test_earlier_rules.py
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from ropewalk.core.codec import encode_value
from ropewalk.core.effects import At, Effect, Publish, Respond, Send, Tombstone, mistake_in
from ropewalk.core.keyed_state.timer_queue import Timer
from ropewalk.core.keyed_state.tombstones import OUTLASTS_PURGES
from ropewalk.core.machine import (
    VALUES_CHECKED,
    Event,
    Message,
)
from ropewalk.core.partitioning import PartitionId, parse_log_name, partition_of
from ropewalk.core.round_trip import UNREADABLE, UNWRITABLE, check_value_nesting
from ropewalk.errors import (
    InvalidResult,
    Rejected,
    abridged,
    described,
)

_EFFECTS_CHECKED: Final = 2
"""The first `KERNEL_RULES` version in which an invalid effect fails its command."""

_TIME_MAX_NS: Final = 2**63
"""Times below this need no validation before they are stored."""

_TIMERS: Final = msgspec.msgpack.Decoder(Timer)
_EVENTS: Final = msgspec.msgpack.Decoder(Event)


class EncodedTombstone(msgspec.Struct, frozen=True, gc=False):
    """A `Tombstone` as it is stored."""

    key: bytes
    value: bytes
    age_ns: int


EncodedEffect = Timer | Message | Event | EncodedTombstone | None


class EffectEncoder:
    """The encoder of one partition's effects. `known` decodes the commands that its service can apply."""

    def __init__(self, name: str, place: PartitionId, known: msgspec.msgpack.Decoder[Any]) -> None:
        self.rules = 0
        """The version of `KERNEL_RULES` that the current batch follows."""
        self._name = name
        self._place = place
        self._known = known
        self._own_logs = f"{place.service}/"
        self._homes = place.homes or place.partitions

    def encode(
        self, effects: Sequence[Effect], encode_local: Callable[[Effect], EncodedEffect]
    ) -> list[EncodedEffect]:
        """Encode a command's effects. Raises InvalidResult, or the original error under older rules."""
        encoded: list[EncodedEffect] = []
        try:
            for effect in effects:
                encoded.append(self._message(effect) if isinstance(effect, Send) else encode_local(effect))
        except InvalidResult:
            raise
        except (*UNWRITABLE, Rejected) as error:
            if self.rules < VALUES_CHECKED:
                raise
            raise InvalidResult(mistake_in(effects), described(error)) from error
        return encoded

    def _message(self, effect: Send) -> Message:
        command, at = effect.command, effect.at
        encoded = command if isinstance(command, bytes) else encode_value(command)
        log = at.log_of(effect.to) if at else f"{self._own_logs}{partition_of(effect.to, self._homes)}"
        if self.rules >= VALUES_CHECKED:
            if at is not None and not (isinstance(at.service, str) and self._can_exist(log)):
                raise InvalidResult(
                    "`at` of Send names no partition. Use PartitionId(service, partitions=N), with the name "
                    "of a service and its number of partitions.",
                    f"It is {abridged(at)}.",
                )
            if at is None or log.startswith(self._own_logs):
                self._check_readable(command, encoded, "message")
        return Message(log, encoded, effect.tag.encode())

    def encode_local(self, effect: Effect) -> EncodedEffect:
        """Encode any effect but `Send` as it would be read after a restart. Return None to ignore it."""
        # To name the fields in a pattern takes longer than to encode them.
        match effect:
            case Publish():
                kind, subject = effect.kind, effect.subject
                event = Event(kind, subject, encode_value(effect.data))
                is_ascii = type(kind) is str and type(subject) is str and kind.isascii() and subject.isascii()
                return event if is_ascii else _EVENTS.decode(encode_value(event))
            case At():
                time_ns, encoded = effect.time_ns, encode_value(effect.command)
                if self.rules >= VALUES_CHECKED:
                    self._check_readable(effect.command, encoded, "timer")
                if type(time_ns) is int and 0 <= time_ns < _TIME_MAX_NS:
                    return time_ns, 0, encoded
                timer: Timer = _TIMERS.decode(encode_value((time_ns, 0, encoded)))
                return timer
            case Respond(to, tag, reply):
                if self.rules >= VALUES_CHECKED:
                    to = to.encode().decode()
                    if not self._can_exist(to):
                        raise InvalidResult(
                            "`to` of Respond names no partition. Use the entry.sender of a message; a caller's "
                            "command and a timer have no sender.",
                            f"It is {abridged(to)}.",
                        )
                return Message(to, encode_value(reply), tag.encode(), is_reply=True)
            case Tombstone(key, value, age_ns, outlasts_purges):
                stored = OUTLASTS_PURGES * bool(outlasts_purges) + encode_value(value)
                return EncodedTombstone(key.encode(), stored, max(0, int(age_ns)))
            case _ if effect is not None and self.rules >= _EFFECTS_CHECKED:
                if self.rules < VALUES_CHECKED:
                    raise TypeError(f"{effect!r} is not an effect. Use At, Publish, Respond or Send.")
                raise InvalidResult(
                    f"An element of `effects` has type {type(effect).__name__}. Use At, Publish, Respond or Send.",
                    f"{abridged(effect)} is not an effect.",
                )
            case _:
                return None

    def _check_readable(self, command: object, encoded: bytes, kind: str) -> None:
        """Raise InvalidResult unless this service can decode a timer or message that it sends to itself."""
        try:
            self._known.decode(encoded)
            check_value_nesting(encoded, self._known)
        except UNREADABLE as error:
            raise InvalidResult(
                f"{self._name} can't read its own {kind} {type(command).__name__}. Declare its type in `messages=`, "
                "and give its fields values of their types.",
                f"({error})",
            ) from error

    def _can_exist(self, log: str) -> bool:
        """Return False if no partition can have this log name, so a message to it would never be delivered."""
        parsed = parse_log_name(log)
        return parsed is not None and (parsed[0] != self._place.service or parsed[1] < self._place.partitions)
