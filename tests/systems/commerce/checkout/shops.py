"""A flower shop for tests, and an agent that buys there."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any
from uuid import uuid4

from ropewalk.systems.commerce.service import commerce
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx

SHOP: Mapping[str, Any] = {
    "agents": ["localhost", "127.0.0.1"],
    "shipping_rates": [
        {"id": "post", "country": "default", "service_level": "standard", "price": 500, "title": "Post"},
        {"id": "van", "country": "US", "service_level": "express", "price": 1500, "title": "Van"},
        {"id": "plane", "country": "default", "service_level": "express", "price": 2500, "title": "Plane"},
    ],
    "discounts": [
        {"code": "TENTH", "type": "percentage", "value": 10, "title": "A tenth off"},
        {"code": "FIFTH", "type": "percentage", "value": 20, "title": "A fifth off"},
        {"code": "FIVE", "type": "fixed", "value": 500, "title": "Five off"},
    ],
    "promotions": [{"type": "free_shipping", "min_subtotal": 10000}, {"type": "free_shipping", "skus": ["pot"]}],
    "customers": [
        {
            "email": "ada@example.com",
            "name": "Ada",
            "addresses": [{"id": "home", "street_address": "1 Quay", "address_country": "US"}],
        }
    ],
}

GOODS = "Handle,Title,Variant SKU,Variant Price,Variant Inventory Qty\nrose,Rose,rose,35.00,9\npot,Pot,pot,15.00,2\n"


@asynccontextmanager
async def shop_client(**options: Any) -> AsyncIterator[httpx.AsyncClient]:
    """Open a shop with nine roses and two pots, and yield a client of it."""
    async with client_of(commerce, **options) as (client, _):
        await open_shop(client)
        yield client


async def open_shop(client: httpx.AsyncClient) -> None:
    """Set a shop up, and import its goods."""
    assert (await client.put("/shop", json=SHOP)).is_success
    imported = await client.post("/catalogue", content=GOODS.encode())
    assert (imported.json()["variants"], imported.json()["errors"]) == (2, [])


def shipping(country: str = "US", option: str = "post") -> dict[str, Any]:
    """Return a fulfillment that is complete."""
    destination = {"id": "there", "address_country": country, "street_address": "2 Pier"}
    method = {
        "type": "shipping",
        "destinations": [destination],
        "selected_destination_id": "there",
        "groups": [{"selected_option_id": option}],
    }
    return {"methods": [method]}


def lines(**quantities: int) -> list[dict[str, Any]]:
    """Return the lines of a checkout."""
    return [{"item": {"id": sku}, "quantity": quantity} for sku, quantity in quantities.items()]


def paying(token: str = "success_token") -> dict[str, Any]:
    """Return a body that pays with a token."""
    credential = {"type": "token", "token": token}
    return {"payment": {"instruments": [{"handler_id": "mock_payment_handler", "credential": credential}]}}


async def begin(client: httpx.AsyncClient, **quantities: int) -> str:
    """Begin a checkout that can be completed, and return its path."""
    body = {"line_items": lines(**quantities), "fulfillment": shipping()}
    answer = await client.post("/checkout-sessions", json=body, headers={"idempotency-key": str(uuid4())})
    assert answer.status_code == httpx.codes.CREATED, answer.text
    return f"/checkout-sessions/{answer.json()['id']}"
