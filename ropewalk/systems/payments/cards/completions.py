"""Card completions, which capture all or part of an authorisation hold, or more, as with tips.

The hold is the one that the message names, or else the one with the same acquirer, reference number and card. Its
increments are captured with it (`holds`). The response to a request says if it is missing, spent, reversed or
expired. An advice is then paid as a purchase, unless the hold was spent: that would charge the customer twice.

Any excess over the hold is a separate transfer. In a request, the card, its limits and its account must allow the
excess, and it is capped as networks cap tips. An advice reports money already spent: if the customer can't pay, the
bank does.

Pure:       no I/O, clock or randomness.
Promise:    a hold is spent once at most.
Checked by: tests/systems/payments/cards/test_stories.py, test_properties.py
"""

from collections.abc import Mapping, Sequence
from typing import Final

from ropewalk.systems.payments.cards import postings
from ropewalk.systems.payments.cards.authorisation import CURRENCY, objection_to_more
from ropewalk.systems.payments.cards.commands import Answer, Complete
from ropewalk.systems.payments.cards.duplicates import answer_to_refused, first_key, refused, sent
from ropewalk.systems.payments.cards.holds import Hold, holds_of, reduce_hold
from ropewalk.systems.payments.cards.limits import ABOVE_HOLD_PERCENT_MAX
from ropewalk.systems.payments.cards.merchants import merchant_rows, merchants_of
from ropewalk.systems.payments.cards.named_accounts import names_other_account
from ropewalk.systems.payments.cards.postings import Code, Entry, Made, Purpose, transfer_id
from ropewalk.systems.payments.cards.reasons import Reason
from ropewalk.systems.payments.cards.state import Card, Programme, State
from ropewalk.systems.payments.cards.stated_amounts import as_first_billed, stated_rows
from ropewalk.systems.payments.ledger.layout import TransferFlags
from ropewalk.systems.payments.ledger.statuses import TransferStatus
from ropewalk.systems.payments.rule_versions import (
    ADVICES_NEED_NO_HOLD,
    CARD_CHECKS_ARE_FREE,
    EXCESS_IS_JUDGED,
    HOLDS_ADD_UP,
)

_PURPOSES: Final = (Purpose.MOVEMENT, Purpose.REFUSAL, Purpose.UNDO, Purpose.EXCESS)
"""The transfers to look up for a message."""

_WITHOUT_HOLD: Final = (Reason.NO_ORIGINAL, Reason.ORIGINAL_REFUSED, Reason.ALREADY_REVERSED, Reason.TOO_LATE)
"""The reasons to decline a request despite which an advice is paid."""

_REFUSED_BY_LEDGER: Final = {
    TransferStatus.EXCEEDS_PENDING_TRANSFER_AMOUNT: Reason.OVER_AUTHORISED,
    TransferStatus.PENDING_TRANSFER_ALREADY_POSTED: Reason.ALREADY_COMPLETED,
    TransferStatus.PENDING_TRANSFER_ALREADY_VOIDED: Reason.ALREADY_REVERSED,
    TransferStatus.PENDING_TRANSFER_EXPIRED: Reason.TOO_LATE,
    TransferStatus.DEBIT_ACCOUNT_ALREADY_CLOSED: Reason.ACCOUNT_RESTRICTED,
    TransferStatus.CREDIT_ACCOUNT_ALREADY_CLOSED: Reason.ACCOUNT_RESTRICTED,
    TransferStatus.DEBIT_ACCOUNT_FROZEN: Reason.ACCOUNT_RESTRICTED,
    # A request that a frozen or closed account refused has used up its id, and a stand-in approved it meanwhile.
    TransferStatus.ID_ALREADY_FAILED: Reason.ACCOUNT_RESTRICTED,
}


