"""Consistent reads of a sharded ledger.

A strong read of an account waits for cross-shard transfers that are decided but not yet applied on its shard. It
queries each transfer's coordinator. If that has decided, the read waits until the decision is applied here. If not,
no caller can have seen an outcome yet. So a caller who has seen one half of a transfer sees the other from then on.
An instant payment's decision is sent as soon as it is made, so the read waits for the messages already sent.

Promise:    no sequence of strong reads shows one half of a transfer, or of an instant payment or its return, and
            afterwards not the other; a cut includes no received message that its sender's state has not sent, so all
            ledgers together balance with what is in flight.
Not given:  a single point in time for a lookup or list across shards: each shard responds independently.
Checked by: tests/systems/payments/routes/test_ledger_reads.py, test_shards.py
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

import msgspec
import numpy as np
from msgspec.structs import replace

from ropewalk import AtLeast
from ropewalk.core import PartitionId, VectorClock
from ropewalk.errors import NotAccepted
from ropewalk.http import CallOptions
from ropewalk.runtime import ServiceHandle, ask_all
from ropewalk.storage import STRONG
from ropewalk.systems.payments.banks.addresses import shards_of
from ropewalk.systems.payments.instant import messages as instant
from ropewalk.systems.payments.ledger.commands import QUERIES, Operation, decode_reply, encode
from ropewalk.systems.payments.ledger.layout import ID, Rows
from ropewalk.systems.payments.shards import messages as between
from ropewalk.systems.payments.shards.participant import promise_subject

_NOTHING: Final = encode(Operation.LOOKUP_ACCOUNTS, np.zeros(1, ID))
"""A very cheap query, used when only a shard's position matters."""

_REVERSED: Final = 1
_POLL_S: Final = 0.005


async def read(
    service: ServiceHandle, shard: int, query: bytes, *, terms: CallOptions, accounts: Rows | None = None
) -> tuple[bytes, VectorClock]:
    """Query one shard. A strong read of `accounts` (ID rows) first waits for their decided transfers."""
    if terms.level != STRONG or accounts is None or len(service.partitions) == 1:
        return await _read_here(service, shard, query, terms=terms)
    left_s = terms.left_s
    try:
        async with asyncio.timeout(left_s):
            return await _read_decided(service, shard, query, terms=terms, accounts=accounts)
    except TimeoutError:
        log_name = service.partitions[shard].log_name
        raise NotAccepted(
            f"{log_name} did not get the decisions of other shards within {left_s:.3g} s. Read again."
        ) from None


async def read_all(
    service: ServiceHandle, query: bytes, *, terms: CallOptions, shards: int | None = None
) -> tuple[list[bytes], VectorClock]:
    """Query all shards, or the first `shards`, concurrently. Return their responses in shard order."""

    async def ask(shard: int) -> tuple[bytes, VectorClock]:
        return await _read_here(service, shard, query, terms=terms)

    return await ask_all(service.partitions[:shards], ask)


async def read_listed(
    service: ServiceHandle, shard: int, query: bytes, *, terms: CallOptions, accounts_in: Callable[[bytes], Rows]
) -> tuple[bytes, VectorClock]:
    """Run a query that lists accounts on one shard. A strong read includes all decided transfers.

    `accounts_in` extracts the ids from the response. We know which accounts to check only after listing them, so
    there are two reads. An account opened between the two had no visible transfer when the first began.
    """
    told = await read(service, shard, query, terms=terms)
    if terms.level != STRONG or len(service.partitions) == 1:
        return told
    return await read(service, shard, query, terms=terms, accounts=accounts_in(told[0]))


