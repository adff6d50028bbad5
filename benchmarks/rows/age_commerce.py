"""A shop over a year of 200,000 orders. Each is begun, paid by its saga and shipped, without HTTP."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final
from uuid import uuid4

import msgspec

from benchmarks.loads.aging import Step, Workload, compare_ages
from benchmarks.measures import Result, Setting
from ropewalk import open_engine, open_node
from ropewalk.coordination.sagas import State, watch_saga
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.systems.commerce.catalogue.messages import Variant
from ropewalk.systems.commerce.checkout.documents import Asked, Buyer, Checkout
from ropewalk.systems.commerce.checkout.machine import order_id, payment_id
from ropewalk.systems.commerce.checkout.messages import Asking, Complete, Ordered, Put, Ship
from ropewalk.systems.commerce.checkout.payments import BUYERS, Payer, open_accounts
from ropewalk.systems.commerce.checkout.pricing import checkout_of
from ropewalk.systems.commerce.checkout.settings import Rate, Shop
from ropewalk.systems.commerce.service import commerce
from ropewalk.systems.commerce.stock.messages import Supply

_ORDERS_PER_STEP: Final = 100
_STEPS: Final = 200
_DEADLINE_S: Final = 60.0
_HOME: Final = {"id": "home", "street_address": "4 Mill Lane", "postal_code": "18042", "address_country": "US"}
_METHOD: Final = {
    "type": "shipping",
    "destinations": [_HOME],
    "selected_destination_id": "home",
    "groups": [{"selected_option_id": "post"}],
}
_BASKET: Final = {"line_items": [{"item": {"id": "lamp"}, "quantity": 1}], "fulfillment": {"methods": [_METHOD]}}


def run(setting: Setting) -> Result:
    """Compare the shop after 200,000 orders with that after 20,000."""
    workload = Workload(
        system="commerce",
        unit="orders",
        open=_open,
        steps=_STEPS,
        operations_per_step=_ORDERS_PER_STEP,
        step_s=36.5 * 86_400 / _STEPS,
    )
    return compare_ages(setting, workload)


@asynccontextmanager
async def _open(folder: Path, clock_ns: Callable[[], int]) -> AsyncIterator[Step]:
    goods, shop = (
        {"lamp": Variant("lamp", "Lamp", 4_900, "lamp")},
        Shop(shipping_rates=(Rate("post", "default", "standard", 500, "Post"),)),
    )
    priced = checkout_of("", msgspec.convert(_BASKET, Asked), None, goods=goods, shop=shop, known=(), expires_at="")

    async def step(number: int) -> None:
        if number == 0:
            await node.companions["stock"].call(Supply("lamp", 10**9))
            await open_accounts(node, deadline_s=_DEADLINE_S)
        await asyncio.gather(*[_order(node, priced) for _ in range(_ORDERS_PER_STEP)])

    async with open_node(commerce, open_engine(f"sqlite:{folder}"), clock_ns=clock_ns) as node:
        yield step


async def _order(shop: ServiceHandle, priced: Checkout) -> None:
    name, digest = uuid4().hex, uuid4().bytes
    checkout = msgspec.structs.replace(priced, id=f"checkout_{name}", buyer=Buyer(email=f"{name}@example.org"))
    await shop.call(
        Put(checkout, 0, "https://shop.example", asking=Asking(uuid4().bytes, digest)), deadline_s=_DEADLINE_S
    )
    payment = payment_id(checkout.id, uuid4().bytes)
    async with watch_saga(shop, payment) as ends_within:
        await shop.call(Complete(checkout.id, payment, digest.hex(), Payer(BUYERS)), deadline_s=_DEADLINE_S)
        ended = await ends_within(_DEADLINE_S)
    shipped = await shop.call(Ship(order_id(checkout.id)), request_id=name, deadline_s=_DEADLINE_S)
    if ended.state is not State.COMPLETED or not isinstance(shipped.value, Ordered):
        raise AssertionError(f"An order failed: {ended}, {shipped.value}")
