"""Customers pay for seats with credits, and get their tickets from a background job."""

from dataclasses import dataclass, field

from ropewalk import App, Refuse

app = App("seats")


@dataclass
class Customer:
    id: str
    credits: int
    seats: list[str] = field(default_factory=list)


@dataclass
class Booking:
    seat: str
    price: int


customers, bookings = app.table(Customer), app.table(Booking, key="seat")


@app.command
def register(id: str, credits: int) -> Customer:
    if credits < 0:
        raise Refuse("negative_credits", "Credits can't be negative.")
    return customers.add(Customer(id, credits))


@app.command  # Atomic, and once for each Idempotency-Key. No locks, no transaction to retry.
def buy(customer: str, seat: str) -> Booking:
    buyer, price = customers[customer], 10 + len(bookings)  # Each seat costs one more than the last.
    if buyer.credits < price or len(buyer.seats) >= 4:
        raise Refuse("not_allowed", f"{seat} costs {price} credits, and nobody gets more than four seats.")
    buyer.credits -= price
    buyer.seats.append(seat)
    send_ticket.enqueue(customer, seat)  # Part of the same write: if the seat is taken, no ticket is sent.
    return bookings.add(Booking(seat, price))


@app.job(at_once=5)  # Retried after failures; at most five at once in the whole cluster.
async def send_ticket(customer: str, seat: str) -> None:
    print(f"Sending the ticket for {seat} to {customer}")
