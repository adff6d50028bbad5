"""A determinism check: another process applies the same records, and must reach the same replies and state.

    checker = DeterminismChecker(service)       # returns at once; the other process starts in the background
    checker.watch(place, machine)               # checks its `apply` in this process, to name the line of a mistake
    checker.tell(place, stored, replies)        # after each record that was applied; does not wait
    if checker.difference: …                    # the first one that was found, with a sentence for its author
    checker.close()                             # waits until all that was told is compared

The other process has another hash seed, a clock that is ten years ahead, and its own random numbers and global
variables. So a machine that depends on one of them is found at once, and not after the first crash.

Where the service can't be made again (`runtime.service.service_loader`) nothing is compared: `unavailable` says why,
and so does one log line. `watch` (`ropewalk.runtime.determinism.purity`) works for such a service too.

Promise:    a machine that depends only on what it is given has no difference.
Not given:  that a machine without a difference is deterministic: two hash seeds may order a small set alike. What a
            test patches in the service's module is unknown to the other process.
Checked by: tests/runtime/determinism/test_determinism_check.py
"""

import atexit
import json
import logging
import os
import queue
import signal
import struct
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from typing import IO, Any, Final

import msgspec

from ropewalk.core.chain import Position
from ropewalk.core.codec import Stored, checksum, encode_value
from ropewalk.core.deduplication import Reply
from ropewalk.core.keyed import Entry, KeyedMachine
from ropewalk.core.machine import Failure, Machine, Outcome, Saved
from ropewalk.core.mailbox import Result
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import described
from ropewalk.runtime.determinism.purity import ADVICE, PurityCheck, Violation, repr_of
from ropewalk.runtime.determinism.shifted_clocks import SHIFT_S, make_today_shiftable, shifted_clocks
from ropewalk.runtime.service.extensions import Definition
from ropewalk.runtime.service.service import Service
from ropewalk.runtime.service.service_loader import Origin, make_again, origin_of
from ropewalk.storage.indexes.event_history import PREFIX
from ropewalk.storage.local.memory import MemorySegmentStore

LOG = logging.getLogger("ropewalk")

CAUSES: Final = (
    "the order of a set, hash(), random numbers, a clock, a global variable, or rules that "
    "changed without a new version"
)
"""The usual causes of non-determinism, for error messages."""

_CALL_USER_CODE: Final = ("ropewalk.coordination.sagas.", "ropewalk.coordination.transactions.")
"""The Ropewalk packages whose machines are checked for purity, since they may call user code."""

_SHOWN_CHARS: Final = 200
_ENDED: Final = "The second process has ended."
_LENGTH: Final = struct.Struct("<I")
_START: Final = (
    "import json, sys; sys.path[:] = json.loads(sys.argv[1]); "
    "from ropewalk.runtime.determinism.determinism_check import answer_parent; answer_parent()"
)


class Difference(msgspec.Struct, frozen=True):
    """A record for which two processes had different results, and both results."""

    place: PartitionId
    position: Position
    command: str
    what: str
    advice: str = f"Likely causes: {CAUSES}"

    def __str__(self) -> str:
        where = f"{self.place.log_name} is not deterministic: at position {self.position}, {self.command} {self.what}"
        return f"{where}. {self.advice}."


class _Begin(msgspec.Struct, frozen=True, tag=True):
    """A message that starts a partition from a snapshot, or empty if there are no `parts`."""

    session: int
    place: PartitionId
    parts: Mapping[str, bytes] = {}


class _Apply(msgspec.Struct, frozen=True, tag=True):
    session: int
    place: PartitionId
    stored: Stored
    wants_state: bool
    answered_failures: Sequence[Failure] = ()


class _End(msgspec.Struct, frozen=True, tag=True):
    session: int


_Message = _Begin | _Apply | _End


class _Made(msgspec.Struct, frozen=True):
    """The second process's result for a message. `raised` describes its machine's exception, if any.

    `effects` maps the description of each possible difference to a checksum of those writes or effects.
    """

    replies: Sequence[Reply | Failure] = ()
    state: bytes = b""
    raised: str = ""
    effects: Mapping[str, bytes] = {}


class _Loaded(msgspec.Struct, frozen=True):
    """The second process's first response: why it can't build the service, or an empty string."""

    unavailable: str


