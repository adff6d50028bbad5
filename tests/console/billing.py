"""An app whose work of every kind fails while its `rates` are empty."""

from dataclasses import dataclass
from datetime import timedelta
from types import SimpleNamespace

from ropewalk import App, Flow


@dataclass
class Customer:
    id: int
    email: str
    renewals: int = 0


@dataclass
class Invoice:
    id: int
    customer: int
    iban: str
    informant: int | None = None


def billing():
    app, rates = App("billing"), {}
    customers = app.table(Customer, private=["email"])
    customers.unique("email")
    references = {"customer": customers, "informant": customers}
    invoices = app.table(Invoice, references=references, private=["iban", "informant"])

    @app.command
    def sign_up(id: int, invoice_count: int = 0) -> None:
        customers.add(Customer(id, f"c{id}@example.org"))
        for number in range(invoice_count):
            invoices.add(Invoice(100 * id + number, id, "DE02", id))

    @app.command
    def renew(id: int, iban: str = "") -> None:
        customers[id].renewals += rates["renew"]

    @app.command
    def schedule(id: int, key: str = "", after_s: float = 0) -> None:
        renew.using(key=key or str(id), replace=True, after=timedelta(seconds=after_s)).enqueue(id, "DE02")

    @app.command(internal=True)
    def book(id: int) -> int:
        return rates["book"]

    @app.query
    def quote(id: int) -> int:
        return rates["quote"]

    @app.query
    def renewals() -> int:
        return sum(each.renewals for each in customers)

    @app.job(tries=1, reuse="new")
    def mail(id: int) -> int:
        return rates["mail"]

    @app.job(reuse="new")
    def sync(id: int) -> int:
        return rates["sync"]

    def charge(id: int) -> int:
        return rates["charge"]

    @app.workflow(reuse="new")
    async def collect(flow: Flow, step: str) -> None:
        if step == "collect":
            rates["collect"]
        elif step in ("mail", "book"):
            await flow.do({"mail": mail, "book": book}[step], 7)
        else:
            await flow.do({"renew": renew, "quote": quote, "charge": charge}[step], 7, tries=1)

    @app.workflow(reuse="new")
    async def dun(flow: Flow) -> None:
        await flow.do(charge, 7, pause_s=600)

    return SimpleNamespace(**locals())
