"""Keyed machines: a service written as one pure function that handles one typed command at a time.

You write `apply(state, entry)`. It reads the state, a mapping from key to value, and returns an `Applied`: the reply,
the values to write, and effects (timers, messages to other partitions, events). It changes nothing itself, so a
refusal is simply a reply without writes. Commands, values and replies are msgspec structs, and commands are
distinguished by their tag.

A command whose `apply` raises changes nothing, and only its own caller gets the error. A message or timer that
raises, or that this program can't decode, becomes a dead letter. Broken invariants (`Bug`) and damage stop the
partition.

The result of `apply` is encoded and decoded again before anything changes. If that fails, the command fails with
`InvalidResult`, as if `apply` had raised it. Replies and messages to other services are only encoded, since their
readers choose their types. Error texts appear in replies and dead letters, so records of earlier rules keep the
earlier texts.

Promise:    `apply` sees the writes of all earlier commands, as a restart would read them; each timer fires once, in
            order of due time and then of creation.
Checked by: tests/core/test_keyed.py, ropewalk.testing.machine_checks
"""

import traceback
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, MutableMapping, Sequence
from contextlib import suppress
from functools import reduce
from itertools import chain
from operator import or_
from typing import Final, TypeVar, cast, get_args

import msgspec

from ropewalk.core.callers import Caller
from ropewalk.core.chain import Position
from ropewalk.core.codec import checksum_in_steps, encode_value
from ropewalk.core.effects import Effect, Replied
from ropewalk.core.keyed_state.effect_digest import EffectDigest
from ropewalk.core.keyed_state.effect_encoder import EffectEncoder, EncodedEffect, EncodedTombstone
from ropewalk.core.keyed_state.key_scan import page_of
from ropewalk.core.keyed_state.renamed_fields import Renamed, renamed_in
from ropewalk.core.keyed_state.state import (
    LockTrackingState,
)
from ropewalk.core.keyed_state.timer_queue import Timer, TimerQueue
from ropewalk.core.keyed_state.tombstones import TombstoneStore
from ropewalk.core.keyed_state.value_store import ValueType, open_values
from ropewalk.core.limits import TIMERS_FIRED_MAX
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import (
    ALL_MUTATIONS_UNDONE,
    HOMES_CHECKED,
    VALUES_CHECKED,
    Batch,
    Causes,
    Event,
    Failure,
    Message,
    Outcome,
    Received,
    Restore,
    Saved,
    Shape,
    Step,
)
from ropewalk.core.partitioning import PartitionId
from ropewalk.core.restores import deadline_time_ns
from ropewalk.core.round_trip import UNREADABLE, UNWRITABLE, check_nesting
from ropewalk.core.schema_fingerprint import fields_of, fingerprint, module_of
from ropewalk.errors import (
    Bug,
    Damaged,
    InvalidResult,
    NotAccepted,
    OutcomeUnknown,
    Rejected,
    described,
    sentence,
)

_QUESTIONS: Final = frozenset(bytes([first]) for first in range(0x80, 0xA0))
"""First bytes of short MessagePack maps and arrays. They distinguish a query struct from a key."""

_TRANSACTIONS: Final = "ropewalk.coordination.transactions.machine"
"""The one service of Ropewalk's own whose messages a user's function makes. Tests cover those of the others."""

_SHOWN_BYTES: Final = 32

_STOPPING: Final = (Bug, Damaged, NotAccepted, OutcomeUnknown)
"""Errors from `apply` that stop the partition: a broken invariant, damage, or an unwritable table."""

_ERROR_MAX: Final = 1_000
"""Maximum stored length of an exception's type and message, in characters."""

GUARDED: Final = b"\xc1"
"""Query prefix that requests a `Guarded` response.

MessagePack never uses this byte, so no query has it.
"""

V = TypeVar("V")
C = TypeVar("C")


class Entry[C](msgspec.Struct, frozen=True, gc=False):
    """One command, with the time (nanoseconds since 1970, UTC) and log position at which it is applied.

    `sender` is the log of the sending partition, and empty for callers' commands and timers. `version` and `settings`
    are those of the program that wrote the record, so that replay can follow the rules of that time. `tag` is the
    sender's tag for a message. If the service has sites, `site` names the log in which the command was submitted; a
    site that lost its log continues under another name.

    `caller` is the verified caller of a request under access control, without OAuth scopes. It is None for timers,
    messages (which include the steps of sagas and the parts of transactions), and calls within the program.

    `restores` are those that the data has been through. Pass them to `deadline_time_ns`, to judge a deadline.
    """

    command: C
    time_ns: int
    position: Position
    sender: str = ""
    version: int = 1
    settings: bytes = b""
    tag: bytes = b""
    site: str = ""
    caller: Caller | None = None
    restores: Sequence[Restore] = ()


