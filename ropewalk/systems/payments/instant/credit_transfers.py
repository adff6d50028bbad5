"""Processing of instant credit transfers (pacs.008), which are accepted, rejected or left pending.

    Take(pacs.008) ─► settle ─► accepted (ACCC)
                        ├────► rejected (RJCT) for a reason
                        └────► pending (PDNG) ─► conclude: by a person, a recall, or a timeout ─► ACCC or RJCT

Only `settle` starts moving a payment's money. A payment stays pending until `conclude` if it needs a decision from a
person at the creditor's bank, or from that bank's shard.

Between two shards it is a two-phase commit, coordinated by the debtor's shard:

    debtor's shard      hold its half ──► Weigh ──► verdict, recall or timeout ──► post or void, and send the decision
    creditor's shard    no · hold its half and vote yes · ask a person first ────► post or void as decided

The first of these events decides, and a later verdict changes nothing. A shard that voted yes holds its half until
the decision arrives. It does not poll, since the decision is sent as soon as it is made.
`coordination.two_phase_commit` has the rules for both sides.

Promise:    a bank's UETR gets its payment's status, and moves money at most once, for ever; its next payment with a
            used UETR changes nothing (DUPL). Both halves of a cross-shard payment move or neither does, and both
            shards end with identical responses; the debtor's shard responds in bounded time, whatever happens to the
            other.
Not given:  one UETR for two banks' cross-shard payments that meet on a shard: messages between shards name only the
            UETR, so the second gets DUPL.
Checked by: tests/systems/payments/instant/test_stories.py, test_properties.py, test_cross_shard_messages.py,
            test_elsewhere_properties.py
"""

from msgspec import UNSET, UnsetType

from ropewalk.coordination import Decision, ParticipantState, two_phase_commit
from ropewalk.systems.payments.instant import refusals, responses
from ropewalk.systems.payments.instant.cross_shard_messages import Concluded, Verdict, Weigh, note_and_tell, tell
from ropewalk.systems.payments.instant.cross_shard_postings import far_key, hold_half, post_half, void_half
from ropewalk.systems.payments.instant.limits import WORDS_MAX
from ropewalk.systems.payments.instant.messages import (
    Answered,
    AnswerPayment,
    AnswerRecall,
    AnyReply,
    Decide,
    DecideRecall,
    DocumentKind,
    Refused,
)
from ropewalk.systems.payments.instant.postings import hold, pay, post, void
from ropewalk.systems.payments.instant.record import ACCEPTED_NOTE, Note, Payment, Record, Status
from ropewalk.systems.payments.iso20022.assigned_uetrs import is_assigned
from ropewalk.systems.payments.iso20022.fields import CODE
from ropewalk.systems.payments.iso20022.model import Agent, CreditTransfer, Party, StatusReport
from ropewalk.systems.payments.iso20022.reasons import REASONS
from ropewalk.systems.payments.rule_versions import UETR_IS_OPTIONAL


def take_payment(
    record: Record, transfer: CreditTransfer, *, time_ns: int, document: bytes | UnsetType = UNSET
) -> StatusReport:
    """Process a credit transfer and return its status report: accepted, rejected or pending."""
    known, is_later = record.find_own(transfer)
    if known is not None:
        if _is_same(known, transfer) and not _reuses_message_id(record, known.transfer, transfer):
            return responses.report(known, rules=record.rules)
        return responses.rejection(transfer, "DUPL", time_ns=time_ns)
    if reason := record.rejections.reason_of(transfer):
        return responses.rejection(transfer, reason, time_ns=time_ns)
    peer = refusals.peer_of(record, transfer.creditor_agent)
    if is_later and (reason := _against_sharing(record, transfer, peer=peer)):
        record.rejections.add(transfer, reason)
        return responses.rejection(transfer, reason, time_ns=time_ns)
    payment = Payment(
        transfer=transfer,
        debtor=refusals.posting_account_of(record, transfer.debtor_agent, transfer.debtor.account),
        creditor=refusals.posting_account_of(record, transfer.creditor_agent, transfer.creditor.account),
        taken_ns=time_ns,
        status=Status.PENDING,
        is_later=is_later or UNSET,
    )
    payment.note(Note(time_ns, "taken", transfer.debtor_agent.routing))
    if peer < 0:
        reason = refusals.against_payment(record, transfer, debtor=payment.debtor, creditor=payment.creditor)
    else:
        reason = refusals.against_departure(record, transfer, debtor=payment.debtor)
    if reason := reason or refusals.against_cap(record, transfer):
        responses.close(record, payment, reason, time_ns=time_ns)
    else:
        settle(record, payment, peer=peer, time_ns=time_ns, document=document)
    record.keep(payment)
    if payment.status is not Status.REJECTED:
        record.keep_document(payment, DocumentKind.PAYMENT, document, time_ns=time_ns)
    return responses.report(payment, rules=record.rules)


