"""What an agent asks in vain is reported in a checkout, and refused in a payment or an order."""

import copy

import pytest

from tests.support.attention import ignored_notices
from tests.systems.commerce.checkout.shops import SHOP, lines, paying, shipping, shop_client
from tests.systems.commerce.checkout.test_protocol import change, create

pytestmark = pytest.mark.anyio


@pytest.fixture
async def client(monkeypatch):
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")
    async with shop_client() as client:
        yield client


def refused(response):
    """Return the path of the member that a response refuses, or None for a success."""
    assert "warning" not in response.headers
    if response.is_success:
        return None
    [message] = response.json()["messages"]
    assert (response.status_code, message["code"]) == (422, "unsupported")
    return message["path"]


async def test_a_checkout_warns_of_each_ignored_member_and_stays_ready(client):
    fulfillment = shipping()
    fulfillment["methods"][0]["line_item_ids"] = ["a"]
    fulfillment["methods"][0]["groups"].append({"selected_option_id": "van"})
    items = [
        {"id": "a", "item": {"id": "rose", "price": 1}, "quantity": 1},
        {"id": "b", "item": {"id": "pot"}, "quantity": 1, "parent_id": "a"},
    ]
    context = {"currency": "EUR", "eligibility": ["com.example.gold"]}
    checkout = await create(client, line_items=items, fulfillment=fulfillment, context=context, currency="usd")
    assert (checkout["status"], checkout["totals"][-1]["amount"]) == ("ready_for_complete", 5000)
    assert [(each["code"], each["path"]) for each in checkout["messages"]] == [
        ("eligibility_not_accepted", "$.context.eligibility"),
        ("ignored", "$.context.currency"),
        ("ignored", "$.line_items[0].item.price"),
        ("ignored", "$.line_items[1].parent_id"),
        ("ignored", "$.fulfillment.methods[0].line_item_ids"),
        ("ignored", "$.fulfillment.methods[0].groups"),
    ]
    assert len(ignored_notices((await client.get("/health")).json())) == 6
    assert "messages" not in (await client.put(f"/checkout-sessions/{checkout['id']}", json=checkout)).json()


async def test_an_option_goes_to_the_group_that_it_names_whatever_its_position(client):
    split = {"platform": {"supports_multi_group": True}}
    checkout = await create(client, line_items=lines(rose=1, pot=1), fulfillment=shipping(), **split)

    async def options(*groups, **body):
        fulfillment = shipping()
        fulfillment["methods"][0]["groups"] = groups
        changed = await change(client, checkout, fulfillment=fulfillment, **split, **body)
        return [each.get("selected_option_id") for each in changed["fulfillment"]["methods"][0]["groups"]]

    first, second = {"id": "group_1", "selected_option_id": "post"}, {"id": "group_2", "selected_option_id": "van"}
    assert await options(second) == [None, "van"]
    assert await options(second, first) == ["post", "van"]
    assert await options({"selected_option_id": "van"}, {"selected_option_id": "post"}) == ["van", "post"]
    assert await options(first, second, line_items=checkout["line_items"][1:]) == ["van"]


async def test_a_payment_with_a_mandate_or_an_address_that_has_another_tax_is_refused(client):
    rate = {"title": "Tax", "percent": 4, "country": "US", "regions": ["NY"]}
    await client.put("/shop", json={**SHOP, "tax": {"rates": [rate]}})
    await client.post(
        "/catalogue", content="Title,SKU,Price,Inventory quantity,Requires shipping\nSong,song,1,9,FALSE"
    )
    taxed = {"address_country": "US", "address_region": "NY", "postal_code": "10001"}
    elsewhere = "$.payment.instruments[*].billing_address"
    checkout = await create(client, line_items=lines(song=1), payment={"instruments": [{"billing_address": taxed}]})
    for billing, more, expected in (
        (taxed, {"ap2": {"checkout_mandate": "x"}}, "$.ap2"),
        ({"address_country": "DE"}, {}, elsewhere),
        ({"address_region": "NJ"}, {}, elsewhere),
        ({"address_country": "USA", "address_region": "New York", "postal_code": "14201-1234"}, {}, None),
    ):
        assert (await client.get("/payments")).json()["items"] == []
        body = paying() | more
        body["payment"]["instruments"][0]["billing_address"] = billing
        assert refused(await client.post(f"/checkout-sessions/{checkout['id']}/complete", json=body)) == expected


async def test_a_change_that_an_order_cannot_take_is_refused_whole(client):
    checkout = await create(client, line_items=lines(rose=2), fulfillment=shipping())
    done = await client.post(f"/checkout-sessions/{checkout['id']}/complete", json=paying())
    path = f"/orders/{done.json()['order']['id']}"
    before = (await client.get(path)).json()
    note = {"id": "e", "occurred_at": "2026-01-01T00:00:00Z", "line_items": [{"id": "li_1", "quantity": 1}]}
    order = copy.deepcopy(before)
    order["fulfillment"]["events"] = [note | {"type": "shipped"}]
    amount = {"totals": [{"type": "total", "amount": -3500}]}
    order["adjustments"] = [note | amount | {"type": "refund", "status": "completed"}]

    for member, part, edit in (
        ("line_items", lambda each: each["line_items"][0]["quantity"], {"total": 0}),
        ("totals", lambda each: each["totals"][-1], {"amount": 1}),
        (
            "fulfillment.expectations",
            lambda each: each["fulfillment"]["expectations"][0]["destination"],
            {"street_address": "3 Dock"},
        ),
        (
            "fulfillment.events[0].line_items",
            lambda each: each["fulfillment"]["events"][0]["line_items"][0],
            {"id": "rose"},
        ),
        ("adjustments[0].line_items", lambda each: each["fulfillment"], {"events": []}),
        ("adjustments[0].totals", lambda each: each["adjustments"][0], {"type": "credit"}),
    ):
        edited = copy.deepcopy(order)
        part(edited).update(edit)
        assert refused(await client.put(path, json=edited)) == f"$.{member}"
    assert (await client.get(path)).json() == before
    assert refused(await client.put(path, json=order)) is None
