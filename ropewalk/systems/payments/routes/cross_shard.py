"""Creation of accounts and transfers across shards: split by shard, submit concurrently, and merge.

    rows ──► split by shard ──► submit to each ──► results in the order of the rows
                                      └ prepared: wait for the decision, and report it

With one shard the request goes straight there.

Promise:    each row gets a result, in order; a row that is not decided in time is OutcomeUnknown, and a retry with
            the same id gives its outcome, for ever.
Checked by: tests/systems/payments/routes/test_shards.py, test_led_anew.py
"""

import asyncio
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec
import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray

from ropewalk import AtLeast
from ropewalk.core import NO_ID, Request, VectorClock
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.http import CallOptions, submit_requests
from ropewalk.net import DEFAULT_PRIORITY, Priority
from ropewalk.runtime import ServiceHandle, merge_tokens
from ropewalk.storage import STRONG
from ropewalk.systems.payments.banks.addresses import shards_of
from ropewalk.systems.payments.ledger.commands import COMMANDS, Operation, decode, decode_reply, encode
from ropewalk.systems.payments.ledger.layout import ID, RESULT, Rows, TransferFlags
from ropewalk.systems.payments.routes.ledger_reads import find_transfers, is_decided, place_of
from ropewalk.systems.payments.shards import messages as between
from ropewalk.systems.payments.shards.coordinator import NUMBER_MASK, subject_of
from ropewalk.systems.payments.shards.sharded_ledger import check_command_at
from ropewalk.systems.payments.shards.statuses import ShardStatus

_LINKED: Final = np.uint16(TransferFlags.LINKED)
_RESOLVES: Final = np.uint16(TransferFlags.POST_PENDING_TRANSFER | TransferFlags.VOID_PENDING_TRANSFER)
_CREATE: Final = Operation.CREATE_TRANSFERS
_OPEN: Final = (ShardStatus.PREPARED, ShardStatus.EXISTS_UNDECIDED)

_AGAIN_S: Final = 0.05
"""The delay before retrying a shard that has no leader."""


def waits(request_id: bytes, *, deadline_s: float, priority: Priority = DEFAULT_PRIORITY) -> CallOptions:
    """Return the call options for a command that must finish within `deadline_s` from now."""
    return CallOptions.within(deadline_s, request_id=request_id, priority=priority)


class _Part(NamedTuple):
    """A request's rows for one shard: their indexes in the request, and the command that sends them.

    `subject` is the subject of the events that report cross-shard decisions, or empty if no other shard is involved.
    """

    shard: int
    places: NDArray[np.int64]
    command: bytes
    subject: str


async def create(service: ServiceHandle, command: bytes, terms: CallOptions) -> tuple[Rows, VectorClock]:
    """Run an encoded command that creates accounts or independent transfers. Return one RESULT each."""
    if len(service.partitions) == 1:
        return await _submit(service, 0, command, terms=terms)
    asked, rows = decode(command, COMMANDS)
    place = place_of(service)
    if asked is Operation.CREATE_ACCOUNTS:
        shards = shards_of(rows["id_high"], place)
    else:
        shards = await _payers(service, rows, terms)
    # What names no shard is refused by whichever is asked.
    shards = np.maximum(shards, 0)
    _check_chains(rows, shards)
    parts = []
    for shard in np.unique(shards).tolist():
        places = np.flatnonzero(shards == shard)
        some = rows[places]
        leaves = asked is _CREATE and (shards_of(some["credit_account_id_high"], place) != shard).any()
        subject = subject_of(some) if leaves else ""
        parts.append(_Part(shard, places, encode(asked, some), subject))
    return await _all(service, parts, count=rows.size, terms=terms)


async def create_together(service: ServiceHandle, command: bytes, terms: CallOptions) -> tuple[Rows, VectorClock]:
    """Create transfers atomically, and return one RESULT each."""
    _, rows = decode(command, {_CREATE: COMMANDS[_CREATE]})
    if len(service.partitions) == 1:
        chain = rows.copy()
        chain["flags"][:-1] |= _LINKED
        return await _submit(service, 0, encode(_CREATE, chain), terms=terms)
    shard = max(int(shards_of(rows["debit_account_id_high"][:1], place_of(service))[0]), 0)
    together = between.encode(between.CreateTogether(rows.tobytes()))
    return await _one(service, _Part(shard, np.arange(rows.size), together, subject_of(rows)), terms)


def _check_chains(rows: Rows, shards: NDArray[np.int64]) -> None:
    """Raise Rejected if a linked chain spans shards, since each would see only a part of it."""
    torn = np.flatnonzero((rows["flags"][:-1] & _LINKED != 0) & (shards[:-1] != shards[1:]))
    if torn.size:
        row = int(torn[0])
        raise Rejected(
            f"Rows {row} and {row + 1} are linked, but are for shards {shards[row]} and {shards[row + 1]}. "
            "Linked rows must be in one shard. To create transfers in several shards all or none, "
            "use `together` and no flags."
        )