def settle(record: Record, payment: Payment, *, peer: int, time_ns: int, document: bytes | UnsetType) -> None:
    """Move a payment's money, reject it, or hold it until `conclude` is called.

    `peer` is the creditor's shard, or -1 if the creditor is on this one.
    """
    if peer >= 0:
        reason = set_out(record, payment, peer=peer, time_ns=time_ns, document=document)
        if reason:
            responses.close(record, payment, reason, time_ns=time_ns)
        return
    transfer = record.transfer_of(payment)
    if record.policy_of(payment.creditor).asks:
        reason = refusals.against_ledger(hold(record.ledger, transfer, time_ns=time_ns))
        if not reason:
            record.waiting.begin(payment.key, time_ns=time_ns)
            responses.publish_pending(record, payment)
            return
    else:
        reason = refusals.against_ledger(pay(record.ledger, transfer, time_ns=time_ns))
    responses.close(record, payment, reason, time_ns=time_ns)


def conclude(record: Record, payment: Payment, reason: str, *, time_ns: int) -> None:
    """Post a pending payment, or void it if there is a `reason` or its accounts no longer allow it."""
    if payment.leaves:
        conclude_leaving(record, payment, reason, time_ns=time_ns)
        return
    transfer = record.transfer_of(payment)
    reason = reason or refusals.against_accounts(record.directory, payer=payment.debtor, payee=payment.creditor)
    reason = reason or refusals.against_ledger(post(record.ledger, transfer, time_ns=time_ns))
    if reason:
        void(record.ledger, transfer, time_ns=time_ns)
    record.waiting.end(payment.key)
    responses.close(record, payment, reason, time_ns=time_ns)


def decide(record: Record, command: Decide, *, time_ns: int) -> AnyReply:
    """Apply a person's decision on a pending payment."""
    payment = record.find(command.uetr)
    if payment is None:
        return Refused("unknown_payment", f"There is no payment with the UETR {command.uetr!r}.")
    against = against_decision(command)
    if against is not None:
        return against
    is_decided = payment.status is not Status.PENDING or (payment.arrives and not payment.asks)
    if is_decided and isinstance(command, AnswerPayment):
        return Answered(responses.report(payment, rules=record.rules))
    if payment.status is not Status.PENDING:
        return Refused("decided", f"The payment was already decided: it is {payment.status}.")
    if payment.arrives and not payment.asks:
        return Refused(
            "decided", "The payment was decided here, and the debtor's bank is being told. Ask again later."
        )
    note = Note(time_ns, ACCEPTED_NOTE if command.accept else "rejected", command.who, command.why)
    note_and_tell(record, payment, note)
    if payment.arrives:
        give_verdict(record, payment, command.reason, time_ns=time_ns)
    else:
        conclude(record, payment, command.reason, time_ns=time_ns)
    return Answered(responses.report(payment, rules=record.rules))


