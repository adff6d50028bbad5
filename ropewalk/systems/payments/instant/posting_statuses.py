"""The statuses that follow ACWP, by which a bank accepts a payment without crediting its customer yet.

    ACWP ─► PDNG still under review · BLCK funds blocked · ACCC credited · RJCT not credited: a pacs.004 follows

Promise:    these statuses move no money, and the payment stays settled. A repeat changes nothing.
Checked by: tests/systems/payments/instant/test_follow_ups.py, tests/systems/payments/routes/test_instant_answers.py
"""

from typing import Final

from ropewalk.systems.payments.instant import responses
from ropewalk.systems.payments.instant.credit_transfers import against_words
from ropewalk.systems.payments.instant.cross_shard_messages import Noted, tell
from ropewalk.systems.payments.instant.messages import Answered, AnyReply, Refused, ReportPosting
from ropewalk.systems.payments.instant.record import BLOCKED, Note, Payment, Posting, Record, Status
from ropewalk.systems.payments.rule_versions import FOLLOW_UPS_ARE_KEPT

POSTING_STATUSES: Final = (Status.PENDING, BLOCKED, Status.ACCEPTED, Status.REJECTED)
_FINAL: Final = (Status.ACCEPTED, Status.REJECTED)
_POSTING_NOTE: Final = "posting status"


def report_posting(record: Record, command: ReportPosting, *, time_ns: int) -> AnyReply:
    """Record a status after ACWP, and pass it on to the debtor's bank."""
    payment = record.find(command.uetr)
    if payment is None or payment.posting is None:
        return Refused("unknown_payment", f"No payment with the UETR {command.uetr!r} was accepted with ACWP.")
    if (against := against_words(command.who, command.why)) is not None:
        return against
    if _is_news(payment, payment.posting, command):
        note = Note(time_ns, _POSTING_NOTE, command.who, command.why)
        posting = Posting(command.status, command.reason, time_ns)
        payment.note(note)
        _set_posting(record, payment, posting)
        if payment.arrives:
            tell(record, payment.peer, Noted(payment.transfer.uetr, note, posting))
    return Answered(responses.report(payment, rules=record.rules))


def hear_noted(record: Record, message: Noted) -> None:
    """Add the creditor shard's note to a payment's history, and take over the status that it reports."""
    payment = record.find_crossing(message.uetr)
    if payment is None:
        return
    payment.note(message.note)
    if message.posting and record.rules >= FOLLOW_UPS_ARE_KEPT:
        _set_posting(record, payment, message.posting)


def _is_news(payment: Payment, newest: Posting, command: ReportPosting) -> bool:
    """Return False for the present status, for a message that came before, and for a PDNG that is overtaken."""
    if (command.status, command.reason) == (newest.status, newest.reason):
        return False
    if command.status == Status.PENDING and newest.status in _FINAL:
        return False
    return not any((note.what, note.why) == (_POSTING_NOTE, command.why) for note in payment.history)


def _set_posting(record: Record, payment: Payment, posting: Posting) -> None:
    payment.later_posting = posting
    record.keep(payment)
    if not payment.arrives:
        responses.publish_posting(record, payment, posting)
