"""A message with an unsupported element is refused by the element's name, and has no effect."""

import pytest

from ropewalk.systems.payments.iso20022 import samples
from ropewalk.systems.payments.iso20022.model import Agent
from ropewalk.systems.payments.iso20022.reader import read
from ropewalk.testing.virtual_time import run_virtual
from tests.systems.payments.processing.town import CAPSTAN, MEADOW
from tests.systems.payments.routes.test_access import on_shards
from tests.systems.payments.routes.test_instant_answers import ACCEPT, PAY, members, outcome

MESSAGES = "/instant/messages"
INDIRECT = PAY.replace(b"<Dbtr>", b"<IntrmyAgt1/><Dbtr>")


def chained(account: str) -> bytes:
    chain = f"<RtrChain><CdtrAcct><Id><Othr><Id>{account}</Id></Othr></Id></CdtrAcct></RtrChain></TxInf>"
    return samples.partial_return().replace(b"</TxInf>", chain.encode())


@on_shards
def test_a_rejected_payment_can_be_corrected_and_is_then_never_reported_as_rejected(shards: int) -> None:
    async def main() -> None:
        async with members(shards) as banks:
            response = await banks.http.post(MESSAGES, content=INDIRECT)
            assert (outcome(response), await banks.balances()) == ("RJCT AGNT", [0, 0])
            assert read(response.content).message.reasons[0].details[0].startswith("CdtTrfTxInf/IntrmyAgt1: ")
            assert [await banks.send(PAY), await banks.send(ACCEPT)] == ["PDNG", "ACCC"]
            assert outcome(await banks.http.post(MESSAGES, content=INDIRECT)) == "ACCC"

    run_virtual(main())


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"settled_on": "2999-01-01"}, "RJCT DT01"),
        ({"settlement_method": "COVE"}, "RJCT NARR"),
        ({"instructed": Agent(CAPSTAN)}, "RJCT AGNT"),
        ({"instructed": Agent("990000013")}, "PDNG"),
        ({"creditor_agent": Agent(MEADOW, clearing_system="CACPA")}, "RJCT RC04"),
    ],
)
def test_a_payment_for_another_day_or_route_is_rejected(changes: dict, expected: str) -> None:
    async def main() -> None:
        async with members() as banks:
            assert await banks.send(PAY, **changes) == expected

    run_virtual(main())


@pytest.mark.parametrize(("code", "expected"), [("COPY", "422 message_refused"), ("DUPL", "PDNG")])
def test_a_copy_is_not_paid(code: str, expected: str) -> None:
    async def main() -> None:
        async with members() as banks:
            content = PAY.replace(b"</AppHdr>", f"<CpyDplct>{code}</CpyDplct></AppHdr>".encode())
            assert outcome(await banks.http.post(MESSAGES, content=content)) == expected

    run_virtual(main())


@on_shards
def test_a_return_is_rejected_only_if_its_chain_leads_to_another_account(shards: int) -> None:
    async def main() -> None:
        async with members(shards) as banks:
            for each in (PAY, ACCEPT):
                await banks.send(each)
            sent = chained("ANOTHER"), chained(read(PAY).message.debtor.account), chained("ANOTHER")
            responses = [await banks.http.post(MESSAGES, content=each) for each in sent]
            assert [*map(outcome, responses)] == ["RJCT AC03", "ACSC", "ACSC"]
            assert await banks.balances() == [-31_74, 31_74]

    run_virtual(main())
