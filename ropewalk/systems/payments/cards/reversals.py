"""Card reversals, which release an authorisation hold, or undo a payment or a refund.

A reversal may arrive before its original message. It is then recorded, and the original has no effect if it arrives
later.

A partial reversal lowers a hold or a payment to its replacement amount. A reversal of a hold applies to its
increments too if it names their total.

Pure:       no I/O, clock or randomness.
Promise:    what a message moved is given back once at most, and never more than that.
Checked by: tests/systems/payments/cards/test_stories.py, test_properties.py
"""

from collections.abc import Sequence
from typing import Final

from ropewalk.systems.payments.cards import postings
from ropewalk.systems.payments.cards.commands import Answer, Reverse, ReversePart
from ropewalk.systems.payments.cards.duplicates import first_key
from ropewalk.systems.payments.cards.holds import Hold, holds_of, reduce_hold
from ropewalk.systems.payments.cards.limits import PARTIAL_REVERSALS_MAX
from ropewalk.systems.payments.cards.postings import Code, Entry, Made, Purpose, create, transfer_id
from ropewalk.systems.payments.cards.reasons import Reason
from ropewalk.systems.payments.cards.state import Programme, State
from ropewalk.systems.payments.cards.stated_amounts import as_billed
from ropewalk.systems.payments.ledger.layout import TransferFlags
from ropewalk.systems.payments.ledger.statuses import TransferStatus
from ropewalk.systems.payments.rule_versions import CHECKS_GIVE_NOTHING_BACK, HOLDS_ADD_UP

_OF_HOLDS: Final = {
    TransferStatus.CREATED: Reason.APPROVED,
    TransferStatus.PENDING_TRANSFER_EXPIRED: Reason.HELD_NO_MORE,
    TransferStatus.PENDING_TRANSFER_ALREADY_POSTED: Reason.ALREADY_COMPLETED,
    TransferStatus.PENDING_TRANSFER_ALREADY_VOIDED: Reason.ALREADY_REVERSED,
}


def reverse(state: State, command: Reverse, *, time_ns: int) -> Answer:
    """Apply a reversal and return the response."""
    key = first_key(state.ledger, postings.key_of(command.original, time_ns=time_ns))
    programme = state.programme_of(command.masked, command.token)
    if key is None:
        return Answer(Reason.NO_ORIGINAL)
    if programme is None:
        return Answer(Reason.NO_ISSUER)
    movement, undo, refused = (
        transfer_id(purpose, key) for purpose in (Purpose.MOVEMENT, Purpose.UNDO, Purpose.REFUSAL)
    )
    known = postings.found(state.ledger, [movement, undo, refused])
    if movement in known:
        made = known[movement]
        command = as_billed(state, command, made, key)
        reason = _adjust(state, command, made, programme, key=key, time_ns=time_ns)
        if reason is not None:
            return Answer(reason)
        reason = _mismatch(command, made)
        if reason is None and undo in known:
            reason = Reason.APPROVED
        if reason is None:
            reason = _undo(state, made, programme, undo=undo, time_ns=time_ns)
            _undo_excess(state, programme, key=key, time_ns=time_ns)
        return Answer(reason)
    if isinstance(command, ReversePart):
        # It must not stop the original, of which a part is still due.
        return Answer(Reason.WAS_REFUSED if refused in known else Reason.NO_ORIGINAL)
    stopped = refused not in known or known[refused].note == Reason.REVERSED_IN_ADVANCE
    row = postings.refusal(
        key, programme.institution, Reason.REVERSED_IN_ADVANCE, token=command.token, asked=command.amount_minor
    )
    if refused not in known:
        postings.create_judged(state.ledger, [row], time_ns=time_ns)
    elif not stopped and undo not in known:
        # The stand-in may have allowed what was refused here, and report it later.
        postings.create_judged(state.ledger, [row._replace(id=undo)], time_ns=time_ns)
    return Answer(Reason.STOPPED_IN_ADVANCE if stopped else Reason.WAS_REFUSED)


