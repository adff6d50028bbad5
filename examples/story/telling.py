"""The whole story: everything happens at once, as it does."""

import asyncio

from ropewalk.coordination.sagas import working
from ropewalk.http import connect

from .books import Books, read_books
from .shop import buy, open_shop
from .systems import Say, System, opened
from .till import open_till

LAMPS = 30
LAST_LAMPS = 5
BUYERS = 100


async def tell(
    shop_url: str,
    bank_url: str,
    carrier_url: str,
    warehouse_url: str,
    *,
    say: Say,
    lamps: int = LAMPS,
    buyers: int = BUYERS,
    pause_s: float = 0.0,
) -> Books:
    """Sell all lamps, bring them home, and return the books. The first buyer has an empty card.

    Buyers come `pause_s` apart, until all the others rush for the last lamps.
    """
    cards = [f"card-{number + 1}" for number in range(buyers)]
    async with (
        opened(shop_url) as shop,
        opened(bank_url) as bank,
        opened(carrier_url) as carrier,
        opened(warehouse_url) as warehouse,
        connect([bank_url]) as ledger,
    ):
        till = await open_till(ledger, cards, empty=cards[0])
        await open_shop(shop, lamps)
        async with working(shop_url, till.tasks):
            await buy(shop, cards[0], say)
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(watch(warehouse, say, orders=lamps))
                for number, card in enumerate(cards[1:]):
                    if number < lamps - LAST_LAMPS:
                        await asyncio.sleep(pause_s)
                    tasks.create_task(buy(shop, card, say))
        return await read_books(shop, bank, carrier, lamps=lamps)


async def watch(warehouse: System, say: Say, *, orders: int) -> None:
    """Report the warehouse's events until all orders are delivered, and the late report has come."""
    kinds: list[str] = []
    async for event in warehouse.events("/events/0"):
        say(event["kind"], event["subject"])
        kinds.append(event["kind"])
        if kinds.count("delivered") == orders and "reported late" in kinds:
            return
