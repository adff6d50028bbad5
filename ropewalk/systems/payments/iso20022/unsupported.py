"""The elements for which a message is refused: they change an amount, a party or a date, and can't be honoured.

The receiving bank fetches a pacs.008 as it was sent, so only its instructions to the clearing system count.

Checked by: tests/systems/payments/iso20022/test_unsupported.py
"""

from collections.abc import Iterator
from datetime import date, timedelta
from decimal import Decimal, InvalidOperation
from typing import Final, NamedTuple

from ropewalk.systems.payments.iso20022 import model
from ropewalk.systems.payments.iso20022.money import amount_of
from ropewalk.systems.payments.iso20022.reader import Parts, Places

_US_CLEARING_SYSTEM: Final = "USABA"
_MEMBER: Final = "FinInstnId/ClrSysMmbId/MmbId"
_DIRECT: Final = "payments settle directly between DbtrAgt and CdtrAgt"
_AT_ONCE: Final = "messages settle at once"
_HERE: Final = "banks settle here, by CLRG"
_NO_CHARGES: Final = "no charges or compensation are booked"
_NO_CONVERSION: Final = "no currency is converted"


class Unsupported(NamedTuple):
    """An element's path, the reason code of its rejection, and why. None has the message's content."""

    element: str
    code: str
    why: str

    def __str__(self) -> str:
        """Name the element and the cause, in at most the 105 characters of an AddtlInf."""
        return f"{self.element}: {self.why}"


def unsupported_elements(parts: Parts, message: model.Message, *, today: date, operator: str) -> list[Unsupported]:
    """Return the unsupported elements of `message`, which the reader has made of `parts`.

    `operator` is the routing number of this clearing system.
    """
    places = parts.message_places
    match message:
        case model.CreditTransfer():
            settlement = _in_settlement(places, message, transaction="CdtTrfTxInf", today=today)
            return [*settlement, *_in_credit_transfer(places, message, operator=operator)]
        case model.PaymentReturn():
            return [*_in_settlement(places, message, transaction="TxInf", today=today), *_in_return(places, message)]
        case model.StatusReport():
            return [*_in_status_report(places, message)]
        case model.Resolution():
            return [*_in_resolution(places)]
        case _:
            return []


def is_copy(parts: Parts) -> bool:
    """Return True if the header marks a message as a copy for information. A duplicate (DUPL) is a retry."""
    return parts.header_places is not None and parts.header_places.differs("CpyDplct", "DUPL")


def unsupported_chain(parts: Parts, *, routing: str, account: str) -> list[Unsupported]:
    """Return the elements by which a return's chain leads to another account than the one that paid."""
    expected = {f"CdtrAgt/{_MEMBER}": routing, "CdtrAcct/Id/Othr/Id": account, "CdtrAcct/Id/IBAN": account}
    return [
        Unsupported(f"TxInf/RtrChain/{path.partition('/')[0]}", "AC03", "a return goes to the account that paid")
        for path, value in expected.items()
        if value and parts.message_places.differs(f"TxInf/RtrChain/{path}", value)
    ]


def _in_settlement(
    places: Places, message: model.CreditTransfer | model.PaymentReturn, *, transaction: str, today: date
) -> Iterator[Unsupported]:
    if message.settlement_method != "CLRG":
        yield Unsupported("GrpHdr/SttlmInf/SttlmMtd", "NARR", _HERE)
    accounts = "SttlmAcct InstgRmbrsmntAgt InstdRmbrsmntAgt ThrdRmbrsmntAgt"
    yield from _present(places, "GrpHdr/SttlmInf", accounts, "NARR", _HERE)
    for path in ("GrpHdr/CtrlSum", "GrpHdr/TtlIntrBkSttlmAmt", "GrpHdr/TtlRtrdIntrBkSttlmAmt"):
        if _is_other_amount(places, path, message):
            yield Unsupported(path, "AM10", "it differs from the transaction's amount")
    for path in ("GrpHdr/IntrBkSttlmDt", f"{transaction}/IntrBkSttlmDt"):
        if any(_is_future(each, created=message.created, today=today) for each in places.texts(path)):
            yield Unsupported(path, "DT01", f"{_AT_ONCE}, so send it on that day")
    yield from _present(places, f"{transaction}/SttlmTmReq", "FrTm RjctTm", "NARR", _AT_ONCE)
    for name, agent in (("InstgAgt", message.instructing), ("InstdAgt", message.instructed)):
        if agent.routing and places.differs(f"GrpHdr/{name}/{_MEMBER}", agent.routing):
            yield Unsupported(f"GrpHdr/{name}", "AGNT", "it differs from the transaction's")


