"""Opening of institutions, accounts and originators, and restriction of accounts.

A duplicate command gets `Done(repeated=True)`. A command whose details differ from the existing entry is refused.

Checked by: tests/systems/payments/banks/test_directory.py
"""

from typing import Final

import numpy as np

from ropewalk.systems.payments.banks import messages
from ropewalk.systems.payments.banks.accounts import Holder, open_accounts
from ropewalk.systems.payments.banks.directory import (
    ACCOUNT,
    AccountKind,
    Directory,
    Institution,
    Originator,
    Restriction,
    is_routing_number,
    short_name,
)
from ropewalk.systems.payments.banks.limits import ACCOUNTS_OPENED_MAX
from ropewalk.systems.payments.banks.messages import Done
from ropewalk.systems.payments.banks.state import Banks
from ropewalk.systems.payments.codec import Refused
from ropewalk.systems.payments.ledger.layout import Rows
from ropewalk.systems.payments.rule_versions import ENTRIES_ARE_DELIVERED, NAMES_ARE_WHOLE
from ropewalk.text import normalize

Answer = Done | Refused

OMNIBUS: Final = "OMNIBUS"
"""The number of the one account of a bank that keeps its own books."""


def open_institution(banks: Banks, command: messages.OpenInstitution, *, time_ns: int) -> Answer:
    """Open a bank, and its three accounts in the ledger."""
    directory = banks.directory
    if not is_routing_number(command.routing) or command.routing[:8] == "00000000":
        return Refused(
            "routing_number",
            f"Invalid routing number {command.routing!r}. It has nine digits, of which the last is a check digit.",
        )
    if not 0 <= command.account_digits <= ACCOUNT["number"].itemsize:
        return Refused("account_digits", f"Account numbers have up to 17 digits, not {command.account_digits}.")
    has_members = banks.rules >= ENTRIES_ARE_DELIVERED
    own_books = has_members and command.own_books is True
    cap = command.debit_cap_cents if has_members and isinstance(command.debit_cap_cents, int) else None
    if own_books and command.account_digits:
        return Refused("account_digits", "A bank with its own books checks its account numbers itself.")
    wanted = Institution(command.routing, command.name, command.account_digits)
    known = directory.find_institution(command.routing)
    if known >= 0:
        if own_books != (known in directory.omnibus):
            return Refused("exists", f"{command.routing} is already open, and its own_books can't be changed.")
        if cap not in (None, directory.caps.get(known)):
            return Refused("exists", f"{command.routing} is already open. Change its cap with PUT …/debit-cap.")
        if directory.institutions[known] == wanted:
            return Done(repeated=True)
        return Refused("exists", f"{command.routing} is already open as {directory.institutions[known].name!r}.")
    bank = directory.add_institution(wanted)
    for holder in (Holder.SETTLEMENT, Holder.CLEARING, Holder.SUSPENSE):
        open_accounts(banks.ledger, holder, np.array([bank]), time_ns=time_ns, limited=np.array([False]))
    if own_books:
        account = messages.NewAccount(command.routing, OMNIBUS, command.name, "general_ledger", overdraft=True)
        open_customer_accounts(banks, messages.OpenAccounts([account]), time_ns=time_ns)
        directory.omnibus[bank] = directory.find_account(bank, OMNIBUS)
    if cap is not None:
        directory.caps[bank] = cap
    return Done()


def set_debit_cap(banks: Banks, command: messages.SetDebitCap) -> Answer:
    """Set or remove a bank's net debit cap. Payments that are already reserved still settle."""
    bank, caps = banks.directory.find_institution(command.routing), banks.directory.caps
    if bank < 0:
        return unknown_institution(command.routing)
    before = caps.pop(bank, None)
    if command.debit_cap_cents is not None:
        caps[bank] = command.debit_cap_cents
    return Done(repeated=before == command.debit_cap_cents)


def open_customer_accounts(banks: Banks, command: messages.OpenAccounts, *, time_ns: int) -> Answer:
    """Open customer accounts atomically, skipping those that are already open."""
    if not 1 <= len(command.accounts) <= ACCOUNTS_OPENED_MAX:
        return Refused("accounts", f"Open 1 to {ACCOUNTS_OPENED_MAX} accounts at a time.")
    rows = np.zeros(len(command.accounts), ACCOUNT)
    institutions: dict[str, int] = {}
    for place, account in enumerate(command.accounts):
        if account.routing not in institutions:
            institutions[account.routing] = banks.directory.find_institution(account.routing)
        if institutions[account.routing] in banks.directory.omnibus:
            return _has_own_books(account.routing)
        against = _against(account, institutions[account.routing])
        if against is not None:
            return against
        kind = _named(AccountKind, account.kind)
        number, name = account.number.encode(), short_name(account.name)
        rows[place] = (
            institutions[account.routing], number, name, kind, account.is_corporate, account.overdraft, 0,
        )  # fmt: skip
    names = [account.name for account in command.accounts] if banks.rules >= NAMES_ARE_WHOLE else []
    return _open_new(banks, rows, names, time_ns=time_ns)


