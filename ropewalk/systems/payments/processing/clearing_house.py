"""The clearing house: shard 0, which keeps all shards in the same settlement window and phase.

    request ──► queue ──► open everywhere ──► credits ──► debits ──► answers ──► net positions ──► closed ──► next
                                     all shards finish a phase before any starts the next

No shard starts its debits before all have finished their credits, so a credit from another shard arrives before any
debit of its window. No net position is settled while an entry is in flight. A window opens only after the previous
one has closed everywhere, so what two shards owe each other belongs to one window.

Promise:    the net positions of a window sum to zero over all shards, or the house stops.
Not given:  progress while a shard is down: the open window waits until it is back.
Checked by: tests/systems/payments/processing/test_shards.py
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from ropewalk.core import Event, PartitionId, encode_value
from ropewalk.errors import invariant
from ropewalk.systems.payments.ach.columns import routing_of
from ropewalk.systems.payments.parts import Outgoing
from ropewalk.systems.payments.processing import cross_shard_messages as cross_shard
from ropewalk.systems.payments.processing.cross_shard_messages import AnyMessage, OpenWindow

HOUSE: Final = 0
"""The shard that acts as the clearing house."""

DELIVERY: Final = "ach.delivery"
"""The event kind that tells a bank to fetch its entries. Its subject is the routing number."""


class Course(msgspec.Struct):
    """The open settlement window's progress across all shards.

    `done` lists the shards that have finished `phase`. `net_cents` sums the net positions of the shards that have
    closed. `opened` is the message that opened the window; snapshots of earlier versions lack it.
    """

    phase: int = 0
    done: list[int] = []
    net_cents: int = 0
    opened: OpenWindow | None = None
    recipients: list[int] | msgspec.UnsetType = msgspec.UNSET


class House(msgspec.Struct):
    """The clearing house's state: each settlement window's cutoff minute, the queue, and the open window."""

    through_minutes: list[int] = []
    waiting: list[OpenWindow] = []
    course: Course | None = None


class Caller:
    """A sender of ACH messages to other shards, and a publisher of ACH events."""

    def __init__(self, place: PartitionId, outgoing: Outgoing) -> None:
        self.place = place
        self._outgoing = outgoing

    def tell_house(self, message: AnyMessage) -> None:
        """Send a message to the clearing-house shard."""
        self.tell(HOUSE, message)

    def tell(self, shard: int, message: AnyMessage, *, tag: bytes = b"") -> None:
        """Send a message to one shard."""
        to = PartitionId(self.place.service, shard, self.place.partitions).log_name
        self._outgoing.send(to, cross_shard.encode_message(message), tag=tag)

    def publish(self, event: Event) -> None:
        """Publish an event for subscribers."""
        self._outgoing.publish(event)

    def announce_deliveries(self, window: int, recipients: Sequence[int]) -> None:
        """Publish an event for each bank that has received entries in a window that all shards have closed."""
        for routing in map(routing_of, recipients):
            self.publish(Event(DELIVERY, routing, encode_value({"window": window, "routing": routing})))

    def tell_all(self, message: AnyMessage) -> None:
        """Send a message to every shard, including this one."""
        for shard in range(self.place.partitions):
            self.tell(shard, message)


def line_up(house: House, caller: Caller, *, through_minute: int, known: int, by_hand: bool, time_ns: int) -> int:
    """Return the number of a settlement window that covers `through_minute`, queueing one if needed.

    The first `known` windows are skipped: the requester knows that they do not cover all its due entries.
    """
    number = len(house.through_minutes)
    for there in range(known, number):
        if house.through_minutes[there] >= through_minute:
            return there
    house.through_minutes.append(through_minute)
    house.waiting.append(OpenWindow(number, by_hand, time_ns, through_minute))
    _open_next(house, caller)
    return number


def lined_up(house: House) -> list[OpenWindow]:
    """Return the open and queued settlement windows, which the shards may not have received yet."""
    opened = house.course.opened if house.course else None
    return [*([opened] if opened else []), *house.waiting]


def hear_ask(house: House, caller: Caller, message: cross_shard.AskWindow, *, time_ns: int) -> None:
    """Handle a shard's request for a settlement window."""
    minute, known = message.through_minute, message.known
    line_up(house, caller, through_minute=minute, known=known, by_hand=False, time_ns=time_ns)


def hear_done(house: House, caller: Caller, message: cross_shard.PhaseDone, *, shard: int) -> None:
    """Record that a shard has finished a settlement phase. When all have, start the next phase."""
    course = _course(house, message.window)
    invariant(message.phase == course.phase, "all shards are in one phase", said=message.phase, phase=course.phase)
    course.done.append(shard)
    if len(course.done) == caller.place.partitions:
        course.phase += 1
        course.done = []
        caller.tell_all(cross_shard.GoOn(message.window, course.phase))


def hear_closed(house: House, caller: Caller, message: cross_shard.Closed, *, shard: int) -> None:
    """Record that a shard has closed the settlement window. When all have, open the next window."""
    course = _course(house, message.window)
    course.done.append(shard)
    course.net_cents += message.net_cents
    if message.recipients:
        course.recipients = sorted({*(course.recipients or ()), *message.recipients})
    if len(course.done) == caller.place.partitions:
        net = course.net_cents
        invariant(net == 0, "net positions over all shards sum to zero", window=message.window, net_cents=net)
        caller.announce_deliveries(message.window, course.recipients or ())
        house.course = None
        _open_next(house, caller)


def _open_next(house: House, caller: Caller) -> None:
    if house.course is None and house.waiting:
        message = house.waiting.pop(0)
        house.course = Course(opened=message)
        caller.tell_all(message)


def _course(house: House, window: int) -> Course:
    opened = len(house.through_minutes) - len(house.waiting)
    invariant(
        house.course is not None and window == opened - 1, "what is told is about the open window", window=window
    )
    return house.course or Course()
