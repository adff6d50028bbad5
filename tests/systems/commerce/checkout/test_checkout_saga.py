"""A checkout is completed by a saga: stock and money are taken together, or neither."""

import asyncio
from collections import Counter
from functools import partial
from http import HTTPStatus

import pytest

from ropewalk import open_engine, open_node
from ropewalk.coordination.sagas import service
from ropewalk.coordination.sagas.client import compensate, retry, sagas, wait_saga
from ropewalk.coordination.sagas.limits import SAGAS_KEPT_S
from ropewalk.coordination.sagas.versions import Rules
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.host.system import now_ns
from ropewalk.http.server import serving
from ropewalk.systems.commerce.checkout import payments, sessions
from ropewalk.systems.commerce.service import commerce, commerce_with
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait
from tests.systems.commerce.checkout.shops import SHOP, begin, open_shop, paying, shop_client


@pytest.fixture(autouse=True)
def _simulated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")


def test_a_completed_checkout_is_an_order_with_its_units_and_its_payment() -> None:
    async def main() -> None:
        async with shop_client() as client:
            at = await begin(client, rose=2)
            done = await client.post(f"{at}/complete", json=paying())
            assert done.status_code == HTTPStatus.OK, done.text
            order = done.json()["order"]
            assert done.json()["status"] == "completed"
            assert (await client.get("/stock/rose")).json() == {"on_hand": 7, "reserved": 0, "available": 7}
            (payment,) = (await client.get("/payments")).json()["items"]
            assert (payment["state"], payment["amount"], payment["order_id"]) == ("captured", 7500, order["id"])
            assert (await client.get(f"/orders/{order['id']}")).json()["checkout_id"] == done.json()["id"]

    asyncio.run(main())


def test_the_last_unit_is_sold_once() -> None:
    async def main() -> None:
        async with shop_client() as client:
            await client.post("/stock/pot/movements", json={"kind": "adjust", "quantity": -1, "reason": "broken"})
            rivals = [await begin(client, pot=1) for _ in range(8)]
            answers = await asyncio.gather(*(client.post(f"{at}/complete", json=paying()) for at in rivals))
            assert sorted(each.status_code for each in answers) == [HTTPStatus.OK] + 7 * [HTTPStatus.CONFLICT]
            assert await books(client) == (0, 0, {"captured": 1})

    asyncio.run(main())


def test_lines_of_several_partitions_are_held_before_anybody_pays() -> None:
    async def main() -> None:
        async with client_of(commerce_with(partitions=5)) as (client, node):
            stock = node.companions["stock"]
            assert stock.partition_of("rose") != stock.partition_of("pot")
            await open_shop(client)
            rivals = [await begin(client, rose=1, pot=2) for _ in range(2)]
            answers = [await client.post(f"{at}/complete", json=paying()) for at in rivals]
            assert [each.status_code for each in answers] == [HTTPStatus.OK, HTTPStatus.CONFLICT]
            assert await books(client) == (0, 0, {"captured": 1})
            assert (await client.get("/stock/rose")).json() == {"on_hand": 8, "reserved": 0, "available": 8}

    asyncio.run(main())


def test_a_declined_payment_gives_the_units_back_and_the_checkout_can_be_completed_again() -> None:
    async def main() -> None:
        async with shop_client() as client:
            at = await begin(client, pot=2)
            declined = await client.post(f"{at}/complete", json=paying("fail_token"))
            assert (declined.status_code, await books(client)) == (HTTPStatus.PAYMENT_REQUIRED, (2, 0, {}))
            assert (await client.post(f"{at}/complete", json=paying())).status_code == HTTPStatus.OK
            assert await books(client) == (0, 0, {"captured": 1})

    asyncio.run(main())


@pytest.mark.parametrize("token", ["success_token", "fail_token"])
def test_a_repeat_gets_the_first_answer_though_the_saga_is_forgotten(token: str) -> None:
    async def main() -> None:
        ahead_ns = 0
        async with (
            open_node(commerce, open_engine("memory:"), clock_ns=lambda: now_ns() + ahead_ns) as node,
            serving(node, port=0) as url,
            httpx.AsyncClient(base_url=url, timeout=60) as client,
        ):
            await open_shop(client)
            at, keyed = await begin(client, pot=1), {"idempotency-key": "pays"}
            first = await client.post(f"{at}/complete", json=paying(token), headers=keyed)
            ahead_ns = 2 * SAGAS_KEPT_S * 10**9
            # Any command has what is due happen first.
            with pytest.raises(Rejected, match="no saga"):
                await retry(node, "none", who="ada")
            assert await sagas(node) == []
            before = await books(client)
            again = await client.post(f"{at}/complete", json=paying(token), headers=keyed)
            assert (again.status_code, again.json()) == (first.status_code, first.json())
            other = await client.post(f"{at}/complete", json=paying("other"), headers=keyed)
            assert (other.status_code, other.json()["type"].rpartition(":")[2]) == (HTTPStatus.CONFLICT, "key_reused")
            assert (await sagas(node), await books(client)) == ([], before)

    asyncio.run(main())


