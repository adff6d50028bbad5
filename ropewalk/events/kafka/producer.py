"""A producer that sends pages of messages to one topic, until Kafka has acknowledged each.

Promise:    a message is not stored before the earlier ones with its key. A refused one holds back all later pages.
Checked by: tests/events/kafka/test_sink.py
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Final, NamedTuple

from confluent_kafka import KafkaError, KafkaException, Message, Producer

from ropewalk.errors import NotAccepted, Rejected, RopewalkError
from ropewalk.events.kafka.clients import POLL_S, ClientThread
from ropewalk.events.kafka.headers import ID
from ropewalk.events.kafka.topic import PRODUCER_SETTINGS, KafkaTopic
from ropewalk.host.retry_loops import RetryLoop

_DEFAULTS: Final = {
    # As in the Java client, so that all producers give a key the same partition.
    "partitioner": "murmur2",
    # The broker's limit decides. Batches stay within `batch.size`.
    "message.max.bytes": 16 * 1_048_576,
}

_COMPACT: Final = {"compression.type": "gzip", "batch.num.messages": 1}
"""For a page that the broker has found too large. Its limit applies to a compressed batch."""

_PATIENCE_S: Final = 5.0
"""The wait for acknowledgements after which it is reported."""


class OutgoingMessage(NamedTuple):
    """A message to send."""

    key: bytes
    value: bytes
    headers: dict[str, Any]


@asynccontextmanager
async def open_producer(topic: KafkaTopic, retries: RetryLoop) -> AsyncIterator[TopicProducer]:
    """Yield a producer, which reports its errors to `retries`. It connects when it first sends."""
    producer = TopicProducer(thread := ClientThread(topic), retries)
    try:
        yield producer
    finally:
        await thread.close(producer._close)


class TopicProducer:
    """A topic's producer. Its private methods run in its thread, unless they are async."""

    def __init__(self, thread: ClientThread, retries: RetryLoop) -> None:
        self._thread, self._retries = thread, retries
        self._turn = asyncio.Lock()
        self._producer: Producer | None = None
        self._unacknowledged: dict[int, OutgoingMessage] = {}
        """The rest of the current page, by index."""
        self._acknowledged_keys: set[bytes] = set()
        """The keys of which Kafka has acknowledged a message in this attempt."""
        self._refusal: RopewalkError | None = None
        """The first error about a message in this attempt."""
        self._is_too_large = False
        """True once the broker has refused the size of a batch of the current page."""

    async def send(self, messages: Sequence[OutgoingMessage]) -> None:
        """Return once Kafka has all messages. Errors are retried."""
        async with self._turn:
            self._unacknowledged = dict(enumerate(messages))
            await self._retries.run(self._attempt)
            if self._is_too_large:
                self._is_too_large = False
                await self._thread.call(self._close)

    async def _attempt(self) -> None:
        now_s = asyncio.get_running_loop().time
        self._acknowledged_keys = set()
        try:
            while self._unacknowledged:
                late_s = now_s() + _PATIENCE_S
                await self._thread.call(self._produce)
                while await self._thread.call(self._flush):
                    if now_s() > late_s:
                        self._retries.report(self._why_waiting())
                if self._refusal is not None:
                    raise self._refusal
        except RopewalkError as error:
            # After a refused message, an idempotent producer accepts no further one.
            await self._thread.call(self._close)
            raise self._refusal or error from None
        self._thread.connection_error = None

    def _why_waiting(self) -> RopewalkError:
        if (error := self._thread.connection_error) is not None:
            return self._thread.translated(error)
        topic = self._thread.topic
        return NotAccepted(f"Kafka at {topic.servers} doesn't acknowledge. Check that {topic.name} has its replicas.")

    def _produce(self) -> None:
        """Queue each key's first message, and its others once that is acknowledged.

        Only a partition that knows the producer rejects the batches that follow a refused one.
        """
        self._refusal = None
        if self._producer is None:
            fixed = {**PRODUCER_SETTINGS, **_COMPACT} if self._is_too_large else PRODUCER_SETTINGS
            self._producer = Producer(self._thread.settings(_DEFAULTS, fixed))
        name, first_keys = self._thread.topic.name, set[bytes]()
        for index, (key, value, headers) in list(self._unacknowledged.items()):
            if key in first_keys:
                continue
            if key not in self._acknowledged_keys:
                first_keys.add(key)
            try:
                self._producer.produce(name, value, key, headers=headers, on_delivery=partial(self._report, index))
            except BufferError:
                if not len(self._producer):
                    raise Rejected("An event is larger than the setting queue.buffering.max.kbytes.") from None
                return
            except KafkaException as error:
                self._report(index, error.args[0], None)
                return

    def _flush(self) -> int:
        return 0 if self._producer is None else self._producer.flush(POLL_S)

    def _report(self, index: int, error: KafkaError | None, _: Message | None) -> None:
        if error is None:
            self._acknowledged_keys.add(self._unacknowledged.pop(index).key)
        elif self._refusal is None and error.code() not in (KafkaError._PURGE_QUEUE, KafkaError._PURGE_INFLIGHT):
            cause, event = self._thread.translated(error), self._unacknowledged[index].headers[ID]
            problem = f"The event {event} was refused. {cause}"
            if error.code() == KafkaError.MSG_SIZE_TOO_LARGE and not self._is_too_large:
                self._is_too_large = True
                self._refusal = NotAccepted(f"{problem} It is sent again, alone and compressed.")
            elif error.code() == KafkaError.MSG_SIZE_TOO_LARGE:
                advice = f"Raise the topic's max.message.bytes, or pass skip={{{event!r}}} to with_kafka."
                self._refusal = Rejected(f"{problem} {advice}")
            else:
                self._refusal = type(cause)(problem)

    def _close(self) -> None:
        producer, self._producer = self._producer, None
        if producer is not None:
            producer.purge()
            # It runs the last reports, and raises the fatal error again.
            with suppress(KafkaException):
                producer.flush(0)
