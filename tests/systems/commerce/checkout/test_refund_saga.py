"""An order is refunded however long ago it was placed, and once."""

import asyncio
from http import HTTPStatus
from typing import Any

import pytest

from ropewalk import open_engine, open_node
from ropewalk.coordination.sagas.client import compensate, retry, sagas, wait_saga
from ropewalk.errors import Rejected
from ropewalk.host.system import now_ns
from ropewalk.http.server import serving
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.systems.commerce.service import commerce, commerce_with
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx
from tests.support.waiting import pause_up_to
from tests.systems.commerce.checkout.shops import begin, open_shop, paying, shop_client
from tests.systems.commerce.checkout.test_checkout_saga import books

_DAY_NS = 86_400 * 10**9


@pytest.fixture(autouse=True)
def _simulated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")


@pytest.mark.parametrize(("days", "restocked"), [(30, 2), (800, 2), (4_000, 0)])
def test_an_old_order_is_refunded_and_restocked_or_says_why_not(days: int, restocked: int) -> None:
    async def main() -> None:
        ahead_ns = 0
        async with (
            open_node(commerce, open_engine("memory:"), clock_ns=lambda: now_ns() + ahead_ns) as node,
            serving(node, port=0) as url,
            httpx.AsyncClient(base_url=url, timeout=60) as client,
        ):
            await open_shop(client)
            done = (await client.post(f"{await begin(client, pot=2)}/complete", json=paying())).json()
            (payment,) = (await client.get("/payments")).json()["items"]
            ahead_ns = days * _DAY_NS
            # Any command has what is due happen first.
            with pytest.raises(Rejected, match="no saga"):
                await retry(node, "none", who="ada")
            at = f"/payments/{payment['id']}/refund"
            await client.post("/reservations/none/release")
            refunded = await client.post(at, json={"why": "broken in transit"})
            if not restocked:
                assert (refunded.status_code, "too_old_to_restock" in refunded.text) == (HTTPStatus.CONFLICT, True)
                refunded = await client.post(at, json={"why": "broken in transit", "restock": False})
            assert {**refunded.json(), "refunds": []} == {**payment, "state": "refunded"}, refunded.text
            assert (await client.post(at)).json() == refunded.json()
            assert await books(client) == (restocked, 0, {"refunded": 1})
            order = (await client.get(f"/orders/{done['order']['id']}")).json()
            (adjustment,) = order["adjustments"]
            assert (adjustment["description"], order["line_items"][0]["status"]) == ("broken in transit", "removed")

    asyncio.run(main())


def test_what_an_operator_compensates_too_is_refunded_once() -> None:
    async def main() -> None:
        async with client_of(commerce) as (client, node):
            await open_shop(client)
            await client.post(f"{await begin(client, pot=2)}/complete", json=paying())
            (completing,) = await sagas(node)
            assert (await client.post(f"/payments/{completing.id}/refund")).status_code == HTTPStatus.OK
            await compensate(node, completing.id, who="ada", why="called off")
            assert (await wait_saga(node, completing.id)).state == "compensated"
            assert await books(client) == (2, 0, {"refunded": 1})

    asyncio.run(main())


def test_only_what_has_paid_an_order_is_refunded() -> None:
    async def main() -> None:
        async with client_of(commerce) as (client, node):
            await open_shop(client)
            await client.post(f"{await begin(client, pot=2)}/complete", json=paying("fail_token"))
            (declined,) = await sagas(node)
            for id_ in (declined.id, "checkout_1.2"):
                assert (await client.post(f"/payments/{id_}/refund")).status_code == HTTPStatus.NOT_FOUND
            assert await books(client) == (2, 0, {})

    asyncio.run(main())


async def _paid(client: httpx.AsyncClient, *, is_shipped: bool = False) -> tuple[str, str]:
    """Buy two pots for 30.00, and return the paths of the order and of its payment's refunds."""
    order = (await client.post(f"{await begin(client, pot=2)}/complete", json=paying())).json()["order"]["id"]
    if is_shipped:
        await client.post(f"/testing/simulate-shipping/{order}", headers={"simulation-secret": "s3cret"})
    (payment,) = (await client.get("/payments")).json()["items"]
    return f"/orders/{order}", f"/payments/{payment['id']}/refund"


async def _shown(client: httpx.AsyncClient, order: str) -> list[int]:
    return [-each["totals"][0]["amount"] for each in (await client.get(order)).json()["adjustments"]]


def _noted(amount: int) -> dict[str, Any]:
    totals = [{"type": "total", "amount": -amount}]
    noted = {"id": "cash", "type": "refund", "status": "completed", "occurred_at": "2026-01-05T10:00:00Z"}
    return {"adjustments": [{**noted, "totals": totals}]}


