"""A caller that is limited to a bank reaches only that bank's objects, on one shard and on several."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from ropewalk.core import encode_value
from ropewalk.systems.payments.cards.commands import Authorise, Origin, StandIn
from ropewalk.systems.payments.cards.commands import encode_command as encode_card
from ropewalk.systems.payments.cards.masking import masked
from ropewalk.systems.payments.iso20022 import samples
from ropewalk.systems.payments.iso20022.model import NO_AGENT, Agent, Envelope, Party
from ropewalk.systems.payments.iso20022.reader import read
from ropewalk.systems.payments.iso20022.writer import write
from ropewalk.systems.payments.processing.files import FileKey
from ropewalk.systems.payments.processing.messages import (
    ListNotices,
    OfBank,
    SubmitFile,
    decode_command,
    encode_command,
)
from ropewalk.systems.payments.routes.cards import card_operations
from ropewalk.systems.payments.service import payments_with
from tests.access.secured import Secured, access_folder, problem, secured
from tests.events.webhooks.receiver import receiving
from tests.support.waiting import until
from tests.systems.payments.cards.bank import BIN, KEY, number_of
from tests.systems.payments.cards.served import submit
from tests.systems.payments.processing.story import Story
from tests.systems.payments.processing.town import CAPSTAN, HARBOR, MEADOW, batch_of, file_of
from tests.systems.payments.routes.test_ach_shards import closed_window, of_two
from tests.systems.payments.routes.test_instant import status

BANKS = (HARBOR, MEADOW, CAPSTAN)
PAYMENT = f"/instant/payments/{samples.UETR}"
COMPANY = "1990000001"

on_shards = pytest.mark.parametrize("shards", [1, 4])


class Network:
    """Three banks, each with an operator's key that is limited to it. Requests without a bank are the admin's."""

    def __init__(self, site: Secured, keys: dict[str, dict]) -> None:
        self.site, self.keys = site, keys

    async def send(self, bank: str | None, method: str, path: str, **given: Any):
        return await self.site.http.request(method, path, headers=self.keys[bank] if bank else None, **given)

    async def ok(self, bank: str | None, method: str, path: str, **given: Any) -> Any:
        response = await self.send(bank, method, path, **given)
        assert response.status_code == 200, response.text
        return response.json()

    async def items(self, bank: str | None, path: str) -> list[Any]:
        """Read a list in pages of one row, none of which may be empty before the end."""
        rows, after = [], ""
        while after is not None:
            page = await self.ok(bank, "GET", path, params={"limit": 1, "after": after})
            rows, after = rows + page["items"], page["next"]
        return rows

    async def message(self, bank: str, sample: bytes, **changes: object):
        content = write(Envelope(replace(read(sample).message, **changes)), is_incoming=True)
        return await self.send(bank, "POST", "/instant/messages", content=content)

    async def positions(self) -> str:
        return (await self.send(None, "GET", "/accounts")).headers["ropewalk-token"]


@asynccontextmanager
async def network(folder, shards: int) -> AsyncIterator[Network]:
    service = payments_with(shards=shards)
    async with secured(replace(service, operations=(*service.operations, *card_operations(KEY))), folder) as site:
        site.http.headers.update(site.admin)
        keys = {bank: await site.key(f"b{bank}", "operator", "auditor", only={"bank": bank}) for bank in BANKS}
        net = Network(site, keys)
        for number, bank in enumerate(BANKS, start=1):
            await net.ok(None, "POST", "/institutions", json={"routing": bank, "name": bank})
            await net.ok(bank, "POST", "/accounts", json=[{"routing": bank, "number": each} for each in "12"])
            company = {"routing": bank, "company_id": "1", "name": "ROPE", "account_number": "1"}
            await net.ok(bank, "POST", "/originators", json=company)
            [own], account = await net.items(bank, "/institutions"), (await net.items(bank, "/accounts"))[0]
            ends = {"debit_account_id": own["ledger_id"], "credit_account_id": account["ledger_id"]}
            funds = {"id": str(number), "amount": "100000", "ledger": 840, "code": 1, **ends}
            await net.ok(None, "POST", "/ledger/transfers", json=[funds])
        yield net


def payroll(bank: str, *, origin: str = COMPANY, modifier: str = "A", account: str = "2", cents: int = 5) -> bytes:
    batch = batch_of("PPD", odfi=bank, company="1")
    batch.add(transaction_code=22, routing_number=CAPSTAN, account=account, amount_cents=cents, individual_name="A")
    return file_of(batch, origin=origin, modifier=modifier)


@on_shards
def test_a_bank_reaches_only_its_own_accounts_and_cards(tmp_path, shards: int) -> None:
    async def main() -> None:
        async with network(tmp_path, shards) as net:
            paths = (await net.ok(None, "GET", "/openapi.json"))["paths"]
            closed = ("/institutions/{", "/ledger", "/events", "/sagas", "/reports", "/webhooks", "/controls")
            for path in [each for each in paths if each.startswith(closed)]:
                url = re.sub(r"{\w+}", "1", path.replace("{routing}", MEADOW))
                for method in paths[path]:
                    assert problem(await net.send(HARBOR, method, url)) == (403, "may_not"), (method, path)
            for path in ("/institutions", "/accounts", "/originators"):
                everything = await net.items(None, path)
                assert await net.items(MEADOW, path) == [each for each in everything if each["routing"] == MEADOW]
            mixed = [{"routing": bank, "number": "3"} for bank in (HARBOR, MEADOW)]
            company = {"routing": MEADOW, "company_id": "2", "name": "X", "account_number": "1"}
            for path, body in (("/accounts", mixed), ("/originators", company), ("/windows", {})):
                assert problem(await net.send(HARBOR, "POST", path, json=body)) == (403, "may_not")
            assert len(await net.items(None, "/accounts")) == 6

            account = f"/institutions/{HARBOR}/accounts/1"
            assert len((await net.ok(HARBOR, "GET", f"{account}/statement"))["items"]) == 1
            await net.ok(HARBOR, "POST", f"{account}/freeze", json={"who": "x", "why": "court order"})
            journal = await net.ok(HARBOR, "GET", "/controls", params={"routing": HARBOR, "number": "1"})
            assert [each["who"] for each in journal["items"]] == [f"key:b{HARBOR}"]

            await net.ok(None, "POST", f"/institutions/{HARBOR}/card-programmes", json={"bin": BIN})
            card = {"number": number_of(0), "account_number": "1", "expires": "2912"}
            await net.ok(HARBOR, "POST", f"/institutions/{HARBOR}/cards", json=[card])
            lost = {"number": number_of(0), "state": "lost"}
            refused = await net.send(MEADOW, "POST", f"/institutions/{MEADOW}/cards/state", json=lost)
            assert problem(refused) == (404, "unknown_card")
            assert not (await net.ok(HARBOR, "POST", f"/institutions/{HARBOR}/cards/state", json=lost))["repeated"]
            if shards > 1:
                home, origin = net.site.node.partition_of(HARBOR), Origin("1", f"{datetime.now(UTC):%m%d%H%M%S}", "1")
                asked = Authorise(origin, KEY.token(number_of(0)), masked(number_of(0)), 5, "840")
                await submit(net.site.node, [encode_card(StandIn(home, asked, 9, 9))], partition=(home + 1) % shards)
                assert [len(await net.ok(bank, "GET", "/card-stand-ins")) for bank in (HARBOR, MEADOW)] == [1, 0]

    asyncio.run(main())


@on_shards
def test_a_bank_sends_and_sees_only_its_own_ach_files(tmp_path, shards: int) -> None:
    async def main() -> None:
        async with network(tmp_path, shards) as net:
            before = await net.positions()
            disguised = of_two().replace(b"\n", b"\r\n\r\n").decode().encode("utf-16")
            for content in (payroll(MEADOW), of_two(), disguised, payroll(HARBOR, origin=MEADOW)):
                assert problem(await net.send(HARBOR, "POST", "/files", content=content)) == (403, "may_not")
            assert await net.positions() == before

            # Both files have the same header.
            theirs = await net.ok(MEADOW, "POST", "/files", content=payroll(MEADOW, account="9"))
            own = await net.ok(HARBOR, "POST", "/files", content=payroll(HARBOR))
            for sender in (HARBOR, None):
                again = await net.ok(sender, "POST", "/files", content=payroll(HARBOR).replace(b"\n", b"\r\n"))
                assert (again["file"], again["repeated"]) == (own["file"], True)
                changed = await net.send(sender, "POST", "/files", content=payroll(HARBOR, account="1"))
                assert problem(changed) == (409, "other_bytes")
            shared = await net.ok(None, "POST", "/files", content=of_two())
            assert [each["file"] for each in await net.items(HARBOR, "/files")] == [own["file"]]
            assert len(await net.items(HARBOR, f"/files/{own['file']}/entries")) == 1
            absent = await net.send(HARBOR, "GET", "/files/400")
            for number in (theirs["file"], shared["file"]):
                for path in (f"/files/{number}", f"/files/{number}/entries"):
                    assert (await net.send(HARBOR, "GET", path)).text == absent.text.replace("400", str(number))

            repeat = await net.send(
                MEADOW, "POST", "/files?repeats=hold", content=payroll(MEADOW, modifier="B", account="9")
            )
            assert [len(await net.items(bank, "/held-files")) for bank in (MEADOW, HARBOR)] == [1, 0]
            await net.ok(None, "POST", f"/held-files/{repeat.json()['held']}/decision", json={"release": True})
            assert [each["who"] for each in await net.items(MEADOW, "/held-files")] == ["key:admin"]

            window = (await net.ok(None, "POST", "/windows", json={"through_ns": 2**62}))["window"]
            whole = await closed_window(net.site.http, net.site.node, window)
            shown = await net.ok(HARBOR, "GET", f"/windows/{window}")
            assert shown["positions"] == [each for each in whole["positions"] if each["routing"] == HARBOR] != []
            assert whole["posted"] > shown["posted"] == 0
            returns = f"/windows/{window}/returns"
            assert [len(await net.ok(bank, "GET", returns)) for bank in (MEADOW, HARBOR)] == [1, 0]
            downloads = [await net.send(bank, "GET", f"{returns}/{MEADOW}/0") for bank in (MEADOW, HARBOR)]
            assert [each.status_code for each in downloads] == [200, 403]

    asyncio.run(main())


@on_shards
def test_a_bank_acts_only_on_its_own_side_of_an_instant_payment(tmp_path, shards: int) -> None:
    harbor, meadow, capstan = (Agent(routing=bank, clearing_system="USABA") for bank in BANKS)
    payment = {
        "debtor_agent": harbor, "instructing": harbor, "debtor": Party("A", "1"),
        "creditor_agent": meadow, "creditor": Party("B", "2"),
    }  # fmt: skip

    async def main() -> None:
        async with network(tmp_path, shards) as net:

            async def outcome(bank: str, sample: bytes, **changes: object) -> object:
                response = await net.message(bank, sample, **changes)
                return status(read(response.content)) if response.status_code == 200 else response.status_code

            async def seen_by_stranger() -> list[object]:
                decision = {"accept": True}
                responses = [
                    *[await net.send(CAPSTAN, "GET", f"{PAYMENT}{end}") for end in ("", "/recall", "/returns/0")],
                    await net.send(CAPSTAN, "POST", f"{PAYMENT}/decision", json=decision),
                    await net.send(CAPSTAN, "POST", f"{PAYMENT}/recall/decision", json=decision),
                ]
                assert {each.status_code for each in responses} == {404}
                return [
                    *(each.text for each in responses),
                    await net.ok(CAPSTAN, "GET", "/instant/payments"),
                    await outcome(CAPSTAN, samples.status_request(), instructing=capstan),
                    await outcome(CAPSTAN, samples.partial_return(), instructing=NO_AGENT),
                    await outcome(CAPSTAN, samples.recall(), assigner=capstan),
                ]

            before, while_absent = await net.positions(), await seen_by_stranger()
            assert await outcome(MEADOW, samples.credit_transfer(), **payment) == 403
            assert await outcome(MEADOW, samples.credit_transfer(), **payment | {"instructing": meadow}) == 403
            for sample in (samples.status_request(), samples.recall(), samples.partial_return()):
                assert await outcome(CAPSTAN, sample) == 403
            assert await net.positions() == before

            await net.ok(MEADOW, "PUT", f"/institutions/{MEADOW}/accounts/2/instant-policy", json={"arrivals": "ask"})
            assert await outcome(HARBOR, samples.credit_transfer(), **payment) == ("PDNG", [])
            assert await seen_by_stranger() == while_absent
            assert (await net.send(CAPSTAN, "GET", f"{PAYMENT}?bank={HARBOR}")).status_code == 403
            inbox = await net.ok(MEADOW, "GET", "/instant/payments?status=PDNG")
            assert [each["uetr"] for each in inbox] == [samples.UETR]
            for path in (f"{PAYMENT}/decision", f"{PAYMENT}/recall/decision"):
                assert (await net.send(HARBOR, "POST", path, json={"accept": True})).status_code == 403
            decided = await net.send(MEADOW, "POST", f"{PAYMENT}/decision", json={"accept": True, "who": "x"})
            assert status(read(decided.content)) == ("ACCC", [])
            assert f"key:b{MEADOW}" in [each["who"] for each in (await net.ok(HARBOR, "GET", PAYMENT))["history"]]

            assert await outcome(HARBOR, samples.partial_return(), instructing=NO_AGENT) == 403
            assert await outcome(MEADOW, samples.recall(), assigner=meadow) == 403
            assert await outcome(MEADOW, samples.partial_return(), instructing=meadow) == ("ACSC", [])
            assert await outcome(HARBOR, samples.recall(), assigner=harbor) == ("PDCR", [])
            assert await seen_by_stranger() == while_absent

    asyncio.run(main())


@on_shards
def test_a_bank_gets_only_its_own_rejections_and_pending_payments(tmp_path, shards: int) -> None:
    kinds = ["ach.rejected", "instant.pending"]
    access_folder(tmp_path, webhook_networks='["127.0.0.0/8"]')

    async def main() -> None:
        async with receiving() as harbor, receiving() as meadow, network(tmp_path, shards) as net:
            receivers, files, uetrs = {HARBOR: harbor, MEADOW: meadow}, {}, {}
            for bank, receiver in receivers.items():
                endpoint = {"endpoint": bank, "url": receiver.url, "kinds": kinds, "subject_prefix": bank}
                assert problem(await net.send(bank, "POST", "/webhooks", json=endpoint)) == (403, "may_not")
                await net.ok(None, "POST", "/webhooks", json=endpoint)
                widened = await net.send(bank, "POST", f"/webhooks/{bank}/change", json={"subject_prefix": ""})
                assert problem(widened) == (403, "may_not")
            for payer, payee in ((HARBOR, MEADOW), (MEADOW, HARBOR)):
                policy = f"/institutions/{payee}/accounts/2/instant-policy"
                await net.ok(payee, "PUT", policy, json={"arrivals": "ask"})
                debtor, creditor = (Agent(routing=bank, clearing_system="USABA") for bank in (payer, payee))
                uetrs[payee] = samples.UETR[:-9] + payee
                payment = {
                    "debtor_agent": debtor, "instructing": debtor, "debtor": Party("A", "1"),
                    "creditor_agent": creditor, "instructed": creditor, "creditor": Party("B", "2"),
                    "uetr": uetrs[payee],
                }  # fmt: skip
                response = await net.message(payer, samples.credit_transfer(), **payment)
                assert status(read(response.content)) == ("PDNG", [])
                unfunded = payroll(payer, cents=1_000_000)
                files[payer] = (await net.ok(payer, "POST", "/files", content=unfunded))["file"]

            async def is_all_sent() -> bool:
                endpoints = (await net.ok(None, "GET", "/webhooks"))["items"]
                return all(each["delivered"] >= 2 and not each["behind"] for each in endpoints)

            await until(is_all_sent)
            for bank, receiver in receivers.items():
                events = {each.event_id: each.event for each in receiver.got}.values()
                rejected, pending = (each["data"] for each in sorted(events, key=lambda each: each["type"]))
                assert (rejected["routing"], rejected["file"]) == (bank, files[bank])
                assert pending["original"]["uetr"] == uetrs[bank]
                assert problem(await net.send(bank, "GET", "/events/0")) == (403, "may_not")
                assert "rejected" not in (await net.send(bank, "GET", "/health")).text
            assert "rejected" in (await net.send(None, "GET", "/health")).text

    asyncio.run(main())


def test_a_notification_of_change_is_listed_only_for_the_bank_that_sent_the_entry() -> None:
    story = Story()
    story.run(
        "bank harbor\nbank meadow\naccount harbor 1 corporate cents=1000\naccount meadow 2\ncompany rope harbor 1\n"
        "batch PPD harbor rope\nentry 22 meadow 2 1.00\nsubmit\nwindow\nnotify 0/0 C01 3\nwindow"
    )
    listed = [msgspec.msgpack.decode(story.town.ask(OfBank(bank, ListNotices()))) for bank in BANKS]
    assert [len(each) for each in listed] == [1, 0, 0]


def test_the_bank_of_a_file_is_stored_only_for_a_limited_sender() -> None:
    key = b"\xa6origin\xa1o\xabdestination\xa1d\xa7created\xa1c\xa8modifier\xa1A"
    assert encode_value(FileKey("o", "d", "c", "A")) == b"\x84" + key
    assert msgspec.msgpack.decode(b"\x85" + key + b"\xa4bank\xa9991000122", type=FileKey).bank == "991000122"
    command = b"\xa7command\xaaSubmitFile\xa7content\xc4\x011\xa6upload\xc4\x00\xa5parts\x00\xadholds_repeats\xc2"
    assert encode_command(SubmitFile(b"1")) == b"\xac\x85" + command
    assert decode_command(b"\xac\x86" + command + b"\xa4bank\xa9991000122") == SubmitFile(b"1", bank="991000122")
