"""Batched decisions on card authorisations and purchases.

A duplicate message gets its original response. For a new one, the card, its limits and its account are checked in
that order, and the first failure is the response. A payment that was authorised elsewhere is always accepted: if the
customer can't pay, the bank pays from its suspense account.

Pure:       no I/O, clock or randomness.
Promise:    a batch gets the same responses as its messages would one by one, provided no two share a key or an
            account.
Checked by: tests/systems/payments/cards/test_stories.py, test_properties.py
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from msgspec import UNSET

from ropewalk.systems.payments.banks.accounts import USD
from ropewalk.systems.payments.banks.directory import AccountKind, Restriction
from ropewalk.systems.payments.cards import postings
from ropewalk.systems.payments.cards.commands import Answer, Authorise
from ropewalk.systems.payments.cards.duplicates import Sent, sent_all
from ropewalk.systems.payments.cards.holds import link_increments
from ropewalk.systems.payments.cards.merchants import merchant_rows
from ropewalk.systems.payments.cards.named_accounts import names_other_account
from ropewalk.systems.payments.cards.postings import Code, Entry, Made, Named, Purpose, transfer_id
from ropewalk.systems.payments.cards.reasons import Reason
from ropewalk.systems.payments.cards.state import Card, Programme, State
from ropewalk.systems.payments.cards.stated_amounts import as_first_billed, stated_rows
from ropewalk.systems.payments.ledger.guards import Room
from ropewalk.systems.payments.ledger.layout import TransferFlags
from ropewalk.systems.payments.ledger.statuses import TransferStatus
from ropewalk.systems.payments.rule_versions import CARD_CHECKS_ARE_FREE, CARD_TERMS_ARE_HONOURED, HOLDS_ADD_UP

CURRENCY: Final = str(USD)

_DAY_S: Final = 86_400
_LETS_PAY: Final = (Restriction.NONE, Restriction.CREDITS_REFUSED, Restriction.DEBITS_NOT_AUTHORIZED)
"""Account restrictions that still allow card payments. The last only blocks debits by others."""

_PURPOSES: Final = (Purpose.MOVEMENT, Purpose.REFUSAL)
_PURPOSES_OF_ADVICE: Final = (*_PURPOSES, Purpose.UNDO)
"""The transfers to look up for an advice. UNDO shows that a declined message was already reversed."""

_BY_STATE: Final = {
    "blocked": Reason.CARD_BLOCKED,
    "lost": Reason.CARD_LOST,
    "stolen": Reason.CARD_STOLEN,
}

_BY_KINDS: Final[Mapping[tuple[str, int], Reason]] = {
    ("checking", AccountKind.SAVINGS): Reason.NO_CHECKING_ACCOUNT,
    ("savings", AccountKind.CHECKING): Reason.NO_SAVINGS_ACCOUNT,
}
"""The reason to decline, by the kind that the cardholder has chosen and that of the card's account."""

_BY_GUARD: Final = {
    TransferStatus.DEBIT_ACCOUNT_FROZEN: Reason.ACCOUNT_RESTRICTED,
    TransferStatus.EXCEEDS_WINDOW_COUNT: Reason.ACCOUNT_OVER_COUNT,
}


class Case(NamedTuple):
    """A card authorisation with its programme, card and account, each None if it does not exist."""

    command: Authorise
    named: Named | None
    programme: Programme | None
    card: Card | None
    account: int | None
    sent: Sent | None = None
    names_other_account: bool = False

    @property
    def key(self) -> int | None:
        """Return the card message's original key if that has been looked up, else its own key."""
        if self.sent is not None:
            return self.sent.first
        return None if self.named is None else self.named.key


class Means(NamedTuple):
    """The data that card authorisation checks: balances, limits, restrictions and kinds, by account id.

    `month` is the current month, YYMM. `rules` is the rules version of the record being applied.
    `former_expiries` are those of `State`.
    """

    spendable: Mapping[int, int]
    rooms: Mapping[int, Room]
    restricted: Mapping[int, bool]
    month: str
    rules: int
    former_expiries: Mapping[int, Sequence[str]] = {}
    kinds: Mapping[int, int] = {}