class DeterminismChecker:
    """A second process that applies the records of one node, to compare the results.

    If the user has asked for the check (`is_requested`), it logs a warning when it can't run.
    """

    def __init__(self, service: Service | Definition, *, is_requested: bool = False) -> None:
        service, site, peers = service if isinstance(service, Definition) else Definition(service)
        self._log_level = logging.WARNING if is_requested else logging.DEBUG
        self.difference: Difference | None = None
        self.unavailable = ""
        self._told: queue.SimpleQueue[tuple[_Message, _Made] | None] = queue.SimpleQueue()
        origin = origin_of(service, rescans=is_requested)
        if origin is None:
            self._give_up(
                f"{service.name} is not a global variable of type Service in a module that can be imported. "
                "To check a Service, define it at module level. An App needs no such check."
            )
            return
        self._process = _process_of(msgspec.structs.replace(origin, site=site, peers=peers))
        self._session = self._process.next_session()
        self._thread = threading.Thread(target=self._compare, name="ropewalk second opinion", daemon=True)
        self._thread.start()

    def begin(self, place: PartitionId, saved: Saved) -> None:
        """Start a partition from a snapshot (`Partition.save`) instead of an empty state."""
        if any(not name.startswith(PREFIX) for name in saved.blobs):
            self._give_up(f"{place.log_name} has blobs, which only its own process can read.")
        if not self.unavailable:
            copied = {name: bytes(part) for name, part in saved.parts.items()}
            self._told.put((_Begin(self._session, place, copied), _Made()))

    def watch(self, place: PartitionId, machine: Machine) -> None:
        """Start checking that a keyed machine's `apply` is pure. A violation sets `difference`."""
        if not isinstance(machine, KeyedMachine) or isinstance(machine._apply, PurityCheck):
            return
        if machine.defined_in.startswith("ropewalk.") and not machine.defined_in.startswith(_CALL_USER_CODE):
            return

        def report(entry: Entry[Any], violation: Violation) -> None:
            difference = Difference(
                place, entry.position, repr_of(entry.command), str(violation), ADVICE[violation.kind]
            )
            self.difference = self.difference or difference

        machine._apply = PurityCheck(machine, report)

    def tell(
        self,
        place: PartitionId,
        stored: Stored,
        replies: Sequence[Reply | Failure],
        *,
        state: bytes = b"",
        outcome: Outcome | None = None,
    ) -> None:
        """Queue an applied record for the second process to apply and compare.

        `state` (`Partition.digest()`), and the writes and effects in `outcome`, are compared if given.
        """
        if not self.unavailable and self.difference is None:
            # A replay takes the text of an exception from the log, and the service's `failed` may store it.
            answered = [] if outcome is None else [each for each in outcome.failures if each.is_answered]
            message = _Apply(self._session, place, stored, bool(state), answered)
            self._told.put((message, _Made(replies, state, effects=_effects_of(outcome))))

    def close(self) -> Difference | None:
        """Wait until all queued records are compared, and return the first difference."""
        if hasattr(self, "_thread") and self._thread.is_alive():
            self._told.put(None)
            self._thread.join()
        return self.difference

    def _give_up(self, why: str) -> None:
        if not self.unavailable:
            self.unavailable = why
            LOG.log(self._log_level, "No check in a second process: %s", why)

    def _compare(self) -> None:
        while (told := self._told.get()) is not None:
            message, expected = told
            if self.unavailable or self.difference is not None:
                continue
            try:
                made = self._process.ask(message)
            except _Unavailable as error:
                self._give_up(str(error))
                continue
            if isinstance(message, _Apply) and (difference := _difference(message, expected, made)):
                self.difference = self.difference or difference
        if not self.unavailable:
            self._process.forget(self._session)


def _effects_of(outcome: Outcome | None) -> Mapping[str, bytes]:
    if outcome is None:
        return {}
    return {
        "stored other values": checksum(b"".join(outcome.written)),
        "sent other messages": checksum(encode_value(outcome.sent)),
        "published other events": checksum(encode_value(outcome.events)),
        "set other timers": checksum(encode_value((outcome.wakes_at_ns, outcome.causes.timers))),
    }


def _difference(asked: _Apply, here: _Made, there: _Made) -> Difference | None:
    """Return the difference between the two processes' results, or None if they agree."""
    requests = asked.stored.record.requests
    command, what = ", ".join(_shown(request.command) for request in requests) or "a message or a timer", ""
    if there.raised:
        what = f"raised {there.raised} in another process"
    elif len(here.replies) != len(there.replies):
        what = f"had {len(here.replies)} replies here, and {len(there.replies)} in another process"
    elif differing := [
        each for each in zip(requests, here.replies, there.replies, strict=True) if not _is_same(each[1], each[2])
    ]:
        request, own, other = differing[0]
        command = _shown(request.command)
        what = f"was answered {_shown(own)} here, and {_shown(other)} in another process"
    elif did := next((did for did, digest in here.effects.items() if digest != there.effects.get(did)), ""):
        what = f"{did} in another process"
    elif here.state != there.state:
        what = "led to another state in another process"
    return Difference(asked.place, asked.stored.link.position, command, what) if what else None


def _is_same(own: Reply | Failure, other: Reply | Failure) -> bool:
    """Return True if two replies match.

    Any two failures match, since their text may hold an address or a set.
    """
    return own == other or (isinstance(own, Failure) and isinstance(other, Failure))


def _shown(encoded: bytes | Failure | None) -> str:
    """Format a command or reply for an error message."""
    if encoded is None:
        return "nothing"
    if isinstance(encoded, Failure):
        return encoded.error
    try:
        shown = repr(msgspec.msgpack.decode(encoded))
    except msgspec.DecodeError, ValueError:
        shown = encoded.hex()
    return shown if len(shown) <= _SHOWN_CHARS else f"{shown[:_SHOWN_CHARS]}…"


class _Unavailable(Exception):
    """The second process can't load the service, or has exited."""


