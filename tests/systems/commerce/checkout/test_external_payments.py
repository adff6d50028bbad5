"""Payments that a worker takes, at a bank that the shop knows nothing of."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from http import HTTPStatus
from typing import Any

import pytest

from ropewalk.coordination.sagas.client import compensate, wait_saga
from ropewalk.coordination.sagas.messages import TaskView
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.sagas.worker import working
from ropewalk.systems.commerce.checkout.external_payments import (
    AUTHORISED,
    CAPTURED,
    HANDLER,
    REFUNDED,
    VOIDED,
    Charge,
    Kind,
)
from ropewalk.systems.commerce.checkout.messages import Outside
from ropewalk.systems.commerce.checkout.payments import HANDLER as SIMULATED
from ropewalk.systems.commerce.checkout.payments import SECRET, Credential, Instrument, payer_of
from ropewalk.systems.commerce.service import commerce, commerce_with
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx
from tests.support.waiting import until
from tests.systems.commerce.checkout.shops import begin, open_shop

ANSWERS = {
    Kind.AUTHORISE: AUTHORISED,
    Kind.CAPTURE: CAPTURED,
    Kind.VOID: VOIDED,
    Kind.REFUND: REFUNDED,
}


class Bank:
    """Notes what it is asked, and refuses the card `empty` and the kinds that it `refuses`."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, Charge]] = []
        self.before: Callable[[TaskView], Awaitable[object]] | None = None
        self.refuses: set[Kind] = set()
        self.was_let_go = asyncio.Event()

    async def answer(self, task: TaskView) -> str:
        charge = task.data_as(Charge)
        self.asked.append((task.kind, charge))
        if self.before is not None:
            await self.before(task)
        if task.kind == Kind.VOID and Kind.CAPTURE in self.kinds and Kind.CAPTURE not in self.refuses:
            self.was_let_go.set()
            return CAPTURED
        if charge.credential == "empty" or task.kind in self.refuses:
            return "insufficient funds"
        return ANSWERS[Kind(task.kind)]

    @property
    def kinds(self) -> list[str]:
        return [kind for kind, _ in self.asked]


