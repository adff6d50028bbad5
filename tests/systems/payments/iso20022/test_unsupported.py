"""An element refuses its message if it would have changed an amount, a party or a date, and only then."""

from datetime import date

import pytest

from ropewalk.systems.payments.iso20022.reader import Parts, read_parts
from ropewalk.systems.payments.iso20022.samples import SAMPLES
from ropewalk.systems.payments.iso20022.unsupported import unsupported_elements
from ropewalk.systems.payments.iso20022.xml_parser import parse

AGENT = "<{0}><FinInstnId><ClrSysMmbId><MmbId>{1}</MmbId></ClrSysMmbId></FinInstnId></{0}>"
CHARGE = '<{0}><Amt Ccy="USD">{1}</Amt></{0}>'


def refused(content: bytes, today: date = date(2026, 11, 25)) -> list[str]:
    parts = Parts(parse(content))
    elements = unsupported_elements(parts, read_parts(parts).message, today=today, operator="990000013")
    assert all(len(str(each)) <= 105 for each in elements)
    return [each.element for each in elements]


def sample(name: str, parent: str, added: str) -> bytes:
    content, end = SAMPLES[f"{name}.xml"]().decode(), f"</{parent}>"
    assert content.count(end) == 1
    return content.replace(end, added + end).encode()


@pytest.mark.parametrize("name", sorted(set(SAMPLES) - {"broken.xml"}))
def test_a_plain_message_is_not_refused(name: str) -> None:
    assert refused(SAMPLES[name]()) == []


@pytest.mark.parametrize(
    ("name", "parent", "added", "expected"),
    [
        ("pacs.008", "CdtTrfTxInf", "<IntrmyAgt1/>", "CdtTrfTxInf/IntrmyAgt1"),
        ("pacs.008", "CdtTrfTxInf", "<UltmtCdtr/>" + CHARGE.format("ChrgsInf", 1), ""),
        ("pacs.008", "CdtTrfTxInf", "<SttlmTmReq><FrTm/></SttlmTmReq>", "CdtTrfTxInf/SttlmTmReq/FrTm"),
        ("pacs.008", "SttlmInf", "<InstgRmbrsmntAgt/>", "GrpHdr/SttlmInf/InstgRmbrsmntAgt"),
        ("pacs.008", "CdtrAcct", "<Ccy>EUR</Ccy>", "CdtTrfTxInf/CdtrAcct/Ccy"),
        ("pacs.008", "GrpHdr", "<CtrlSum>51.740</CtrlSum>", ""),
        ("pacs.008", "GrpHdr", "<CtrlSum>5174</CtrlSum>", "GrpHdr/CtrlSum"),
        ("pacs.008", "GrpHdr", "<IntrBkSttlmDt>2026-11-26</IntrBkSttlmDt>", ""),
        ("pacs.008", "GrpHdr", "<IntrBkSttlmDt>2026-11-27</IntrBkSttlmDt>", "GrpHdr/IntrBkSttlmDt"),
        ("pacs.008", "GrpHdr", AGENT.format("InstgAgt", "991000122"), ""),
        ("pacs.008", "GrpHdr", AGENT.format("InstgAgt", "993000340"), "GrpHdr/InstgAgt"),
        ("pacs.004", "TxInf", '<CompstnAmt Ccy="USD">1</CompstnAmt>', "TxInf/CompstnAmt"),
        ("pacs.004", "TxInf", CHARGE.format("ChrgsInf", "0.00"), ""),
        ("pacs.004", "TxInf", CHARGE.format("ChrgsInf", "sNaN"), "TxInf/ChrgsInf"),
        ("pacs.004", "TxInf", '<RtrdInstdAmt Ccy="EUR">20.00</RtrdInstdAmt>', "TxInf/RtrdInstdAmt"),
        ("pacs.004", "GrpHdr", "<GrpRtr>false</GrpRtr>", ""),
        ("pacs.004", "GrpHdr", "<GrpRtr>true</GrpRtr>", "GrpHdr/GrpRtr"),
        ("pacs.002", "FIToFIPmtStsRpt", "<OrgnlGrpInfAndSts><GrpSts>ACCP</GrpSts></OrgnlGrpInfAndSts>", ""),
        (
            "pacs.002",
            "FIToFIPmtStsRpt",
            "<OrgnlGrpInfAndSts><GrpSts>RJCT</GrpSts></OrgnlGrpInfAndSts>",
            "OrgnlGrpInfAndSts/GrpSts",
        ),
        (
            "camt.029",
            "RsltnOfInvstgtn",
            f"<RsltnRltdInf>{CHARGE.format('Chrgs', 1)}</RsltnRltdInf>",
            "RsltnRltdInf/Chrgs",
        ),
    ],
)
def test_an_element_is_refused_if_it_matters(name: str, parent: str, added: str, expected: str) -> None:
    assert refused(sample(name, parent, added)) == expected.split()


def test_a_payment_that_was_written_ahead_is_accepted_on_its_day() -> None:
    assert (
        refused(sample("pacs.008", "GrpHdr", "<IntrBkSttlmDt>2026-12-24</IntrBkSttlmDt>"), date(2026, 12, 24)) == []
    )
