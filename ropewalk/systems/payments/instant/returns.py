"""Full and partial returns of accepted payments.

    AG09  no such accepted payment               AM09  more than is left, or not what a camt.029 has announced
    AGNT  not sent by the bank that was paid     AG13  too many returns
    DUPL  another return has the same id         AM04  the creditor lacks the funds

Between two shards it is a two-phase commit, coordinated by the original creditor's shard, which now pays:

    creditor's shard    hold its half ──► WeighReturn ──► verdict or timeout ──► post or void, and send the decision
    debtor's shard      no · hold its half and vote yes ───────────────────────► post or void as decided

Each attempt has a number. Posted returns are numbered in decision order, the same on both shards. An undecided
attempt's amount counts as returned.

Promise:    a return id moves money at most once, on both shards or on neither; returns never exceed the payment,
            however many are in flight.
Checked by: tests/systems/payments/instant/test_stories.py (returns), test_properties.py,
            test_cross_shard_messages.py, test_elsewhere_properties.py
"""

from typing import Final, cast

import msgspec

from ropewalk.core import checksum
from ropewalk.errors import invariant
from ropewalk.systems.payments.instant import refusals, responses
from ropewalk.systems.payments.instant.cross_shard_messages import ReturnConcluded, ReturnVerdict, WeighReturn, tell
from ropewalk.systems.payments.instant.cross_shard_postings import hold_half, post_half, void_half
from ropewalk.systems.payments.instant.limits import RETURNS_MAX
from ropewalk.systems.payments.instant.postings import Transfer, give_back
from ropewalk.systems.payments.instant.record import (
    CURRENCY,
    RETURNED_NOTE,
    Coming,
    Note,
    Payment,
    Record,
    Returned,
    Returning,
    Status,
)
from ropewalk.systems.payments.iso20022.model import PaymentReturn, StatusReport
from ropewalk.systems.payments.iso20022.money import Amount
from ropewalk.systems.payments.rule_versions import RETURNS_MAY_BE_PARTIAL

_ANNOUNCED_KEY: Final = int.from_bytes(b"camt.029", "little")
"""The key of a return that a bank's camt.029 has caused, until the bank's pacs.004 for it arrives."""


def take_return(record: Record, message: PaymentReturn, *, time_ns: int, payment_key: str = "") -> StatusReport:
    """Process a payment return (pacs.004), and build its status report."""
    payment = record.find(payment_key or message.original.uetr)
    if payment is None or payment.status is not Status.ACCEPTED:
        return responses.return_report(message, "AG09", time_ns=time_ns)
    return_id = message.return_id or message.message_id
    key = _key(payment.transfer.creditor_agent.routing, return_id)
    key = _match_announced(record, payment, message, key)
    if key == _ANNOUNCED_KEY and record.rules >= RETURNS_MAY_BE_PARTIAL:
        return responses.return_report(message, "", time_ns=time_ns, otherwise=Status.PENDING)
    for returned in payment.returns:
        if returned.key == key:
            reason = "" if returned.amount == message.amount.minor else "DUPL"
            return responses.return_report(message, reason, time_ns=returned.time_ns if not reason else time_ns)
    for returning in payment.returning:
        if returning.wanted.key == key:
            reason = "" if returning.wanted.amount == message.amount.minor else "DUPL"
            return responses.return_report(message, reason, time_ns=time_ns, otherwise=Status.PENDING)
    reason = _against(payment, message)
    if not reason and record.rules >= RETURNS_MAY_BE_PARTIAL and _announced(payment):
        # It may be a piece of the announced return, whose money has moved.
        reason = "AM09"
    code = message.reasons[0].code if message.reasons else ""
    wanted = Returned(return_id, message.message_id, message.amount.minor, code, key, time_ns)
    if payment.arrives:
        reason = reason or set_out_back(record, payment, wanted, message=message, time_ns=time_ns)
        return responses.return_report(message, reason, time_ns=time_ns, otherwise=Status.PENDING)
    reason = reason or send_back(record, payment, wanted)
    if not reason:
        payment.note(Note(time_ns, RETURNED_NOTE, payment.transfer.creditor_agent.routing, wanted.reason))
    return responses.return_report(message, reason, time_ns=time_ns)


