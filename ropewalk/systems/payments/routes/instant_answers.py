"""A creditor bank's answers: a pacs.002 decides a waiting payment, and a camt.029 a waiting recall.

After ACWP, further pacs.002 messages report whether the bank has credited its customer.

Promise:    only the creditor's bank decides. A late or repeated answer moves no money, and gets the outcome.
Checked by: tests/systems/payments/routes/test_instant_answers.py
"""

from http import HTTPStatus
from typing import Final

from starlette.requests import Request as HttpRequest

from ropewalk.access import verified_caller
from ropewalk.core import VectorClock
from ropewalk.http import Problem
from ropewalk.runtime import ServiceHandle
from ropewalk.systems.payments.instant.limits import WORDS_MAX
from ropewalk.systems.payments.instant.messages import (
    AgreeByReturn,
    AgreeToRecall,
    AnswerPayment,
    AnswerRecall,
    GetRecall,
    GetReport,
    ReportPosting,
)
from ropewalk.systems.payments.instant.posting_statuses import POSTING_STATUSES
from ropewalk.systems.payments.instant.record import BLOCKED, CURRENCY, Status
from ropewalk.systems.payments.instant.responses import PARTLY_ACCEPTED
from ropewalk.systems.payments.iso20022.assigned_uetrs import is_assigned
from ropewalk.systems.payments.iso20022.faults import Fault
from ropewalk.systems.payments.iso20022.layouts import BY_VIEW
from ropewalk.systems.payments.iso20022.model import NO_AGENT, Header, Resolution, StatusReport
from ropewalk.systems.payments.routes.instant_routing import do, has_posting_status, locate, look

_Answer = StatusReport | Resolution

_ACCEPTS_PAYMENT: Final = ("ACTC", "ACWP", "ACCP", "ACSP", Status.ACCEPTED, Status.SETTLED)
_ACCEPTS_RECALL: Final = ("IPAY", "CNCL", PARTLY_ACCEPTED)
_UNDECIDED: Final = ("PDNG", "PDCR")
_AMOUNT: Final = "RsltnRltdInf/IntrBkSttlmAmt"
_NO_UETR: Final = (
    "No payment without a UETR is known by this OrgnlMsgId and debtor's bank. If the payment had a UETR, add "
    "OrgnlUETR."
)


async def take_answer(
    service: ServiceHandle, http: HttpRequest, answer: _Answer, header: Header | None
) -> tuple[_Answer, VectorClock]:
    """Apply an answer, and return the status of its payment or recall. Raises Problem if it is refused."""
    code = _code_of(answer)
    if answer.original.definition.startswith("pacs.004"):
        raise _nothing_asked(answer, "A return needs no answer.")
    try:
        if await _follows_acwp(service, http, answer, header):
            return await _submit(service, http, answer, header, is_follow_up=True)
        if code == BLOCKED:
            raise _invalid("TxInfAndSts/TxSts", f"it is {code!r}", "accept the payment with ACWP first")
        if code in _UNDECIDED:
            return await _present_status(service, http, answer)
        return await _submit(service, http, answer, header, is_follow_up=False)
    except Problem as problem:
        if problem.status is not HTTPStatus.NOT_FOUND:
            raise
        raise _nothing_asked(answer, _NO_UETR if is_assigned(answer.original.uetr) else str(problem)) from None


async def _follows_acwp(service: ServiceHandle, http: HttpRequest, answer: _Answer, header: Header | None) -> bool:
    if not isinstance(answer, StatusReport) or answer.status not in POSTING_STATUSES:
        return False
    author, addressee = _author_of(answer, header), answer.instructed.routing
    return await has_posting_status(service, http, answer.original.uetr, author=author, addressee=addressee)


async def _submit(
    service: ServiceHandle, http: HttpRequest, answer: _Answer, header: Header | None, *, is_follow_up: bool
) -> tuple[_Answer, VectorClock]:
    author, caller = _author_of(answer, header), verified_caller(http)
    who = author if caller is None else caller.name
    command = _command_of(answer, who or "the creditor's bank", is_follow_up=is_follow_up)
    addressee = answer.instructed if isinstance(answer, StatusReport) else answer.assignee
    return await do(service, http, command, author=author, addressee=addressee.routing)


