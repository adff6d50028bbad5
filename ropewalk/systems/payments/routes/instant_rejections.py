"""The refusal of ISO 20022 messages with unsupported elements, before they reach the log.

    pacs.008, pacs.004 ─► a pacs.002 RJCT that names each element
    a copy, an answer  ─► 422, since RJCT would be taken for the status of the payment itself

Promise:    a refused message has no effect, so it can be corrected and sent again with the same ids; a payment or
            a return that has settled is never reported as rejected.
Checked by: tests/systems/payments/routes/test_instant_rejections.py
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from http import HTTPStatus

from msgspec.structs import replace
from starlette.requests import Request as HttpRequest

from ropewalk.host import now_ns
from ropewalk.http import Problem
from ropewalk.runtime import ServiceHandle
from ropewalk.systems.payments.instant import responses
from ropewalk.systems.payments.instant.record import SECOND_NS, Status
from ropewalk.systems.payments.iso20022.faults import Fault
from ropewalk.systems.payments.iso20022.limits import REPEATS_MAX
from ropewalk.systems.payments.iso20022.model import CreditTransfer, Message, PaymentReturn, Reason, StatusReport
from ropewalk.systems.payments.iso20022.reader import Parts
from ropewalk.systems.payments.iso20022.unsupported import (
    Unsupported,
    is_copy,
    unsupported_chain,
    unsupported_elements,
)
from ropewalk.systems.payments.processing.return_files import OPERATOR_ROUTING
from ropewalk.systems.payments.routes.instant_routing import payments_of_bank


async def rejection_of(
    service: ServiceHandle, http: HttpRequest, parts: Parts, message: Message
) -> StatusReport | None:
    """Return the rejection of a payment or a return, or None to process the message. Raises Problem (422)."""
    if is_copy(parts):
        raise _refusal([Unsupported("AppHdr/CpyDplct", "NARR", "a copy is only for information")])
    time_ns = now_ns()
    today = datetime.fromtimestamp(time_ns // SECOND_NS, UTC).date()
    elements = unsupported_elements(parts, message, today=today, operator=OPERATOR_ROUTING)
    if isinstance(message, CreditTransfer) and elements:
        sender = message.debtor_agent.routing
        payments = await payments_of_bank(service, http, message.uetr, bank=sender)
        if any(each.debtor_routing == sender for each in payments):
            # The shard answers a repeat with its status, and any other payment with DUPL.
            return None
        return _with_reasons(responses.rejection(message, elements[0].code, time_ns=time_ns), elements)
    if isinstance(message, PaymentReturn):
        elements = await _against_return(service, http, parts, message, elements)
        if elements:
            return _with_reasons(responses.return_report(message, elements[0].code, time_ns=time_ns), elements)
    if elements:
        raise _refusal(elements)
    return None


async def _against_return(
    service: ServiceHandle, http: HttpRequest, parts: Parts, message: PaymentReturn, elements: list[Unsupported]
) -> list[Unsupported]:
    """Add the elements that contradict a return's payment. Return none for a repeat of a settled return."""
    if not elements and not parts.message_places.at("TxInf/RtrChain"):
        return []
    bank, sender = message.instructing.routing, http.query_params.get("sender") or message.instructed.routing
    payments = await payments_of_bank(service, http, message.original.uetr, bank=bank)
    payments = [each for each in payments if each.status == Status.ACCEPTED and bank in ("", each.creditor_routing)]
    payments = [each for each in payments if each.debtor_routing == sender] or payments
    return_id = message.return_id or message.message_id
    if any(returned.return_id == return_id for each in payments for returned in each.returns):
        return []
    chains = [unsupported_chain(parts, routing=each.debtor_routing, account=each.debtor_account) for each in payments]
    return [*elements, *min(chains, key=len, default=[])]


def _with_reasons(report: StatusReport, elements: Sequence[Unsupported]) -> StatusReport:
    return replace(report, reasons=[Reason(each.code, details=[str(each)]) for each in elements[:REPEATS_MAX]])


def _refusal(elements: Sequence[Unsupported]) -> Problem:
    faults = [Fault(0, each.element, each.why, "leave it out") for each in elements]
    detail = f"The message was not accepted. Nothing was changed. {elements[0]}."
    return Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "message_refused", detail, more={"faults": faults})
