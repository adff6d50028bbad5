"""A write buffer for one command's changes. Reads see the state plus the buffered writes.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/locks/test_machine.py
"""

from collections.abc import Mapping

import msgspec

from ropewalk.coordination.locks.limits import NUMBERS_PER_RECORD, Bounds
from ropewalk.coordination.locks.messages import Limit
from ropewalk.coordination.locks.state import NUMBERS, Counter, Gate, Numbers, Session, Setting, Value
from ropewalk.core.chain import Position
from ropewalk.core.effects import At, Effect, Publish
from ropewalk.core.keyed import Applied


class Draft:
    """A buffer of the writes and effects of one command, applied at `now_ns` and log position `position`.

    `version` is the machine version that wrote the command: see `ropewalk.coordination.locks.machine`.
    """

    def __init__(
        self, state: Mapping[str, Value], *, now_ns: int, position: Position, bounds: Bounds, version: int
    ) -> None:
        self.now_ns = now_ns
        self.version = version
        self.number_floor = 0
        """A number above all that a restore may have lost. No partition gives out one each microsecond."""
        self._position = position
        self.bounds = bounds
        self._state = state
        self._writes: dict[str, Value | None] = {}
        self._effects: list[Effect] = []

    @property
    def is_full(self) -> bool:
        """True if the state has reached its limit of keys, so that no new ones may be added."""
        return len(self._state) >= self.bounds.keys_max

    def get(self, key: str) -> Value | None:
        """Return a key's value, including this draft's own writes."""
        return self._writes[key] if key in self._writes else self._state.get(key)

    def session(self, key: str) -> Session | None:
        """Return the open session at a key, or None."""
        value = self.get(key)
        return value if isinstance(value, Session) else None

    def gate(self, key: str) -> Gate | None:
        """Return the lock, semaphore or election at a key, with its holders and queue, or None."""
        value = self.get(key)
        return value if isinstance(value, Gate) else None

    def limit(self, key: str) -> Limit | None:
        """Return the operator's permit limit at a key, or None."""
        value = self.get(key)
        return value if isinstance(value, Limit) else None

    def counter(self, key: str) -> int:
        """Return the value of the counter at a key, or 0."""
        value = self.get(key)
        return value.value if isinstance(value, Counter) else 0

    def setting(self, key: str) -> Setting | None:
        """Return the configuration entry at a key, or None."""
        value = self.get(key)
        return value if isinstance(value, Setting) else None

    def put(self, key: str, value: Value | None) -> None:
        """Set the value of a key; None removes it."""
        self._writes[key] = value

    def next_number(self) -> int:
        """Return the partition's next sequence number, which is larger than all earlier ones."""
        numbers = self.get(NUMBERS)
        # A partition that others were divided from has none, but it goes on at their position.
        last = numbers.last if isinstance(numbers, Numbers) else self._position * NUMBERS_PER_RECORD
        if self.number_floor and not isinstance(numbers, Numbers):
            # Since a restore, the numbers are beyond the position, and only the time bounds them.
            last = max(last, self.now_ns // 1_000)
        number = max(last, self.number_floor) + 1
        self.put(NUMBERS, Numbers(number))
        return number

    def at(self, time_ns: int, command: msgspec.Struct) -> None:
        """Schedule a command to be applied at `time_ns`."""
        self._effects.append(At(time_ns, command))

    def publish(self, kind: str, subject: str, data: msgspec.Struct) -> None:
        """Publish an event to subscribers."""
        self._effects.append(Publish(kind, subject, data))

    def applied(self, reply: object) -> Applied[Value]:
        """Return the draft's writes and effects, together with `reply`."""
        return Applied(reply, self._writes, self._effects)
