"""A subscriber workload: sales in two partitions become points in four, then coupons in three.

At every consistent cut, no customer has more points than spending, or more coupons than points. At rest all three are
equal.

Checked by: tests/testing/simulation/test_multi_partition.py, tests/testing/canaries/test_subscribers.py
"""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Annotated, Final

import msgspec

from ropewalk.core.codec import encode_value
from ropewalk.core.effects import Publish
from ropewalk.core.keyed import Applied, Entry
from ropewalk.core.machine import Machine, Request
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import invariant
from ropewalk.events.messages import ReceivedEvent
from ropewalk.runtime.service.service import Service
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.testing.simulation.subscribers import Subscription
from ropewalk.testing.workload import Asked, Cut

CUSTOMERS: Final = tuple(f"customer-{number}" for number in range(12))


class Sell(msgspec.Struct, frozen=True, tag=True):
    """A sale of `euros` to a customer."""

    customer: str
    euros: Annotated[int, msgspec.Meta(gt=0, le=1_000)]


def _apply(totals: Mapping[str, int], entry: Entry[Sell | ReceivedEvent]) -> Applied[int]:
    """Add a sale or a received event to the customer's total, and publish the amount."""
    match entry.command:
        case Sell(customer, euros) | ReceivedEvent(subject=customer, data=euros):
            total = totals.get(customer, 0) + euros
            return Applied(total, {customer: total}, [Publish("counted", customer, euros)])


def _customer_of(message: Sell | ReceivedEvent) -> str:
    return message.subject if isinstance(message, ReceivedEvent) else message.customer


def _service(name: str, partitions: int) -> Service:
    return Service.keyed(
        name, commands=Sell, messages=ReceivedEvent, value=int, apply=_apply, key=_customer_of, partitions=partitions
    )


SALES: Final = _service("sales", 2)
POINTS: Final = _service("points", 4)
COUPONS: Final = _service("coupons", 3)
SERVICES: Final = {each.name: each for each in (SALES, POINTS, COUPONS)}


class Points:
    """The subscriber workload."""

    places: Sequence[PartitionId] = [place for each in SERVICES.values() for place in each.places]
    quiet_s = 5.0
    subscriptions = (Subscription(POINTS, of=SALES), Subscription(COUPONS, of=POINTS))

    def machine(self, shelf: SegmentStore, place: PartitionId) -> Machine:
        return SERVICES[place.service].machine(shelf, place)

    def opening(self) -> Sequence[Asked]:
        return [(SALES.log_of(CUSTOMERS[0]), Request(bytes(15) + b"\1", encode_value(Sell(CUSTOMERS[0], 1))))]

    def request(self, random: Random) -> Asked:
        sell = Sell(random.choice(CUSTOMERS), random.randint(1, 9))
        return SALES.log_of(sell.customer), Request(random.randbytes(16), encode_value(sell))

    def query(self, random: Random) -> tuple[str, bytes]:
        service, customer = random.choice([*SERVICES.values()]), random.choice(CUSTOMERS)
        return service.log_of(customer), encode_value(customer)

    def judge(self, _: PartitionId) -> None:
        return None

    def check(self, cut: Cut) -> None:
        for customer in CUSTOMERS:
            spent, points, coupons = (cut.read(each.log_of(customer), customer) or 0 for each in SERVICES.values())
            invariant(
                spent >= points >= coupons, "no event counts twice", spent=spent, points=points, coupons=coupons
            )
            if cut.is_at_rest:
                invariant(spent == coupons, "at rest every event has counted", spent=spent, coupons=coupons)
