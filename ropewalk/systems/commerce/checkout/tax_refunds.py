"""The tax in an order's refunds.

A refund takes its shares from what earlier refunds have left of each line and tax. So rounding errors can't add up,
and the last refund returns exactly the rest.

Pure:       no I/O, clock or randomness.
Promise:    refunds never return more of a tax than was charged; once they add up to the payment, they have returned
            all of it.
Checked by: tests/systems/commerce/checkout/test_tax.py, tests/systems/commerce/test_stock_workload.py
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from ropewalk.core import read_back
from ropewalk.systems.commerce.checkout.documents import Order
from ropewalk.systems.commerce.checkout.refunds import is_own, refunded_in
from ropewalk.systems.commerce.checkout.state import OrderKept
from ropewalk.systems.commerce.checkout.tax_records import OrderTax, TaxRefund, apportion

_Rows = Sequence[Sequence[int]]
"""For each tax line, a net amount and then each tax."""


def with_refunded_tax(before: OrderKept, order: Order) -> OrderKept:
    """Return a stored order with its new document, and with the tax of each refund in that.

    A refund keeps its tax for as long as its adjustment has the same id, amount and units.
    """
    tax = before.tax
    if tax is msgspec.UNSET or order.adjustments == before.order.adjustments:
        return replace(before, order=order)
    earlier: dict[object, list[TaxRefund]] = {}
    for adjustment, refund in zip(_refunds_in(before.order), tax.refunds, strict=True):
        earlier.setdefault(_identity(adjustment), []).append(refund)

    adjustments = _refunds_in(order)
    shares: dict[int, _Rows] = {}
    left: _Rows = [line.amounts for line in tax.lines]
    for index, adjustment in enumerate(adjustments):
        if same := earlier.get(_identity(adjustment)):
            shares[index] = same.pop(0).lines
            left = _without(left, shares[index])
    for index, adjustment in enumerate(adjustments):
        if index not in shares:
            shares[index] = _shares(adjustment, order, tax, left)
            left = _without(left, shares[index])

    refunds = tuple([_refund(adjustment, shares[index]) for index, adjustment in enumerate(adjustments)])
    by_id = {each.id: each for each in refunds}
    shown = [_itemized(each, by_id.get(each["id"])) if is_own(each) else each for each in order.adjustments]
    return replace(before, order=replace(order, adjustments=tuple(shown)), tax=replace(tax, refunds=refunds))


def _refunds_in(order: Order) -> list[dict[str, Any]]:
    return [each for each in order.adjustments if refunded_in([each])]


def _identity(adjustment: Mapping[str, Any]) -> object:
    return str(adjustment.get("id")), refunded_in([adjustment]), tuple(sorted(units_in(adjustment).items()))


def units_in(adjustment: Mapping[str, Any]) -> Counter[str]:
    """Return the units that an adjustment names, by line id. `PUT /orders/{id}` stores any value there."""
    units = Counter[str]()
    named = adjustment.get("line_items")
    for each in named if isinstance(named, list | tuple) else ():
        match each:
            case {"id": str(id_), "quantity": int(quantity)}:
                units[id_] += abs(quantity)
    return units


def _shares(adjustment: Mapping[str, Any], order: Order, tax: OrderTax, left: _Rows) -> _Rows:
    """Spread a refund over the units that it names, their shipping, all shipping, and then all that is left."""
    refundable = [sum(row) for row in left]
    units, count = units_in(adjustment), len(order.line_items)
    of_units = [
        _divided_up(sum(taxed.amounts) * units[line.id], line.quantity.original)
        for line, taxed in zip(order.line_items, tax.lines[:count], strict=True)
    ]
    shipping = refundable[count:]
    own_shipping = [
        amount if share.shipping_of and units[share.shipping_of] else 0
        for share, amount in zip(tax.lines[count:], shipping, strict=True)
    ]
    stages = [refundable]
    if any(of_units):
        stages = [of_units + [0] * len(shipping), of_units + own_shipping, of_units + shipping, refundable]
    amount, taken = refunded_in([adjustment]), [0] * len(left)
    for limits in stages:
        room = [min(limit, most) - used for limit, most, used in zip(limits, refundable, taken, strict=True)]
        more = apportion(min(amount - sum(taken), sum(room)), room)
        taken = [used + added for used, added in zip(taken, more, strict=True)]
    return [apportion(gross, row) for gross, row in zip(taken, left, strict=True)]


def _divided_up(dividend: int, divisor: int) -> int:
    return -(-dividend // divisor)


def _without(left: _Rows, taken: _Rows) -> _Rows:
    return [[had - gone for had, gone in zip(*rows, strict=True)] for rows in zip(left, taken, strict=True)]


def _refund(adjustment: Mapping[str, Any], shares: _Rows) -> TaxRefund:
    return TaxRefund(
        id=str(adjustment.get("id")),
        occurred_at=str(adjustment.get("occurred_at")),
        amount=refunded_in([adjustment]),
        tax=sum(sum(taxes) for _, *taxes in shares),
        lines=tuple([tuple(row) for row in shares]),
    )


def _itemized(adjustment: dict[str, Any], refund: TaxRefund | None) -> dict[str, Any]:
    """Show a refund's tax below its total. The protocol's schema allows no negative entry of the type `tax`."""
    if refund is None or not refund.tax:
        return adjustment
    lines = [
        {"display_text": "Net", "amount": refund.tax - refund.amount},
        {"display_text": "Tax", "amount": -refund.tax},
    ]
    total = {"type": "total", "amount": -refund.amount, "lines": lines}
    itemized: dict[str, Any] = read_back({**adjustment, "totals": [total]})
    return itemized
