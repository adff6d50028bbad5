"""Enrichment of statement lines with counterparty names and remittance information.

    line of an instant payment ─► its message, in the account's shard
    line of an ACH entry       ─► its file, in the shard that stores it
    line of a card payment     ─► its merchant, in the account's shard

Not given:  the details of an ACH entry whose file's shard does not respond in time: they are left empty.
Checked by: tests/systems/payments/routes/test_statements.py, test_ach_shards.py
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from ropewalk.errors import NotAccepted
from ropewalk.http import CallOptions, deadline_after
from ropewalk.runtime import ServiceHandle, ask_each
from ropewalk.systems.payments.banks.views import AccountView, StatementLine, StatementView
from ropewalk.systems.payments.cards import commands as cards
from ropewalk.systems.payments.cards.postings import message_key
from ropewalk.systems.payments.instant import messages as instant
from ropewalk.systems.payments.iso20022.model import CreditTransfer
from ropewalk.systems.payments.processing.messages import GetPurposes, encode_query
from ropewalk.systems.payments.processing.views import PurposeView
from ropewalk.systems.payments.routes.ledger_reads import homes_of, read

_WAITS_S: Final = 1.0
"""How long a statement waits for details from other shards, within the caller's deadline."""

_ASKED_MAX: Final = 100
"""Payments per query. Each may be in a different blob, so this keeps a query to milliseconds."""


async def with_purposes(service: ServiceHandle, statement: StatementView, *, terms: CallOptions) -> StatementView:
    """Return the statement with counterparties, ids and remittance added where they are known."""
    account = statement.account
    transfers = await _transfers(service, statement, terms=terms)
    purposes = await _purposes(service, statement.lines, terms=terms)
    merchants = await _merchants(service, statement, terms=terms)

    def told(line: StatementLine) -> StatementLine:
        if line.transfer_id in merchants:
            return msgspec.structs.replace(line, party=merchants[line.transfer_id])
        if transfer := _transfer_of(line, transfers.get(line.uetr, []), account):
            return _of_transfer(line, transfer, account)
        if (line.file, line.row) in purposes:
            return _of_entry(line, purposes[line.file, line.row], account)
        return line

    return msgspec.structs.replace(statement, lines=[told(line) for line in statement.lines])


def _some[T](asked: list[T]) -> Iterator[list[T]]:
    """Split a list into chunks of `_ASKED_MAX`."""
    for start in range(0, len(asked), _ASKED_MAX):
        yield asked[start : start + _ASKED_MAX]


async def _transfers(
    service: ServiceHandle, statement: StatementView, *, terms: CallOptions
) -> dict[str, list[CreditTransfer]]:
    shard = service.partition_of(statement.account.routing)
    found: dict[str, list[CreditTransfer]] = {}
    for asked in _some(sorted({line.uetr for line in statement.lines} - {""})):
        answer, _ = await read(service, shard, instant.encode_query(instant.GetMessages(asked)), terms=terms)
        for each in msgspec.msgpack.decode(answer, type=list[CreditTransfer]):
            found.setdefault(each.uetr, []).append(each)
    return found


async def _merchants(service: ServiceHandle, statement: StatementView, *, terms: CallOptions) -> dict[str, str]:
    """Return the merchants of a statement's card payments, by transfer id."""
    keys = {
        line.transfer_id: key.to_bytes(16, "big")
        for line in statement.lines
        if line.what.startswith("card_") and (key := message_key(int(line.transfer_id))) is not None
    }
    if not keys:
        return {}
    query = cards.encode_query(cards.GetMerchants(list(keys.values())))
    answer, _ = await read(service, service.partition_of(statement.account.routing), query, terms=terms)
    return dict(zip(keys, msgspec.msgpack.decode(answer, type=list[str]), strict=True))


async def _purposes(
    service: ServiceHandle, lines: Sequence[StatementLine], *, terms: CallOptions
) -> dict[tuple[int, int], PurposeView]:
    """Query the shards of these lines' files concurrently, omitting results that don't arrive in time."""
    found: dict[tuple[int, int], PurposeView] = {}
    entries = sorted({(line.file, line.row) for line in lines if line.file >= 0})
    ends_s = deadline_after(_WAITS_S)
    waits = msgspec.structs.replace(terms, until_s=min(terms.until_s or ends_s, ends_s))
    homes = homes_of(service)

    async def ask(shard: int) -> None:
        there = [entry for entry in entries if entry[0] % homes == shard]
        with suppress(NotAccepted):
            for asked in _some(there):
                answer, _ = await read(service, shard, encode_query(GetPurposes(asked)), terms=waits)
                views = msgspec.msgpack.decode(answer, type=list[PurposeView])
                found.update({(view.file, view.row): view for view in views})

    await ask_each(service.partitions[:homes], ask)
    return found


def _transfer_of(line: StatementLine, transfers: list[CreditTransfer], account: AccountView) -> CreditTransfer | None:
    """Choose a line's payment among those that share its UETR. Return None in case of doubt."""
    own = [it for it in transfers if account.routing in (it.debtor_agent.routing, it.creditor_agent.routing)]
    if len(own) > 1 and "return" not in line.what:
        own = [each for each in own if each.amount.minor == abs(line.amount_cents)]
    return own[0] if len(own) == 1 else None


def _of_transfer(line: StatementLine, transfer: CreditTransfer, account: AccountView) -> StatementLine:
    pays = transfer.debtor_agent.routing == account.routing
    # Between two banks the number says nothing: an omnibus account stands for all its bank's customers.
    if transfer.debtor_agent.routing == transfer.creditor_agent.routing:
        pays = transfer.debtor.account == account.account
    return msgspec.structs.replace(
        line,
        party=(transfer.creditor if pays else transfer.debtor).name,
        end_to_end_id=transfer.end_to_end_id,
        remittance=transfer.remittance,
        structured=transfer.structured,
    )


def _of_entry(line: StatementLine, purpose: PurposeView, account: AccountView) -> StatementLine:
    is_individual = (purpose.routing, purpose.account) == (account.routing, account.account)
    return msgspec.structs.replace(
        line,
        party=purpose.company if is_individual else purpose.individual,
        end_to_end_id=purpose.individual_id,
        remittance=purpose.remittance,
    )
