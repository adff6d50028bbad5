"""Transfers and card payments have events, which are derived from the ledger, and of which a bank sees its own."""

import asyncio
from contextlib import asynccontextmanager

import msgspec

from ropewalk import open_engine, open_node
from ropewalk.core import DerivedEvents, DeriveEvents
from ropewalk.events.webhooks import AddEndpoint, Endpoint, call_webhooks
from ropewalk.http.application import Edge
from ropewalk.systems.payments.activity.messages import encode_query
from ropewalk.systems.payments.iso20022 import samples
from ropewalk.systems.payments.iso20022.model import Party
from ropewalk.systems.payments.service import payments, payments_with
from ropewalk.systems.payments.workloads.activity import check_activity
from tests.events.webhooks.receiver import receiving
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx
from tests.support.waiting import until
from tests.systems.payments.cards.served import message, naming
from tests.systems.payments.cards.test_changes import TOKEN, answer, issued
from tests.systems.payments.processing.town import CAPSTAN, HARBOR, MEADOW
from tests.systems.payments.routes.test_access import network, on_shards
from tests.systems.payments.routes.town import told


async def transfer(http: httpx.AsyncClient, id_: int, payer: str, payee: str, **more: object) -> str:
    debit, credit = [
        (await http.get(f"/institutions/{bank}/accounts/1")).json()["ledger_id"] for bank in (payer, payee)
    ]
    row = {"id": f"{id_}", "debit_account_id": debit, "credit_account_id": credit, "amount": "5", "ledger": 840}
    response = await http.post("/ledger/transfers", json=[{**row, "code": 1, **more}])
    return response.json()["results"][0]["status"]


async def read_feed(net, bank: str | None) -> list[dict]:
    """Read all shards in small pages, as a subscriber does."""
    events = []
    for shard in (await net.ok(bank, "GET", "/activity/events"))["partitions"]:
        after = 0
        while after < shard["last"]:
            page = await net.ok(bank, "GET", f"/activity/events/{shard['partition']}?after={after}&limit=2")
            events += page["events"]
            after = page["events"][-1]["number"]
    return [each for each in events if each["kind"] != "bookmark"]


@on_shards
def test_a_transfer_is_one_event_which_only_its_two_banks_see(tmp_path, shards: int) -> None:
    async def main() -> None:
        async with network(tmp_path, shards) as net:
            statuses = [await transfer(net.site.http, 7, HARBOR, MEADOW, user_data_32=9) for _ in range(2)]
            assert statuses == ["created", "exists"]
            assert await transfer(net.site.http, 8, HARBOR, MEADOW, amount="999999") == "exceeds_credits"
            net.keys["prefix"] = await net.site.key("prefix", "client", only={"bank": "99"})
            for bank, ids in ((None, "1237"), (HARBOR, "17"), (MEADOW, "27"), (CAPSTAN, "3"), ("prefix", "")):
                assert sorted(each["data"]["id"] for each in await read_feed(net, bank)) == [*ids]
            event = (await read_feed(net, MEADOW))[-1]
            assert (event["kind"], event["subject"]) == ("transfer.posted", MEADOW)
            assert {name: value for name, value in event["data"].items() if not name.endswith("account_id")} == {
                "id": "7", "effect": "posted", "amount": "5", "ledger": 840, "code": 1, "credit_account": "1",
                "debit_account": "", "pending_id": "0", "timeout": 0, "purpose": "", "uetr": "", "card": None,
                "user_data_128": "0", "user_data_64": "0", "user_data_32": 9,
            }  # fmt: skip
            await net.message(HARBOR, samples.credit_transfer(), debtor=Party("A", "1"), creditor=Party("B", "1"))
            assert (await read_feed(net, HARBOR))[-1]["data"]["uetr"] == samples.UETR
            assert (await net.ok(None, "GET", f"/activity/events/0?after={2**63 - 1}"))["events"] == []

    asyncio.run(main())


def test_card_messages_have_their_events_and_repeats_have_none() -> None:
    bank = issued(limit=100)
    hold, purchase = message("0100", cents=80, f37="1", f43="INN"), message("0200", cents=7)
    for fields in (
        hold,
        hold,
        message("0100", cents=101),
        message("0420", cents=80, f90=naming(hold), f95=f"{50:012}"),
        message("0220", cents=55, f90=naming(hold)),
        purchase,
        message("0420", cents=7, f90=naming(purchase)),
        message("0420", cents=7, f90=naming(message("0200"))),
        message("0100", cents=3, f3="200000"),
        message("0200", cents=3, f3="200000"),
    ):
        answer(bank, fields)
    page = msgspec.msgpack.decode(bank.machine.read(encode_query(DeriveEvents(after=1))), type=DerivedEvents)
    events = [(each.event.kind, msgspec.msgpack.decode(each.event.data)) for each in page.events]
    assert [(kind, data["effect"], data["amount"], data["card"]["merchant"]) for kind, data in events] == [
        ("card.authorised", "pending", "80", "INN"),
        ("card.declined", "none", "0", ""),
        ("card.reversed", "voided", "80", "INN"),
        ("card.hold_reduced", "pending", "50", "INN"),
        ("card.completed", "posted", "50", "INN"),
        ("card.completed", "posted", "5", "INN"),
        ("card.authorised", "posted", "7", ""),
        ("card.reversed", "posted", "7", ""),
        ("card.refunded", "posted", "3", ""),
    ]
    assert {(data["card"]["token"], data["card"]["account_number"]) for _, data in events} == {(TOKEN.hex(), "1")}
    declined = events[1][1]["card"]
    assert (declined["requested_cents"], declined["response_code"]) == (101, "61")
    check_activity([bank.machine])