def against_decision(decision: Decide | DecideRecall) -> Refused | None:
    """Validate a decision. Return a refusal, or None."""
    against = against_words(decision.who, decision.why)
    if against is not None:
        return against
    if decision.accept == bool(decision.reason):
        return Refused("reason", "A refusal needs a reason, and an acceptance can't have one.")
    if decision.accept:
        return None
    if isinstance(decision, AnswerPayment | AnswerRecall) and CODE.pattern.fullmatch(decision.reason):
        # ISO 20022's external code sets grow, and the other bank needs the true reason.
        return None
    reason = REASONS.get(decision.reason)
    if reason is None:
        return Refused("reason", f"Unknown reason {decision.reason!r}. Use one of {', '.join(REASONS)}.")
    is_recall = isinstance(decision, DecideRecall)
    if reason.rejects_recall if is_recall else reason.rejects_payment:
        return None
    what = "refuse a recall" if is_recall else "reject a payment"
    return Refused("reason", f"{decision.reason} ({reason.name}) can't be used to {what}. Use another reason.")


def against_words(who: str, why: str) -> Refused | None:
    """Validate the `who` and `why` texts of an operator's decision. Return a refusal, or None."""
    if not who.strip():
        return Refused("who", "Say who decides.")
    if max(len(who), len(why)) > WORDS_MAX:
        return Refused("who", f"Who and why can have up to {WORDS_MAX} characters each.")
    return None


# Between two shards.


def set_out(record: Record, payment: Payment, *, peer: int, time_ns: int, document: bytes | UnsetType) -> str:
    """Start a cross-shard payment: hold the debtor's funds, and send `Weigh` to the creditor's shard.

    Return a reason code on failure, else an empty string.
    """
    transfer = payment.transfer
    payment.peer, payment.far = peer, far_key(transfer.creditor_agent.routing, transfer.creditor.account)
    reason = refusals.against_ledger(hold_half(record.ledger, record.half_of(payment), time_ns=time_ns))
    if reason:
        payment.peer = -1
    else:
        record.waiting.begin(payment.key, time_ns=time_ns)
        tell(record, peer, Weigh(transfer, time_ns, document))
    return reason


def weigh(record: Record, sender: int, message: Weigh, *, time_ns: int) -> None:
    """Vote on an incoming cross-shard payment: yes, no, or pending a person's decision."""
    transfer = message.transfer
    known, is_later = record.find_own(transfer)
    if known is not None or (is_later and _has_crossed(record, transfer.uetr)):
        tell(record, sender, Verdict(transfer.uetr, "DUPL"))
        return
    payment = Payment(
        transfer=transfer,
        debtor=-1,
        creditor=refusals.posting_account_of(record, transfer.creditor_agent, transfer.creditor.account),
        taken_ns=message.taken_ns,
        status=Status.PENDING,
        is_later=is_later or UNSET,
        peer=sender,
        arrives=True,
        far=far_key(transfer.debtor_agent.routing, transfer.debtor.account),
    )
    payment.note(Note(message.taken_ns, "taken", transfer.debtor_agent.routing))
    reason = refusals.against_arrival(record.directory, transfer, creditor=payment.creditor)
    if not reason and record.policy_of(payment.creditor).asks:
        payment.asks = True
        tell(record, sender, Verdict(transfer.uetr, asks=True))
        responses.publish_pending(record, payment)
    else:
        give_verdict(record, payment, reason, time_ns=time_ns)
    record.keep(payment)
    record.keep_document(payment, DocumentKind.PAYMENT, message.document, time_ns=time_ns)


def give_verdict(record: Record, payment: Payment, reason: str, *, time_ns: int) -> None:
    """Hold an incoming payment and vote yes, or vote no if there is a `reason` or the hold fails."""
    if not reason:
        reason = refusals.against_payee(record.directory, payment.creditor) or refusals.against_ledger(
            hold_half(record.ledger, record.half_of(payment), time_ns=time_ns)
        )
    payment.asks, payment.stand = False, two_phase_commit.hold(payment.stand, can=not reason)
    record.promised[payment.peer] += payment.promised
    tell(record, payment.peer, Verdict(payment.transfer.uetr, reason))


