"""A check that `apply` is pure: its result depends on no clock or random value, and it changes no stored value.

A profile hook notes the calls of clocks and random generators. Such a call is no mistake by itself, since its value
may only be logged. So `apply` is then called again, with the clocks ten years ahead and behind, and only another
result is a violation. The values that `apply` reads are encoded before and after it. If one has changed, `apply`
runs again on a copy, line by line, to find the line that changes it.

Promise:    an `apply` that calls no clock or generator, outside of `logging`, and changes nothing is called once.
Not given:  calls that C code makes, as for a `default_factory`, and any call while a profiler runs:
            `ropewalk.runtime.determinism.determinism_check` finds most of those, without the line.
Checked by: tests/runtime/determinism/test_purity.py
"""

import _random
import sys
import sysconfig
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from datetime import date
from functools import cache
from pathlib import Path
from types import FrameType
from typing import Any, Final, Literal

import msgspec

from ropewalk.core.codec import encode_value
from ropewalk.core.keyed import Applied, Entry, KeyedMachine
from ropewalk.core.keyed_state.state import InMemory
from ropewalk.core.round_trip import UNWRITABLE
from ropewalk.core.schema_fingerprint import is_immutable
from ropewalk.errors import described
from ropewalk.runtime.determinism.shifted_clocks import SHIFT_S, shifted_clocks
from ropewalk.storage.local import descriptors

Kind = Literal["clock", "random", "in place"]

ADVICE: Final[Mapping[Kind, str]] = {
    "clock": "Use entry.time_ns instead of a clock",
    "random": "Pass random values in the command, or derive them from entry.position",
    "in place": "Return a changed copy in Applied.writes",
}

_RANDOM_REPEATS: Final = 16
"""Reruns of an `apply` that drew a random value. A coin flip escapes them once in 65,536."""

_THOROUGH_MAX: Final = 20
"""How many commands with the same random calls get all reruns.

After that the generator is probably seeded, and two reruns suffice.
"""

_SHOWN_CHARS: Final = 300
_OF_TIME: Final = frozenset(
    {"time", "localtime", "gmtime", "ctime", "asctime", "strftime", "time_ns", "clock_gettime", "clock_gettime_ns"}
    | {f"{name}{unit}" for name in ("monotonic", "perf_counter", "process_time") for unit in ("", "_ns")}
)
_OF_DATES: Final = frozenset({"now", "utcnow", "today"})
_OF_GENERATORS: Final = frozenset({"random", "getrandbits"})
_OF_SYSTEM: Final = frozenset({"urandom", "getrandom", "generate_time_safe"})
_NAMES: Final = _OF_TIME | _OF_DATES | _OF_GENERATORS | _OF_SYSTEM
_HARMLESS: Final = frozenset({"logging", "threading", "queue", "asyncio", "importlib"})
"""Packages whose own clock reads are ignored."""

