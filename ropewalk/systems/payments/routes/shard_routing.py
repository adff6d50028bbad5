"""Routing of ACH commands and queries to their institution's shard, and merging of lists.

A global number, such as a file's, identifies its shard: the number modulo the shard count. Only a window has the same
number on all shards. It counts as closed once all shards have closed it, and then shows its positions.

Promise:    the net positions of a window that is shown as closed sum to zero; a trial balance is a consistent cut,
            with money in flight between shards on a line of its own.
Checked by: tests/systems/payments/routes/test_ach_shards.py
"""

from collections.abc import Sequence
from http import HTTPStatus
from itertools import zip_longest
from typing import Final

import msgspec

from ropewalk.core import VectorClock
from ropewalk.http import CallOptions, Problem, bad_request
from ropewalk.runtime import ServiceHandle, ask_all
from ropewalk.systems.payments.banks.accounts import Holder
from ropewalk.systems.payments.ledger.layout import Rows, ids_of
from ropewalk.systems.payments.processing import messages as ask_for
from ropewalk.systems.payments.processing import views
from ropewalk.systems.payments.processing.calendar import MINUTE_NS
from ropewalk.systems.payments.processing.clearing_house import HOUSE
from ropewalk.systems.payments.processing.messages import AnyCommand, AnyQuery, RunWindow, encode_query
from ropewalk.systems.payments.routes.ledger_reads import homes_of, read, read_all, read_listed, take_cut
from ropewalk.systems.payments.routes.ownership import bank_of

_Listed = list[dict[str, object]]

ON_ITS_WAY: Final = "on its way"
"""The trial balance line for money that one shard has sent and another has not yet received."""


def shard_of_command(service: ServiceHandle, command: AnyCommand) -> int:
    """Return the shard that must handle a command. Raises Problem if it spans several shards."""
    match command:
        case ask_for.OpenAccounts(accounts):
            shards = sorted({service.partition_of(account.routing) for account in accounts})
            if len(shards) > 1:
                raise bad_request(
                    f"These accounts are in different shards ({shards}). Open those of each shard in a request of "
                    "their own."
                )
            return shards[0] if shards else 0
        case ask_for.DecideHeld() | ask_for.DecideHeldEntry():
            return command.held % homes_of(service)
        case ask_for.OpenInstitution() | ask_for.OpenOriginator() | ask_for.RestrictAccount() | ask_for.SetDebitCap():
            return service.partition_of(command.routing)
        case _:
            return HOUSE


async def answer_of[T](
    service: ServiceHandle, query: AnyQuery, terms: CallOptions, *, kind: type[T]
) -> tuple[T, VectorClock]:
    """Query the relevant shards and merge their results. Raises Rejected for something unknown."""
    if len(service.partitions) == 1:
        return await _one_shard(service, query, terms, shard=HOUSE, kind=kind)
    found: tuple[object, VectorClock]
    match query:
        case ask_for.GetFile() | ask_for.ListEntries():
            return await _one_shard(service, query, terms, shard=query.file % homes_of(service), kind=kind)
        case ask_for.GetReturnFile():
            return await _one_shard(service, query, terms, shard=service.partition_of(query.routing), kind=kind)
        case ask_for.GetAccount() | ask_for.GetStatement():
            return await _of_account(service, query, terms, kind=kind)
        case ask_for.ListWindows():
            found = await _windows(service, query, terms)
        case ask_for.GetWindow():
            windows, token = await _windows(service, ask_for.ListWindows(query.window - 1, 1), terms)
            if not windows:
                return await _one_shard(service, query, terms, shard=HOUSE, kind=kind)
            found = windows[0], token
        case ask_for.GetTrialBalance():
            found = await _trial_balance(service, terms)
        case ask_for.GetProgress():
            found = await progress(service, terms)
        case ask_for.ListAccounts() | ask_for.ListInstitutions():
            found = await _accounts(service, query, terms)
        case _:
            found = _listed(query, *await _all_shards(service, query, terms, kind=_Listed))
    return msgspec.convert(msgspec.to_builtins(found[0]), kind), found[1]


def _encoded(query: AnyQuery, terms: CallOptions) -> bytes:
    """Encode a query so that a limited caller sees only its own bank's objects."""
    bank = bank_of(terms.caller)
    return encode_query(query if bank is None else ask_for.OfBank(bank, query))


async def _one_shard[T](
    service: ServiceHandle, query: AnyQuery, terms: CallOptions, *, shard: int, kind: type[T]
) -> tuple[T, VectorClock]:
    answer, token = await read(service, shard, _encoded(query, terms), terms=terms)
    return msgspec.msgpack.decode(answer, type=kind), token


async def _all_shards[T](
    service: ServiceHandle, query: AnyQuery, terms: CallOptions, *, kind: type[T]
) -> tuple[list[T], VectorClock]:
    answers, token = await read_all(service, _encoded(query, terms), terms=terms, shards=homes_of(service))
    return [msgspec.msgpack.decode(answer, type=kind) for answer in answers], token


async def _of_account[T](
    service: ServiceHandle, query: ask_for.GetAccount | ask_for.GetStatement, terms: CallOptions, *, kind: type[T]
) -> tuple[T, VectorClock]:
    """Answer a query about one account, including decided cross-shard transfers (`ledger_reads`)."""
    shard = service.partition_of(query.routing)
    named = ask_for.GetAccount(query.routing, query.number)
    account, _ = await _one_shard(service, named, terms, shard=shard, kind=views.AccountView)
    ids = ids_of([int(account.ledger_id)])
    answer, token = await read(service, shard, _encoded(query, terms), terms=terms, accounts=ids)
    return msgspec.msgpack.decode(answer, type=kind), token


