"""A subscription has a trial, and is then billed in each period until it is cancelled (after Temporal)."""

from dataclasses import dataclass
from datetime import timedelta

from ropewalk import App, Flow
from tests.app.ordinary.world import done, mail, request

app = App("billing")


@dataclass
class Customer:
    id: str
    periods: int


customers = app.table(Customer)
customers.index("periods")


def charge(customer: Customer) -> None:
    request("card", customer.id)


@app.workflow(queued=["cancel"], reuse="new")
async def subscription(flow: Flow, customer: Customer) -> None:
    await flow.do(mail, customer.id, "Your trial has begun.")
    await flow.sleep(timedelta(hours=2))
    for item in range(customer.periods):
        await flow.do(charge, customer)
        if await flow.wait("cancel", timeout_s=timedelta(days=1)):
            await flow.do(mail, customer.id, f"Your subscription has ended in period {item}.")
            return


@app.command
def subscribe(customer: Customer) -> None:
    subscription.using(key=customer.id).enqueue(customers.add(customer))


def begin(test):
    for name in "ada", "ben", "cy":
        subscribe.call_sync(Customer(name, 3))


def meanwhile(test):
    subscription.run_with_key("cy").answer_sync("cancel", True)


def end(test):
    assert (done("card"), done("mail")) == (["ada"] * 3 + ["ben"] * 3 + ["cy"], ["ada", "ben", "cy", "cy"])