@pytest.mark.parametrize(
    ("is_shipped", "restock", "available"), [(True, None, 0), (True, True, 2), (False, False, 0)]
)
def test_sent_units_are_restocked_only_on_request(is_shipped: bool, restock: bool | None, available: int) -> None:
    async def main() -> None:
        async with shop_client() as client:
            _, refund = await _paid(client, is_shipped=is_shipped)
            assert (await client.post(refund, json={"restock": restock})).is_success
            assert await books(client) == (available, 0, {"refunded": 1})

    asyncio.run(main())


def test_a_part_is_refunded_once_for_its_key_and_then_the_rest() -> None:
    async def main() -> None:
        async with shop_client() as client:
            order, refund = await _paid(client)
            part = {"amount": 1200, "lines": {"pot": 1}, "who": "ada"}
            for _ in range(2):
                payment = (await client.post(refund, json=part, headers={"idempotency-key": "k"})).json()
                assert [(each["amount"], each["who"]) for each in payment["refunds"]] == [(1200, "ada")]
            assert await books(client) == (1, 0, {"captured": 1})
            for too_much in ({"amount": 1801}, {"amount": 1, "lines": {"pot": 2}}, {"amount": 1, "restock": True}):
                assert (await client.post(refund, json=too_much)).status_code == HTTPStatus.CONFLICT
            assert (await client.post(refund)).is_success
            assert (await books(client), await _shown(client, order)) == ((2, 0, {"refunded": 1}), [1200, 1800])
            assert "ada" not in (await client.get(order)).json()["adjustments"][0].values()

    asyncio.run(main())


def test_a_refund_of_all_that_is_left_restocks_the_unsent_units_that_it_does_not_name() -> None:
    async def main() -> None:
        async with shop_client() as client:
            _, refund = await _paid(client)
            assert (await client.post(refund, json={"amount": 3000, "lines": {"pot": 1}})).is_success
            assert await books(client) == (2, 0, {"refunded": 1})

    asyncio.run(main())


def test_refunds_at_the_same_time_do_not_exceed_the_payment() -> None:
    async def main() -> None:
        async with shop_client() as client:
            order, refund = await _paid(client)
            parts = await asyncio.gather(*[client.post(refund, json={"amount": 1100}) for _ in range(4)])
            assert sorted(each.status_code for each in parts) == [200, 200, 409, 409]
            rests = await asyncio.gather(*[client.post(refund) for _ in range(3)])
            assert [each.json()["state"] for each in rests] == ["refunded"] * 3
            assert await _shown(client, order) == [1100, 1100, 800]

    asyncio.run(main())


def test_a_refund_noted_on_the_order_counts_towards_the_payment() -> None:
    async def main() -> None:
        async with shop_client() as client:
            order, refund = await _paid(client)
            assert (await client.put(order, json=_noted(3001))).status_code == HTTPStatus.UNPROCESSABLE_ENTITY
            assert (await client.put(order, json=_noted(1000))).is_success
            await client.post(refund)
            assert await _shown(client, order) == [1000, 2000]
            await client.put(order, json={"adjustments": []})
            assert await _shown(client, order) == [2000]

    asyncio.run(main())


def test_an_order_with_a_partial_refund_is_not_compensated_in_full() -> None:
    async def main() -> None:
        async with client_of(commerce) as (client, node):
            await open_shop(client)
            order, refund = await _paid(client)
            (completing,) = await sagas(node)
            await client.post(refund, json={"amount": 500})
            await compensate(node, completing.id, who="ada", why="called off")
            # This one follows the compensation's first step through the shop's log.
            await client.post(refund, json={"amount": 100})
            assert (await books(client), await _shown(client, order)) == ((0, 0, {"captured": 1}), [500, 100])

    asyncio.run(main())


def test_refunded_and_released_units_show_at_once_on_other_partitions(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with client_of(commerce_with(partitions=5)) as (client, node):
            stock = node.companions["stock"]
            assert stock.partition_of("rose") != stock.partition_of("pot")
            deliver = LocalPartition.deliver

            async def deliver_late(partition: LocalPartition, delivery: Any) -> int:
                if delivery.sender.startswith("stock") and partition.log_name.startswith("stock"):
                    await pause_up_to(0.2)
                return await deliver(partition, delivery)

            async def available_after(path: str) -> list[int]:
                assert (await client.post(path, headers={"Ropewalk-Deadline": "60"})).is_success
                return [(await client.get(f"/stock/{sku}")).json()["available"] for sku in ("rose", "pot")]

            await open_shop(client)
            await client.post(f"{await begin(client, rose=1, pot=1)}/complete", json=paying())
            (payment,) = (await client.get("/payments")).json()["items"]
            lines = [{"sku": sku, "quantity": 1} for sku in ("rose", "pot")]
            held = (await client.post("/reservations", json={"lines": lines})).json()
            monkeypatch.setattr(LocalPartition, "deliver", deliver_late)
            assert await available_after(f"/payments/{payment['id']}/refund") == [8, 1]
            assert await available_after(f"/reservations/{held['id']}/release") == [9, 2]

    asyncio.run(main())
