"""An app whose orders pass through jobs with limits, a workflow and its child, and which counts every effect."""

from datetime import timedelta

import msgspec

from ropewalk import App, Flow, this_step
from tests.support.waiting import pause_up_to

app = App("depot")


class Order(msgspec.Struct):
    id: str
    run: str
    marks: list[str] = []


orders = app.table(Order)


@app.command
def mark(id: str, what: str) -> None:
    orders[id].marks.append(what)


@app.job(at_once=3)
async def pack(id: str) -> str:
    await pause_up_to(0.04)
    await mark.using(key=this_step().key).call(id, "packed")
    return id


@app.job(rate="20/s", reuse="same")
async def mail(id: str) -> str:
    await mark.using(key=this_step().key).call(id, "mailed")
    return id


@app.workflow
async def deliver(flow: Flow, id: str) -> None:
    await flow.do(mark, id, "delivered")


@app.workflow(reuse="same")
async def fulfil(flow: Flow, id: str) -> str:
    await flow.do(pack, id)
    await flow.do(deliver, id)
    return await flow.wait("signed", timeout_s=3_600)


@app.command
def place(id: str) -> str:
    mail.using(key=id).enqueue(id)
    mail.using(key=f"remind-{id}", after=timedelta(hours=1)).enqueue(id)
    orders.add(Order(id, fulfil.using(key=id).enqueue(id)))
    return orders[id].run


@app.command
def sign(name: str, id: str) -> None:
    app.cancel(f"mail:remind-{id}")
    fulfil.answer(orders[id].run, "signed", name)


@app.query
def marks(id: str) -> list[str]:
    return sorted(orders[id].marks)
