"""A sink that sends the events of an app or a service to a Kafka topic.

It is a reader of each partition (`ropewalk.core.event_readers`), and has no other state. Its cursor follows Kafka's
acknowledgements, so the partition keeps all later events, and after a crash they are sent again with the same ids.

Promise:    each event is sent at least once, and the first copies of a subject's events are in their order.
Not given:  events that are no longer retained: the sink stops, and reports it, until it may skip them.
Checked by: tests/events/kafka/test_sink.py, test_faults.py
"""

import asyncio
import logging
from collections.abc import Collection, Iterator, Set
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn, cast

import msgspec

from ropewalk.core.attention import STALLED_S, Finding
from ropewalk.core.event_readers import ReaderMode
from ropewalk.core.trace_context import UNTRACED
from ropewalk.errors import Rejected, sentence
from ropewalk.events.cloudevents import Origin, attributes_of, seeded_id
from ropewalk.events.kafka.headers import headers_of
from ropewalk.events.kafka.producer import OutgoingMessage, TopicProducer, open_producer
from ropewalk.events.kafka.topic import KafkaTopic
from ropewalk.events.merge import Horizons, TimeMerge
from ropewalk.events.waivers import Waiver
from ropewalk.host.retry_loops import RetryLoop
from ropewalk.host.tasks import open_tasks
from ropewalk.http.builtin_routes.event_routes import DECLARED_KINDS, publisher_of
from ropewalk.http.clients.client import WAIT_S
from ropewalk.http.companions import at_each_site
from ropewalk.observability.metrics import SubscriberMetrics
from ropewalk.observability.traces import told_headers
from ropewalk.runtime.calls.event_readers import COMMIT_EVERY_S, commit_cursor, cursor_of
from ropewalk.runtime.replicas.features import attachable
from ropewalk.runtime.service.event_feeds import for_each_partition, is_interleaved, read_ends
from ropewalk.runtime.service.extensions import ADDED_LEADER_TASKS, INTERNAL_EVENTS, ExtensionKey, extend
from ropewalk.runtime.service.handles import FeedPage, PartitionHandle, ServiceHandle
from ropewalk.runtime.service.service import Service

if TYPE_CHECKING:
    from ropewalk.runtime.node.node import Node

LOG = logging.getLogger("ropewalk")

_AGAIN_S: Final = 1.0
_NIL: Final = msgspec.msgpack.encode(None)

_SINKS: Final = ExtensionKey[frozenset[str]]("ropewalk.kafka_sinks", default=frozenset())
"""The aliases of the topics to which a service sends."""


@attachable
@at_each_site
def with_kafka(
    service: Service,
    topic: KafkaTopic,
    *,
    kinds: Collection[str] | None = None,
    accept_missed: bool = False,
    skip: Collection[str] = (),
) -> Service:
    """Return the service or app, which now sends its events to a Kafka topic, at least once and keyed by subject.

    Args:
        service: The app or service.
        topic: The topic. Call this function again for another one.
        kinds: The kinds of event to send. The default is all.
        accept_missed: Skips events that are no longer retained. By default the sink stops at such a gap.
        skip: The ids of events that are not sent, since the broker refuses them.
    """
    if not isinstance(topic, KafkaTopic):
        raise Rejected('Name the topic as in with_kafka(app, KafkaTopic("orders", "kafka:9092")).')
    if kinds is not None and (isinstance(kinds, str) or not kinds):
        raise Rejected('`kinds` lists at least one kind of event, as in kinds={"order.paid"}.')
    if isinstance(skip, str):
        raise Rejected(f"`skip` lists ids of events, as in skip={{{skip!r}}}.")
    if topic.alias in _SINKS.of(service):
        raise Rejected(f"{service.name} already sends to {topic.alias}. For another cluster, set another `alias`.")
    task = partial(_send_events, topic, None if kinds is None else frozenset(kinds), accept_missed, frozenset(skip))
    return extend(
        service,
        _SINKS.to(_SINKS.of(service) | {topic.alias}),
        ADDED_LEADER_TASKS.to((*ADDED_LEADER_TASKS.of(service), task)),
    )