async def look_up(
    service: ServiceHandle, asked: Operation, ids: Rows, *, terms: CallOptions
) -> tuple[Rows, VectorClock]:
    """Look up accounts or transfers by id (rows of ID), in order, omitting unknown ones."""
    if len(service.partitions) == 1:
        answer, token = await read(service, 0, encode(asked, ids), terms=terms)
        return decode_reply(asked, answer), token
    is_account = asked is Operation.LOOKUP_ACCOUNTS
    shards = shards_of(ids["id_high"], place_of(service))
    encode(asked, ids)

    async def find(shard: int) -> tuple[Rows, VectorClock]:
        wanted = ids[shards == shard] if is_account else ids
        if not wanted.size:
            return np.zeros(0, QUERIES[asked].answered), VectorClock()
        accounts = wanted if is_account else None
        answer, token = await read(service, shard, encode(asked, wanted), terms=terms, accounts=accounts)
        return decode_reply(asked, answer), token

    found, token = await ask_all(service.partitions, find)
    return _in_order(np.concatenate(found), ids), token


async def find_transfers(service: ServiceHandle, ids: Rows, *, terms: CallOptions) -> Sequence[Rows]:
    """Return, for each shard, the transfers with these ids (rows of ID) that it has."""
    answers, _ = await read_all(service, encode(Operation.LOOKUP_TRANSFERS, ids), terms=terms)
    return [decode_reply(Operation.LOOKUP_TRANSFERS, answer) for answer in answers]


async def list_rows(
    service: ServiceHandle, asked: Operation, chosen: Rows, *, terms: CallOptions
) -> tuple[Rows, VectorClock]:
    """Return a page of accounts or transfers from all shards, in timestamp order.

    Rows with the same timestamp as the last one are all included. A cross-shard transfer is in both shards' ledgers,
    and is listed twice.
    """
    query = encode(asked, chosen)

    async def listed(shard: int) -> tuple[bytes, VectorClock]:
        if asked is Operation.QUERY_ACCOUNTS:
            return await read_listed(service, shard, query, terms=terms, accounts_in=_accounts_in)
        return await read(service, shard, query, terms=terms)

    answers, token = await ask_all(service.partitions, listed)
    parts = [decode_reply(asked, answer) for answer in answers]
    return parts[0] if len(parts) == 1 else _page(np.concatenate(parts), chosen[0]), token


async def is_decided(service: ServiceHandle, held: between.Held, *, terms: CallOptions) -> bool:
    """Return True if a transaction's coordinator has decided it, at the read level of `terms`."""
    answer, _ = await _read_here(
        service, held.coordinator, between.encode(between.IsDecided(held.number)), terms=terms
    )
    return msgspec.msgpack.decode(answer, type=between.Outcome).is_decided


async def take_cut(service: ServiceHandle, query: bytes, terms: CallOptions) -> tuple[list[bytes], VectorClock]:
    """Query all shards at a consistent cut, in which every received message has also been sent.

    Money that has left one shard but not reached another shows as in flight in both ledgers. Raises NotAccepted if no
    consistent cut is found before the deadline.
    """
    _, token = await read_all(service, _NOTHING, terms=terms)
    asked = between.encode(between.TakeCut(query))
    while True:
        # What was seen need not be waited for. So all answer at once, and a message hardly gets from one shard to
        # another meanwhile: it would have to be written there.
        answers, token = await read_all(service, asked, terms=replace(terms, level=AtLeast(token)))
        cuts = [msgspec.msgpack.decode(answer, type=between.CutAnswer) for answer in answers]
        if _is_of_one_moment([partition.log_name for partition in service.partitions], cuts):
            return [cut.answer for cut in cuts], token
        if not terms.left_s:
            raise NotAccepted("Messages between the shards arrived while they answered. Read again.")


def _is_of_one_moment(names: Sequence[str], cuts: Sequence[between.CutAnswer]) -> bool:
    """Return True if the shards' responses form a consistent cut. `names` are their log names."""
    named = list(zip(names, cuts, strict=True))
    return all(
        there.taken.get(sender, 0) <= here.sent.get(receiver, 0)
        for sender, here in named
        for receiver, there in named
    )


def place_of(service: ServiceHandle) -> PartitionId:
    """Return a partition id of the service, for mapping keys and accounts to shards."""
    return PartitionId(service.name, 0, len(service.partitions), service.homes)


def homes_of(service: ServiceHandle) -> int:
    """Return the number of shards that have institutions, which are always the lowest-numbered shards."""
    return service.homes or len(service.partitions)


