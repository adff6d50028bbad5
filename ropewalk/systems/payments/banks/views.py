"""Query results about banks and accounts: plain structs that convert directly to JSON and tables.

Amounts are whole cents, times are nanoseconds since 1970 (UTC).

Checked by: tests/systems/payments/processing/test_machine.py
"""

from collections.abc import Sequence

import msgspec

from ropewalk.systems.payments.iso20022.model import Structured


class InstitutionView(msgspec.Struct, frozen=True):
    """A bank's balances: settled, owed in the open settlement window, and held in suspense.

    `ledger_id` is its settlement account in the ledger, the counterparty of cash deposits and withdrawals.
    `available_cents` is what it may still pay under its cap.
    """

    number: int
    ledger_id: str
    routing: str
    name: str
    settlement_cents: int
    clearing_cents: int
    suspense_cents: int
    own_books: bool = False
    debit_cap_cents: int | None = None
    available_cents: int | None = None


class AccountView(msgspec.Struct, frozen=True):
    """A customer's account.

    `ledger_id` is its id in the ledger. `available_cents` is the balance less reserved funds. `frozen` says which
    sides are blocked: debits, credits, both or none.
    """

    number: int
    ledger_id: str
    routing: str
    account: str
    name: str
    kind: str
    is_corporate: bool
    overdraft: bool
    restriction: str
    balance_cents: int
    available_cents: int
    frozen: str = "none"


class OriginatorView(msgspec.Struct, frozen=True):
    """A company that originates ACH files through an institution."""

    number: int
    routing: str
    company_id: str
    name: str
    account: str


class StatementLine(msgspec.Struct, frozen=True):
    """One transfer on an account. A negative amount is money leaving it.

    `file` and `row` identify the ACH entry, or are -1. `uetr` identifies the instant payment, if any. For both kinds,
    `party` is the counterparty's name, `end_to_end_id` the payer's reference, and `remittance` the payment's purpose.
    `structured` lists the invoices that an instant payment settles. For a card payment, `party` is the merchant.
    """

    timestamp: int
    transfer_id: str
    amount_cents: int
    pending: bool
    what: str
    file: int
    row: int
    uetr: str = ""
    party: str = ""
    end_to_end_id: str = ""
    remittance: Sequence[str] = ()
    structured: Sequence[Structured] = ()


class StatementView(msgspec.Struct, frozen=True):
    """An account's current state and its transfers."""

    account: AccountView
    lines: Sequence[StatementLine]


class BalanceLine(msgspec.Struct, frozen=True):
    """The totals of all accounts with one purpose."""

    what: str
    accounts: int
    debit_cents: int
    credit_cents: int


class TrialBalance(msgspec.Struct, frozen=True):
    """The totals of all posted transfers. Debits always equal credits."""

    lines: Sequence[BalanceLine]
    debit_cents: int
    credit_cents: int
