"""The till of the example `examples/story`: what it answers when the bank refuses."""

import asyncio

import msgspec
import pytest

from examples.story.till import Till, open_till
from ropewalk.coordination.sagas.messages import TaskView
from ropewalk.errors import NotAccepted
from ropewalk.http.clients.client import connect
from ropewalk.systems.commerce.checkout.external_payments import AUTHORISED, CAPTURED, REFUNDED, VOIDED, Charge, Kind
from ropewalk.systems.payments.service import payments
from tests.runtime.served import client_of


async def told(till: Till, kind: Kind, card: str = "") -> object:
    charge = msgspec.to_builtins(Charge("payment-1", 4900, "USD", "bank", card))
    return await till.tasks[kind](TaskView("key", "payment-1", "checkout", "step", 1, False, kind, charge))


def test_what_the_bank_refuses_is_answered_and_not_offered_again() -> None:
    async def main() -> None:
        async with client_of(payments) as (client, _), connect(str(client.base_url)) as bank:
            till = await open_till(bank, ["card-1"], empty="")
            unknown = await told(till, Kind.AUTHORISE, "card-2")
            assert "card-2" in str(unknown)
            assert await told(till, Kind.REFUND) not in (AUTHORISED, CAPTURED, REFUNDED, VOIDED)
            assert await told(till, Kind.AUTHORISE, "card-1") == AUTHORISED

    asyncio.run(main())


def test_a_bank_that_does_not_answer_leaves_the_task_to_be_offered_again() -> None:
    async def main() -> None:
        async with client_of(payments) as (client, _):
            url = str(client.base_url)
        async with connect(url) as bank:
            with pytest.raises(NotAccepted):
                await told(Till(bank), Kind.AUTHORISE, "card-1")

    asyncio.run(main())
