"""The app that the link's rows measure: it follows customers, and counts their rentals."""

from decimal import Decimal

from pydantic import BaseModel

from ropewalk import App

app = App("linked")


class Customer(BaseModel):
    id: int
    email: str
    balance: Decimal


class Usage(BaseModel):
    id: int
    rentals: int = 0


customers = app.table(Customer, follows="customer")
usages = app.table(Usage)


@app.command
def rent(customer: int) -> None:
    usage = usages.get(customer) or usages.add(Usage(id=customers[customer].id))
    usage.rentals += 1


@app.query
def rentals() -> int:
    return sum(each.rentals for each in usages)


@app.query
def copied() -> int:
    return len(customers)
