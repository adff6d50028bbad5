"""`ropewalk demo commerce`: 50,000 buyers want 1,000 lamps, through three edge nodes, one of which is killed.

Each buyer looks at the lamp and its stock, and buys one if any is left. A buyer whose edge node does not respond
retries at another, with the same idempotency key.

Checked by: tests/systems/commerce/test_demo.py
"""

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack
from http import HTTPStatus
from time import perf_counter
from typing import Any, Final
from urllib.parse import urlsplit
from uuid import uuid4

import httpx
import msgspec
from rich.console import Console

from ropewalk.cli import DemoRun, demo_folder, print_figures, print_json, progress, start_process
from ropewalk.console import serving_demo
from ropewalk.errors import NotAccepted, invariant
from ropewalk.http import async_http_client
from ropewalk.runtime import Fact, Panel, Rows
from ropewalk.systems.payments.cli.compile_progress import compile_ledger

UNITS: Final = 1_000
BUYERS: Final = 50_000

_EDGES: Final = 3
_AT_ONCE: Final = 64
_ANSWER_S: Final = 20.0
_SHOWN_EVERY_S: Final = 0.1
_TRIES: Final = 10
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
_SECRET: Final = {"SIMULATION_SECRET": "demo"}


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


class _Sale:
    """The simulated buyers, and counts of their requests and outcomes."""

    def __init__(self, *, buyers: int, units: int) -> None:
        self.buyers, self.units = buyers, units
        self.edges: list[str] = []
        self.requests: Counter[str] = Counter()
        self.sold = 0
        self.refused = 0
        self.killed = ""
        self.result: Sold | None = None

    def panel(self, _: str) -> Panel:
        """Return the live page: the sale so far, the edge nodes, and finally the shop's books."""
        headline = f"{self.sold:,} of {self.units:,} lamps sold"
        lead = "An edge node is killed midway. Its buyers retry at another, with the same idempotency key."
        facts = [
            Fact("Buyers answered", f"{self.sold + self.refused:,} of {self.buyers:,}"),
            Fact("Refused", f"{self.refused:,}"),
        ]
        if result := self.result:
            headline += f", {result.oversold or 'none'} oversold"
            facts += [
                Fact("Units gone from stock", f"{result.units_gone:,}"),
                Fact("Orders", f"{result.orders:,}"),
                Fact("Captured payments", f"{result.captured:,}"),
            ]
        rows = [
            (f"edge node {number}", "killed" if edge == self.killed else "up", self.requests[edge])
            for number, edge in enumerate(self.edges, 1)
        ]
        edges = Rows("Edge nodes", ("Node", "State", "Requests answered"), rows, "Starting.", (2,))
        return Panel(headline, lead, facts, [edges])

    async def run(self, buyers: "asyncio.Queue[int]") -> None:
        """Simulate buyers from the queue one at a time, until it is empty."""
        connections = _Connections()
        while not buyers.empty():
            if await self._buys(connections, buyers.get_nowait()):
                self.sold += 1
            else:
                self.refused += 1
        connections.close()

    async def _buys(self, connections: "_Connections", number: int) -> bool:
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
        self, connections: "_Connections", number: int, method: str, path: str, body: bytes = b""
    ) -> tuple[int, Any]:
        """Send a request to an edge node. If it fails, retry at another with the same idempotency key."""
        key = uuid4()
        for attempt in range(_TRIES):
            edge = self.edges[(number + attempt) % len(self.edges)]
            try:
                status, answer = await connections.ask(edge, f"{method} {path}", body, key=str(key))
            except (OSError, asyncio.IncompleteReadError):
                continue
            self.requests[edge] += 1
            if status < HTTPStatus.INTERNAL_SERVER_ERROR:
                return status, json.loads(answer)
        raise NotAccepted(f"No edge node answers {method} {path}.")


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
        except (OSError, asyncio.IncompleteReadError):
            self._open.pop(edge)[1].close()
            raise

    def close(self) -> None:
        """Close all connections."""
        for _, writer in self._open.values():
            writer.close()


def run_demo(run: DemoRun) -> None:
    """Run `ropewalk demo commerce`."""
    compile_ledger(run.console)
    asyncio.run(show_commerce(run.console, port=run.port))


