"""An app with cascades, cycles, a unique index and a validator, and an admin who repairs it."""

import html
import sqlite3
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from functools import partial
from types import SimpleNamespace
from typing import Annotated

import msgspec
from pydantic import AfterValidator, BaseModel, Field

from ropewalk import App
from ropewalk.app import Stored
from ropewalk.app.node.admin.repair_calls import send_step
from ropewalk.app.state_machine.repairs.messages import DescribeTable, StepReply, ValueRules
from ropewalk.app.state_machine.repairs.plan import PlanState, RepairPlan
from ropewalk.app.state_machine.repairs.undo import find_repair, undo_steps
from ropewalk.host.suspendable import run_suspendable, wait_on_loop
from ropewalk.testing.virtual_time import run_virtual

DUE = datetime(2027, 1, 5, 9, tzinfo=timezone(timedelta(hours=2)))


class Customer(BaseModel):
    id: int
    number: int = Field(ge=0)
    name: Annotated[str, AfterValidator(html.escape)] = ""
    iban: str = "DE-secret"
    tags: list[str] = []


@dataclass
class Invoice:
    id: int
    customer: int | None = None
    parent: int | None = None
    payer: int | None = None
    total: Decimal = Decimal("12.50")
    due: datetime = DUE
    is_paid: bool = False
    grace: timedelta = timedelta(hours=1)
    note: str = ""


def store(invoice=Invoice, migrations=(), **options):
    app = App("store", migrations=migrations)
    customers = app.table(Customer, private=["iban"])
    customers.unique("number")
    references = {"customer": customers, "parent": "self", "payer": customers}
    on_delete = {"customer": "cascade", "parent": "cascade"}
    invoices = app.table(invoice, name="Invoice", references=references, on_delete=on_delete, **options)

    @app.command
    def register(count: int) -> None:
        for id_ in range(count):
            customers.put(Customer(id=id_, number=id_, name="R&D"))

    @app.command
    def bill(rows: list[invoice]) -> None:
        for row in rows:
            invoices.put(row)

    @app.command(needs="admin")
    def load(row: Stored[invoice]) -> None:
        invoices.add(row)

    @app.query
    def all_customers() -> list[Customer]:
        return list(customers.all())

    @app.query
    def all_invoices() -> list[invoice]:
        rows = list(invoices.all())
        assert len(rows) == len(invoices)
        return rows

    return SimpleNamespace(**locals())


APP = store().app


class Admin:
    def __init__(self, node, code):
        self.node, self.code, self.databases = node, code, []

    def call(self, name, *arguments):
        return wait_on_loop(partial(getattr(self.code, name).call, *arguments))

    def rows(self):
        return repr((self.call("all_customers"), self.call("all_invoices")))

    def send(self, step):
        sending = partial(send_step, self.node, msgspec.json.encode(step), who="ada", reason="a test", caller=None)
        return msgspec.json.decode(wait_on_loop(sending), type=StepReply)

    def plan(self, table, rows, *, deletes=False, send=None, **rules):
        self.databases.append(database := sqlite3.connect(":memory:"))
        described = self.send(DescribeTable(table)).table
        state = PlanState(described, deletes, ValueRules(described.aware_fields, **rules))
        plan = RepairPlan(database, send or self.send, state)
        plan.add((line, msgspec.json.encode(row), "") for line, row in enumerate(rows, 1))
        sum(plan.check())
        sum(plan.complete())
        return plan

    def apply(self, plan):
        plan.begin()
        sum(plan.apply())
        return plan.finish()

    def undo(self, id_):
        return [each.code for reply in undo_steps(self.send, find_repair(self.send, id_)) for each in reply.skipped]


async def administer(node, code, story):
    def run():
        try:
            return story(admin)
        finally:
            for each in admin.databases:
                each.close()

    admin = Admin(node, code)
    result = await run_suspendable(run)
    for replica in node.replicas:
        replica.partition.machine.check()
    return result


def play(story, partitions=1, code=None, engine="memory:", run=run_virtual, **options):
    async def main():
        async with code.app.open(engine, partitions=partitions, **options) as node:
            return await administer(node, code, story)

    code = code or store()
    return run(main())


def codes(plan):
    return {each.position: each.code for each in plan.skipped()}
