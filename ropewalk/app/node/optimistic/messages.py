"""The messages between the workers of one node. They are forks of one process, so no format needs a version."""

from enum import IntEnum
from typing import Final

import msgspec

from ropewalk.core.chain import Position
from ropewalk.core.machine import Event, Message
from ropewalk.runtime.calls.leader_protocol import SubmitEach
from ropewalk.runtime.service.handles import Answers

MARK: Final = b"\xc1"
"""The first byte of these requests. MessagePack never uses it, so no other request begins with it."""


class Verdict(IntEnum):
    """The outcome of a call. Its name in lower case is the metric's label."""

    UNUSED = 0
    """The leader had the reply to this request id already, or has not answered."""
    VALID = 1
    CONFLICT = 2
    """Something that the attempt read had changed."""
    CLOCK = 3
    """The attempt read the clock, and the log's time had passed its own."""
    SCHEMA = 4
    """A migration or a split was running, or the attempt ran under another schema."""
    RECORD_FULL = 5
    UNSUPPORTED = 6
    """The command did something that an attempt can't express, such as setting a timer."""
    ERROR = 7
    TOO_LARGE = 8
    PAUSED = 9
    """Most recent attempts of this function had failed."""
    NO_COPY = 10


class PageRead(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A read of a range, with its result. If it `has_totals`, the rows are the groups of an index."""

    has_totals: bool
    start: bytes
    stop: bytes | None
    limit: int
    reverse: bool
    rows: list[tuple[bytes, bytes]]


class Attempt(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One run of the command `name` on a copy: all that it read, and all that came of it."""

    name: str
    keys: list[bytes]
    values: list[bytes | None]
    pages: list[PageRead] | None
    reads_clock: bool
    reply: bytes
    writes: dict[bytes, bytes]
    added_rows: dict[bytes, int] | None
    """The change of each table's row count, by the count's key. As differences, inserts don't conflict."""
    effects: tuple[list[Event], list[Message]] | None
    size: int
    """The bytes that its writes and effects add to a record."""


class MergedAttempts(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The attempts of all requests of a batch. `whole` has their reads of the copy, and their writes."""

    whole: Attempt
    summaries: list[bytes]
    """The checksum of each command, by which a retry is recognized."""
    replies: list[bytes]
    effects: dict[int, tuple[list[Event], list[Message]]]
    """The events and messages of the requests that have any, by index."""
    returned: dict[str, int]
    refused: dict[str, int]
    """The number of calls with each outcome, by function."""


class SubmitAttempts(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """A batch of requests, with an attempt or None for each. The result is `Validated`, or that of `batch` alone."""

    batch: SubmitEach
    attempts: msgspec.Raw
    """For `ATTEMPTS`. The leader decodes them only if it doesn't take `merged`."""
    merged: MergedAttempts | None
    schema: bytes
    """The checksum of the stored schema under which they ran."""
    time_ns: int
    """The time that they saw, or 0 if that doesn't matter."""
    slot: int | None
    """Where that time was announced: see `shared_memory.Announcements`."""


class Validated(msgspec.Struct, frozen=True):
    """The replies to a batch. `others` has the answers from later records, and the encoded responses of failures."""

    replies: list[bytes | None]
    others: dict[int, Answers | bytes]
    position: Position
    verdicts: bytes
    epoch: int
    """The epoch of the leader's `shared_memory.ChangeRing`. A copy of another epoch is of no use."""


class ReadSlice(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """A worker's request for the next slice of a copy. The result is a `store_copy.Slice`, or None."""

    worker: int
    is_first: bool


ATTEMPTS: Final = msgspec.msgpack.Decoder(list[Attempt | None])
REQUESTS: Final = msgspec.msgpack.Decoder(SubmitAttempts | ReadSlice)
