"""Instrumentation of a service in a simulation: it records each applied command, and the first mistake.

A machine under watch applies each command twice, with the same state, and looks at the state and the command before
and after. So a function that raises, draws a random number, counts in a global variable or changes what it was given
is told with the command at which it did, and not with what comes of it later. `runtime.determinism.purity` finds the
clocks, and names the lines.

Checked by: tests/testing/simulation/test_user_service.py
"""

import traceback
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from ropewalk.coordination.sagas.transitions import BadAnswer
from ropewalk.core.codec import decode_value, encode_value
from ropewalk.core.effects import At, Replied
from ropewalk.core.keyed import Applied, Entry, KeyedMachine
from ropewalk.core.machine import Batch, Machine, Outcome
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import Bug, InvalidResult, Rejected
from ropewalk.extensions import OWN_FILES
from ropewalk.replication.sites.machine import SiteMachine
from ropewalk.runtime.determinism.purity import ADVICE, PurityCheck, Violation, repr_of

_SHOWN_CHARS: Final = 300
_REPLY_CHARS: Final = 80
_HURRIES_MAX: Final = 16
"""The most consecutive timers that may each set another timer that is already due."""

_SAME_MAX: Final = 300
_SAME_NS: Final = 5 * 10**9
"""At most `_SAME_MAX` identical messages or timers are allowed within this time."""

_CHAIN_MAX: Final = 3_000
"""Records in a row that only messages may cause. At the end of a run they take no time, so no timeout ends them."""

_UNWRITABLE: Final = (ValueError, TypeError, OverflowError, AttributeError, RecursionError)
"""The errors that msgspec raises for a value that it can't encode, or can't decode as its type."""


class Finding(msgspec.Struct, frozen=True):
    """A bug found in a service: what was expected, and what happened. `kind` classifies it."""

    kind: str
    expected: str
    happened: str


class Line(msgspec.Struct, frozen=True):
    """A trace line for an applied command. `cause` is empty if a client sent the command."""

    log: str
    position: int
    time_ns: int
    cause: str
    command: str
    reply: str = ""


class ServiceFault(Bug):
    """A mistake of the service, recorded by the instrumentation. It stops the partition and the run."""


class Instrumentation:
    """The observations of a service's behaviour in one simulation, with the first bug found.

    `lines` has each applied command once, however many replicas applied it; `applied` says how far, by log. `wakes`
    is when each partition has its next timer. `chain` counts the records with messages since the last command or
    timer.
    """

    def __init__(self) -> None:
        self.finding: Finding | None = None
        self.lines: list[Line] = []
        self.wakes: dict[str, int | None] = {}
        self.applied: dict[str, int] = {}
        self.chain = 0

    def over(self, machine: Machine, place: PartitionId) -> Machine:
        """Instrument a machine in place, and return it."""
        _Watched(self, machine, place)
        return machine

    def found(self, kind: str, *, expected: str, happened: str) -> ServiceFault:
        """Record a mistake if it is the first, and return the error that ends the run."""
        self.finding = self.finding or Finding(kind, expected, happened)
        return ServiceFault(f"{expected}: {happened}")


