"""Buyers who complete checkouts: `python -m benchmarks.commerce.checkout_client URL SECONDS CONNECTIONS HANDLER`.

One connection a buyer, who begins a checkout, pays for it, and begins the next. What it counts as a request is a
whole checkout.
"""

import asyncio
import json
import sys
from functools import partial
from http import HTTPStatus
from uuid import uuid4

from benchmarks.loads.http_callers import Connection, call_for

SIMULATED = "mock_payment_handler"
"""The handler of simulated payments."""

_METHOD = {
    "type": "shipping",
    "destinations": [{"id": "home", "address_country": "US"}],
    "selected_destination_id": "home",
    "groups": [{"selected_option_id": "post"}],
}
_BASKET = json.dumps(
    {"line_items": [{"item": {"id": "lamp"}, "quantity": 1}], "fulfillment": {"methods": [_METHOD]}}
).encode()


def payment_by(handler: str) -> bytes:
    """Return the request that pays with a card through a payment handler."""
    card = {"handler_id": handler, "credential": {"type": "token", "token": "success_token"}}
    return json.dumps({"payment": {"instruments": [card]}}).encode()


async def buy(payment: bytes, connection: Connection) -> bool:
    """Begin a checkout and pay for it; return whether it was completed."""
    _, begun = await connection.post("/checkout-sessions", _BASKET, key=f"{uuid4()}")
    path = f"/checkout-sessions/{json.loads(begun)['id']}/complete"
    status, checkout = await connection.post(path, payment, key=f"{uuid4()}")
    return status == HTTPStatus.OK and b'"status":"completed"' in checkout


if __name__ == "__main__":
    url, seconds, connections, handler = sys.argv[1:]
    asyncio.run(call_for(float(seconds), url, connections=int(connections), call=partial(buy, payment_by(handler))))
