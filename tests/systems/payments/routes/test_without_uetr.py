"""A payment without a UETR is identified by its bank and message id."""

import re
from contextlib import asynccontextmanager

import pytest

from ropewalk.systems.payments.iso20022 import samples
from ropewalk.systems.payments.iso20022.faults import MessageRefused
from ropewalk.systems.payments.iso20022.reader import read
from ropewalk.systems.payments.service import payments_with
from tests.runtime.served import client_of
from tests.support.attention import findings
from tests.support.waiting import until
from tests.systems.payments.processing.town import HARBOR, MEADOW
from tests.systems.payments.routes.test_instant import policy, sent, status
from tests.systems.payments.routes.test_instant_shards import balances

ASSIGNED = "f68a5903-a2f7-4646-ab01-726f7065776b"


def bare(content):
    return re.sub(rb"<(Orgnl)?UETR>.*UETR>", b"", content)


PAYMENT = bare(samples.credit_transfer())


@asynccontextmanager
async def two_banks(shards=1):
    async with client_of(payments_with(shards=shards)) as (client, node):
        for bank, number in (HARBOR, "20000000"), (MEADOW, "20000001"):
            await client.post("/institutions", json={"routing": bank, "name": "BANK"})
            await client.post("/accounts", json=[{"routing": bank, "number": number, "overdraft": True}])
        yield client, node


def test_an_assigned_uetr_never_changes_and_belongs_to_one_message_of_one_bank():
    named = samples.credit_transfer().replace(samples.UETR.encode(), ASSIGNED.encode())
    assert read(PAYMENT) == read(named)
    for change in (b"HARBOR0001", b"HARBOR0002"), (HARBOR.encode(), MEADOW.encode()):
        assert read(PAYMENT.replace(*change)).message.uetr != ASSIGNED
        with pytest.raises(MessageRefused, match="reserved"):
            read(named.replace(*change))
    with pytest.raises(MessageRefused, match="OrgnlUETR"):
        read(re.sub(rb"<OrgnlMsgId>.*", b"", bare(samples.status_request())))


@pytest.mark.anyio
@pytest.mark.parametrize("shards", [1, 2])
async def test_it_is_paid_once_and_is_looked_up_returned_and_recalled_by_its_message_id(shards):
    async with two_banks(shards) as (client, node):
        for message in (PAYMENT, PAYMENT, bare(samples.status_request())):
            assert status(await sent(client, message)) == ("ACCC", [])
        for change in (b"51.74", b"1.00"), (b"2026-11-25", b"2026-12-25"):
            assert status(await sent(client, PAYMENT.replace(*change))) == ("RJCT", ["DUPL"])
        by_creditor = bare(samples.status_request()).replace(HARBOR.encode(), MEADOW.encode())
        assert "ACCC" in (await client.post(f"/instant/messages?sender={HARBOR}", content=by_creditor)).text
        assert status(await sent(client, bare(samples.partial_return()))) == ("ACSC", [])
        assert status(await sent(client, bare(samples.recall()))) == ("PDCR", [])
        assert len(findings(node, "recalls")) == 1
        await client.post(f"/instant/payments/{ASSIGNED}/recall/decision", json={"accept": True, "who": "GRACE"})
        assert findings(node, "recalls") == []

        async def is_returned():
            return await balances(client) == [0, 0]

        await until(is_returned)


@pytest.mark.anyio
async def test_a_payment_that_had_a_uetr_is_not_reported_as_missing():
    async with two_banks() as (client, _):
        await sent(client, samples.credit_transfer())
        for message in (samples.status_request(), samples.partial_return(), samples.recall()):
            response = await client.post("/instant/messages", content=bare(message))
            assert (response.status_code, "add OrgnlUETR" in response.json()["detail"]) == (422, True)


@pytest.mark.anyio
@pytest.mark.parametrize("shards", [1, 2])
async def test_the_bank_that_must_decide_gets_the_uetr_in_an_event(shards):
    async with two_banks(shards) as (client, node):
        await policy(client, arrivals="ask")
        assert status(await sent(client, PAYMENT)) == ("PDNG", [])
        events = (await client.get(f"/events/{node.partition_of(MEADOW)}")).json()["events"]
        [event] = [each for each in events if each["kind"] == "instant.pending"]
        assert (event["subject"], event["data"]["original"]["uetr"]) == (MEADOW, ASSIGNED)


@pytest.mark.anyio
@pytest.mark.parametrize("shards", [1, 2])
async def test_its_answers_need_no_uetr_either(shards):
    async with two_banks(shards) as (client, _):
        await policy(client, arrivals="ask")
        answer = bare(samples.acceptance())
        early = await client.post("/instant/messages", content=answer)
        assert (early.status_code, "add OrgnlUETR" in early.json()["detail"]) == (422, True)
        messages = PAYMENT, answer, answer.replace(b"ACTC", b"ACCC"), samples.recall(), samples.recall_acceptance()
        codes = [status(await sent(client, bare(each)))[0] for each in messages]
        assert codes == ["PDNG", "ACCC", "ACCC", "PDCR", "ACCR"]