def hear_verdict(record: Record, sender: int, verdict: Verdict, *, time_ns: int) -> None:
    """Apply the creditor shard's verdict to a pending payment: conclude it, or wait for a person."""
    payment = record.find_crossing(verdict.uetr)
    if payment is None or payment.status is not Status.PENDING or not payment.leaves or payment.peer != sender:
        return
    if verdict.asks:
        payment.asks = True
        responses.publish_answer(
            record, responses.about_payment(verdict.uetr), responses.report(payment, rules=record.rules)
        )
    else:
        conclude_leaving(record, payment, verdict.reason, time_ns=time_ns)


def conclude_leaving(record: Record, payment: Payment, reason: str, *, time_ns: int) -> None:
    """Post or void an outgoing payment, and send the decision to the creditor's shard.

    It is voided if there is a `reason`, or if the debtor's account no longer allows it.
    """
    uetr, half = payment.transfer.uetr, record.half_of(payment)
    reason = reason or refusals.against_payer(record.directory, payment.debtor)
    if reason:
        void_half(record.ledger, half, time_ns=time_ns)
    else:
        post_half(record.ledger, half, time_ns=time_ns)
    record.waiting.end(payment.key)
    tell(record, payment.peer, Concluded(uetr, reason, time_ns))
    responses.close(record, payment, reason, time_ns=time_ns)


def hear_concluded(record: Record, sender: int, message: Concluded, *, time_ns: int) -> None:
    """Apply the debtor shard's decision, unless this shard refused the UETR as a duplicate."""
    payment = record.find_crossing(message.uetr)
    if payment is None or payment.status is not Status.PENDING or not payment.arrives or payment.peer != sender:
        return
    is_held = payment.stand is ParticipantState.PREPARED
    record.promised[sender] -= payment.promised
    two_phase_commit.decide(payment.stand, Decision.ABORTED if message.reason else Decision.COMMITTED)
    if is_held and message.reason:
        void_half(record.ledger, record.half_of(payment), time_ns=time_ns)
    elif is_held:
        post_half(record.ledger, record.half_of(payment), time_ns=time_ns)
    responses.close(record, payment, message.reason, time_ns=message.time_ns)


def _against_sharing(record: Record, transfer: CreditTransfer, *, peer: int) -> str:
    """Return why a payment can't share its UETR, or an empty string. Only members can, which bounds the keys."""
    if refusals.institution_of(record.directory, transfer.debtor_agent) < 0:
        return "RC03"
    return "DUPL" if peer >= 0 and _has_crossed(record, transfer.uetr) else ""


def _has_crossed(record: Record, uetr: str) -> bool:
    return any(each.peer >= 0 for each in record.find_all(uetr))


def _is_same(known: Payment, given: CreditTransfer) -> bool:
    """Return True if a credit transfer duplicates a known payment: same amount, accounts and id.

    The end-to-end id is compared only if it was retained.
    """
    transfer = known.transfer
    return (
        transfer.amount == given.amount
        and _is_end(known, (transfer.debtor_agent, transfer.debtor), (given.debtor_agent, given.debtor))
        and _is_end(known, (transfer.creditor_agent, transfer.creditor), (given.creditor_agent, given.creditor))
        and transfer.end_to_end_id in ("", given.end_to_end_id)
    )


def _reuses_message_id(record: Record, known: CreditTransfer, given: CreditTransfer) -> bool:
    """Return True for another payment with the same terms and message id, such as the next month's rent."""
    first, second = ((it.created[:10], it.settled_on, it.instruction_id, it.transaction_id) for it in (known, given))
    return record.rules >= UETR_IS_OPTIONAL and is_assigned(given.uetr) and first != second


def _is_end(known: Payment, end: tuple[Agent, Party], given: tuple[Agent, Party]) -> bool:
    """Return True if `given` has the same bank and account as `end`, a known payment's debtor or creditor.

    If only the hash of a remote party is retained, it is compared with `Payment.far`.
    """
    ours, theirs = ((agent.routing, party.account) for agent, party in (end, given))
    return ours == theirs if ours != ("", "") else known.far == far_key(*theirs)
