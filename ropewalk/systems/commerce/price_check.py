"""The check that the catalogue's prices are in the minor unit of the shop's currency.

They are not if they were imported before the currency was set, or by a release that took every price for cents. Such
a price can't be converted, since the merchant may have allowed for the fault. So it is not sold, and the shop warns.

Checked by: tests/systems/commerce/test_currencies.py
"""

import asyncio
from contextlib import suppress
from typing import Final

from ropewalk.core import Finding
from ropewalk.errors import RopewalkError
from ropewalk.runtime import ServiceHandle, ask_all_stale
from ropewalk.storage import ANY_STALENESS
from ropewalk.systems.commerce.catalogue.bulk_requests import currency_of
from ropewalk.systems.commerce.catalogue.messages import GetMispriced
from ropewalk.systems.commerce.catalogue.service import NAME as CATALOGUE
from ropewalk.systems.commerce.currencies import decimals_of, is_currency, repricing_advice

_GLANCE_S: Final = 2.0

_CHECK_S: Final = 300.0
"""The pause before each check in the background. It is long, since a check reads the whole catalogue."""


async def watch_prices(shop: ServiceHandle, *, every_s: float = _CHECK_S) -> None:
    """Keep the `price_warning` on the list of what needs attention, until cancelled."""
    with shop.cluster.attention.reporting() as reporter:
        while True:
            await asyncio.sleep(every_s)
            with suppress(RopewalkError):
                if warning := await price_warning(shop):
                    reporter.report(Finding.from_text("prices", shop.name, warning))
                else:
                    reporter.clear()


async def price_warning(shop: ServiceHandle) -> str:
    """Return a warning about the shop's currency or prices, or an empty string. It reads this node's replicas."""
    currency = await currency_of(shop, level=ANY_STALENESS, deadline_s=_GLANCE_S)
    if not is_currency(currency):
        return f"The shop's currency {currency} is not in ISO 4217. Correct it with PUT /shop."
    (count,) = await ask_all_stale(shop.companions[CATALOGUE].partitions, GetMispriced(decimals_of(currency)), int)
    warning = f"Variants that are not sold because of their price's unit: {count:,}. {repricing_advice(currency)}"
    return warning if count else ""
