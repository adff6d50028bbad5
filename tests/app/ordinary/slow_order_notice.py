"""A timer races an order's packing, and the customer hears of a delay (after Temporal)."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta

from ropewalk import App, Flow
from tests.app.ordinary.world import done, mail, request

app = App("notice")


@dataclass
class Order:
    id: str
    hours: int


orders = app.table(Order)
orders.index("hours")


def ship(order: Order) -> None:
    request("carrier", order.id)


@app.workflow
async def process(flow: Flow, order: Order) -> None:
    async def pack():
        await flow.sleep(timedelta(hours=order.hours))
        await flow.do(ship, order)

    item, timer = asyncio.create_task(pack()), asyncio.create_task(flow.sleep(timedelta(hours=2)))
    await asyncio.wait([item, timer], return_when=asyncio.FIRST_COMPLETED)
    timer.cancel()
    if not item.done():
        await flow.do(mail, order.id, "Your order takes longer than usual.")
    await item


@app.command
def place(order: Order) -> None:
    process.enqueue(orders.add(order))


def begin(test):
    place.call_sync(Order("ada", 1))
    place.call_sync(Order("ben", 30))


def meanwhile(test):
    place.call_sync(Order("cy", 9))


def end(test):
    assert (done("carrier"), done("mail")) == (["ada", "ben", "cy"], ["ben", "cy"])