class _Watched:
    """The instrumentation of one machine.

    It replaces methods on the instance, so the machine keeps its class and all its attributes.
    """

    def __init__(self, watch: Instrumentation, machine: Machine, place: PartitionId) -> None:
        self._watch = watch
        self._place, self._log = place, place.log_name
        self._check = machine.check
        self._apply_batch, self._read = machine.apply, machine.read
        self._asked: list[bytes] = []
        self._line = Line(self._log, 0, 0, "", "the first record")
        self._is_first = False
        self._same: dict[str, tuple[int, int]] = {}
        self._hurries = 0
        self._violation: Violation | None = None
        vars(machine).update(apply=self.apply_batch, read=self.read)
        if isinstance(machine, KeyedMachine):
            self._apply, self._key, self._values = machine._apply, machine._key, machine._values
            self._reply_type = object if machine._is_own_service else machine.reply_type
            self._apply_checked = PurityCheck(machine, self._note_violation)
            machine._apply = self.apply
        if isinstance(machine, SiteMachine):
            # Its state has versions, and `apply` writes plain values.
            self._values, self._reply_type = machine._value, object

    def apply_batch(self, batch: Batch) -> Outcome:
        """Apply a record, and check the resulting state."""
        self._asked = [request.command for request in batch.requests]
        command = ", ".join(map(shown, self._asked)) or "a message or a timer"
        self._line = Line(self._log, batch.position, batch.time_ns, "", command)
        self._is_first = batch.position > self._watch.applied.get(self._log, 0)
        try:
            outcome = self._apply_batch(batch)
        except ServiceFault:
            raise
        except Exception as error:
            # A batched machine can't read what it was sent.
            raise self._found("read", "apply sends only what can be read", f"caused {told(error)}") from error
        for mistake in outcome.errors.values():
            if isinstance(mistake, InvalidResult):
                raise self._found("read", "what apply returns and sends can be read", f"caused {told(mistake)}")
        self._watch.wakes[self._log] = outcome.wakes_at_ns
        self._watch.applied[self._log] = max(batch.position, self._watch.applied.get(self._log, 0))
        if self._is_first:
            self._check_chain(batch, outcome)
        try:
            self._check()
        except Exception as error:
            # Whatever a check raises is what it found.
            raise self._found(
                "check", "check holds after every command", f"left a state that fails with {told(error)}"
            ) from error
        return outcome

    def read(self, query: bytes) -> bytes:
        """Answer a query, and record a bug if the service raises anything but Rejected."""
        try:
            return self._read(query)
        except Rejected:
            raise
        except Exception as error:
            # Whatever `answer` raises, a caller would be told that the service is wrong.
            expected = "answer answers every query that a caller may send"
            raise self._watch.found("answer", expected=expected, happened=f"{shown(query)}: {told(error)}") from error

    def apply(self, state: Mapping[str, Any], entry: Entry[Any]) -> Applied[Any]:
        """Apply a command, and check that it is pure and deterministic, and its result can be stored."""
        before = _encoded(state, entry)
        self._line = Line(self._log, entry.position, entry.time_ns, self._cause(entry), repr_of(entry.command))
        if self._is_first:
            self._watch.lines.append(self._line)
            self._check_ends()
        try:
            applied = (self._apply_checked if self._is_first else self._apply)(state, entry)
        except BadAnswer:
            # A worker is told so, and the saga goes on waiting.
            raise
        except Exception as error:
            # Whatever it raises: no caller should be able to bring it to that.
            expected = "apply answers every command that a caller may send"
            raise self._found(f"raises {type(error).__name__}", expected, f"raised {told(error)}") from error
        if not isinstance(applied, Applied):
            raise self._found("returns", "apply returns an Applied", f"returned {applied!r}")
        if self._is_first:
            self._watch.lines[-1] = msgspec.structs.replace(self._line, reply=repr_of(applied.reply, _REPLY_CHARS))
        if _encoded(state, entry) != before:
            expected = "apply does not change its arguments; it returns changes in Applied.writes"
            where = f" ({self._violation.where})" if self._violation and self._violation.where else ""
            raise self._found("in place", expected, f"changed a value of the state, or the command, in place{where}")
        self._check_kept(applied)
        self._check_reply(applied)
        self._check_place(entry.command, applied)
        self._check_hurry(entry, applied)
        self._apply_again(state, entry, applied)
        return applied

    def _note_violation(self, _: Entry[Any], violation: Violation) -> None:
        self._violation = violation

    def _check_kept(self, applied: Applied[Any]) -> None:
        """Raise ServiceFault if a reply, value or effect can't be encoded, or a value can't be decoded again."""
        try:
            encoded = [encode_value(value) for value in applied.writes.values() if value is not None]
            for value in encoded:
                self._values.decode(value)
            _comparable(applied.reply)
            _comparable(applied.effects)
        except _UNWRITABLE as error:
            expected = "what apply returns can be stored and read again"
            raise self._found("kept", expected, f"caused {told(error)}") from error

    def _check_reply(self, applied: Applied[Any]) -> None:
        """Raise ServiceFault if the reply to a caller is not of the declared type."""
        if self._line.cause or self._reply_type in (object, Any):
            return
        try:
            decode_value(encode_value(applied.reply), self._reply_type)
        except _UNWRITABLE as error:
            raise self._found("read", "a reply is of the type in `reply=`", f"caused {told(error)}") from error

    def _check_hurry(self, entry: Entry[Any], applied: Applied[Any]) -> None:
        """Raise ServiceFault if timers keep setting timers that are already due."""
        if self._line.cause != "timer":
            return
        hurries = any(isinstance(each, At) and each.time_ns <= entry.time_ns for each in applied.effects)
        self._hurries = self._hurries + 1 if hurries else 0
        if self._hurries > _HURRIES_MAX:
            expected = "a timer that sets another timer gives it a later time, or stops"
            raise self._found("hurries", expected, f"set a timer for the present time {self._hurries} times in a row")

    def _check_place(self, command: Any, applied: Applied[Any]) -> None:
        """Raise ServiceFault if a command wrote its key in a partition that does not own the key."""
        try:
            key = self._key(command)
        except AttributeError, LookupError, TypeError:
            # Only what callers say must have a key.
            return
        if key in applied.writes and self._place.partition_of(key) != self._place.partition:
            happened = f"wrote {key!r} in {self._log}, but reads look for it in {self._place.log_of(key)}"
            raise self._found("place", "a message is sent to the key that it is about", happened)

    def _apply_again(self, state: Mapping[str, Any], entry: Entry[Any], applied: Applied[Any]) -> None:
        expected = "a command always has the same result for the same state"
        if self._violation is not None:
            raise self._found("differs", expected, f"{self._violation}. {ADVICE[self._violation.kind]}")
        try:
            again = self._apply(state, entry)
        except Exception as error:
            # It did not raise the first time.
            raise self._found(
                "differs", expected, f"raised {told(error)} when it was applied a second time"
            ) from error
        for name in ("reply", "writes", "effects"):
            first, second = getattr(applied, name), getattr(again, name)
            if _comparable(first) != _comparable(second):
                happened = f"has the {name} {repr_of(first)} the first time, and {repr_of(second)} the second"
                raise self._found("differs", expected, happened)

    def _check_ends(self) -> None:
        """Raise ServiceFault if the same message or timer recurs without end."""
        line = self._line
        began_ns, count = self._same.get(line.command, (line.time_ns, 0))
        if not line.cause:
            return
        if line.time_ns - began_ns > _SAME_NS:
            began_ns, count = line.time_ns, 0
        self._same[line.command] = (began_ns, count + 1)
        if count == _SAME_MAX:
            happened = f"was applied {count} times within {_SAME_NS // 10**9} s, as a {line.cause}"
            raise self._found("endless", "messages and timers end, or leave time between them", happened)

    def _check_chain(self, batch: Batch, outcome: Outcome) -> None:
        """Raise ServiceFault if messages cause messages for ever, even if no two of them are the same."""
        if batch.requests or outcome.causes.fired:
            self._watch.chain = 0
        elif batch.messages:
            self._watch.chain += 1
        if self._watch.chain >= _CHAIN_MAX:
            happened = f"is the last of {_CHAIN_MAX} messages in a row, with no command or timer between them"
            raise self._found("endless", "messages and timers end, or leave time between them", happened)

    def _cause(self, entry: Entry[Any]) -> str:
        if isinstance(entry.command, Replied):
            return f"reply from {entry.sender}"
        if entry.sender:
            return f"message from {entry.sender}"
        return "" if encode_value(entry.command) in self._asked else "timer"

    def _found(self, kind: str, expected: str, happened: str) -> ServiceFault:
        """Record a mistake at the last applied command, and return the error."""
        return self._watch.found(kind, expected=expected, happened=f"{self._line.command} {happened}")


def shown(encoded: bytes) -> str:
    """Decode a MessagePack value for display, falling back to hex."""
    try:
        return repr_of(msgspec.msgpack.decode(encoded))
    except ValueError:
        return encoded[:_SHOWN_CHARS].hex()


def told(error: Exception) -> str:
    """Describe an exception, with the line of the service's code that raised it."""
    frames = traceback.extract_tb((error.__cause__ or error).__traceback__)
    own = [frame for frame in frames if not frame.filename.startswith(OWN_FILES)]
    where = f" ({Path(own[-1].filename).name}, line {own[-1].lineno})" if own else ""
    return f"{type(error).__name__}: {error}{where}"


def _encoded(state: Mapping[str, Any], entry: Entry[Any]) -> bytes:
    return encode_value((dict(state), entry.command))


def _comparable(value: Any) -> bytes:
    """Encode a value so that the bytes are equal exactly when a replay would behave the same."""
    if isinstance(value, Mapping):
        return encode_value(dict(value))
    if isinstance(value, list | tuple):
        return encode_value([(type(each).__name__, each) for each in value])
    return encode_value(value)