def complete(state: State, command: Complete, *, time_ns: int) -> Answer:
    """Apply a completion and return the response."""
    name = sent(state.ledger, command, time_ns=time_ns)
    programme = state.programme_of(command.masked, command.token)
    if name is None:
        return Answer(Reason.TIME_FAR_OFF)
    key = name.first
    if programme is not None:
        postings.create(state.ledger, name.pointers(programme.institution), time_ns=time_ns)
    known = postings.found(state.ledger, [transfer_id(purpose, key) for purpose in _PURPOSES])
    again = _answer_again(as_first_billed(state, command, key, known), key, known, rules=state.rules)
    if again is not None:
        return again
    if not name.own.is_current:
        return Answer(Reason.TIME_FAR_OFF)
    if programme is None:
        return Answer(Reason.NO_ISSUER)
    hold = _hold(state, command, time_ns=time_ns)
    reason = hold if isinstance(hold, Reason) else _spend(state, command, hold, programme, key=key, time_ns=time_ns)
    if reason in _WITHOUT_HOLD and command.is_decided and command.may_exceed and state.rules >= ADVICES_NEED_NO_HOLD:
        reason = _force_post(state, command, programme, key=key, time_ns=time_ns)
    if reason.is_approval:
        held_by = None if isinstance(hold, Reason) else postings.message_key(hold.id)
        merchant = command.merchant or ("" if held_by is None else merchants_of(state, [held_by])[0])
        rows = merchant_rows(state, merchant, key, programme.institution)
        rows += stated_rows(state, command, key, programme.institution)
        postings.create_judged(state.ledger, rows, time_ns=time_ns)
        return Answer(reason, command.amount_minor, postings.approval_of(key))
    row = refused(command, key, programme.institution, reason, rules=state.rules)
    if row.id not in known:
        postings.create_judged(state.ledger, [row], time_ns=time_ns)
    return Answer(reason)


def _answer_again(command: Complete, key: int, known: Mapping[int, Made], *, rules: int) -> Answer | None:
    """Return a duplicate message's earlier response, or None if it is new."""
    made = known.get(transfer_id(Purpose.MOVEMENT, key))
    if made is None:
        return answer_to_refused(command, key, known)
    is_same = made.token == postings.token_number(command.token) and made.asked == command.amount_minor
    if is_same and made.code == Code.FORCED_POST:
        return Answer(made.note, made.amount, postings.approval_of(key))
    if not is_same or made.pending_id == 0:
        return Answer(Reason.TRACE_USED)
    excess = known.get(transfer_id(Purpose.EXCESS, key))
    amount = made.asked if rules >= CARD_CHECKS_ARE_FREE else made.amount
    return Answer(Reason.APPROVED if excess is None else excess.note, amount, postings.approval_of(key))


def _hold(state: State, command: Complete, *, time_ns: int) -> Made | Reason:
    """Return the authorisation hold that a completion refers to, or the reason to decline."""
    if command.currency != CURRENCY:
        return Reason.OTHER_CURRENCY
    if not command.is_decided and names_other_account(state, command):
        return Reason.OTHER_ACCOUNT
    if command.amount_minor == 0:
        return Reason.NO_AMOUNT
    key = _key_of_hold(state, command, time_ns=time_ns)
    if key is None:
        return Reason.NO_ORIGINAL
    movement, refused = transfer_id(Purpose.MOVEMENT, key), transfer_id(Purpose.REFUSAL, key)
    known = postings.found(state.ledger, [movement, refused])
    if movement not in known:
        return Reason.ORIGINAL_REFUSED if refused in known else Reason.NO_ORIGINAL
    hold = known[movement]
    if hold.token != postings.token_number(command.token):
        return Reason.OTHER_CARD
    return hold if hold.is_hold else Reason.NOTHING_HELD


def _key_of_hold(state: State, command: Complete, *, time_ns: int) -> int | None:
    if command.original is not None:
        return first_key(state.ledger, postings.key_of(command.original, time_ns=time_ns))
    number = postings.reference_key(command.origin.acquirer, command.reference, command.token)
    reference = transfer_id(Purpose.REFERENCE, number)
    known = postings.found(state.ledger, [reference])
    return known[reference].token if reference in known else None


def _spend(state: State, command: Complete, hold: Made, programme: Programme, *, key: int, time_ns: int) -> Reason:
    """Post the hold and its increments, and any excess of the final amount over them."""
    holds = _open_holds(state, command, hold, time_ns=time_ns)
    if isinstance(holds, Reason):
        return holds
    hold, held = holds[0].current, sum(each.current.amount for each in holds)
    # Of a hold that was approved in part the issuer has said already that there is no more.
    is_whole = all(each.first.amount == each.first.asked for each in holds)
    is_paid_anyway = command.is_decided and state.rules >= ADVICES_NEED_NO_HOLD
    excess = max(0, command.amount_minor - held) if command.may_exceed and (is_whole or is_paid_anyway) else 0
    if not excess:
        return _post(state, command, holds, command.amount_minor, key=key, time_ns=time_ns)
    is_judged = state.rules >= EXCESS_IS_JUDGED
    card = state.cards.get(command.token) if is_judged else None
    bank = postings.suspense(programme.institution)
    account = hold.debit if card is None else postings.deposit(card.account)
    payer = postings.payer_of(state.ledger, account, bank, excess, time_ns=time_ns)
    objection = None
    if is_judged and not command.is_decided:
        objection = _objection(state, card, held, command.amount_minor, time_ns=time_ns)
    elif payer != account and not command.is_decided:
        objection = Reason.INSUFFICIENT_FUNDS
    if objection is not None:
        return objection
    reason = _post(state, command, holds, held, key=key, time_ns=time_ns)
    if reason is not Reason.APPROVED:
        return reason
    reason = Reason.TAKEN_BY_BANK if payer == bank and is_judged else Reason.APPROVED
    row = Entry(
        transfer_id(Purpose.EXCESS, key), payer, hold.credit, excess,
        Code.PURCHASE if card is None else Code.COUNTED_EXCESS,
        token=hold.token, asked=command.amount_minor, note=reason,
    )  # fmt: skip
    postings.create_judged(state.ledger, [row], time_ns=time_ns)
    if card is not None:
        card.spend(excess, time_ns=time_ns, payments=0)
    return reason


