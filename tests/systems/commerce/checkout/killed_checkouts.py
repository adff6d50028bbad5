"""Checkouts that are killed at each record of their sagas: the shop's, its stock's and its ledger's.

python -m tests.systems.commerce.checkout.killed_checkouts FOLDER
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from ropewalk.coordination.sagas.client import sagas, wait_saga
from ropewalk.http.application import edge_of
from ropewalk.runtime.node.node import Node
from ropewalk.systems.commerce.service import commerce
from tests.support import patient_httpx as httpx
from tests.support.killed import Story, die_at_each_record
from tests.systems.commerce.checkout.shops import lines, open_shop, paying, shipping

os.environ["SIMULATION_SECRET"] = "s3cret"


@asynccontextmanager
async def client_of(node: Node) -> AsyncIterator[httpx.AsyncClient]:
    """A client that calls the node's application itself: some hundred processes would each start a server."""
    transport = httpx.ASGITransport(edge_of({node.name: node}))
    async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as client:
        yield client


async def prepare(node: Node) -> None:
    async with client_of(node) as client:
        await open_shop(client)


async def buy(client: httpx.AsyncClient) -> int:
    """Complete a checkout of a pot, always under the same keys; return the status."""
    body = {"line_items": lines(pot=1), "fulfillment": shipping()}
    begun = await client.post("/checkout-sessions", json=body, headers={"idempotency-key": "begins"})
    path = f"/checkout-sessions/{begun.json()['id']}/complete"
    return (await client.post(path, json=paying(), headers={"idempotency-key": "pays"})).status_code


async def work(node: Node) -> None:
    async with client_of(node) as client:
        await buy(client)


async def look(node: Node) -> dict[str, Any]:
    """What the next start comes to by itself, and what asking again tells."""
    for each in await sagas(node):
        await wait_saga(node, each.id)
    async with client_of(node) as client:
        return {"at rest": await _books(client), "told": await buy(client), "in the end": await _books(client)}


async def _books(client: httpx.AsyncClient) -> list[int]:
    """Units that are gone and reserved, orders, and payments that were captured."""
    stock = (await client.get("/stock/pot")).json()
    payments = (await client.get("/payments")).json()["items"]
    captured = [each for each in payments if each["state"] == "captured"]
    orders = [await client.get(f"/orders/{each['order_id']}") for each in captured]
    assert {each["state"] for each in payments} <= {"captured", "voided"}, payments
    return [2 - stock["on_hand"], stock["reserved"], sum(each.is_success for each in orders), len(captured)]


if __name__ == "__main__":
    die_at_each_record(Story(commerce, prepare, work, look))
