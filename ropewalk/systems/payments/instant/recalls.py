"""Recalls: the debtor's bank requests a payment back, and the creditor's bank decides.

    Take(camt.056) ─► accepted (IPAY): the money goes back at once, by a return
                 ├──► rejected (RJCR) for a reason
                 ├──► pending (PDCR) ─► DecideRecall: by a person of the creditor's bank ─► IPAY or RJCR
                 │                  └► AgreeToRecall: a camt.029 with an amount, or PECR ─► IPAY or PECR
                 └──► cancelled (CNCL): the payment was still pending, and never goes out

For a cross-shard payment, the debtor's shard receives the recall and the creditor's shard decides.

    NOOR  no such payment, or a different amount      AM04  the creditor lacks the funds
    AGNT  not requested by the paying bank            CUST  the creditor's bank declines
    ARDT  already fully returned                      NARR  too many await a decision: retry later

Promise:    a duplicate recall gets its current response; an accepted one returns the agreed amount, or else the
            remaining one, once.
Checked by: tests/systems/payments/instant/test_stories.py (recalls), test_properties.py, test_follow_ups.py
"""

from itertools import takewhile
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from ropewalk.errors import invariant
from ropewalk.systems.payments.instant import responses
from ropewalk.systems.payments.instant.credit_transfers import against_decision, conclude
from ropewalk.systems.payments.instant.cross_shard_messages import AskBack, RecallAnswered, note_and_tell, tell
from ropewalk.systems.payments.instant.limits import RETURNS_MAX
from ropewalk.systems.payments.instant.messages import (
    AgreeByReturn,
    AgreeToRecall,
    Answered,
    AnswerRecall,
    AnyReply,
    DecideRecall,
    DocumentKind,
    Refused,
)
from ropewalk.systems.payments.instant.record import (
    CURRENCY,
    RETURNED_NOTE,
    Agreement,
    Note,
    Outcome,
    Payment,
    Recall,
    Record,
    Returned,
    Status,
)
from ropewalk.systems.payments.instant.refusals import is_other_bank
from ropewalk.systems.payments.instant.returns import (
    conclude_return,
    is_named,
    known,
    recalled,
    send_back,
    set_out_back,
)
from ropewalk.systems.payments.iso20022.model import CancellationRequest, Resolution
from ropewalk.systems.payments.iso20022.money import Amount
from ropewalk.systems.payments.iso20022.reasons import REASONS
from ropewalk.systems.payments.rule_versions import CUSTOMERS_MAY_RECALL, NAMED_RETURNS_COUNT, RETURNS_MAY_BE_PARTIAL

RECALLED = "FOCR"

_REQUESTED: Final = "recalled"
"""The kind of note that each recall adds to its payment's history."""

_POLICIES: Final = {
    "accept": ("policy: accept", ""),
    "refuse": ("policy: refuse", "CUST"),
    "ask": ("too much waits for people", "NARR"),
}
"""The history note and rejection code (if any) for each policy that decides a recall automatically."""


def take_recall(
    record: Record,
    request: CancellationRequest,
    *,
    time_ns: int,
    payment_key: str = "",
    document: bytes | UnsetType = UNSET,
) -> Resolution:
    """Process a recall and return its resolution: accepted, rejected, pending or cancelled."""
    request = _under_rules(record, request)
    payment = record.find(payment_key or request.original.uetr)
    if payment is None:
        return responses.recall_rejection(request, "NOOR", time_ns=time_ns)
    known = payment.recall
    if known is not None and (known.outcome is Outcome.PENDING or _is_same(known.request, request)):
        return responses.resolution(msgspec.structs.replace(known, request=request))
    reason = _against(payment, request)
    if reason:
        return responses.recall_rejection(request, reason, time_ns=time_ns)
    asked_for = request.reasons[0].code if request.reasons else ""
    payment.note(Note(time_ns, _REQUESTED, payment.transfer.debtor_agent.routing, asked_for))
    if payment.status is Status.PENDING:
        conclude(record, payment, RECALLED, time_ns=time_ns)
        payment.recall = Recall(request, Outcome.CANCELLED, "", time_ns)
    elif payment.leaves:
        payment.recall = Recall(request, Outcome.PENDING, "", time_ns)
        tell(record, payment.peer, AskBack(request, document))
    else:
        payment.recall = Recall(request, Outcome.PENDING, "", time_ns, asks=True)
        _follow_policy(record, payment, request, time_ns=time_ns)
    record.keep(payment)
    record.keep_document(payment, DocumentKind.RECALL, document, time_ns=time_ns)
    return _told(record, payment, payment.recall)


def hear_recall(record: Record, message: AskBack, *, time_ns: int) -> None:
    """Decide a recall forwarded by the debtor's shard, or leave it for a person."""
    request = _under_rules(record, message.request)
    payment = known(record, request.original.uetr)
    asked_for = request.reasons[0].code if request.reasons else ""
    payment.note(Note(time_ns, _REQUESTED, payment.transfer.debtor_agent.routing, asked_for))
    payment.recall = Recall(request, Outcome.PENDING, "", time_ns, asks=True)
    _follow_policy(record, payment, request, time_ns=time_ns)
    record.keep(payment)
    record.keep_document(payment, DocumentKind.RECALL, message.document, time_ns=time_ns)
    _told(record, payment, payment.recall)


