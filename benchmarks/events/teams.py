"""Two teams' apps with their own classes for one event. They use only what release 0.8.0 has, for comparisons."""

import os
from dataclasses import dataclass

from ropewalk import App

orders, billing = App("orders"), App("billing")


@dataclass
class Placed:
    euros: int
    street: str
    tip: int = 0


@orders.command
def place(start: int, stop: int) -> None:
    for number in range(start, stop):
        orders.publish("placed", str(number), Placed(10, "Quay 1", 5))


@dataclass
class Order:
    euros: int
    tip: int = 0
    voucher: int = 0


@dataclass
class Bill:
    id: int
    euros: int


bills = billing.table(Bill)


@billing.subscribe("orders", "placed", at=os.environ.get("BENCH_ORDERS", "http://127.0.0.1:8080"))
def charge(id: int, order: Order) -> None:
    bills.add(Bill(id, order.euros + order.tip - order.voucher))


@billing.query
def is_charged(id: int) -> bool:
    return id in bills
