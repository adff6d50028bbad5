"""HTTP routes for account limits and freezes, transfer reversals, and their audit journal.

Checked by: tests/systems/payments/routes/test_controls.py
"""

import asyncio
from contextlib import suppress
from http import HTTPStatus
from typing import Annotated, Final, cast

import msgspec

from ropewalk.core import Paged, page_of, page_type
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.http import (
    CallOptions,
    EncodedRouter,
    Problem,
    after_number,
    bad_request,
    check_page,
    not_found,
    operations_of,
)
from ropewalk.runtime import Reply, ServiceHandle
from ropewalk.storage import STRONG, Seal
from ropewalk.systems.payments.banks.addresses import shard_of
from ropewalk.systems.payments.controls import messages as ask_for
from ropewalk.systems.payments.controls.journal import entry_of, number_of
from ropewalk.systems.payments.ledger.layout import get, ids_of
from ropewalk.systems.payments.ledger.records import Decimal
from ropewalk.systems.payments.ledger.statuses import TransferStatus
from ropewalk.systems.payments.routes.ledger_reads import find_transfers, homes_of, place_of
from ropewalk.systems.payments.routes.ownership import BY_ROUTING
from ropewalk.systems.payments.routes.requests import ACCOUNT, ROUTING, number
from ropewalk.systems.payments.shards.coordinator import DECIDED
from ropewalk.systems.payments.shards.messages import Decided
from ropewalk.systems.payments.shards.statuses import ShardStatus

_AGAINST: Final = ("frozen", "not_frozen", *[each.name.lower() for each in (*TransferStatus, *ShardStatus)])
_CONTROLS: Final = EncodedRouter(
    ask_for.encode,
    reply=ask_for.AnyReply,
    key="routing",
    statuses=dict.fromkeys(_AGAINST, HTTPStatus.CONFLICT),
    meanings={
        "id": "Id of the transfer, as a decimal number.",
        "routing": ROUTING.summary,
        "number": ACCOUNT.summary,
    },
    group="controls",
    usual_statuses=True,
    read_needs="audit",
    write_needs="operate",
)
_ACCOUNT: Final = "/institutions/{routing}/accounts/{number}"
_POLL_S: Final = 0.01
_Limit = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class Reason(msgspec.Struct, frozen=True):
    """The person who changes an account, and the reason."""

    who: str
    why: str
    routing: str = ""
    number: str = ""


class Freezing(msgspec.Struct, frozen=True):
    """A freeze of an account, with who makes it and why. `sides` is debits, credits or both."""

    who: str
    why: str
    sides: str = "both"
    routing: str = ""
    number: str = ""


class AccountLimits(msgspec.Struct, frozen=True):
    """Limits on money leaving an account, per payment and in any 24 hours. Zero means no limit."""

    who: str
    why: str
    transfer_cents: _Limit = 0
    day_cents: _Limit = 0
    day_count: _Limit = 0
    routing: str = ""
    number: str = ""


class Reversal(msgspec.Struct, frozen=True):
    """A reversal of a transfer, with who makes it and why. An amount of zero means all that remains.

    Each `reference` moves money once, however often it is sent. With `from_suspense` the payee's bank pays if the
    payee can't. If transfers in several shards have the id, `payee` is the ledger id of the credited account.
    """

    who: str
    why: str
    amount: Decimal = "0"
    reference: str = ""
    from_suspense: bool = False
    id: str = ""
    payee: Decimal | None = None


class ControlsAsked(Paged, frozen=True):
    """List the audit journal of limits, freezes and reversals, optionally for one account."""

    routing: str = ""
    number: str = ""


async def _reverse(service: ServiceHandle, asked: Reversal, terms: CallOptions) -> Reply:
    transfer, amount = number(asked.id, "id", bits=128), number(asked.amount, "amount", bits=63)
    command = ask_for.Reverse(
        asked.who, asked.why, f"{transfer}", amount, asked.reference, from_suspense=asked.from_suspense
    )
    payee = None if asked.payee is None else number(asked.payee, "payee", bits=128)
    shard = await _payee_of(service, transfer, payee, terms)
    if len(service.partitions) == 1:
        return await _CONTROLS.submit(service, command, terms, partition=shard)
    partition = service.partitions[shard]
    last_event = (await partition.read_events(None)).last
    reply = await _CONTROLS.submit(service, command, terms, partition=shard)
    made_id = cast(ask_for.Controlled, reply.value).made_id
    query = ask_for.encode(ask_for.GetReversalState(made_id))
    while left_s := terms.left_s:
        try:
            answer = await partition.read(query, level=STRONG, deadline_s=left_s)
        except NotAccepted:
            pass
        else:
            state = msgspec.msgpack.decode(answer.answer)
            if state == "posted":
                return Reply(reply.value, reply.token.merged(partition.token(answer.position)))
            if state == "failed":
                raise await _failure(service, shard, made_id, after=last_event)
        await asyncio.sleep(_POLL_S)
    raise OutcomeUnknown(f"Transfer {made_id}, which sends the money back, is not decided yet.")


