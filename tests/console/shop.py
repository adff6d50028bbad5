"""A shop whose orders and customers share keys, and whose work fails until its `rates` are known."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from types import SimpleNamespace

from ropewalk import App, Flow, Refuse

LONG_KEY = 20270104000060


@dataclass
class Customer:
    id: int


@dataclass
class Order:
    id: int
    cents: int = LONG_KEY + 1


@dataclass
class OrderLine:
    id: int
    order: int


def shop():
    app, rates = App("shop"), {}
    customers, orders = app.table(Customer), app.table(Order, history=timedelta(days=1))
    lines = app.table(OrderLine, references={"order": orders})

    @app.command
    def place(id: int, has_line: bool = False) -> None:
        orders.add(Order(id))
        customers.add(Customer(id % 1_000))
        if has_line:
            lines.add(OrderLine(1, id))

    @app.command
    def delete(id: int) -> None:
        del orders[id]

    @app.job(tries=1, reuse="new")
    def greet(customer_id: int) -> int:
        return rates["greet"]

    @app.job(tries=1, reuse="new")
    def ship(order_id: int) -> int:
        if order_id < 0:
            raise Refuse("no_address", "It has no address.")
        return rates["ship"]

    @app.job(tries=1, timeout_s=0.01, reuse="new")
    async def hang() -> None:
        await asyncio.Event().wait()

    def charge() -> int:
        return rates["charge"]

    @app.workflow(reuse="new")
    async def checkout(flow: Flow, tries: int = 1) -> None:
        await flow.do(charge, tries=tries, pause_s=0)

    @app.workflow(reuse="new")
    async def refund(flow: Flow) -> None:
        await flow.do(ship, 7)

    @app.command
    def check_out(first: int, count: int) -> None:
        for key in range(first, first + count):
            checkout.using(key=str(key)).enqueue()

    return SimpleNamespace(**locals())


async def until_alerts(console, *titles):
    """Wait for alerts with these titles."""
    await console.until("", lambda data: {*titles} <= {each["title"] for each in data["needs"]})
