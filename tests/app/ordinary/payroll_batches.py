"""A parent works through pages of records, with a child workflow for each record (after Temporal)."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta

from ropewalk import App, Flow, Page
from tests.app.ordinary.world import done, mail, request

app = App("batches")


@dataclass
class Employee:
    id: str
    cents: int


employees = app.table(Employee)
employees.index("cents")


@app.query
def page_of(after: str | None) -> Page[Employee]:
    return employees.all().page(after=after, limit=2)


def transfer(employee: Employee) -> None:
    request("bank", employee.id)


@app.workflow
async def pay(flow: Flow, employee: Employee) -> int:
    await flow.do(mail, employee.id, "Your salary is on its way.")
    await flow.sleep(timedelta(hours=4))
    await flow.do(transfer, employee)
    return employee.cents


@app.workflow(reuse="never")
async def payroll(flow: Flow, after: str | None = None, total: int = 0) -> None:
    page = await flow.do(page_of, after)
    async with asyncio.TaskGroup() as group:
        children = [group.create_task(flow.do(pay, item)) for item in page.items]
    total += sum(child.result() for child in children)
    if page.next:
        flow.continue_as_new(page.next, total)
    await flow.do(mail, str(total), "The payroll is done.")


def begin(test):
    test.put(employees, *(Employee(name, 100) for name in ("ada", "ben", "cy", "eve", "flo")))
    payroll.using(key="march").start_sync()


def meanwhile(test):
    payroll.using(key="march").start_sync()


def end(test):
    assert done("bank") == ["ada", "ben", "cy", "eve", "flo"]
    assert done("mail") == ["500", *done("bank")]