class Ruling(NamedTuple):
    """The response to a card message, and the ledger entries to create for it."""

    answer: Answer
    entries: Sequence[Entry] = ()
    references: Sequence[Entry] = ()


def case_of(state: State, command: Authorise, *, time_ns: int) -> Case:
    """Look up a message's programme, card and account."""
    card = state.cards.get(command.token)
    account = None if card is None else postings.deposit(card.account)
    name = postings.named(command.origin, time_ns=time_ns)
    programme = state.programme_of(command.masked, command.token)
    return Case(command, name, programme, card, account, None, names_other_account(state, command))


def authorise_all(state: State, cases: Sequence[Case], *, time_ns: int) -> list[Answer]:
    """Decide a batch of messages, of which no two may share a key or an account."""
    cases = _sent(state, cases, time_ns=time_ns)
    ids = [
        transfer_id(purpose, case.key)
        for case in cases
        if case.key is not None
        for purpose in (_PURPOSES_OF_ADVICE if case.command.is_decided else _PURPOSES)
    ]
    known = postings.found(state.ledger, ids)
    accounts = {case.account: case.card.account for case in cases if case.card is not None and case.account}
    means = _means(state, accounts, time_ns=time_ns)
    rulings = []
    for case in cases:
        answer = answer_again(_as_first_billed(state, case, known), known) if known else None
        ruling = Ruling(answer) if answer else _ruling(case, means, time_ns=time_ns)
        has_details = case.command.merchant or case.command.stated_minor is not UNSET
        if has_details and not answer and Reason(ruling.answer.reason).is_approval:
            ruling = ruling._replace(references=[*ruling.references, *_details(state, case)])
        rulings.append(ruling._replace(references=[*ruling.references, *_pointers(case)]))
    postings.create_judged(state.ledger, [entry for ruling in rulings for entry in ruling.entries], time_ns=time_ns)
    rows = [row for ruling in rulings for row in ruling.references]
    # A reference that was used before stays that of the first hold, and later ones are its increments.
    increments = [
        row
        for row, status in zip(rows, postings.create(state.ledger, rows, time_ns=time_ns), strict=True)
        if status != TransferStatus.CREATED and row.id >> 112 & 0xFF == Purpose.REFERENCE
    ]
    if increments and state.rules >= HOLDS_ADD_UP:
        link_increments(state.ledger, increments, time_ns=time_ns)
    return [ruling.answer for ruling in rulings]


def _sent(state: State, cases: Sequence[Case], *, time_ns: int) -> Sequence[Case]:
    """Fill in the original keys of the messages that are retransmissions."""
    stamped = [(case.command, case.named) for case in cases if case.command.stamp and case.named is not None]
    if not stamped:
        return cases
    names = iter(sent_all(state.ledger, stamped, time_ns=time_ns))
    return [case._replace(sent=next(names)) if case.command.stamp and case.named else case for case in cases]


def _as_first_billed(state: State, case: Case, known: Mapping[int, Made]) -> Case:
    return case if case.key is None else case._replace(command=as_first_billed(state, case.command, case.key, known))


def _details(state: State, case: Case) -> Sequence[Entry]:
    """Return the rows that store an approved message's merchant and stated amount."""
    if case.key is None or case.programme is None:
        return ()
    command, key, institution = case.command, case.key, case.programme.institution
    return [*merchant_rows(state, command.merchant, key, institution), *stated_rows(state, command, key, institution)]


def _pointers(case: Case) -> Sequence[Entry]:
    """Return the ledger rows that map a resent card message to its original's key."""
    return () if case.sent is None or case.programme is None else case.sent.pointers(case.programme.institution)


