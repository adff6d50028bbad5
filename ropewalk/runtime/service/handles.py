"""Handles for access to partitions and services, whichever node leads them.

    service.partitions[2]              one partition: submit, read, deliver, read events, watch a subject
    service.at("ada")                  the partition of a key
    service.companions["bank-sagas"]   a service that runs on the same nodes

Code that depends on these, and not on `runtime.node.node`, also works for a partition that another process leads.

Checked by: tests/runtime/service/test_handles.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from functools import partial
from typing import Protocol, TypeVar

import msgspec

from ropewalk.core import deduplication
from ropewalk.core.callers import Caller
from ropewalk.core.chain import Position
from ropewalk.core.event_feed import NumberedEvent
from ropewalk.core.limits import DEADLINE_DEFAULT_S, EVENTS_READ_MAX, KEYS_PAGE_DEFAULT
from ropewalk.core.machine import NO_ID, Request, Restore
from ropewalk.core.mailbox import Delivery
from ropewalk.core.partitioning import Partitioning, Topology
from ropewalk.core.vector_clock import VectorClock
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.net.rpc import RpcTransport
from ropewalk.observability.attention import AttentionList
from ropewalk.runtime.service.arguments import RequestId
from ropewalk.storage.local.identity import DataIdentity
from ropewalk.storage.ports.read_levels import ANY_STALENESS, STRONG, ReadLevel

T = TypeVar("T")


class Types(msgspec.Struct, frozen=True):
    """The types of a service's messages, for decoding JSON and generating API documentation.

    Each is a type that msgspec reads: a struct, a union of tagged structs, `int`, `str`… `queries` is None if the
    service only looks up keys. `messages` is None if partitions can send only the commands that callers can.
    """

    commands: object
    value: object
    reply: object
    queries: object | None
    messages: object | None = None


class Reply(msgspec.Struct, frozen=True):
    """A response, with the consistency token that lets a later read see at least the state it was based on."""

    value: object
    token: VectorClock


class Keys(msgspec.Struct, frozen=True):
    """One page of keys in order. `next` is the `after` of the next page; it is None if this page is the last."""

    keys: Sequence[str]
    next: str | None
    token: VectorClock


class Answers(msgspec.Struct, frozen=True, gc=False):
    """The result of a call: a reply to each request, and the position at which they took effect."""

    replies: Sequence[deduplication.Reply]
    position: Position


class ReadAnswer(msgspec.Struct, frozen=True, gc=False):
    """The result of a read: the machine's response, and the position of the state that gave it."""

    answer: bytes
    position: Position


UnfinishedRead = Callable[[float], Awaitable[ReadAnswer]]
"""The rest of a read that its batch doesn't wait for. It gets the seconds that are left, and may never be called."""

ReadOutcome = ReadAnswer | Exception | UnfinishedRead


def separate_reads(
    read: Callable[..., Awaitable[ReadAnswer]], queries: Sequence[bytes], level: ReadLevel
) -> list[ReadOutcome]:
    """Return the outcomes of a batch whose queries each need their own `read`."""

    def alone(query: bytes, left_s: float) -> Awaitable[ReadAnswer]:
        return read(query, level=level, deadline_s=left_s)

    return [partial(alone, each) for each in queries]


class Queries(msgspec.Struct, frozen=True):
    """A `look` for `read_snapshot` that returns the answers to encoded queries, and the last event's number.

    On a node without a replica it takes one round trip, where a function takes one for each query.
    """

    queries: Sequence[bytes]

    def __call__(self, answer: Callable[[bytes], bytes], last: int) -> tuple[list[bytes], int]:
        """Answer all queries from one state."""
        return [answer(each) for each in self.queries], last


class FeedPage(msgspec.Struct, frozen=True):
    """A page of a partition's events, with the retained range: from `oldest` to `last`.

    `traces` are the events' trace contexts, by event number. A follower may lack the events of the last `age_s`
    seconds. `time_ns` is the time of its newest record. `leader` identifies the leading process, and changes with
    each restart. A service that can be split while it runs has a `topology`. `restores` are those that the data has
    been through.
    """

    events: Sequence[NumberedEvent]
    oldest: int
    last: int
    traces: Mapping[int, bytes] = {}
    age_s: float = 0.0
    time_ns: int = 0
    leader: bytes = b""
    topology: Topology | None = None
    restores: tuple[Restore, ...] = ()


class EventWatch(Protocol):
    """A subscription to one subject's events, from the moment it was opened."""

    @property
    def has_news(self) -> bool:
        """True if the next event has already arrived."""
        ...

    @property
    def position(self) -> Position:
        """A log position whose state includes every event returned so far."""
        ...

    @property
    def through(self) -> int:
        """The number of the newest event that this watch has examined, whatever its subject.

        If `has_news` is false, all of the subject's events up to there have been returned.
        """
        ...

    async def event(self, *, deadline_s: float) -> NumberedEvent:
        """Return the next event. Raises NotAccepted if none comes in time, or the partition has stopped."""
        ...


