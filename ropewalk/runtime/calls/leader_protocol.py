"""The messages between a partition's leader and the processes that call it.

Nodes of different releases run in one cluster, so the tags of requests and the order of their fields are fixed.

Checked by: tests/runtime/calls/test_remote_partition.py
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from ropewalk.core.chain import Position
from ropewalk.core.earlier_ids import ForwardedCallers
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.mailbox import Delivery
from ropewalk.net.resilience.admission import Priority

ID_BYTES: Final = 16
NUMBER_BYTES: Final = 8
INDEX_BYTES: Final = 2
RETRY_ID_BYTES: Final = ID_BYTES + NUMBER_BYTES + INDEX_BYTES
"""A call's id is its caller's id and a number. The retry of one request of a `SubmitEach` adds its index."""


class WireLevel(msgspec.Struct, frozen=True, array_like=True):
    """A read level on the wire: strong, at least a position, or a maximum age."""

    position: Position | None = None
    max_age_s: float | None = None


class LeaderRequest(msgspec.Struct, frozen=True, array_like=True, tag=lambda name: f"_{name}"):
    """An RPC request to a partition handle. Each kind calls the method of the same name."""


class Submit(LeaderRequest, frozen=True):
    """A submit request.

    Retries keep the same `id`, and count `attempt` from 0. `leader` is its first recipient.
    """

    requests: Sequence[Request]
    deadline_s: float
    priority: Priority
    trace: bytes
    id: bytes
    leader: bytes
    attempt: int = 0


class SubmitAs(Submit, frozen=True):
    """A submit request with callers. It has its own tag, so that a leader that would drop them refuses it."""

    callers: Sequence[ForwardedCallers] = ()


class RunHandler(SubmitAs, frozen=True):
    """One request for a `LeaderHandler`, which is retried like a write."""

    handler: str = ""


class SubmitBatch(LeaderRequest, frozen=True):
    """The encoded first attempts of several submit requests.

    The result has an encoded response for each. An empty one did not fit, and its caller must ask again.
    `acknowledged` has the ids of earlier calls that were sent once and have succeeded, so they never come again.
    """

    calls: Sequence[bytes]
    acknowledged: Sequence[bytes]


class SubmitEach(LeaderRequest, frozen=True):
    """The first attempts of independent requests with the same terms, sent only to a leader that `takes_each`.

    The result has each request's `Answers`, or else its encoded response, as for `SubmitBatch`. A request is retried
    alone, as a `Submit` with the id from `call_id`.
    """

    requests: Sequence[Request]
    callers: Sequence[ForwardedCallers]
    deadline_s: float
    priority: Priority
    id: bytes
    acknowledged: Sequence[bytes]

    def call_id(self, index: int) -> bytes:
        """Return the id of one request's retries."""
        return self.id + index.to_bytes(INDEX_BYTES)


class Read(LeaderRequest, frozen=True):
    """A query. Retries keep the same `id`, so that a slow query runs once."""

    query: bytes
    level: WireLevel
    deadline_s: float
    id: bytes


class ReadEach(LeaderRequest, frozen=True):
    """Independent queries that share one wait for their level.

    The result has each query's `ReadAnswer`, or its encoded `RaisedError`, or None if it is unfinished. A `Read` with
    the id from `call_id` finishes it, or runs it anew if the leader has forgotten it.
    """

    queries: Sequence[bytes]
    level: WireLevel
    deadline_s: float
    id: bytes

    def call_id(self, index: int) -> bytes:
        """Return the id with which one query continues."""
        return self.id + index.to_bytes(INDEX_BYTES)


class Keys(LeaderRequest, frozen=True):
    after: str | None
    limit: int
    level: WireLevel
    deadline_s: float


class Deliver(LeaderRequest, frozen=True):
    delivery: Delivery


class LastAccepted(LeaderRequest, frozen=True):
    sender: str


class LastSent(LeaderRequest, frozen=True):
    receiver: str


class RetryAside(LeaderRequest, frozen=True):
    numbers: Sequence[int]
    deadline_s: float


class DiscardAside(LeaderRequest, frozen=True):
    numbers: Sequence[int]


class ForgetBefore(LeaderRequest, frozen=True):
    time_ns: int


class ReadEvents(LeaderRequest, frozen=True):
    after: int | None
    limit: int
    wait_s: float


class Look(LeaderRequest, frozen=True):
    """A request to answer several queries from the same state."""

    queries: Sequence[bytes]
    level: WireLevel
    id: bytes


class Looked(msgspec.Struct, frozen=True, array_like=True):
    answers: Sequence[bytes]
    last: int


class Inspect(LeaderRequest, frozen=True):
    name: str
    question: bytes
    id: bytes


class Where(LeaderRequest, frozen=True):
    """A request for the leader's current position. A `follower` may say how many `readers` wait for it."""

    follower: bytes = b""
    readers: int = 0


class Ping(LeaderRequest, frozen=True):
    """A request that checks whether the partition has a leader.

    The result has the position of each of `logs` that the same process leads. A proxy returns None.
    """

    logs: tuple[str, ...] = ()


class RaisedError(msgspec.Struct, frozen=True):
    """An error raised by the partition handle, identified by its class name."""

    error: str
    message: str
    retry_after_s: float = 0.0
    is_overload: bool = False


REQUESTS: Final = msgspec.msgpack.Decoder(
    Submit
    | SubmitAs
    | RunHandler
    | SubmitBatch
    | SubmitEach
    | Read
    | ReadEach
    | Keys
    | Deliver
    | LastAccepted
    | LastSent
    | RetryAside
    | DiscardAside
    | ForgetBefore
    | ReadEvents
    | Look
    | Inspect
    | Where
    | Ping
)


class LeaderResponse(msgspec.Struct, frozen=True):
    """An RPC response: an encoded value, or the error that was raised instead."""

    value: msgspec.Raw = msgspec.Raw(b"\xc0")
    raised: RaisedError | None = None
    leader: bytes = b""
    takes_batches: bool = True
    """Always true. Without it, a process of release 0.12 sends no `SubmitBatch`."""
    takes_each: bool = False
    attempts_from: bytes = b""
    """The checksum of the code whose attempts this leader takes, if any: see `runtime.calls.offloading`."""


RESPONSES: Final = msgspec.msgpack.Decoder(LeaderResponse)


encode: Final = msgspec.msgpack.Encoder().encode


def lacks_id(question: LeaderRequest) -> bool:
    """Return True if a request has no id to deduplicate it, so that another leader would apply it again."""
    return isinstance(question, Submit) and any(request.id == NO_ID for request in question.requests)


def own_name(log_name: str, leader: bytes) -> str:
    """Return the RPC address of one specific leader process of a partition."""
    return f"{log_name}/{leader.hex()}"
