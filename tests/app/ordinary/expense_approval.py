"""An expense waits for a decision, and is escalated if none comes (after Temporal)."""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal

from ropewalk import App, Flow
from tests.app.ordinary.world import done, mail, request

app = App("approval")


@dataclass
class Decision:
    is_approved: bool
    by: str


@dataclass
class Expense:
    id: str
    amount: Decimal


expenses = app.table(Expense)
expenses.index("amount")


def reimburse(expense: Expense) -> None:
    request("bank", expense.id)


@app.workflow(reuse="never")
async def review(flow: Flow, expense: Expense) -> None:
    await flow.do(mail, "manager", f"Your decision on {expense.amount} is needed.")
    item = await flow.wait("decision", timeout_s=timedelta(days=2), type=Decision)
    if item is None:
        await flow.do(mail, "director", f"Your manager has not decided on {expense.id}.")
    elif item.is_approved:
        await flow.sleep(timedelta(days=1))
        await flow.do(reimburse, expense)


@app.command
def submit(expense: Expense) -> None:
    review.using(key=expense.id).enqueue(expenses.add(expense))


@app.command
def decide(id: str, decision: Decision) -> None:
    review.answer(id, "decision", decision)


def begin(test):
    for name in "ada", "ben", "cy", "eve":
        submit.call_sync(Expense(name, Decimal("12.50")))
    decide.call_sync("ada", Decision(True, "max"))


def meanwhile(test):
    decide.call_sync("ben", Decision(True, "max"))
    decide.call_sync("cy", Decision(False, "max"))


def end(test):
    assert (done("bank"), done("mail")) == (["ada", "ben"], ["director", *["manager"] * 4])