class PartitionHandle(Protocol):
    """One partition, led by this process or by another."""

    @property
    def log_name(self) -> str:
        """The name of its log: `bank/2`."""
        ...

    async def submit(
        self,
        requests: Sequence[Request],
        *,
        deadline_s: float = DEADLINE_DEFAULT_S,
        priority: Priority = DEFAULT_PRIORITY,
    ) -> Answers:
        """Write requests into one record, and return their replies once it is committed and applied.

        Rejected        a command can't be read, or the requests do not fit one record
        NotAccepted     nothing happened: more important calls fill the partition, or nobody leads it now
        OutcomeUnknown  the deadline passed, or the leader stopped, while the record was being written
        """
        ...

    async def read(
        self, query: bytes, *, level: ReadLevel = STRONG, deadline_s: float = DEADLINE_DEFAULT_S
    ) -> ReadAnswer:
        """Answer an encoded query from a state that satisfies `level`.

        Raises Rejected if the query can't be read, NotAccepted if no such state was reached in time.
        """
        ...

    async def deliver(self, delivery: Delivery) -> int:
        """Accept another partition's messages, and return the number of the last one stored in the log."""
        ...

    async def last_accepted(self, sender: str) -> int:
        """Return the number of the last message from `sender` that has taken effect, or 0."""
        ...

    async def last_sent(self, receiver: str) -> int:
        """Return the number of the last message that was sent to the log `receiver`, or 0, by a Strong read."""
        ...

    async def discard_dead_letters(self, numbers: Sequence[int]) -> Position:
        """Delete dead letters without running them, and return the position of that record."""
        ...

    async def retry_dead_letters(self, numbers: Sequence[int], *, deadline_s: float = DEADLINE_DEFAULT_S) -> Position:
        """Retry dead letters once, and return the position of the retry's record. Raises like `submit`."""
        ...

    async def read_events(self, after: int | None, *, limit: int = EVENTS_READ_MAX, wait_s: float = 0.0) -> FeedPage:
        """Return the events after number `after`, waiting up to `wait_s` seconds for the first.

        With None, the page is empty and only reports the retained range. Raises Rejected if a requested event is no
        longer retained, and NotAccepted if the partition has stopped.
        """
        ...

    async def read_snapshot(
        self, look: Callable[[Callable[[bytes], bytes], int], T], *, level: ReadLevel = ANY_STALENESS
    ) -> T:
        """Call `look` on one consistent state that satisfies `level`, and return its result.

        It receives a function that answers encoded queries from that state, and the number of the state's last event.
        It may be called again with another state, so it must have no side effects.
        """
        ...

    def subscribe(self, subject: str, *, catch_up: bool = True) -> AbstractAsyncContextManager[EventWatch]:
        """Subscribe to a subject's events until the block ends. A subject that ends with `/` is a prefix.

        Without `catch_up`, a follower saves a Strong read, and may also return events from before this call.
        """
        ...

    async def keys(
        self, *, after: str | None = None, limit: int, level: ReadLevel, deadline_s: float
    ) -> tuple[Sequence[str], Position]:
        """Return the first `limit` keys after `after`, and the position of the state that was read.

        Raises Rejected if its state has no keys.
        """
        ...

    async def position(self) -> Position:
        """Return a log position that includes every write acknowledged before this call."""
        ...

    def token(self, position: Position) -> VectorClock:
        """Return the consistency token for a log position, which a later read can pass to `AtLeast`."""
        ...


class ReadDecided(Protocol):
    """A Strong read of a transaction participant, which waits for decided transactions to be applied."""

    async def __call__(
        self,
        partition: PartitionHandle,
        query: bytes,
        *,
        coordinators: Sequence[ServiceHandle],
        deadline_s: float,
    ) -> ReadAnswer:
        """Answer an encoded query once the partition has applied every relevant decision of `coordinators`."""
        ...


class EventReader(Protocol):
    """A subscriber that must not miss events, so that a purge waits for it."""

    @property
    def subscriber(self) -> str:
        """The name of the subscribing service."""
        ...

    async def has_received(self, log: str, number: int) -> bool:
        """Return True if it needs none of a log's events up to this number any longer."""
        ...


class HoldState(Protocol):
    """The hold on restored or copied data: see `ropewalk.runtime.cluster.data_hold`."""

    @property
    def is_held(self) -> bool:
        """True until the data is resumed."""
        ...

    @property
    def released(self) -> asyncio.Event:
        """An event that is set once the data is not held."""
        ...


