"""A subscription to a Kafka topic, which delivers its messages to a subscriber's partition 0, a page at a time.

    a partition is    until                                         then it is
    closed            its stored position fits what Kafka has       open
    open              a fetch fails                                 closed, and opened again at the next refresh
    either            its messages are deleted, or are other ones   stopped, and listed in /health

The reading loop only takes what has been fetched. Each request that waits for a broker runs in another task: one
describes the topic, one for each leader checks its partitions, and one commits to the group.

Promise:    each message of a committed transaction, or of none, is delivered once, in its partition's order,
            whatever is killed and however many processes deliver it. None is skipped without `accept_missed`.
Not given:  an order between partitions.
Checked by: tests/events/kafka/test_source.py, test_brokers.py, test_faults.py
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from typing import Any, Final, NoReturn

from ropewalk.core.attention import STALLED_S, Finding
from ropewalk.core.limits import EVENTS_READ_MAX
from ropewalk.core.mailbox import Delivery
from ropewalk.errors import NotAccepted, Rejected, RopewalkError, sentence
from ropewalk.events.kafka.admin import MissingTopic, TopicAdmin, TopicState, open_admin
from ropewalk.events.kafka.consumer import Fetched, PartitionEnd, PartitionError, TopicConsumer, open_consumer
from ropewalk.events.kafka.group import ConsumerGroup, open_group
from ropewalk.events.kafka.headers import trace_in
from ropewalk.events.kafka.position_store import PositionStore
from ropewalk.events.kafka.positions import Position
from ropewalk.events.kafka.topic import KafkaMessage, KafkaTopic
from ropewalk.events.messages import Ends
from ropewalk.events.waivers import Waiver
from ropewalk.host.retry_loops import RetryLoop
from ropewalk.host.tasks import open_tasks
from ropewalk.observability.metrics import SubscriberMetrics
from ropewalk.observability.traces import context_in
from ropewalk.runtime.calls.ordered_delivery import deliver_in_order
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.storage.ports.read_levels import STRONG

LOG = logging.getLogger("ropewalk")

_AGAIN_S: Final = 1.0
_POLL_S: Final = 0.02

_REFRESH_S: Final = 2.0
"""The time between two looks at the topic's partitions and id, and between two commits to the group."""


@dataclass(eq=False)
class _Partition:
    """A Kafka partition, as one consumer knows it."""

    log: str
    position: Position | None = None
    """None while it is closed. Only the reading loop sets it."""
    checked: tuple[Position, tuple[int, int]] | None = None
    """A position that fits, and the offset and epoch to fetch from, until the reading loop opens the partition."""
    is_being_checked: bool = False
    is_stopped: bool = False
    processed: int = -1
    """The offset before which all messages have been processed."""
    stable_offset: int = 0
    is_stalled: bool = False
    """True if it is behind, and got nothing in a page that had room. librdkafka retries many errors in silence."""
    leader_error: RopewalkError | None = None
    """Why its leader has not answered the last request."""


