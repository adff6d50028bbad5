"""The account that a card request names in field 102. A switch may add it, and it must be the card's own.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/payments/cards/test_billing.py
"""

from ropewalk.systems.payments.cards.commands import Payment
from ropewalk.systems.payments.cards.state import State
from ropewalk.systems.payments.rule_versions import CARDS_MAY_NAME_THEIR_ACCOUNT


def unpadded(number: str) -> str:
    """Return an account number without the spaces and leading zeros that fill a field."""
    return number.strip().lstrip("0")


def names_other_account(state: State, command: Payment) -> bool:
    """Return True if a request names an account, and its card draws on another one."""
    if not command.account or state.rules < CARDS_MAY_NAME_THEIR_ACCOUNT:
        return False
    card = state.cards.get(command.token)
    return card is not None and unpadded(state.directory.accounts["number"][card.account].decode()) != command.account