@pytest.fixture(autouse=True)
def _with_handler(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(HANDLER, "bank")


@asynccontextmanager
async def opened() -> AsyncIterator[tuple[httpx.AsyncClient, Any, Bank]]:
    bank = Bank()
    async with client_of(commerce) as (client, node), working(node, dict.fromkeys(Kind, bank.answer)):
        await open_shop(client)
        client.headers["ropewalk-deadline"], client.timeout = "60", httpx.Timeout(90)
        yield client, node, bank


def by_card(token: str) -> dict[str, Any]:
    credential = {"type": "token", "token": token}
    return {"payment": {"instruments": [{"handler_id": "bank", "credential": credential}]}}


async def payments(client: httpx.AsyncClient) -> list[tuple[str, int]]:
    listed = (await client.get("/payments")).json()["items"]
    return [(each["state"], each["amount"]) for each in listed]


async def roses(client: httpx.AsyncClient) -> tuple[int, int]:
    stock = (await client.get("/stock/rose")).json()
    return stock["on_hand"], stock["reserved"]


def test_a_worker_takes_the_payment_and_alone_is_told_the_credential() -> None:
    async def main() -> None:
        async with opened() as (client, _, bank):
            done = await client.post(f"{await begin(client, rose=2)}/complete", json=by_card("card-7"))
            assert (done.status_code, done.json()["status"]) == (HTTPStatus.OK, "completed"), done.text
            assert bank.kinds == [Kind.AUTHORISE, Kind.CAPTURE]
            (_, held), (_, taken) = bank.asked
            assert (held.amount, held.currency, held.handler, held.credential) == (7500, "USD", "bank", "card-7")
            assert (taken.payment, taken.amount, taken.credential) == (held.payment, 7500, "")
            assert (await payments(client), await roses(client)) == ([("captured", 7500)], (7, 0))

    asyncio.run(main())


def test_a_refused_card_gives_the_units_back_and_another_one_can_pay() -> None:
    async def main() -> None:
        async with opened() as (client, _, bank):
            at = await begin(client, rose=1)
            refused = await client.post(f"{at}/complete", json=by_card("empty"))
            assert refused.status_code == HTTPStatus.PAYMENT_REQUIRED
            assert (bank.kinds, await payments(client), await roses(client)) == ([Kind.AUTHORISE], [], (9, 0))
            assert (await client.post(f"{at}/complete", json=by_card("card-7"))).status_code == HTTPStatus.OK
            assert await payments(client) == [("captured", 4000)]

    asyncio.run(main())


def test_money_is_let_go_if_the_units_are_no_longer_held() -> None:
    async def main() -> None:
        async with opened() as (client, _, bank):

            async def release(task: TaskView) -> None:
                if task.kind == Kind.AUTHORISE:
                    payment = task.data_as(Charge).payment
                    assert (await client.post(f"/reservations/{payment}/release")).is_success

            bank.before = release
            late = await client.post(f"{await begin(client, rose=1)}/complete", json=by_card("card-7"))
            assert late.status_code == HTTPStatus.CONFLICT
            assert bank.kinds == [Kind.AUTHORISE, Kind.VOID]
            assert (await payments(client), await roses(client)) == ([("voided", 4000)], (9, 0))

    asyncio.run(main())


@pytest.mark.parametrize("by_operator", [False, True])
def test_an_order_that_is_taken_back_is_refunded_once(by_operator: bool) -> None:
    async def main() -> None:
        async with opened() as (client, node, bank):
            await client.post(f"{await begin(client, rose=1)}/complete", json=by_card("card-7"))
            (payment,) = (await client.get("/payments")).json()["items"]
            if by_operator:
                await compensate(node, payment["id"], who="ada", why="broken")
                await wait_saga(node, payment["id"])
            for _ in range(2):
                refunded = await client.post(f"/payments/{payment['id']}/refund", json={"why": "broken"})
                assert refunded.json()["state"] == "refunded", refunded.text
            assert bank.kinds == [Kind.AUTHORISE, Kind.CAPTURE, Kind.REFUND]
            assert (await payments(client), await roses(client)) == ([("refunded", 4000)], (9, 0))

    asyncio.run(main())


def test_a_payment_is_captured_until_a_worker_has_given_it_back() -> None:
    async def main() -> None:
        async with opened() as (client, node, bank):
            await client.post(f"{await begin(client, rose=1)}/complete", json=by_card("card-7"))
            (payment,) = (await client.get("/payments")).json()["items"]
            bank.refuses = {Kind.REFUND}
            await compensate(node, payment["id"], who="ada", why="broken")
            assert (await wait_saga(node, payment["id"])).state is State.STUCK
            refund = f"/payments/{payment['id']}/refund"
            assert (await client.post(refund, json={})).status_code == HTTPStatus.CONFLICT
            assert await payments(client) == [("captured", 4000)]
            bank.refuses = set()
            refunded = await client.post(refund, json={})
            assert refunded.json()["state"] == "refunded", refunded.text
            assert bank.kinds[2:] == [Kind.REFUND] * 3
            assert await payments(client) == [("refunded", 4000)]

    asyncio.run(main())


def test_money_that_is_taken_while_an_operator_turns_back_is_given_back() -> None:
    async def main() -> None:
        async with opened() as (client, node, bank):

            async def turn_back(task: TaskView) -> None:
                if task.kind == Kind.CAPTURE:
                    await compensate(node, task.id, who="ada", why="a mistake")
                    await bank.was_let_go.wait()

            bank.before = turn_back
            await client.post(f"{await begin(client, rose=1)}/complete", json=by_card("card-7"))
            (payment,) = (await client.get("/payments")).json()["items"]
            ended = await wait_saga(node, payment["id"])
            assert (ended.state, ended.stuck) == (State.COMPENSATED, "")
            assert bank.kinds == [Kind.AUTHORISE, Kind.CAPTURE, Kind.VOID, Kind.REFUND]
            assert await roses(client) == (9, 0)

    asyncio.run(main())


def test_a_buyer_whose_money_cannot_be_taken_hears_that_the_payment_failed() -> None:
    async def main() -> None:
        async with opened() as (client, _, bank):
            bank.refuses = {Kind.CAPTURE}
            at, key = await begin(client, rose=1), {"Idempotency-Key": "once"}
            for _ in range(2):
                refused = await client.post(f"{at}/complete", json=by_card("card-7"), headers=key)
                assert (refused.status_code, "payment_declined" in refused.text) == (402, True), refused.text
            assert bank.kinds == [Kind.AUTHORISE, Kind.CAPTURE, Kind.VOID]
            assert (await payments(client), await roses(client)) == ([("voided", 4000)], (9, 0))

    asyncio.run(main())


def test_the_name_of_the_simulation_pays_nothing_without_its_secret(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(HANDLER, SIMULATED)
    monkeypatch.delenv(SECRET, raising=False)
    instrument = Instrument(SIMULATED, Credential("token", "card-7"))
    assert payer_of(instrument) == Outside(SIMULATED, "card-7")


def test_the_shop_says_how_buyers_can_pay_and_refuses_what_it_cannot_use() -> None:
    async def main() -> None:
        async with opened() as (client, _, bank):
            profile = (await client.get("/.well-known/ucp")).json()["ucp"]
            assert [each["id"] for (each,) in profile["payment_handlers"].values()] == ["bank"]
            at = await begin(client, rose=1)
            nothing: dict[str, Any] = {"payment": {"instruments": [{"handler_id": "bank"}]}}
            other: dict[str, Any] = {"payment": {"instruments": [{"handler_id": "mock_payment_handler"}]}}
            for body, why in ((nothing, "has no token"), (other, "Use bank.")):
                refused = await client.post(f"{at}/complete", json=body)
                assert refused.is_client_error
                assert why in refused.text
            assert bank.asked == []

    asyncio.run(main())


@pytest.mark.anyio
@pytest.mark.parametrize("answer", ["authorised", "declined: no funds"])
async def test_a_token_is_deleted_with_its_saga(answer: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ROPEWALK_PAYMENT_HANDLER", "bank")
    instrument = {"handler_id": "bank", "credential": {"type": "token", "token": "tok_4f9c"}}
    async with client_of(commerce_with(kept_s=0)) as (client, node):
        await open_shop(client)
        path = f"{await begin(client, rose=1)}/complete"

        async def tasks() -> list[dict[str, Any]]:
            return (await client.get("/saga-tasks")).json()["items"]

        async def is_deleted() -> bool:
            return not holders()

        def holders() -> list[str]:
            saved = {name: each.replicas[0].partition.machine.save() for name, each in node.colocated.items()}
            return [name for name, each in saved.items() if b"tok_4f9c" in b"".join(each.parts.values())]

        async with asyncio.TaskGroup() as group:
            group.create_task(client.post(path, json={"payment": {"instruments": [instrument]}}))
            for reply in (answer, "captured")[: 2 if answer == "authorised" else 1]:
                [task] = await until(tasks)
                assert holders()
                await client.post(f"/sagas/{task['id']}/answer", json={"step": task["step"], "reply": reply})
        await until(is_deleted)
