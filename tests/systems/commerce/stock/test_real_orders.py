"""Two days of a real shop's orders, and stock for four fifths of them: nothing is sold that is not there."""

import asyncio
import csv
from collections import Counter

from ropewalk import open_engine, open_node
from ropewalk.core.refusals import Refused
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.problems import Problem
from ropewalk.http.router import Router
from ropewalk.systems.commerce.stock.messages import Claim, GetStock, Kind, Line, Move, Reservation, Reserve, Supply
from ropewalk.systems.commerce.stock.routes import new_id, reserve
from ropewalk.systems.commerce.stock.service import stock_of
from tests.systems.commerce.shared import COMMERCE
from tests.systems.commerce.stock.stockroom import Stockroom

Orders = dict[str, Counter[str]]
BUYERS = 16


def real_orders() -> Orders:
    """Units by SKU of each invoice, in order. Those that come back are below zero."""
    orders: Orders = {}
    with (COMMERCE / "online-retail/orders-2010-12-01_02.csv").open(encoding="utf-8") as file:
        for row in csv.DictReader(file):
            orders.setdefault(row["InvoiceNo"], Counter())[row["StockCode"]] += int(row["Quantity"])
    return orders


ORDERS = real_orders()
DEMAND: Counter[str] = Counter()
for order in ORDERS.values():
    DEMAND.update({sku: quantity for sku, quantity in order.items() if quantity > 0})
SUPPLY = {sku: DEMAND[sku] * 4 // 5 for order in ORDERS.values() for sku in order}


def lines_of(order: Counter[str]) -> tuple[Line, ...]:
    return tuple(Line(sku, quantity) for sku, quantity in order.items() if quantity > 0)


def test_each_order_is_sold_whole_or_refused_as_the_shelves_say() -> None:
    room, shelves = Stockroom(), dict(SUPPLY)
    room.tell(*[Supply(sku, quantity) for sku, quantity in SUPPLY.items()])
    sold = 0
    for invoice, order in ORDERS.items():
        for sku, quantity in order.items():
            if quantity < 0:
                room.tell(Move(sku, Kind.RETURN, -quantity))
                shelves[sku] -= quantity
        lines = lines_of(order)
        if not lines:
            continue
        is_there = all(line.quantity <= shelves[line.sku] for line in lines)
        reply = room.tell(Reserve(invoice, lines))
        assert isinstance(reply, Reservation if is_there else Refused), (invoice, reply)
        if is_there:
            room.tell(Claim(invoice))
            shelves.update({line.sku: shelves[line.sku] - line.quantity for line in lines})
            sold += 1
    assert 0 < sold < len(ORDERS)
    assert {sku: room.ask(GetStock(sku)).on_hand for sku in SUPPLY} == shelves


def test_buyers_at_the_same_time_in_several_partitions_buy_no_more_than_there_is() -> None:
    async def main() -> None:
        interface, terms, left = Router(), CallOptions(), iter(list(ORDERS.values()))
        sold: Counter[str] = Counter()
        async with open_node(stock_of(4), open_engine("memory:"), check=False) as node:
            await asyncio.gather(*[node.call(Supply(sku, quantity)) for sku, quantity in SUPPLY.items()])

            async def buyer() -> None:
                for order in left:
                    if not (lines := lines_of(order)):
                        continue
                    try:
                        id_ = new_id(node, lines)
                        await reserve(node, Reserve(id_, lines), terms, interface=interface)
                    except Problem as refused:
                        if refused.name != "out_of_stock":
                            raise
                        continue
                    assert (await node.call(Claim(id_))).value.state == "claimed"
                    sold.update({line.sku: line.quantity for line in lines})

            async with asyncio.TaskGroup() as tasks:
                for _ in range(BUYERS):
                    tasks.create_task(buyer())
            assert sold
            assert all(sold[sku] <= quantity for sku, quantity in SUPPLY.items())

    asyncio.run(main())
