"""An app that publishes events, and one that counts them."""

from dataclasses import dataclass

from ropewalk import App

billing, books = App("billing"), App("books")


@dataclass
class Total:
    id: int
    events: int


totals = books.table(Total)


@billing.command
def bill(start: int, stop: int) -> None:
    for number in range(start, stop):
        billing.publish("issued", str(number), "x" * 100)


@books.subscribe(billing, "issued")
def book(number: int) -> None:
    """Count an event only if it is the next one, so that a lost event stops the count."""
    if number == (totals[0].events if 0 in totals else 0):
        totals.put(Total(0, number + 1))


@books.query
def booked() -> int:
    return totals[0].events if 0 in totals else 0