def _in_credit_transfer(places: Places, message: model.CreditTransfer, *, operator: str) -> Iterator[Unsupported]:
    agents = "IntrmyAgt1 IntrmyAgt2 IntrmyAgt3 DbtrAgtAcct CdtrAgtAcct"
    yield from _present(places, "CdtTrfTxInf", agents, "AGNT", _DIRECT)
    receivers = {message.creditor_agent.routing, operator}
    for parent in ("GrpHdr", "CdtTrfTxInf"):
        if not receivers.issuperset(places.texts(f"{parent}/InstdAgt/{_MEMBER}")):
            yield Unsupported(f"{parent}/InstdAgt", "AGNT", _DIRECT)
    if not message.instructing.routing and places.differs(f"GrpHdr/InstgAgt/{_MEMBER}", message.debtor_agent.routing):
        yield Unsupported("GrpHdr/InstgAgt", "AGNT", _DIRECT)
    for name, agent, code in (("Dbtr", message.debtor_agent, "RC03"), ("Cdtr", message.creditor_agent, "RC04")):
        if agent.clearing_system not in ("", _US_CLEARING_SYSTEM):
            path = f"CdtTrfTxInf/{name}Agt/FinInstnId/ClrSysMmbId/ClrSysId"
            yield Unsupported(path, code, f"only {_US_CLEARING_SYSTEM} is supported")
        if places.differs(f"CdtTrfTxInf/{name}Acct/Ccy", message.amount.currency):
            yield Unsupported(f"CdtTrfTxInf/{name}Acct/Ccy", "AM03", _NO_CONVERSION)


def _in_return(places: Places, message: model.PaymentReturn) -> Iterator[Unsupported]:
    if {"true", "1"}.intersection(places.texts("GrpHdr/GrpRtr")):
        yield Unsupported("GrpHdr/GrpRtr", "NARR", "only one transaction is returned at a time")
    yield from _charges(places, "TxInf/CompstnAmt", "TxInf/ChrgsInf/Amt")
    if _is_other_amount(places, "TxInf/RtrdInstdAmt", message):
        yield Unsupported("TxInf/RtrdInstdAmt", "AM09", "it differs from RtrdIntrBkSttlmAmt")
    if any(_number(each) != 1 for each in places.texts("TxInf/XchgRate")):
        yield Unsupported("TxInf/XchgRate", "AM03", _NO_CONVERSION)


def _in_status_report(places: Places, message: model.StatusReport) -> Iterator[Unsupported]:
    yield from _charges(places, "TxInfAndSts/ChrgsInf/Amt")
    if "RJCT" in places.texts("OrgnlGrpInfAndSts/GrpSts") and message.status != "RJCT":
        yield Unsupported("OrgnlGrpInfAndSts/GrpSts", "NARR", "it contradicts TxSts")
    if not all(each.startswith("pacs.008") for each in places.texts("OrgnlGrpInfAndSts/OrgnlMsgNmId")):
        yield Unsupported("OrgnlGrpInfAndSts/OrgnlMsgNmId", "NARR", "only a pacs.008 is answered")


def _in_resolution(places: Places) -> Iterator[Unsupported]:
    for parent in ("RsltnRltdInf", "CxlDtls/TxInfAndSts/RsltnRltdInf"):
        yield from _charges(places, f"{parent}/Compstn/Amt", f"{parent}/Chrgs/Amt")


def _present(places: Places, parent: str, names: str, code: str, why: str) -> Iterator[Unsupported]:
    return (Unsupported(f"{parent}/{name}", code, why) for name in names.split() if places.at(f"{parent}/{name}"))


def _charges(places: Places, *paths: str) -> Iterator[Unsupported]:
    for path in paths:
        if any(_number(each) != 0 for each in places.texts(path)):
            yield Unsupported(path.removesuffix("/Amt"), "NARR", _NO_CHARGES)


def _is_other_amount(places: Places, path: str, message: model.CreditTransfer | model.PaymentReturn) -> bool:
    currencies = (each.get("Ccy", message.amount.currency) for each in places.at(path))
    return any(amount_of(*each) != message.amount for each in zip(places.texts(path), currencies, strict=True))


def _is_future(settled_on: str, *, created: str, today: date) -> bool:
    """Return True if a date is invalid, or more than a day after both today and the message's own date.

    FedNow's next business day begins in the evening.
    """
    try:
        ahead = date.fromisoformat(settled_on[:10]) - max(today, date.fromisoformat(created[:10]))
    except ValueError:
        return True
    return ahead > timedelta(days=1)


def _number(text: str) -> Decimal | None:
    try:
        number = Decimal(text)
    except InvalidOperation:
        return None
    return number if number.is_finite() else None
