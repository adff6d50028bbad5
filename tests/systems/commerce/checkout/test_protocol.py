"""The Universal Commerce Protocol over HTTP: what agents rely on, as its public conformance suite asks for it."""

import asyncio
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from ropewalk.systems.commerce.service import commerce
from tests.access.secured import access_folder, secured
from tests.support import patient_httpx as httpx
from tests.support.local_key import AS_OPERATOR
from tests.systems.commerce.checkout.shops import begin, lines, open_shop, paying, shipping, shop_client

SESSIONS = "/checkout-sessions"


@pytest.fixture(autouse=True)
def _simulated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")


def run(body: Callable[[httpx.AsyncClient], Awaitable[None]]) -> None:
    async def main() -> None:
        async with shop_client() as client:
            await body(client)

    asyncio.run(main())


def total(document: Any, kind: str) -> int:
    return sum(each["amount"] for each in document["totals"] if each["type"] == kind)


async def create(client: httpx.AsyncClient, **body: Any) -> Any:
    answer = await client.post(SESSIONS, json={"line_items": lines(rose=1), **body})
    assert answer.status_code == HTTPStatus.CREATED, answer.text
    return answer.json()


async def change(client: httpx.AsyncClient, session: Any, **body: Any) -> Any:
    answer = await client.put(f"{SESSIONS}/{session['id']}", json={"line_items": session["line_items"], **body})
    assert answer.is_success, answer.text
    return answer.json()


def test_the_profile_names_the_service_its_capabilities_and_a_handler() -> None:
    async def body(client: httpx.AsyncClient) -> None:
        said = (await client.get("/.well-known/ucp")).json()["ucp"]
        (rest,) = said["services"]["dev.ucp.shopping"]
        assert (rest["transport"], rest["version"], rest["endpoint"]) == ("rest", "2026-04-08", str(client.base_url))
        names = ("checkout", "order", "discount", "fulfillment", "buyer_consent")
        assert {*said["capabilities"]} == {f"dev.ucp.shopping.{name}" for name in names}
        assert [group[0]["id"] for group in said["payment_handlers"].values()] == ["mock_payment_handler"]

    run(body)


def test_another_version_is_refused_before_anything_else_is_looked_at() -> None:
    async def body(client: httpx.AsyncClient) -> None:
        said, key = {"line_items": lines(rose=1)}, {"idempotency-key": str(uuid4())}
        served = await client.post(SESSIONS, json=said, headers={**key, "ucp-agent": 'profile="…no URL"'.encode()})
        assert served.status_code == HTTPStatus.CREATED
        later = {**key, "ucp-agent": 'profile="http://localhost/a"; version="2099-01-01"'}
        refused = await client.post(SESSIONS, json=said, headers=later)
        assert refused.status_code == HTTPStatus.UNPROCESSABLE_ENTITY

    run(body)


@pytest.mark.parametrize("verb", ["create", "change", "cancel", "complete"])
def test_a_repeat_gets_the_first_answer_and_another_request_409(verb: str) -> None:
    async def body(client: httpx.AsyncClient) -> None:
        headers = {"idempotency-key": str(uuid4())}
        at = await begin(client, rose=1)
        method, path, said, other = {
            "create": ("POST", SESSIONS, {"line_items": lines(rose=1)}, {"line_items": lines(rose=2)}),
            "change": ("PUT", at, {"line_items": lines(rose=2)}, {"line_items": lines(rose=3)}),
            "cancel": ("POST", f"{at}/cancel", {}, {"why": "late"}),
            "complete": ("POST", f"{at}/complete", paying(), paying("another")),
        }[verb]
        first = await client.request(method, path, json=said, headers=headers)
        assert first.is_success, first.text
        again = await client.request(method, path, json=said, headers=headers)
        assert (again.status_code, again.json()) == (first.status_code, first.json())
        reused = await client.request(method, path, json=other, headers=headers)
        assert reused.status_code == HTTPStatus.CONFLICT

    run(body)


