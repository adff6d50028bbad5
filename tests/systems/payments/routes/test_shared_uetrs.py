"""A bank that uses another's UETR first neither blocks that bank's payment, nor gets its returns."""

import pytest
from msgspec.structs import replace

from ropewalk.systems.payments.ach.samples import CORDAGE, HARBOR
from ropewalk.systems.payments.iso20022 import samples
from ropewalk.systems.payments.iso20022.model import Envelope, Party
from ropewalk.systems.payments.iso20022.money import Amount
from ropewalk.systems.payments.iso20022.reader import read
from ropewalk.systems.payments.iso20022.writer import write
from ropewalk.systems.payments.service import payments_with
from tests.runtime.served import client_of
from tests.systems.payments.instant.test_cross_shard_messages import TOWN, Story
from tests.systems.payments.routes.test_instant import BARBARA, PAYMENT, sent, status
from tests.systems.payments.routes.test_instant_shards import balances


@pytest.mark.anyio
@pytest.mark.parametrize("shards", [1, 2])
async def test_each_senders_payment_settles_once_and_is_returned_by_itself(shards: int) -> None:
    harbor, cordage = HARBOR.routing_number, CORDAGE.routing_number
    async with client_of(payments_with(shards=shards)) as (client, _):
        for bank, number in ((harbor, "20000000"), (cordage, "20000001"), (cordage, "7")):
            await client.post("/institutions", json={"routing": bank, "name": "BANK"})
            await client.post("/accounts", json=[{"routing": bank, "number": number, "overdraft": True}])
        real = read(samples.credit_transfer()).message
        agent, eve = real.creditor_agent, Party(name="Eve", account="7")
        first = replace(real, debtor=eve, debtor_agent=agent, instructing=agent, amount=Amount("USD", 100_00))
        for transfer in (first, real) * 2:
            assert status(await sent(client, write(Envelope(transfer, None)))) == ("ACCC", [])
        assert await balances(client) == [-51_74, 151_74]
        assert (await client.get(PAYMENT, params={"bank": harbor})).json()["amount_cents"] == 51_74
        lines = (await client.get(f"{BARBARA}/statement", headers={"accept": "text/csv"})).text.splitlines()
        assert ("Eve" in lines[1], real.debtor.name in lines[2]) == (True, True)
        back, xml = samples.partial_return(), {"content-type": "application/xml"}
        for query, code in ((f"bank={cordage}", 409), (f"sender={harbor}", 200), (f"sender={harbor}", 200)):
            assert (await client.post(f"/instant/messages?{query}", content=back, headers=xml)).status_code == code
        cents = read(back).message.amount.minor
        assert await balances(client) == [cents - 51_74, 151_74 - cents]


@pytest.mark.parametrize("evicts_first", [False, True])
def test_a_rejected_payment_uses_up_no_other_banks_uetr(evicts_first: bool) -> None:
    story = Story()
    story.run("keep 1" + TOWN)
    assert story.run("pay a meadow/2001 harbor/1000 5") == "RJCT AM04"
    for letter in "baca" if evicts_first else "abac":
        assert story.run(f"pay {letter} harbor/1000 meadow/2001 10") == "ACCC"
    assert story.run("pay a meadow/2001 harbor/1000 5\nbalances meadow/2001") == "RJCT AM04\nmeadow/2001: 30.00"