def open_originator(banks: Banks, command: messages.OpenOriginator) -> Answer:
    """Register a company as an institution's ACH originator."""
    directory = banks.directory
    institution = directory.find_institution(command.routing)
    if institution < 0:
        return unknown_institution(command.routing)
    if institution in directory.omnibus:
        return _has_own_books(command.routing)
    if not 1 <= len(command.company_id) <= 10 or command.company_id != command.company_id.strip():
        return Refused("company_id", f"Invalid company id {command.company_id!r}. It has 1 to 10 characters.")
    account = directory.find_account(institution, command.account_number)
    if account < 0:
        return _unknown_account(command.routing, command.account_number)
    wanted = Originator(command.company_id, command.name, institution, account)
    known = directory.find_originator(institution, command.company_id)
    if known >= 0:
        if directory.originators[known] == wanted:
            return Done(repeated=True)
        return Refused(
            "exists", f"{command.company_id!r} is already an originator of {command.routing}, with other details."
        )
    directory.add_originator(wanted)
    return Done()


def restrict_account(banks: Banks, command: messages.RestrictAccount) -> Answer:
    """Set an account's restriction."""
    directory = banks.directory
    restriction = _named(Restriction, command.restriction)
    if restriction is None:
        names = ", ".join(each.name.lower() for each in Restriction)
        return Refused("restriction", f"Unknown restriction {command.restriction!r}. Use one of {names}.")
    institution = directory.find_institution(command.routing)
    if institution < 0:
        return unknown_institution(command.routing)
    account = directory.find_account(institution, command.number)
    if account < 0:
        return _unknown_account(command.routing, command.number)
    repeated = int(directory.accounts["restriction"][account]) == restriction
    directory.accounts["restriction"][account] = restriction
    return Done(repeated)


def _against(account: messages.NewAccount, institution: int) -> Refused | None:
    """Validate a new account's own fields. Return a refusal, or None."""
    if institution < 0:
        return unknown_institution(account.routing)
    number = account.number
    if not (1 <= len(number) <= ACCOUNT["number"].itemsize and number.isascii() and number.isprintable()):
        return Refused("account_number", f"Invalid account number {number!r}. It has 1 to 17 printable characters.")
    if number != number.strip():
        return Refused("account_number", f"An account number can't begin or end with a blank: {number!r}.")
    if _named(AccountKind, account.kind) is None:
        names = ", ".join(each.name.lower() for each in AccountKind)
        return Refused("kind", f"Unknown kind {account.kind!r}. Use one of {names}.")
    return None


def _open_new(banks: Banks, rows: Rows, names: list[str], *, time_ns: int) -> Answer:
    """Open the new accounts. Refuse if one exists with different details or is listed twice.

    `names` holds the full names, or is empty. A name that an older version truncated is restored.
    """
    directory = banks.directory
    slots = directory.find_accounts(rows["institution"], rows["number"])
    known = np.flatnonzero(slots >= 0)
    existing = directory.accounts[slots[known]]
    existing["restriction"] = 0
    renamed = [
        place
        for place in (known.tolist() if names else [])
        if directory.long_names.get(int(slots[place]), names[place]) != names[place]
    ]
    for place in sorted({*known[existing != rows[known]].tolist(), *renamed}):
        others = _differences(directory, int(slots[place]), rows[place], names[place] if names else None)
        if others:
            number = rows["number"][place].decode()
            return Refused("exists", f"Account {number} is already open, with {' and '.join(others)}.")
    fresh = rows[slots < 0]
    if np.unique(fresh[["institution", "number"]]).size != fresh.size:
        return Refused("repeated_account", "The request names an account twice.")
    if fresh.size:
        first = directory.add_accounts(fresh)
        numbers = np.arange(first, first + fresh.size)
        open_accounts(banks.ledger, Holder.DEPOSIT, numbers, time_ns=time_ns, limited=~fresh["has_overdraft"])
    if names:
        slots = directory.find_accounts(rows["institution"], rows["number"])
        for slot, row, name in zip(slots.tolist(), rows, names, strict=True):
            if directory.accounts["name"][slot] == row["name"] and row["name"].decode("latin-1") != name:
                directory.long_names[slot] = name
    return Done(repeated=fresh.size == 0)


def _differences(directory: Directory, slot: int, row: np.void, name: str | None) -> list[str]:
    """List how an existing account differs from a request to open it again.

    `name` is None if only the truncated name in `row` is known. Names are compared after Unicode normalization.
    """
    known, known_name = directory.accounts[slot], directory.name_of(slot)
    is_same = known["name"] == row["name"] and (slot not in directory.long_names or name is None)
    if not is_same and name is not None:
        is_same = normalize("NFC", known_name) == normalize("NFC", name)
    return [
        *([] if is_same else [f"the name {known_name!r}"]),
        *([] if known["kind"] == row["kind"] else [f"the kind {AccountKind(known['kind']).name.lower()}"]),
        *(
            f"{field} {str(bool(known[column])).lower()}"
            for field, column in (("is_corporate", "is_corporate"), ("overdraft", "has_overdraft"))
            if known[column] != row[column]
        ),
    ]


def _named[E: (AccountKind, Restriction)](names: type[E], name: str) -> E | None:
    return names.__members__.get(name.upper()) if name == name.lower() else None


def unknown_institution(routing: str) -> Refused:
    """Return the refusal for an unknown institution."""
    return Refused("unknown_institution", f"There is no institution {routing!r}. Open it first.")


def _has_own_books(routing: str) -> Refused:
    return Refused("own_books", f"{routing} keeps its own books, so it needs no accounts or originators here.")


def _unknown_account(routing: str, number: str) -> Refused:
    return Refused("unknown_account", f"{routing} has no account {number!r}. Open it first.")