def test_the_id_of_a_checkout_does_not_follow_from_its_key() -> None:
    ids: list[str] = []

    async def body(client: httpx.AsyncClient) -> None:
        said, headers = {"line_items": lines(rose=1)}, {"idempotency-key": "cart-1"}
        at_once = await asyncio.gather(*(client.post(SESSIONS, json=said, headers=headers) for _ in range(4)))
        (id_,) = {response.json()["id"] for response in at_once}
        ids.append(id_)

    run(body)
    run(body)
    assert ids[0] != ids[1]


def test_prices_titles_and_what_the_shop_says_are_its_own() -> None:
    async def body(client: httpx.AsyncClient) -> None:
        line = {"id": "mine", "item": {"id": "rose", "title": "Gold", "price": 1}, "quantity": 2}
        order = {"id": "order_x", "permalink_url": "https://example.com"}
        said = {"line_items": [line], "expires_at": "2099-01-01T00:00:00Z", "order": order, "status": "completed"}
        session = await create(client, **said)
        (kept,) = session["line_items"]
        assert (kept["id"], kept["item"]["title"], kept["item"]["price"]) == ("mine", "Rose", 3500)
        assert (total(session, "subtotal"), total(session, "total")) == (7000, 7000)
        assert (session["status"], "order" in session) == ("incomplete", False)
        assert session["expires_at"] != said["expires_at"]
        assert (session["payment"], session["links"]) == ({"instruments": []}, [])

    run(body)


def test_the_buyer_and_what_they_agree_to_are_kept() -> None:
    async def body(client: httpx.AsyncClient) -> None:
        buyer = {"first_name": "Ada", "email": "new@example.com", "consent": {"marketing": True, "analytics": False}}
        session = await create(client, buyer=buyer)
        assert (await client.get(f"{SESSIONS}/{session['id']}")).json()["buyer"] == buyer
        changed = await change(client, session, buyer={"fullName": "Ben"})
        assert changed["buyer"] == {"fullName": "Ben"}

    run(body)


def run_with_key(body: Callable[[httpx.AsyncClient], Awaitable[None]], folder: Path) -> None:
    """Run a test with the key of the shop's own storefront."""

    async def main() -> None:
        async with secured(commerce, access_folder(folder)) as served:
            served.http.headers.update(served.admin)
            await open_shop(served.http)
            await body(served.http)

    asyncio.run(main())


def test_a_caller_without_a_credential_neither_sees_nor_saves_a_buyers_addresses() -> None:
    async def body(client: httpx.AsyncClient) -> None:
        buyer, method = {"email": "ada@example.com"}, {"type": "shipping"}
        pier = {"street_address": "2 Pier", "address_country": "CA"}
        own = await create(client, buyer=buyer, fulfillment={"methods": [{**method, "destinations": [pier]}]})
        assert [each["street_address"] for each in own["fulfillment"]["methods"][0]["destinations"]] == ["2 Pier"]
        visitor = await create(client, buyer=buyer, fulfillment={"methods": [method]})
        assert "destinations" not in visitor["fulfillment"]["methods"][0]

    run(body)


def test_a_known_buyer_chooses_among_their_addresses(tmp_path: Path) -> None:
    async def body(client: httpx.AsyncClient) -> None:
        session = await create(client, buyer={"email": "Ada@example.com"})
        shown = await change(client, session, fulfillment={"methods": [{"type": "shipping"}]})
        assert [each["id"] for each in shown["fulfillment"]["methods"][0]["destinations"]] == ["home"]
        same = {"street_address": "1 Quay", "address_country": "US"}
        shown = await change(client, session, fulfillment={"methods": [{"type": "shipping", "destinations": [same]}]})
        assert [each["id"] for each in shown["fulfillment"]["methods"][0]["destinations"]] == ["home"]

    run_with_key(body, tmp_path)