@dataclass(eq=False)
class TopicSubscription:
    """A service's subscription to a topic.

    `route` returns the command for a message, or no bytes to skip it. `processed` waits until the delivered commands
    have run, and a page has at most `page_limit` of them. `after` and `accept_missed` are as in `App.subscribe`.
    `while_connected` runs for as long as a consumer is open. It gets a function that reads the partitions' ends, and
    one that waits until those are processed. `fetched` is awaited before a page's messages are routed, and
    `routed` before each delivery.
    """

    own: ServiceHandle
    topic: KafkaTopic
    route: Callable[[KafkaMessage], bytes]
    processed: Callable[[], Awaitable[None]]
    _: KW_ONLY
    fetched: Callable[[Sequence[KafkaMessage]], Awaitable[None]]
    routed: Callable[[], Awaitable[None]]
    after: Mapping[str, int]
    accept_missed: bool
    while_connected: Callable[
        [Callable[[], Awaitable[Ends]], Callable[[Ends], Awaitable[None]]], Coroutine[Any, Any, None]
    ]
    page_limit: int = EVENTS_READ_MAX
    _partitions: dict[int, _Partition] = field(default_factory=dict, init=False)
    _problems: dict[int, RopewalkError] = field(default_factory=dict, init=False)
    """Why each partition has made no progress since. A new consumer keeps them."""

    def __post_init__(self) -> None:
        self._prefix = f"{self.own.name} follows {self.topic.label}"
        self._group = str(self.topic.settings.get("group.id", f"ropewalk.{self.own.name}"))
        self._retries = RetryLoop(f"{self._prefix}: ", pause_s=_AGAIN_S)
        self._store = PositionStore(self.own.partitions[0], self.topic, self.after)
        self._waiver = Waiver(self.own.partitions[0], self.topic.label, is_given=self.accept_missed)

    async def run(self) -> None:
        """Deliver messages until cancelled. Errors are logged and retried."""
        with self.own.cluster.attention.watching(self._findings):
            await self._retries.run(self._follow)

    async def _follow(self) -> None:
        self._partitions = {}
        # A new leader's mailbox may lack the last positions.
        await self.own.partitions[0].read_snapshot(lambda *_: None, level=STRONG)
        await self._waiver.begin()
        await self.processed()
        async with open_admin(self.topic) as admin:
            try:
                state = await self._describe(admin)
            except MissingTopic:
                await self._store.note_missing_topic()
                raise
            await self._store.begin(len(state.leaders))
            async with (
                open_consumer(self.topic, group=self._group) as consumer,
                open_group(self.topic, self._group) as group,
                open_tasks() as tasks,
            ):
                tasks.create_task(self._watch(admin, state))
                tasks.create_task(self._commit_to_group(group))
                tasks.create_task(self.while_connected(partial(self._read_ends, admin), self._wait_until))
                while True:
                    await self._read_page(consumer)

    # The reading loop.

    async def _read_page(self, consumer: TopicConsumer) -> None:
        """Open the partitions that have been checked, deliver a page, and close those that have failed."""
        starts: dict[int, tuple[int, int]] = {}
        for number, partition in self._partitions.items():
            if partition.checked is not None:
                (partition.position, starts[number]), partition.checked = partition.checked, None
        if starts:
            await consumer.assign(starts)
        page = await consumer.read(self.page_limit)
        await self.fetched([each for each in page if isinstance(each, KafkaMessage)])
        errors: dict[int, RopewalkError] = {}
        for fetched in page:
            if fetched.partition not in errors and (error := self._take(fetched)) is not None:
                errors[fetched.partition] = error
        opened = [(each, each.position) for each in self._partitions.values() if each.position is not None]
        await self._deliver([each for _, position in opened for each in position.take_deliveries()])
        for partition, position in opened:
            if position.offset > partition.processed:
                partition.processed, partition.is_stalled = position.offset, False
            elif len(page) < self.page_limit:
                partition.is_stalled = position.offset < partition.stable_offset
            if position.offset >= partition.stable_offset:
                await self._waiver.note_caught_up(partition.log)
        if errors:
            await consumer.unassign(errors)
        for number, error in errors.items():
            self._partitions[number].position = None
            self._note_problem(number, error)

    def _take(self, fetched: Fetched) -> RopewalkError | None:
        """Add a message or a notice to its partition's position. Return why that partition must close, if it must."""
        if (position := self._partitions[fetched.partition].position) is None:
            return None
        if isinstance(fetched, PartitionError):
            return fetched.error
        if isinstance(fetched, PartitionEnd):
            position.offset = max(position.offset, fetched.offset)
        elif fetched.offset >= position.offset:
            trace = trace_in(fetched.headers)
            position.add(fetched, self.route(fetched), context_in(trace) if trace else b"")
        else:
            is_another = position.contradicts(fetched)
            return _Replaced(f"another message has the offset {fetched.offset} now") if is_another else None
        self._problems.pop(fetched.partition, None)
        return None

    async def _deliver(self, deliveries: list[Delivery]) -> None:
        if deliveries:
            await self.routed()
            await deliver_in_order(self.own.partitions[0], deliveries)
        if any(each.letters for each in deliveries):
            await self.processed()

    # The requests.

    async def _describe(self, admin: TopicAdmin) -> TopicState:
        state = await admin.describe()
        for number in state.leaders.keys() - self._partitions.keys():
            self._partitions[number] = _Partition(f"{self.topic.label}/{number}")
        return state

    async def _watch(self, admin: TopicAdmin, state: TopicState) -> NoReturn:
        """Follow the topic's partitions and id. The open partitions are read even while that fails."""
        async with open_tasks() as tasks:
            while True:
                self._retries.failure = None
                self._compare_ids(state.id)
                by_leader: dict[int, dict[int, _Partition]] = {}
                for number, leader in state.leaders.items():
                    partition = self._partitions[number]
                    if not (partition.is_stopped or partition.is_being_checked):
                        by_leader.setdefault(leader, {})[number] = partition
                for leader, led in by_leader.items():
                    tasks.create_task(self._check(admin, led, has_leader=leader >= 0, topic_id=state.id))
                await asyncio.sleep(_REFRESH_S)
                state = await self._retries.run(partial(self._describe, admin))

    def _compare_ids(self, topic_id: int) -> None:
        for partition in self._partitions.values():
            if topic_id and partition.position is not None:
                partition.position.topic_id = partition.position.topic_id or topic_id
                if partition.position.topic_id != topic_id:
                    raise NotAccepted("The topic has a new id, so its partitions are checked again.")

    async def _check(
        self, admin: TopicAdmin, partitions: Mapping[int, _Partition], *, has_leader: bool, topic_id: int
    ) -> None:
        """Ask one leader how far its partitions reach, and prepare the closed ones for the reading loop."""
        closed = [number for number, each in partitions.items() if each.position is None and each.checked is None]
        for partition in partitions.values():
            partition.is_being_checked = True
        error: RopewalkError | None = None
        try:
            if not has_leader:
                raise NotAccepted("The partition has no leader.")
            for number, offset in (await admin.stable_offsets(partitions)).items():
                partitions[number].stable_offset = offset
            await self._prepare(admin, closed, topic_id)
        except RopewalkError as raised:
            error = raised
        for partition in partitions.values():
            if error is not None and partition.leader_error is None:
                LOG.warning("%s follows %s: %s", self.own.name, partition.log, error)
            partition.is_being_checked, partition.leader_error = False, error
            if error is None and partition.processed >= 0:
                lag = max(0, partition.stable_offset - partition.processed)
                SubscriberMetrics(self.own.name, partition.log).heard(behind=lag)

    async def _prepare(self, admin: TopicAdmin, numbers: Collection[int], topic_id: int) -> None:
        # Before the offsets, since a former leader may still advance a position.
        positions = {number: await self._store.load(number) for number in numbers}
        oldest, ends = await admin.oldest_offsets(numbers), await admin.end_offsets(numbers)
        for number, position in positions.items():
            partition = self._partitions[number]
            if position.offset < 0:
                position.offset = self._store.first_offset(number, oldest[number], partition.stable_offset)
            try:
                await self._fit(number, position, oldest=oldest[number], end=ends[number], topic_id=topic_id)
            except _Stop as error:
                self._note_problem(number, error)
                continue
            # The last message is read again, to see that it is still the same.
            if position.anchor_offset >= oldest[number]:
                partition.checked = position, (position.anchor_offset, position.anchor_epoch)
            else:
                partition.checked = position, (position.offset, -1)

    async def _fit(self, number: int, position: Position, *, oldest: int, end: int, topic_id: int) -> None:
        """Raise `_Stop` unless a position fits its partition, or may be moved to the oldest offset."""
        if position.topic_id and topic_id and position.topic_id != topic_id:
            raise _Replaced("the topic has another id now")
        if position.offset > end:
            raise _Replaced(f"the partition ends at offset {end}, before the position {position.offset}")
        if position.offset < oldest:
            deleted = f"Kafka has deleted the unread offsets {position.offset} to {oldest - 1}."
            if not await self._waiver.covers(self._partitions[number].log):
                raise _Stop(f"{deleted} {self._waiver.advice}.")
            LOG.warning("%s/%s: %s It goes on without them.", self._prefix, number, deleted)
            position.offset = oldest
        position.topic_id = position.topic_id or topic_id

    async def _commit_to_group(self, group: ConsumerGroup) -> NoReturn:
        has_warned = False
        while True:
            await asyncio.sleep(_REFRESH_S)
            offsets = {number: each.processed for number, each in self._partitions.items() if each.processed >= 0}
            try:
                if offsets:
                    await group.commit(offsets)
            except RopewalkError as error:
                if not has_warned:
                    message = "The consumer group of %s is not updated, so Kafka's lag monitors are wrong. %s"
                    LOG.warning(message, self.topic.name, error)
                has_warned = True
            else:
                has_warned = False

    async def _read_ends(self, admin: TopicAdmin) -> Ends:
        offsets = await admin.stable_offsets([*self._readable()])
        return {self._partitions[number].log: offset for number, offset in offsets.items()}

    async def _wait_until(self, ends: Ends) -> None:
        """Wait until the messages before these offsets have been processed, in the partitions that can be read."""
        while any(max(each.processed, 0) < ends.get(each.log, 0) for each in self._readable().values()):
            await asyncio.sleep(_POLL_S)

    def _readable(self) -> dict[int, _Partition]:
        """Return the partitions that need no operator."""
        refused = {number for number, error in self._problems.items() if isinstance(error, Rejected)}
        return {number: each for number, each in self._partitions.items() if number not in refused}

    # The problems.

    def _note_problem(self, number: int, error: RopewalkError) -> None:
        if type(error) is not type(self._problems.get(number)):
            LOG.warning("%s/%s: %s", self._prefix, number, error)
        self._problems[number] = error
        self._partitions[number].is_stopped = isinstance(error, _Stop)

    def _findings(self) -> Iterator[Finding]:
        """Yield the problems of the topic and its partitions. A refusal is listed at once."""
        problems: dict[str, Exception | None] = {}
        for partition in self._partitions.values():
            if partition.leader_error is not None:
                problems[partition.log] = partition.leader_error
            elif partition.is_stalled:
                problems[partition.log] = NotAccepted(f"Kafka doesn't send offset {partition.processed}.")
        problems |= {f"{self.topic.label}/{number}": each for number, each in self._problems.items()}
        for source, error in (problems | {self.topic.label: self._retries.failure}).items():
            if error is not None:
                yield Finding(
                    "subscriber",
                    f"{self.own.name} of {source}",
                    f"{self.own.name} gets no messages of {source}.",
                    sentence(error),
                    "It resumes once that is fixed.",
                    patience_s=0 if isinstance(error, Rejected) else STALLED_S,
                )


class _Stop(Rejected):
    """A reason not to read a partition until an operator has decided."""


class _Replaced(_Stop):
    """A sign that a partition's offsets name other messages than they did."""

    def __init__(self, sign: str) -> None:
        super().__init__(
            f"The stored position doesn't fit, because {sign}. The topic was recreated or truncated, or this is "
            "another cluster. To read it from its start, give the topic a new `alias`. To begin later, give `after` "
            "an offset that you haven't used."
        )