class Peers(Protocol):
    """The processes that run the same services, this one included."""

    @property
    def attention(self) -> AttentionList:
        """This process's list of what needs an operator."""
        ...

    @property
    def hold(self) -> HoldState:
        """This process's view of the hold on its data."""
        ...

    @property
    def identities(self) -> Mapping[str, DataIdentity]:
        """The stored identity of each service's data, by name."""
        ...

    @property
    def is_throwaway(self) -> bool:
        """True if the data ends with this process."""
        ...

    def reading_events(self, reader: EventReader) -> AbstractContextManager[None]:
        """Have purges wait for a subscriber, until the block ends."""
        ...

    @property
    def switchboard(self) -> RpcTransport | None:
        """The RPC transport to the other processes, or None if this process is alone."""
        ...

    def note(self, about: str, noted: Callable[[bytes], bytes]) -> None:
        """Register `noted` as this process's handler for cluster-wide queries on the topic `about`."""
        ...

    async def notes(self, about: str, question: bytes) -> Sequence[bytes]:
        """Query all processes on the topic `about`, and return their non-empty responses."""
        ...

    def start(self, running: Coroutine[object, object, object]) -> None:
        """Run a coroutine in the background until it ends or this process leaves the cluster."""
        ...


class ServiceHandle(Protocol):
    """A handle on one service: its partitions and its companions."""

    @property
    def name(self) -> str:
        """The service's name."""
        ...

    @property
    def types(self) -> Types | None:
        """Return the service's message types, or None if it decodes its own bytes."""
        ...

    @property
    def partitions(self) -> Sequence[PartitionHandle]:
        """The service's partitions, indexed by number."""
        ...

    @property
    def partitioning(self) -> Partitioning:
        """The newest map from keys to partitions that this process knows."""
        ...

    @property
    def companions(self) -> Mapping[str, ServiceHandle]:
        """The service's companions, which run on the same nodes, by name."""
        ...

    @property
    def homes(self) -> int:
        """Return the number of partitions that hold keys if the service grew without moving them, else 0."""
        ...

    @property
    def cluster(self) -> Peers:
        """The processes that run this service."""
        ...

    async def refresh_topology(self) -> None:
        """Add to `partitions` those of an online split that began before this call."""
        ...

    async def wait_for_partitions(self, more_than: int) -> None:
        """Wait until an online split has made `partitions` longer than `more_than`."""
        ...

    def partition_of(self, key: str) -> int:
        """Return the number of the partition that holds `key`."""
        ...

    def partition_about(self, message: object) -> int:
        """Return the partition number of a command, query or message. Raises Rejected if it has no key field."""
        ...

    def at(self, key: str) -> PartitionHandle:
        """Return the partition of a key."""
        ...

    def requests_of(
        self, command: msgspec.Struct, *, request_id: RequestId = NO_ID, caller: Caller | None = None
    ) -> list[Request]:
        """Encode a command as the requests of one record. The last request is the command itself."""
        ...

    async def call(
        self,
        command: msgspec.Struct,
        *,
        request_id: RequestId = NO_ID,
        deadline_s: float = DEADLINE_DEFAULT_S,
        priority: Priority = DEFAULT_PRIORITY,
        caller: Caller | None = None,
    ) -> Reply:
        """Apply a command once, and return its reply.

        A retry with the same `request_id` (a string, a UUID or 16 bytes) gets the original reply. A string is the
        same id as the Idempotency-Key with that value. `caller` becomes `entry.caller`; nothing checks its rights.

            Rejected        an argument is invalid, or the id was used before with another command
            NotAccepted     nothing happened this time
            OutcomeUnknown  the command may have been applied: retry with the same id
        """
        ...

    async def get(self, key: str, *, level: ReadLevel = STRONG, deadline_s: float = DEADLINE_DEFAULT_S) -> Reply:
        """Return the value of a key, or None."""
        ...

    async def ask(
        self, query: msgspec.Struct, *, level: ReadLevel = STRONG, deadline_s: float = DEADLINE_DEFAULT_S
    ) -> Reply:
        """Run a query on the partition of its key, or on all partitions if it has no key.

        Raises Rejected if the service does not define how to combine several partitions' responses.
        """
        ...

    async def keys(
        self,
        *,
        after: str | None = None,
        limit: int = KEYS_PAGE_DEFAULT,
        level: ReadLevel = STRONG,
        deadline_s: float = DEADLINE_DEFAULT_S,
    ) -> Keys:
        """Return a page of the keys of all partitions, in order, starting after `after` if it is given."""
        ...

    async def submit(
        self,
        requests: Sequence[Request],
        *,
        partition: int = 0,
        deadline_s: float = DEADLINE_DEFAULT_S,
        priority: Priority = DEFAULT_PRIORITY,
    ) -> Answers:
        """Write encoded requests into one record of a partition, for bulk writes or untyped machines."""
        ...