async def show_commerce(console: Console, *, buyers: int = BUYERS, units: int = UNITS, port: int = 0) -> Sold:
    """Start a shop with three edge nodes, let demand exceed the stock, and check that the counts agree."""
    sale, links = _Sale(buyers=buyers, units=units), dict[str, str]()
    async with demo_folder() as folder, serving_demo("A flash sale", sale.panel, port=0, links=links.copy) as url:
        console.print(f"A shop with {units:,} lamps, three edge nodes, and {buyers:,} buyers.")
        console.print(f"Watch the sale until it ends: [bold cyan]{url}[/]")
        async with AsyncExitStack() as stack:
            words = ("up", "commerce", "--engine", f"sqlite:{folder}/data")
            shop, _ = await stack.enter_async_context(
                start_process(folder, "shop", *words, port=port, environment=_SECRET)
            )
            http = await stack.enter_async_context(async_http_client(timeout=_ANSWER_S))
            await _fill(http, shop, units)
            links["Stock and orders"] = f"{shop}/console/systems/commerce"
            edges = [
                await stack.enter_async_context(start_process(folder, f"edge-{number}", "edge", shop))
                for number in range(1, _EDGES + 1)
            ]
            sale.result = sold = await _sell(console, http, shop, dict(edges), sale)
            links.clear()
    if console.quiet:
        print_json(msgspec.to_builtins(sold))
    _tell(console, sold)
    invariant(sold.oversold == 0, "nothing is oversold", orders=sold.orders)
    invariant(sold.units_gone == sold.orders == sold.captured, "units, orders and payments agree", sold=sold)
    return sold


async def _fill(http: httpx.AsyncClient, shop: str, units: int) -> None:
    for method, path, body in (("PUT", "/shop", json.dumps(_SHOP)), ("POST", "/catalogue", _GOODS.format(units))):
        answer = await http.request(method, f"{shop}{path}", content=body.encode())
        invariant(answer.is_success, "the shop takes its goods", answer=answer.text[:500])


async def _sell(
    console: Console,
    http: httpx.AsyncClient,
    shop: str,
    edges: Mapping[str, "asyncio.subprocess.Process"],
    sale: _Sale,
) -> Sold:
    sale.edges = list(edges)
    buyers, units, waiting = sale.buyers, sale.units, asyncio.Queue[int]()
    for number in range(buyers):
        waiting.put_nowait(number)
    began_s = perf_counter()
    with progress(console) as bars:
        bar = bars.add_task("buyers", total=buyers, told="")
        async with asyncio.TaskGroup() as tasks:
            served = [tasks.create_task(sale.run(waiting)) for _ in range(_AT_ONCE)]
            while not all(each.done() for each in served):
                await asyncio.sleep(_SHOWN_EVERY_S)
                each = "  ".join(f"{sale.requests[edge]:,}" for edge in edges)
                told = f"sold {sale.sold:,}  refused {sale.refused:,}  requests per edge {each}"
                bars.update(bar, completed=sale.sold + sale.refused, told=told)
                if not sale.killed and sale.sold >= units // 2:
                    sale.killed, process = next(iter(edges.items()))
                    process.kill()
                    bars.print(f"[red]kill -9 {process.pid}[/]: edge node 1")
    seconds = perf_counter() - began_s
    stock = (await http.get(f"{shop}/stock/{_SKU}")).json()
    payments = [each async for each in _payments(http, shop)]
    captured = [each for each in payments if each["state"] == "captured"]
    orders = len({each["order_id"] for each in captured})
    return Sold(
        buyers=buyers,
        seconds=round(seconds, 1),
        units_gone=units - stock["on_hand"],
        orders=orders,
        captured=len(captured),
        refused=sale.refused,
        oversold=max(0, orders - units),
        killed=sale.killed,
        requests={edge: sale.requests[edge] for edge in edges},
    )


async def _payments(http: httpx.AsyncClient, shop: str) -> AsyncIterator[Any]:
    after: str | None = "0"
    while after is not None:
        page = (await http.get(f"{shop}/payments", params={"after": after, "limit": 1_000})).json()
        for payment in page["items"]:
            yield payment
        after = page["next"]


def _tell(console: Console, sold: Sold) -> None:
    edges = enumerate(sold.requests.items(), 1)
    figures: list[tuple[str, int | str]] = [
        ("buyers", f"{sold.buyers:,} in {sold.seconds:.0f} s"),
        ("units gone", sold.units_gone),
        ("orders", sold.orders),
        ("captured payments", sold.captured),
        ("refused", sold.refused),
        *(
            (f"requests to edge node {number}{', killed' if edge == sold.killed else ''}", count)
            for number, (edge, count) in edges
        ),
        ("oversold", "0" if sold.oversold == 0 else f"[red]{sold.oversold:,}[/]"),
    ]
    print_figures(console, "The books", figures)
