"""The requests about a topic that wait for a broker: its partitions, and their offsets.

They have a client of their own, since a consumer's requests would queue behind its fetches.

Promise:    a request for offsets waits only for the leaders of its partitions.
Checked by: tests/events/kafka/test_source.py, test_brokers.py
"""

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping
from concurrent import futures
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, NamedTuple

from confluent_kafka import (
    IsolationLevel,
    KafkaError,
    KafkaException,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, ClusterMetadata, OffsetSpec  # type: ignore[attr-defined]

from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.events.kafka.clients import NO_CREATION, ClientThread
from ropewalk.events.kafka.topic import KafkaTopic

_REQUEST_S: Final = 5.0
_POLL_S: Final = 0.005

_EARLIEST: Final[OffsetSpec] = OffsetSpec.earliest()  # type: ignore[no-untyped-call]
_LATEST: Final[OffsetSpec] = OffsetSpec.latest()  # type: ignore[no-untyped-call]


class MissingTopic(NotAccepted):
    """The cluster has answered that it lacks the topic."""


class TopicState(NamedTuple):
    """Each partition's leader or -1, and 62 bits of the topic's id. That is 0 if the cluster tells none."""

    leaders: Mapping[int, int]
    id: int


@asynccontextmanager
async def open_admin(topic: KafkaTopic) -> AsyncIterator[TopicAdmin]:
    """Yield a client for requests about a topic."""
    admin = TopicAdmin(thread := ClientThread(topic))
    try:
        await thread.call(admin._open)
        yield admin
    finally:
        await thread.close(admin._close)


class TopicAdmin:
    """A topic's admin client. Its methods raise Rejected or NotAccepted, and blocking ones run in its thread."""

    _client: AdminClient

    def __init__(self, thread: ClientThread) -> None:
        self._thread, self._name = thread, thread.topic.name
        self._pending: set[futures.Future[Any]] = set()

    async def describe(self) -> TopicState:
        """Ask the cluster about the topic."""
        cluster = await self._thread.call(self._read_metadata)
        leaders = {number: each.leader for number, each in sorted(cluster.topics[self._name].partitions.items())}
        # librdkafka asks only the controller for an id, and the partitions can be read without that broker.
        if cluster.controller_id in cluster.brokers:
            with suppress(RopewalkError):
                request = self._client.describe_topics(TopicCollection([self._name]), request_timeout=_REQUEST_S)
                [topic] = await self._results(request.values())
                if topic.topic_id is not None:
                    return TopicState(leaders, int(topic.topic_id.get_least_significant_bits()) % 2**62)
        return TopicState(leaders, 0)

    async def oldest_offsets(self, partitions: Collection[int]) -> dict[int, int]:
        """Return the first offset that each partition retains."""
        return await self._offsets(partitions, _EARLIEST, IsolationLevel.READ_UNCOMMITTED)

    async def stable_offsets(self, partitions: Collection[int]) -> dict[int, int]:
        """Return how far each partition can be read: up to its first open transaction, or else to its end."""
        return await self._offsets(partitions, _LATEST, IsolationLevel.READ_COMMITTED)

    async def end_offsets(self, partitions: Collection[int]) -> dict[int, int]:
        """Return the offset after each partition's last message, even if its transaction is open."""
        return await self._offsets(partitions, _LATEST, IsolationLevel.READ_UNCOMMITTED)

    async def _offsets(self, partitions: Collection[int], spec: OffsetSpec, level: IsolationLevel) -> dict[int, int]:
        if not partitions:
            return {}
        asked = {TopicPartition(self._name, each): spec for each in partitions}
        requests = self._client.list_offsets(asked, isolation_level=level, request_timeout=_REQUEST_S)
        results = await self._results(requests.values())
        offsets = {each.partition: result.offset for each, result in zip(requests, results, strict=True)}
        # librdkafka reports no error for a leader that doesn't answer.
        if min(offsets.values()) < 0:
            raise NotAccepted(f"A broker of Kafka at {self._thread.topic.servers} doesn't answer.")
        return offsets

    async def _results(self, requests: Collection[futures.Future[Any]]) -> list[Any]:
        self._pending = {each for each in self._pending if not each.done()}.union(requests)
        # A callback would run in librdkafka's thread, perhaps after the event loop has closed.
        while not all(each.done() for each in requests):
            await asyncio.sleep(_POLL_S)
        for each in requests:
            if isinstance(error := each.exception(), KafkaException):
                raise self._thread.translated(error.args[0])
        return [each.result() for each in requests]

    def _open(self) -> None:
        self._client = AdminClient(self._thread.settings({}, NO_CREATION))

    def _close(self) -> None:
        futures.wait(self._pending, _REQUEST_S)
        vars(self).pop("_client", None)

    def _read_metadata(self) -> ClusterMetadata:
        try:
            cluster = self._client.list_topics(self._name, timeout=_REQUEST_S)
        finally:
            # It runs the callbacks, which say why a connection has failed.
            self._client.poll(0)
        self._thread.connection_error = None
        error = cluster.topics[self._name].error
        if error is not None and error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
            raise MissingTopic(f"Kafka at {self._thread.topic.servers} has no topic {self._name}.")
        if error is not None:
            raise KafkaException(error)
        return cluster
