"""Orders keep their time and buyer, are listed by date, and can be cleared of their buyer."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from ropewalk import open_engine, open_node
from ropewalk.http.server import serving
from ropewalk.systems.commerce.service import commerce_with
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx
from tests.support.local_key import AS_OPERATOR
from tests.systems.commerce.checkout.shops import SHOP, lines, open_shop, paying, shipping, shop_client

JANUARY_1_NS = 1_767_225_600 * 10**9


@pytest.fixture(autouse=True)
def _simulated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")


@asynccontextmanager
async def shop_at(folder: Path, hours: list[float]) -> AsyncIterator[httpx.AsyncClient]:
    def clock_ns() -> int:
        return JANUARY_1_NS + round(hours[-1] * 3_600) * 10**9

    async with (
        open_node(commerce_with(), open_engine(f"sqlite:{folder}"), clock_ns=clock_ns) as node,
        serving(node, port=0) as url,
        httpx.AsyncClient(base_url=url) as client,
    ):
        yield client


async def buy(client: httpx.AsyncClient, name: str, payment: Any = None, **more: Any) -> Any:
    body = {"line_items": lines(rose=1), "fulfillment": shipping(), "buyer": {"email": f"{name}@x.org"}, **more}
    begun = await client.post("/checkout-sessions", json=body, headers={"idempotency-key": name})
    return (await client.post(f"/checkout-sessions/{begun.json()['id']}/complete", json=payment or paying())).json()


async def buyers(client: httpx.AsyncClient, query: str) -> str:
    names, after = "", ""
    while after is not None:
        page = (await client.get(f"/order-records?limit=2&after={after}&{query}")).json()
        names, after = names + "".join(each["buyer"]["email"][0] for each in page["items"]), page["next"]
    return names


def test_orders_of_both_versions_outlive_their_checkouts_and_new_ones_are_listed_by_date(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        hours = [0.0]
        with monkeypatch.context() as earlier:
            earlier.setattr("ropewalk.systems.commerce.checkout.service.RULES", 2)
            earlier.setattr("ropewalk.systems.commerce.checkout.service.WAITS_FOR_RESUME", None)
            async with shop_at(tmp_path, hours) as client:
                await open_shop(client)
                old = await buy(client, "o")
        async with shop_at(tmp_path, hours) as client:
            for name, hour in zip("abcd", (23.9, 24, 24.5, 100), strict=True):
                hours.append(hour)
                await buy(client, f"declined-{name}", paying("fail_token"))
                await buy(client, name)
            assert (await client.get(f"/checkout-sessions/{old['id']}")).status_code == 404
            expected = {
                "unsent=true": "oabcd",
                "from=2026-01-02&to=2026-01-02": "bc",
                "to=2026-01-01": "a",
                "from=2026-01-02T01:10:00+01:00": "cd",
                "from=9999-01-01": "",
                "email=C@x.org": "c",
            }
            assert {query: await buyers(client, query) for query in expected} == expected
            (row,) = (await client.get("/orders?from=2026-01-03")).json()["items"]
            assert (row["placed_at"], "buyer" in row) == ("2026-01-05T04:00:00Z", False)
            assert (await client.get("/orders?from=yesterday")).status_code == 400
            await client.post("/stocktake", content="SKU,On hand\nrose,8")
            assert (await client.get("/stock/rose")).json()["available"] == 3

    asyncio.run(main())


def test_an_erased_buyer_is_in_no_value_of_the_shop() -> None:
    async def main() -> None:
        async with client_of(commerce_with()) as (client, node):
            await open_shop(client)
            # Only then is the address saved.
            client.headers.update(AS_OPERATOR)
            fulfillment = shipping()
            fulfillment["methods"][0]["destinations"].append({"street_address": "3 Pier", "address_country": "US"})
            id_ = (await buy(client, "ida", fulfillment=fulfillment))["order"]["id"]
            assert (await client.delete(f"/order-records/{id_}/buyer")).status_code == 409
            await client.post(f"/testing/simulate-shipping/{id_}", headers={"simulation-secret": "s3cret"})
            record = (await client.delete(f"/order-records/{id_}/buyer")).json()
            assert (record["buyer"], record["is_buyer_erased"], record["total"]) == (None, True, 4_000)
            stored = b"".join(node.replicas[0].partition.machine.save().parts.values())
            assert [each in stored for each in (id_.encode(), b"ida@x.org", b"Pier")] == [True, False, False]

    asyncio.run(main())


def test_only_a_free_order_needs_no_instrument(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SIMULATION_SECRET")

    async def main() -> None:
        async with shop_client() as client:
            prize = {"code": "PRIZE", "type": "percentage", "value": 100, "title": "Prize"}
            await client.put("/shop", json={**SHOP, "discounts": [prize]})
            free = {"payment": {"payment": {}}, "discounts": {"codes": ["PRIZE"]}}
            assert (await buy(client, "postage", **free))["status"] == 422
            assert (await buy(client, "free", **free, line_items=lines(pot=1)))["status"] == "completed"
            (payment,) = (await client.get("/payments")).json()["items"]
            assert (await client.post(f"/payments/{payment['id']}/refund", json={})).json()["state"] == "refunded"
            assert (await client.get("/stock/pot")).json()["available"] == 2

    asyncio.run(main())


def test_a_reused_key_has_the_code_and_content_of_a_protocol_error() -> None:
    async def main() -> None:
        async with shop_client() as client:
            await buy(client, "k")
            again = await client.post(
                "/checkout-sessions", json={"line_items": lines(pot=1)}, headers={"idempotency-key": "k"}
            )
            body = again.json()
            assert (again.status_code, body["code"], body["content"]) == (409, "key_reused", body["detail"])

    asyncio.run(main())