async def _send_events(
    topic: KafkaTopic, kinds: Set[str] | None, accept_missed: bool, skip: Set[str], node: Node
) -> None:
    feed = cast("Node", publisher_of(node))
    declared = DECLARED_KINDS.of(feed.service)
    if kinds is not None and declared is not None and (unknown := kinds - declared):
        LOG.warning("%s has no events of the kind %r, which it sends to %s.", node.name, min(unknown), topic.label)
    internal = INTERNAL_EVENTS.of(feed.service)
    await _Sink(feed, topic, kinds, internal, accept_missed, skip, node.cluster.opened_ns).run()


@dataclass(eq=False)
class _Sink:
    """A running sink. Without `kinds`, it sends all events but the `internal` ones."""

    feed: ServiceHandle
    topic: KafkaTopic
    kinds: Set[str] | None
    internal: Set[str]
    accept_missed: bool
    skip: Set[str]
    opened_ns: int
    """When its node was opened. With `start="latest"`, a new sink skips only earlier events."""
    _sent: dict[int, int] = field(default_factory=dict)
    """The last event of each partition that Kafka has, or that is not for it."""
    _retry_loops: list[RetryLoop] = field(default_factory=list)

    def __post_init__(self) -> None:
        # The app may subscribe to the same topic.
        self._waiver = Waiver(self.feed.partitions[0], f"to {self.subscriber}", is_given=self.accept_missed)

    @property
    def subscriber(self) -> str:
        """The sink's name as a reader."""
        return self.topic.label

    async def has_received(self, log: str, number: int) -> bool:
        """Return True if the log is another service's, or the stored cursor has passed its event `number`."""
        for partition in self.feed.partitions:
            if partition.log_name == log:
                return (await cursor_of(partition, self.subscriber)).through >= number
        return True

    async def run(self) -> None:
        """Send events until cancelled."""
        cluster = self.feed.cluster
        with cluster.attention.watching(self._findings), cluster.reading_events(self):
            await self._retry_loop().run(self._waiver.begin)
            await self._retry_loop().run(self._register)
            async with open_producer(self.topic, self._retry_loop()) as producer, open_tasks() as tasks:
                horizons, merge = Horizons(self._read_ends), TimeMerge(producer.send)

                def start(number: int) -> None:
                    tasks.create_task(self._follow(number, producer, horizons, merge))
                    tasks.create_task(self._report_progress(number))

                await for_each_partition(self.feed, start)

    async def _register(self) -> None:
        """Store where a new sink begins. Partition 0 is the last, since it passes its readers on to new ones."""
        if (await cursor_of(self.feed.partitions[0], self.subscriber)).mode:
            return
        for number, page in reversed(list(enumerate(await read_ends(self.feed)))):
            partition = self.feed.partitions[number]
            if (await cursor_of(partition, self.subscriber)).mode:
                continue
            if self.topic.start == "latest":
                # The node already accepts commands, whose events must be sent.
                await self._commit(number, await _last_before(self.opened_ns, partition, page))
            else:
                await self._commit(number, page.oldest - 1)

    async def _follow(
        self, number: int, producer: TopicProducer, horizons: Horizons, merge: TimeMerge[OutgoingMessage]
    ) -> None:
        """Send a partition's events. Those of an app's partitions are merged, since they may share a subject."""
        partition, retries = self.feed.partitions[number], self._retry_loop()

        async def send_pages() -> NoReturn:
            if number not in self._sent:
                self._sent[number] = (await cursor_of(partition, self.subscriber)).through
            while True:
                merge.note_passed(number, self._sent[number])
                page = await self._read_page(number)
                timed = list(self._messages_in(page, partition.log_name))
                if timed and (is_interleaved(page) or (number and page.topology is not None)):
                    through = page.events[-1].number
                    await merge.add(number, timed, through=through, horizon=await horizons.of(number, through))
                elif timed:
                    await producer.send([message for _, message in timed])
                if page.events:
                    self._sent[number] = page.events[-1].number
                retries.failure = None

        await retries.run(send_pages)

    async def _read_page(self, number: int) -> FeedPage:
        """Return a partition's next events. Raises Rejected if some are gone, unless they may be missed."""
        partition, after = self.feed.partitions[number], self._sent[number]
        try:
            return await partition.read_events(after, wait_s=WAIT_S)
        except Rejected:
            retained = await partition.read_events(None)
            if retained.oldest <= after + 1:
                raise
        gone = f"The events {after + 1} to {retained.oldest - 1} of {partition.log_name} are no longer kept."
        if not await self._waiver.covers(f"{partition.log_name} to {self.subscriber}"):
            raise Rejected(f"{gone} {self._waiver.advice}.")
        LOG.warning("%s sends to %s: %s It goes on without them.", self.feed.name, self.subscriber, gone)
        self._sent[number] = retained.oldest - 1
        return FeedPage((), retained.oldest, retained.last)

    def _messages_in(self, page: FeedPage, log: str) -> Iterator[tuple[int, OutgoingMessage]]:
        """Yield the message of each wanted event, with its time."""
        for numbered in page.events:
            event = numbered.event
            is_wanted = event.kind not in self.internal if self.kinds is None else event.kind in self.kinds
            if is_wanted:
                origin = Origin(log, numbered.number, numbered.time_ns)
                id_ = seeded_id(self.feed.name, event) or origin.event_id
                if self.skip and id_ in self.skip:
                    LOG.warning("%s skips the event %s for %s.", self.feed.name, id_, self.subscriber)
                    continue
                trace = told_headers(page.traces.get(numbered.number, UNTRACED))
                # An event without data must not become a tombstone.
                data = event.data or _NIL
                cloud = attributes_of(origin, kind=event.kind, subject=event.subject, data=data, trace=trace)
                cloud = msgspec.structs.replace(cloud, id=id_)
                value = data if cloud.data is msgspec.UNSET else bytes(cloud.data)
                yield numbered.time_ns, OutgoingMessage(event.subject.encode(), value, headers_of(cloud))

    async def _report_progress(self, number: int) -> NoReturn:
        """Commit a partition's cursor when it has moved, and set the metrics even while Kafka is away."""
        partition, committed, retries = self.feed.partitions[number], -1, self._retry_loop()
        metrics = SubscriberMetrics(self.subscriber, partition.log_name)
        while True:
            await asyncio.sleep(COMMIT_EVERY_S)
            if (sent := self._sent.get(number)) is None:
                continue
            if sent > committed:
                await retries.run(partial(self._commit, number, sent))
                committed = sent
            retained = await retries.run(partial(partition.read_events, None))
            metrics.heard(behind=max(0, retained.last - sent))
            if committed >= retained.last:
                await retries.run(partial(self._waiver.note_caught_up, f"{partition.log_name} to {self.subscriber}"))

    async def _commit(self, number: int, through: int) -> None:
        partition = self.feed.partitions[number]
        await commit_cursor(partition, self.subscriber, through, mode=ReaderMode.RETAINS, rewinds=False)

    async def _read_ends(self) -> list[int]:
        return [each.last for each in await read_ends(self.feed)]

    def _retry_loop(self) -> RetryLoop:
        prefix = f"{self.feed.name} sends to {self.subscriber}: "
        return RetryLoop(prefix, pause_s=_AGAIN_S, group=self._retry_loops)

    def _findings(self) -> Iterator[Finding]:
        """Yield the sink's first failure. A refusal is listed at once, since no retry mends it."""
        if error := next((each.failure for each in self._retry_loops if each.failure), None):
            yield Finding(
                "subscriber",
                f"{self.subscriber} of {self.feed.name}",
                f"{self.feed.name} can't send its events to {self.subscriber}.",
                sentence(error),
                "It resumes once that is fixed.",
                patience_s=0 if isinstance(error, Rejected) else STALLED_S,
            )


async def _last_before(time_ns: int, partition: PartitionHandle, retained: FeedPage) -> int:
    """Return the number of a partition's last event before a time, by a binary search of the `retained` ones."""
    low, high = retained.oldest - 1, retained.last
    while low < high:
        middle = (low + high + 1) // 2
        page = await partition.read_events(middle - 1, limit=1, wait_s=WAIT_S)
        if page.events and page.events[0].time_ns < time_ns:
            low = middle
        else:
            high = middle - 1
    return low
