"""Read-only queries about banks, accounts and statements.

Checked by: tests/systems/payments/processing/test_machine.py
"""

from collections.abc import Iterator

import numpy as np

from ropewalk.core import PartitionId
from ropewalk.errors import Rejected
from ropewalk.systems.payments.banks import messages, views
from ropewalk.systems.payments.banks.accounts import (
    USD,
    Holder,
    Move,
    Places,
    account_id,
    lookup,
    shard_of_file,
    standing_number,
)
from ropewalk.systems.payments.banks.addresses import full_id
from ropewalk.systems.payments.banks.debit_caps import available_cents
from ropewalk.systems.payments.banks.directory import AccountKind, Restriction
from ropewalk.systems.payments.banks.limits import PAGE_MAX
from ropewalk.systems.payments.banks.state import Banks
from ropewalk.systems.payments.ledger.audit import total
from ropewalk.systems.payments.ledger.guards import NAMES_OF_SIDES
from ropewalk.systems.payments.ledger.layout import ACCOUNT_FILTER, AccountFilterFlags, Rows, TransferFlags, get, put


def answer(banks: Banks, query: messages.AnyQuery) -> object:
    """Answer a query. Raises Rejected if it names something that is not there."""
    directory = banks.directory
    match query:
        case messages.ListInstitutions(after, limit):
            return [institution_view(banks, each) for each in page(banks, len(directory.institutions), after, limit)]
        case messages.ListAccounts(after, limit):
            return account_views(banks, np.array(page(banks, directory.accounts.size, after, limit), "i8"))
        case messages.GetAccount():
            return account_views(banks, np.array([_slot(banks, query.routing, query.number)]))[0]
        case messages.ListOriginators(after, limit):
            return [originator_view(banks, each) for each in page(banks, len(directory.originators), after, limit)]
        case messages.GetStatement():
            return _statement(banks, query)
        case messages.GetTrialBalance():
            return _trial_balance(banks)


def page(banks: Banks, count: int, after: int, limit: int) -> range:
    """Return the shard-local row numbers of the page after the cursor `after`, which is a global number."""
    first = max(banks.local(after) + 1, 0)
    return range(first, min(count, first + checked_limit(limit)))


def checked_limit(limit: int) -> int:
    """Validate and return a page size. Raises Rejected if it is out of range."""
    if not 1 <= limit <= PAGE_MAX:
        raise Rejected(f"a page has 1 to {PAGE_MAX} rows, not {limit}")
    return limit


def institution_view(banks: Banks, number: int) -> views.InstitutionView:
    """Return an institution and its balances, by its shard-local number."""
    institution = banks.directory.institutions[number]
    one = np.array([number])
    settlement, clearing, suspense = (
        _owed(lookup(banks.ledger, holder, one)[0])
        for holder in (Holder.SETTLEMENT, Holder.CLEARING, Holder.SUSPENSE)
    )
    return views.InstitutionView(
        banks.number_of(number), f"{_full(banks, Holder.SETTLEMENT, number)}", institution.routing, institution.name,
        -settlement, clearing, suspense, number in banks.directory.omnibus, banks.directory.caps.get(number),
        available_cents(banks.ledger, banks.directory, number),
    )  # fmt: skip


def _owed(row: np.void) -> int:
    """Return posted credits less posted debits."""
    return get(row, "credits_posted") - get(row, "debits_posted")


def account_views(banks: Banks, slots: Places) -> list[views.AccountView]:
    """Return the accounts in these slots, with their balances."""
    rows, balances = banks.directory.accounts[slots], lookup(banks.ledger, Holder.DEPOSIT, slots)
    places = banks.ledger.slots_of(balances[["id_low", "id_high"]])
    frozen = [NAMES_OF_SIDES[banks.ledger.guards.frozen_of(place)] for place in places.tolist()]
    return [
        views.AccountView(
            number=banks.number_of(slot),
            ledger_id=f"{_full(banks, Holder.DEPOSIT, slot)}",
            routing=banks.directory.institutions[row["institution"]].routing,
            account=row["number"].decode(),
            name=banks.directory.name_of(slot),
            kind=AccountKind(row["kind"]).name.lower(),
            is_corporate=bool(row["is_corporate"]),
            overdraft=bool(row["has_overdraft"]),
            restriction=Restriction(row["restriction"]).name.lower(),
            balance_cents=_owed(balance),
            available_cents=_owed(balance) - get(balance, "debits_pending"),
            frozen=sides,
        )
        for slot, row, balance, sides in zip(slots.tolist(), rows, balances, frozen, strict=True)
    ]


