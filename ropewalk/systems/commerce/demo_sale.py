"""The flash sale of commerce's demonstrations: simulated buyers, and the check of the shop's books.

Each buyer looks at the lamp and its stock, and buys one if any is left. A request without a response is repeated,
with the same idempotency key.

Checked by: tests/systems/commerce/test_demo.py
"""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from http import HTTPStatus
from itertools import count
from time import perf_counter
from typing import Any, Final
from urllib.parse import urlsplit
from uuid import uuid4

import httpx
import msgspec
from rich.console import Console

from ropewalk.cli import DemoNode, LiveDemo, print_figures, print_json, progress
from ropewalk.console import Chart
from ropewalk.errors import invariant
from ropewalk.host import background_tasks, open_tasks
from ropewalk.runtime import IDEMPOTENCY_KEY, Fact

SHOP_ENVIRONMENT: Final = {"SIMULATION_SECRET": "demo"}

_POLL_S: Final = 0.05
_SKU: Final = "lamp"
_GOODS: Final = "Handle,Title,Variant SKU,Variant Price,Variant Inventory Qty\nlamp,Lamp,lamp,49.00,{}\n"
_SHOP: Final = {
    "shipping_rates": [{"id": "post", "country": "default", "service_level": "standard", "price": 0, "title": "Post"}]
}
_METHOD: Final = {
    "type": "shipping",
    "destinations": [{"id": "home", "address_country": "US"}],
    "selected_destination_id": "home",
    "groups": [{"selected_option_id": "post"}],
}
_BASKET: Final = json.dumps(
    {"line_items": [{"item": {"id": _SKU}, "quantity": 1}], "fulfillment": {"methods": [_METHOD]}}
).encode()
_CARD: Final = {"handler_id": "mock_payment_handler", "credential": {"type": "token", "token": "success_token"}}
_PAYMENT: Final = json.dumps({"payment": {"instruments": [_CARD]}}).encode()


class Sold(msgspec.Struct, frozen=True):
    """The results of the sale. `oversold` counts orders beyond the available units."""

    buyers: int
    seconds: float
    units_gone: int
    orders: int
    captured: int
    refused: int
    oversold: int
    killed: str
    requests: Mapping[str, int]


class Sale:
    """The buyers, who send their requests to `entrances`. The stock and the books are reached through `shop`."""

    def __init__(
        self, demo: LiveDemo, shop: httpx.AsyncClient, entrances: Sequence[DemoNode], *, buyers: int, units: int
    ) -> None:
        self.buyers = buyers
        self.units = units
        self.sold = 0
        self.refused = 0
        self.result: Sold | None = None
        self.responses = Chart("Slowest response", "ms", is_log=True)
        self._demo = demo
        self._shop = shop
        self._entrances = entrances
        self._seconds = 0.0
        self._units_gone = 0

    @property
    def headline(self) -> str:
        """The state of the sale in a few words."""
        oversold = f", {self.result.oversold or 'none'} oversold" if self.result else ""
        return f"{self.sold:,} of {self.units:,} lamps sold{oversold}"

    def facts(self) -> list[Fact]:
        """Return the buyers' counts, and after the sale the shop's."""
        facts = [
            Fact("Buyers answered", f"{self.sold + self.refused:,}", f"of {self.buyers:,}"),
            Fact("Refused", f"{self.refused:,}", "because none was left"),
        ]
        if result := self.result:
            facts += [
                Fact("Units gone from stock", f"{self._units_gone:,}", "at the last check"),
                Fact("Orders in the rush", f"{result.orders:,}", f"with {result.captured:,} captured payments"),
            ]
        return facts

    async def fill(self) -> None:
        """Set the shop up, with its lamps."""
        await self._change("PUT", "/shop", json.dumps(_SHOP))
        await self._change("POST", "/catalogue", _GOODS.format(self.units))

    @asynccontextmanager
    async def running(self, *, at_once: int) -> AsyncIterator[None]:
        """Let the buyers in. The end of the block waits for the last."""
        waiting = iter(range(self.buyers))
        began_s = perf_counter()
        async with background_tasks(self._show_progress()), open_tasks() as tasks:
            for _ in range(at_once):
                tasks.create_task(self._serve(waiting))
            yield
        self._seconds = perf_counter() - began_s

    async def wait_sold(self, units: int) -> None:
        """Wait until so many units are sold, or no buyer is left."""
        while self.sold < units and self.sold + self.refused < self.buyers:
            await asyncio.sleep(_POLL_S)

    async def audit(self, *, killed: DemoNode, edges: Sequence[DemoNode]) -> Sold:
        """Read the shop's books after the sale."""
        captured = [each async for each in self._payments() if each["state"] == "captured"]
        orders = len({each["order_id"] for each in captured})
        self.result = Sold(
            buyers=self.buyers,
            seconds=round(self._seconds, 1),
            units_gone=await self._count_units_gone(),
            orders=orders,
            captured=len(captured),
            refused=self.refused,
            oversold=max(0, orders - self.units),
            killed=killed.url,
            requests={edge.url: edge.traffic.total for edge in edges},
        )
        return self.result

    async def browse(self) -> None:
        """Look at the lamp once."""
        with closing(_Connections()) as connections:
            await self._ask(connections, 0, "GET", f"/variants/{_SKU}")

    async def race(self) -> str:
        """Deliver one more lamp, let two buyers race for it, and check the stock."""
        delivery = {"kind": "receive", "quantity": 1, "reason": "delivery"}
        await self._change("POST", f"/stock/{_SKU}/movements", json.dumps(delivery))
        self.units += 1
        self.buyers += 2
        async with open_tasks() as tasks:
            for number in range(2):
                tasks.create_task(self._serve(iter([number])))
        gone = await self._count_units_gone()
        invariant(self.sold <= self.units, "nothing is oversold", sold=self.sold, units=self.units)
        invariant(gone == self.sold, "each purchase takes one unit", gone=gone, sold=self.sold)
        return "Two buyers race for each new lamp. None is oversold, and the stock matches the purchases."

    async def _show_progress(self) -> None:
        with progress(self._demo.console) as bars:
            bar = bars.add_task("buyers", total=self.buyers, told="")
            while True:
                bars.update(
                    bar, completed=self.sold + self.refused, told=f"sold {self.sold:,}  refused {self.refused:,}"
                )
                await asyncio.sleep(_POLL_S)

    async def _serve(self, buyers: Iterator[int]) -> None:
        with closing(_Connections()) as connections:
            for number in buyers:
                if await self._buys(connections, number):
                    self.sold += 1
                else:
                    self.refused += 1

    async def _buys(self, connections: _Connections, number: int) -> bool:
        """Simulate one buyer, and return True if the purchase succeeds."""
        await self._ask(connections, number, "GET", f"/variants/{_SKU}")
        _, stock = await self._ask(connections, number, "GET", f"/stock/{_SKU}")
        if stock["available"] == 0:
            return False
        status, begun = await self._ask(connections, number, "POST", "/checkout-sessions", _BASKET)
        if status == HTTPStatus.CONFLICT:
            return False
        path = f"/checkout-sessions/{begun['id']}/complete"
        status, _ = await self._ask(connections, number, "POST", path, _PAYMENT)
        return status == HTTPStatus.OK

    async def _ask(
        self, connections: _Connections, number: int, method: str, path: str, body: bytes = b""
    ) -> tuple[int, Any]:
        """Send a request. If it fails, retry at the next entrance with the same idempotency key."""
        key = str(uuid4())
        turns = count(number)

        async def attempt() -> tuple[int, Any]:
            failures = []
            for _ in self._entrances:
                entrance = self._entrances[next(turns) % len(self._entrances)]
                try:
                    status, content = await connections.ask(entrance.url, f"{method} {path}", body, key=key)
                except (OSError, asyncio.IncompleteReadError) as error:
                    failures.append(f"{entrance.name} did not answer: {error}")
                    continue
                entrance.traffic.add()
                if status < HTTPStatus.INTERNAL_SERVER_ERROR:
                    return status, json.loads(content)
                failures.append(f"{entrance.name} answered {status}: {content.decode(errors='replace')}")
            raise httpx.HTTPError("; ".join(failures))

        began_s = perf_counter()
        response = await self._demo.until(f"an answer to {method} {path}", attempt)
        self.responses.add(1_000 * (perf_counter() - began_s))
        return response

    async def _change(self, method: str, path: str, body: str) -> None:
        response = await self._shop.request(method, path, content=body, headers={IDEMPOTENCY_KEY: str(uuid4())})
        invariant(response.is_success, "the shop takes its goods", answer=response.text[:500])

    async def _count_units_gone(self) -> int:
        stock = (await self._shop.get(f"/stock/{_SKU}")).raise_for_status().json()
        self._units_gone = self.units - int(stock["on_hand"])
        return self._units_gone

    async def _payments(self) -> AsyncIterator[Any]:
        after: str | None = "0"
        while after is not None:
            page = (await self._shop.get("/payments", params={"after": after, "limit": 1_000})).json()
            for payment in page["items"]:
                yield payment
            after = page["next"]