def hear_recall_answered(record: Record, message: RecallAnswered) -> None:
    """Record the creditor shard's response to a recall."""
    payment = known(record, message.uetr)
    # A fully returned payment may have been evicted with its recall.
    invariant(payment.recall is not None or payment.is_returned, "only a recall is answered", uetr=message.uetr)
    if payment.recall is not None:
        asks = message.outcome is Outcome.PENDING
        agreement = message.agreement if record.rules >= RETURNS_MAY_BE_PARTIAL else UNSET
        request = payment.recall.request
        payment.recall = Recall(request, message.outcome, message.reason, message.time_ns, asks, agreement)
        _told(record, payment, payment.recall)


def end_return(record: Record, payment: Payment, attempt: int, *, reason: str, time_ns: int) -> None:
    """Commit or abort a cross-shard return if still open, and respond to the message that caused it."""
    ended = conclude_return(record, payment, attempt, reason=reason, time_ns=time_ns)
    if ended is None:
        return
    if ended.message is not None:
        report = responses.return_report(ended.message, reason, time_ns=time_ns)
        responses.publish_answer(record, responses.about_return(ended.message), report)
    elif payment.recall is not None:
        outcome = Outcome.REJECTED if reason else Outcome.ACCEPTED
        agreement = UNSET if reason else payment.recall.agreement
        payment.recall = Recall(payment.recall.request, outcome, _of_recall(reason), time_ns, agreement=agreement)
        _told(record, payment, payment.recall)


def decide_recall(record: Record, command: DecideRecall, *, time_ns: int) -> AnyReply:
    """Apply a person's decision on a recall."""
    payment = record.find(command.uetr)
    if payment is None or payment.recall is None:
        return Refused("unknown_recall", f"There is no recall of a payment with the UETR {command.uetr!r}.")
    against = against_decision(command)
    if against is not None:
        return against
    if isinstance(command, AnswerRecall):
        if not _answers_newest(payment, payment.recall.request, command.case_id):
            case_id = responses.case_of(payment.recall.request)
            return Refused("other_case", f"The payment's newest recall is {case_id!r}. Name it in RslvdCase/Id.")
        if not payment.recall.asks:
            return Answered(responses.resolution(payment.recall))
    if payment.recall.outcome is not Outcome.PENDING:
        return Refused("decided", f"The recall was already decided: it is {payment.recall.outcome}.")
    if not payment.recall.asks:
        return Refused("decided", "The recall was accepted, and the debtor's bank is being asked. Ask again later.")
    if isinstance(command, AgreeToRecall) and _limits_amount(record, payment, command):
        return _agree(record, payment, payment.recall.request, command, time_ns=time_ns)
    what = "recall accepted" if command.accept else "recall rejected"
    note_and_tell(record, payment, Note(time_ns, what, command.who, command.why))
    request, is_answer = payment.recall.request, isinstance(command, AnswerRecall)
    payment.recall = _decided(record, payment, request, reason=command.reason, time_ns=time_ns, is_answer=is_answer)
    return Answered(_told(record, payment, payment.recall))


def _under_rules(record: Record, request: CancellationRequest) -> CancellationRequest:
    """Return a recall as the leader of the present record has read it."""
    if record.rules < CUSTOMERS_MAY_RECALL:
        return msgspec.structs.replace(request, case_customer=UNSET)
    return request


def _agree(
    record: Record, payment: Payment, request: CancellationRequest, command: AgreeToRecall, *, time_ns: int
) -> AnyReply:
    """Accept a recall for the amount that a camt.029 states. The returns for the recall count towards it."""
    if payment.returning:
        return Refused("decided", "A return of this payment is being settled. Send the answer again.")
    amount = max(command.amount_cents - _returned_for_recall(record, payment, command), 0)
    if command.amount_cents == payment.transfer.amount.minor:
        amount = payment.left
    if amount > payment.left:
        stated, left = (Amount(CURRENCY, each) for each in (command.amount_cents, payment.left))
        return Refused("amount", f"The answer states {stated}, but {left} are left to return. Nothing was changed.")
    if 0 < amount < payment.left and len(payment.returns) >= RETURNS_MAX:
        return Refused("amount", f"The payment has {RETURNS_MAX} returns. Return all that is left, or nothing.")
    note_and_tell(record, payment, Note(time_ns, "recall accepted", command.who, command.why))
    recall = Recall(request, Outcome.ACCEPTED, "", time_ns)
    if amount:
        recall = _give_back(record, payment, request, recalled(payment, amount, time_ns=time_ns, is_announced=True))
    if recall.outcome is not Outcome.REJECTED:
        recall = msgspec.structs.replace(recall, agreement=Agreement(command.amount_cents, command.is_partial))
    payment.recall = recall
    return Answered(_told(record, payment, recall))


