"""An app with orders from a linked PostgreSQL, whose workflows charge, wait, and ship or refund."""

from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

from ropewalk import App, Flow, Refuse, this_step

app = App("orders")


@dataclass
class Customer:
    id: int
    credit: int


@dataclass
class Order:
    id: int
    price: Decimal
    steps: list[str]


@dataclass
class Decision:
    is_approved: bool


customers = app.table(Customer, follows="customer")
orders = app.table(Order)


def call_provider(effect: str, order: Order) -> None:
    """Record an effect once for each key. The reply to some first attempts is lost."""
    record = Path("provider", f"{effect}-{order.id}", this_step().key.encode().hex())
    is_first = not record.parent.exists()
    record.mkdir(parents=True, exist_ok=True)
    if is_first and order.id % 2:
        raise TimeoutError


async def charge(order: Order) -> Order:
    call_provider("charge", order)
    return order


async def refund(order: Order) -> None:
    call_provider("refund", order)


@app.job
async def mail(order: Order) -> Decimal:
    call_provider("mail", order)
    return order.price


@app.job(reuse="same")
async def quote(order: Order) -> Decimal:
    return order.price


@app.command
def note(id: int, step: str) -> Order:
    orders[id].steps.append(step)
    return orders[id]


@app.workflow
async def ship(flow: Flow, order: Order) -> Order:
    return await flow.do(note, order.id, f"shipped for {await flow.do(mail, order)}")


@app.workflow(reuse="same")
async def fulfil(flow: Flow, order: Order) -> Order:
    charged = await flow.do(charge, order, undo=refund)
    decision = await flow.wait("decision", timeout_s=3600, type=Decision)
    if not decision.is_approved:
        raise Refuse("declined")
    return await flow.do(ship, charged)


@app.command
def place(order: Order) -> Order:
    fulfil.using(key=str(order.id)).enqueue(orders.add(order))
    return note(order.id, "placed")


@app.command
def bill(order: Order) -> None:
    note(order.id, f"billed to {customers[order.id].id}")


@app.command
def decide(id: int, decision: Decision) -> dict[str, Any]:
    fulfil.answer(str(id), "decision", decision)
    return {"decision": decision}  # A class inside `Any` gives the stored reply a prefix.


@app.query
def find(id: int) -> Order:
    return orders[id]


@app.query
def everything() -> dict[str, list[str] | int]:
    steps = {f"order-{each.id}": sorted(each.steps) for each in orders}
    return steps | {f"customer-{each.id}": each.credit for each in customers}
