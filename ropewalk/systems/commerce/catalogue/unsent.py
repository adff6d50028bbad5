"""The units that are sold but were on the shelf at a count, which a stocktake must not put on sale again.

Orders and stock have separate logs, and buyers go on buying. When the stock applies a count, it subtracts what it
has sold since a given total of sales. So the tally must have exactly the sales that are in that total:

    1. add the orders, and the payments whose units are claimed; wait until the SKUs' partition has those sales
    2. read its totals together with its undecided reservations, and add the claimed ones
    3. repeat step 1. A sale that appears now may be on either side of step 2, so its SKUs are read again

Refunds are treated alike. Parcels that left after the count stay in the tally.

Promise:    no sale is missed, and none is subtracted twice unless its SKU is listed in `uncertain`.
Checked by: tests/systems/commerce/catalogue/test_stocktake.py
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

from ropewalk.coordination.sagas import SAGAS_MAX, State, sagas, wait_saga
from ropewalk.errors import OutcomeUnknown
from ropewalk.http import CallOptions, ask_as
from ropewalk.runtime import ServiceHandle
from ropewalk.systems.commerce.catalogue.bulk_requests import sales_and_claims, sales_of
from ropewalk.systems.commerce.stock.limits import RENAMES_MAX
from ropewalk.systems.commerce.stock.messages import Owed, Sales
from ropewalk.systems.commerce.stock.service import NAME as STOCK
from ropewalk.systems.commerce.stock.settlement import wait_for_messages
from ropewalk.systems.commerce.unsent_units import CountUnsent, UnsentUnits

_ATTEMPTS: Final = 20

_LAST_REFUND_STEPS: Final = frozenset({"close", "revoke", "restock"})
"""The steps in which a refund's units may have left their order, but are not yet back in stock."""


class UnsentTally:
    """A running count of a shop's unsent units, by current SKU."""

    def __init__(self, shop: ServiceHandle, terms: CallOptions, counted_ns: int) -> None:
        self._shop, self._stock, self._terms = shop, shop.companions[STOCK], terms
        self._counted_ns = counted_ns
        self._added, self._removed = Counter[str](), Counter[str]()
        self._orders: dict[str, Mapping[str, int]] = {}
        self._undecided: list[str] = []
        self._next = CountUnsent(0, counted_ns)
        self.uncertain: dict[str, int] = {}
        """The SKUs that were sold or refunded during every attempt, with the units that may be subtracted twice."""
        self.outdated: set[str] = set()
        """The SKUs with more movements since the count than the stock keeps."""

    async def owed(self, partition: int, committed: Mapping[str, int]) -> dict[str, Owed]:
        """Return what to subtract from the counts of a partition's SKUs, beyond the file's `committed` units."""
        if not committed:
            return {}
        owed: dict[str, Owed] = {}
        unsettled = dict.fromkeys(committed, 0)
        await self._catch_up()
        for _ in range(_ATTEMPTS):
            await self._wait_for_refunds()
            await self._wait_for_sales(partition)
            sales = await self._add_claims(partition, unsettled)
            before = {sku: (self._added[sku], self._removed[sku]) for sku in sales}
            await self._catch_up()
            unsettled = {}
            for sku, (added, removed) in before.items():
                units, totals = self._added[sku] - removed, sales[sku]
                moved = (totals.moved or 0) - min(0, units)
                owed[sku] = Owed(max(0, units - committed[sku]), totals.claimed, totals.inflow, moved)
                if totals.moved is None:
                    self.outdated.add(sku)
                if changes := self._added[sku] - added + self._removed[sku] - removed:
                    unsettled[sku] = changes
            if not unsettled:
                break
        self.uncertain |= unsettled
        return owed

    async def _catch_up(self) -> None:
        while True:
            page: UnsentUnits = await ask_as(self._shop, self._next, UnsentUnits, deadline_s=self._terms.left_s)
            await self._set(
                {id_: units for id_, units in page.orders.items() if id_ not in self._orders} | page.changed
            )
            self._undecided = [id_ for id_ in (*self._undecided, *page.undecided) if id_ not in self._orders]
            self._next = CountUnsent(page.through, self._counted_ns, page.changed_through)
            if not page.has_more:
                break
            await asyncio.sleep(0)
        for partition in sorted({*map(self._stock.partition_of, self._undecided)}):
            await self._add_claims(partition, ())

    async def _add_claims(self, partition: int, skus: Iterable[str]) -> dict[str, Sales]:
        """Add a partition's newly claimed reservations, and return the totals of `skus` at that moment."""
        ids = [each for each in self._undecided if self._stock.partition_of(each) == partition]
        sales, claims = await sales_and_claims(self._stock, partition, skus, ids, self._counted_ns)
        await self._set({each.id: {line.sku: line.quantity for line in each.lines} for each in claims})
        self._undecided = [id_ for id_ in self._undecided if id_ not in self._orders]
        return sales

    async def _set(self, orders: Mapping[str, Mapping[str, int]]) -> None:
        """Add orders by payment id, or replace their units."""
        added, removed = Counter[str](), Counter[str]()
        for id_, units in orders.items():
            change = Counter(units)
            change.subtract(self._orders.get(id_, {}))
            added.update(+change)
            removed.update(-change)
        self._orders.update(orders)
        await self._add(self._added, added)
        await self._add(self._removed, removed)

    async def _wait_for_refunds(self) -> None:
        for each in await sagas(self._shop, state=State.RUNNING, after="refund", limit=SAGAS_MAX):
            if _LAST_REFUND_STEPS.intersection(each.waits_for):
                await wait_saga(self._shop, each.id, deadline_s=self._terms.left_s)

    async def _wait_for_sales(self, partition: int) -> None:
        """Wait until a partition has the messages that the others have sent it so far."""
        try:
            async with asyncio.timeout(self._terms.left_s):
                for sender in range(len(self._stock.partitions)):
                    await wait_for_messages(self._stock, sender, partition)
        except TimeoutError:
            name = self._stock.partitions[partition].log_name
            raise OutcomeUnknown(f"The stocktake is incomplete: {name} is behind. Repeat it.") from None

    async def _add(self, total: Counter[str], units: Mapping[str, int]) -> None:
        """Add units under the SKUs that they have now. An order keeps the SKU that it was placed with."""
        for _ in range(RENAMES_MAX):
            renamed = Counter[str]()
            for sku, (_, successor) in (await sales_of(self._stock, units)).items():
                (renamed if successor else total)[successor or sku] += units[sku]
            if not renamed:
                return
            units = renamed
