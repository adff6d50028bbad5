"""The shop has a few lamps left, and many buyers want one at once."""

import asyncio
from secrets import token_hex

from .systems import Say, System

CENTS = 49_00
LAMPS = "Handle,Title,Variant SKU,Variant Price,Variant Inventory Qty\nlamp,Lamp,lamp,49.00,{}\n"
POST = {"id": "post", "country": "default", "service_level": "standard", "price": 0, "title": "Post"}
HOME = {
    "type": "shipping",
    "destinations": [{"id": "home", "address_country": "US"}],
    "selected_destination_id": "home",
    "groups": [{"selected_option_id": "post"}],
}
BASKET = {"line_items": [{"item": {"id": "lamp"}, "quantity": 1}], "fulfillment": {"methods": [HOME]}}


async def open_shop(shop: System, lamps: int) -> None:
    """Put lamps in stock."""
    await shop.do("PUT", "/shop", {"shipping_rates": [POST]})
    await shop.do("POST", "/catalogue", LAMPS.format(lamps))


async def buy(shop: System, card: str, say: Say) -> None:
    """Try to buy a lamp, until there are none.

    While others pay, all lamps may be taken, but not sold. If a card is refused, its lamp comes back.
    All that is asked here, and all that it causes in any system, has one trace.
    """
    id_ = token_hex(16)
    trace = {"traceparent": f"00-{id_}-{token_hex(8)}-01"}
    while (lamps := await shop.do("GET", "/stock/lamp"))["on_hand"]:
        if not lamps["available"]:
            await asyncio.sleep(2)
            continue
        basket = await shop.ask("POST", "/checkout-sessions", BASKET, trace=trace)
        if not basket.is_success:
            continue
        credential = {"type": "token", "token": card}
        payment = {"payment": {"instruments": [{"handler_id": "bank", "credential": credential}]}}
        say("paying", basket.json()["id"])
        paid = await shop.ask("POST", f"/checkout-sessions/{basket.json()['id']}/complete", payment, trace=trace)
        if paid.is_success:
            return say("bought", id_)
        if paid.status_code == 402:
            return say("refused", card)
    return say("too late", card)
