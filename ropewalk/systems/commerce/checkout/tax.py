"""Adds tax to a priced checkout.

    added to prices                 included in them
    subtotal  10000                 subtotal  11900
    tax        1900  VAT 19%        total     11900  Total, including 19.00 EUR tax
    total     11900                   lines: Net 10000, VAT 19% 1900

An agent must not complete a checkout whose entries don't add up to its total. So included tax is no entry, but
itemizes the total. Discounts are spread over the lines by value, and each line's tax is rounded half up. Shipping
is one more line or, if it follows the goods, one for each shipped line.

Promise:    a checkout is not ready until its address decides its rates; its tax lines add up to its total.
Checked by: tests/systems/commerce/checkout/test_tax.py
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from ropewalk.systems.commerce.checkout.documents import Address, Checkout, Note, SubLine, Total, sum_of
from ropewalk.systems.commerce.checkout.pricing import INCOMPLETE
from ropewalk.systems.commerce.checkout.tax_index import LocalTax, UnclearAddress
from ropewalk.systems.commerce.checkout.tax_rates import LocalRate, rates_for
from ropewalk.systems.commerce.checkout.tax_records import OrderTax, TaxAmount, TaxLine, apportion, line_discounts
from ropewalk.systems.commerce.currencies import amount_text

_MILLION: Final = 1_000_000


def taxed_address(checkout: Checkout, tax_codes: Mapping[str, str], billing: Address | None) -> Address | None:
    """Return the address that decides a checkout's tax, which is `billing` if nothing is shipped.

    Return None if the checkout already asks for a shipping address, or needs no address at all.
    """
    if checkout.fulfillment is not None:
        [method] = checkout.fulfillment.methods
        return None if method.selected is None else method.selected.address
    if checkout.status == INCOMPLETE or not tax_codes or not sum_of(checkout.totals, "total"):
        return None
    return billing or Address()


def with_tax(
    checkout: Checkout, address: Address, local: LocalTax | UnclearAddress, tax_codes: Mapping[str, str]
) -> tuple[Checkout, OrderTax | None]:
    """Return a checkout with tax in its totals, and that tax. If its address is unclear, it is incomplete.

    `tax_codes` has the SKUs that are not exempt.
    """
    if isinstance(local, UnclearAddress):
        return _asking_for(checkout, local, address), None
    tax = _tax_of(checkout, local, tax_codes)
    return replace(checkout, totals=_totals(checkout, tax)), tax


def _address_field(checkout: Checkout, field: str) -> tuple[str, str]:
    """Return the kind of the address that decides the tax, and the path of one of its fields."""
    if checkout.fulfillment is None:
        return "billing", f"$.payment.instruments[*].billing_address.{field}"
    [method] = checkout.fulfillment.methods
    return "shipping", f"$.fulfillment.methods[0].destinations[{method.destinations.index(method.selected)}].{field}"


def _asking_for(checkout: Checkout, unclear: UnclearAddress, address: Address) -> Checkout:
    kind, path = _address_field(checkout, unclear.field)
    if any(each.path == path for each in checkout.messages):
        return checkout
    code = "invalid" if getattr(address, unclear.field).strip() else "missing"
    content = f"Tax depends on the {kind} address's {unclear.field}, which is {code}. {unclear.advice}"
    error = Note("error", code, path, content, "recoverable")
    return replace(checkout, status=INCOMPLETE, messages=(error, *checkout.messages))


def _tax_of(checkout: Checkout, local: LocalTax, tax_codes: Mapping[str, str]) -> OrderTax:
    values: dict[str, int] = {}
    rates: dict[str, list[LocalRate]] = {}
    for line, discount in zip(checkout.line_items, line_discounts(checkout), strict=True):
        values[line.id] = line.item.price * line.quantity - discount
        code = tax_codes.get(line.item.id)
        rates[line.id] = [] if code is None else rates_for(local.rates, code, overriding=local.overriding)
    lines = [_line(id_, value, rates[id_], included=local.included) for id_, value in values.items()]

    shipping = sum_of(checkout.totals, "fulfillment")
    on_shipping = [each for each in rates_for(local.rates, "") if each.on_shipping and shipping]
    if not on_shipping or not local.shipping_follows_goods:
        return OrderTax(local.included, (*lines, _line(None, shipping, on_shipping, included=local.included)))
    titles = {each.title for each in on_shipping}
    for id_, share in _shipping_shares(checkout, values):
        of_goods = [each for each in rates[id_] if each.title in titles]
        lines.append(replace(_line(None, share, of_goods, included=local.included), shipping_of=id_))
    return OrderTax(local.included, tuple(lines))


def _shipping_shares(checkout: Checkout, values: Mapping[str, int]) -> Iterator[tuple[str, int]]:
    """Yield each shipped line's id and its share of its parcel's price: by value, or equal if all goods are free."""
    methods = checkout.fulfillment.methods if checkout.fulfillment else ()
    for group in (group for method in methods for group in method.groups):
        for option in group.options:
            if option.id == group.selected_option_id:
                weights = [values[id_] for id_ in group.line_item_ids]
                shares = apportion(sum_of(option.totals, "total"), weights if any(weights) else [1] * len(weights))
                yield from zip(group.line_item_ids, shares, strict=True)


def _line(id_: str | None, price: int, rates: Sequence[LocalRate], *, included: bool) -> TaxLine:
    millionths = [each.millionths for each in rates]
    if included:
        amounts = apportion(_rounded(price * sum(millionths), _MILLION + sum(millionths)), millionths)
        net = price - sum(amounts)
    else:
        amounts = [_rounded(price * each, _MILLION) for each in millionths]
        net = price
    taxes = [
        TaxAmount(each.title, each.percent_text, each.country, each.region, amount)
        for each, amount in zip(rates, amounts, strict=True)
    ]
    return TaxLine(id_, net, tuple(taxes))


def _rounded(dividend: int, divisor: int) -> int:
    return (2 * dividend + divisor) // (2 * divisor)


def _totals(checkout: Checkout, tax: OrderTax) -> tuple[Total, ...]:
    if not tax.charged:
        return checkout.totals
    *parts, total = checkout.totals
    amounts = Counter[str]()
    for line in tax.lines:
        amounts += Counter({f"{each.title} {each.percent}%": each.amount for each in line.taxes})
    if not tax.included:
        added = [Total("tax", amount, label) for label, amount in amounts.items()]
        return *parts, *added, Total("total", total.amount + tax.charged)
    # Agents must show this text, but need not show the lines.
    text = f"Total, including {amount_text(tax.charged, checkout.currency)} {checkout.currency} tax"
    lines = [SubLine(label, amount) for label, amount in amounts.items()]
    return *parts, Total("total", total.amount, text, (SubLine("Net", total.amount - tax.charged), *lines))
