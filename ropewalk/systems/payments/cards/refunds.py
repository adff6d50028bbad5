"""Refunds: the money goes from the bank's cards account to the cardholder's account.

A refund names no purchase, and the card may have expired or be blocked by now. A 0100 only asks whether the refund
would be accepted; the money moves with a 0200 or 0220.

Pure:       no I/O, clock or randomness.
Promise:    a refund is paid once at most. An advice tells of one that was given already, and is always accepted: if
            the customer's account can't take the money, the bank's suspense account does.
Checked by: tests/systems/payments/cards/test_stories.py
"""

from collections.abc import Mapping
from typing import Final

from ropewalk.systems.payments.banks.directory import Restriction
from ropewalk.systems.payments.cards import postings
from ropewalk.systems.payments.cards.authorisation import CURRENCY
from ropewalk.systems.payments.cards.commands import Answer, Refund
from ropewalk.systems.payments.cards.duplicates import answer_to_refused, refused, sent
from ropewalk.systems.payments.cards.merchants import merchant_rows
from ropewalk.systems.payments.cards.named_accounts import names_other_account
from ropewalk.systems.payments.cards.postings import Code, Entry, Made, Purpose, transfer_id
from ropewalk.systems.payments.cards.reasons import Reason
from ropewalk.systems.payments.cards.state import Programme, State
from ropewalk.systems.payments.cards.stated_amounts import as_first_billed, stated_rows

_PURPOSES: Final = (Purpose.MOVEMENT, Purpose.REFUSAL, Purpose.UNDO)
"""The transfers to look up for a message."""

_TAKE_NO_REFUNDS: Final = (Restriction.CLOSED, Restriction.FROZEN, Restriction.CREDITS_REFUSED, Restriction.SOLD)


def refund(state: State, command: Refund, *, time_ns: int) -> Answer:
    """Apply a refund and return the response."""
    name = sent(state.ledger, command, time_ns=time_ns)
    programme = state.programme_of(command.masked, command.token)
    if name is None:
        return Answer(Reason.TIME_FAR_OFF)
    if programme is None:
        return Answer(Reason.NO_ISSUER)
    key = name.first
    postings.create(state.ledger, name.pointers(programme.institution), time_ns=time_ns)
    known = postings.found(state.ledger, [transfer_id(purpose, key) for purpose in _PURPOSES])
    again = _answer_again(as_first_billed(state, command, key, known), key, known)
    if again is not None:
        return again
    if not name.own.is_current:
        return Answer(Reason.TIME_FAR_OFF)
    payee = _payee(state, command, programme)
    if isinstance(payee, Reason):
        row = refused(command, key, programme.institution, payee, rules=state.rules)
        if row.id not in known:
            postings.create_judged(state.ledger, [row], time_ns=time_ns)
        return Answer(payee)
    amount = command.amount_minor if command.posts else 0
    row = Entry(
        transfer_id(Purpose.MOVEMENT, key), postings.cards_account(programme.institution), payee, amount, Code.REFUND,
        token=postings.token_number(command.token), asked=command.amount_minor,
    )  # fmt: skip
    merchant = merchant_rows(state, command.merchant, key, programme.institution)
    stated = stated_rows(state, command, key, programme.institution)
    postings.create_judged(state.ledger, [row, *merchant, *stated], time_ns=time_ns)
    return _approval(command, key)


def _answer_again(command: Refund, key: int, known: Mapping[int, Made]) -> Answer | None:
    """Return a duplicate message's earlier response, or None if it is new."""
    made = known.get(transfer_id(Purpose.MOVEMENT, key))
    if made is None:
        return answer_to_refused(command, key, known)
    is_same = (made.token, made.asked) == (postings.token_number(command.token), command.amount_minor)
    if is_same and made.code == Code.REFUND and bool(made.amount) == command.posts:
        return _approval(command, key)
    return Answer(Reason.TRACE_USED)


def _payee(state: State, command: Refund, programme: Programme) -> int | Reason:
    """Return the account to credit, or the reason to decline the refund."""
    if command.currency != CURRENCY:
        return Reason.OTHER_CURRENCY
    if command.amount_minor == 0:
        return Reason.NO_AMOUNT
    card = state.cards.get(command.token)
    if card is None:
        return postings.suspense(programme.institution) if command.is_decided else Reason.UNKNOWN_CARD
    if not command.is_decided and names_other_account(state, command):
        return Reason.OTHER_ACCOUNT
    account = postings.deposit(card.account)
    is_closed = state.directory.accounts["restriction"][card.account] in _TAKE_NO_REFUNDS
    if not is_closed and not postings.takes_nothing(state.ledger, account):
        return account
    return postings.suspense(programme.institution) if command.is_decided else Reason.ACCOUNT_RESTRICTED


def _approval(command: Refund, key: int) -> Answer:
    return Answer(Reason.APPROVED, command.amount_minor, postings.approval_of(key))
