"""The stored values of a shop, and their keys. All are in the ordered store, so memory does not grow with orders.

    checkout/ID, answer/KEY     a checkout and its stored replies, for 30 hours
    order/ID, payment/NUMBER    for ever; payments are numbered in the order in which they began
    hour/HOUR                   the number of that hour's first payment
    unsent/NUMBER               a payment that is in progress, or whose order has units to send
    changed/TIME/NUMBER         for ever; a payment whose order got fulfillment events or a refund at that time
    tax/...                     the tax rates by place (tax_index.py), until the settings change

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/commerce/checkout/test_stored.py, test_order_records.py
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from ropewalk.systems.commerce.checkout import discounts
from ropewalk.systems.commerce.checkout.documents import Buyer, Order
from ropewalk.systems.commerce.checkout.messages import Outcome, PaymentRow, Session
from ropewalk.systems.commerce.checkout.settings import Customer, Shop
from ropewalk.systems.commerce.checkout.tax_index import TaxDistricts, TaxPlace, TaxRegions
from ropewalk.systems.commerce.checkout.tax_records import OrderTax

PAYMENTS: Final = "payments"
HOURS: Final = "hour/"
UNSENT: Final = "unsent/"
CHANGED: Final = "changed/"
HOUR_NS: Final = 3_600 * 10**9


class OrderKept(msgspec.Struct, frozen=True, tag="order", gc=False):
    """A stored order, with its agent's profile URL (for events) and its payment number."""

    order: Order
    agent: str
    is_revoked: bool = False
    payment_number: int = 0
    buyer: Buyer | msgspec.UnsetType | None = msgspec.UNSET
    erased: bool | msgspec.UnsetType = msgspec.UNSET
    tax: OrderTax | msgspec.UnsetType = msgspec.UNSET
    """The rates and amounts that were charged. Change the order's adjustments only with `with_refunded_tax`."""

    @property
    def unsent(self) -> int:
        """The number of units still to send."""
        return sum(line.quantity.total - line.quantity.fulfilled for line in self.order.line_items)


class Agents(msgspec.Struct, frozen=True, tag="agents", gc=False):
    """The URLs of the profiles of agents that have orders."""

    urls: tuple[str, ...]


class Count(msgspec.Struct, frozen=True, tag="count", gc=False):
    """The number of payments that were begun, the first that is indexed, and the hour of the last."""

    payments: int
    indexed_from: int | msgspec.UnsetType = msgspec.UNSET
    hour: int | msgspec.UnsetType = msgspec.UNSET

    @property
    def first_indexed(self) -> int:
        """The first payment number after those of versions 1 and 2, which have no time and are in no index."""
        return self.indexed_from or self.payments + 1


class HourStart(msgspec.Struct, frozen=True, tag="hour", gc=False):
    """The number of an hour's first payment."""

    number: int


class Unsent(msgspec.Struct, frozen=True, tag="unsent", gc=False):
    """An entry in the index of unsent or of changed orders: a payment's number."""

    number: int


class Settings(msgspec.Struct, frozen=True, tag="settings", gc=False):
    """The settings of the shop."""

    shop: Shop


class Known(msgspec.Struct, frozen=True, tag="customer", gc=False):
    """A known customer: one listed in the settings, or one who has bought here."""

    customer: Customer


class Spent(msgspec.Struct, frozen=True, tag="spent", gc=False):
    """A marker that an idempotency key was used for a payment, with the request's `digest`."""

    digest: bytes


Value = (
    Settings | Known | Session | Outcome | Spent | OrderKept | PaymentRow | Count | Agents | HourStart | Unsent
    | discounts.Uses | discounts.Redeeming | TaxPlace | TaxRegions | TaxDistricts
)  # fmt: skip
State = Mapping[str, Value]
Writes = dict[str, Value | None]


def session_in(state: State, id_: str) -> Session | None:
    """Return a stored checkout, or None."""
    found = state.get(session_key(id_))
    return found if isinstance(found, Session) else None


def order_in(state: State, id_: str) -> OrderKept | None:
    """Return a stored order, or None."""
    found = state.get(order_key(id_))
    return found if isinstance(found, OrderKept) else None


def count_in(state: State) -> Count:
    """Return the count of payments."""
    found = state.get(PAYMENTS)
    return found if isinstance(found, Count) else Count(0)


def listed_key(email: str) -> str:
    """Return the key of a customer in the settings."""
    return f"listed/{email.casefold()}"


def customer_key(email: str) -> str:
    """Return the key of a buyer's saved addresses."""
    return f"customer/{email.casefold()}"


def session_key(id_: str) -> str:
    """Return the key of a checkout."""
    return f"checkout/{id_}"


def answer_key(key: bytes) -> str:
    """Return the key of an idempotency key's stored reply."""
    return f"answer/{key.hex()}"


def order_key(id_: str) -> str:
    """Return the key of an order."""
    return f"order/{id_}"


def payment_key(number: int) -> str:
    """Return the key of a payment."""
    return f"payment/{number}"


def hour_key(hour: int) -> str:
    """Return the key of an hour since 1970."""
    return f"{HOURS}{hour:08}"


def unsent_key(number: int) -> str:
    """Return a payment's key in the index of unsent orders."""
    return f"{UNSENT}{number:012}"


def changed_key(time_ns: int, number: int) -> str:
    """Return a payment's key in the index of changed orders."""
    return f"{CHANGED}{time_ns:019}/{number}"


def without_session(session: Session) -> Writes:
    """Return the writes that delete a checkout and its stored replies."""
    return {session_key(session.checkout.id): None, **{answer_key(key): None for key in session.keys}}
