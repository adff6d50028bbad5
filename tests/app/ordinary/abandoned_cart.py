"""A cart is a workflow that each addition starts or signals. It reminds an idle customer (after Temporal)."""

from dataclasses import dataclass
from datetime import timedelta

from ropewalk import App, Flow
from tests.app.ordinary.world import done, mail

app = App("cart")


@dataclass
class Line:
    id: str
    count: int


stock = app.table(Line)
stock.index("count")


@app.workflow(queued=["add"], reuse="new")
async def cart(flow: Flow, customer: str) -> None:
    lines = []
    while item := await flow.wait("add", timeout_s=timedelta(hours=6), type=Line):
        lines.append(item)
    await flow.do(mail, f"{customer}:{len(lines)}", "Your cart is waiting.")
    await flow.do(mail, customer, "Here is a voucher.")


@app.command
def add(customer: str, line: Line) -> None:
    stock[line.id].count -= line.count
    cart.using(key=customer).enqueue(customer)
    cart.answer(customer, "add", line)


def begin(test):
    test.put(stock, Line("tea", 9))
    for name in "ada", "ben", "ben":
        add.call_sync(name, Line("tea", 1))


def meanwhile(test):
    add.call_sync("ben", Line("tea", 1))


def end(test):
    add.call_sync("ada", Line("tea", 1))
    test.advance(hours=7)
    assert done("mail") == ["ada", "ada", "ada:1", "ada:1", "ben", "ben:3"]
