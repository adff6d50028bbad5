"""Determinism check: a digest of each record's result is stored in a later record and verified on replay.

    record     7           8           9                A leader applies one record while it writes the next, so
    notes      result of 5 result of 6 result of 7      a result is noted at most two records later.

A replica compares each noted result with its own. A difference means that `apply` is not deterministic, or that its
rules changed without a new `version`: callers got replies that this program can't reproduce. Digests are not compared
where the two programs encode replies or values differently, for example because a struct has a new field.

Promise:    no replica continues from a state that contradicts what callers were told, as far as results were noted.
Not given:  any check of records from releases that noted no results.
Checked by: tests/core/test_result_digests.py, tests/runtime/determinism/test_replays.py
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

import msgspec

from ropewalk.core.chain import Position
from ropewalk.core.codec import checksum, encode_value
from ropewalk.core.keyed_state.effect_digest import are_same_effects
from ropewalk.core.limits import IN_FLIGHT_RECORDS_MAX
from ropewalk.core.machine import Event, Failure, Outcome, Request, Shape
from ropewalk.core.mailbox import Result
from ropewalk.errors import NotDeterministic, sentence

NOTED_WITHIN: Final = 2
"""A record's result is logged at most this many records later, not counting those in flight with it."""

_KEPT: Final = IN_FLIGHT_RECORDS_MAX + 8
"""The number of local results retained until they are logged. It exceeds the number ever pending."""

_HALF_BYTES: Final = 8
_NOTHING: Final = bytes(_HALF_BYTES)
_SHOWN_CHARACTERS: Final = 120


class _Told(msgspec.Struct, frozen=True):
    """A result noted in the log, with the encoding fingerprints of the program that noted it."""

    result: Result
    shape: Shape


class ResultDigests:
    """The locally computed and the logged results of one partition's newest records."""

    def __init__(self, name: str, shape: Shape) -> None:
        self._name = name
        self._shape = shape
        self._told: dict[Position, _Told] = {}
        self._own: deque[Result] = deque(maxlen=_KEPT)
        self.accepts_others = False
        self.differences: list[str] = []

    @property
    def unnoted(self) -> Sequence[Result]:
        """The results of locally applied records that have not been written to the log yet."""
        return tuple(self._own)

    @property
    def has_unnoted_failures(self) -> bool:
        """True if a failure is not in the log yet. Until it is, a fixed program could get another result."""
        return any(result.failures for result in self._own)

    def expect(self, result: Result, shape: Shape) -> None:
        """Register a record's result from another replica. Raises NotDeterministic if the local one differs."""
        while self._own and self._own[0].position <= result.position:
            own = self._own.popleft()
            if own.position == result.position:
                if own != result:
                    self._compare(own, _Told(result, shape), ())
                return
        self._told.setdefault(result.position, _Told(result, shape))

    def failures_at(self, position: Position) -> Sequence[Failure]:
        """Return the logged failures of the record at `position`, which is about to be applied."""
        told = self._told.get(position)
        return told.result.failures if told is not None else ()

    def add(self, position: Position, outcome: Outcome, requests: Sequence[Request], *, followed_by: int) -> None:
        """Store a record's local result, and compare it with the noted one.

        `followed_by` is the number of valid records that were written after this one was acknowledged.
        """
        events = _digest_of(outcome.events) if outcome.events and self._shape.events else b""
        own = Result(position, _digest(outcome), outcome.failures, events, outcome.effects)
        told = self._told.pop(position, None)
        if told is not None:
            self._compare(own, told, requests)
        elif outcome.failures and followed_by >= NOTED_WITHIN:
            # A record that others follow so far was applied by its leader, and nothing raised then.
            self._differ(position, f"this time it raised {outcome.failures[0].error}", requests)
        else:
            self._own.append(own)

    def forget(self) -> None:
        """Clear all results, after a snapshot was loaded."""
        self._told.clear()
        self._own.clear()

    def _compare(self, own: Result, told: _Told, requests: Sequence[Request]) -> None:
        new = [each for each in own.failures if _place(each) not in map(_place, told.result.failures)]
        if new:
            self._differ(own.position, f"this time it raised {new[0].error}", requests)
            return
        same_replies = told.shape.replies != self._shape.replies or _replies(own) == _replies(told.result)
        same_writes = told.shape.writes != self._shape.writes or _writes(own) == _writes(told.result)
        same_events = told.shape.events != self._shape.events or own.events == told.result.events
        if not (same_replies and same_writes and same_events):
            what = "stored other values" if same_replies else "had another reply"
            what = "published other events" if same_replies and same_writes else what
            self._differ(own.position, f"it {what} the first time", requests)
            return
        # Ropewalk's own services have no fingerprint of events, and are compared only within a release.
        is_comparable = self._shape.events or told.shape.writes == self._shape.writes
        if is_comparable and not are_same_effects(own.effects, told.result.effects):
            self._differ(own.position, "it sent other messages or set other timers the first time", requests)

    def _differ(self, position: Position, what: str, requests: Sequence[Request]) -> None:
        told = (
            f"{self._name} is not deterministic: the record at position {position}{_shown(requests)} was "
            f"applied again, and {what}"
        )
        if self.accepts_others:
            self.differences.append(told)
            return
        raise NotDeterministic(
            f"{sentence(told)} Likely causes: `apply` uses the order of a set, hash(), random numbers or a clock, or "
            "its rules changed without a new `version`. Nothing was written. Start the program that wrote the "
            "record; or, to go on with what this program makes of it, start once with --accept-replay (open_node: "
            "accept_replay=True)"
        )


def _digest(outcome: Outcome) -> bytes:
    """Return 8 bytes of digest for the replies, followed by 8 for the writes."""
    written = checksum(b"".join(outcome.written))[:_HALF_BYTES] if outcome.written else _NOTHING
    return checksum(b"".join(outcome.replies))[:_HALF_BYTES] + written


def _digest_of(events: Sequence[Event]) -> bytes:
    return checksum(encode_value([(each.kind, each.subject, each.data) for each in events]))[:_HALF_BYTES]


def _replies(result: Result) -> bytes:
    return result.digest[:_HALF_BYTES]


def _writes(result: Result) -> bytes:
    return result.digest[_HALF_BYTES:]


def _place(failure: Failure) -> tuple[int, int]:
    return failure.step, failure.index


def _shown(requests: Sequence[Request]) -> str:
    """Describe a record's first command, for an error message."""
    if not requests:
        return ""
    first = shown(requests[0].command)
    return f" ({first})" if len(requests) == 1 else f" ({len(requests)} commands, the first {first})"


def shown(command: bytes) -> str:
    """Return the start of an encoded command as text, for an error message."""
    try:
        text = repr(msgspec.msgpack.decode(command))
    except ValueError:
        text = command.hex()
    return text if len(text) <= _SHOWN_CHARACTERS else f"{text[:_SHOWN_CHARACTERS]}…"
