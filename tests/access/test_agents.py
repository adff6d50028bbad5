"""Commerce under access control: an agent, known by its key or its signature, reaches only what it began."""

import asyncio
from urllib.parse import quote

from ropewalk.net import PublicKey, is_signed, signatures_in, target_of
from ropewalk.systems.commerce.checkout.signatures.events import keys_of
from ropewalk.systems.commerce.service import commerce
from tests.access.secured import Secured, access_folder, problem, secured
from tests.systems.commerce.checkout.listening import listening_agent
from tests.systems.commerce.checkout.shops import GOODS, SHOP, paying
from tests.systems.commerce.checkout.test_signed_requests import BUYING, SESSIONS, signing_agent


async def set_up(served: Secured, **settings: object) -> None:
    (await served.http.put("/shop", json={**SHOP, **settings}, headers=served.admin)).raise_for_status()
    (await served.http.post("/catalogue", content=GOODS, headers=served.admin)).raise_for_status()


def test_an_agent_with_a_key_reaches_only_its_own_checkouts_and_orders(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")
    folder = access_folder(tmp_path, webhook_networks='["127.0.0.1/32"]')

    async def main() -> None:
        async with secured(commerce, folder) as served, listening_agent() as (header, events):
            await set_up(served)
            http, profile = served.http, header.split('"')[1]
            one = await served.key("one", "client", only={"agent": profile})
            other = await served.key("other", "client", only={"agent": "other"})

            async def buy(agent: dict) -> tuple[str, str]:
                headers = {**agent, "idempotency-key": "same"}
                first, retry = [(await http.post(SESSIONS, json=BUYING, headers=headers)).json() for _ in range(2)]
                assert first == retry
                done = await http.post(f"{SESSIONS}/{first['id']}/complete", json=paying(), headers=agent)
                return first["id"], done.json()["order"]["id"]

            (_, others_order), (checkout, order) = await buy(other), await buy(one)
            assert others_order != order
            assert (await http.get(f"/orders/{order}", headers=one)).status_code == 200
            for method, path, id_ in (
                *((method, f"{SESSIONS}/{{}}", checkout) for method in ("GET", "PUT")),
                *(("POST", f"{SESSIONS}/{{}}/{verb}", checkout) for verb in ("complete", "cancel")),
                *((method, "/orders/{}", order) for method in ("GET", "PUT")),
            ):
                hidden, absent = [
                    await http.request(method, path.format(each), headers=other) for each in (id_, "x_x")
                ]
                assert (hidden.status_code, hidden.text) == (404, absent.text.replace("x_x", id_))
                assert hidden.json()["messages"][0]["code"] == "not_found"
            assert [each["id"] for each in (await http.get("/orders?limit=1", headers=one)).json()["items"]] == [
                order
            ]
            assert len((await http.get("/orders", headers=served.admin)).json()["items"]) == 2

            for headers, status in (({}, 401), ({**other, "ucp-agent": header}, 403)):
                refused = await http.post(SESSIONS, json=BUYING, headers=headers)
                assert (refused.status_code, refused.json()["ucp"]["status"]) == (status, "error")
            known = {
                **BUYING,
                "buyer": {"email": "ada@example.com"},
                "fulfillment": {"methods": [{"type": "shipping"}]},
            }
            assert "1 Quay" in (await http.post(SESSIONS, json=known, headers=served.admin)).text
            assert "1 Quay" not in (await http.post(SESSIONS, json=known, headers=other)).text

            event = await events.get()
            [key] = (await http.get("/.well-known/ucp")).json()["signing_keys"]
            components = {**target_of("POST", profile.replace("/profile.json", "/events")), **event.headers}
            assert is_signed(signatures_in(event.headers)[0], PublicKey(**key), components)
            assert (await keys_of(served.node))[0].key.private.startswith(b"aes-siv:")

    asyncio.run(main())


def test_only_the_shop_records_shipments_and_refunds(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")

    async def main() -> None:
        async with secured(commerce, tmp_path) as served, signing_agent(served.http) as agent:
            await set_up(served, has_signed_agents=True)
            at, warehouse = f"/orders/{(await agent.buy())['id']}", await served.key("warehouse", "client")
            order = (await agent.send("GET", at)).json()
            lines = [{"id": order["line_items"][0]["id"], "quantity": 1}]
            event = {"id": "e1", "type": "shipped", "occurred_at": "2026-01-01T00:00:00Z", "line_items": lines}
            assert problem(await agent.send("PUT", at, {"fulfillment": {"events": []}})) == (403, "may_not")
            shipped = await served.http.put(at, json={"fulfillment": {"events": [event]}}, headers=warehouse)
            assert shipped.status_code == 200, shipped.text
            assert problem(await agent.send("PUT", at, {"fulfillment": {"events": []}})) == (403, "may_not")
            assert len((await agent.send("GET", at)).json()["fulfillment"]["events"]) == 1

    asyncio.run(main())


def test_a_signature_is_a_credential_only_while_the_shop_trusts_it(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")

    async def main() -> None:
        async with (
            secured(commerce, tmp_path) as served,
            signing_agent(served.http) as agent,
            signing_agent(served.http) as other,
        ):
            await set_up(served)
            assert problem(await agent.send("POST", SESSIONS, BUYING)) == (401, "not_signed_in")
            await set_up(served, has_signed_agents=True, agents=[])
            assert problem(await agent.send("POST", SESSIONS, BUYING)) == (403, "profile_not_trusted")
            await set_up(served, has_signed_agents=True)
            at = f"/orders/{(await agent.buy())['id']}"
            assert [(await each.send("GET", at)).status_code for each in (agent, other)] == [200, 404]
            assert [len((await each.send("GET", "/orders")).json()["items"]) for each in (agent, other)] == [1, 0]
            forged = await other.send("GET", at, changed=lambda headers: {**headers, "ucp-agent": agent.header})
            assert problem(forged) == (401, "signature_invalid")
            signed = (await agent.send("POST", SESSIONS, BUYING)).request
            altered = signed.content.replace(b"2 Pier", b"3 Pier")
            assert (
                problem(await served.http.post(SESSIONS, content=altered, headers=signed.headers))[1]
                == "digest_mismatch"
            )
            assert (await agent.send("GET", "/payments")).status_code == 401
            name = quote("agent:" + agent.header.split('"')[1], safe="")
            (await served.http.post(f"/access/callers/{name}/revoke", headers=served.admin)).raise_for_status()
            assert problem(await agent.send("GET", at)) == (401, "bad_credential")

    asyncio.run(main())


def test_an_anonymous_client_gets_neither_the_ids_of_orders_nor_a_customers_addresses(tmp_path) -> None:
    async def main() -> None:
        async with secured(commerce, access_folder(tmp_path, anonymous='["client"]')) as served:
            await set_up(served)
            assert (await served.http.get("/orders")).status_code == 401
            cart = {
                **BUYING,
                "buyer": {"email": "ada@example.com"},
                "fulfillment": {"methods": [{"type": "shipping"}]},
            }
            assert "1 Quay" not in (await served.http.post(SESSIONS, json=cart)).raise_for_status().text

    asyncio.run(main())
