"""Whatever a processor answers at each step, money that it took ends in an order, a refund or an open saga."""

import asyncio
from itertools import product
from typing import Any

import pytest

from ropewalk.coordination.sagas.messages import TaskView
from ropewalk.coordination.sagas.worker import working
from ropewalk.systems.commerce.checkout.external_payments import HANDLER, Charge, Kind, may_have_happened
from ropewalk.systems.commerce.service import commerce
from tests.runtime.served import client_of
from tests.systems.commerce.checkout.shops import begin, open_shop
from tests.systems.commerce.checkout.test_external_payments import ANSWERS, by_card, payments

UNCLEAR = ("error 502", None)
"""Each stands for a step that happened, and for one that did not."""

AUTHORISATIONS = [("authorised", False), ("declined", False), ("captured", True), *product(UNCLEAR, (False, True))]
CAPTURES = [("captured", True), *product((*UNCLEAR, "declined"), (False, True))]


@pytest.fixture(autouse=True)
def _with_handler(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(HANDLER, "bank")


def test_taken_money_is_an_order_or_waits_for_an_operator() -> None:
    scripts = list(product(AUTHORISATIONS, CAPTURES, ("the truth", "pending", "error 502")))
    cards: dict[str, str] = {}
    taken: set[int] = set()

    async def answer(task: TaskView) -> object:
        card = int(cards.setdefault(task.id, task.data_as(Charge).credential))
        authorisation, capture, void = scripts[card]
        if task.kind == Kind.VOID:
            return void if void != "the truth" else "captured" if card in taken else "voided"
        reply, takes = {Kind.AUTHORISE: authorisation, Kind.CAPTURE: capture}[Kind(task.kind)]
        if takes:
            taken.add(card)
        return reply

    async def buy(client: Any, card: int) -> None:
        response = await client.post(f"{await begin(client, rose=1)}/complete", json=by_card(f"{card}"))
        _, (capture, _), void = scripts[card]
        is_known = void == "the truth" and not (capture == "declined" and card in taken)
        allowed = {"order" if card in taken else "payment_failed", *([] if is_known else ["stuck"])}
        assert response.json().get("code", "order") in allowed, scripts[card]

    async def main() -> None:
        async with client_of(commerce) as (client, node), working(node, dict.fromkeys(Kind, answer)):
            await open_shop(client)
            await client.post("/stock/rose/movements", json={"kind": "receive", "quantity": 999, "reason": "test"})
            client.headers["ropewalk-deadline"], client.timeout = "60", 90
            await asyncio.gather(*(buy(client, card) for card in range(len(scripts))))

    asyncio.run(main())


@pytest.mark.parametrize("unclear", [None, "error 502"])
def test_a_pending_refund_is_asked_about_again_and_cannot_be_paid_twice(unclear: object) -> None:
    answers: dict[str, object] = {**ANSWERS, Kind.REFUND_PART: unclear}

    async def answer(task: TaskView) -> object:
        return answers[task.kind]

    async def main() -> None:
        async with client_of(commerce) as (client, node), working(node, dict.fromkeys(Kind, answer)):
            await open_shop(client)
            await client.post(f"{await begin(client, rose=1)}/complete", json=by_card("card"))
            (payment,) = (await client.get("/payments")).json()["items"]
            path, part = f"/payments/{payment['id']}/refund", {"amount": 3000}
            assert (
                await client.post(path, json=part, headers={"Idempotency-Key": "a", "ropewalk-deadline": "2"})
            ).status_code == 504
            assert (await client.post(path, json=part)).status_code == 409
            answers[Kind.REFUND_PART] = "refunded"
            done = await client.post(path, json=part, headers={"Idempotency-Key": "a", "ropewalk-deadline": "60"})
            assert [(each["amount"], bool(each["refunded_at"])) for each in done.json()["refunds"]] == [(3000, True)]
            assert await payments(client) == [("captured", 4000)]

    asyncio.run(main())


def test_only_a_clear_refusal_means_that_nothing_happened() -> None:
    refusals = (False, "declined: timeout", "card_declined", "InsufficientFunds", "Do not honor", "exceeds_credits")
    unclear = ("", "Pending", "oops", "error 502", "connection refused", "invalid JSON", "deadline exceeded", 502)
    assert tuple(filter(may_have_happened, (*refusals, *unclear))) == unclear
