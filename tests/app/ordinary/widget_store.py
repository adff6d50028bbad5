"""A checkout reserves a widget, and waits for the payment's webhook, which may come twice (after DBOS)."""

from datetime import timedelta

from pydantic import BaseModel

from ropewalk import App, Flow
from tests.app.ordinary.world import done, mail, request

app = App("store")


class Product(BaseModel):
    id: str
    inventory: int


products = app.table(Product)
products.index("inventory")


@app.command(internal=True)
def reserve(id: str) -> bool:
    item = products[id]
    if item.inventory == 0:
        return False
    item.inventory -= 1
    return True


@app.command(internal=True)
def release(id: str) -> None:
    products[id].inventory += 1


def dispatch(customer: str) -> None:
    request("carrier", customer)


@app.workflow(reuse="never")
async def checkout(flow: Flow, customer: str) -> None:
    if not await flow.do(reserve, "widget"):
        return
    await flow.do(mail, customer, "Your widget is reserved.")
    if await flow.wait("payment", timeout_s=timedelta(days=1)) == "paid":
        await flow.do(dispatch, customer)
    else:
        await flow.do(release, "widget")


@app.command
def webhook(customer: str, status: str) -> None:
    checkout.answer(customer, "payment", status)


def begin(test):
    test.put(products, Product(id="widget", inventory=3))
    for name in "ada", "ben", "cy", "eve":
        checkout.using(key=name).start_sync(name)


def meanwhile(test):
    for name, status in ("ben", "paid"), ("ben", "paid"), ("cy", "failed"):
        webhook.using(key=f"event-{name}").call_sync(name, status)


def end(test):
    assert (done("carrier"), done("mail")) == (["ben"], ["ada", "ben", "cy"])
    assert test.rows(products)[0].inventory == 2
