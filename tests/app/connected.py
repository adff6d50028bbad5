"""Three apps: `sales` publishes, `points` subscribes, and both enqueue the functions of `mail`."""

from dataclasses import dataclass
from datetime import datetime, timedelta

from ropewalk import App, Flow, this_step

sales, points, mail = App("sales"), App("points"), App("mail")


@dataclass
class Journal:
    id: str
    entries: list[int]


sold, given, sent = (app.table(Journal) for app in (sales, points, mail))


def append(table, id, entry):
    table.put(Journal(id, [*(table[id].entries if id in table else ()), entry]))


@sales.command
def sell(customer: str, euros: int) -> None:
    append(sold, customer, euros)
    sales.publish("viewed", customer)
    sales.publish("sold", customer, euros)


@points.subscribe(sales, "sold")
def give(customer: str, euros: int) -> None:
    append(given, customer, euros)
    thank.enqueue(customer, euros)


@mail.command
def thank(customer: str, euros: int) -> None:
    append(sent, customer, euros)


@mail.job(reuse="same")
async def post(customer: str, euros: int) -> None:
    await thank.using(key=this_step().key).call(customer, euros)


@mail.workflow(reuse="same")
async def offer(flow: Flow, customer: str, euros: int) -> None:
    await flow.do(sell, customer, euros)


@mail.query
def letters() -> dict[str, list[int]]:
    return {each.id: each.entries for each in sent.all()}


@sales.command
def plan(customer: str, function: str, hours: int = 0, key: str | None = None) -> str:
    planned = mail.code.functions[function].using(after=timedelta(hours=hours), key=key)
    if key is not None and function in mail.code.commands:
        planned = planned.using(replace=False)
    return planned.enqueue(customer, hours)


@sales.command
def unplan(id: str) -> None:
    sales.cancel(id)


def remind(customer: str, at: datetime) -> None:
    thank.using(at=at).enqueue(customer, 0)


reminders = [app.command(remind) for app in (sales, points)]


@sales.query
def receipts() -> dict[str, list[int]]:
    return {each.id: each.entries for each in sold.all()}
