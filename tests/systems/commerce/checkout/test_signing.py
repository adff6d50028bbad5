"""Signatures of order events, checked with the keys of the shop's profile, and how keys are replaced."""

import asyncio
import json
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from ropewalk.core.keyed import Entry
from ropewalk.net.http_client.sender import Answer
from ropewalk.net.security.message_signatures import new_signing_key
from ropewalk.systems.commerce.checkout.signatures.events import SigningSender
from ropewalk.systems.commerce.checkout.signatures.keys import Kept, Replace, Ring, Supply, apply, published, signing
from ropewalk.systems.commerce.checkout.signatures.limits import ANNOUNCED_S, KEYS_MAX, REPLACED_KEPT_S
from ropewalk.systems.commerce.service import commerce
from tests.net.security.signed_requests import verify_digest, verify_signature
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx
from tests.systems.commerce.checkout.listening import Received, listening_agent
from tests.systems.commerce.checkout.shops import begin, paying, shop_client

S = 10**9


async def profile_of(client: httpx.AsyncClient) -> Any:
    answer = await client.get("/.well-known/ucp")
    assert answer.headers["cache-control"] == "public, max-age=60"
    return answer.json()


def seen_in(event: Received) -> dict[str, str]:
    """Return what a receiver knows of a request: its headers, and the components that derive from it."""
    target = urlsplit(event.target)
    derived = {"@method": event.method, "@authority": event.headers["host"], "@path": target.path}
    return {**event.headers, **derived, "@query": f"?{target.query}"}


def test_an_agent_can_verify_an_event_with_the_profile_that_the_event_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")

    async def main() -> None:
        async with listening_agent("/events?shop=1") as (agent, events), shop_client() as client:
            done = await client.post(f"{await begin(client, rose=1)}/complete", json=paying())
            assert done.is_success  # An order without an agent is nobody's event.
            client.headers["ucp-agent"] = agent
            await client.post(f"{await begin(client, rose=1)}/complete", json=paying())
            async with asyncio.timeout(20):
                event = await events.get()
            seen = seen_in(event)
            assert seen["ucp-agent"] == f'profile="{str(client.base_url).rstrip("/")}/.well-known/ucp"'
            names = verify_signature(seen, (await profile_of(client))["signing_keys"])
            target = ["@method", "@authority", "@path", "@query"]
            of_event = ["ucp-agent", "idempotency-key", "webhook-id", "webhook-timestamp"]
            assert names == [*target, *of_event, "content-type", "content-digest"]
            verify_digest(seen, event.body)
            assert seen["webhook-signature"].startswith("v1,")

    asyncio.run(main())


def test_a_shop_has_one_key_however_many_ask_and_keeps_it(tmp_path: Path) -> None:
    async def main() -> None:
        async with client_of(commerce, engine=f"sqlite:{tmp_path}") as (client, _):
            first, *others = await asyncio.gather(*[profile_of(client) for _ in range(8)])
            assert len(first["signing_keys"]) == 1
            assert all(each == first for each in others)
        async with client_of(commerce, engine=f"sqlite:{tmp_path}") as (client, _):
            assert (await profile_of(client))["signing_keys"] == first["signing_keys"]

    asyncio.run(main())


def test_private_keys_cannot_be_asked_for() -> None:
    async def main() -> None:
        async with client_of(commerce) as (client, _):
            (public,) = (await profile_of(client))["signing_keys"]
            assert sorted(public) == ["alg", "crv", "kid", "kty", "use", "x", "y"]
            assert (await client.get("/state")).json()["keys"] == []
            for path in ("/queries/ListKeys", "/commerce-keys/queries/ListKeys"):
                assert (await client.post(path, json={})).status_code == HTTPStatus.NOT_FOUND

    asyncio.run(main())


def test_a_key_is_replaced_once_for_each_request_and_an_exposed_one_leaves_the_profile() -> None:
    async def main() -> None:
        async with client_of(commerce) as (client, _):
            (old,) = (await profile_of(client))["signing_keys"]
            keyed = {"idempotency-key": "replaces"}
            for _ in range(2):
                told = (await client.post("/signing-keys/replace", json={}, headers=keyed)).json()["signing_keys"]
                assert [each["kid"] == old["kid"] for each in told] == [True, False]
            (newest,) = (await client.post("/signing-keys/replace", json={"is_exposed": True})).json()["signing_keys"]
            assert newest not in (old, *told)
            assert (await profile_of(client))["signing_keys"] == [newest]

    asyncio.run(main())


def test_agents_know_a_new_key_before_it_signs_and_an_old_one_after() -> None:
    old, new = Kept(new_signing_key(), 0), Kept(new_signing_key(), 100 * S)
    signs_ns = (100 + ANNOUNCED_S) * S
    gone_ns = signs_ns + REPLACED_KEPT_S * S
    assert [signing([old, new], at).id for at in (signs_ns - 1, signs_ns)] == [old.key.id, new.key.id]
    assert [published([old, new], at) for at in (100 * S, gone_ns - 1, gone_ns)] == [[old, new], [old, new], [new]]


def test_the_number_of_keys_is_bounded() -> None:
    state: dict[str, Ring] = {}
    for second in range(KEYS_MAX + 5):
        for command in (Supply(new_signing_key()), Replace()):
            entry: Any = Entry(command, position=second + 1, time_ns=second * S)
            state |= apply(state, entry).writes  # type: ignore[arg-type]
    (ring,) = state.values()
    assert len(ring.keys) == KEYS_MAX


def test_other_messages_pass_unchanged() -> None:
    class Sender:
        async def post(self, url: str, **message: Any) -> Answer:
            return Answer(HTTPStatus.OK, json.dumps([url, message["headers"]]))

        async def close(self) -> None: ...

    async def main() -> None:
        async with client_of(commerce) as (_, node):
            sender = SigningSender(node, Sender())
            headers = {"x-event-type": "agents"}
            assert json.loads((await sender.post("http://a/", headers=headers, body=b"")).why) == [
                "http://a/",
                headers,
            ]

    asyncio.run(main())
