"""The elements of a message that Ropewalk neither acts on nor passes on, although their sender may expect that.

None changes an amount or a party: a message with such an element is refused (`unsupported`).

Checked by: tests/systems/payments/iso20022/test_ignored.py
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from ropewalk.systems.payments.iso20022 import model
from ropewalk.systems.payments.iso20022.reader import Parts


class Ignored(NamedTuple):
    """An ignored element's path, and what happens instead. Neither has the message's content."""

    element: str
    effect: str


_TRANSACTION_ONLY: Final = "only the transaction's own elements count"
_CASE_ONLY: Final = "only the case and the assignment of the whole message count"
_NOT_PASSED_ON: Final = "the other bank gets only the first reason code"
_RECALLS_ONLY: Final = "only CxlDtls/TxInfAndSts answers a recall"
_NOT_READ: Final = "it is neither read nor passed on"


def _each(parent: str, names: str, effect: str) -> dict[str, str]:
    return {f"{parent}/{name}".lstrip("/"): effect for name in names.split()}


_ALWAYS: Final[Mapping[type[model.Message], Mapping[str, str]]] = {
    model.CreditTransfer: _each("CdtTrfTxInf", "InstrForNxtAgt", "only the creditor's bank gets it"),
    model.StatusReport: {
        **_each("OrgnlGrpInfAndSts", "StsRsnInf", _TRANSACTION_ONLY),
        **_each("", "SplmtryData TxInfAndSts/SplmtryData", _NOT_READ),
    },
    model.PaymentReturn: {
        **_each("TxInf/RtrRsnInf", "Rsn/Prtry AddtlInf", _NOT_PASSED_ON),
        **_each("OrgnlGrpInf", "RtrRsnInf", _TRANSACTION_ONLY),
        **_each("", "SplmtryData TxInf/SplmtryData", _NOT_READ),
    },
    model.StatusRequest: {},
    model.CancellationRequest: {
        **_each("Undrlyg", "OrgnlGrpInfAndCxl", _TRANSACTION_ONLY),
        **_each("Undrlyg/TxInf", "Case Assgnr Assgne", _CASE_ONLY),
    },
    model.Resolution: {
        **_each("CxlDtls/TxInfAndSts", "RslvdCase Assgnr Assgne", _CASE_ONLY),
        **_each("CxlDtls", "OrgnlGrpInfAndSts OrgnlPmtInfAndSts", _RECALLS_ONLY),
        **_each("", "ModDtls ClmNonRctDtls StmtDtls CrrctnTx/Initn", _RECALLS_ONLY),
        **_each("", "SplmtryData", _NOT_READ),
    },
}
"""The effect of each element that is reported whenever it is present, by message type."""


def ignored_elements(parts: Parts, message: model.Message) -> list[Ignored]:
    """Return the ignored elements that matter in `message`, which the reader has made of `parts`."""
    places = parts.message_places
    ignored = [Ignored(path, effect) for path, effect in _ALWAYS[type(message)].items() if places.at(path)]
    if isinstance(message, model.PaymentReturn) and len(message.reasons) > 1:
        ignored.append(Ignored("TxInf/RtrRsnInf", _NOT_PASSED_ON))
    if isinstance(message, model.Resolution) and message.amount and message.confirmation in ("RJCR", "PDCR"):
        ignored.append(Ignored("RsltnRltdInf/IntrBkSttlmAmt", f"{message.confirmation} returns nothing"))
    if isinstance(message, model.PaymentReturn | model.StatusReport | model.StatusRequest):
        for name, agent in (("InstgAgt", message.instructing), ("InstdAgt", message.instructed)):
            if places.differs(f"GrpHdr/{name}/FinInstnId/ClrSysMmbId/MmbId", agent.routing):
                ignored.append(Ignored(f"GrpHdr/{name}", _TRANSACTION_ONLY))
    if parts.header_places is not None and parts.header_places.at("Sgntr"):
        ignored.append(Ignored("AppHdr/Sgntr", "the signature is not verified"))
    return ignored