async def _accounts(
    service: ServiceHandle, query: ask_for.ListAccounts | ask_for.ListInstitutions, terms: CallOptions
) -> tuple[_Listed, VectorClock]:
    """List accounts with their balances, including decided cross-shard transfers (`ledger_reads`)."""
    encoded = _encoded(query, terms)

    async def listed_in(shard: int) -> tuple[bytes, VectorClock]:
        return await read_listed(service, shard, encoded, terms=terms, accounts_in=_ledger_ids)

    answers, token = await ask_all(service.partitions, listed_in)
    return _listed(query, [msgspec.msgpack.decode(answer, type=_Listed) for answer in answers], token)


def _ledger_ids(answer: bytes) -> Rows:
    return ids_of([int(str(row["ledger_id"])) for row in msgspec.msgpack.decode(answer, type=_Listed)])


def _listed(query: AnyQuery, listed: Sequence[_Listed], token: VectorClock) -> tuple[_Listed, VectorClock]:
    """Merge all shards' rows into one page, ordered by global number."""
    rows = [row for rows in listed for row in rows]
    if isinstance(query, ask_for.ListReturnFiles):
        return sorted(rows, key=lambda row: (str(row["routing"]), int(str(row["part"])))), token
    cursor = "file" if isinstance(query, ask_for.ListFiles) else "number"
    rows.sort(key=lambda row: int(str(row[cursor])))
    return rows[: getattr(query, "limit", len(rows))], token


async def _windows(
    service: ServiceHandle, query: ask_for.ListWindows, terms: CallOptions
) -> tuple[list[views.WindowView], VectorClock]:
    listed, token = await _all_shards(service, query, terms, kind=list[views.WindowView])
    return [one_window(parts) for parts in zip_longest(*listed)], token


def one_window(told: Sequence[views.WindowView | None]) -> views.WindowView:
    """Merge the shards' views of a settlement window. It is closed only if every shard has closed it."""
    parts = [part for part in told if part is not None]
    has_closed = len(parts) == len(told) and all(part.closed_ns for part in parts)
    return msgspec.structs.replace(
        parts[0],
        closed_ns=max(part.closed_ns for part in parts) if has_closed else 0,
        posted=sum(part.posted for part in parts),
        returned=sum(part.returned for part in parts),
        rejected=sum(part.rejected for part in parts),
        answers=sum(part.answers for part in parts),
        positions=[position for part in parts for position in part.positions] if has_closed else [],
    )


async def progress(service: ServiceHandle, terms: CallOptions) -> tuple[views.Progress, VectorClock]:
    """Return the outstanding ACH work across all shards, and when it is next due."""
    parts, token = await _all_shards(service, ask_for.GetProgress(), terms, kind=views.Progress)
    due = [part.next_due_ns for part in parts if part.next_due_ns is not None]
    whole = views.Progress(
        files=sum(part.files for part in parts),
        entries_to_reserve=sum(part.entries_to_reserve for part in parts),
        entries_pending=sum(part.entries_pending for part in parts),
        windows=max(part.windows for part in parts),
        windows_open=max(part.windows for part in parts) - min(part.windows - part.windows_open for part in parts),
        next_due_ns=min(due, default=None),
        next_window=max(part.next_window for part in parts),
        entries_held=sum(part.entries_held for part in parts),
    )
    return whole, token


async def window_of_all(service: ServiceHandle, command: RunWindow, terms: CallOptions) -> RunWindow:
    """Fill in a `RunWindow` command's cutoff time and first reusable window, by querying all shards.

    Raises Problem if nothing is due by then.
    """
    if homes_of(service) == 1:
        return command
    parts, _ = await _all_shards(service, ask_for.GetProgress(), terms, kind=views.Progress)
    due = [(part.next_due_ns, part.next_window) for part in parts if part.next_due_ns is not None]
    through_ns = command.through_ns or min(due, default=(0, 0))[0]
    known = [window for due_ns, window in due if due_ns // MINUTE_NS <= through_ns // MINUTE_NS]
    if not known:
        raise Problem(HTTPStatus.CONFLICT, "nothing_due", "No entry is due by then.")
    return RunWindow(through_ns, max(known))


async def _trial_balance(service: ServiceHandle, terms: CallOptions) -> tuple[views.TrialBalance, VectorClock]:
    """Return total debits and credits across all shards, at a consistent cut."""
    answers, token = await take_cut(service, _encoded(ask_for.GetTrialBalance(), terms), terms)
    parts = [msgspec.msgpack.decode(answer, type=views.TrialBalance) for answer in answers]
    lines: dict[str, views.BalanceLine] = {}
    for line in (line for part in parts for line in part.lines):
        lines[line.what] = _added(lines.get(line.what, views.BalanceLine(line.what, 0, 0, 0)), line)
    way = lines.pop(Holder.SHARD.name.lower())
    # Of what one shard has paid and another received, both sides are in the books: what is left is in neither's.
    net = way.credit_cents - way.debit_cents
    lines[ON_ITS_WAY] = views.BalanceLine(ON_ITS_WAY, way.accounts, max(-net, 0), max(net, 0))
    shown = list(lines.values())
    debits, credits = sum(line.debit_cents for line in shown), sum(line.credit_cents for line in shown)
    return views.TrialBalance(shown, debits, credits), token


def _added(one: views.BalanceLine, other: views.BalanceLine) -> views.BalanceLine:
    return views.BalanceLine(
        one.what,
        one.accounts + other.accounts,
        one.debit_cents + other.debit_cents,
        one.credit_cents + other.credit_cents,
    )
