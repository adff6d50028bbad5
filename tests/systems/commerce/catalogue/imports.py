"""A shop for tests that import files into it."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from ropewalk.systems.commerce.service import commerce_with
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx

HEAD = "Handle,Title,Option1 Name,Option1 Value,Variant SKU,Variant Price,Variant Inventory Qty"


class Merchant:
    """A client of one shop."""

    def __init__(self, client: httpx.AsyncClient) -> None:
        self.client = client

    async def load(self, *rows: str, more: str = "", query: str = "") -> Any:
        """Import rows with the columns `HEAD` and `more`, and return the result."""
        return await self.upload(f"/catalogue{query}", HEAD + more, *rows)

    async def upload(self, path: str, *lines: str) -> Any:
        return (await self.client.post(path, content="\n".join(lines))).json()

    async def get(self, path: str) -> Any:
        """Return the response's JSON, or None if nothing is found."""
        response = await self.client.get(path)
        return None if response.status_code == httpx.codes.NOT_FOUND else response.json()

    async def skus(self, handle: str) -> list[str]:
        return [each["sku"] for each in (await self.get(f"/products/{handle}"))["variants"]]

    async def available(self, sku: str) -> int:
        return int((await self.get(f"/stock/{sku}"))["available"])

    async def reserve(self, sku: str, quantity: int) -> str | None:
        """Return the path of a new reservation, or None if it is refused."""
        response = await self.client.post("/reservations", json={"lines": [{"sku": sku, "quantity": quantity}]})
        return f"/reservations/{response.json()['id']}" if response.is_success else None

    async def export(self) -> str:
        return (await self.client.get("/catalogue")).text


def run(check: Callable[[Merchant], Awaitable[None]], *, partitions: int = 1) -> None:
    """Run a check against a new shop."""

    async def main() -> None:
        async with client_of(commerce_with(partitions=partitions)) as (client, _):
            await check(Merchant(client))

    asyncio.run(main())


def errors(result: Any) -> list[tuple[int, str]]:
    return [(each["line"], each["column"]) for each in result["errors"]]