def _match_announced(record: Record, payment: Payment, message: PaymentReturn, key: int) -> int:
    """Make a pacs.004 a duplicate of the return that its bank's camt.029 has caused, if any. Return its key.

    In ISO 20022, IPAY may precede the pacs.004. If that were rejected, the bank would credit its customer again.
    """
    candidates = _announced(payment)
    if record.rules < RETURNS_MAY_BE_PARTIAL:
        candidates = candidates[-1:]
    announced = next((each for each in candidates if message.amount == Amount(CURRENCY, each.amount)), None)
    if announced is None or any(each.key == key for each in _all_returns(payment)):
        return key
    if refusals.is_other_bank(message.instructing, payment.transfer.creditor_agent.routing):
        return key
    if announced not in payment.returns:
        return _ANNOUNCED_KEY
    payment.returns[payment.returns.index(announced)] = msgspec.structs.replace(announced, key=key)
    record.keep(payment)
    return key


def is_named(payment: Payment, returned: Returned, name: str) -> bool:
    """Return True if `name` is a return's id or its message's id. Only the former outlasts the payment's eviction."""
    return name == returned.message or returned.key == _key(payment.transfer.creditor_agent.routing, name)


def _all_returns(payment: Payment) -> list[Returned]:
    return [*payment.returns, *(each.wanted for each in payment.returning)]


def _announced(payment: Payment) -> list[Returned]:
    """Return the returns that a camt.029 has caused, and whose pacs.004 has not arrived."""
    return [each for each in _all_returns(payment) if each.key == _ANNOUNCED_KEY]


def send_back(record: Record, payment: Payment, wanted: Returned) -> str:
    """Move money back from the creditor to the debtor. Return a reason code on failure."""
    there = record.transfer_of(payment)
    reason = refusals.against_accounts(record.directory, payer=payment.creditor, payee=payment.debtor)
    if reason:
        return reason
    back = Transfer(there.uetr, there.payee, there.payer, wanted.amount, number=len(payment.returns), key=wanted.key)
    reason = refusals.against_ledger(give_back(record.ledger, back, time_ns=wanted.time_ns))
    if not reason:
        payment.returns.append(wanted)
        record.index_recall(payment)
        responses.publish(record, responses.return_message(payment, wanted))
        record.keep(payment)
    return reason


def recalled(payment: Payment, amount: int, *, time_ns: int, is_announced: bool = False) -> Returned:
    """Build the return that a recall causes. If it `is_announced`, a pacs.004 may follow."""
    return_id = f"RECALL-{len(payment.returns)}"
    key = _ANNOUNCED_KEY if is_announced else _key(payment.transfer.creditor_agent.routing, return_id)
    return Returned(return_id, "", amount, "FOCR", key, time_ns)


# Between two shards.


def set_out_back(
    record: Record, payment: Payment, wanted: Returned, *, message: PaymentReturn | None, time_ns: int
) -> str:
    """Start a cross-shard return: hold the creditor's funds, and send `WeighReturn`.

    Return a reason code on failure, else an empty string.
    """
    attempt = record.next_attempt()
    reason = refusals.against_payer(record.directory, payment.creditor)
    half = record.half_of_return(payment, Coming(attempt, wanted.amount, wanted.key))
    reason = reason or refusals.against_ledger(hold_half(record.ledger, half, time_ns=time_ns))
    if not reason:
        payment.returning.append(Returning(attempt, wanted, message))
        record.keep(payment)
        record.waiting.begin(payment.key, attempt=attempt, time_ns=time_ns)
        tell(record, payment.peer, WeighReturn(payment.transfer.uetr, attempt, wanted.amount, wanted.key))
    return reason


