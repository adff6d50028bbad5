"""Agents that must sign their requests: who is served, and what they see."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from http import HTTPStatus
from typing import Any
from uuid import uuid4

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from ropewalk.systems.commerce.checkout.profile import has_safe_url
from tests.cli.running import ropewalk
from tests.net.security.signed_requests import digest_of, public_key_of, sign
from tests.support import patient_httpx as httpx
from tests.systems.commerce.checkout.listening import listening_agent
from tests.systems.commerce.checkout.shops import SHOP, lines, paying, shipping, shop_client

SESSIONS = "/checkout-sessions"
BUYING = {"line_items": lines(rose=1), "fulfillment": shipping()}


class Agent:
    """An agent that signs its requests. `header` is its UCP-Agent."""

    def __init__(self, shop: httpx.AsyncClient, key: ec.EllipticCurvePrivateKey, header: str) -> None:
        self.shop = shop
        self.key = key
        self.header = header

    async def send(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        without: Sequence[str] = (),
        more: str = "",
        kid: str = "k1",
        idempotency_key: str = "",
        changed: Callable[[dict[str, str]], Mapping[str, str]] = lambda headers: headers,
    ) -> httpx.Response:
        """Send a signed request that does not sign some names, and whose headers are then `changed`."""
        content = b"" if body is None else json.dumps(body).encode()
        headers = {"ucp-agent": self.header}
        if method != "GET":
            headers["idempotency-key"] = idempotency_key or str(uuid4())
        if content:
            headers |= {"content-type": "application/json", "content-digest": digest_of(content)}
        target, _, query = path.partition("?")
        seen = {"@method": method, "@authority": self.shop.base_url.netloc.decode(), "@path": target, **headers}
        if query:
            seen["@query"] = f"?{query}"
        headers |= sign(seen, [name for name in seen if name not in without], self.key, kid, more)
        return await self.shop.request(method, path, content=content, headers=dict(changed(headers)))

    async def buy(self) -> Any:
        """Return an order that this agent has made."""
        begun = await self.send("POST", SESSIONS, BUYING)
        assert begun.status_code == HTTPStatus.CREATED, begun.text
        done = await self.send("POST", f"{SESSIONS}/{begun.json()['id']}/complete", paying())
        return done.json()["order"]


@asynccontextmanager
async def signing_agent(shop: httpx.AsyncClient, *, more_keys: Sequence[object] = ()) -> AsyncIterator[Agent]:
    key = ec.generate_private_key(ec.SECP256R1())
    async with listening_agent(keys=[*more_keys, public_key_of(key, "k1")]) as (header, _):
        yield Agent(shop, key, header)


@asynccontextmanager
async def strict_shop(**settings: object) -> AsyncIterator[httpx.AsyncClient]:
    """Open a shop whose agents must sign."""
    async with shop_client() as client:
        assert (await client.put("/shop", json={**SHOP, "has_signed_agents": True, **settings})).is_success
        yield client


@pytest.fixture(autouse=True)
def _simulated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")


def test_an_agent_that_signs_buys_and_sees_its_order_and_nobody_else_does() -> None:
    async def main() -> None:
        async with strict_shop() as shop, signing_agent(shop) as agent, signing_agent(shop) as other:
            order = await agent.buy()
            at = f"/orders/{order['id']}"
            assert (await agent.send("GET", at)).json()["id"] == order["id"]
            checkout = f"{SESSIONS}/checkout_{order['id'].removeprefix('order_')}"
            for method, path in (("GET", at), ("PUT", at), ("GET", checkout), ("POST", f"{checkout}/cancel")):
                assert (await shop.request(method, path)).status_code == HTTPStatus.UNAUTHORIZED
                refused = (await other.send(method, path, None if method == "GET" else {})).json()
                assert refused["ucp"]["status"] == "error"
                assert [each["code"] for each in refused["messages"]] == ["unauthorized"]
            unknown = (await agent.send("GET", "/orders/order_x")).json()
            assert [each["code"] for each in unknown["messages"]] == ["not_found"]
            # The shop's own people need no signature.
            shown = await asyncio.to_thread(ropewalk, "commerce", "order", order["id"], "--url", str(shop.base_url))
            assert "Rose" in shown.stdout, shown.stderr

    asyncio.run(main())


def test_an_agent_does_not_get_the_checkout_of_another_by_repeating_its_request() -> None:
    async def main() -> list[httpx.Response]:
        async with strict_shop() as shop, signing_agent(shop) as agent, signing_agent(shop) as other:
            return [await each.send("POST", SESSIONS, BUYING, idempotency_key="1") for each in (agent, other, agent)]

    first, guessed, again = asyncio.run(main())
    assert guessed.status_code == HTTPStatus.CONFLICT
    assert (again.status_code, again.json()) == (HTTPStatus.CREATED, first.json())


def test_only_what_was_signed_is_served() -> None:
    async def main() -> None:
        weak = {"kid": "rsa", "kty": "RSA", "n": "AQAB", "e": "AQAB"}
        off_curve = {"kid": "off", "kty": "EC", "crv": "P-256", "x": "AQAB", "y": "AQAB"}
        async with strict_shop() as shop, signing_agent(shop, more_keys=[weak, off_curve]) as agent:
            cases: list[tuple[int, str, dict[str, Any]]] = [
                (401, "signature_missing", {"changed": lambda headers: {**headers, "signature": ""}}),
                (401, "signature_missing", {"changed": lambda headers: {**headers, "ucp-agent": ""}}),
                (401, "signature_missing", {"without": ["@path"]}),
                (401, "signature_missing", {"without": ["@query"]}),
                (401, "signature_missing", {"without": ["idempotency-key"]}),
                (401, "signature_missing", {"without": ["content-digest"]}),
                (401, "signature_invalid", {"changed": lambda headers: {**headers, "idempotency-key": "another"}}),
                (401, "signature_invalid", {"changed": lambda headers: {**headers, "host": "other.localhost"}}),
                (401, "signature_invalid", {"more": ";created=1;expires=2"}),
                (401, "key_not_found", {"kid": "k2"}),
                (400, "digest_mismatch", {"changed": lambda headers: {**headers, "content-digest": digest_of(b"?")}}),
                (400, "algorithm_unsupported", {"kid": "rsa"}),
                (400, "algorithm_unsupported", {"more": ';alg="hmac-sha256"'}),
                (422, "profile_malformed", {"kid": "off"}),
            ]
            for status, code, how in cases:
                refused = await agent.send("POST", f"{SESSIONS}?a=1", BUYING, **how)
                assert (refused.status_code, refused.json().get("code")) == (status, code), refused.text
            # The protocol's examples sign this header, or leave it out.
            for without in ([], ["ucp-agent"]):
                served = await agent.send("POST", f"{SESSIONS}?a=1", BUYING, without=without, more=";created=1")
                assert served.status_code == HTTPStatus.CREATED, served.text

    asyncio.run(main())


def test_behind_a_proxy_agents_sign_for_the_address_in_the_settings() -> None:
    async def main() -> None:
        async with strict_shop(url="https://shop.example") as shop, signing_agent(shop) as agent:
            assert (await agent.send("POST", SESSIONS, BUYING)).json()["code"] == "signature_invalid"
            seen = {"@method": "GET", "@authority": "shop.example", "@path": "/orders/order_x"}
            signed = {"ucp-agent": agent.header, **sign(seen, [*seen], agent.key, "k1")}
            served = await shop.get("/orders/order_x", headers=signed)
            assert served.json()["messages"][0]["code"] == "not_found"

    asyncio.run(main())


def test_a_profile_is_read_once_and_only_from_hosts_that_the_shop_knows() -> None:
    async def main() -> None:
        asked = []

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            asked.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(b'HTTP/1.1 200 OK\r\ncontent-length: 10\r\nconnection: close\r\n\r\n{"ucp":{}}')
            writer.close()

        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        profile = f'profile="http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"'
        key = ec.generate_private_key(ec.SECP256R1())
        async with server, strict_shop(agents=["localhost"]) as shop:
            agent = Agent(shop, key, profile)
            refused = await agent.send("GET", "/orders/x")
            assert (refused.status_code, refused.json()["code"]) == (403, "profile_not_trusted")
            assert asked == []
            await shop.put("/shop", json={**SHOP, "has_signed_agents": True})
            answers = await asyncio.gather(*[agent.send("GET", "/orders/x") for _ in range(5)])
            assert {(each.status_code, each.json()["code"]) for each in answers} == {(401, "key_not_found")}
            assert len(asked) == 1

    asyncio.run(main())


@pytest.mark.parametrize(
    ("url", "is_safe"),
    [
        ("https://agent.example/p", True),
        ("http://agent.example/p", False),
        ("http://localhost:8285/p", True),
        ("http://[::1]/p", True),
        ("http://localhost.example/p", False),
        ("file:///p", False),
        ("p", False),
        ("http://[::1", False),
    ],
)
def test_keys_come_by_https_or_from_this_machine(url: str, is_safe: bool) -> None:
    assert has_safe_url(url) == is_safe
