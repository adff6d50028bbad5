"""HTTP routes for orders and payments.

    GET /orders/{id}                         PUT /orders/{id}    sets its fulfillment events and adjustments
    GET /orders?after=&limit=&unsent=        the orders, oldest first; needs a credential or the local key
    GET /order-records?from=&to=&email=      the same with buyers and lines, for operators
    DELETE /order-records/{id}/buyer         erases an order's personal data
    GET /payments?after=&limit=              every payment, with its state
    POST /testing/simulate-shipping/{id}     for testing agents: marks the whole order as shipped

Checked by: tests/systems/commerce/checkout/test_orders.py, test_checkout_saga.py
"""

from datetime import UTC, datetime, timedelta
from hmac import compare_digest
from http import HTTPStatus
from typing import Any, Final

import msgspec
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.access import ANONYMOUS, IN_HANDLER, may_not, not_signed_in, verified_caller
from ropewalk.core import EPOCH, NO_ID, Page, Paged, Refused
from ropewalk.http import (
    CallOptions,
    Problem,
    Router,
    after_number,
    ask_as,
    bad_request,
    call_companion,
    check_page,
    deadline_s_of,
    header,
    not_found,
    refusal,
    whole_response,
)
from ropewalk.runtime import JSON, ServiceHandle
from ropewalk.systems.commerce.checkout.documents import Adjustment, AskedOrder, Order, Shipment
from ropewalk.systems.commerce.checkout.messages import (
    Asking,
    EraseBuyer,
    FindOrders,
    GetOrder,
    GetOrderRecord,
    ListOrders,
    ListPayments,
    OrderRecord,
    OrderRow,
    PaymentRows,
    PutNotes,
    Ship,
)
from ropewalk.systems.commerce.checkout.payments import SECRET, Payment, secret, states_of
from ropewalk.systems.commerce.checkout.profile import OWNER, agent_of, own_agent, with_ucp
from ropewalk.systems.commerce.checkout.refusals import refusal_of_change
from ropewalk.systems.commerce.checkout.sessions import key_reused, read

_HEADER: Final = b"simulation-secret"
_STATUSES: Final = {
    "unknown_order": HTTPStatus.NOT_FOUND,
    "shipped": HTTPStatus.CONFLICT,
    "unsent": HTTPStatus.CONFLICT,
}
_MEANINGS: Final = {
    "id": "Id of the order.",
    "unsent": "List only orders that have units to send.",
    "from_": "First day or time, as ISO 8601. Without an offset it is UTC.",
    "to": "Last day, or the time before which the orders were placed.",
    "email": "List only the orders of the buyer with this address.",
}


class PaymentsAsked(Paged, frozen=True):
    """A request for a page of payments."""


class OrdersAsked(Paged, frozen=True):
    """A request for a page of orders. With `unsent`, only those that have units to send."""

    unsent: bool = False
    from_: str | None = msgspec.field(default=None, name="from")
    to: str | None = None


class OrderRecordsAsked(OrdersAsked, frozen=True):
    """A request for a page of whole order records."""

    email: str | None = None


class OrderRecords(Page[OrderRecord], frozen=True):
    """Whole order records, oldest first. A page may be short, or empty, although `next` is set."""


class Orders(Page[OrderRow], frozen=True):
    """Orders, oldest first. A page may be short, or empty, although `next` is set."""


class Payments(Page[Payment], frozen=True):
    """Payments in the order in which they were begun. `payments` is the old name of `items`."""

    payments: list[Payment]


async def show_order(service: ServiceHandle, http: HttpRequest) -> Response:
    """Handle `GET /orders/{id}`."""
    agent_of(http)
    return _response(await _order(service, http))


async def _order(service: ServiceHandle, http: HttpRequest) -> Order:
    id_ = http.path_params["id"]
    found = (await service.ask(GetOrder(id_), deadline_s=deadline_s_of(http))).value
    if found is None:
        raise not_found(f"There is no order {id_}.")
    return msgspec.convert(found, Order)


async def change_order(service: ServiceHandle, http: HttpRequest) -> Response:
    """Handle `PUT /orders/{id}`. Raises Problem (403) for a caller who is limited to an agent."""
    agent_of(http)
    if own_agent(verified_caller(http)) is not None:
        # It could remove a shipment or a refund, and so get either a second time.
        raise may_not("Only the shop records an order's shipments and adjustments. An agent may read its orders.")
    asked, asking = await read(http, AskedOrder)
    events = asked.fulfillment.events if asked.fulfillment is not None else None
    try:
        msgspec.convert(events or (), tuple[Shipment, ...])
        msgspec.convert(asked.adjustments or (), tuple[Adjustment, ...])
    except msgspec.ValidationError as error:
        raise Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "invalid_body", f"Invalid body: {error}") from error
    if problem := refusal_of_change(asked, await _order(service, http)):
        raise problem
    return _response(await _told(service, http, PutNotes(http.path_params["id"], events, asked.adjustments), asking))


