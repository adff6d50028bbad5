"""Response messages, built from stored state so that a duplicate request gets an identical one.

Message ids derive from the request and its outcome. Times come from the log.

Checked by: tests/systems/payments/instant/test_stories.py, tests/systems/payments/routes/test_instant.py
"""

from typing import Final

from msgspec.structs import replace

from ropewalk.core import Event, checksum, encode_value, utc
from ropewalk.systems.payments.instant.messages import Answered
from ropewalk.systems.payments.instant.record import (
    BLOCKED,
    CURRENCY,
    WITHOUT_POSTING,
    Outcome,
    Payment,
    Posting,
    Recall,
    Record,
    Returned,
    Status,
)
from ropewalk.systems.payments.iso20022 import model
from ropewalk.systems.payments.iso20022.model import CreditTransfer, Original, PaymentReturn, Resolution, StatusReport
from ropewalk.systems.payments.iso20022.money import Amount
from ropewalk.systems.payments.rule_versions import BANKS_ARE_NOTIFIED, REPORTS_SHOW_POSTING

_PACS_008: Final = "pacs.008.001.08"
_PACS_004: Final = "pacs.004.001.10"

_CONFIRMATIONS: Final = {
    Outcome.PENDING: ("PDCR", "PDCR"),
    Outcome.ACCEPTED: ("IPAY", "ACCR"),
    Outcome.REJECTED: ("RJCR", "RJCR"),
    Outcome.CANCELLED: ("CNCL", "ACCR"),
}
"""Each outcome's code for the case and for the transaction. IPAY means that a return follows."""

PARTLY_ACCEPTED: Final = "PECR"
"""The code of a recall of which only a part is returned."""

ANSWER: Final = "instant.answer"
"""The event kind that delivers the response to a cross-shard request. Its data is an `Answered`."""

_EVENTS: Final = {
    StatusReport: "instant.payment",
    PaymentReturn: "instant.return",
    Resolution: "instant.recall",
}
_PENDING: Final = "instant.pending"
RECALL_PENDING: Final = "instant.recall_pending"
POSTING_STATUS: Final = "instant.posting_status"

INSTANT_KINDS: Final = frozenset({ANSWER, _PENDING, RECALL_PENDING, POSTING_STATUS, *_EVENTS.values()})
"""The kinds of all events about instant payments."""


def publish(record: Record, message: StatusReport | PaymentReturn | Resolution) -> None:
    """Publish a message about a payment as an event for subscribers."""
    kind = _EVENTS[type(message)]
    record.outgoing.publish(Event(kind, message.original.uetr, encode_value(message)))


def publish_pending(record: Record, payment: Payment) -> None:
    """Tell the creditor's bank that a payment waits for its decision."""
    if record.rules >= BANKS_ARE_NOTIFIED:
        bank = payment.transfer.creditor_agent.routing
        record.outgoing.publish(Event(_PENDING, bank, encode_value(report(payment, rules=record.rules))))


def publish_pending_recall(record: Record, payment: Payment, recall: Recall) -> None:
    """Tell the creditor's bank that a recall waits for its decision."""
    bank = payment.transfer.creditor_agent.routing
    record.outgoing.publish(Event(RECALL_PENDING, bank, encode_value(recall.request)))


def publish_posting(record: Record, payment: Payment, posting: Posting) -> None:
    """Tell the debtor's bank of a status after ACWP."""
    message = _report(payment.transfer, posting.status, posting.reason, time_ns=posting.time_ns)
    record.outgoing.publish(Event(POSTING_STATUS, payment.transfer.debtor_agent.routing, encode_value(message)))


def publish_answer(record: Record, subject: str, message: StatusReport | Resolution) -> None:
    """Publish the response to a cross-shard request as an event, for the waiting caller."""
    record.outgoing.publish(Event(ANSWER, subject, encode_value(Answered(message))))


def about_payment(uetr: str) -> str:
    """Return the event subject for responses about a payment."""
    return f"{uetr}/payment"


def about_return(message: PaymentReturn) -> str:
    """Return the event subject for responses about a return."""
    return f"{message.original.uetr}/return/{message.return_id or message.message_id}"


def about_recall(uetr: str) -> str:
    """Return the event subject for responses about a recall."""
    return f"{uetr}/recall"


def close(record: Record, payment: Payment, reason: str, *, time_ns: int) -> None:
    """Mark a payment as rejected for `reason`, or else as accepted, and publish its status.

    An accepted payment's money must have just moved.
    """
    payment.status = Status.REJECTED if reason else Status.ACCEPTED
    payment.reason, payment.decided_ns = reason, time_ns
    payment.asks, payment.stand = False, None
    if not reason:
        record.archive.add(payment.transfer, end_ns=record.ledger.last_timestamp)
    publish(record, report(payment, rules=record.rules))
    if payment.peer >= 0:
        publish_answer(record, about_payment(payment.transfer.uetr), report(payment, rules=record.rules))


def report(payment: Payment, *, rules: int) -> StatusReport:
    """Return a payment's status report. It says ACCC only once the creditor is credited.

    A bank's PDNG or RJCT after ACWP is reported as ACWP. Either would tell the sender that no money has moved.
    """
    status: str = payment.status
    if rules >= REPORTS_SHOW_POSTING and (posting := payment.posting) is not None:
        status = posting.status if posting.status in (Status.ACCEPTED, BLOCKED) else WITHOUT_POSTING
    return _report(payment.transfer, status, payment.reason, time_ns=payment.decided_ns or payment.taken_ns)