async def _payers(service: ServiceHandle, rows: Rows, terms: CallOptions) -> NDArray[np.int64]:
    """Return each transfer's shard: that of its debit account, or of the pending transfer it resolves."""
    shards = shards_of(rows["debit_account_id_high"], place_of(service))
    names_none = (rows["debit_account_id_low"] == 0) & (rows["debit_account_id_high"] == 0)
    places = np.flatnonzero((rows["flags"] & _RESOLVES != 0) & names_none)
    if places.size:
        ids = np.zeros(places.size, ID)
        ids["id_low"], ids["id_high"] = rows["pending_id_low"][places], rows["pending_id_high"][places]
        shards[places] = 0
        for shard, found in enumerate(await find_transfers(service, ids, terms=replace(terms, level=STRONG))):
            known = set(found[["id_low", "id_high"]].tolist())
            shards[places[[each in known for each in ids[["id_low", "id_high"]].tolist()]]] = shard
    return shards


async def _all(
    service: ServiceHandle, parts: list[_Part], *, count: int, terms: CallOptions
) -> tuple[Rows, VectorClock]:
    """Send all parts concurrently and merge the results. Send nothing if any part is invalid."""
    for part in parts if len(parts) > 1 else ():
        check_command_at(replace(place_of(service), partition=part.shard), part.command)
    async with asyncio.TaskGroup() as tasks:
        sent = [tasks.create_task(_tried(service, part, terms)) for part in parts]
    results = np.zeros(count, RESULT)
    tokens: list[VectorClock] = []
    failed: list[RopewalkError] = []
    for part, answer in zip(parts, [task.result() for task in sent], strict=True):
        if isinstance(answer, RopewalkError):
            failed.append(answer)
        else:
            results[part.places] = answer[0]
            tokens.append(answer[1])
    if failed and tokens:
        raise OutcomeUnknown(f"Some rows took effect, and some did not. Send all of them again ({failed[0]}).")
    if failed:
        raise next((each for each in failed if isinstance(each, OutcomeUnknown)), failed[0])
    return results, merge_tokens(tokens)


async def _tried(service: ServiceHandle, part: _Part, terms: CallOptions) -> tuple[Rows, VectorClock] | RopewalkError:
    try:
        return await _one(service, part, terms)
    except RopewalkError as error:
        return error


async def _one(service: ServiceHandle, part: _Part, terms: CallOptions) -> tuple[Rows, VectorClock]:
    """Send one shard's rows, and return their results once all are decided."""
    if not part.subject:
        return await _submit(service, part.shard, part.command, terms=terms)
    partition = service.partitions[part.shard]
    async with partition.subscribe(part.subject) as heard:
        results, token = await _submit(service, part.shard, part.command, terms=terms)
        with suppress(NotAccepted):
            while (waiting := results["status"] == ShardStatus.PREPARED).any():
                first = between.Held(part.shard, int(results["reserved"][waiting][0]))
                # A request that is repeated gets its first answer: what that began may have been decided long ago.
                is_over = terms.request_id != NO_ID and await is_decided(
                    service, first, terms=replace(terms, level=AtLeast(token))
                )
                event = await heard.event(deadline_s=0 if is_over else terms.left_s)
                _take_decision(results, msgspec.msgpack.decode(event.event.data, type=between.Decided))
                token = token.merged(partition.token(heard.position))
    if np.isin(results["status"], _OPEN).any():
        results, token = await _ask_until_decided(service, part, replace(terms, request_id=NO_ID))
    results["reserved"] = 0
    return results, token


def _take_decision(results: Rows, decided: between.Decided) -> None:
    """Copy a cross-shard transaction's final statuses into the results of its rows, if any."""
    of_transaction = results["reserved"] == decided.number & NUMBER_MASK
    if of_transaction.any():
        results["status"][of_transaction] = np.frombuffer(decided.statuses, "u4")


async def _ask_until_decided(service: ServiceHandle, part: _Part, terms: CallOptions) -> tuple[Rows, VectorClock]:
    """Resend one shard's rows until all its transfers are decided, across leader changes.

    Transfers are deduplicated by id. Raises OutcomeUnknown if the caller's deadline passes.
    """
    while terms.left_s:
        partition = service.partitions[part.shard]
        try:
            newest = (await partition.read_events(None)).last
            results, token = await _submit(service, part.shard, part.command, terms=terms)
            if not np.isin(results["status"], _OPEN).any():
                return results, token
            # Rejected if so many events came meanwhile that the first is gone: the decision may be among them.
            with suppress(Rejected):
                await partition.read_events(newest, limit=1, wait_s=terms.left_s)
        except NotAccepted, OutcomeUnknown:
            await asyncio.sleep(min(_AGAIN_S, terms.left_s))
    raise OutcomeUnknown("Not all transfers are decided yet. Ask again with the same ids.")


async def _submit(
    service: ServiceHandle, shard: int, command: bytes, *, terms: CallOptions
) -> tuple[Rows, VectorClock]:
    """Submit a command and return a writable copy of its results.

    Raises Problem if its request id was used for another command.
    """
    request = Request(terms.request_id, command)
    reply, token = await submit_requests(
        service, shard, [request], deadline_s=terms.left_s, priority=terms.priority, caller=terms.caller
    )
    return decode_reply(_CREATE, reply).copy(), token