async def simulate_shipping(service: ServiceHandle, http: HttpRequest) -> Response:
    """Handle `POST /testing/simulate-shipping/{id}`."""
    if not secret() and verified_caller(http) is not None:
        raise not_found(f"Shipping is simulated only in a shop that was started with {SECRET}.")
    given = (header(http, _HEADER) or "").encode()
    if not secret() or not compare_digest(given, secret().encode()):
        detail = f"The header Simulation-Secret must have the value of {SECRET}, which the shop was started with."
        raise Problem(HTTPStatus.FORBIDDEN, "forbidden", detail)
    _, asking = await read(http, dict)
    return _response(await _told(service, http, Ship(http.path_params["id"]), asking))


async def _told(service: ServiceHandle, http: HttpRequest, command: msgspec.Struct, asking: Asking | None) -> Order:
    caller = CallOptions(NO_ID if asking is None else asking.key, deadline_s_of(http))
    try:
        reply: Any = await call_companion(service, command, caller)
    except Problem as problem:
        raise problem if problem.name != "key_reused" else key_reused() from problem
    if isinstance(reply, Refused):
        raise refusal(reply, _STATUSES)
    order: Order = reply.order
    return order


def _response(order: Order) -> Response:
    return whole_response(with_ucp(order), JSON)


async def _list_payments(service: ServiceHandle, asked: PaymentsAsked, terms: CallOptions) -> Payments:
    check_page(asked)
    query = ListPayments(after_number(asked, first=0), asked.limit)
    found = await service.ask(query, level=terms.level, deadline_s=terms.left_s)
    page = msgspec.convert(found.value, PaymentRows)
    payments = await states_of(service, page.rows, deadline_s=terms.left_s)
    return Payments(payments, None if page.next is None else str(page.next), payments)


LIST_PAYMENTS: Final = Router(read_needs="read").endpoint(
    "/payments", "List the payments with their state", handler=_list_payments
)


async def _list_orders(service: ServiceHandle, asked: OrdersAsked, terms: CallOptions) -> Orders:
    check_page(asked)
    if terms.caller is not None and terms.caller.name == ANONYMOUS:
        raise not_signed_in()
    if (asked.from_, asked.to) != (None, None):
        page = await _find(service, asked, terms, email=None)
        return Orders([each.row for each in page.items], page.next)
    query = ListOrders(after_number(asked, first=0), asked.limit, asked.unsent, own_agent(terms.caller))
    orders: Orders = await ask_as(service, query, Orders, level=terms.level, deadline_s=terms.left_s)
    return orders


LIST_ORDERS: Final = Router(meanings=_MEANINGS).endpoint(
    "/orders", "List the orders", handler=_list_orders, needs="read", owner={OWNER: IN_HANDLER}
)


async def _list_records(service: ServiceHandle, asked: OrderRecordsAsked, terms: CallOptions) -> OrderRecords:
    check_page(asked)
    return await _find(service, asked, terms, email=asked.email)


async def _find(service: ServiceHandle, asked: OrdersAsked, terms: CallOptions, *, email: str | None) -> OrderRecords:
    period = _time_ns(asked.from_, is_end=False), _time_ns(asked.to, is_end=True)
    query = FindOrders(
        after_number(asked, first=0), asked.limit, asked.unsent, own_agent(terms.caller), *period, email
    )
    page: OrderRecords = await ask_as(service, query, OrderRecords, level=terms.level, deadline_s=terms.left_s)
    return page


def _time_ns(text: str | None, *, is_end: bool) -> int | None:
    """Parse a time, or the beginning or end of a day. Raises Problem (400) if it is neither."""
    if text is None:
        return None
    try:
        # A query string turns the plus of an offset into a space.
        time = datetime.fromisoformat(text.replace(" ", "+") if "T" in text else text)
    except ValueError:
        raise bad_request(f"Invalid date {text!r}. Use 2026-01-31, or 2026-01-31T09:00:00+01:00.") from None
    since = (
        time.replace(tzinfo=time.tzinfo or UTC) - EPOCH + timedelta(days=is_end and len(text) <= len("2026-01-31"))
    )
    return max(0, min(2**63 - 1, since // timedelta(microseconds=1) * 1_000))


async def _erase_buyer(service: ServiceHandle, asked: EraseBuyer, terms: CallOptions) -> OrderRecord:
    await _RECORDS.submit(service, asked, terms)
    record: OrderRecord = await ask_as(service, GetOrderRecord(asked.id), OrderRecord, deadline_s=terms.left_s)
    return record


# Not below /orders, which a proxy exposes to agents.
_RECORDS: Final = Router(
    meanings=_MEANINGS,
    statuses=_STATUSES,
    group="orders",
    usual_statuses=True,
    read_needs="operate",
    write_needs="operate",
)
LIST_ORDER_RECORDS: Final = _RECORDS.endpoint(
    "/order-records", "List orders with their buyers", handler=_list_records
)
GET_ORDER_RECORD: Final = _RECORDS.query(
    "/order-records/{id}",
    "Show an order with its buyer",
    GetOrderRecord,
    answer=OrderRecord,
    missing="There is no order {id}.",
)
ERASE_BUYER: Final = _RECORDS.endpoint(
    "/order-records/{id}/buyer", "Erase the personal data of an order", handler=_erase_buyer, method="DELETE"
)
RECORD_OFFERS: Final = tuple(_RECORDS.endpoints)