def test_a_banks_webhook_continues_after_a_restart_and_can_be_replayed(tmp_path) -> None:
    @asynccontextmanager
    async def started():
        async with (
            open_node(payments_with(shards=4), open_engine(f"sqlite:{tmp_path}/data")) as node,
            httpx.AsyncClient(transport=httpx.ASGITransport(app=Edge(node)), base_url="http://here") as http,
        ):
            yield http, node.partition_of(MEADOW)

    async def main() -> None:
        async with receiving() as meadow, receiving() as unasked:

            async def received_through(id_: str) -> set[str]:
                await meadow.wait_until(lambda: any(each.event["data"]["id"] == id_ for each in meadow.got))
                return {each.event["data"]["id"] for each in meadow.got}

            async with started() as (http, _):
                for bank in (HARBOR, MEADOW, CAPSTAN):
                    await told(http, "/institutions", {"routing": bank, "name": "BANK"})
                    await told(http, "/accounts", [{"routing": bank, "number": "1", "overdraft": True}])
                await transfer(http, 1, MEADOW, HARBOR)
                endpoint = {"endpoint": "m", "kinds": ["transfer.posted"], "subject_prefix": MEADOW, "in_flight": 1}
                await told(http, "/webhooks", {"url": meadow.url, **endpoint})
                await told(http, "/webhooks", {"url": unasked.url})
                await transfer(http, 2, HARBOR, CAPSTAN)
                await transfer(http, 3, HARBOR, MEADOW)
                assert await received_through("3") == {"3"}
                await told(http, "/webhooks/m/disable", {})
                await transfer(http, 4, MEADOW, HARBOR)
            async with started() as (http, shard):
                await told(http, "/webhooks/m/enable", {})
                assert await received_through("4") == {"3", "4"}
                await told(http, "/webhooks/m/replay", {"after": {shard: 0}})
                assert await received_through("1") == {"1", "3", "4"}
            assert len({each.event["id"] for each in meadow.got}) == 3
            assert not unasked.got

    asyncio.run(main())


def test_a_webhook_from_before_the_feed_gets_only_a_notice_until_it_asks() -> None:
    async def main() -> None:
        async with receiving() as receiver, client_of(payments) as (http, node):
            endpoint = Endpoint("e", receiver.url, (), kinds=("transfer.posted",), in_flight=1)
            await call_webhooks(node, "payments-webhooks", AddEndpoint(endpoint, {"payments/0": 0}))
            for bank in (HARBOR, MEADOW):
                await told(http, "/institutions", {"routing": bank, "name": "BANK"})
                await told(http, "/accounts", [{"routing": bank, "number": "1", "overdraft": True}])
            await transfer(http, 1, HARBOR, MEADOW)
            await told(http, "/webhooks/e/replay", {"after": 0})
            await until(lambda: [each.kind for each in node.cluster.attention.report().notices] == ["webhook_kinds"])
            assert (await http.get("/webhooks")).json()["items"][0]["behind"] == 0
            await told(http, "/webhooks/e/change", {"kinds": ["transfer.posted"]})
            await transfer(http, 2, HARBOR, MEADOW)
            await receiver.wait_until(lambda: receiver.got)
            assert receiver.got[0].event["data"]["id"] == "2"

    asyncio.run(main())


def test_a_webhook_for_an_unknown_kind_is_added_with_a_warning() -> None:
    async def main() -> None:
        async with receiving() as receiver, client_of(payments) as (http, _):
            endpoint = {"url": receiver.url, "endpoint": "e", "kinds": ["card.authorized", "ach.file"]}
            [warning] = (await http.post("/webhooks", json=endpoint)).json()["warnings"]
            assert warning.startswith("No event has the kind 'card.authorized'. Use one of ach.")
            for kind, count in (("card.authorised", 0), ("chain_completed", 1)):
                changed = await http.post("/webhooks/e/change", json={"kinds": [kind]})
                assert (changed.json()["kinds"], len(changed.json().get("warnings", ()))) == ([kind], count)

    asyncio.run(main())