class Applied[V](msgspec.Struct, frozen=True, gc=False):
    """The result of a command: its reply, the values it writes (None deletes the key), and its effects."""

    reply: object
    writes: Mapping[str, V | None] = msgspec.field(default_factory=dict)
    effects: Sequence[Effect] = ()


class Unreadable(msgspec.Struct, frozen=True):
    """A placeholder command, passed to `failed` for a transaction part that this program can't decode."""

    encoded: bytes


class Guarded(msgspec.Struct, frozen=True, array_like=True):
    """An encoded query response, and the ids of the transactions that hold any value the query read."""

    answer: bytes
    held: list[str]


Failed = Callable[[Mapping[str, V], Entry[C], str], Applied[V] | None]
"""Handler for a command that raised. It gets the state, the entry, and the exception's type and text.

It returns the result to use instead, or None to let the command fail. It must not depend on the cause of the error: a
fixed program gets the same text when it replays the record.
"""

_COMPARED_MAX: Final = 1_000
"""The number of values, and of timers, sampled for renamed fields at startup. It takes a few ms."""


class KeyedMachine[V, C, Q]:
    """A state machine built from a pure `apply` function over a mapping from keys to values.

    `commands` is a msgspec struct type or a union of tagged ones, `value` the type of the state's values, and `reply`
    the type of replies. `messages` are the timers and commands between partitions, which callers can't send. `place`
    is the partition id. For a split, `home` returns the partition key of a state key (None: in every partition), and
    `key` that of a timer's command. With `has_fixed_partitions`, no error advises a split.

    `answer` handles `queries`, which are read-only structs. A string query is a key, and returns its value. `held_by`
    returns the transactions that hold a value. `table` stores the encoded values if they outgrow memory; the default
    is a dict. `failed` replies to commands that raise. `settings` are logged, and each entry has those of the program
    that wrote it.

    `shown` replaces `apply` in read-only mode, and records what the program lacks the code for: see
    `ropewalk.core.machine.ReadOnlyCapable`. `vet` raises Rejected for a caller's command that this program can't
    accept. It runs before the command is logged and never on replay, so it may depend on the program.

    `exact` declares that `apply` writes values exactly as they would be decoded, with the same types and map order:
    plain strings, for example, not enum members. The machine then stores them without decoding them again, and
    `check` raises Bug if one differs. `group` returns a value's group, so that `core.keyed_state.state.keys_in` need
    not scan all values. `rewound` moves a value's deadlines back by the given nanoseconds: see `rewind`.
    In records from the version `holds_timers_from` on, the timers of restored data wait until it is resumed.

    `stores` opens an ordered store by name. Values, timers and tombstones are then written to stores, so that a
    snapshot writes only what changed. With `on_disk` the values are only there, and not also in a dict.
    With `exact` and `cached`, the recently used ones stay decoded, so none may be changed in place.
    """

    _caches_values = False
    """True in a subclass whose `exact` values are never changed in place. On disk they are then cached, unchecked."""

    def __init__(
        self,
        name: str,
        *,
        commands: object,
        value: object,
        apply: Callable[[Mapping[str, V], Entry[C]], Applied[V]],
        queries: object = str,
        answer: Callable[[Mapping[str, V], Q], object] | None = None,
        check: Callable[[Mapping[str, V]], None] = lambda _: None,
        held_by: Callable[[V], Iterable[str]] | None = None,
        messages: object | None = None,
        place: PartitionId | None = None,
        home: Callable[[str], str | None] = lambda key: key,
        key: Callable[..., str] = lambda _: "",
        version: int = 1,
        table: MutableMapping[str, bytes] | None = None,
        failed: Failed[V, C] | None = None,
        settings: bytes = b"",
        reply: object = None,
        shown: Callable[[Mapping[str, V], Entry[C]], Applied[V]] | None = None,
        vet: Callable[[C], None] = lambda _: None,
        exact: bool = False,
        group: Callable[[V], str | None] | None = None,
        rewound: Callable[[V, int], V] | None = None,
        holds_timers_from: int | None = None,
        stores: Callable[[str], OrderedStore] | None = None,
        on_disk: bool = False,
        cached: bool = False,
        has_fixed_partitions: bool = False,
    ) -> None:
        self.name = name
        self.has_fixed_partitions = has_fixed_partitions
        self._vet = vet
        self._is_exact = exact
        self.failed = failed
        self.settings = settings
        self._place = place or PartitionId(name)
        self.version = version
        self.defined_in = module_of(apply)
        self.reply_type = object if reply is None else reply
        self._rewound, self._holds_timers_from = rewound, holds_timers_from
        self.shape = Shape(b"" if reply is None else fingerprint(reply), fingerprint(value), fields_of(value))
        self._apply = apply
        self._shown = shown
        self._answer = answer
        self._check = check
        self._held_by = held_by
        self._home = home
        self._key = key
        # The tests of Ropewalk's own services cover their values, so their snapshots skip a costly check.
        self._is_own_service = self.defined_in.startswith("ropewalk.")
        known = reduce(or_, map(_type, (commands, *_encoded_kinds(messages))))
        try:
            self._commands: msgspec.msgpack.Decoder[C] = msgspec.msgpack.Decoder(_type(commands))
            self._known: msgspec.msgpack.Decoder[C] = msgspec.msgpack.Decoder(_type(known))
            self._queries: msgspec.msgpack.Decoder[Q] = msgspec.msgpack.Decoder(_type(queries))
            self._values: msgspec.msgpack.Decoder[V] = msgspec.msgpack.Decoder(_type(value))
        except TypeError as error:
            raise Rejected(f"{name} has types that can't be stored: {error}") from error
        self._decode_request: Callable[[bytes], C] = self._known.decode
        self._value_store = open_values(
            ValueType(
                self._values, _name_of(value), self.shape.writes + self.shape.state, exact, self._is_own_service
            ),
            self._place.log_name,
            table=table,
            stores=stores,
            group=group,
            on_disk=on_disk,
            cached=cached or self._caches_values,
        )
        self._state, self._store = self._value_store.state, self._value_store.store
        self._undo_log = self._value_store.undo_log
        self.kernel_rules_min = 0 if self._undo_log is None else ALL_MUTATIONS_UNDONE
        self._checks_homes = self._place.partitions > 1 and not self._is_own_service
        if self._checks_homes:
            self.kernel_rules_min = max(self.kernel_rules_min, HOMES_CHECKED)
        has_users_effects = not self._is_own_service or self.defined_in == _TRANSACTIONS
        self._effect_digest = EffectDigest() if has_users_effects else None
        self._effect_encoder = EffectEncoder(name, self._place, self._known)
        self._timers = TimerQueue(OrderedStore() if stores is None else stores("timers"))
        self._tombstones = TombstoneStore(OrderedStore() if stores is None else stores("tombstones"))
        self._state.tombstones = self._tombstones
        self._replies: list[bytes] = []
        self._sent: list[Message] = []
        self._events: list[Event] = []
        self._sent_by: list[int] = []
        self._published_by: list[int] = []
        self._set_by: list[tuple[int, int, int]] = []
        self._fired: list[tuple[int, bytes]] = []
        self._firing = 0
        self._failures: list[Failure] = []
        self._errors: dict[Failure, BaseException] = {}
        self._rules = 0
        self._failed_before: Mapping[tuple[Step, int], Failure] = {}
        self._given_at = ""

    def only_show(self) -> bool:
        """Switch to read-only mode, in which `shown` replaces `apply`. Return False if there is no `shown`."""
        if self._shown is None:
            return False
        self._apply = self._shown
        return True

    def vet(self, command: bytes) -> None:
        """Raise Rejected if a command can't be decoded, or the service's `vet` refuses it."""
        try:
            decoded = self._commands.decode(command)
            check_nesting(command)
        except UNREADABLE as error:
            raise Rejected(f"{self.name} can't read this command: {error}") from error
        self._vet(decoded)

    def apply(self, batch: Batch) -> Outcome:
        """Fire the timers that are due, then apply each message's and each request's command."""
        self._sent, self._events, self._failures = [], [], []
        self._sent_by, self._published_by, self._set_by, self._fired = [], [], [], []
        self._replies = []
        self._value_store.begin(batch.rules)
        self._effect_encoder.rules = batch.rules
        self._rules, self._errors = batch.rules, {}
        self._failed_before = {(each.step, each.index): each for each in batch.failures}
        self._tombstones.advance(batch.time_ns, batch.ids_kept_ns)
        hurries = self._fire_due(batch)
        if batch.messages:
            self._receive_all(batch)
        self._answer_all(batch)
        self._raise_caught_error()
        self._value_store.end()
        wakes_at_ns = self._timers.heap[0][0] if self._timers.heap else None
        if batch.restores and wakes_at_ns is not None and self._timer_time_ns(batch, wakes_at_ns) < wakes_at_ns:
            wakes_at_ns = None
        causes = Causes(self._sent_by, self._published_by, self._set_by, self._fired)
        return Outcome(
            self._replies,
            wakes_at_ns,
            self._sent,
            self._events,
            self._value_store.written,
            self._failures,
            hurries,
            causes,
            self._errors,
            effects=b"" if self._effect_digest is None else self._effect_digest.take(),
        )

    def _answer_all(self, batch: Batch) -> None:
        """Apply the requests in order and add their replies."""
        replies, decode = self._replies, self._decode_request
        time_ns, position, version, settings = batch.time_ns, batch.position, batch.version, batch.settings
        apply, seen, do, site = self._apply, self._state, self._do, self._given_at
        images, restores = None if self._undo_log is None else self._undo_log.images, batch.restores
        for index, request in enumerate(batch.requests):
            try:
                command = decode(request.command)
            except UNREADABLE as error:
                raise Damaged(
                    f"{self.name} can't read a command in the record at position {batch.position} ({error}). "
                    "Nothing was skipped. Start the newer program that wrote it."
                ) from error
            entry = Entry(command, time_ns, position, "", version, settings, b"", site, request.caller, restores)
            if self._failed_before:
                replies.append(self._tried(Step.REQUEST, index, entry))
                continue
            if images:
                images.clear()
            try:
                replies.append(do(apply(seen, entry)))
            except BaseException as error:  # noqa: BLE001 - whatever a service's own function raises
                replies.append(self._instead(self._failure(error, Step.REQUEST, index, entry), entry))

    def read(self, query: bytes) -> bytes:
        """Return the encoded value of a key, or the encoded response to a query."""
        if self._held_by is None or query[:1] != GUARDED:
            return self._answered(query, self._state)
        state = LockTrackingState(self._state, self._held_by)
        return encode_value(Guarded(self._answered(query[1:], state), sorted(state.held)))

    def _raise_caught_error(self) -> None:
        """Raise a failed read of the store that the service's code has caught: its result may be wrong."""
        if self._store is not None and self._store.read_error is not None:
            raise self._store.read_error

    def _answered(self, query: bytes, state: Mapping[str, V]) -> bytes:
        key = _key(query)
        if key is not None:
            return encode_value(state.get(key))
        if self._answer is None:
            raise Rejected(f"{self.name} has no queries. It can only be asked for a key.")
        try:
            decoded = self._queries.decode(query)
        except UNREADABLE as error:
            raise Rejected(f"{self.name} can't read this query: {error}") from error
        answer = self._answer
        if self._store is not None:
            self._store.read_error = None
        try:
            response = answer(state, decoded)
            self._raise_caught_error()
            return encode_value(response)
        except BaseException as error:
            if isinstance(error, Exception) or not _is_own(error, lambda: answer(state, decoded)):
                raise
            # Else it would end more than this question.
            raise RuntimeError(f"{type(decoded).__name__} raised {described(error)}") from error

    def keys(self, *, after: str | None, limit: int) -> Iterator[Sequence[str]]:
        """List the keys of the state in steps: see `ropewalk.core.keyed_state.key_scan`."""
        return page_of(self._value_store.listed, after=after, limit=limit)

    @property
    def is_worth_saving(self) -> bool:
        """True if a store has filled its memtable since the last snapshot."""
        return (
            self._timers.store.is_worth_saving
            or self._tombstones.store.is_worth_saving
            or (self._store is not None and self._store.is_worth_saving)
        )

    def save(self) -> Saved:
        """Return a snapshot. A small state has its items in key order, so equal states give equal bytes."""
        return self._value_store.save().joined(self._timers.save()).joined(self._tombstones.save()).finished()

    def save_in_pieces(self) -> Saved:
        """Return a snapshot like `save`, but encode or flush a large state later.

        Raises Failed, now or with a chunk, for a value that a restart could not load.
        """
        kind = type(self)
        if kind.save is not KeyedMachine.save and kind.save_in_pieces is KeyedMachine.save_in_pieces:
            # Only the subclass's `save` knows its own parts.
            return self.save()
        values = self._value_store.save_in_pieces()
        if values is None and self._tombstones.store.is_small():
            return self.save()
        return (values or self._value_store.save()).joined(self._timers.save()).joined(self._tombstones.save())

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot. A large state on disk is read only if the type of its values has changed."""
        self._value_store.load(parts)
        self._timers.load(parts)
        self._tombstones.load(parts)

    def _load_items(self, items: Iterable[tuple[str, bytes]]) -> None:
        """Add encoded values from a subclass's own snapshot format."""
        self._value_store.restore_all(items)

    def renamed_fields(self, *, has_other_types: bool) -> tuple[list[Renamed], list[Renamed]]:
        """Return the fields of values, and of timers, that seem to be renamed, judging by a sample.

        Values on disk are sampled only with `has_other_types`: if a program with another schema may have written
        them.
        """
        stored = self._value_store.sample(_COMPARED_MAX, has_other_types=has_other_types)
        timers = [command for _, _, command in self._timers.heap[:_COMPARED_MAX]]
        of_values, of_timers = set[Renamed](), set[Renamed]()
        for decoder, sample, renamed in (self._values, stored, of_values), (self._known, timers, of_timers):
            for encoded in sample:
                with suppress(*UNWRITABLE):
                    read = decoder.decode(encoded)
                    if encode_value(read) != encoded:
                        renamed.update(renamed_in(msgspec.msgpack.decode(encoded), read))
        return sorted(of_values), sorted(of_timers)

    def digest(self) -> bytes:
        """Return a 16-byte checksum of the whole state."""
        return b"".join(self.digest_in_steps())

    def digest_in_steps(self) -> Iterator[bytes]:
        """Compute the state's `digest` incrementally: yield empty bytes after each step, and the digest last."""
        return checksum_in_steps(self._canonical())

    def _canonical(self) -> Iterator[bytes | memoryview]:
        """Return the chunks that the digest covers. A subclass adds its own state."""
        return chain(self._value_store.canonical(), self._timers.canonical(), self._tombstones.canonical())

    def check(self) -> None:
        """Run the service's `check`.

        With `exact`, also verify that the last writes decode to the same values.
        """
        self._check(self._state)
        if self._is_exact:
            self._value_store.check_exact()

    def frozen_timers(self) -> Iterator[list[Timer]]:
        """Return the pending timers in groups. No file may be removed until the last is read."""
        return self._timers.frozen()

    def forget_before(self, time_ns: int) -> None:
        """Expire the tombstones from before a time."""
        self._tombstones.purge(time_ns)

    def rewrite(self) -> Iterator[object]:
        """Rewrite the stores without deleted values: see `ropewalk.core.machine.Purgeable`."""
        yield from self._value_store.rewrite()
        yield from self._timers.store.rewrite()
        yield from self._tombstones.store.rewrite()

    def can_rewind(self, by_ns: int) -> bool:
        """Return whether time can be set back, after trying `rewound` on every value.

        Without `rewound`, only a user's own service allows it, since its operator knows its values.
        """
        if self._rewound is None:
            return not self.defined_in.startswith("ropewalk.")
        for key in self._state:
            self._moved_back(key, by_ns)
        return True

    def rewind(self, by_ns: int) -> None:
        """Move all timers back by `by_ns`, and shift the deadlines in values with `rewound`."""
        self._timers.rewind(by_ns)
        self._tombstones.rewind(by_ns)
        if self._rewound is None:
            return
        for key in self._value_store.sorted_keys():
            # A value that was written since the trial must not keep the partition from starting.
            with suppress(Rejected):
                if (moved := self._moved_back(key, by_ns)) is not None:
                    self._value_store.put_alone(key, *moved)

    def _moved_back(self, key: str, by_ns: int) -> tuple[bytes, V | None] | None:
        """Return a value's bytes and object after `rewound`, or None if unchanged. May raise Rejected."""
        value = self._state[key]
        try:
            moved = value if self._rewound is None else self._rewound(value, by_ns)
            if moved is None:
                raise TypeError("it returned None, not a value")
            return None if moved is value else self._value_store.checked(key, moved)
        except _STOPPING:
            raise
        except Exception as error:
            raise Rejected(
                f"`rewound` of {self.name} fails for {key!r}: {sentence(described(error))} Nothing was changed."
            ) from error

    def keep(self, belongs: Callable[[str], bool]) -> int:
        """Drop what has a key that fails `belongs`, and return how many values and timers remain."""
        everywhere = 0
        for key in self._value_store.sorted_keys():
            home = self._home(key)
            if home is None:
                everywhere += 1
            elif not belongs(home):
                self._value_store.put_alone(key, b"", None)
        self._timers.keep(lambda command: belongs(self._key_of_timer(command)))
        self._tombstones.keep(lambda key: (home := self._home(key)) is None or belongs(home))
        return len(self._state) - everywhere + len(self._timers)

    def _key_of_timer(self, encoded: bytes) -> str:
        try:
            command = self._known.decode(encoded)
        except UNREADABLE:
            # It becomes a dead letter in whichever partition has it.
            return ""
        return self._key(command)

    def _entry(self, command: C, batch: Batch, message: Received | None = None) -> Entry[C]:
        sender, tag = ("", b"") if message is None else (message.sender, message.tag)
        version, settings, site = batch.version, batch.settings, self._given_at
        return Entry(
            command, batch.time_ns, batch.position, sender, version, settings, tag, site, None, batch.restores
        )

    def _tried(
        self, step: Step, index: int, entry: Entry[C], encoded: bytes = b"", *, checks_home: bool = False
    ) -> bytes:
        """Apply a command and return its reply. If it raises now, or did originally, it changes nothing."""
        if self._undo_log is not None:
            self._undo_log.images.clear()
        failure = self._failed_before.get((step, index)) if self._failed_before else None
        if failure is None:
            try:
                applied = self._apply(self._state, entry)
                if checks_home and self._is_misrouted(entry.command, applied):
                    raise InvalidResult(
                        "This message writes its own key, which another partition owns, so no read would find it. "
                        "Use that key as `to` of Send. For a deliberate copy, return None from `partition_key`."
                    )
                return self._do(applied)
            except BaseException as error:  # noqa: BLE001 - whatever a service's own function raises
                failure = self._failure(error, step, index, entry, encoded)
        elif not failure.is_answered:
            # Its caller got that reply, whatever a fixed `failed` would answer now.
            self._failures.append(failure)
            return b""
        return self._instead(failure, entry)

    def _failure(
        self, error: BaseException, step: Step, index: int, entry: Entry[C], encoded: bytes = b""
    ) -> Failure:
        """Return the `Failure` for an exception that a command raised. Re-raise fatal errors and interrupts."""
        if isinstance(error, _STOPPING) or not _is_own(error, lambda: self._apply(self._state, entry)):
            raise error
        self._value_store.undo(lambda: self._apply(self._state, entry))
        line = "in what `apply` returned" if isinstance(error, InvalidResult) else _line_of(error)
        failure = Failure(step, index, described(error)[:_ERROR_MAX], line, encoded)
        self._errors[failure] = error
        return failure

    def _instead(self, failure: Failure, entry: Entry[C]) -> bytes:
        """Record a failure, and return the reply of the `failed` handler, or empty bytes if there is none.

        There is also no reply if `failed` raises, or returns a result that can't be applied.
        """
        failed, reply, cause = self.failed, None, self._errors.get(failure)
        if failed is not None:
            if self._undo_log is not None:
                self._undo_log.images.clear()
            try:
                instead = failed(self._state, entry, failure.error)
                reply = None if instead is None else self._do(instead)
            except BaseException as error:
                if isinstance(error, _STOPPING) or not _is_own(
                    error, lambda: failed(self._state, entry, failure.error)
                ):
                    raise
                line = f"{failure.line}; then `failed` raised {described(error)[:_ERROR_MAX]}"
                failure = msgspec.structs.replace(failure, line=line)
                self._errors[failure] = cause or error
            if reply is None:
                self._value_store.undo(lambda: failed(self._state, entry, failure.error))
        self._failures.append(msgspec.structs.replace(failure, is_answered=reply is not None))
        return b"" if reply is None else reply

    def _receive_all(self, batch: Batch) -> None:
        """Apply the messages in order and add their replies."""
        replies, step = self._replies, Step.MESSAGE
        time_ns, position, version, settings = batch.time_ns, batch.position, batch.version, batch.settings
        checks_homes = self._checks_homes and batch.rules >= HOMES_CHECKED
        for index, message in enumerate(batch.messages):
            try:
                command = cast(C, _replied(message)) if message.is_reply else self._known.decode(message.command)
            except UNREADABLE as error:
                replies.append(self._receive_unreadable(index, message, batch, error))
            else:
                sender, tag, site = message.sender, message.tag, self._given_at
                entry = Entry(command, time_ns, position, sender, version, settings, tag, site, None, batch.restores)
                # A transaction sends each part to its own key, and its commit must not fail.
                is_exempt = message.is_reply or bool(message.tag and self._held_by)
                replies.append(self._tried(step, index, entry, checks_home=checks_homes and not is_exempt))

    def _is_misrouted(self, command: C, applied: Applied[V]) -> bool:
        """Return True if a message would write its own key, although another partition owns that."""
        try:
            key = self._key(command)
            home = self._home(key) if key in applied.writes else None
            return home is not None and self._place.partition_of(home) != self._place.partition
        except Exception:  # noqa: BLE001 - a service's `key` need not know its messages
            return False

    def _receive_unreadable(self, index: int, message: Received, batch: Batch, error: Exception) -> bytes:
        """Record the failure of a message that can't be decoded, and return its reply."""
        kind = "reply" if message.is_reply else "message"
        what = f"{kind} {message.number} from {message.sender}" if message.sender else "a timer"
        if message.sender in batch.newer_senders and (Step.MESSAGE, index) not in self._failed_before:
            raise Damaged(
                f"{self.name} can't read {what}, in the record at position {batch.position} ({error}). A newer "
                f"version than {self.version} sent it. Nothing was skipped. Start the newer program."
            ) from error
        failure = self._unreadable(Step.MESSAGE, index, what, message.command, error)
        was_set_aside = (Step.MESSAGE, index) in self._failed_before and not failure.is_answered
        if self._held_by is None or not message.tag or was_set_aside:
            self._failures.append(msgspec.structs.replace(failure, is_answered=False))
            return b""
        # A part of a transaction can't wait as a dead letter: the other parts would go on without it.
        return self._instead(failure, self._entry(cast(C, Unreadable(message.command)), batch, message))

    def _unreadable(self, step: Step, index: int, what: str, encoded: bytes, error: Exception) -> Failure:
        """Return the failure of a timer or message that this program can't read.

        If a program that could read it has applied it, the replay differs from the noted result and stops.
        """
        text = f"{self.name} can't read {what} ({error}). It begins with {encoded[:_SHOWN_BYTES]!r}."
        noted = self._failed_before.get((step, index))
        if noted is not None and noted.is_answered and self._held_by is None:
            raise Damaged(f"{text} Nothing was skipped. Start a program of {self.name} that can read it.") from error
        if noted is not None:
            return noted
        mistake = InvalidResult("Declare the type of this command in `messages=`.", text)
        kept = encoded if step is Step.TIMER else b""
        failure = Failure(step, index, described(mistake)[:_ERROR_MAX], "before `apply`", kept)
        self._errors[failure] = mistake
        return failure

    def _do(self, applied: Applied[V]) -> bytes:
        """Perform a command's writes and effects, and return its reply.

        Nothing can raise after the first change.
        """
        try:
            reply, writes, given = encode_value(applied.reply), applied.writes, applied.effects
        except UNWRITABLE as error:
            self._explain_result(applied, error)
            raise
        values = self._value_store
        prepared = () if type(writes) is dict and not writes else values.prepare(writes)
        effects = self._effect_encoder.encode(given, self._encoded) if given else ()
        if prepared:
            values.put_all(prepared)
        if effects:
            self._keep_effects(effects)
            if self._effect_digest is not None:
                self._effect_digest.add(given, effects)
        return reply

    def _explain_result(self, applied: Applied[V], error: Exception) -> None:
        """Raise InvalidResult for a wrong return type or an unencodable reply, unless older rules apply."""
        if self._rules >= VALUES_CHECKED:
            _check_applied(applied)
            raise InvalidResult(
                "The reply can't be encoded. Use structs, plain data, and integers of up to 64 bits.",
                f"It has type {type(applied.reply).__name__}: {error}",
            ) from error

    def _encoded(self, effect: Effect) -> EncodedEffect:
        """Encode an effect other than `Send`. A subclass with its own effects extends this and `_keep_effect`."""
        return self._effect_encoder.encode_local(effect)

    def _keep_effects(self, effects: Sequence[EncodedEffect]) -> None:
        # What has no reply yet is being applied, unless it is a timer.
        cause = -self._firing or len(self._replies) + 1
        for effect in effects:
            if type(effect) is Message:
                self._sent.append(effect)
                self._sent_by.append(cause)
            elif type(effect) is Event:
                self._events.append(effect)
                self._published_by.append(cause)
            elif type(effect) is tuple:
                time_ns, _, command = effect
                number = self._timers.last_number = self._timers.last_number + 1
                self._set_by.append((number, time_ns, cause))
                self._timers.push((time_ns, number, command))
            else:
                self._keep_effect(effect)

    def _keep_effect(self, effect: EncodedEffect) -> None:
        """Perform an effect whose cause is not traced."""
        if isinstance(effect, EncodedTombstone):
            self._tombstones.put(effect.key, effect.value, age_ns=effect.age_ns)

    @property
    def _changes(self) -> int:
        """Return the number of changes that this batch has made so far."""
        return len(self._value_store.written) + len(self._sent) + len(self._events) + len(self._set_by)

    def _timer_time_ns(self, batch: Batch, time_ns: int) -> int:
        """Return the time up to which timers are due at `time_ns`."""
        if self._holds_timers_from is None or batch.version < self._holds_timers_from:
            return time_ns
        return deadline_time_ns(batch.restores, time_ns)

    def _fire_due(self, batch: Batch) -> bytes:
        """Fire the due timers. Return the command of the first timer they set that is already due, if any."""
        timers, heap = self._timers, self._timers.heap
        set_before = timers.last_number if batch.rules >= 1 else None
        later: list[Timer] = []
        time_ns = self._timer_time_ns(batch, batch.time_ns) if batch.restores else batch.time_ns
        for index in range(TIMERS_FIRED_MAX):
            while heap and set_before is not None and heap[0][1] > set_before:
                if heap[0][0] > time_ns:
                    break
                later.append(timers.pop())
            if not heap or heap[0][0] > time_ns:
                break
            _, self._firing, encoded = timers.pop()
            before = self._changes
            try:
                command = self._known.decode(encoded)
            except UNREADABLE as error:
                self._failures.append(self._unreadable(Step.TIMER, index, "a timer", encoded, error))
            else:
                self._tried(Step.TIMER, index, self._entry(command, batch), encoded)
            self._fired.append((self._firing, encoded if self._changes > before else b""))
        self._firing = 0
        for timer in later:
            timers.push(timer)
        return later[0][2] if later else b""


