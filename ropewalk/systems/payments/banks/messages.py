"""Commands, queries and replies about banks, as tagged msgspec structs.

They share a wire format with the ACH messages (`processing.messages`), from when only ACH moved money.

Checked by: tests/systems/payments/processing/test_machine.py
"""

from collections.abc import Sequence
from typing import Annotated

import msgspec

CapCents = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)] | None


class Command(msgspec.Struct, frozen=True, tag=True, tag_field="command"):
    """The base class of commands about banks and accounts."""


class OpenInstitution(Command, frozen=True):
    """Open a bank with its settlement, clearing and suspense account.

    With `own_books`, the bank keeps its customers' accounts itself, and all its ACH entries post to one account,
    `OMNIBUS`. `debit_cap_cents` is its first net debit cap, or null for no limit. `own_books` requires it.
    """

    routing: str
    name: str
    account_digits: int = 0
    own_books: bool | msgspec.UnsetType = msgspec.UNSET
    debit_cap_cents: CapCents | msgspec.UnsetType = msgspec.UNSET


class SetDebitCap(Command, frozen=True):
    """Set how far a bank's settlement balance may fall below zero. Null means no limit."""

    routing: str
    debit_cap_cents: CapCents


class NewAccount(msgspec.Struct, frozen=True):
    """An account to open.

    `kind` is checking, savings, general_ledger or loan. Without `overdraft`, it can't be overdrawn.
    """

    routing: str
    number: str
    name: str = ""
    kind: str = "checking"
    is_corporate: bool = False
    overdraft: bool = False


class OpenAccounts(Command, frozen=True):
    """Open accounts atomically: either all are opened, or the request is refused with a reason."""

    accounts: Sequence[NewAccount]


class OpenOriginator(Command, frozen=True):
    """Register a company as an institution's ACH originator. Its entries settle to `account_number`."""

    routing: str
    company_id: str
    name: str
    account_number: str


class RestrictAccount(Command, frozen=True):
    """Set an account's restriction, which determines the entries that it refuses.

    Use none, closed, frozen, non_transaction, holder_deceased, payee_deceased, payments_stopped,
    debits_not_authorized, credits_refused or sold.
    """

    routing: str
    number: str
    restriction: str


class Reply(msgspec.Struct, frozen=True, tag=True, tag_field="reply"):
    """The base class of replies to commands about banks and accounts."""


class Done(Reply, frozen=True):
    """The reply to a successful command. `repeated` is true if the change had already been made."""

    repeated: bool = False


class Query(msgspec.Struct, frozen=True, tag=True, tag_field="query"):
    """The base class of queries about banks and accounts."""


class ListInstitutions(Query, frozen=True):
    """List institutions in number order, starting after the number `after`."""

    after: int = -1
    limit: int = 100


class ListAccounts(Query, frozen=True):
    """List accounts in number order, starting after the number `after`."""

    after: int = -1
    limit: int = 100


class GetAccount(Query, frozen=True):
    """Get an account and its balances."""

    routing: str
    number: str


class ListOriginators(Query, frozen=True):
    """List originators in number order, starting after the number `after`."""

    after: int = -1
    limit: int = 100


class GetStatement(Query, frozen=True):
    """List an account's transfers after the ledger timestamp `after`, oldest first."""

    routing: str
    number: str
    after: int = 0
    limit: int = 100


class GetTrialBalance(Query, frozen=True):
    """Get total debits and credits, grouped by account purpose."""


AnyQuery = ListInstitutions | ListAccounts | GetAccount | ListOriginators | GetStatement | GetTrialBalance
