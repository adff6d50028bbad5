"""Where a subscriber begins in each Kafka partition, and which of its stored positions is the current one.

Besides the `positions`, the subscriber's mailbox has these numbers:

    sender                           number
    events:partitions:kafka:orders   how many partitions the topic had at first. Later ones begin at offset 0
    events:missing:kafka:orders@CRC  1 if the topic, with this name and these servers, was missing at first
    events:kafka:orders              1 if release 0.9.0 has stored the positions of all first partitions

Checked by: tests/events/kafka/test_source.py, test_stored.py
"""

from collections.abc import Mapping
from zlib import crc32

from ropewalk.core.mailbox import EVENTS, Delivery
from ropewalk.errors import Rejected
from ropewalk.events.kafka.positions import Position
from ropewalk.events.kafka.topic import LABEL_PREFIX, KafkaTopic
from ropewalk.events.positions import Positions, read_positions, store_marks
from ropewalk.runtime.calls.ordered_delivery import deliver_in_order
from ropewalk.runtime.service.handles import PartitionHandle


class PositionStore:
    """The positions of a topic's subscriber, in the mailbox of its partition `receiver`."""

    def __init__(self, receiver: PartitionHandle, topic: KafkaTopic, after: Mapping[str, int]) -> None:
        self._receiver, self._topic, self._after = receiver, topic, after
        # After a correction of the name or the servers, the topic may have a long history.
        self._missing = f"{EVENTS}missing:{topic.label}@{crc32(f'{topic.name} {topic.servers}'.encode())}"
        self._marks = Positions({})
        self._first_count = 0
        self._skips_history = False

    async def note_missing_topic(self) -> None:
        """Record that all of the topic's messages are newer than the subscriber."""
        if self._topic.start == "latest" and not await self._receiver.last_accepted(self._missing):
            await self._write(self._missing, 1)

    async def begin(self, partitions: int) -> None:
        """Record the topic's size, if this is its first sight. Raises Rejected if `after` names another partition."""
        if unknown := self._after.keys() - {f"{self._topic.alias}/{number}" for number in range(partitions)}:
            raise Rejected(f"`after` names {min(unknown)}, but the topic has {partitions} partitions.")
        self._marks = marks = await read_positions(self._receiver)
        after = {LABEL_PREFIX + log: offset for log, offset in self._after.items()}
        await store_marks(self._receiver, marks, marks.marks_to_start(after))
        read, counter = self._receiver.last_accepted, f"{EVENTS}partitions:{self._topic.label}"
        if not (await read(counter) or await read(f"{EVENTS}{self._topic.label}")):
            await self._write(counter, partitions)
        self._first_count = await read(counter)
        self._skips_history = self._topic.start == "latest" and not await read(self._missing)

    async def load(self, number: int) -> Position:
        """Return a partition's position. Its offset is -1 if neither an earlier read nor `after` gives one."""
        log = f"{self._topic.label}/{number}"
        after = self._marks.start_in(log, None)
        position = Position(log, self._receiver.log_name, after=after)
        position.load(*[await self._receiver.last_accepted(sender) for sender in position.senders])
        if position.offset < 0 and after is not None:
            position.offset = after + 1
        return position

    def first_offset(self, number: int, oldest: int, end: int) -> int:
        """Return where a partition without a position begins."""
        if number >= self._first_count:
            return 0
        return end if self._skips_history else oldest

    async def _write(self, sender: str, number: int) -> None:
        await deliver_in_order(self._receiver, [Delivery(sender, self._receiver.log_name, 1, (), through=number)])
