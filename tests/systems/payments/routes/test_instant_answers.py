"""Banks with their own books fetch payments and recalls, and answer them by ISO 20022 messages."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from ropewalk import open_engine, open_node
from ropewalk.http.application import Edge
from ropewalk.systems.payments.iso20022 import samples
from ropewalk.systems.payments.iso20022.model import NO_AGENT, Agent, Envelope, Original, Party, Reason
from ropewalk.systems.payments.iso20022.money import Amount
from ropewalk.systems.payments.iso20022.reader import read
from ropewalk.systems.payments.iso20022.schemas import schemas_in
from ropewalk.systems.payments.iso20022.writer import write
from ropewalk.systems.payments.service import payments_with
from ropewalk.testing.virtual_time import run_virtual
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait
from tests.systems.payments.cards.bank import NOON_NS
from tests.systems.payments.processing.town import CAPSTAN, HARBOR, MEADOW
from tests.systems.payments.routes.test_access import PAYMENT, network, on_shards
from tests.systems.payments.routes.test_instant import status
from tests.systems.payments.routes.town import told

PAY, ACCEPT = samples.credit_transfer(), samples.acceptance()
RECALL, GIVE_BACK = samples.recall(), samples.recall_acceptance()


def outcome(response: httpx.Response) -> str:
    if response.is_error:
        return f"{response.status_code} {response.json()['type'].rpartition(':')[2]}"
    code, reasons = status(read(response.content))
    return " ".join([code, *reasons])


class Members:
    """Harbor and Meadow, with their own books."""

    def __init__(self, http: httpx.AsyncClient) -> None:
        self.http = http

    async def send(self, sample: bytes, **changes: object) -> str:
        content = write(Envelope(replace(read(sample).message, **changes)))
        return outcome(await self.http.post("/instant/messages", content=content))

    async def of_each(self, path: str) -> list:
        return [(await self.http.get(f"/institutions/{bank}/{path}")).json() for bank in (HARBOR, MEADOW)]

    async def balances(self) -> list[int]:
        return [each["available_cents"] for each in await self.of_each("accounts/OMNIBUS")]

    async def waiting(self) -> list[int]:
        return [len(each) for each in await self.of_each("instant-inbox")]

    async def map(self, bank: str, omnibus: bool = True) -> None:
        (await self.http.put(f"/institutions/{bank}/instant-settings", json={"omnibus": omnibus})).raise_for_status()


@asynccontextmanager
async def members(shards: int = 1, schemas=None):
    loop = asyncio.get_running_loop()
    service = payments_with(schemas, shards=shards)
    async with (
        open_node(service, open_engine("memory:"), clock_ns=lambda: NOON_NS + int(loop.time() * 1e9)) as node,
        httpx.AsyncClient(transport=httpx.ASGITransport(app=Edge(node)), base_url="http://here") as http,
    ):
        assert shards == 1 or node.partition_of(HARBOR) != node.partition_of(MEADOW)
        banks = Members(http)
        for bank in (HARBOR, MEADOW):
            await told(
                http, "/institutions", {"routing": bank, "name": "B", "own_books": True, "debit_cap_cents": 110_00}
            )
            await banks.map(bank)
        yield banks


def uetr(number: int) -> str:
    return f"{samples.UETR[:-1]}{number}"


@on_shards
def test_equal_payments_of_two_customers_each_settle_once_within_the_cap(shards: int) -> None:
    async def main() -> None:
        async with members(shards) as banks:
            other = Party("BEN", "A NUMBER OF MORE THAN 17 LETTERS")
            assert await banks.send(PAY) == "PDNG"
            assert await banks.send(PAY, debtor=other) == "RJCT DUPL"
            assert await banks.send(PAY, debtor=other, uetr=uetr(2)) == "PDNG"
            assert await banks.send(PAY, uetr=uetr(3)) == "RJCT AM13"
            assert await banks.waiting() == [0, 2]
            for number in (1, 2, 1):
                assert await banks.send(ACCEPT, original=Original(uetr(number))) == "ACCC"
            assert await banks.send(ACCEPT, status="RJCT") == "ACCC"
            assert (await banks.balances(), await banks.waiting()) == ([-103_48, 103_48], [0, 0])
            statements = await banks.of_each("accounts/OMNIBUS/statement")
            assert [each["items"][-1]["party"] for each in statements] == [read(PAY).message.creditor.name, "BEN"]

    run_virtual(main())


@on_shards
def test_an_answer_after_a_timeout_or_a_rejection_moves_nothing(shards: int) -> None:
    async def main() -> None:
        async with members(shards) as banks:
            for number in (1, 2):
                await banks.send(PAY, uetr=uetr(number))
            assert await banks.send(ACCEPT, status="RJCT", reasons=[Reason("AC01")]) == "RJCT AC01"
            assert await banks.send(ACCEPT) == await banks.send(PAY) == "RJCT AC01"
            timeout = Wait("the payment's timeout")
            while await banks.send(PAY, uetr=uetr(2)) == "PDNG":
                await timeout.pause(7)
            assert await banks.send(ACCEPT, original=Original(uetr(2))) == "RJCT AB05"
            assert (await banks.balances(), await banks.waiting()) == ([0, 0], [0, 0])

    run_virtual(main())


@on_shards
def test_an_answer_decides_only_the_recall_that_it_names(shards: int) -> None:
    async def main() -> None:
        async with members(shards) as banks:
            assert [await banks.send(each) for each in (PAY, ACCEPT, GIVE_BACK, RECALL)] == [
                "PDNG",
                "ACCC",
                "422 nothing_asked",
                "PDCR",
            ]
            assert await banks.send(GIVE_BACK, confirmation="RJCR", reasons=[Reason("INDM")]) == "RJCR INDM"
            assert await banks.send(GIVE_BACK) == "RJCR INDM"
            assert await banks.send(RECALL, case_id="2") == "PDCR"
            assert await banks.send(GIVE_BACK) == "409 other_case"
            assert await banks.send(GIVE_BACK, case_id="", case_creator=NO_AGENT) == "409 other_case"
            assert await banks.send(GIVE_BACK, case_id="2", status="RJCR") == "422 message_refused"
            assert (await banks.balances(), await banks.waiting()) == ([-51_74, 51_74], [0, 1])
            assert [await banks.send(GIVE_BACK, case_id="2") for _ in range(2)] == ["ACCR", "ACCR"]
            assert (await banks.balances(), await banks.waiting()) == ([0, 0], [0, 0])
            events = [
                each
                for shard in range(shards)
                for each in (await banks.http.get(f"/events/{shard}")).json()["events"]
            ]
            assert [each["subject"] for each in events if each["kind"] == "instant.recall_pending"] == [MEADOW] * 2

    run_virtual(main())


@on_shards
@pytest.mark.parametrize("is_return_first", [False, True])
def test_a_recall_that_is_accepted_with_a_return_moves_the_money_once(shards: int, is_return_first: bool) -> None:
    async def main() -> None:
        async with members(shards) as banks:
            give_back = partial(banks.send, samples.partial_return(), amount=read(PAY).message.amount)
            for each in (PAY, ACCEPT, RECALL):
                await banks.send(each)
            if is_return_first:
                assert await give_back() == "ACSC"
            assert await banks.send(GIVE_BACK) == "ACCR"
            assert await give_back(return_id="PART", amount=Amount("USD", 1)) == "RJCT AM09"
            assert await give_back() == await give_back() == "ACSC"
            assert await give_back(return_id="ANOTHER") == "RJCT AM09"
            assert (await banks.balances(), await banks.waiting()) == ([0, 0], [0, 0])

    run_virtual(main())


def cents(number: int) -> Amount:
    return Amount("USD", number)


@on_shards
@pytest.mark.parametrize("is_return_first", [False, True])
@pytest.mark.parametrize(("code", "has_amount"), [("IPAY", True), ("PECR", True), ("PECR", False)])
def test_a_recall_returns_the_agreed_part_once(
    shards: int, is_return_first: bool, code: str, has_amount: bool
) -> None:
    async def main() -> None:
        async with members(shards) as banks:
            give_back = partial(banks.send, samples.partial_return())
            agree = partial(banks.send, GIVE_BACK, confirmation=code, amount=cents(20_00) if has_amount else UNSET)
            for each in (PAY, ACCEPT, RECALL):
                await banks.send(each)
            if is_return_first:
                assert await give_back() == "ACSC"
            assert await agree() == await agree() == "ACCR"
            assert (await banks.balances())[1] == (31_74 if has_amount or is_return_first else 51_74)
            assert await give_back() == await give_back() == "ACSC"
            assert (await banks.balances(), await banks.waiting()) == ([-31_74, 31_74], [0, 0])
            answer = read((await banks.http.get(f"{PAYMENT}/recall?bank={HARBOR}")).content).message
            assert (answer.confirmation, answer.amount) == (code, cents(20_00) if has_amount else UNSET)

    run_virtual(main())


def test_an_amount_that_can_not_be_returned_is_refused_and_the_recall_waits() -> None:
    async def main() -> None:
        async with members() as banks:
            for each in (PAY, ACCEPT, RECALL):
                await banks.send(each)
            assert await banks.send(GIVE_BACK, amount=cents(51_75)) == "422 amount"
            for amount in (cents(0), Amount("EUR", 1)):
                assert await banks.send(GIVE_BACK, amount=amount) == "422 message_refused"
            assert (await banks.balances(), await banks.waiting()) == ([-51_74, 51_74], [0, 1])

    run_virtual(main())


@on_shards
@pytest.mark.parametrize(("code", "expected"), [("IPAY", "ACCR"), ("RJCR", "RJCR NARR")])
def test_a_recall_leaves_the_inbox_when_all_is_returned_and_can_still_be_answered(
    shards: int, code: str, expected: str
) -> None:
    async def main() -> None:
        async with members(shards) as banks:
            for each in (PAY, ACCEPT, RECALL, samples.partial_return()):
                await banks.send(each)
            assert await banks.waiting() == [0, 1]
            await banks.send(samples.partial_return(), return_id="REST", amount=cents(31_74))
            assert await banks.waiting() == [0, 0]
            assert await banks.send(GIVE_BACK, confirmation=code) == expected
            assert await banks.balances() == [0, 0]

    run_virtual(main())


@on_shards
def test_statuses_after_acwp_reach_the_debtors_bank_and_move_nothing(shards: int) -> None:
    async def main() -> None:
        async with members(shards) as banks:
            await banks.send(PAY)
            assert await banks.send(ACCEPT, status="ACWP") == "ACWP"
            report = (await banks.http.post("/instant/messages", content=samples.status_request())).content
            assert read(report).message.status == await banks.send(PAY) == "ACWP"
            codes = ("PDNG", "BLCK", "BLCK", "ACWP", "RJCT", "BLCK", "PDNG")
            reported = [await banks.send(ACCEPT, status=code, message_id=code) for code in codes]
            assert reported == ["ACWP", "BLCK", "BLCK", "BLCK", "ACWP", "ACWP", "ACWP"]
            assert await banks.balances() == [-51_74, 51_74]
            for bank in (MEADOW, HARBOR):
                view = (await banks.http.get(f"{PAYMENT}?bank={bank}")).json()
                assert (view["status"], view["posting"]["status"]) == ("ACCC", "RJCT")
                assert [note["why"][:4] for note in view["history"]] == ["", "ACWP", "PDNG", "BLCK", "RJCT"]
            assert (await banks.http.post("/instant/messages", content=samples.status_request())).content == report
            events = [
                (each["subject"], each["data"]["status"])
                for shard in range(shards)
                for each in (await banks.http.get(f"/events/{shard}")).json()["events"]
                if each["kind"] == "instant.posting_status"
            ]
            assert events == [(HARBOR, "PDNG"), (HARBOR, "BLCK"), (HARBOR, "RJCT")]
            rejected = await banks.http.post("/instant/messages", content=ACCEPT.replace(b"ACTC", b"RJCT"))
            assert "pacs.004" in rejected.headers["warning"]
            assert await banks.send(ACCEPT, status="ACCC", instructing=Agent(HARBOR)) == "403 may_not"
            assert await banks.send(ACCEPT, status="ACCC") == "ACCC"

    run_virtual(main())


@on_shards
@pytest.mark.parametrize("amount", [cents(20_00), UNSET])
@pytest.mark.parametrize("name", ["return_id", "message_id"])
def test_a_return_that_has_crossed_the_recall_counts_if_the_answer_names_it(shards: int, name: str, amount) -> None:
    async def main() -> None:
        async with members(shards) as banks:
            for each in (PAY, ACCEPT):
                await banks.send(each)
            await banks.send(samples.partial_return(), **{name: "NAMED"})
            await banks.send(RECALL)
            assert await banks.send(GIVE_BACK, amount=amount, return_id="NAMED") == "ACCR"
            assert await banks.balances() == [-31_74, 31_74]
            await banks.send(RECALL, case_id="2")
            assert await banks.send(GIVE_BACK, case_id="2", amount=amount, return_id="TO COME") == "ACCR"
            assert (await banks.balances())[1] == (11_74 if amount else 0)

    run_virtual(main())


def test_a_change_of_one_policy_keeps_the_other() -> None:
    async def main() -> None:
        async with members() as banks:
            path = f"/institutions/{MEADOW}/accounts/OMNIBUS/instant-policy"
            (await banks.http.put(path, json={"recalls": "refuse", "who": "OLGA"})).raise_for_status()
            assert [await banks.send(PAY), await banks.send(ACCEPT)] == ["PDNG", "ACCC"]
            (await banks.http.put(path, json={"arrivals": "accept", "who": "OLGA"})).raise_for_status()
            assert [await banks.send(PAY, uetr=uetr(2)), await banks.send(RECALL)] == ["ACCC", "RJCR CUST"]

    run_virtual(main())


def test_a_bank_with_its_own_books_is_not_opened_without_a_cap() -> None:
    async def main() -> None:
        async with members() as banks:
            bank = {"routing": CAPSTAN, "name": "B", "own_books": True}
            assert outcome(await banks.http.post("/institutions", json=bank)) == "422 debit_cap"
            opened = await banks.http.post("/institutions", json=bank | {"debit_cap_cents": None})
            assert opened.json()["repeated"] is False

    run_virtual(main())


def test_a_repeated_answer_does_not_decide_another_banks_payment_with_that_uetr() -> None:
    async def main() -> None:
        async with members() as banks:
            await told(
                banks.http,
                "/institutions",
                {"routing": CAPSTAN, "name": "B", "own_books": True, "debit_cap_cents": None},
            )
            await banks.map(CAPSTAN)
            await banks.send(PAY)
            assert await banks.send(ACCEPT, status="RJCT") == "RJCT NARR"
            assert await banks.send(PAY, debtor_agent=Agent(CAPSTAN), instructing=Agent(CAPSTAN)) == "PDNG"
            assert await banks.send(ACCEPT) == "RJCT NARR"
            assert await banks.send(ACCEPT, instructed=Agent(CAPSTAN)) == "ACCC"

    run_virtual(main())


def test_customers_are_mapped_only_while_their_bank_asks_for_it() -> None:
    async def main() -> None:
        async with members() as banks:
            await banks.send(PAY)
            assert await banks.send(PAY, uetr=uetr(2), creditor=Party("NO ACCOUNT")) == "RJCT AC03"
            await banks.map(MEADOW, False)
            assert [each["omnibus"] for each in await banks.of_each("instant-settings")] == [True, False]
            assert await banks.send(PAY, uetr=uetr(3)) == "RJCT AC03"
            await banks.map(HARBOR, False)
            assert await banks.send(PAY, uetr=uetr(4)) == "RJCT AC02"
            assert await banks.send(ACCEPT) == "ACCC"

    run_virtual(main())


def test_fetched_messages_equal_those_sent_and_all_fit_the_schemas() -> None:
    from tests.systems.payments.shared import PAYMENTS

    async def main() -> None:
        async with members(schemas=schemas_in(PAYMENTS / "iso20022/xsd")) as banks:
            responses = [
                await banks.http.post("/instant/messages", content=each) for each in (PAY, ACCEPT, RECALL, GIVE_BACK)
            ]
            assert [*map(outcome, responses)] == ["PDNG", "ACCC", "PDCR", "ACCR"]
            for path, sample in (("message", PAY), ("recall/message", RECALL)):
                fetched = await banks.http.get(f"{PAYMENT}/{path}")
                assert fetched.headers["ropewalk-schemas"] == "checked"
                assert read(fetched.content).message == read(sample).message

    run_virtual(main())


@on_shards
def test_only_a_valid_answer_of_the_creditors_bank_decides(tmp_path, shards: int) -> None:
    async def main() -> None:
        async with network(tmp_path, shards) as net:
            settings = await net.send(
                MEADOW, "PUT", f"/institutions/{MEADOW}/instant-settings", json={"omnibus": True}
            )
            assert outcome(settings) == "422 omnibus"
            await net.ok(MEADOW, "PUT", f"/institutions/{MEADOW}/accounts/1/instant-policy", json={"arrivals": "ask"})
            await net.message(HARBOR, PAY, debtor=Party("A", "1"), creditor=Party("B", "1"))
            assert (await net.send(CAPSTAN, "GET", f"{PAYMENT}/message")).status_code == 404
            for caller, changes, expected in (
                (HARBOR, {}, "403 may_not"),
                (HARBOR, {"instructing": NO_AGENT}, "403 may_not"),
                (None, {"instructing": Agent(HARBOR)}, "403 may_not"),
                (None, {"instructing": Agent(CAPSTAN)}, "422 nothing_asked"),
                (None, {"instructing": Agent(name="HARBOR")}, "422 message_refused"),
                (CAPSTAN, {"instructing": NO_AGENT}, "422 nothing_asked"),
                (CAPSTAN, {"instructing": NO_AGENT, "status": "PDNG"}, "422 nothing_asked"),
                (MEADOW, {"status": "BLCK"}, "422 message_refused"),
                (MEADOW, {"status": "PDNG"}, "PDNG"),
                (MEADOW, {}, "ACCC"),
            ):
                assert outcome(await net.message(caller, ACCEPT, **changes)) == expected, (caller, changes)
            assert (await net.ok(HARBOR, "GET", PAYMENT))["history"][-1]["who"] == f"key:b{MEADOW}"

    asyncio.run(main())
