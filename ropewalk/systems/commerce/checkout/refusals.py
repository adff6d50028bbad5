"""The members of a payment or of a change of an order that the shop can't honour. They are refused before any effect.

When a checkout is completed, or an order is changed with `PUT /orders/ID`, these members are refused with status 422
and the code `unsupported`. The message says what to do instead.

- `ap2`, since the shop offers no mandates
- the paying instrument's `billing_address`, if it has other rates than the taxed address
- changed `line_items`, `totals` or `fulfillment.expectations`
- a new event that names an unknown line
- a new, completed adjustment that names unsent units, or that has an amount and is not a `refund`

Checked by: tests/systems/commerce/checkout/test_ignored.py
"""

from collections.abc import Iterator, Mapping
from http import HTTPStatus
from typing import Any, Final

import msgspec

from ropewalk.http import Problem, ask_as
from ropewalk.runtime import ServiceHandle
from ropewalk.systems.commerce.checkout.countries import country_code
from ropewalk.systems.commerce.checkout.documents import Address, AskedOrder, Order
from ropewalk.systems.commerce.checkout.fulfillment import sent_units
from ropewalk.systems.commerce.checkout.messages import GetLocalTax, Look, Seen
from ropewalk.systems.commerce.checkout.payments import Paying
from ropewalk.systems.commerce.checkout.pricing import READY
from ropewalk.systems.commerce.checkout.refunds import is_own
from ropewalk.systems.commerce.checkout.tax_index import LocalTax, UnclearAddress
from ropewalk.systems.commerce.checkout.tax_refunds import units_in

_PLACE: Final = ("address_country", "address_region", "postal_code")


async def refusal_of_payment(
    service: ServiceHandle, id_: str, paying: Paying, *, deadline_s: float
) -> Problem | None:
    """Return the error for a request to complete a checkout that has a mandate, or an address with another tax."""
    if paying.ap2:
        return _refusal(
            "ap2", "The shop can't verify a mandate. Nothing was charged. Complete the checkout without it."
        )
    billing = paying.instrument.billing_address if paying.instrument else None
    if not isinstance(billing, dict):
        return None
    seen: Seen = await ask_as(service, Look(id=id_), Seen, deadline_s=deadline_s)
    session = seen.session
    # Only a taxed checkout that ships nothing has `billing`. A payment that has begun must get its own outcome.
    if session is None or not session.billing or not session.tax or session.checkout.status != READY:
        return None
    taxed, paid_from = session.billing, _moved(session.billing, billing)
    if paid_from == taxed or await _rates(service, paid_from, deadline_s) == await _rates(service, taxed, deadline_s):
        return None
    return _refusal(
        "payment.instruments[*].billing_address",
        "The checkout was taxed for another place. Nothing was charged. Update it with this address first.",
    )


def _moved(taxed: Address, billing: Mapping[str, Any]) -> Address:
    """Return the place of a billing address. Within one country, the taxed address supplies what it lacks."""
    given = {name: str(billing[name]) for name in _PLACE if billing.get(name)}
    is_abroad = country_code(given.get("address_country", taxed.address_country)) != country_code(
        taxed.address_country
    )
    return msgspec.structs.replace(Address() if is_abroad else taxed, **given)


async def _rates(service: ServiceHandle, address: Address, deadline_s: float) -> object:
    local: LocalTax | UnclearAddress = await ask_as(
        service, GetLocalTax(address), LocalTax | UnclearAddress, deadline_s=deadline_s
    )
    if isinstance(local, UnclearAddress):
        return local
    return {(each.title, each.millionths, each.tax_code, each.country, each.region) for each in local.rates}


def refusal_of_change(asked: AskedOrder, order: Order) -> Problem | None:
    """Return the error for a valid `PUT /orders/{id}` that can't be honoured. It may repeat what the order has."""
    return next(_refusals_of_change(asked, order), None)


def _refusals_of_change(asked: AskedOrder, order: Order) -> Iterator[Problem]:
    lines, totals, expectations = msgspec.json.decode(
        msgspec.json.encode((order.line_items, order.totals, order.fulfillment.expectations))
    )
    # Events change `fulfilled` and `status`, so a caller's copy of those is out of date.
    lines = [{**line, "quantity": {"total": line["quantity"]["total"]}, "status": None} for line in lines]
    if _differs(asked.line_items, lines):
        yield _refusal(
            "line_items", "Only a refund changes an order's lines. Send them as they are now, or not at all."
        )
    if _differs(asked.totals, totals):
        yield _refusal("totals", "An order's totals never change. Refund a part, or refund all and order again.")
    if asked.fulfillment and _differs(asked.fulfillment.expectations, expectations):
        yield _refusal(
            "fulfillment.expectations", "An order keeps its address and parcels. Refund it, and order again."
        )

    events = order.fulfillment.events
    if asked.fulfillment and asked.fulfillment.events is not None:
        events = asked.fulfillment.events
    ids = {line.id for line in order.line_items}
    for index, event in enumerate(events):
        unknown = [some["id"] for some in event["line_items"] if some["id"] not in ids]
        if unknown and event not in order.fulfillment.events:
            detail = f"The order has no line {unknown[0]!r}. Use the id of a line, not of its item."
            yield _refusal(f"fulfillment.events[{index}].line_items", detail)

    sent = sent_units(events, counts_reversals=True)
    for index, adjustment in enumerate(asked.adjustments or ()):
        if adjustment["status"] != "completed" or is_own(adjustment) or adjustment in order.adjustments:
            continue
        if units_in(adjustment) - sent:
            detail = "These units are not sent, and the shop would still send them. Use POST /payments/ID/refund."
            yield _refusal(f"adjustments[{index}].line_items", detail)
        if adjustment["type"] != "refund" and (adjustment.get("totals") or adjustment.get("amount")):
            detail = "Only the type refund lowers what is left to refund. Record the amount in such an adjustment."
            yield _refusal(f"adjustments[{index}].totals", detail)


def _differs(given: object, stored: object) -> bool:
    """Return True if a JSON value contradicts the stored one. A member that either side lacks is no difference."""
    if isinstance(given, dict) and isinstance(stored, dict):
        return any(_differs(given.get(name), value) for name, value in stored.items())
    if isinstance(given, list) and isinstance(stored, list):
        return len(given) != len(stored) or any(map(_differs, given, stored))
    return given is not None and stored is not None and given != stored


def _refusal(member: str, reason: str) -> Problem:
    more: dict[str, object] = {"path": f"$.{member}"}
    return Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "unsupported", f"{member} is refused. {reason}", more=more)
