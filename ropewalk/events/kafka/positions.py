"""A subscriber's position in one Kafka partition, as four numbers in the mailbox of its partition 0.

    sender                           number
    events:kafka:orders/3@           the next offset + 1, so that 0 means "never read"
    events:anchor:kafka:orders/3@    the last message's offset + 1, then bits of a checksum of its timestamp
    events:id:kafka:orders/3@        bits of the topic's id
    events:epoch:kafka:orders/3@     the last message's offset + 1, then as many bits for its leader epoch

`@` is followed by the number in `after` that has begun the position. A mailbox accepts only a delivery that continues
its number, and stores that in the record that takes the messages. So each message is taken once.

Pure:       no I/O, clock or randomness.
Checked by: tests/events/kafka/test_source.py, test_stored.py
"""

from collections.abc import Iterator
from typing import Final
from zlib import crc32

from ropewalk.core.limits import DELIVERY_BYTES_MAX
from ropewalk.core.mailbox import ANCHOR_BITS, ANCHORS, EVENTS, Delivery, Envelope
from ropewalk.core.trace_context import runs_of
from ropewalk.events.kafka.topic import KafkaMessage

_IDS: Final = f"{EVENTS}id:"
_EPOCHS: Final = f"{EVENTS}epoch:"


class Position:
    """A position in the Kafka partition `log`, with the messages that the log `receiver` has yet to take."""

    def __init__(self, log: str, receiver: str, *, after: int | None) -> None:
        name = f"{log}@{'' if after is None else after}"
        self.senders = f"{EVENTS}{name}", f"{ANCHORS}{name}", f"{_IDS}{name}", f"{_EPOCHS}{name}"
        self._receiver = receiver
        self._stored = 0, 0, 0, 0
        self._anchor = self._epoch = 0
        self._last: KafkaMessage | None = None
        """The newest message since the last delivery."""
        self._letters: list[tuple[int, Envelope, bytes]] = []
        """The undelivered messages, each with its number and trace context."""
        self.offset = -1
        """The next offset to read, or -1 if the partition was never read."""
        self.topic_id = 0

    def load(self, number: int, anchor: int, topic_id: int, epoch: int) -> None:
        """Take over the stored numbers of the `senders`."""
        self._stored = number, anchor, topic_id, epoch
        self.offset, self._anchor, self.topic_id, self._epoch = number - 1, anchor, topic_id, epoch

    @property
    def anchor_offset(self) -> int:
        """The offset of the last message that was taken, or -1."""
        return (self._anchor >> ANCHOR_BITS) - 1

    @property
    def anchor_epoch(self) -> int:
        """The leader epoch of that message, or -1. Release 0.9.0 stores none."""
        number, epoch = divmod(self._epoch, 1 << ANCHOR_BITS)
        return epoch if number and number == self._anchor >> ANCHOR_BITS else -1

    def contradicts(self, message: KafkaMessage) -> bool:
        """Return True if a message before `offset` was not there when the position passed it."""
        if message.offset < self.anchor_offset or self._last is not None:
            return False
        if self.anchor_epoch >= 0 and message.leader_epoch not in (None, self.anchor_epoch):
            return True
        return message.offset == self.anchor_offset and _anchor_of(message) != self._anchor

    def add(self, message: KafkaMessage, command: bytes, trace_context: bytes) -> None:
        """Pass a message. Without a `command`, the subscriber doesn't want it."""
        self.offset, self._last = message.offset + 1, message
        if command:
            self._letters.append((self.offset + 1, Envelope(command), trace_context))

    def take_deliveries(self) -> list[Delivery]:
        """Return the deliveries that store all changes. If they fail, `load` a new position."""
        if self._last is not None:
            self._anchor, epoch = _anchor_of(self._last), self._last.leader_epoch
            if epoch is not None and 0 <= epoch < 1 << ANCHOR_BITS:
                self._epoch = (self._last.offset + 1) << ANCHOR_BITS | epoch
        numbers = self.offset + 1, self._anchor, self.topic_id, self._epoch
        deliveries = [*self._parcels()]
        for sender, number, stored in zip(self.senders[1:], numbers[1:], self._stored[1:], strict=True):
            if number > stored:
                deliveries.append(Delivery(sender, self._receiver, 1, (), through=number))
        self._stored, self._letters, self._last = numbers, [], None
        return deliveries

    def _parcels(self) -> Iterator[Delivery]:
        after, start, size = self._stored[0], 0, 0
        for index, (number, letter, _) in enumerate(self._letters):
            if index > start and size + letter.size > DELIVERY_BYTES_MAX:
                yield self._delivery(self._letters[start:index], after, number - 1)
                after, start, size = number - 1, index, 0
            size += letter.size
        if after <= self.offset:
            yield self._delivery(self._letters[start:], after, self.offset + 1)

    def _delivery(self, letters: list[tuple[int, Envelope, bytes]], after: int, through: int) -> Delivery:
        envelopes, numbers = [each[1] for each in letters], [each[0] for each in letters]
        traces = runs_of((number, context) for number, _, context in letters if context)
        return Delivery(self.senders[0], self._receiver, after + 1, envelopes, numbers, through, traces)


def _anchor_of(message: KafkaMessage) -> int:
    return (message.offset + 1) << ANCHOR_BITS | crc32(b"%d" % message.time_ms) % 2**ANCHOR_BITS