def _limits_amount(record: Record, payment: Payment, command: AgreeToRecall) -> bool:
    """Return False for an IPAY without an amount whose pacs.004 has not arrived: it returns all that is left."""
    if not isinstance(command, AgreeByReturn) or command.amount_cents or command.is_partial:
        return True
    returns = [*payment.returns, *(each.wanted for each in payment.returning)]
    return any(_names(record, payment, command, each) for each in returns)


def _returned_for_recall(record: Record, payment: Payment, command: AgreeToRecall) -> int:
    """Return the total of the return that an answer names, and of those after the newest recall.

    The history orders them, even within one batch.
    """
    notes = takewhile(lambda note: note.what != _REQUESTED, reversed(payment.history))
    first = len(payment.returns) - sum(note.what == RETURNED_NOTE for note in notes)
    named = [each for each in payment.returns[:first] if _names(record, payment, command, each)]
    return sum(each.amount for each in [*named, *payment.returns[first:]])


def _names(record: Record, payment: Payment, command: AgreeToRecall, returned: Returned) -> bool:
    if not isinstance(command, AgreeByReturn) or record.rules < NAMED_RETURNS_COUNT:
        return False
    return is_named(payment, returned, command.return_id)


def _answers_newest(payment: Payment, request: CancellationRequest, case_id: str) -> bool:
    """Return True if a camt.029 can only mean a payment's newest recall, `request`."""
    if case_id:
        return case_id == responses.case_of(request)
    return sum(note.what == _REQUESTED for note in payment.history) <= 1


def _follow_policy(record: Record, payment: Payment, request: CancellationRequest, *, time_ns: int) -> None:
    """Decide a recall automatically if the account's policy says so, or if too many await a person."""
    policy = record.policy_of(payment.creditor).recalls
    if policy == "ask" and record.has_room():
        return
    what, reason = _POLICIES[policy]
    note_and_tell(record, payment, Note(time_ns, what, payment.transfer.creditor_agent.routing))
    payment.recall = _decided(record, payment, request, reason=reason, time_ns=time_ns)


def _decided(
    record: Record,
    payment: Payment,
    request: CancellationRequest,
    *,
    reason: str,
    time_ns: int,
    is_answer: bool = False,
) -> Recall:
    """Refund a recalled payment's remainder unless there is a `reason`. Return the updated recall.

    A cross-shard recall stays pending until `end_return` resolves it. `is_answer` means that a camt.029 decides,
    whose bank may send its own pacs.004 before or after it.
    """
    if is_answer and not reason and payment.is_returned:
        return Recall(request, Outcome.ACCEPTED, "", time_ns)
    wanted = recalled(payment, payment.left, time_ns=time_ns, is_announced=is_answer)
    if not reason and not wanted.amount:
        reason = "ARDT"
    if reason:
        return Recall(request, Outcome.REJECTED, reason, time_ns)
    return _give_back(record, payment, request, wanted)


def _give_back(record: Record, payment: Payment, request: CancellationRequest, wanted: Returned) -> Recall:
    """Start the return that a recall causes, and return the updated recall."""
    time_ns = wanted.time_ns
    if payment.arrives:
        reason = set_out_back(record, payment, wanted, message=None, time_ns=time_ns)
        return Recall(request, Outcome.REJECTED if reason else Outcome.PENDING, _of_recall(reason), time_ns)
    reason = _of_recall(send_back(record, payment, wanted))
    if not reason:
        payment.note(Note(time_ns, RETURNED_NOTE, payment.transfer.creditor_agent.routing, wanted.reason))
    return Recall(request, Outcome.REJECTED if reason else Outcome.ACCEPTED, reason, time_ns)


def _told(record: Record, payment: Payment, recall: Recall) -> Resolution:
    """Publish and return a recall's current resolution, and send it to the debtor's shard if needed."""
    record.index_recall(payment)
    resolution = responses.resolution(recall)
    responses.publish(record, resolution)
    if recall.asks and payment.creditor in record.omnibus_slots:
        responses.publish_pending_recall(record, payment, recall)
    uetr = payment.transfer.uetr
    if payment.peer >= 0 and (recall.asks or recall.outcome is not Outcome.PENDING):
        responses.publish_answer(record, responses.about_recall(uetr), resolution)
        if payment.arrives:
            tell(
                record,
                payment.peer,
                RecallAnswered(uetr, recall.outcome, recall.reason, recall.time_ns, recall.agreement),
            )
    return resolution


def _of_recall(reason: str) -> str:
    """Map a return's reason code to one that is valid for rejecting a recall."""
    return reason if not reason or REASONS[reason].rejects_recall else "NARR"


def _against(payment: Payment, request: CancellationRequest) -> str:
    transfer = payment.transfer
    if payment.status is Status.REJECTED or (request.amount is not None and request.amount != transfer.amount):
        return "NOOR"
    if is_other_bank(request.assigner, transfer.debtor_agent.routing):
        return "AGNT"
    return "" if payment.left else "ARDT"


def _is_same(known: CancellationRequest, given: CancellationRequest) -> bool:
    """Return True if both requests have the same case id or, lacking one, the same message id."""
    return responses.case_of(known) == responses.case_of(given)
