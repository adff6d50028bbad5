"""The messages between senders and their leader. Only processes with the same code exchange them."""

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

import msgspec

from ropewalk.core.chain import Head, Position
from ropewalk.core.machine import Event, Message
from ropewalk.observability.traces import Step
from ropewalk.runtime.calls.leader_protocol import SubmitEach
from ropewalk.runtime.service.handles import Answers

MARK: Final = b"\xc1"
"""The first byte of these requests. MessagePack never uses it, so no other request begins with it."""


class Verdict(IntEnum):
    """The outcome of a call. Its name in lower case is the metric's label."""

    UNUSED = 0
    """The request is a retry, or the leader has not answered."""
    VALID = 1
    CONFLICT = 2
    """Something that the attempt read had changed."""
    CLOCK = 3
    """The command read the clock without a `Ticket`, or the log's time had passed its own."""
    SCHEMA = 4
    """A migration, split, purge or restore was running."""
    RECORD_FULL = 5
    UNSUPPORTED = 6
    """The command did something that an attempt can't express."""
    ERROR = 7
    TOO_LARGE = 8
    PAUSED = 9
    """Most recent attempts of this function had failed."""
    NO_COPY = 10
    STALE = 11
    """The attempt's state is too old, or is not in the leader's chain."""
    RELEASE = 12
    """The leader has other code."""


class PageRead(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A read of a range, with its result. If it `has_totals`, the rows are the groups of an index."""

    has_totals: bool
    start: bytes
    stop: bytes | None
    limit: int
    reverse: bool
    rows: list[tuple[bytes, bytes]]


class Effects(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The parts of a command's record other than its writes: see `AppEvaluation.keep`."""

    events: list[Event]
    sent: list[Message]
    first_enqueued: bytes
    history_bytes: int


class Attempt(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """One run of a command: all that it read, and all that came of it."""

    summary: bytes
    """The checksum of the command, by which a retry is recognized."""
    keys: list[bytes]
    """The keys that it read, and the earlier id of its request."""
    writes: dict[bytes, bytes]
    reply: bytes
    size: int
    """The bytes that it adds to a record."""
    reads_clock: bool = False
    added_rows: dict[bytes, int] | None = None
    """The change of each table's row count, by the count's key. As differences, inserts don't conflict."""
    pages: list[PageRead] | None = None
    effects: Effects | None = None


class Ticket(msgspec.Struct, frozen=True, array_like=True):
    """A batch's reserved place in the leader's queue, with its time. Its runs take the ids after `last_run_id`."""

    number: int
    time_ns: int
    last_run_id: int


class Attempts(msgspec.Struct, frozen=True, array_like=True):
    """An attempt or None for each request, on the state at `head`. None has read a key that an earlier one writes."""

    attempts: list[Attempt | None]
    head: Head
    ticket: Ticket | None
    has_checked_ids: bool
    """True if the state had the stored replies, and none for a request with an attempt."""


class SubmitAttempts(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """A batch of requests with their attempts. The result is `Validated`, or that of `batch` alone."""

    batch: SubmitEach
    attempts: Attempts
    spans: list[bytes]
    """The trace context of each request, if any has one."""
    callers: int
    """The sender's calls in progress: see `runtime.partition.relief`."""
    has_backlog: bool = False
    """True if further interactive calls wait for room. Never for a distant sender, whose network is the cause."""


class Validated(msgspec.Struct, frozen=True):
    """The replies to a batch. `others` has the answers from later records, and the encoded responses of failures."""

    replies: list[bytes | None]
    others: dict[int, Answers | bytes]
    position: Position
    verdicts: bytes
    epoch: int
    """The epoch of the leader's `shared_memory.ChangeRing`, or 0. A copy of another epoch is of no use."""
    steps: Sequence[Step]
    """The times of the record's append and apply, if a request is traced."""
    held_s: float
    """The time from the batch's ticket to its arrival."""
    window: int
    """How many requests of the batch's priority the leader has room for from each sender."""


class ReserveTime(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """A request for a `Ticket`."""


class ReadSlice(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """A worker's request for the next slice of a copy. The result is a `store_copy.Slice`, or None."""

    worker: int
    is_first: bool


REQUESTS: Final = msgspec.msgpack.Decoder(SubmitAttempts | ReserveTime | ReadSlice)
