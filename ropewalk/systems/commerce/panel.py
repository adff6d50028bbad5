"""The console panel of commerce: what is in stock, reserved and sold out, and the orders to send.

Checked by: tests/console/test_systems.py
"""

from typing import Final

from ropewalk.console import pluralize
from ropewalk.runtime import Fact, Panel, Rows, ServiceHandle, ask_all_stale
from ropewalk.systems.commerce.checkout.messages import ListNewestUnsent, OrderRow
from ropewalk.systems.commerce.currencies import amount_text
from ropewalk.systems.commerce.price_check import price_warning
from ropewalk.systems.commerce.stock.messages import GetTotals, Totals
from ropewalk.systems.commerce.stock.service import NAME as STOCK

PRIVATE: Final = frozenset(
    {"buyer", "email", "phone_number", "first_name", "last_name", "street_address", "credential"}
)
"""The fields with buyers' personal and payment data."""

_LISTED: Final = 20


async def show(service: ServiceHandle) -> Panel:
    """Return the panel of a shop."""
    found = await ask_all_stale(service.companions[STOCK].partitions, GetTotals(_LISTED), Totals)
    scarcest = sorted([(available, sku) for each in found for sku, available in each.scarcest])[:_LISTED]
    reserved, out = sum(each.reserved for each in found), sum(1 for available, _ in scarcest if available <= 0)
    on_hand = sum(each.on_hand for each in found)
    facts = [
        Fact("SKUs", f"{sum(each.skus for each in found):,}"),
        Fact("Units on hand", f"{on_hand:,}"),
        Fact("Units reserved", f"{reserved:,}", "They can't be sold to others."),
    ]
    rows = [(sku, available) for available, sku in scarcest]
    tables = [Rows("Least in stock", ("SKU", "Available"), rows, "No products yet.", (1,))]
    (unsent,) = await ask_all_stale(service.partitions, ListNewestUnsent(_LISTED), list[OrderRow])
    orders = [
        (each.id, each.status, each.unsent, f"{amount_text(each.total, each.currency)} {each.currency}")
        for each in unsent
    ]
    headings = ("Order", "Status", "Units to send", "Total")
    tables.append(Rows("Newest orders to send", headings, orders, "Nothing to send.", (2, 3)))
    if warning := await price_warning(service):
        return Panel("Check the currency and the prices", warning, facts, tables, needs_look=True)
    skus = f"{out} or more SKUs" if out == _LISTED else pluralize(out, "SKU")
    headline = f"{skus} sold out" if out else f"{pluralize(on_hand, 'unit')} on hand"
    return Panel(headline, "Nothing is sold twice: each unit is reserved first.", facts, tables)