def answer_again(case: Case, known: Mapping[int, Made]) -> Answer | None:
    """Return a duplicate message's earlier response, or None if it must be decided now."""
    command, key = case.command, case.key
    if key is None:
        return None
    made = known.get(transfer_id(Purpose.MOVEMENT, key))
    refused = known.get(transfer_id(Purpose.REFUSAL, key))
    if made is not None:
        is_same = made.pending_id == 0 and made.is_hold != command.posts and made.code != Code.REFUND
        is_same = is_same and _is_about(made, command)
        if not is_same:
            return Answer(Reason.TRACE_USED)
        return _approval(key, made.amount, command, by_bank=made.note == Reason.TAKEN_BY_BANK)
    if refused is None:
        return None
    if refused.note == Reason.REVERSED_IN_ADVANCE or (transfer_id(Purpose.UNDO, key) in known and command.is_decided):
        return Answer(Reason.REVERSED_IN_ADVANCE)
    if not _is_about(refused, command):
        return Answer(Reason.TRACE_USED)
    # The stand-in may have allowed what was refused here: then it is the issuer's to pay, if any issuer could.
    is_due = command.is_decided and _objection_to_message(command) is None
    return None if is_due else Answer(refused.note)


def _is_about(made: Made, command: Authorise) -> bool:
    return made.token == postings.token_number(command.token) and made.asked == command.amount_minor


def objection_to_more(state: State, card: Card | None, *, held: int, amount: int, time_ns: int) -> Reason | None:
    """Return the reason to decline a card completion for more than was held, or None.

    The payment is already in the card's daily count.
    """
    if card is None:
        return Reason.UNKNOWN_CARD
    account, more = postings.deposit(card.account), amount - held
    means = _means(state, {account: card.account}, time_ns=time_ns)
    reason = _objection_to_state(card, account, means) or _objection_to_sum(card, amount, more, time_ns=time_ns)
    if reason is None and more > _left(means, account):
        return _objection_to_amount(means, account, more)
    return reason


def _means(state: State, accounts: Mapping[int, int], *, time_ns: int) -> Means:
    """Look up balances, limits and restrictions in one batch. `accounts` maps ids to slots."""
    slots = list(accounts.values())
    restrictions = state.directory.accounts["restriction"][slots].tolist()
    restricted = {account: each not in _LETS_PAY for account, each in zip(accounts, restrictions, strict=True)}
    month = postings.month_of(time_ns)
    room = postings.rooms(state.ledger, list(accounts), time_ns=time_ns)
    spendable = postings.available(state.ledger, list(accounts))
    kinds = dict(zip(accounts, state.directory.accounts["kind"][slots].tolist(), strict=True))
    return Means(spendable, room, restricted, month, state.rules, state.former_expiries, kinds)


def _ruling(case: Case, means: Means, *, time_ns: int) -> Ruling:
    """Approve or decline a new card authorisation."""
    command, name, programme, card, account, _, _ = case
    key = case.key
    if name is None or key is None or not name.is_current:
        return Ruling(Answer(Reason.TIME_FAR_OFF))
    if programme is None:
        return Ruling(Answer(Reason.NO_ISSUER))
    left = _left(means, account)
    takes_part = command.takes_part and not command.is_decided
    amount = min(command.amount_minor, left) if takes_part else command.amount_minor
    reason = _objection_to_message(command)
    if reason is None and not command.is_decided:
        reason = _objection_to_card(case, means, time_ns=time_ns)
        if reason is None and (amount > left or amount == 0) and not command.verifies:
            reason = _objection_to_amount(means, account, amount)
    if reason is not None:
        row = postings.refusal(key, programme.institution, reason, token=command.token, asked=command.amount_minor)
        return Ruling(Answer(reason), [row])
    by_bank = account is None or amount > left
    if card is not None and not command.verifies:
        card.spend(amount, time_ns=time_ns)
    row = _movement(case, key, programme, amount=amount, by_bank=by_bank)
    answer = _approval(key, amount, command, by_bank=by_bank)
    return Ruling(answer, [row], _references(command, key, programme))


def _left(means: Means, account: int | None) -> int:
    """Return how much an account may spend now."""
    return 0 if account is None else max(0, min(means.spendable[account], means.rooms[account].amount))