async def _read_here(
    service: ServiceHandle, shard: int, query: bytes, *, terms: CallOptions
) -> tuple[bytes, VectorClock]:
    partition = service.partitions[shard]
    told = await partition.read(query, level=terms.level, deadline_s=terms.left_s)
    return told.answer, partition.token(told.position)


async def _read_decided(
    service: ServiceHandle, shard: int, query: bytes, *, terms: CallOptions, accounts: Rows
) -> tuple[bytes, VectorClock]:
    guarded = between.encode(between.Guarded(query, accounts.tobytes()))
    first, token = await _read_here(service, shard, guarded, terms=terms)
    answer = msgspec.msgpack.decode(first, type=between.GuardedAnswer)
    has_waited = await _wait_until_done(service, shard, answer.held, terms=terms)
    if answer.has_pending:
        has_waited |= await _wait_for_halves(service, shard, terms=terms)
    return await _read_here(service, shard, query, terms=terms) if has_waited else (answer.answer, token)


async def _mail(service: ServiceHandle, shard: int, *, terms: CallOptions) -> between.CutAnswer:
    """Return a shard's counts of messages sent to and received from each other shard."""
    answer, _ = await _read_here(service, shard, between.encode(between.TakeCut(_NOTHING)), terms=terms)
    return msgspec.msgpack.decode(answer, type=between.CutAnswer)


async def _wait_until_done(
    service: ServiceHandle, shard: int, held: list[between.Held], *, terms: CallOptions
) -> bool:
    """Wait until a shard has applied the decided transactions in `held`. Return False if there are none."""
    decided = [each for each in held if await is_decided(service, each, terms=terms)]
    partition = service.partitions[shard]
    for each in decided:
        async with partition.subscribe(promise_subject(each.coordinator, each.number)) as heard:
            still = between.encode(between.Holds(each.coordinator, each.number))
            told = await partition.read(still, level=STRONG, deadline_s=terms.left_s)
            if msgspec.msgpack.decode(told.answer, type=bool):
                await heard.event(deadline_s=terms.left_s)
    return bool(decided)


async def _wait_for_halves(service: ServiceHandle, shard: int, *, terms: CallOptions) -> bool:
    """Wait until a shard has received the decisions already sent for the instant payments it holds.

    Return False if it holds funds for none.
    """
    told, _ = await _read_here(service, shard, instant.encode_query(instant.ListDeciders()), terms=terms)
    deciders = msgspec.msgpack.decode(told, type=list[int])
    names = [partition.log_name for partition in service.partitions]
    for decider in deciders:
        sent = (await _mail(service, decider, terms=terms)).sent.get(names[shard], 0)
        while (await _mail(service, shard, terms=terms)).taken.get(names[decider], 0) < sent:
            await asyncio.sleep(_POLL_S)
    return bool(deciders)


def _accounts_in(answer: bytes) -> Rows:
    return _ids(decode_reply(Operation.QUERY_ACCOUNTS, answer))


def _ids(rows: Rows) -> Rows:
    """Return the ids of accounts or transfers, as rows of ID."""
    ids = np.empty(rows.size, ID)
    ids["id_low"], ids["id_high"] = rows["id_low"], rows["id_high"]
    return ids


def _in_order(found: Rows, ids: Rows) -> Rows:
    """Return the found rows in the order of `ids`. If two shards have a transfer, use the first's."""
    wanted = np.ascontiguousarray(ids).view("V16").reshape(-1)
    place = {key: row for row, key in reversed(list(enumerate(_ids(found).view("V16").reshape(-1).tolist())))}
    return found[[place[key] for key in wanted.tolist() if key in place]]


def _page(rows: Rows, chosen: np.void) -> Rows:
    """Return the first `limit` rows by timestamp, plus ties, since the next page starts after that time."""
    is_reversed, limit = bool(chosen["flags"] & _REVERSED), int(chosen["limit"])
    order = np.argsort(rows["timestamp"], kind="stable")
    rows = rows[order[::-1] if is_reversed else order]
    if rows.size > limit:
        last = rows["timestamp"][limit - 1]
        rows = rows[rows["timestamp"] >= last if is_reversed else rows["timestamp"] <= last]
    return rows
