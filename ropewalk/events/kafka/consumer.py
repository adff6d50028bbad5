"""A consumer of one topic's partitions, with an asynchronous interface. It joins no group, and commits nothing.

Promise:    no method waits for a particular broker.
Checked by: tests/events/kafka/test_source.py, test_brokers.py
"""

from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager
from operator import methodcaller
from typing import Final, NamedTuple

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, TopicPartition

from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.events.kafka.clients import NO_CREATION, POLL_S, ClientThread
from ropewalk.events.kafka.topic import CONSUMER_SETTINGS, KafkaMessage, KafkaTopic

_DEFAULTS: Final = {
    # A broker sends stored bytes without checking them.
    "check.crcs": True,
    # When its queue is full, librdkafka would pause for a second, in which the handlers can run out of messages.
    "fetch.queue.backoff.ms": 50,
    "queued.max.messages.kbytes": 16_384,
    # An added partition can't be fetched until the consumer's own metadata has it.
    "topic.metadata.refresh.interval.ms": 3_000,
    "metadata.max.age.ms": 900_000,
}

_FETCH_BYTES: Final = 1_048_576
"""The size of a fetch, which librdkafka decompresses at once, whatever its queue's limit."""

_NO_HEADERS: Final[Mapping[str, bytes]] = {}

_read_headers: Final = methodcaller("headers")
"""For a name that is not UTF-8, the library returns a list with a null pointer, and leaves an exception pending.

A call from C always turns that into SystemError. One that the interpreter has specialized doesn't, and can crash.
"""


class PartitionEnd(NamedTuple):
    """A notice that a partition has no further message before `offset`."""

    partition: int
    offset: int


class PartitionError(NamedTuple):
    """A notice that a partition can't be read. librdkafka may go on behind the messages concerned."""

    partition: int
    error: RopewalkError


Fetched = KafkaMessage | PartitionEnd | PartitionError


@asynccontextmanager
async def open_consumer(topic: KafkaTopic, *, group: str) -> AsyncIterator[TopicConsumer]:
    """Yield a consumer. The library requires a `group`."""
    consumer = TopicConsumer(thread := ClientThread(topic))
    try:
        await thread.call(lambda: consumer._open(group))
        yield consumer
    finally:
        await thread.close(consumer._close)


class TopicConsumer:
    """A topic's consumer. Its methods raise Rejected or NotAccepted, and the private ones run in its thread."""

    _consumer: Consumer

    def __init__(self, thread: ClientThread) -> None:
        self._thread, self._name = thread, thread.topic.name

    async def assign(self, starts: Mapping[int, tuple[int, int]]) -> None:
        """Begin to fetch partitions, each at an offset with its leader epoch or -1.

        If that epoch now ends before the offset, the partition was truncated, and gives an error (KIP-320).
        """
        assigned = [
            TopicPartition(self._name, partition, offset, leader_epoch=epoch)
            for partition, (offset, epoch) in starts.items()
        ]
        await self._thread.call(lambda: self._consumer.incremental_assign(assigned))

    async def unassign(self, partitions: Collection[int]) -> None:
        """Stop fetching partitions, and drop their fetched messages."""
        assigned = [TopicPartition(self._name, each) for each in partitions]
        await self._thread.call(lambda: self._consumer.incremental_unassign(assigned))

    async def read(self, limit: int) -> list[Fetched]:
        """Return a page of what was fetched, in each partition's order. It is empty if nothing arrives soon."""
        return await self._thread.call(lambda: self._read(limit))

    def _open(self, group: str) -> None:
        # librdkafka refuses a fetch size below this setting, which is meant for a sink.
        fetch_bytes = max(_FETCH_BYTES, int(str(self._thread.topic.settings.get("message.max.bytes", 0))))
        defaults = {**_DEFAULTS, "fetch.max.bytes": fetch_bytes, "group.id": group}
        self._consumer = Consumer(self._thread.settings(defaults, {**CONSUMER_SETTINGS, **NO_CREATION}))

    def _close(self) -> None:
        if (consumer := vars(self).pop("_consumer", None)) is not None:
            consumer.close()

    def _read(self, limit: int) -> list[Fetched]:
        # `consume` would wait for a full page.
        first = self._consumer.poll(POLL_S)
        messages = [] if first is None else [first, *self._consumer.consume(limit - 1, 0)]
        if self._thread.has_lost_cluster:
            # Another cluster may answer next, so the positions must be checked again.
            error = self._thread.connection_error
            raise self._thread.translated(error) if error else NotAccepted("No broker of Kafka answers.")
        return [fetched for each in messages if (fetched := self._converted(each)) is not None]

    def _converted(self, message: Message) -> Fetched | None:
        partition, offset, error = message.partition() or 0, message.offset() or 0, message.error()
        if error is None:
            headers = _headers_of(message)
            time_ms, key, value = message.timestamp()[1], message.key(), message.value()
            return KafkaMessage(
                partition,
                offset,
                time_ms,
                key,
                value,
                headers or _NO_HEADERS,
                headers is None,
                message.leader_epoch(),
            )
        if error.fatal():
            raise KafkaException(error)
        if message.topic() is None:
            # It concerns the group, although it has the partition number 0.
            return None
        if error.code() == KafkaError._PARTITION_EOF:
            return PartitionEnd(partition, offset)
        return PartitionError(partition, self._thread.translated(error))


def _headers_of(message: Message) -> Mapping[str, bytes] | None:
    """Return the last value of each header, or None if a name is not UTF-8. A null value is empty."""
    try:
        headers = _read_headers(message)
    except UnicodeDecodeError, SystemError:
        return None
    if not headers:
        return _NO_HEADERS
    return {name: value if isinstance(value, bytes) else b"" for name, value in dict(headers).items()}