def _adjust(
    state: State, command: Reverse, made: Made, programme: Programme, *, key: int, time_ns: int
) -> Reason | None:
    """Apply a partial reversal, or one of a message with several transfers. Return None for any other reversal."""
    is_part = isinstance(command, ReversePart)
    if state.rules < HOLDS_ADD_UP or made.code == Code.REFUND:
        return Reason.PART_REVERSAL if is_part else None
    ledger = state.ledger
    if made.is_hold:
        holds = holds_of(ledger, key, time_ns=time_ns)
        is_simple = len(holds) == 1 and not holds[0].reductions
    else:
        parts, returns = (postings.numbered(ledger, each, key) for each in (Purpose.PART, Purpose.RETURN))
        is_simple = not parts and not returns
    if is_simple and not is_part:
        return None
    if made.token != postings.token_number(command.token):
        return Reason.OTHER_CARD
    replacement = command.replacement_minor if isinstance(command, ReversePart) else 0
    if replacement > command.amount_minor:
        return Reason.OTHER_AMOUNT
    name = postings.hashed(f"{key}|{command.amount_minor}|{replacement}")
    mark = postings.index_entry(Purpose.ADJUSTMENT, name, programme.institution, target=key)
    if postings.found(ledger, [mark.id]):
        return Reason.APPROVED
    if made.is_hold:
        reason = _lower_holds(state, holds, command.amount_minor, replacement, time_ns=time_ns)
    else:
        excess = postings.found(ledger, [transfer_id(Purpose.EXCESS, key)]).values()
        paid = [made, *parts, *excess]
        reason = _lower_payment(state, paid, returns, programme, command.amount_minor, replacement, time_ns=time_ns)
    if reason is Reason.APPROVED:
        postings.create_judged(ledger, [mark], time_ns=time_ns)
    return reason


def _lower_holds(state: State, holds: Sequence[Hold], amount: int, replacement: int, *, time_ns: int) -> Reason:
    """Apply a partial card reversal to authorisation holds, lowering them to `replacement`.

    It applies to the first of `holds`, or to all together if `amount` is their total.
    """
    named, still_open = holds[0], [each for each in holds if each.ended is None]
    totals = (
        sum(each.current.amount for each in still_open),
        sum(each.first.amount for each in still_open),
        sum(each.first.amount for each in holds),
    )
    if amount in (named.first.asked, named.first.amount, named.current.amount):
        still_open = [named] if named.ended is None else []
    elif amount not in totals:
        return Reason.OTHER_AMOUNT
    if not still_open:
        return Reason.HELD_NO_MORE if named.ended in (None, Reason.TOO_LATE) else named.ended
    if replacement and any(each.reductions >= PARTIAL_REVERSALS_MAX for each in still_open):
        return Reason.PART_REVERSAL
    card = state.cards.get(named.first.token.to_bytes(16, "big"))
    for hold in still_open:
        remainder = min(replacement, hold.current.amount)
        replacement -= remainder
        released = hold.current.amount - remainder
        if released or not remainder:
            reduce_hold(state.ledger, hold, remainder, time_ns=time_ns)
        if released and card is not None:
            card.give_back(released, spent_ns=hold.first.timestamp, time_ns=time_ns, payments=int(not remainder))
    return Reason.APPROVED


