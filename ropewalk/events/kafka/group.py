"""Commits of a source's positions to a consumer group, which only Kafka's lag monitors read.

They have a consumer of their own, which fetches nothing: an open commit keeps librdkafka from starting any fetch. Its
admin client can't commit instead. That aborts the process if a coordinator returns after a request has timed out
(confluentinc/librdkafka#4605).

Checked by: tests/events/kafka/test_source.py, test_brokers.py
"""

import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Final

from confluent_kafka import Consumer, KafkaError, TopicPartition

from ropewalk.errors import NotAccepted
from ropewalk.events.kafka.clients import NO_CREATION, POLL_S, ClientThread
from ropewalk.events.kafka.topic import CONSUMER_SETTINGS, KafkaTopic

_COMMIT_S: Final = 5.0


@asynccontextmanager
async def open_group(topic: KafkaTopic, group: str) -> AsyncIterator[ConsumerGroup]:
    """Yield a client that commits a topic's offsets to a group."""
    client = ConsumerGroup(thread := ClientThread(topic))
    try:
        await thread.call(lambda: client._open(group))
        yield client
    finally:
        await thread.close(client._close)


class ConsumerGroup:
    """A group's client, with at most one open commit. The private methods run in its thread."""

    _consumer: Consumer

    def __init__(self, thread: ClientThread) -> None:
        self._thread = thread
        self._is_committing = False
        self._error: KafkaError | None = None

    async def commit(self, positions: Mapping[int, int]) -> None:
        """Store the partitions' next offsets, or wait again for an open commit. Raises Rejected or NotAccepted."""
        if not self._is_committing:
            await self._thread.call(lambda: self._send(positions))
        deadline = time.monotonic() + _COMMIT_S
        while await self._thread.call(self._poll):
            if time.monotonic() > deadline:
                raise NotAccepted(f"The group's coordinator at {self._thread.topic.servers} doesn't answer.")
        if self._error is not None:
            raise self._thread.translated(self._error)

    def _open(self, group: str) -> None:
        fixed = {**CONSUMER_SETTINGS, **NO_CREATION, "on_commit": self._note_outcome}
        self._consumer = Consumer(self._thread.settings({"group.id": group}, fixed))

    def _close(self) -> None:
        if (consumer := vars(self).pop("_consumer", None)) is not None:
            consumer.close()

    def _send(self, positions: Mapping[int, int]) -> None:
        offsets = [TopicPartition(self._thread.topic.name, number, offset) for number, offset in positions.items()]
        self._consumer.commit(offsets=offsets, asynchronous=True)
        self._is_committing = True

    def _poll(self) -> bool:
        """Run the callbacks, and return True if the commit is still open."""
        self._consumer.poll(POLL_S)
        return self._is_committing

    def _note_outcome(self, error: KafkaError | None, partitions: list[TopicPartition]) -> None:
        self._error = error or next((each.error for each in partitions if each.error), None)
        self._is_committing = False
