"""Profiles of agents are fetched from hosts that the shop names, and from nowhere else."""

import asyncio

import pytest

from ropewalk.systems.commerce.checkout.profile import introduce, profile_of, shop_profile
from ropewalk.systems.commerce.service import commerce
from tests.cli.answering import BEHIND_A_PROXY
from tests.runtime.served import client_of
from tests.support.attention import findings
from tests.support.waiting import until
from tests.systems.commerce.checkout.listening import listening_agent
from tests.systems.commerce.checkout.shops import SHOP, lines, open_shop, paying, shipping


@pytest.mark.parametrize(
    ("path", "hosts", "is_asked"),
    [
        ("http://127.0.0.1:{}/p", ("127.0.0.1",), True),
        ("http://127.0.0.1:{}/p", ("localhost",), False),
        ("http://localhost@127.0.0.1:{}/p", ("localhost",), False),
        ("ftp://127.0.0.1:{}/p", ("127.0.0.1",), False),
        ("http://[::1:{}/p", ("127.0.0.1",), False),
        ("…", ("127.0.0.1",), False),
    ],
)
def test_only_named_hosts_are_asked(path: str, hosts: tuple[str, ...], is_asked: bool) -> None:
    async def main() -> None:
        asked = []

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            asked.append(await reader.readline())
            writer.write(b"HTTP/1.1 302 Found\r\nlocation: /elsewhere\r\ncontent-length: 0\r\n\r\n")
            writer.close()

        agent = await asyncio.start_server(serve, "127.0.0.1", 0)
        port = agent.sockets[0].getsockname()[1]
        async with agent, client_of(commerce) as (client, node):
            await open_shop(client)
            webhooks = node.companions["commerce-webhooks"]
            assert not await introduce(node, path.format(port), webhooks, hosts=hosts)
            # A redirect could lead to any host, so it is not followed.
            assert len(asked) == is_asked
            assert (await client.get("/webhooks")).json() == {"items": []}

    asyncio.run(main())


def test_without_simulated_payments_no_handler_is_offered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SIMULATION_SECRET", raising=False)
    said = shop_profile("http://shop")["ucp"]
    assert isinstance(said, dict)
    assert said["payment_handlers"] == {}


def test_the_profile_of_an_agent_on_this_machine_is_read_without_a_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in BEHIND_A_PROXY.items():
        monkeypatch.setenv(name, value)

    async def main() -> None:
        async with listening_agent(keys=[{"kid": "k1"}]) as (agent, _):
            assert (await profile_of(agent.split('"')[1])).signing_keys == [{"kid": "k1"}]

    asyncio.run(main())


@pytest.mark.anyio
async def test_an_agent_whose_profile_cannot_be_fetched_needs_attention(monkeypatch):
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")
    agent = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    async with agent, client_of(commerce) as (client, node):
        await client.put("/shop", json={**SHOP, "agents": ["127.0.0.1"]})
        await client.post("/catalogue", content="Handle,Title,SKU,Price,Inventory quantity\ntea,Tea,tea,1,9\n")
        client.headers["UCP-Agent"] = f'profile="http://127.0.0.1:{agent.sockets[0].getsockname()[1]}/p"'
        cart = await client.post("/checkout-sessions", json={"line_items": lines(tea=1), "fulfillment": shipping()})
        (await client.post(f"/checkout-sessions/{cart.json()['id']}/complete", json=paying())).raise_for_status()
        assert "no order events: 1" in str(await until(lambda: findings(node, "agents")))
