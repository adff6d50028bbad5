"""An ignored element is reported if it would have changed something, and only then."""

import pytest

from ropewalk.systems.payments.iso20022.ignored import ignored_elements
from ropewalk.systems.payments.iso20022.reader import Parts, read_parts
from ropewalk.systems.payments.iso20022.samples import SAMPLES
from ropewalk.systems.payments.iso20022.xml_parser import parse

AGENT = "<InstgAgt><FinInstnId><ClrSysMmbId><MmbId>{}</MmbId></ClrSysMmbId></FinInstnId></InstgAgt>"
AMOUNT = '<RsltnRltdInf><IntrBkSttlmAmt Ccy="USD">1</IntrBkSttlmAmt></RsltnRltdInf>'


def reported(content: bytes) -> list[str]:
    parts = Parts(parse(content))
    return [each.element for each in ignored_elements(parts, read_parts(parts).message)]


@pytest.mark.parametrize("name", sorted(set(SAMPLES) - {"broken.xml"}))
def test_nothing_is_reported_of_a_plain_message(name: str) -> None:
    assert reported(SAMPLES[name]()) == []


@pytest.mark.parametrize(
    ("name", "parent", "added", "expected"),
    [
        ("pacs.008", "CdtTrfTxInf", "<InstrForNxtAgt/>", "CdtTrfTxInf/InstrForNxtAgt"),
        ("pacs.008", "CdtTrfTxInf", "<UltmtCdtr/><ChrgsInf/>", ""),
        ("pacs.008", "AppHdr", "<Sgntr/>", "AppHdr/Sgntr"),
        ("pacs.004", "TxInf", "<RtrChain/>", ""),
        ("pacs.002", "GrpHdr", AGENT.format("992000231"), ""),
        ("pacs.002", "GrpHdr", AGENT.format("993000340"), "GrpHdr/InstgAgt"),
        ("camt.056", "TxInf", "<Case/>", "Undrlyg/TxInf/Case"),
        ("camt.029", "TxInfAndSts", AMOUNT, ""),
    ],
)
def test_an_element_is_reported_if_it_matters(name: str, parent: str, added: str, expected: str) -> None:
    content, end = SAMPLES[f"{name}.xml"]().decode(), f"</{parent}>"
    assert content.count(end) == 1
    assert reported(content.replace(end, added + end).encode()) == expected.split()


def test_the_amount_of_a_rejected_recall_is_reported() -> None:
    content = SAMPLES["camt.029.xml"]().decode().replace("IPAY", "RJCR").replace("</CxlDtls>", f"</CxlDtls>{AMOUNT}")
    assert reported(content.encode()) == ["RsltnRltdInf/IntrBkSttlmAmt"]
