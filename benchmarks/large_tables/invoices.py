"""An app with many small rows, and a report over all of them."""

from dataclasses import dataclass
from decimal import Decimal

from ropewalk import App

app = App("invoices")


@dataclass
class Invoice:
    id: int
    customer: str
    amount: Decimal


invoices = app.table(Invoice)


@app.command
def bill(start: int, stop: int) -> None:
    for number in range(start, stop):
        invoices.add(Invoice(number, f"c{number % 10_000}", Decimal(number * 7_919 % 100_000).scaleb(-2)))


@app.command
def put(id: int, customer: str, amount: Decimal) -> None:
    invoices.put(Invoice(id, customer, amount))


@app.query
def total() -> Decimal:
    return sum((each.amount for each in invoices.all()), Decimal(0))