def state_of[V, C, Q](machine: KeyedMachine[V, C, Q]) -> Mapping[str, V]:
    """Return a machine's state, as its queries see it."""
    return machine._state


def _check_applied(applied: object) -> None:
    """Raise InvalidResult unless `apply` returned an `Applied`."""
    if isinstance(applied, Applied):
        return
    if isinstance(applied, Coroutine):
        applied.close()
        raise InvalidResult("`apply` is async, or returned a coroutine. Use a plain function that returns Applied.")
    returned = "None" if applied is None else f"type {type(applied).__name__}"
    raise InvalidResult(f"`apply` returned {returned}. Return Applied(reply, writes, effects) for every command.")


def _name_of(kind: object) -> str:
    return kind.__name__ if isinstance(kind, type) else str(kind)


def _is_own(error: BaseException, again: Callable[[], object]) -> bool:
    """Return True if the service's function raised the error itself, and not a signal handler.

    A signal handler may raise SystemExit anywhere. A pure function raises it again when `again` repeats the call.
    """
    if not isinstance(error, SystemExit):
        return not isinstance(error, KeyboardInterrupt)
    try:
        again()
    except BaseException as repeated:  # noqa: BLE001 - whatever a service's own function raises
        return isinstance(repeated, SystemExit)
    return False


def _line_of(error: BaseException) -> str:
    """Return the file, line and function that raised an error."""
    frames = traceback.extract_tb(error.__traceback__)
    file = frames[-1].filename.rpartition("/")[2].encode(errors="backslashreplace").decode()
    return f"{file}, line {frames[-1].lineno}, in {frames[-1].name}"


def _type(given: object) -> type:
    """Cast a union to `type`: msgspec accepts it as one, but type checkers don't."""
    return cast(type, given)


def _encoded_kinds(messages: object | None) -> list[object]:
    """Return the message types to decode. `Replied` is left out, because it is constructed here."""
    return [kind for kind in get_args(messages) or (messages,) if kind not in (None, Replied)]


def _key(query: bytes) -> str | None:
    if query[:1] in _QUESTIONS:
        # To find out by an error takes three times as long as to answer.
        return None
    try:
        return msgspec.msgpack.decode(query, type=str)
    except UNREADABLE:
        return None


def _replied(message: Received) -> Replied:
    return Replied(message.tag.decode(), msgspec.msgpack.decode(message.command))