def test_a_key_that_came_with_another_request_pays_nothing() -> None:
    async def main() -> None:
        async with shop_client() as client:
            first, second = await begin(client, pot=1), await begin(client, pot=1)
            changes, pays = {"idempotency-key": "changes"}, {"idempotency-key": "pays"}
            await client.put(first, json={}, headers=changes)
            refused = [await client.post(f"{first}/complete", json=paying(), headers=changes)]
            assert (await client.post(f"{first}/complete", json=paying(), headers=pays)).status_code == HTTPStatus.OK
            refused.append(await client.post(f"{second}/complete", json=paying(), headers=pays))
            refused.append(await client.put(second, json={}, headers=pays))
            assert [each.status_code for each in refused] == 3 * [HTTPStatus.CONFLICT]
            assert {each.json()["type"].rpartition(":")[2] for each in refused} == {"key_reused"}
            assert await books(client) == (1, 0, {"captured": 1})

    asyncio.run(main())


def test_a_shop_that_has_too_many_sagas_says_so_and_the_checkout_is_open_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(service, "Rules", partial(Rules, sagas_max=0))

    async def main() -> None:
        async with client_of(commerce_with()) as (client, _):
            await open_shop(client)
            at = await begin(client, pot=1)
            for _ in range(2):
                told = await client.post(f"{at}/complete", json=paying(), headers={"idempotency-key": "pays"})
                assert told.status_code == HTTPStatus.SERVICE_UNAVAILABLE
                assert "Too many sagas" in told.json()["detail"]
            wait = Wait()
            while (await client.get(at)).json()["status"] != "ready_for_complete":
                await wait.pause()
            assert await books(client) == (2, 0, {})

    asyncio.run(main())


def test_who_pays_slowly_keeps_the_units_from_a_faster_rival() -> None:
    async def main() -> None:
        async with shop_client() as client:
            slow, fast = await begin(client, pot=2), await begin(client, pot=1)
            async with asyncio.TaskGroup() as tasks:
                paid = tasks.create_task(client.post(f"{slow}/complete", json=paying("slow_token")))
                wait = Wait()
                while not (await client.get("/stock/pot")).json()["reserved"]:
                    await wait.pause()
                assert (await client.post(f"{fast}/complete", json=paying())).status_code == HTTPStatus.CONFLICT
            assert paid.result().status_code == HTTPStatus.OK
            assert await books(client) == (0, 0, {"captured": 1})

    asyncio.run(main())


def test_a_slow_payment_that_has_begun_is_never_said_not_to_have(monkeypatch: pytest.MonkeyPatch) -> None:
    async def busy(*_: object, **__: object) -> None:
        raise NotAccepted("the queue is full")

    monkeypatch.setattr(payments, "SLOW_S", 0.001)
    monkeypatch.setattr(sessions, "answer", busy)

    async def main() -> None:
        async with shop_client() as client:
            at = await begin(client, pot=2)
            told = await client.post(f"{at}/complete", json=paying("slow_token"))
            assert told.status_code == HTTPStatus.GATEWAY_TIMEOUT
            assert "may still be being completed" in told.json()["detail"]

    asyncio.run(main())


def test_a_payment_that_outlasts_the_hold_is_voided() -> None:
    async def main() -> None:
        async with shop_client() as client:
            assert (await client.put("/shop", json={**SHOP, "hold_s": 1})).is_success
            at = await begin(client, pot=2)
            late = await client.post(f"{at}/complete", json=paying("slow_token"))
            assert (late.status_code, await books(client)) == (HTTPStatus.CONFLICT, (2, 0, {"voided": 1}))

    asyncio.run(main())


def test_an_operator_revokes_an_order_and_the_buyer_is_refunded() -> None:
    async def main() -> None:
        async with client_of(commerce) as (client, node):
            await open_shop(client)
            done = (await client.post(f"{await begin(client, pot=2)}/complete", json=paying())).json()
            (saga,) = await sagas(node)
            await compensate(node, saga.id, who="ada", why="broken in transit")
            assert (await wait_saga(node, saga.id)).state == "compensated"
            assert await books(client) == (2, 0, {"refunded": 1})
            order = (await client.get(f"/orders/{done['order']['id']}")).json()
            assert (order["line_items"][0]["status"], order["adjustments"][0]["type"]) == ("removed", "refund")

    asyncio.run(main())


async def books(client: httpx.AsyncClient) -> tuple[int, int, dict[str, int]]:
    """Return the pots that are on hand and reserved, and the number of payments by their state."""
    stock = (await client.get("/stock/pot")).json()
    payments = (await client.get("/payments")).json()["items"]
    return stock["on_hand"], stock["reserved"], Counter(each["state"] for each in payments)
