"""Linked commands take effect in the order of the outbox, on any number of partitions."""

import asyncio
from dataclasses import dataclass
from random import Random
from types import SimpleNamespace

import pytest

from ropewalk import App
from ropewalk.runtime.service.online_split import SPLITTER, SplitRequest
from tests.app.state_machine.followed_tables.rentals import call, linked


@dataclass
class Seat:
    id: int
    order: str


@dataclass
class Order:
    id: str
    seat: int | None


def tickets():
    app = App("tickets")
    seats, orders = app.table(Seat), app.table(Order)

    @app.command(partition_by="seat")
    def buy(seat: int, order: str) -> None:
        is_free = seat not in seats
        orders.add(Order(order, seat if is_free else None))
        if is_free:
            seats.add(Seat(seat, order))

    @app.command
    def cancel(order: str) -> None:
        if (found := orders.get(order)) and found.seat is not None:
            del seats[found.seat]
            found.seat = None

    @app.query
    def sold() -> dict[int, str]:
        return {each.id: each.order for each in seats}

    return SimpleNamespace(**locals())


def sale(count, seats=40):
    """Return calls whose outcome depends on their order, and the seats that they sell when they keep it."""
    random, calls, sold = Random(count), [], {}
    for number in range(count):
        calls.append(call("buy", seat=(seat := random.randrange(seats)), order=f"o{number}"))
        sold.setdefault(seat, f"o{number}")
        if random.random() < 0.9:
            calls.append(call("cancel", order=(order := f"o{max(0, number - random.randrange(2))}")))
            sold = {seat: each for seat, each in sold.items() if each != order}
    return calls, sold


@pytest.mark.parametrize(("partitions", "split_to"), [(1, 0), (8, 0), (1, 4), (2, 5)])
def test_commands_with_different_homes_keep_their_order(partitions, split_to):
    calls, sold = sale(150)

    async def main():
        async with linked(code := tickets(), partitions=partitions) as relay:
            await relay.deliver(1, "token", calls[:20])
            if split_to:
                await SPLITTER.of(relay.node.service)(relay.node).begin(SplitRequest(split_to), None)
            for batch, start in enumerate(range(20, len(calls), 20), 2):
                await relay.deliver(batch, "token", calls[start : start + 20])
            await relay.send()
            assert (await code.sold.call(), relay.letters) == (sold, [])

    asyncio.run(main())