def _objection_to_amount(means: Means, account: int | None, amount: int) -> Reason:
    """Return the reason to decline an amount. Account limits take precedence over the balance."""
    room = None if account is None else means.rooms[account]
    if room is None or (amount <= room.amount and room.amount != 0):
        return Reason.INSUFFICIENT_FUNDS
    return _BY_GUARD.get(room.against, Reason.ACCOUNT_OVER_LIMIT)


def _objection_to_message(command: Authorise) -> Reason | None:
    """Return the reason to decline a message regardless of its card: a wrong currency or no amount."""
    if command.currency != CURRENCY:
        return Reason.OTHER_CURRENCY
    return Reason.NO_AMOUNT if command.amount_minor == 0 and not command.verifies else None


def _objection_to_card(case: Case, means: Means, *, time_ns: int) -> Reason | None:
    """Return the first reason to decline a payment with this card, or None."""
    command, card = case.command, case.card
    if card is None or case.account is None:
        return Reason.UNKNOWN_CARD
    if case.names_other_account:
        return Reason.OTHER_ACCOUNT
    reason = _objection_to_state(card, case.account, means, expires=command.expires)
    if reason is None and command.account_kind and means.rules >= CARD_TERMS_ARE_HONOURED:
        reason = _BY_KINDS.get((command.account_kind, means.kinds[case.account]))
    if reason is not None or (command.verifies and means.rules >= CARD_CHECKS_ARE_FREE):
        return reason
    reason = _objection_to_sum(card, command.amount_minor, command.amount_minor, time_ns=time_ns)
    is_counted_out = card.spent_on(time_ns)[1] >= (card.day_count_max or postings.UNLIMITED)
    return Reason.OVER_DAY_COUNT if reason is None and is_counted_out else reason


def _objection_to_state(card: Card, account: int, means: Means, *, expires: str = "") -> Reason | None:
    """Return the reason why a card can't pay at all, or None."""
    if card.state in _BY_STATE:
        return _BY_STATE[card.state]
    expires = expires or card.expires
    was_issued = expires == card.expires or expires in means.former_expiries.get(card.number, ())
    if expires < means.month or not was_issued:
        return Reason.CARD_EXPIRED
    return Reason.ACCOUNT_RESTRICTED if means.restricted[account] else None


def _objection_to_sum(card: Card, amount: int, more: int, *, time_ns: int) -> Reason | None:
    """Return the card limit that a payment exceeds, or None. `more` is the part not yet counted today."""
    if amount > (card.limit_minor or postings.UNLIMITED):
        return Reason.OVER_LIMIT
    is_over = card.spent_on(time_ns)[0] + more > (card.day_limit_minor or postings.UNLIMITED)
    return Reason.OVER_DAY_LIMIT if is_over else None


def _approval(key: int, amount_minor: int, command: Authorise, *, by_bank: bool) -> Answer:
    reason = Reason.TAKEN_BY_BANK if by_bank else Reason.APPROVED
    if amount_minor < command.amount_minor:
        reason = Reason.APPROVED_IN_PART
    return Answer(reason, amount_minor, postings.approval_of(key))


def _movement(case: Case, key: int, programme: Programme, *, amount: int, by_bank: bool) -> Entry:
    command = case.command
    payer = postings.suspense(programme.institution) if by_bank or case.account is None else case.account
    return Entry(
        transfer_id(Purpose.MOVEMENT, key), payer, postings.cards_account(programme.institution), amount,
        Code.PURCHASE if command.posts else Code.HOLD,
        flags=0 if command.posts else TransferFlags.PENDING,
        timeout=0 if command.posts else programme.hold_days * _DAY_S,
        token=postings.token_number(command.token),
        asked=command.amount_minor,
        note=Reason.TAKEN_BY_BANK if by_bank else Reason.APPROVED,
    )  # fmt: skip


def _references(command: Authorise, key: int, programme: Programme) -> Sequence[Entry]:
    """Return the index row that maps a reference number to its hold, if one is needed."""
    if command.posts or not command.reference:
        return ()
    number = postings.reference_key(command.origin.acquirer, command.reference, command.token)
    return [postings.index_entry(Purpose.REFERENCE, number, programme.institution, target=key)]
