"""The machine port: a deterministic state machine that one partition drives with one log.

A machine has no I/O, clock or randomness of its own. It is told the time by the record, and answers a record with
one reply a request. There are two ways to write one: *batched*, which implements this port itself (the ledger, on
arrays), and *keyed*, a pure function over one command at a time (`ropewalk.core.keyed`).

Promise:    the same batches in the same order give the same replies and the same digest, in any process.
Not given:  anything about what `apply` does when it raises: the partition stops. A machine may report instead that
            one command raised and changed nothing (`Failure`), as keyed machines do.
Checked by: ropewalk.testing.machine_checks, tests/core/test_keyed.py
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import IntEnum
from itertools import chain
from typing import TYPE_CHECKING, Final, Protocol, Self, runtime_checkable

import msgspec

from ropewalk.core.callers import Caller
from ropewalk.core.chain import Position
from ropewalk.core.partitioning import Topology
from ropewalk.errors import Damaged, invariant

NO_ID: Final = bytes(16)
"""The request id that turns off deduplication, for commands that are idempotent or carry their own ids."""


KERNEL_RULES: Final = 5
"""The version of the rules for writing and applying batches. Each term's first record stores it.

Since 1, a timer that another timer sets for now fires with the next record, not the same one. Since 2, an invalid
effect fails its command instead of being ignored. Since 3, commands that end with rows are packed in the log
(`core.columns`). For 4, see `VALUES_CHECKED`. Since 5, that record also has a `Retention`, which earlier releases
refuse to read, and records may have a note of their `Callers`, or of a `Purge`.
"""

VALUES_CHECKED: Final = 4
"""The first `KERNEL_RULES` version that validates timers and messages.

One that its own service can't decode, or that has no receiver, fails its command. From this version on, a string is
also the same request id in Python and over HTTP.
"""

MUTATIONS_UNDONE: Final[int] = 6
"""The first version of the rules in which a keyed command that raises has its in-place changes undone.

Only machines with mutable values write with it, so that an upgrade of all others need not wait for the last node.
"""

HOMES_CHECKED: Final[int] = 7
"""The first version of the rules in which a message fails if it writes its own key in another partition.

Only users' keyed machines with several partitions write with it.
"""

ALL_MUTATIONS_UNDONE: Final[int] = 8
"""The first version of the rules that also undoes the changes of large values, and of those from a scan.

Only machines with mutable values write with it.
"""

invariant(not MUTATIONS_UNDONE <= KERNEL_RULES <= ALL_MUTATIONS_UNDONE, "new rules get an unused version")


class Program(msgspec.Struct, frozen=True, array_like=True):
    """The versions that a program writes records with: its `KERNEL_RULES` and its machine version.

    Earlier releases don't report them, and count as (0, 0).
    """

    rules: int = 0
    version: int = 0

    def is_newer_than(self, other: Program) -> bool:
        """Return True if this program may write records that `other` can't read."""
        return self.rules > other.rules or self.version > other.version