def _code_of(answer: _Answer) -> str:
    """Return an answer's status code. Raises Problem (422) if it is unknown or contradicted."""
    if isinstance(answer, StatusReport):
        if answer.status not in (*_ACCEPTS_PAYMENT, *POSTING_STATUSES):
            raise _invalid("TxInfAndSts/TxSts", f"it is {answer.status!r}", "accept with ACTC, or reject with RJCT")
        return answer.status
    code = answer.confirmation
    if code not in (*_ACCEPTS_RECALL, "RJCR", "PDCR"):
        advice = "accept with IPAY, accept a part with PECR, or reject with RJCR"
        raise _invalid("Sts/Conf", f"it is {code!r}", advice)
    status = "ACCR" if code in _ACCEPTS_RECALL else code
    if answer.status not in ("", status):
        raise _invalid("CxlDtls/TxInfAndSts/TxCxlSts", f"it contradicts {code}", f"use {status}, or leave it out")
    return code


async def _present_status(service: ServiceHandle, http: HttpRequest, answer: _Answer) -> tuple[_Answer, VectorClock]:
    shard, key = await locate(service, http, answer.original.uetr)
    if isinstance(answer, StatusReport):
        return await look(service, http, GetReport(key), kind=StatusReport, shard=shard)
    return await look(service, http, GetRecall(key), kind=Resolution, shard=shard)


def _author_of(answer: _Answer, header: Header | None) -> str:
    """Return the routing number of the bank that answers, or an empty string if the message names none."""
    if isinstance(answer, StatusReport):
        element, agent = "TxInfAndSts/InstgAgt", answer.instructing
    else:
        element, agent = "Assgnmt/Assgnr", answer.assigner
    if agent == NO_AGENT and header is not None:
        element, agent = "AppHdr/Fr", header.sender
    if agent != NO_AGENT and not agent.routing:
        raise _invalid(element, "it has no routing number", "name the creditor's bank by ClrSysMmbId/MmbId")
    return agent.routing


def _command_of(answer: _Answer, who: str, *, is_follow_up: bool) -> AnswerPayment | AnswerRecall:
    """Convert an answer to a decision. Its id and the sender's own words go into the payment's history."""
    code = _code_of(answer)
    accept = code in (*_ACCEPTS_PAYMENT, *_ACCEPTS_RECALL)
    reason = ""
    if not accept:
        # The schemas allow a rejection without a code.
        default = "NARR" if code in ("RJCT", "RJCR") else ""
        reason = next((each.code for each in answer.reasons if each.code), default)
    words = [word for each in answer.reasons for word in (each.proprietary, *each.details) if word]
    why = " ".join([code, answer.message_id, *words])
    decision = (answer.original.uetr, accept, who[:WORDS_MAX], why[:WORDS_MAX], reason)
    if isinstance(answer, StatusReport):
        return ReportPosting(*decision, code) if is_follow_up else AnswerPayment(*decision)
    amount_cents = _agreed_cents(answer) if accept else 0
    is_partial = code == PARTLY_ACCEPTED
    if accept and answer.return_id:
        return AgreeByReturn(*decision, answer.case_id, amount_cents, is_partial, answer.return_id)
    if amount_cents or is_partial:
        return AgreeToRecall(*decision, answer.case_id, amount_cents, is_partial)
    return AnswerRecall(*decision, answer.case_id)


def _agreed_cents(answer: Resolution) -> int:
    """Return the amount that an acceptance states, or 0. Raises Problem (422) if it can't be returned."""
    amount = answer.amount
    if not amount:
        return 0
    if amount.currency != CURRENCY or not amount.minor:
        raise _invalid(_AMOUNT, f"it is {amount.currency} {amount}", f"state more than 0 {CURRENCY}, or send RJCR")
    return amount.minor


def _nothing_asked(answer: _Answer, because: str) -> Problem:
    detail = f"{BY_VIEW[type(answer)].name} is an answer, but no message waits for one. {because}"
    return Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "nothing_asked", detail)


def _invalid(element: str, what: str, advice: str) -> Problem:
    detail = f"The message was not accepted. Nothing was changed. {element}: {what}; {advice}."
    faults = [Fault(0, element, what, advice)]
    return Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "message_refused", detail, more={"faults": faults})
