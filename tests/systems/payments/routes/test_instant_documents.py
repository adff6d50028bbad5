"""The receiving bank fetches a payment and its recall as they were sent, and senders learn what is ignored."""

import re

import pytest
from lxml import etree

from ropewalk.systems.payments.instant import documents
from ropewalk.systems.payments.iso20022 import samples
from ropewalk.systems.payments.iso20022.reader import Parts, read
from ropewalk.systems.payments.iso20022.xml_parser import parse
from ropewalk.testing.virtual_time import run_virtual
from tests.systems.payments.processing.town import HARBOR, MEADOW
from tests.systems.payments.routes.test_access import PAYMENT, on_shards
from tests.systems.payments.routes.test_instant_answers import ACCEPT, PAY, RECALL, members, outcome

MESSAGES = "/instant/messages"
WHOLE = (
    PAY.replace(b"<Dbtr>", "<UltmtDbtr><Nm>Zoë &amp; Co</Nm></UltmtDbtr><Dbtr>".encode())
    .replace(b"</Dbtr>", b"<PstlAdr><StrtNm>Tar Lane</StrtNm></PstlAdr></Dbtr>")
    .replace(b"<RmtInf>", b"<Purp><Cd>GDDS</Cd></Purp><RmtInf>")
    .replace(b"</RmtInf>", b'<Strd><RfrdDocAmt><RmtdAmt Ccy="USD">51.74</RmtdAmt></RfrdDocAmt></Strd></RmtInf>')
)
BY_CUSTOMER = re.sub(rb"(?s)<Cretr>.*</Cretr>", b"<Cretr><Pty><Nm>ADA</Nm></Pty></Cretr>", RECALL)


def elements(content: bytes) -> list[tuple[object, ...]]:
    document: etree._Element = Parts(parse(content)).document
    return [(each.tag, len(each), (each.text or "").strip(), dict(each.attrib)) for each in document.iter()]


@on_shards
def test_both_banks_fetch_what_was_sent_and_no_event_or_statement_has_it(shards: int) -> None:
    async def main() -> None:
        async with members(shards) as banks:
            responses = [await banks.http.post(MESSAGES, content=each) for each in (WHOLE, ACCEPT, BY_CUSTOMER)]
            assert [*map(outcome, responses)] == ["PDNG", "ACCC", "PDCR"]
            assert read(responses[-1].content).message.case_customer == "ADA"
            for bank in (HARBOR, MEADOW):
                for path, sent in (("message", WHOLE), ("recall/message", BY_CUSTOMER)):
                    responses.append(await banks.http.get(f"{PAYMENT}/{path}?bank={bank}"))
                    assert elements(responses[-1].content) == elements(sent)
            assert not any("warning" in each.headers for each in responses)
            for path in (PAYMENT, f"/events/{shards - 1}", f"/institutions/{MEADOW}/accounts/OMNIBUS/statement"):
                assert "Tar Lane" not in (await banks.http.get(path)).raise_for_status().text

    run_virtual(main())


@on_shards
def test_a_retry_of_a_message_with_xml_is_the_same_request(shards: int) -> None:
    async def main() -> None:
        async with members(shards) as banks:

            async def send(content: bytes, key: str) -> str:
                return outcome(await banks.http.post(MESSAGES, content=content, headers={"Idempotency-Key": key}))

            other = WHOLE.replace(samples.UETR.encode(), samples.UETR_TO_NOBODY.encode())
            assert await send(other, "new") == "PDNG"
            assert [await send(other, "new"), await send(WHOLE, "old")] == ["PDNG", "PDNG"]
            assert await banks.send(ACCEPT) == "ACCC"
            assert await send(WHOLE, "old") in ("PDNG", "ACCC")
            assert await send(other, "old") == "422 key_reused"
            assert (await banks.balances())[1] == 51_74
            assert await send(BY_CUSTOMER, "recall") == "PDCR"

    run_virtual(main())


def test_a_message_without_a_uetr_is_fetched_with_its_assigned_one() -> None:
    async def main() -> None:
        async with members() as banks:
            for path, sample in (("message", WHOLE), ("recall/message", RECALL)):
                response = await banks.http.post(MESSAGES, content=re.sub(rb".*UETR>.*\n", b"", sample))
                uetr = read(response.content).message.original.uetr
                fetched = await banks.http.get(f"/instant/payments/{uetr}/{path}")
                assert elements(fetched.content) == elements(sample.replace(samples.UETR.encode(), uetr.encode()))

    run_virtual(main())


def test_a_message_that_is_not_retained_is_fetched_with_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with members() as banks:
            await banks.http.post(MESSAGES, content=WHOLE)
            fetched = await banks.http.get(f"{PAYMENT}/message")
            assert read(fetched.content).message == read(WHOLE).message
            assert ("Tar Lane" in fetched.text, "no addresses" in fetched.headers["warning"]) == (False, True)

    monkeypatch.setattr(documents.Documents, "get", lambda *_: b"")
    run_virtual(main())


def test_an_ignored_element_is_reported_to_the_sender_and_the_operator() -> None:
    async def main() -> None:
        async with members() as banks:
            content = PAY.replace(b"<ChrgBr>", b"<InstrForNxtAgt/><ChrgBr>")
            response = await banks.http.post(MESSAGES, content=content)
            assert outcome(response) == "PDNG"
            assert response.headers["warning"].startswith('299 - "CdtTrfTxInf/InstrForNxtAgt was ignored: ')
            [notice] = (await banks.http.get("/health")).json()["notices"]
            assert (notice["kind"], "InstrForNxtAgt" in notice["problem"]) == ("ignored_elements", True)

    run_virtual(main())
