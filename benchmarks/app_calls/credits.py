"""The app that is measured: customers with credits, and bookings with two indexes and a timer. `api` has it in
FastAPI."""

import os
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Literal
from uuid import uuid4

from pydantic import BaseModel, Field

from ropewalk import App, Page, Refuse

app = App("credits")
Amount = Annotated[Decimal, Field(ge=0, decimal_places=2)]


class Customer(BaseModel):
    id: str
    email: str
    balance: Amount


class Booking(BaseModel):
    id: str
    customer: str
    day: date
    slot: str
    price: Amount
    made: datetime
    state: Literal["held", "confirmed", "expired"] = "held"


customers = app.table(Customer)
by_email = customers.unique(name="by_email", key=lambda each: each.email.lower())
bookings = app.table(Booking)
by_slot = bookings.unique("day", "slot", where=lambda each: each.state != "expired")
by_customer = bookings.index("customer", order="-made")


def _pay(customer: str, amount: Decimal) -> None:
    payer = customers[customer]
    if payer.balance < amount:
        raise Refuse("too_little")
    payer.balance -= amount


@app.command
def register(first: int, count: int) -> None:
    for number in range(first, first + count):
        customers.add(Customer(id=f"c{number}", email=f"c{number}@example.org", balance=Decimal(10**9)))


@app.command
def move(source: str, target: str, amount: Amount) -> None:
    _pay(source, amount)
    customers[target].balance += amount


@app.command
def hold(customer: str, day: date, slot: str, price: Amount) -> Booking:
    _pay(customer, price)
    booking = Booking(id=uuid4().hex, customer=customer, day=day, slot=slot, price=price, made=app.now())
    expire.using(after=timedelta(minutes=10)).enqueue(booking.id)
    return bookings.add(booking)


@app.command(internal=True)
def expire(id: str) -> None:
    booking = bookings[id]
    if booking.state == "held":
        booking.state = "expired"
        customers[booking.customer].balance += booking.price


@app.query
def customer(id: str) -> Customer:
    return customers[id]


@app.query
def bookings_of(customer: str, limit: int) -> Page[Booking]:
    return by_customer.find(customer).page(limit=limit)


def api() -> object:
    """Return a FastAPI program with the app inside, for `uvicorn --factory`."""
    from fastapi import Depends, FastAPI

    from benchmarks.app_calls.login import signed_in

    program = FastAPI(lifespan=app.lifespan(os.environ["BENCH_ENGINE"]))
    program.include_router(app.router(register, move, hold, customer))

    @program.get("/customer")
    async def get_customer(id: str) -> Customer:
        return await customer.call(id)

    program.get("/health")(lambda: True)
    program.include_router(app.router(move, hold, customer), prefix="/private", dependencies=[Depends(signed_in)])
    return program
