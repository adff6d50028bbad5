"""`ropewalk up commerce --workers`: a whole shop, whichever worker a connection reaches."""

import asyncio
import os
import signal
from collections import Counter
from pathlib import Path

from ropewalk.coordination.sagas import working
from ropewalk.replication.caches.edge_node import open_edge
from ropewalk.storage.caches.urls import open_cache
from tests.cli.running import running
from tests.support import patient_httpx as httpx
from tests.support.waiting import until

BUYERS, UNITS = 24, 20
POST = {"id": "post", "country": "default", "service_level": "standard", "price": 500, "title": "Post"}
GOODS = f"Handle,Title,Variant SKU,Variant Price,Variant Inventory Qty\nlamp,Lamp,lamp,49.00,{UNITS}\n"
SHIPPING = {
    "type": "shipping",
    "destinations": [{"id": "home", "address_country": "US"}],
    "selected_destination_id": "home",
    "groups": [{"selected_option_id": "post"}],
}
BASKET = {"line_items": [{"item": {"id": "lamp"}, "quantity": 1}], "fulfillment": {"methods": [SHIPPING]}}
PAYMENT = {"payment": {"instruments": [{"handler_id": "bank", "credential": {"type": "token", "token": "t"}}]}}
REPLIES = {"payment.authorise": "authorised", "payment.capture": "captured", "payment.void": "voided"}


async def sell_out(http, url):
    """Let more buyers pay at once than there are lamps."""
    tasks = Counter()

    async def bank(task):
        tasks[task.kind, task.id] += 1
        return REPLIES[task.kind]

    carts = [(await http.post("/checkout-sessions", json=BASKET)).json()["id"] for _ in range(BUYERS)]
    async with working(url, dict.fromkeys(REPLIES, bank), at_once=BUYERS):
        paid = await asyncio.gather(*[http.post(f"/checkout-sessions/{id_}/complete", json=PAYMENT) for id_ in carts])
    assert sum(each.is_success and each.json()["status"] == "completed" for each in paid) == UNITS
    assert sum(kind == "payment.capture" for kind, _ in tasks) == UNITS
    stock = (await http.get("/stock/lamp")).json()
    assert (stock["on_hand"], stock["reserved"]) == (0, 0)


def test_four_workers_sell_a_stock_once_and_all_list_the_edge_nodes(tmp_path: Path) -> None:
    async def story(url, first_worker):
        # Each request has a connection of its own, and so reaches any worker.
        headers = {"Connection": "close", "Ropewalk-Deadline": "60"}
        async with (
            httpx.AsyncClient(base_url=url, headers=headers) as http,
            open_cache() as cache,
            open_edge(url, cache) as edge,
        ):

            async def all_list_the_edge():
                listed = await asyncio.gather(*[http.get("/edges") for _ in range(20)])
                return all(each.json() == {"edges": [{"url": edge, "state": "up"}]} for each in listed)

            (await http.put("/shop", json={"shipping_rates": [POST]})).raise_for_status()
            await sell_out(http, url)
            await until(all_list_the_edge, every_s=0.1)
            assert (await http.get(f"{edge}/products/lamp")).json()["title"] == "Lamp"
            os.kill(first_worker, signal.SIGKILL)
            await until(lambda: not Path(f"/proc/{first_worker}").exists())
            await until(all_list_the_edge, every_s=0.1)

    (tmp_path / "goods.csv").write_text(GOODS)
    options = "--engine", f"sqlite:{tmp_path / 'data'}", "--catalogue", str(tmp_path / "goods.csv"), "--workers", "4"
    with running("up", "commerce", *options, environment={"ROPEWALK_PAYMENT_HANDLER": "bank"}) as shop:
        pid = shop.process.pid
        asyncio.run(story(shop.url, int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])))
        assert shop.stop() == 0