class _Connections:
    """A minimal HTTP client with one connection per edge node. A full client would use more CPU than the shop."""

    def __init__(self) -> None:
        self._open: dict[str, tuple[asyncio.StreamReader, asyncio.StreamWriter]] = {}

    async def ask(self, edge: str, what: str, body: bytes, *, key: str) -> tuple[int, bytes]:
        """Send a request, and return the status and body. Raises OSError or IncompleteReadError."""
        if edge not in self._open:
            address = urlsplit(edge)
            self._open[edge] = await asyncio.open_connection(address.hostname, address.port)
        reader, writer = self._open[edge]
        head = f"{what} HTTP/1.1\r\nHost: shop\r\nIdempotency-Key: {key}\r\nContent-Length: {len(body)}\r\n\r\n"
        try:
            writer.write(head.encode() + body)
            told = await reader.readuntil(b"\r\n\r\n")
            size = next(line for line in told.lower().splitlines() if line.startswith(b"content-length:"))
            return int(told.split(b" ", 2)[1]), await reader.readexactly(int(size.split(b":")[1]))
        except OSError, asyncio.IncompleteReadError:
            self._open.pop(edge)[1].close()
            raise

    def close(self) -> None:
        """Close all connections."""
        for _, writer in self._open.values():
            writer.close()


def report(console: Console, sold: Sold, **more: object) -> None:
    """Print the results, and check that the books agree. `more` are further members of the JSON."""
    if console.quiet:
        print_json({**msgspec.to_builtins(sold), **more})
    edges = enumerate(sold.requests.items(), 1)
    figures: list[tuple[str, int | str]] = [
        ("buyers", f"{sold.buyers:,} in {sold.seconds:.0f} s"),
        ("units gone", sold.units_gone),
        ("orders", sold.orders),
        ("captured payments", sold.captured),
        ("refused", sold.refused),
        *(
            (f"requests to edge node {number}{', killed' if edge == sold.killed else ''}", requests)
            for number, (edge, requests) in edges
        ),
        ("oversold", "0" if sold.oversold == 0 else f"[red]{sold.oversold:,}[/]"),
    ]
    print_figures(console, "The books", figures)
    invariant(sold.oversold == 0, "nothing is oversold", orders=sold.orders)
    invariant(sold.units_gone == sold.orders == sold.captured, "units, orders and payments agree", sold=sold)