def test_a_new_address_is_there_at_the_next_checkout() -> None:
    async def body(client: httpx.AsyncClient) -> None:
        client.headers.update(AS_OPERATOR)
        buyer = {"email": "ben@example.com"}
        method = {"type": "shipping"}
        session = await create(client, buyer=buyer, fulfillment={"methods": [method]})
        assert "destinations" not in session["fulfillment"]["methods"][0]
        pier = {"street_address": "2 Pier", "address_country": "CA"}
        session = await change(client, session, fulfillment={"methods": [{**method, "destinations": [pier]}]})
        later = await create(client, buyer=buyer, fulfillment={"methods": [method]})
        wanted = session["fulfillment"]["methods"][0]["destinations"]
        assert wanted[0]["id"]
        assert later["fulfillment"]["methods"][0]["destinations"] == wanted

    run(body)


def test_lines_are_shipped_one_by_one_if_the_agent_can_show_that() -> None:
    async def body(client: httpx.AsyncClient) -> None:
        platform = {"supports_multi_group": True}
        said = {"line_items": lines(rose=1, pot=1), "fulfillment": shipping(), "platform": platform}
        session = await create(client, **said)
        groups = session["fulfillment"]["methods"][0]["groups"]
        assert [group["line_item_ids"] for group in groups] == [["li_1"], ["li_2"]]
        assert session["status"] == "incomplete"

    run(body)


def test_what_is_not_there_or_unknown_is_refused_at_once() -> None:
    async def body(client: httpx.AsyncClient) -> None:
        few = await client.post(SESSIONS, json={"line_items": lines(pot=3)})
        assert (few.status_code, "stock" in few.json()["detail"]) == (HTTPStatus.CONFLICT, True)
        unknown = await client.post(SESSIONS, json={"line_items": lines(wumpus=1)})
        assert (unknown.status_code, "not found" in unknown.json()["detail"]) == (HTTPStatus.NOT_FOUND, True)
        session = await create(client)
        more = await client.put(f"{SESSIONS}/{session['id']}", json={"line_items": lines(rose=10)})
        assert more.status_code == HTTPStatus.CONFLICT

    run(body)


def test_a_checkout_without_an_address_and_an_option_is_not_completed() -> None:
    async def body(client: httpx.AsyncClient) -> None:
        session = await create(client)
        answer = await client.post(f"{SESSIONS}/{session['id']}/complete", json=paying())
        assert answer.status_code == HTTPStatus.BAD_REQUEST
        assert answer.json()["detail"] == "Fulfillment address and option must be selected."

    run(body)


@pytest.mark.parametrize("ends", ["complete", "cancel"])
def test_what_has_ended_stays_as_it_is(ends: str) -> None:
    async def body(client: httpx.AsyncClient) -> None:
        at = await begin(client, rose=1)
        assert (await client.post(f"{at}/{ends}", json=paying())).is_success
        for method, path in (("PUT", at), ("POST", f"{at}/complete"), ("POST", f"{at}/cancel")):
            said = paying() if path.endswith("complete") else {"line_items": lines(rose=2)}
            refused = await client.request(method, path, json=said)
            assert refused.status_code == HTTPStatus.CONFLICT, refused.text

    run(body)


@pytest.mark.parametrize(
    "credential",
    [
        {"type": "card", "number": "4242424242424242", "expiry_month": 12, "expiry_year": 2030},
        {
            "type": "token",
            "token": "success_token",
            "binding": {"checkout_id": "x", "identity": {"access_token": "y"}},
        },
    ],
)
def test_any_card_and_a_bound_token_pay(credential: dict[str, object]) -> None:
    async def body(client: httpx.AsyncClient) -> None:
        instrument = {"id": "i", "handler_id": "mock_payment_handler", "type": "card", "credential": credential}
        said = {"payment": {"instruments": [instrument]}, "risk_signals": {}}
        done = await client.post(f"{await begin(client, rose=1)}/complete", json=said)
        assert done.json()["status"] == "completed", done.text

    run(body)