def _open_holds(state: State, command: Complete, hold: Made, *, time_ns: int) -> Sequence[Hold] | Reason:
    """Return the holds that a completion captures, or the reason why none is left."""
    key = postings.message_key(hold.id) or 0
    if state.rules < HOLDS_ADD_UP or not command.may_exceed:
        # The ledger says whether it has ended.
        return [Hold(key, hold, hold, 0, None)]
    holds = holds_of(state.ledger, key, time_ns=time_ns)
    named = holds[0]
    if command.original is not None and named.ended is Reason.ALREADY_COMPLETED:
        return named.ended
    if still_open := [each for each in holds if each.ended is None]:
        # The customer's holds come first: if the account is frozen or closed, nothing has been posted yet.
        return sorted(still_open, key=lambda each: each.first.note == Reason.TAKEN_BY_BANK)
    is_spent = command.original is None and any(each.ended is Reason.ALREADY_COMPLETED for each in holds)
    return Reason.ALREADY_COMPLETED if is_spent else named.ended or Reason.TOO_LATE


def _objection(state: State, card: Card | None, held: int, amount: int, *, time_ns: int) -> Reason | None:
    """Return the reason to decline a request for more than is held, or None."""
    if (amount - held) * 100 > held * ABOVE_HOLD_PERCENT_MAX:
        return Reason.OVER_AUTHORISED
    return objection_to_more(state, card, held=held, amount=amount, time_ns=time_ns)


def _post(state: State, command: Complete, holds: Sequence[Hold], amount: int, *, key: int, time_ns: int) -> Reason:
    """Take `amount` from the holds in order, and release what is not needed."""
    first, *others = holds
    if others and amount > sum(each.current.amount for each in holds):
        return Reason.OVER_AUTHORISED
    taken = min(amount, first.current.amount) if others else amount
    row = Entry(
        transfer_id(Purpose.MOVEMENT, key), 0, 0, taken, 0, flags=TransferFlags.POST_PENDING_TRANSFER,
        pending_id=first.current.id, token=first.current.token, asked=command.amount_minor,
    )  # fmt: skip
    (status,) = postings.create(state.ledger, [row], time_ns=time_ns)
    if status != TransferStatus.CREATED:
        return _REFUSED_BY_LEDGER[TransferStatus(status)]
    left = amount - taken
    for number, hold in enumerate(others, 1):
        if not left:
            reduce_hold(state.ledger, hold, 0, time_ns=time_ns)
            continue
        taken = min(left, hold.current.amount)
        left -= taken
        part = row._replace(id=transfer_id(Purpose.PART, key, number), amount=taken, pending_id=hold.current.id)
        postings.create_judged(state.ledger, [part], time_ns=time_ns)
    return Reason.APPROVED


def _force_post(state: State, command: Complete, programme: Programme, *, key: int, time_ns: int) -> Reason:
    """Pay an advice that has no hold: from the customer's account if it can, else from suspense."""
    card, amount = state.cards.get(command.token), command.amount_minor
    payer = bank = postings.suspense(programme.institution)
    if card is not None:
        payer = postings.payer_of(state.ledger, postings.deposit(card.account), bank, amount, time_ns=time_ns)
    reason = Reason.TAKEN_BY_BANK if payer == bank else Reason.APPROVED
    row = Entry(
        transfer_id(Purpose.MOVEMENT, key), payer, postings.cards_account(programme.institution), amount,
        Code.FORCED_POST, token=postings.token_number(command.token), asked=amount, note=reason,
    )  # fmt: skip
    (status,) = postings.create(state.ledger, [row], time_ns=time_ns)
    if status != TransferStatus.CREATED:
        return _REFUSED_BY_LEDGER[TransferStatus(status)]
    if card is not None:
        card.spend(amount, time_ns=time_ns)
    return reason
