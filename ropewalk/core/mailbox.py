"""Per-partition outbox and inbox for exactly-once messages.

    sender's state                              receiver's state
    outbox  to "bank/1": 7 8 9      ──7 8 9──►  inbox  from "bank/0": through 6
            to "bank/2": 3

Both are part of the partition's state, so they change in the same record as a message's cause or effect. A sender
numbers its messages from 1 for each receiver, and a receiver accepts only the next number. So a delivery may be lost,
late, duplicated or reordered, and still takes effect once, in order. An accepted message leaves the outbox when the
sender logs a `Receipt`. Until then it may be redelivered, with no effect.

A log's events are delivered to a subscriber in the same way, under their own numbers. If the subscriber has several
partitions, each gets the events for its keys, and learns that the numbers in between are not for it.

Promise:    each message takes effect exactly once, by sender and number, in sending order for each pair of
            partitions, whatever is killed; deduplication never expires.
Not given:  any order between messages of different senders.
Checked by: tests/core/test_mailbox.py, ropewalk.testing.simulation.multi_partition
"""

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from itertools import count, islice
from typing import Final

import msgspec

from ropewalk.core.callers import Caller
from ropewalk.core.chain import Position
from ropewalk.core.limits import REQUEST_IDS_KEPT_S
from ropewalk.core.machine import Failure, Message, Received, Shape
from ropewalk.core.trace_context import Traced
from ropewalk.errors import invariant

EVENTS: Final = "events:"
"""Name prefix of senders whose messages are a log's events.

They keep the log's numbering, even in a split.
"""

ANCHORS: Final = f"{EVENTS}anchor:"
ANCHOR_BITS: Final = 20
"""Name prefix of senders whose number is an event's, followed by these bits: see `ropewalk.events.anchors`."""

READERS: Final = f"{EVENTS}reader:"
"""Name prefix of senders whose number is a cursor in the receiver's events: see `ropewalk.core.event_readers`."""

MARKS: Final = f"{EVENTS}mark:"
"""Name prefix of senders whose number is a subscriber's note about its sources: see `ropewalk.events.positions`."""

RESTORES: Final = f"{EVENTS}restore:"
"""Name prefix of senders whose number is a fact about a restore: see `ropewalk.core.restores`."""