def _lower_payment(
    state: State,
    paid: Sequence[Made],
    returns: Sequence[Made],
    programme: Programme,
    amount: int,
    replacement: int,
    *,
    time_ns: int,
) -> Reason:
    """Apply a partial card reversal: refund a payment's transfers, last first, until `replacement` is left.

    `returns` are its earlier partial refunds.
    """
    key = postings.message_key(paid[0].id) or 0
    total, returned = sum(each.amount for each in paid), sum(each.amount for each in returns)
    if amount not in (paid[0].asked, total, total - returned):
        return Reason.OTHER_AMOUNT
    if postings.found(state.ledger, [transfer_id(Purpose.UNDO, key)]) or returned == total:
        return Reason.ALREADY_REVERSED if replacement else Reason.APPROVED
    if replacement and len(returns) >= PARTIAL_REVERSALS_MAX:
        return Reason.PART_REVERSAL
    card, number = state.cards.get(paid[0].token.to_bytes(16, "big")), len(returns)
    due = max(0, total - returned - replacement)
    for made in reversed(paid):
        skipped = min(returned, made.amount)
        back = min(due, made.amount - skipped)
        returned, due = returned - skipped, due - back
        if not back:
            continue
        number += 1
        undo = transfer_id(Purpose.RETURN, key, number)
        _pay_back(state, made._replace(amount=back), programme, undo=undo, time_ns=time_ns)
        if card is not None:
            # What a completion spends counts on the day of its hold.
            counted = postings.found(state.ledger, [made.pending_id]).get(made.pending_id, made)
            is_gone = not replacement and (made is paid[0] or made.pending_id != 0)
            card.give_back(back, spent_ns=counted.timestamp, time_ns=time_ns, payments=int(is_gone))
    return Reason.APPROVED


def _mismatch(command: Reverse, made: Made) -> Reason | None:
    """Return the reason why a reversal does not match a transfer, or None if it does."""
    if made.token != postings.token_number(command.token):
        return Reason.OTHER_CARD
    return None if command.amount_minor in (made.asked, made.amount) else Reason.OTHER_AMOUNT


def _undo(state: State, made: Made, programme: Programme, *, undo: int, time_ns: int) -> Reason:
    """Reverse a hold, a refund or a payment."""
    if made.is_hold:
        row = Entry(undo, 0, 0, 0, 0, flags=TransferFlags.VOID_PENDING_TRANSFER, pending_id=made.id)
        (status,) = create(state.ledger, [row], time_ns=time_ns)
        reason = _OF_HOLDS[TransferStatus(status)]
    elif made.code == Code.REFUND:
        bank = postings.suspense(programme.institution)
        payer = postings.payer_of(state.ledger, made.credit, bank, made.amount, time_ns=time_ns)
        row = Entry(undo, payer, made.debit, made.amount, Code.PURCHASE, token=made.token, asked=made.asked)
        postings.create_judged(state.ledger, [row], time_ns=time_ns)
        return Reason.APPROVED
    else:
        _pay_back(state, made, programme, undo=undo, time_ns=time_ns)
        reason = Reason.APPROVED
    card = state.cards.get(made.token.to_bytes(16, "big"))
    if card is not None and reason is Reason.APPROVED:
        # What a completion spends counts on the day of its hold.
        counted = postings.found(state.ledger, [made.pending_id])[made.pending_id] if made.pending_id else made
        # Only a card check has no amount, and it was not counted.
        if counted.amount or state.rules < CHECKS_GIVE_NOTHING_BACK:
            card.give_back(made.amount, spent_ns=counted.timestamp, time_ns=time_ns)
    return reason


def _undo_excess(state: State, programme: Programme, *, key: int, time_ns: int) -> None:
    """Refund a completion's excess over its hold, if any."""
    excess = postings.found(state.ledger, [transfer_id(Purpose.EXCESS, key)])
    for made in excess.values():
        _pay_back(state, made, programme, undo=transfer_id(Purpose.EXCESS_UNDO, key), time_ns=time_ns)
        card = state.cards.get(made.token.to_bytes(16, "big"))
        if card is not None and made.code == Code.COUNTED_EXCESS:
            card.give_back(made.amount, spent_ns=made.timestamp, time_ns=time_ns, payments=0)


def _pay_back(state: State, made: Made, programme: Programme, *, undo: int, time_ns: int) -> None:
    """Refund a payment to its payer, or to the bank's suspense account if the payer's takes no credits."""
    is_closed = postings.takes_nothing(state.ledger, made.debit)
    payee = postings.suspense(programme.institution) if is_closed else made.debit
    row = Entry(undo, made.credit, payee, made.amount, Code.REFUND, token=made.token, asked=made.asked)
    postings.create_judged(state.ledger, [row], time_ns=time_ns)
