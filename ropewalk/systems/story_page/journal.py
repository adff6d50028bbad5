"""The story's journal: each order's steps as the systems report them, and the faults in between.

It reads the systems' events and the bank's statement like any client, so each step has its own system's timestamp.

Checked by: tests/systems/test_story.py
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from types import ModuleType
from typing import Any, Final

from ropewalk.host import now_ns
from ropewalk.systems.commerce.checkout.external_payments import AUTHORISED, CAPTURED, Charge

_POLL_S: Final = 0.5


class Step(Enum):
    """A step of an order."""

    CLICKED = auto()
    HELD = auto()
    TRANSFERRED = auto()
    PAID = auto()
    PACKED = auto()
    SHIPPED = auto()
    ARRIVED = auto()
    DELIVERED = auto()


@dataclass
class OrderHistory:
    """An order, with the time of each step so far. Systems report in any order."""

    id: str = ""
    cents: int = 0
    trace: str = ""
    van: str = ""
    times_ns: dict[Step, int] = field(default_factory=dict)


@dataclass
class Outage:
    """The time from a process's exit until it serves again. `back_ns` is None while it is down."""

    system: str
    down_ns: int
    back_ns: int | None = None


class Journal:
    """The story so far. `orders` are in the shop's order, and `books` has the final figures once it has ended."""

    def __init__(self, *, lamps: int, buyers: int) -> None:
        self.lamps, self.buyers = lamps, buyers
        self.urls: dict[str, str] = {}
        self.orders: list[OrderHistory] = []
        self.outages: list[Outage] = []
        self.notes: list[tuple[int, str]] = []
        self.clicks_ns: dict[str, int] = {}
        self.deposits_cents: list[int] = []
        self.books: Mapping[str, int] = {}
        self.books_agree = False
        self.began_ns = self.ended_ns = 0
        self._by_id: defaultdict[str, OrderHistory] = defaultdict(OrderHistory)

    def count(self, step: Step) -> int:
        """Return how many orders have reached a step."""
        return sum(step in order.times_ns for order in self._by_id.values())

    def close(self, books: Mapping[str, int], *, agree: bool) -> None:
        """Record the final figures."""
        self.books, self.books_agree, self.ended_ns = books, agree, now_ns()

    async def follow(self, systems: ModuleType, till: ModuleType) -> None:
        """Record the systems' reports until cancelled, with the example's modules of these names."""

        async def read_feed(system: Any, path: str, record: Callable[[Any], None]) -> None:
            async for event in system.events(path):
                record(event)

        async with (
            systems.opened(self.urls["shop"]) as shop,
            systems.opened(self.urls["bank"]) as bank,
            systems.opened(self.urls["warehouse"]) as warehouse,
            systems.opened(self.urls["carrier"]) as carrier,
            asyncio.TaskGroup() as tasks,
        ):
            tasks.create_task(read_feed(shop, "/events/0", self._record_shop))
            tasks.create_task(read_feed(warehouse, "/events/0", self._record_warehouse))
            tasks.create_task(read_feed(carrier, "/arrivals/events/0", self._record_carrier))
            while self.count(Step.TRANSFERRED) < self.lamps:
                await asyncio.sleep(_POLL_S)
                if self.orders:
                    await self._read_statement(shop, bank, till)

    def _record_shop(self, event: Any) -> None:
        if (self.ended_ns and event["time_ns"] > self.ended_ns) or not event["kind"].startswith("order_"):
            return
        document = event["data"]
        order = self._by_id[document["id"]]
        if event["kind"] == "order_placed":
            order.id = document["id"]
            order.cents = next(each["amount"] for each in document["totals"] if each["type"] == "total")
            order.trace = event["trace"]["traceparent"].split("-")[1] if "trace" in event else ""
            order.times_ns[Step.CLICKED] = self.clicks_ns.get(document["checkout_id"], event["time_ns"])
            order.times_ns[Step.PAID] = event["time_ns"]
            self.orders.append(order)
        for each in document["fulfillment"].get("events", ()):
            if step := {"shipped": Step.SHIPPED, "delivered": Step.DELIVERED}.get(each.get("type")):
                order.times_ns.setdefault(step, event["time_ns"])

    def _record_warehouse(self, event: Any) -> None:
        if event["kind"] == "packed":
            order = self._by_id[event["subject"]]
            order.van, order.times_ns[Step.PACKED] = event["data"]["van"], event["time_ns"]

    def _record_carrier(self, event: Any) -> None:
        if event["kind"] == "shipment.arrival":
            self._by_id[event["subject"]].times_ns[Step.ARRIVED] = event["time_ns"]

    async def _read_statement(self, shop: Any, bank: Any, till: ModuleType) -> None:
        """Find each order's transfers on the shop's bank statement."""
        payments = await shop.do("GET", "/payments?limit=1000")
        statement = await bank.do("GET", f"/institutions/{till.BANK}/accounts/{till.SHOP}/statement?limit=1000")
        self.deposits_cents = [line["amount_cents"] for line in statement["items"] if not line["pending"]]
        times_ns = {line["transfer_id"]: int(line["timestamp"]) for line in statement["items"]}
        for payment in payments["items"]:
            charge = Charge(payment["id"], payment["amount"], payment["currency"], "")
            for step, state in ((Step.HELD, AUTHORISED), (Step.TRANSFERRED, CAPTURED)):
                if payment["order_id"] and (time_ns := times_ns.get(till.id_of(charge, state))):
                    self._by_id[payment["order_id"]].times_ns[step] = time_ns