class _Process:
    """The second process that checks one service. It serves all local nodes, one message at a time."""

    def __init__(self, origin: Origin) -> None:
        path = json.dumps([each for each in sys.path if isinstance(each, str)])
        hash_seed = "1" if os.environ.get("PYTHONHASHSEED") != "1" else "2"
        self._process = subprocess.Popen(
            [sys.executable, "-c", _START, path],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=os.environ | {"PYTHONHASHSEED": hash_seed},
        )
        self._lock = threading.Lock()
        self._sessions = 0
        self._unavailable: str | None = None
        # At once, so that the service is there when the first record is.
        _write(self._process.stdin, encode_value(origin))

    def next_session(self) -> int:
        """Return a new session number, which identifies one node's partitions in the second process."""
        self._sessions += 1
        return self._sessions

    def ask(self, message: _Message) -> _Made:
        """Send a message and wait for the response. Raises _Unavailable if the process can't respond."""
        with self._lock:
            if self._unavailable is None:
                loaded = _read(self._process.stdout)
                self._unavailable = msgspec.msgpack.decode(loaded, type=_Loaded).unavailable if loaded else _ENDED
            if not self._unavailable:
                answer = self._exchange(encode_value(message))
                if answer:
                    return msgspec.msgpack.decode(answer, type=_Made)
                self._unavailable = _ENDED
            raise _Unavailable(self._unavailable)

    def forget(self, session: int) -> None:
        """Drop the partitions of a node that has closed."""
        try:
            self.ask(_End(session))
        except _Unavailable as error:
            LOG.debug("No check in a second process: %s", error)

    def end(self) -> None:
        """Kill the process and wait for it."""
        self._process.kill()
        self._process.communicate()

    def _exchange(self, message: bytes) -> bytes:
        try:
            _write(self._process.stdin, message)
            return _read(self._process.stdout)
        except OSError, ValueError:
            return b""


_PROCESSES: Final[dict[Origin, _Process]] = {}


def _process_of(origin: Origin) -> _Process:
    if origin not in _PROCESSES:
        process = _PROCESSES[origin] = _Process(origin)
        atexit.register(process.end)
    return _PROCESSES[origin]


def _write(channel: IO[bytes] | None, message: bytes) -> None:
    if channel is not None:
        channel.write(_LENGTH.pack(len(message)) + message)
        channel.flush()


def _read(channel: IO[bytes] | None) -> bytes:
    """Read the next length-prefixed message, or return empty bytes at EOF."""
    head = channel.read(_LENGTH.size) if channel is not None else b""
    if channel is None or len(head) < _LENGTH.size:
        return b""
    return channel.read(_LENGTH.unpack(head)[0])


# The other process.


def answer_parent() -> None:
    """Run the second process: apply the messages on standard input, and respond on standard output, until EOF."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    asked, answered = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
    # What the service's module reads or prints is no part of the conversation.
    nowhere = os.open(os.devnull, os.O_RDWR)
    os.dup2(nowhere, 0)
    os.dup2(nowhere, 1)
    origin = msgspec.msgpack.decode(_read(asked), type=Origin)
    make_today_shiftable()
    service = make_again(origin)
    if isinstance(service, str):
        _write(answered, encode_value(_Loaded(service)))
        return
    _write(answered, encode_value(_Loaded("")))
    replicas = _Replicas(service)
    with shifted_clocks(SHIFT_S):
        while message := _read(asked):
            _write(answered, encode_value(replicas.take(msgspec.msgpack.decode(message, type=_Message))))


class _Replicas:
    """The second process's partitions of a service and its companions, by session."""

    def __init__(self, service: Service) -> None:
        self._services = {each.name: each for each in service.together()}
        self._partitions: dict[int, dict[PartitionId, Partition]] = {}

    def take(self, message: _Message) -> _Made:
        """Handle a begin, apply or end message, and return the result."""
        match message:
            case _Begin(session, place, parts):
                partition = self._new(session, place)
                if parts:
                    partition.load(parts)
            case _Apply(session, place, stored, wants_state, failures):
                partition = self._partitions.get(session, {}).get(place) or self._new(session, place)
                if failures:
                    partition.results.expect(Result(stored.link.position, b"", failures), partition.shape)
                return _applied(partition, stored, wants_state=wants_state)
            case _End(session):
                self._partitions.pop(session, None)
        return _Made()

    def _new(self, session: int, place: PartitionId) -> Partition:
        partition = Partition(self._services[place.service].machine(MemorySegmentStore(), place))
        # Who asks compares, and says more about a difference.
        partition.results.accepts_others = True
        self._partitions.setdefault(session, {})[place] = partition
        return partition


def _applied(partition: Partition, stored: Stored, *, wants_state: bool) -> _Made:
    # Nothing is told of records that the chain skips.
    partition.read_through = Position(stored.link.position - 1)
    try:
        partition.admit(stored)
        replies = partition.apply(stored)
    except Exception as error:
        # Whatever a machine raises here and not there is a difference.
        LOG.exception("%s raises in this process", stored.link.position)
        return _Made(raised=described(error))
    return _Made(replies, partition.digest() if wants_state else b"", effects=_effects_of(partition.outcome))