async def _failure(service: ServiceHandle, shard: int, made_id: str, *, after: int) -> Problem:
    """Describe a failed cross-shard reversal, with its reason if the decision follows the event `after`."""
    partition, wanted = service.partitions[shard], (DECIDED, f"{int(made_id):032x}")
    with suppress(Rejected, NotAccepted):
        last = (await partition.read_events(None)).last
        while after < last and (events := (await partition.read_events(after)).events):
            for event in (each.event for each in events):
                if (event.kind, event.subject) == wanted:
                    code = int.from_bytes(msgspec.msgpack.decode(event.data, type=Decided).statuses, "little")
                    status = ShardStatus(code) if code in set(ShardStatus) else TransferStatus(code)
                    return Problem(HTTPStatus.CONFLICT, status.name.lower(), f"Not reversed. {status.meaning}")
            after = events[-1].number
    detail = "Not reversed: the payer's shard refused the money, or did not answer. Try again with a new request."
    return Problem(HTTPStatus.CONFLICT, "not_reversed", detail)


async def _payee_of(service: ServiceHandle, transfer: int, payee: int | None, terms: CallOptions) -> int:
    """Return the shard of a transfer's payee. Raises Problem if the id is unknown or ambiguous."""
    found = await find_transfers(service, ids_of([transfer]), terms=terms)
    payees = {(get(row, "debit_account_id"), get(row, "credit_account_id")) for rows in found for row in rows}
    payees = {ends for ends in payees if payee in (None, ends[1])}
    if not payees:
        raise not_found(f"There is no transfer {transfer}{'' if payee is None else f' to {payee}'}.")
    if len(payees) > 1:
        detail = f"{len(payees)} shards have a transfer with the id {transfer}."
        choices = " or ".join(sorted(f"{credited}" for _, credited in payees))
        raise Problem(HTTPStatus.CONFLICT, "several", f"{detail} Name its `payee` (--payee): {choices}.")
    return shard_of(payees.pop()[1], place_of(service))


async def _list(service: ServiceHandle, asked: ControlsAsked, terms: CallOptions) -> Reply:
    check_page(asked)
    if bool(asked.routing) != bool(asked.number):
        raise bad_request("Use both routing and number to name an account, or neither to list everything.")
    after, after_ns = after_number(asked), None
    if asked.after:
        # Shards have their own numbers, and the rows are in the order of time: look up when the last one was done.
        after_ns = await _time_of(service, after, terms)
    query = ask_for.ListControls(after, asked.limit, asked.routing, asked.number, after_ns)
    rows, token = await _CONTROLS.ask(service, query, terms, answer=list[ask_for.ControlView])
    return Reply(page_of(sorted(rows, key=lambda row: (row.time_ns, row.number)), asked, cursor="number"), token)


async def _seals(service: ServiceHandle, asked: ask_for.GetSeal, terms: CallOptions) -> Reply:
    return Reply(*await _CONTROLS.ask_all(service, asked, terms, answer=Seal))


async def _time_of(service: ServiceHandle, control: int, terms: CallOptions) -> int | None:
    """Return the time of the audit journal entry with this number, or None."""
    shard, entry = entry_of(control, homes=homes_of(service))
    if shard >= len(service.partitions):
        return None
    place = msgspec.structs.replace(place_of(service), partition=shard)
    before = ask_for.ListControls(number_of(entry - 1, place), 1)
    found, _ = await _CONTROLS.ask(service, before, terms, answer=list[ask_for.ControlView], partition=shard)
    return next((row.time_ns for row in found if row.number == control), None)


SET_LIMITS: Final = _CONTROLS.command(
    f"{_ACCOUNT}/limits", "Limit the money that leaves an account, for one payment and in 24 hours", AccountLimits,
    answer=ask_for.Controlled, to_command=ask_for.SetLimits, method="PUT", owner=BY_ROUTING,
)  # fmt: skip
FREEZE: Final = _CONTROLS.command(
    f"{_ACCOUNT}/freeze", "Freeze an account, or one side of it", Freezing,
    answer=ask_for.Controlled, to_command=ask_for.Freeze, owner=BY_ROUTING,
)  # fmt: skip
UNFREEZE: Final = _CONTROLS.command(
    f"{_ACCOUNT}/unfreeze", "End the freeze of an account", Reason,
    answer=ask_for.Controlled, to_command=ask_for.Unfreeze, owner=BY_ROUTING,
)  # fmt: skip
REVERSE: Final = _CONTROLS.endpoint(
    "/ledger/transfers/{id}/reversal", "Return the money of a transfer, or part of it", Reversal,
    answer=ask_for.Controlled, handler=_reverse, method="POST",
)  # fmt: skip
GET_CONTROLS: Final = _CONTROLS.query(
    f"{_ACCOUNT}/controls", "Show the limits and the freeze of an account, and how much of the limits is used",
    ask_for.GetAccountControls, answer=ask_for.AccountControls, needs="read", owner=BY_ROUTING,
)  # fmt: skip
LIST_CONTROLS: Final = _CONTROLS.endpoint(
    "/controls", "List limits, freezes and reversals, with who and why, oldest first", ControlsAsked,
    answer=page_type(ask_for.ControlView, "ControlPage"), handler=_list, owner=BY_ROUTING,
    meanings={"routing": "Only changes to accounts of this institution; needs `number`."},
)  # fmt: skip
GET_SEALS: Final = _CONTROLS.endpoint(
    "/controls/seals",
    "Show how many controls each shard has, and their seal. Keep the seal to prove later that none has changed",
    ask_for.GetSeal, answer=list[Seal], handler=_seals,
)  # fmt: skip

CONTROL_OPERATIONS: Final = operations_of(_CONTROLS.endpoints)
