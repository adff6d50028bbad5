"""Routing of instant payment requests between the debtor's and the creditor's shard.

    debtor's shard      the payment, its recall
    creditor's shard    its returns, and people's decisions about it
    both                its status

Checked by: tests/systems/payments/instant/test_cross_shard_messages.py
"""

import msgspec

from ropewalk.core import log_name
from ropewalk.systems.payments.instant.messages import Answered, AnyReply, Decide, DecideRecall, Refused, Take
from ropewalk.systems.payments.instant.record import Outcome, Payment, Record, Status
from ropewalk.systems.payments.instant.responses import about_payment, about_recall, about_return
from ropewalk.systems.payments.instant.shared_uetrs import uetr_in
from ropewalk.systems.payments.iso20022.model import CancellationRequest, CreditTransfer, PaymentReturn, StatusReport


def against_shard(record: Record, command: Take | Decide | DecideRecall) -> Refused | None:
    """Return a refusal if the command belongs on the payment's other shard, else None."""
    if record.place.partitions == 1 or (isinstance(command, Take) and isinstance(command.message, CreditTransfer)):
        return None
    payment = _payment_of(record, command)
    if payment is None or direction_of(payment) != unsuited(command):
        return None
    whose, there = "creditor's" if payment.leaves else "debtor's", log_name(record.place.service, payment.peer)
    return Refused("elsewhere", f"This message is for the {whose} bank, which is in {there}. Send it there.")


def with_asking(record: Record, command: Take | Decide | DecideRecall, reply: AnyReply) -> AnyReply:
    """Set `is_asking` in a reply if its outcome still depends on another shard."""
    payment = _payment_of(record, command) if record.place.partitions > 1 else None
    if payment is None or payment.peer < 0 or not isinstance(reply, Answered):
        return reply
    if isinstance(reply.message, StatusReport):
        is_asking = reply.message.status == Status.PENDING and not payment.asks
    else:
        recall = payment.recall
        is_asking = recall is not None and recall.outcome is Outcome.PENDING and not recall.asks
    return msgspec.structs.replace(reply, is_asking=is_asking)


def direction_of(payment: Payment) -> str:
    """Return a payment's direction relative to this shard: in, out or within."""
    return "in" if payment.arrives else "out" if payment.leaves else "within"


def unsuited(command: Take | Decide | DecideRecall) -> str:
    """Return the payment direction ("in" or "out") for which this command belongs on the other shard."""
    match command:
        case Take(CreditTransfer() | CancellationRequest()):
            return "in"
        case _:
            return "out"


def subject_of(command: Take | Decide | DecideRecall) -> str:
    """Return the subject of the event that delivers a cross-shard command's response."""
    match command:
        case Take(PaymentReturn() as message):
            return about_return(message)
        case Take(CancellationRequest()) | DecideRecall():
            return about_recall(uetr_of(command))
        case _:
            return about_payment(uetr_of(command))


def uetr_of(command: Take | Decide | DecideRecall) -> str:
    """Return the UETR of the payment that a command refers to."""
    match command:
        case Take(message):
            return message.uetr if isinstance(message, CreditTransfer) else message.original.uetr
        case Decide(uetr) | DecideRecall(uetr):
            return uetr_in(uetr)


def _payment_of(record: Record, command: Take | Decide | DecideRecall) -> Payment | None:
    """Return the payment that a command refers to, or None."""
    if not isinstance(command, Take):
        return record.find(command.uetr)
    if isinstance(command.message, CreditTransfer):
        return record.find_own(command.message)[0]
    return record.find(command.key or uetr_of(command))