def _full(banks: Banks, holder: Holder, number: int) -> int:
    """Return the global form of an account's id."""
    return full_id(account_id(holder, number), banks.place)


def _slot(banks: Banks, routing: str, number: str) -> int:
    slot = banks.directory.find_account(banks.directory.find_institution(routing), number)
    if slot < 0:
        raise Rejected(f"{routing!r} has no account {number!r}")
    return slot


def originator_view(banks: Banks, number: int) -> views.OriginatorView:
    """Return an originator by its shard-local number."""
    originator = banks.directory.originators[number]
    routing = banks.directory.institutions[originator.institution].routing
    account = banks.directory.accounts["number"][originator.account].decode()
    return views.OriginatorView(banks.number_of(number), routing, originator.company_id, originator.name, account)


def _statement(banks: Banks, query: messages.GetStatement) -> views.StatementView:
    slot = _slot(banks, query.routing, query.number)
    chosen = np.zeros(1, ACCOUNT_FILTER)
    put(chosen[0], "account_id", account_id(Holder.DEPOSIT, slot))
    chosen["timestamp_min"] = query.after + 1
    chosen["limit"] = checked_limit(query.limit)
    chosen["flags"] = AccountFilterFlags.DEBITS | AccountFilterFlags.CREDITS
    lines = _statement_lines(banks, banks.ledger.account_transfers(chosen[0]), slot)
    return views.StatementView(account_views(banks, np.array([slot]))[0], list(lines))


def _statement_lines(banks: Banks, transfers: Rows, slot: int) -> Iterator[views.StatementLine]:
    for row in transfers:
        ours = get(row, "id") >> 120 == account_id(Holder.DEPOSIT, 0) >> 120
        move = get(row, "id") >> 112 & 0xFF
        of_entry = ours and move < Move.INSTANT_OUT
        of_instant = ours and Move.INSTANT_OUT <= move <= Move.INSTANT_RETURN_IN_VOID
        leaves = get(row, "debit_account_id") == account_id(Holder.DEPOSIT, slot)
        amount = get(row, "amount")
        yield views.StatementLine(
            timestamp=int(row["timestamp"]),
            transfer_id=f"{full_id(get(row, 'id'), banks.whole, of_transfer=True)}",
            amount_cents=-amount if leaves else amount,
            pending=bool(row["flags"] & (TransferFlags.PENDING | TransferFlags.VOID_PENDING_TRANSFER)),
            what=Move(move).name.lower() if ours else f"code {row['code']}",
            file=_file_of(banks, row) if of_entry else -1,
            row=int(row["user_data_64"]) & 0xFFFFFFFF if of_entry else -1,
            uetr=_uetr(get(row, "user_data_128")) if of_instant else "",
        )


def _uetr(number: int) -> str:
    """Return a UUID as text: 8-4-4-4-12."""
    digits = f"{number:032x}"
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))


def _file_of(banks: Banks, row: np.void) -> int:
    """Return the global number of the ACH file that a transfer belongs to, possibly on another shard."""
    shard = shard_of_file(get(row, "id"))
    place = banks.place if shard < 0 else PartitionId(banks.place.service, shard, banks.place.partitions)
    return (int(row["user_data_64"]) >> 32) * place.partitions + place.partition


def _trial_balance(banks: Banks) -> views.TrialBalance:
    institutions = np.arange(len(banks.directory.institutions))
    numbers = {
        Holder.DEPOSIT: np.arange(banks.directory.accounts.size),
        Holder.SHARD: np.array([standing_number(peer, USD) for peer in range(banks.whole.partitions)]),
    }
    lines = []
    for holder in Holder:
        rows = lookup(banks.ledger, holder, numbers.get(holder, institutions))
        if holder is not Holder.SHARD or banks.whole.partitions > 1:
            debits, credits = total(rows, "debits_posted"), total(rows, "credits_posted")
            lines.append(views.BalanceLine(holder.name.lower(), rows.size, debits, credits))
    return views.TrialBalance(
        lines, sum(line.debit_cents for line in lines), sum(line.credit_cents for line in lines)
    )