class Request(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A caller's encoded command. Its 16-byte `id` stays the same across retries.

    `caller` is the verified caller of an `AttributedRequest`, and otherwise None.
    """

    id: bytes
    command: bytes

    if TYPE_CHECKING:

        @property
        def caller(self) -> Caller | None: ...

    else:
        # Not a field, which would change the bytes of every record, and which earlier releases would silently drop.
        caller = None


class AttributedRequest(Request, frozen=True, gc=False):
    """A request with its verified caller: see `ropewalk.core.logged_callers`."""

    caller: Caller


class Received(msgspec.Struct, frozen=True, gc=False):
    """A message from another partition, applied exactly once. `sender` is that partition's log name.

    If `is_reply`, it is the reply to this machine's own message with that `tag`. `number` is its sequence number from
    this sender to this partition, starting at 1.
    """

    sender: str
    command: bytes
    tag: bytes = b""
    is_reply: bool = False
    number: int = 0


LATER: Final = b"\xc1later"
"""A placeholder reply to a message whose real reply follows as a `Message`.

It is not valid MessagePack.
"""


class Message(msgspec.Struct, frozen=True, gc=False):
    """An outgoing command for the partition with log `to`. With a `tag`, the reply is a `Received`.

    With `is_reply`, it is instead the deferred reply to the tagged message that the machine answered with `LATER`.
    """

    to: str
    command: bytes
    tag: bytes = b""
    is_reply: bool = False


class Event(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An event for subscribers: its kind, its subject and its encoded data."""

    kind: str
    subject: str
    data: bytes = b""
    stamp: bytes = b""
    """How an app has written the data."""
    seed: bytes = b""
    """An id that an app's event has again if a restore repeats its command. Records of release 0.9.0 were applied
    without it, so it counts toward no size and no digest."""

    @property
    def size(self) -> int:
        """The size in bytes that counts toward limits.

        It includes the subject, which may be longer than the data.
        """
        return len((self.kind + self.subject).encode()) + len(self.data) + len(self.stamp)


class Step(IntEnum):
    """The kind of item in a batch, in order of application: timer, message or request."""

    TIMER = 0
    MESSAGE = 1
    REQUEST = 2


class Failure(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A command that raised and changed nothing.

    `index` (from 0) is its place among the batch's `step` items. `error` is the exception's type and text, and `line`
    is where it was raised. `command` is set for a timer, since it is stored nowhere else. `is_answered` means that
    the service handled the failure and replied.
    """

    step: Step
    index: int
    error: str
    line: str = ""
    command: bytes = b""
    is_answered: bool = False


class Causes(msgspec.Struct, frozen=True, gc=False):
    """A mapping from a batch's effects to the commands that caused them, used only for tracing.

    A cause is a number: n for the n-th message or request in reply order, -n for timer number n, and 0 for none.
    `sent` and `events` have a cause for each message and event of the outcome. `timers` lists the timers that were
    set, as number, time and cause. `fired` lists those that fired, as number and command, which is empty if it
    changed nothing.
    """

    sent: Sequence[int] = ()
    events: Sequence[int] = ()
    timers: Sequence[tuple[int, int, int]] = ()
    fired: Sequence[tuple[int, bytes]] = ()


UNKNOWN_CAUSES: Final = Causes()
"""Causes for a machine that reports none: its replies are traced, but its messages and events are not."""


class Restore(msgspec.Struct, frozen=True):
    """A restore to `moment_ns`, which has lost the later records: see `core.restores`.

    It was made at `restored_ns`, when the partition's newest event was `last_event`. `resumed_ns` is 0 while the data
    is held.
    """

    moment_ns: int
    restored_ns: int
    resumed_ns: int = 0
    last_event: int = 0


class Batch(msgspec.Struct, frozen=True, gc=False):
    """A valid log record, as a machine sees it. Its messages are applied first, then its requests.

    `time_ns` (nanoseconds since 1970, UTC) comes from the leader, and never decreases unless the machine is
    `Rewindable`. `version`, `settings` (if the machine is `Configured`) and `rules` (`KERNEL_RULES`) are those of the
    program that wrote it, so that a replay follows the same rules.

    `failures` are the commands that raised when it was first applied. They are reported again without being run, so
    that a fixed program reaches the same state. `newer_senders` are its messages' senders that run a newer machine
    version. `evaluated` has the results of the commands, if the leader has run them (`core.proposal`).
    `ids_kept_ns` is the period of its term's `Retention`, or 0 if the term has none. `discarded` are the dead
    letters that an operator deletes with this record. `restores` are those that the data has been through, and
    `resumed` those whose hold this record ends.
    """

    position: Position
    time_ns: int
    requests: Sequence[Request]
    messages: Sequence[Received] = ()
    version: int = 1
    settings: bytes = b""
    failures: Sequence[Failure] = ()
    rules: int = KERNEL_RULES
    newer_senders: Sequence[str] = ()
    evaluated: bytes = b""
    ids_kept_ns: int = 0
    discarded: Sequence[Received] = ()
    restores: Sequence[Restore] = ()
    resumed: Sequence[Restore] = ()


class Outcome(msgspec.Struct, frozen=True):
    """A machine's result for a batch: one reply for each message, then one for each request, in order.

    `wakes_at_ns` is when the next timer is due, so that the machine needs a batch even without requests. `sent` are
    messages to partitions, possibly this one, and `events` are for subscribers. `written` encodes the state changes,
    to detect a replay that differs. `failures` are the commands that raised; their replies are empty.

    `hurries` is a timer that another timer set for a time already past, which could keep the partition busy forever.
    `causes` is for tracing. `errors` are the failures' exceptions, for callers in this process, and are never stored.
    `revoked` are the numbers of the dead letters that a `core.dead_letters.LetterReader` deletes, and `cancelled` of
    those that it only marks.
    """

    replies: Sequence[bytes]
    wakes_at_ns: int | None = None
    sent: Sequence[Message] = ()
    events: Sequence[Event] = ()
    written: Sequence[bytes] = ()
    failures: Sequence[Failure] = ()
    hurries: bytes = b""
    causes: Causes = UNKNOWN_CAUSES
    errors: Mapping[Failure, BaseException] = {}
    revoked: Sequence[int] = ()
    cancelled: Sequence[int] = ()
    effects: bytes = b""
    """A digest of the messages and timers, to detect a replay that differs: see `keyed_state.effect_digest`."""


class IncompatibleCode(Damaged):
    """This program lacks code that a record was written with, so it can only serve reads (`only_show`)."""


class Saved(msgspec.Struct, frozen=True):
    """A snapshot of a machine: `parts` are copies by name, and `blobs` name what it needs in its segment store.

    Large parts may be in `later` instead, as one-shot iterators of chunks that are encoded on demand. Reading them
    may write more blobs, whose names are then in the lists of `later_blobs`.
    """

    parts: Mapping[str, bytes | memoryview]
    blobs: Sequence[str] = ()
    later: Mapping[str, Iterator[bytes]] = {}
    later_blobs: Sequence[Sequence[str]] = ()

    @property
    def all_blobs(self) -> list[str]:
        """The names of all blobs. They are complete once `later` has been read."""
        return [*self.blobs, *chain.from_iterable(self.later_blobs)]

    def joined(self, other: Saved, *, prefix: str = "") -> Saved:
        """Return a snapshot with the parts of both. Those of `other` get a prefix."""
        return Saved(
            {**self.parts, **{prefix + name: part for name, part in other.parts.items()}},
            [*self.blobs, *other.blobs],
            {**self.later, **{prefix + name: chunks for name, chunks in other.later.items()}},
            [*self.later_blobs, *other.later_blobs],
        )

    def finished(self) -> Saved:
        """Read `later` now, and return the same snapshot without it."""
        parts = {**self.parts, **{name: b"".join(chunks) for name, chunks in self.later.items()}}
        return Saved(parts, self.all_blobs)


class Machine(Protocol):
    """The port that a partition drives: a deterministic state machine."""

    @property
    def name(self) -> str:
        """The service's name, as used in error messages."""
        ...

    @property
    def version(self) -> int:
        """The newest record version that this machine can apply. A newer record stops the partition."""
        ...

    def vet(self, command: bytes) -> None:
        """Raise Rejected if the command can't be decoded. Called before it is written to the log."""
        ...

    def apply(self, batch: Batch) -> Outcome:
        """Apply a batch to the state, and return a reply for each of its messages and requests."""
        ...

    def read(self, query: bytes) -> bytes:
        """Answer a query without changing the state. Raises Rejected if the query can't be decoded."""
        ...

    def save(self) -> Saved:
        """Return the state at this moment, in parts that later batches do not change."""
        ...

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot that `save` returned. Its blobs must already be stored."""
        ...

    def digest(self) -> bytes:
        """Return 16 bytes that are equal if and only if the states are."""
        ...

    def check(self) -> None:
        """Raise Bug if an invariant of the state is false. Cheap enough for every batch of a test."""
        ...


class Shape(msgspec.Struct, frozen=True, array_like=True):
    """Fingerprints of a program's encoding of replies, writes and state, to tell if digests are comparable.

    `events` is a fingerprint of the whole program: events are untyped, so they are compared only within one program.
    """

    replies: bytes = b""
    writes: bytes = b""
    state: bytes = b""
    events: bytes = b""


@runtime_checkable
class Fingerprinted(Protocol):
    """A machine that reports its encoding fingerprints, and the module that defines its rules."""

    shape: Shape
    defined_in: str


@runtime_checkable
class Tabular(Protocol):
    """A machine whose commands end with rows, which the log compresses (`ropewalk.core.columns`)."""

    @property
    def row_bytes(self) -> int:
        """Return the size of a row. Only rows of whole 64-bit words are packed."""
        ...


@runtime_checkable
class Configured(Protocol):
    """A machine whose rules depend on its program's settings, which each term's first record stores."""

    @property
    def settings(self) -> bytes:
        """Return the settings that every `Batch` written by this program will carry, or empty bytes."""
        ...


@runtime_checkable
class ReadOnlyCapable(Protocol):
    """A machine that can serve reads even if its program lacks code that the log was written with."""

    def only_show(self) -> bool:
        """Switch to read-only mode: record what can't be applied instead of raising `IncompatibleCode`.

        Returns False if that is unsupported. The state is then for readers only, and no write may be based on it.
        """
        ...


@runtime_checkable
class Rewindable(Protocol):
    """A machine whose time an operator may set back, after a wrong clock has left it ahead."""

    def can_rewind(self, by_ns: int) -> bool:
        """Return False if the state needs time to only increase. Raises Rejected if a dry run fails."""
        ...

    def rewind(self, by_ns: int) -> None:
        """Move timers and deadlines back by `by_ns`, preserving their remaining time. A batch follows."""
        ...


@runtime_checkable
class Purgeable(Protocol):
    """A machine whose files may hold deleted values, which a purge must remove."""

    def forget_before(self, time_ns: int) -> None:
        """Drop what was kept only to answer retries from before a time. This is part of a record, on all replicas."""
        ...

    def rewrite(self) -> Iterator[object]:
        """Rewrite the files without deleted values, in small steps between which records may be applied.

        The state stays the same. For an ordered store, `yield from store.rewrite()`.
        """
        ...


@runtime_checkable
class IncrementalSnapshot(Protocol):
    """A machine that can encode a large snapshot in chunks, without blocking requests."""

    def save_in_pieces(self) -> Saved:
        """Return a snapshot as `save` does, with some parts deferred to `Saved.later`."""
        ...


@runtime_checkable
class Streaming(Protocol):
    """A machine whose state is in ordered stores (`core.lsm.ordered_store`), and may be too large to read at once."""

    @property
    def is_worth_saving(self) -> bool:
        """True if so much has changed since the last snapshot that the next one is due."""
        ...

    def digest_in_steps(self) -> Iterator[bytes]:
        """Compute the state's `digest` incrementally: yield empty bytes after each step, and the digest last."""
        ...


@runtime_checkable
class Divisible(Protocol):
    """A machine whose state can be divided among more partitions, key by key."""

    def keep(self, belongs: Callable[[str], bool]) -> int:
        """Drop all state whose key fails `belongs`, and return how many items remain."""
        ...


@runtime_checkable
class Interlocked(Divisible, Protocol):
    """A divisible machine whose partitions lock each other's keys. While it `is_draining`, it begins no work."""

    is_draining: bool

    @property
    def is_drained(self) -> bool:
        """Return True if it can be split. Otherwise its next records end its locks."""
        ...

    def gather(self, parents: Sequence[Self]) -> None:
        """Take the keys that any of the old partitions may have for this new one, after `keep`."""
        ...

    def key_of_dead_letter(self, command: bytes) -> str | None:
        """Return the key whose partition must retry a failed message, or None if it stays where it is."""
        ...


@runtime_checkable
class Resharding(Protocol):
    """A machine whose service gets more partitions while it runs. Their ids keep its original count."""

    topology: Topology
    on_topology: Callable[[], None]
    """Called within `apply` or `load` when `topology` has changed. The node sets it."""


@runtime_checkable
class MultiSite(Protocol):
    """A machine at one site of several, whose state also includes what the others wrote."""

    @property
    def clock(self) -> Mapping[str, Position]:
        """Return the vector clock for tokens: how many of each site's changes the state includes."""
        ...

    def missing(self, token: Mapping[str, Position]) -> Sequence[str]:
        """Return the sites for which the token includes changes that have not arrived here."""
        ...


@runtime_checkable
class Growing(Protocol):
    """A machine that can grow to more partitions by moving items by its own ids, without remapping keys."""

    @property
    def homes(self) -> int:
        """Return the number of partitions that keys are hashed over, or 0 for all of them."""
        ...

    def count_things(self) -> int:
        """Return the number of stored items that belong to just one partition."""
        ...

    def take_share(self, whole: Growing) -> int:
        """Take this partition's share of `whole`, which is being split, and return the number of items taken.

        Raises Rejected if `whole` can't be split in its current state.
        """
        ...
