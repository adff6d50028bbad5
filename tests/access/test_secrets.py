"""Sealed secrets, and the addresses that webhooks may reach."""

import asyncio
import logging
import secrets
import time
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from ropewalk import Service, open_engine, open_node
from ropewalk.access import seal, unseal
from ropewalk.errors import Rejected
from ropewalk.events.webhooks import AddEndpoint, Endpoint, call_webhooks, verify, with_webhooks
from ropewalk.events.webhooks.messages import Command, SealedSupply
from ropewalk.events.webhooks.signatures import secret_text
from ropewalk.net.http_client.client import HttpSender
from tests.access.secured import Secured, access_folder, problem, secured
from tests.events.webhooks.receiver import Got, receiving
from tests.events.webhooks.shop import Pay, apply
from tests.support.waiting import Wait

ORDERS = with_webhooks(Service.keyed("orders", commands=Pay, value=int, reply=str, apply=apply))
LOOPBACK = '["127.0.0.1/32"]'
GIVEN = secret_text(b"a secret that the operator chose")


def stored_in(folder: Path) -> bytes:
    return b"".join(file.read_bytes() for file in folder.rglob("*") if file.is_file())


def check_signature(got: Got, secret: str) -> None:
    verify(got.body, got.headers, [secret], now_s=time.time())


async def until(served: Secured, path: str, holds: Callable[[list], object]) -> list:
    wait = Wait()
    while not holds(items := (await served.http.get(path, headers=served.admin)).json()["items"]):
        await wait.pause()
    return items


def test_no_secret_is_stored_and_a_wrong_data_key_stops_deliveries_until_a_rotation(tmp_path, caplog) -> None:
    caplog.set_level(logging.DEBUG, "ropewalk")
    folder, data = access_folder(tmp_path / "acc", webhook_networks=LOOPBACK), tmp_path / "data"

    async def main() -> None:
        async with receiving() as receiver:
            engine = open_engine(f"sqlite:{data}")
            async with secured(ORDERS, folder, engine) as served:
                operator = await served.key("ops", "operator")

                async def post(path: str, key: str, **body: object):
                    return await served.http.post(path, json=body, headers={**operator, "idempotency-key": key})

                drawn = (await post("/webhooks", "1", url=receiver.url, endpoint="a")).json()["secret"]
                assert (await post("/webhooks", "1", url=receiver.url, endpoint="a")).json()["secret"] == drawn
                for _ in range(2):
                    assert (await post("/webhooks/a/rotate", "2", secret=GIVEN)).json()["secret"] == GIVEN
                assert problem(await post("/webhooks/a/rotate", "3", secret="whsec_short")) == (422, "invalid_secret")
                await served.node.call(Pay("order-1", "order.paid"))
                await until(served, "/webhooks", lambda items: items[0]["delivered"])
                check_signature(receiver.got[0], drawn)
                check_signature(receiver.got[0], GIVEN)
                exported = [
                    await served.http.request(*each, headers=served.admin)
                    for each in (("POST", "/backup"), ("GET", "/metrics"))
                ]
                assert [each.status_code for each in exported] == [200, 200]
                everything = stored_in(data) + b"".join(each.content for each in exported) + caplog.text.encode()
                assert b"aes-siv:" in everything
                for text in ("whsec_", "rwk_", drawn[6:], GIVEN[6:]):
                    assert text.encode() not in everything

            (folder / "node" / "data.key").write_text(secrets.token_hex(64))
            engine, before = open_engine(f"sqlite:{data}"), len(receiver.got)
            async with secured(ORDERS, folder, engine) as served:
                await served.node.call(Pay("order-2", "order.paid"))
                [status] = await until(served, "/webhooks", lambda _: "nothing is sent" in caplog.text)
                assert (status["status"], status["behind"], len(receiver.got)) == ("disabled", 1, before)
                assert "another data.key" in status["disabled_because"]
                rotated = await served.http.post("/webhooks/a/rotate", headers=served.admin)
                await receiver.wait_until(lambda: len(receiver.got) > before)
                check_signature(receiver.got[-1], rotated.json()["secret"])
                assert receiver.got[-1].subject == "order-2"

    asyncio.run(main())


def test_an_earlier_secret_still_signs_and_a_private_address_needs_its_network_listed(tmp_path) -> None:
    folder = access_folder(tmp_path / "acc", webhook_networks="[]")

    async def main() -> None:
        async with receiving() as receiver:
            engine = open_engine(f"sqlite:{tmp_path / 'data'}")
            async with open_node(ORDERS, engine) as node:
                await call_webhooks(node, "orders-webhooks", AddEndpoint(Endpoint("a", receiver.url, (GIVEN,))))
                with pytest.raises(Rejected, match="not Base64"):
                    await call_webhooks(
                        node, "orders-webhooks", AddEndpoint(Endpoint("b", receiver.url, ("aes-siv:",)))
                    )
            engine = open_engine(f"sqlite:{tmp_path / 'data'}")
            async with secured(ORDERS, folder, engine) as served:
                await served.node.call(Pay("order-1", "order.paid"))
                [letter] = await until(served, "/webhooks/a/waiting", bool)
                assert "not a public address" in letter["why"]
                assert receiver.got == []
                settings = folder / "node" / "access.toml"
                settings.write_text(settings.read_text().replace("networks = []", f"networks = {LOOPBACK}"))
                served.node.access.refresh()
                await served.http.post("/webhooks/a/retry", headers=served.admin)
                await receiver.wait_until(lambda: bool(receiver.got))
                check_signature(receiver.got[0], GIVEN)

    asyncio.run(main())


def test_a_redirect_of_an_allowed_receiver_is_not_followed() -> None:
    async def main() -> None:
        async with receiving() as target:

            async def redirect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                await reader.readuntil(b"\r\n\r\n")
                writer.write(b"HTTP/1.1 307 Moved\r\nlocation: %b\r\ncontent-length: 0\r\n\r\n" % target.url.encode())
                writer.close()

            sender = HttpSender(public_only=True, networks=lambda: ["127.0.0.1/32"])
            async with await asyncio.start_server(redirect, "127.0.0.1", 0) as server:
                url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
                answer = await sender.post(url, headers={}, body=b"")
                await sender.close()
            assert (answer.status, answer.is_taken, target.got) == (307, False, [])

    asyncio.run(main())


def test_a_stored_sample_opens_only_with_its_key_and_for_its_purpose(tmp_path) -> None:
    folder = access_folder(tmp_path / "acc")
    (folder / "node" / "data.key").write_text(bytes(range(64)).hex())
    sample = "aes-siv:jtFCkL4/iyJaySF762pH9Wr90mzljxs="
    record = b"\x82\xa4type\xacSealedSupply\xa6secret\xd9%c%b" % (len(sample), sample.encode())
    assert msgspec.msgpack.decode(record, type=Command) == SealedSupply(secret=sample)

    async def main() -> None:
        async with secured(ORDERS, folder) as served, open_node(ORDERS, open_engine("memory:")) as plain:
            assert seal(served.node, "whsec_x", purpose="webhook secret") == sample
            assert unseal(served.node, sample, purpose="webhook secret") == "whsec_x"
            with pytest.raises(Rejected, match=r"another data\.key"):
                unseal(served.node, sample, purpose="signing key")
            with pytest.raises(Rejected, match=r"has no data\.key"):
                unseal(plain, sample, purpose="webhook secret")

    asyncio.run(main())