_LIBRARIES: Final = tuple(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib"))


class Violation(msgspec.Struct, frozen=True):
    """A purity violation in `apply`.

    `what` continues a sentence whose subject is the command. `where` may be empty.
    """

    kind: Kind
    what: str
    where: str

    def __str__(self) -> str:
        return f"{self.what} ({self.where})" if self.where else self.what


class _Source(msgspec.Struct, frozen=True):
    """A call to a clock or random generator, with its line in the user's code."""

    kind: Kind
    call: str
    line: str


class PurityCheck:
    """A wrapper that checks a machine's `apply` for purity, and calls `report` on each violation."""

    def __init__(self, machine: KeyedMachine[Any, Any, Any], report: Callable[[Entry[Any], Violation], None]) -> None:
        self._apply = machine._apply
        self._values = machine._values
        self._has_mutable_values = not is_immutable(self._values.type)
        self._report = report
        self._sources: dict[_Source, dict[str, Any]] = {}
        self._repeated: Counter[tuple[_Source, ...]] = Counter()

    def __call__(self, state: Mapping[str, Any], entry: Entry[Any]) -> Applied[Any]:
        """Call `apply`, report any violation, and pass on its result or exception."""
        command = _encoded(entry.command)
        read: dict[str, bytes] = {}
        self._sources = {}
        try:
            with _recording(state if self._has_mutable_values else {}, read):
                applied = self._profiled(state, entry)
        finally:
            # Also if it has raised: a replay skips this command, and so its change.
            changed = next((key for key, before in read.items() if _encoded(state.get(key)) != before), None)
            if changed is not None:
                line = self._line_that_changes(state, entry, changed, read)
                self._report(entry, Violation("in place", f"changed the stored value of {changed!r} in place", line))
        if self._sources and changed is None and _encoded(entry.command) == command:
            self._repeat(state, entry, applied)
        return applied

    def _profiled(self, state: Mapping[str, Any], entry: Entry[Any]) -> Applied[Any]:
        if sys.getprofile() is not None:
            return self._apply(state, entry)
        sys.setprofile(self._note_call)
        try:
            return self._apply(state, entry)
        finally:
            sys.setprofile(None)

    def _note_call(self, frame: FrameType, event: str, function: Any) -> None:
        if event != "c_call" or function.__name__ not in _NAMES or (kind := _kind_of(function)) is None:
            return
        if frame.f_globals is vars(descriptors):
            # Reading a value on disk checks the age of an open file.
            return
        stack = list(_stack_from(frame))
        user = _user_frame(stack)
        if user is None or any(_package_of(each) in _HARMLESS for each in stack):
            return
        if user is frame:
            call = f"{function.__module__}.{function.__name__}" if function.__module__ else function.__qualname__
        else:
            called = stack[stack.index(user) - 1]
            call = f"{_package_of(called)}.{called.f_code.co_name}"
        self._sources[_Source(kind, call.replace("posix.", "os."), _line_of(user))] = frame.f_globals

    def _repeat(self, state: Mapping[str, Any], entry: Entry[Any], applied: Applied[Any]) -> None:
        """Call `apply` again with shifted clocks, and report a result that differs."""
        first = _parts_of(applied)
        if not first:
            return
        sources = tuple(self._sources)
        is_random = any(source.kind == "random" for source in sources)
        self._repeated[sources] += 1
        for number in range(_RANDOM_REPEATS if is_random and self._repeated[sources] <= _THOROUGH_MAX else 2):
            with shifted_clocks(-SHIFT_S if number % 2 else SHIFT_S, self._sources.values()):
                again = self._outcome(state, entry)
            if isinstance(again, str):
                what = f"raised {again} when it was applied a second time"
            elif name := next((name for name, part in _parts_of(again).items() if part != first[name]), ""):
                one, other = (repr_of(getattr(each, name)) for each in (applied, again))
                what = f"has the {name} {one} the first time, and {other} the second"
            else:
                continue
            where = "; ".join(f"{source.call}() in {source.line}" for source in sources[:4])
            self._report(entry, Violation("random" if is_random else "clock", what, where))
            return

    def _outcome(self, state: Mapping[str, Any], entry: Entry[Any]) -> Applied[Any] | str:
        """Return the result of `apply`, or the description of its exception."""
        try:
            return self._apply(state, entry)
        except Exception as error:  # noqa: BLE001 - whatever a service's own function raises
            return described(error)

    def _line_that_changes(self, state: Any, entry: Entry[Any], key: str, read: Mapping[str, bytes]) -> str:
        """Rerun `apply` on the original values in `read`, and return the line that mutates `key`, if any."""
        current = {each: state[each] for each in read}
        dict.update(state, {each: self._values.decode(encoded) for each, encoded in read.items()})
        value, previous_line, changing_line = state[key], "", ""
        before = _encoded(value)

        def trace(frame: FrameType, event: str, _: object) -> Any:
            nonlocal previous_line, changing_line
            if not changing_line and _encoded(value) != before:
                changing_line = previous_line
            if changing_line:
                return None
            user = _user_frame(list(_stack_from(frame.f_back if event == "return" else frame)))
            previous_line = previous_line if user is None else _line_of(user)
            return trace

        tracer = sys.gettrace()
        sys.settrace(trace)
        try:
            self._outcome(state, entry)
        finally:
            sys.settrace(tracer)
            dict.update(state, current)
        return changing_line


class _Recording(dict[str, Any]):
    """A state mixin that records the encoding of each value when it is first read."""

    __slots__ = ()
    read: dict[str, bytes]

    def __getitem__(self, key: str) -> Any:
        self._record([key])
        return super().__getitem__(key)

    def get(self, key: str, default: Any = None, /) -> Any:
        self._record([key])
        return super().get(key, default)

    def values(self) -> Any:
        self._record(self)
        return super().values()

    def items(self) -> Any:
        self._record(self)
        return super().items()

    def _record(self, keys: Iterable[str]) -> None:
        for key in keys:
            if key not in self.read and key in self:
                self.read[key] = _encoded(super().__getitem__(key))


@cache
def _recording_class(cls: type) -> type:
    return type(cls.__name__, (cls, _Recording), {})


@contextmanager
def _recording(state: Any, read: dict[str, bytes]) -> Iterator[None]:
    """Record the values that are read from a state in memory. A table on disk returns only copies."""
    if not isinstance(state, InMemory):
        yield
        return
    # It stays the same object with the same methods, so `apply` can't tell that it is checked.
    cls: type = type(state)
    vars(state)["read"] = read
    state.__class__ = _recording_class(cls)
    try:
        yield
    finally:
        state.__class__ = cls


def _kind_of(function: Any) -> Kind | None:
    """Classify a built-in function as a clock or a random source, or return None if it is neither."""
    name, owner = function.__name__, function.__self__
    if owner is time or (name in _OF_DATES and isinstance(owner, type) and issubclass(owner, date)):
        return "clock"
    return "random" if name in _OF_SYSTEM or isinstance(owner, _random.Random) else None


def _stack_from(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield the frames of the running `apply`, the innermost first."""
    while frame is not None and frame.f_globals is not globals():
        yield frame
        frame = frame.f_back


def _user_frame(stack: list[FrameType]) -> FrameType | None:
    """Return the innermost frame of the user's code. If that is installed like a library, return the outermost."""
    foreign = [each for each in stack if _package_of(each) not in sys.stdlib_module_names]
    foreign = [each for each in foreign if _package_of(each) != "ropewalk"]
    own = [each for each in foreign if not each.f_code.co_filename.startswith(_LIBRARIES)]
    return next(iter(own or foreign[-1:]), None)


def _package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


def _line_of(frame: FrameType) -> str:
    return f"{Path(frame.f_code.co_filename).name}, line {frame.f_lineno}"


def _parts_of(applied: object) -> dict[str, bytes]:
    """Encode a result's reply, writes and effects. Empty for an invalid result: the machine reports it."""
    if not isinstance(applied, Applied) or not isinstance(applied.writes, Mapping):
        return {}
    effects = applied.effects if isinstance(applied.effects, list | tuple) else ()
    return {
        "reply": _encoded(applied.reply),
        "writes": _encoded(dict(applied.writes)),
        "effects": _encoded([(type(effect).__name__, effect) for effect in effects]),
    }


def _encoded(value: object) -> bytes:
    """Encode a value, or return empty bytes if that fails. The machine reports the failure."""
    try:
        return encode_value(value)
    except UNWRITABLE:
        return b""


def repr_of(value: object, chars_max: int = _SHOWN_CHARS) -> str:
    """Return `repr(value)`, truncated to `chars_max` characters."""
    text = repr(value)
    return text if len(text) <= chars_max else f"{text[:chars_max]}…"