def weigh_return(record: Record, sender: int, message: WeighReturn, *, time_ns: int) -> None:
    """Vote on a cross-shard return: yes if the debtor's half can be held, else no with a reason."""
    payment = known(record, message.uetr)
    coming = Coming(message.attempt, message.amount, message.key)
    reason = refusals.against_payee(record.directory, payment.debtor) or refusals.against_ledger(
        hold_half(record.ledger, record.half_of_return(payment, coming), time_ns=time_ns)
    )
    if not reason:
        payment.coming.append(coming)
        record.promised[sender] += 1
        record.keep(payment)
    tell(record, sender, ReturnVerdict(message.uetr, message.attempt, reason))


def conclude_return(record: Record, payment: Payment, attempt: int, *, reason: str, time_ns: int) -> Returning | None:
    """Post or void a cross-shard return attempt, and notify the debtor's shard.

    Return the attempt, or None if it was already decided.
    """
    ended = next((each for each in payment.returning if each.attempt == attempt), None)
    if ended is None:
        return None
    uetr, wanted = payment.transfer.uetr, msgspec.structs.replace(ended.wanted, time_ns=time_ns)
    half = record.half_of_return(payment, Coming(attempt, wanted.amount, wanted.key))
    payment.returning.remove(ended)
    record.waiting.end(payment.key, attempt=attempt)
    if reason:
        void_half(record.ledger, half, time_ns=time_ns)
        tell(record, payment.peer, ReturnConcluded(uetr, attempt, None))
    else:
        post_half(record.ledger, half, number=len(payment.returns), time_ns=time_ns)
        tell(record, payment.peer, ReturnConcluded(uetr, attempt, wanted))
        _went_back(record, payment, wanted)
    return ended


def hear_return_concluded(record: Record, message: ReturnConcluded, *, time_ns: int) -> None:
    """Apply the creditor shard's decision on a return."""
    payment = known(record, message.uetr)
    coming = next((each for each in payment.coming if each.attempt == message.attempt), None)
    invariant(coming is not None or message.returned is None, "only what is held goes back", attempt=message.attempt)
    if coming is None:
        return
    payment.coming.remove(coming)
    record.promised[payment.peer] -= 1
    half = record.half_of_return(payment, coming)
    if message.returned is None:
        void_half(record.ledger, half, time_ns=time_ns)
    else:
        post_half(record.ledger, half, number=len(payment.returns), time_ns=time_ns)
        _went_back(record, payment, message.returned)


def known(record: Record, uetr: str) -> Payment:
    """Look up a cross-shard payment. Raises Bug if this shard does not know it."""
    payment = record.find_crossing(uetr)
    invariant(payment is not None and payment.peer >= 0, "both shards know what was paid between them", uetr=uetr)
    return cast(Payment, payment)


def _went_back(record: Record, payment: Payment, returned: Returned) -> None:
    payment.returns.append(returned)
    record.index_recall(payment)
    payment.note(Note(returned.time_ns, RETURNED_NOTE, payment.transfer.creditor_agent.routing, returned.reason))
    responses.publish(record, responses.return_message(payment, returned))


def _against(payment: Payment, message: PaymentReturn) -> str:
    if refusals.is_other_bank(message.instructing, payment.transfer.creditor_agent.routing):
        return "AGNT"
    if len(payment.returns) + len(payment.returning) >= RETURNS_MAX:
        return "AG13"
    against = refusals.against_amount(message.amount, limit=payment.left)
    return "AM09" if against == "AM13" else against


def _key(routing: str, return_id: str) -> int:
    """Return a 64-bit hash of a return's id, stored in the ledger to detect duplicates after eviction."""
    return int.from_bytes(checksum(routing.encode(), return_id.encode())[:8], "little")
