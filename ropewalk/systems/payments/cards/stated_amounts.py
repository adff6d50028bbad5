"""The amount in field 4 of each message that was billed for another amount, stored in a zero-amount transfer.

A reversal repeats field 4, but it may omit the fee, flip its sign, or be converted at a later day's rate. A
duplicate may arrive after the port has got another rule for fees.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/payments/cards/test_billing.py
"""

from collections.abc import Mapping

from msgspec import UNSET
from msgspec.structs import replace

from ropewalk.systems.payments.cards import postings
from ropewalk.systems.payments.cards.commands import Payment, Reverse
from ropewalk.systems.payments.cards.postings import Entry, Made, Purpose, transfer_id
from ropewalk.systems.payments.cards.state import State
from ropewalk.systems.payments.rule_versions import CARD_TERMS_ARE_HONOURED, DUPLICATES_MATCH_BY_FIELD_4


def stated_rows(state: State, command: Payment, key: int, institution: int) -> list[Entry]:
    """Return the row that stores an approved message's stated amount, if it has one."""
    if command.stated_minor is UNSET or state.rules < CARD_TERMS_ARE_HONOURED:
        return []
    return [postings.index_entry(Purpose.STATED, key, institution, target=command.stated_minor)]


def as_first_billed[M: Payment | Reverse](state: State, command: M, key: int, known: Mapping[int, Made]) -> M:
    """Return a message as `as_billed` does, if the `known` transfers show that one with its key was approved."""
    first = known.get(transfer_id(Purpose.MOVEMENT, key))
    return (
        command
        if first is None or state.rules < DUPLICATES_MATCH_BY_FIELD_4
        else as_billed(state, command, first, key)
    )


def as_billed[M: Payment | Reverse](state: State, command: M, original: Made, key: int) -> M:
    """Return a message with the amount that its original was billed for, if both state the same in field 4."""
    if command.amount_minor == original.asked or state.rules < CARD_TERMS_ARE_HONOURED:
        return command
    rows = postings.found(state.ledger, [transfer_id(Purpose.STATED, key)]).values()
    original_minor = next((row.token for row in rows), original.asked)
    stated_minor = command.amount_minor if command.stated_minor is UNSET else command.stated_minor
    return replace(command, amount_minor=original.asked) if stated_minor == original_minor else command