class Envelope(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A message in transit. With a `tag`, the receiver's reply comes back as another envelope."""

    command: bytes
    tag: bytes = b""
    is_reply: bool = False

    @property
    def size(self) -> int:
        """The size in bytes that counts toward limits.

        It includes the tag, which may be all that a reply has.
        """
        return len(self.command) + len(self.tag)


class Delivery(msgspec.Struct, frozen=True, array_like=True, tag="delivery"):
    """A batch of messages from one sender to one receiver, numbered from `first`.

    A delivery of a log's events has only those for this receiver: `numbers` lists them, and there are no others from
    `first` to `through`. `traces` are trace contexts by message number. `version` is the sender's machine version if
    both are partitions of one service, or 0 if it is unknown or not newer.
    """

    sender: str
    receiver: str
    first: int
    letters: Sequence[Envelope]
    numbers: Sequence[int] = ()
    through: int = 0
    traces: Sequence[Traced] = ()
    version: int = 0

    def before(self, ends: Mapping[str, int]) -> Delivery:
        """Return the delivery without the messages from its sender's number in `ends` on."""
        if self.sender not in ends:
            return self
        return msgspec.structs.replace(self, letters=self.letters[: max(0, ends[self.sender] - self.first)])

    @property
    def last(self) -> int:
        """The last message number that the delivery covers, or `first` - 1 if it covers none."""
        return self.through or self.first + len(self.letters) - 1

    @property
    def numbered(self) -> Iterator[tuple[int, Envelope]]:
        """The delivery's envelopes, each with its message number."""
        return zip(self.numbers if self.through else count(self.first), self.letters, strict=False)


class Receipt(msgspec.Struct, frozen=True, array_like=True, tag="receipt"):
    """A sender's note that `receiver` has accepted its messages up to number `through`."""

    receiver: str
    through: int


class Opening(msgspec.Struct, frozen=True, array_like=True, tag="opening"):
    """A leader's note at the start of a term: the partition count, encoding fingerprints and kernel rules."""

    partitions: int
    shape: Shape = Shape()
    rules: int = 0


class Settings(msgspec.Struct, frozen=True, array_like=True, tag="settings"):
    """A note that logs the settings of a new leader's program: see `core.machine.Configured`."""

    given: bytes


class Result(msgspec.Struct, frozen=True, array_like=True, tag="result"):
    """A note of an earlier record's result: its failures, and digests of its replies, writes, events and effects."""

    position: Position
    digest: bytes
    failures: Sequence[Failure] = ()
    events: bytes = b""
    effects: bytes = b""
    """See `keyed_state.effect_digest`."""


class Retry(msgspec.Struct, frozen=True, array_like=True, tag="retry"):
    """A note that retries the dead letters with these numbers."""

    numbers: Sequence[int]


class Discard(msgspec.Struct, frozen=True, array_like=True, tag="discard"):
    """An operator's order to delete the dead letters with these numbers. Releases up to 0.5.0 refuse to read it."""

    numbers: Sequence[int]


class Rewind(msgspec.Struct, frozen=True, array_like=True, tag="rewind"):
    """An operator's order to set the partition's time back: see `core.machine.Rewindable`."""

    to_ns: int


class Purge(msgspec.Struct, frozen=True, array_like=True, tag="purge"):
    """An operator's order to forget the events, replies and tombstones from before a time. 0 forgets nothing."""

    before_ns: int


UNLIMITED_BYTES: Final = 2**62
"""The default size of a `Retention`. A full disk refuses writes, which is safer than forgetting an id early."""


class Retention(msgspec.Struct, frozen=True, array_like=True, tag="retention"):
    """How long, and up to what size, request ids are remembered during a term: see `core.reply_store`."""

    period_ns: int = REQUEST_IDS_KEPT_S * 1_000_000_000
    bytes_max: int = UNLIMITED_BYTES

    def as_note(self) -> RetentionNote:
        """Return the note for the record that opens a term."""
        return RetentionNote(self.period_ns, self.bytes_max, separates_tenants=True)


class RetentionNote(Retention, frozen=True, array_like=True, tag="retention"):
    """A term's `Retention`. Leaders since release 0.13.0 say that they store no reply under `core.earlier_ids`."""

    separates_tenants: bool = False


class Evaluated(msgspec.Struct, frozen=True, array_like=True, tag="evaluated"):
    """The results of a record's commands, which the leader has run: see `core.proposal`."""

    results: bytes


class Callers(msgspec.Struct, frozen=True, array_like=True, tag="callers"):
    """The callers of a record's requests. `numbers` index `distinct` from 1 for each request; 0 is no caller."""

    distinct: Sequence[Caller]
    numbers: Sequence[int]


Note = (
    Delivery
    | Receipt
    | Opening
    | Settings
    | Result
    | Retry
    | Rewind
    | RetentionNote
    | Evaluated
    | Callers
    | Purge
    | Discard
)
"""The kinds of metadata in a log record that the partition handles itself, instead of its state machine."""


class _Lane:
    """The queue of messages for one receiver, numbered from `first`."""

    __slots__ = ("first", "letters")

    def __init__(self, first: int = 1, letters: Sequence[Envelope] = ()) -> None:
        self.first = first
        self.letters = deque(letters)

    @property
    def last(self) -> int:
        """The number of the newest message, or `first` - 1 if the queue is empty."""
        return self.first + len(self.letters) - 1


class MailCounts(msgspec.Struct, frozen=True):
    """The last message numbers: `accepted` by sender, and `sent` and `settled` (acknowledged) by receiver."""

    accepted: Mapping[str, int]
    sent: Mapping[str, int]
    settled: Mapping[str, int]


class _Saved(msgspec.Struct, frozen=True):
    inbox: list[tuple[str, int]]
    outbox: list[tuple[str, int, list[Envelope]]]


class Mailbox:
    """The inbox and outbox of one partition."""

    def __init__(self) -> None:
        self._inbox: dict[str, int] = {}
        self._outbox: dict[str, _Lane] = {}
        self.waiting = 0
        self.waiting_bytes = 0
        self.deferrable: dict[str, bytes] = {}
        """By receiver, a message that may wait briefly for the next. It is a leader's hint, and is not saved."""

    def post(self, receiver: str, letter: Envelope) -> None:
        """Queue a message for the partition whose log is named `receiver`."""
        self.post_all([Message(receiver, letter.command, letter.tag, letter.is_reply)])

    def post_all(self, messages: Sequence[Message]) -> None:
        """Queue messages for their receivers."""
        outbox, size = self._outbox, 0
        for message in messages:
            lane = outbox.get(message.to)
            if lane is None:
                lane = outbox[message.to] = _Lane()
            lane.letters.append(Envelope(message.command, message.tag, message.is_reply))
            size += len(message.command) + len(message.tag)
        self.waiting += len(messages)
        self.waiting_bytes += size

    def take_in(self, delivery: Delivery) -> Sequence[Received]:
        """Accept a delivery and return its new messages, in order. Accept nothing if it would leave a gap."""
        through, last = self.taken_in(delivery.sender), delivery.last
        if delivery.first > through + 1 or last <= through:
            return ()
        self._inbox[delivery.sender] = last
        return [
            Received(delivery.sender, each.command, each.tag, each.is_reply, number)
            for number, each in delivery.numbered
            if number > through
        ]

    def preview(self, deliveries: Sequence[Delivery]) -> list[Received]:
        """Return the messages that `take_in` would return for these deliveries, without accepting them."""
        copy = Mailbox()
        copy._inbox = {each.sender: self.taken_in(each.sender) for each in deliveries}
        return [message for each in deliveries for message in copy.take_in(each)]

    def settle(self, receipt: Receipt) -> None:
        """Remove acknowledged messages from the outbox."""
        lane = self._outbox.get(receipt.receiver) or _Lane()
        invariant(receipt.through <= lane.last, "only what was sent is taken in", receipt=receipt, last=lane.last)
        settled, size = max(0, receipt.through + 1 - lane.first), 0
        for _ in range(settled):
            letter = lane.letters.popleft()
            size += len(letter.command) + len(letter.tag)
        lane.first += settled
        self.waiting -= settled
        self.waiting_bytes -= size

    def taken_in(self, sender: str) -> int:
        """Return the number of the last message accepted from a sender, or 0."""
        return self._inbox.get(sender, 0)

    def sent(self, receiver: str) -> int:
        """Return the number of the last message posted to a receiver, or 0."""
        return 0 if (lane := self._outbox.get(receiver)) is None else lane.first + len(lane.letters) - 1

    def settled(self, receiver: str) -> int:
        """Return the number of the last message that a receiver is known to have accepted."""
        return self._outbox[receiver].first - 1 if receiver in self._outbox else 0

    def counts(self) -> MailCounts:
        """Return the numbers of the last messages in both directions."""
        outbox = self._outbox
        return MailCounts(
            dict(self._inbox),
            {receiver: lane.last for receiver, lane in outbox.items()},
            {receiver: lane.first - 1 for receiver, lane in outbox.items()},
        )

    def begin_anew(self) -> None:
        """Restart message numbers at 1 in both directions. Event subscription cursors are retained."""
        invariant(self.waiting == 0, "no message is on its way", waiting=self.waiting)
        self._inbox = {sender: last for sender, last in self._inbox.items() if sender.startswith(EVENTS)}
        self._outbox = {}

    def receivers(self) -> Iterator[str]:
        """Return the receivers that have undelivered messages."""
        return (receiver for receiver, lane in self._outbox.items() if lane.letters)

    def may_defer(self, receiver: str, *, after: int) -> bool:
        """Return True if a receiver's only message after number `after` is `deferrable`."""
        if receiver not in self.deferrable or (lane := self._outbox.get(receiver)) is None:
            return False
        return lane.first <= lane.last == after + 1 and lane.letters[-1].command == self.deferrable[receiver]

    def letters(self, receiver: str, *, after: int, count_max: int, bytes_max: int) -> tuple[int, list[Envelope]]:
        """Return the number of the first queued message after `after`, and the messages from there on.

        Stays within `count_max` and `bytes_max`, but returns at least one message if any is queued.
        """
        lane = self._outbox.get(receiver) or _Lane()
        skipped = max(0, after + 1 - lane.first)
        chosen: list[Envelope] = []
        size = 0
        for letter in islice(lane.letters, skipped, skipped + count_max):
            size += letter.size
            if chosen and size > bytes_max:
                break
            chosen.append(letter)
        return lane.first + skipped, chosen

    def save(self) -> bytes:
        """Encode the inbox and outbox for a snapshot, sorted by name."""
        outbox = [(name, lane.first, list(lane.letters)) for name, lane in sorted(self._outbox.items())]
        return msgspec.msgpack.encode(_Saved(sorted(self._inbox.items()), outbox))

    def load(self, saved: bytes | memoryview) -> None:
        """Restore from a snapshot."""
        parts = msgspec.msgpack.decode(saved, type=_Saved)
        self._inbox = dict(parts.inbox)
        self._outbox = {name: _Lane(first, letters) for name, first, letters in parts.outbox}
        self.waiting = self.waiting_bytes = 0
        for lane in self._outbox.values():
            self.waiting += len(lane.letters)
            self.waiting_bytes += sum([each.size for each in lane.letters])