def rejection(transfer: CreditTransfer, reason: str, *, time_ns: int) -> StatusReport:
    """Return a rejection report for a payment that is not stored."""
    return _report(transfer, Status.REJECTED, reason, time_ns=time_ns)


def unknown(original: Original, *, time_ns: int) -> StatusReport:
    """Build the status report for an unknown payment (AG09)."""
    return StatusReport(
        message_id=_message_id("S", original.uetr, "AG09", time_ns=time_ns),
        created=moment(time_ns),
        original=original,
        status=Status.REJECTED,
        reasons=(model.Reason("AG09"),),
    )


def return_report(
    message: PaymentReturn, reason: str, *, time_ns: int, otherwise: Status = Status.SETTLED
) -> StatusReport:
    """Return the status report of a return: rejected if there is a `reason`, else `otherwise`."""
    status = Status.REJECTED if reason else otherwise
    asked = message.original
    original = Original(
        uetr=asked.uetr,
        message_id=message.message_id,
        definition=_PACS_004,
        created=message.created,
        instruction_id=asked.instruction_id,
        end_to_end_id=asked.end_to_end_id,
        transaction_id=asked.transaction_id,
    )
    return StatusReport(
        message_id=_message_id(
            "T", asked.uetr, f"{message.message_id}/{message.return_id}/{reason or otherwise}", time_ns=time_ns
        ),
        created=moment(time_ns),
        original=original,
        status=status,
        reasons=_reasons(reason),
        accepted=moment(time_ns) if status is Status.SETTLED else "",
        instructing=message.instructed,
        instructed=message.instructing,
    )


def return_message(payment: Payment, returned: Returned) -> PaymentReturn:
    """Build the pacs.004 message for a return."""
    return PaymentReturn(
        message_id=returned.message
        or _message_id("B", payment.transfer.uetr, returned.return_id, time_ns=returned.time_ns),
        created=moment(returned.time_ns),
        original=original_of(payment.transfer),
        amount=Amount(CURRENCY, returned.amount),
        return_id=returned.return_id,
        clearing_system=payment.transfer.clearing_system,
        settled_on=moment(returned.time_ns)[:10],
        charge_bearer="SLEV",
        instructing=payment.transfer.creditor_agent,
        instructed=payment.transfer.debtor_agent,
        reasons=_reasons(returned.reason),
    )


def resolution(recall: Recall) -> Resolution:
    """Build the response to a recall."""
    message = _resolution(recall.request, recall.outcome, recall.reason, time_ns=recall.time_ns)
    if not recall.agreement or recall.outcome is not Outcome.ACCEPTED:
        return message
    if recall.agreement.is_partial:
        message = replace(message, confirmation=PARTLY_ACCEPTED)
    if recall.agreement.amount:
        message = replace(message, amount=Amount(CURRENCY, recall.agreement.amount))
    return message


def recall_rejection(request: model.CancellationRequest, reason: str, *, time_ns: int) -> Resolution:
    """Return a rejection for a recall that is not stored."""
    return _resolution(request, Outcome.REJECTED, reason, time_ns=time_ns)


def case_of(request: model.CancellationRequest) -> str:
    """Return a recall's identity: its case id or, lacking one, its message id."""
    return request.case_id or request.message_id


def original_of(transfer: CreditTransfer) -> Original:
    """Return the identifiers by which later messages refer to a payment."""
    return Original(
        uetr=transfer.uetr,
        message_id=transfer.message_id,
        definition=_PACS_008 if transfer.message_id else "",
        created=transfer.created,
        instruction_id=transfer.instruction_id,
        end_to_end_id=transfer.end_to_end_id,
        transaction_id=transfer.transaction_id,
    )


def moment(time_ns: int) -> str:
    """Format a time for messages, to the millisecond."""
    return utc(time_ns, timespec="milliseconds")


def _report(transfer: CreditTransfer, status: str, reason: str, *, time_ns: int) -> StatusReport:
    return StatusReport(
        message_id=_message_id("S", transfer.uetr, f"{status}/{reason}", time_ns=time_ns),
        created=moment(time_ns),
        original=original_of(transfer),
        status=status,
        reasons=_reasons(reason),
        accepted=moment(time_ns) if status in (Status.ACCEPTED, WITHOUT_POSTING) else "",
        instructing=transfer.creditor_agent if transfer.creditor_agent.routing else model.NO_AGENT,
        instructed=transfer.debtor_agent if transfer.debtor_agent.routing else model.NO_AGENT,
    )


def _resolution(request: model.CancellationRequest, outcome: Outcome, reason: str, *, time_ns: int) -> Resolution:
    confirmation, status = _CONFIRMATIONS[outcome]
    return Resolution(
        message_id=_message_id(
            "C", request.original.uetr, f"{request.message_id}/{outcome}/{reason}", time_ns=time_ns
        ),
        created=moment(time_ns),
        assigner=request.assignee,
        assignee=request.assigner,
        confirmation=confirmation,
        original=request.original,
        case_id=request.case_id,
        case_creator=request.case_creator,
        case_customer=request.case_customer,
        cancellation_id=request.cancellation_id,
        status=status,
        reasons=_reasons(reason),
    )


def _reasons(reason: str) -> tuple[model.Reason, ...]:
    return (model.Reason(reason),) if reason else ()


def _message_id(kind: str, uetr: str, what: str, *, time_ns: int) -> str:
    """Return a message id of 33 characters (35 are allowed), starting with the letter `kind`."""
    return kind + checksum(uetr.encode(), what.encode(), time_ns.to_bytes(8, "little")).hex()
