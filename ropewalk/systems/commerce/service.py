"""Commerce as a service: `open_node(commerce, …)` runs it in a program, `ropewalk up commerce` serves it over HTTP.

The shop, with its settings, is the main service, so that its paths are at the root. Every other part is a companion
with its own logs. A part's endpoints reach their service by name: `Router(companion="stock")`.

Checked by: tests/systems/commerce/test_service.py, tests/systems/commerce/edges/test_edges.py
"""

from collections.abc import Iterator
from typing import Final

import msgspec

from ropewalk import Service
from ropewalk.coordination.sagas import with_sagas
from ropewalk.core import Event
from ropewalk.events.webhooks import with_webhooks
from ropewalk.host import background_tasks
from ropewalk.http import operations_of, with_companions, with_feed
from ropewalk.replication.caches import Cached, with_edges
from ropewalk.runtime import FOLLOWS_WHILE_HELD, RISKS, Companion, ServiceHandle, extend
from ropewalk.systems.commerce.catalogue.availability import copy_availability
from ropewalk.systems.commerce.catalogue.csv_routes import FILE_OPERATIONS
from ropewalk.systems.commerce.catalogue.messages import Changed
from ropewalk.systems.commerce.catalogue.routes import CATALOGUE_OFFERS
from ropewalk.systems.commerce.catalogue.service import NAME, catalogue
from ropewalk.systems.commerce.checkout.checkout_saga import COMPLETE, COMPLETE_OUTSIDE, COMPLETE_OUTSIDE_1
from ropewalk.systems.commerce.checkout.limits import COMPLETED_KEPT_S
from ropewalk.systems.commerce.checkout.messages import AGENTS, PLACED, SHIPPED, UPDATED
from ropewalk.systems.commerce.checkout.operations import CHECKOUT_OPERATIONS
from ropewalk.systems.commerce.checkout.orders import LIST_PAYMENTS, RECORD_OFFERS
from ropewalk.systems.commerce.checkout.payments import payment_risks
from ropewalk.systems.commerce.checkout.refund_saga import REFUND, REFUND_OUTSIDE, REFUND_PAYMENT, REPAY, REPAY_1
from ropewalk.systems.commerce.checkout.service import SHOP_OPERATIONS, shop, with_agents
from ropewalk.systems.commerce.checkout.signatures.events import REPLACE_KEY, SigningSender
from ropewalk.systems.commerce.checkout.signatures.keys import keys
from ropewalk.systems.commerce.panel import PRIVATE, show
from ropewalk.systems.commerce.price_check import watch_prices
from ropewalk.systems.commerce.stock.messages import AVAILABILITY
from ropewalk.systems.commerce.stock.routes import STOCK_OFFERS
from ropewalk.systems.commerce.stock.service import NAME as STOCK
from ropewalk.systems.commerce.stock.service import stock_of
from ropewalk.systems.payments.service import ledger_with

# The shop's reads that edge nodes serve from a cache: those of its catalogue.
#
# Stock, reservations, checkouts and payments must be exact, so those requests are forwarded.


def _subjects_of(event: Event) -> Iterator[str]:
    changed = msgspec.msgpack.decode(event.data, type=Changed)
    yield from (f"products/{handle}" for handle in changed.handles)
    yield from (f"variants/{sku}" for sku in changed.skus)


CACHED: Final = Cached(
    {"/products": "", "/products/{handle}": "products/{handle}", "/variants/{sku:path}": "variants/{sku}"},
    companion=NAME,
    subjects_of=_subjects_of,
)


async def _tend_catalogue(shop: ServiceHandle, own: ServiceHandle) -> None:
    async with background_tasks(watch_prices(shop)):
        await copy_availability(shop, own)


def commerce_with(*, partitions: int = 1, kept_s: int = COMPLETED_KEPT_S) -> Service:
    """Return a shop whose stock has `partitions` partitions. Checkout sagas are retained for `kept_s`."""
    companions: list[Service | Companion] = [
        stock_of(partitions),
        Companion(extend(catalogue, FOLLOWS_WHILE_HELD.to(True)), _tend_catalogue),
        ledger_with(),
        keys,
    ]
    operations = [
        *SHOP_OPERATIONS,
        *operations_of([*RECORD_OFFERS, LIST_PAYMENTS, REFUND_PAYMENT, REPLACE_KEY]),
        *CHECKOUT_OPERATIONS,
        *operations_of(STOCK_OFFERS),
        *operations_of(CATALOGUE_OFFERS),
        *FILE_OPERATIONS,
    ]
    # Below /stock, "events" would be a SKU.
    alone = with_feed(with_companions(shop(operations), *companions), STOCK, below="/inventory")
    sagas = (COMPLETE, COMPLETE_OUTSIDE, COMPLETE_OUTSIDE_1, REFUND, REFUND_OUTSIDE, REPAY, REPAY_1)
    telling = with_webhooks(
        with_sagas(alone, *sagas, kept_s=kept_s, needs="operate"),
        kinds={PLACED, SHIPPED, UPDATED, AVAILABILITY, AGENTS},
        internal={AGENTS},
        companion_kinds={STOCK: {AVAILABILITY}},
        through=SigningSender,
    )
    watched = msgspec.structs.replace(with_agents(telling), panel=show, private=PRIVATE)
    return with_edges(extend(watched, RISKS.to(payment_risks)), CACHED)


commerce: Final = commerce_with()
"""The default shop, with its stock in a single partition."""
