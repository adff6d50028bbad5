"""Subscribers in a multi-partition simulation: their event forwarders are killed and restarted.

The code under test is `ropewalk.events.subscriptions`. Its handles reach any process that believes it leads. The
events that each partition should receive are derived independently from the logs, and all are checked.

Checked by: tests/testing/simulation/test_multi_partition.py, tests/testing/canaries/test_subscribers.py
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from random import Random
from typing import Any, Final, Protocol, runtime_checkable

import msgspec

from ropewalk.core.codec import encode_value
from ropewalk.core.limits import EVENTS_READ_MAX
from ropewalk.core.mailbox import EVENTS, Envelope
from ropewalk.errors import NotAccepted
from ropewalk.events import subscriptions
from ropewalk.events.messages import ReceivedEvent
from ropewalk.host.tasks import background_tasks
from ropewalk.http.builtin_routes.event_routes import Feeds
from ropewalk.http.clients.client import ServiceClient
from ropewalk.net.transport import Transport
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import FeedPage
from ropewalk.runtime.service.service import Service
from ropewalk.testing.checkers.history import LogReplay
from ropewalk.testing.simulation.partition import SimulatedPartition

_LIVES_S: Final = 0.6
"""The longest time that an event forwarder runs before it is killed."""


class Subscription(msgspec.Struct, frozen=True):
    """A subscription of the service `own` to all events of the service `of`."""

    own: Service
    of: Service


@runtime_checkable
class Hears(Protocol):
    """A companion's task that subscribes to other services' events."""

    @property
    def hears(self) -> Sequence[str]:
        """The names of the services that it subscribes to."""
        ...


def subscriptions_among(services: Sequence[Service]) -> Sequence[Subscription]:
    """Return the subscriptions among these services."""
    named = {each.name: each for each in services}
    return [
        Subscription(companion.service, of=named[name])
        for each in services
        for companion in each.followers
        for name in _heard_by(companion.follow)
        if name in named
    ]


def _heard_by(follow: object) -> Sequence[str]:
    return follow.hears if isinstance(follow, Hears) else ()


@runtime_checkable
class HasSubscribers(Protocol):
    """A workload in which services subscribe to each other's events."""

    @property
    def subscriptions(self) -> Sequence[Subscription]:
        """The subscriptions among the workload's services."""
        ...


class _Reached:
    """A subscriber's handle to a partition, served by any process that believes it leads."""

    def __init__(self, partition: SimulatedPartition, ways: Transport) -> None:
        self.log_name = partition.place.log_name
        self.deliver = ways.deliver
        self._partition = partition

    async def last_accepted(self, sender: str) -> int:
        return await self._leader().last_accepted(sender)

    async def read_events(self, after: int | None, *, limit: int = EVENTS_READ_MAX, wait_s: float = 0.0) -> FeedPage:
        return await self._leader().read_events(after, limit=limit, wait_s=wait_s)

    def _leader(self) -> LocalPartition:
        leader = self._partition.any_leader()
        if leader is None:
            raise NotAccepted(f"nobody leads {self.log_name}")
        return leader


class _Unedited(subscriptions.Subscription):
    """A subscription whose name and options never change, so that it need not look up its position's name."""

    async def check_source(self, client: ServiceClient, feeds: Feeds) -> None:
        pass


class Subscribers:
    """All subscribers of one simulation."""

    def __init__(self, workload: object, partitions: Mapping[str, SimulatedPartition], *, is_calm: bool) -> None:
        self._subscriptions = workload.subscriptions if isinstance(workload, HasSubscribers) else ()
        self._partitions = partitions
        self._is_calm = is_calm

    def operate(self, ways: Transport, random: Random) -> Iterator[Any]:
        """Yield the event forwarders' coroutines. Unless the run is calm, they keep being killed and restarted."""
        if self._is_calm:
            yield from self.follow(ways)
            return
        for subscription in self._subscriptions:
            # Two at once: the events that one has brought are nothing new when they come from the other.
            yield self._operate(subscription, ways, random)
            yield self._operate(subscription, ways, random)

    def follow(self, ways: Transport) -> Iterator[Any]:
        """Yield one event forwarder per subscription, which runs until it is cancelled."""
        for subscription in self._subscriptions:
            yield self._follow(subscription, ways, lives_s=None)

    def heard(self, log: str, reading: LogReplay) -> Iterator[tuple[str, Mapping[str, Envelope | None]]]:
        """Yield the events of a log's last replayed record, as subscribers should receive them.

        Each is its sender's name, and a mapping from each subscriber partition to an envelope or None.
        """
        feed, count = reading.replica.feed, len(reading.outcome.events)
        for subscription in self._subscriptions:
            if not log.startswith(f"{subscription.of.name}/") or not count:
                continue
            for each in feed.behind(feed.last - count, limit=count):
                event = each.event
                heard = ReceivedEvent(
                    log, each.number, each.time_ns, event.kind, event.subject, msgspec.msgpack.decode(event.data)
                )
                receiver = subscription.own.places[subscription.own.partition_about(heard)]
                letter = Envelope(encode_value(heard))
                yield (
                    f"{EVENTS}{log}@0",
                    {place.log_name: letter if place == receiver else None for place in subscription.own.places},
                )

    async def _operate(self, subscription: Subscription, ways: Transport, random: Random) -> None:
        while True:
            await self._follow(subscription, ways, lives_s=random.random() * _LIVES_S)

    async def _follow(self, subscription: Subscription, ways: Transport, *, lives_s: float | None) -> None:
        own, of = (self._handle(service, ways) for service in (subscription.own, subscription.of))
        async with background_tasks(_Unedited(own, of.name, of).run()):
            await (asyncio.Event().wait() if lives_s is None else asyncio.sleep(lives_s))

    def _handle(self, service: Service, ways: Transport) -> Node:
        reached: Any = [_Reached(self._partitions[place.log_name], ways) for place in service.places]
        return Node(service, reached)
