"""Strong reads that include every decided transaction, for services that take part in transactions.

A read that meets a hold queries the coordinator. If the transaction is decided, the read waits until its own
partition has applied the decision. If not, no client can have seen an outcome yet, and the hold is returned as it is.

Promise:    a client that has seen a transaction's effect at one key then sees it at every other, by `Node.get`,
            `Node.ask` and over HTTP.
Not given:  a snapshot across two separate reads: use `read_settled` for that.
Checked by: tests/coordination/transactions/test_service.py
"""

import asyncio
from collections.abc import Sequence
from typing import cast

import msgspec

from ropewalk.coordination.transactions.messages import GetTransaction, Progress, Reply
from ropewalk.coordination.two_phase_commit import Decision
from ropewalk.core.chain import Position
from ropewalk.core.keyed import GUARDED, Guarded
from ropewalk.errors import NotAccepted
from ropewalk.runtime.service.extensions import READ_DECIDED
from ropewalk.runtime.service.handles import PartitionHandle, ReadAnswer, ServiceHandle
from ropewalk.runtime.service.service import Service
from ropewalk.storage.ports.read_levels import STRONG, AtLeast, ReadLevel


def coordinates(service: Service) -> bool:
    """Return True if the service is a coordinator added by `with_transactions`."""
    return READ_DECIDED.of(service) is not None


async def read_decided(
    partition: PartitionHandle, query: bytes, *, coordinators: Sequence[ServiceHandle], deadline_s: float
) -> ReadAnswer:
    """Answer a query once the partition has applied every decided transaction that holds its data."""
    loop = asyncio.get_running_loop()
    ends_s = loop.time() + deadline_s
    looked, position = await _look(partition, query, STRONG, deadline_s=deadline_s)
    awaited = [
        id_
        for id_ in looked.held
        for each in coordinators
        if await _is_decided(each, id_, deadline_s=ends_s - loop.time())
    ]
    while still := [id_ for id_ in looked.held if id_ in awaited]:
        later = AtLeast(partition.token(Position(position + 1)))
        try:
            looked, position = await _look(partition, query, later, deadline_s=ends_s - loop.time())
        except NotAccepted as error:
            what = f"{', '.join(still)} is decided, but has not reached {partition.log_name}"
            raise NotAccepted(f"{what} within {deadline_s} s. Read again ({error}).") from None
    return ReadAnswer(looked.answer, position)


async def _look(
    partition: PartitionHandle, query: bytes, level: ReadLevel, *, deadline_s: float
) -> tuple[Guarded, Position]:
    told = await partition.read(GUARDED + query, level=level, deadline_s=deadline_s)
    return msgspec.msgpack.decode(told.answer, type=Guarded), told.position


async def _is_decided(own: ServiceHandle, id_: str, *, deadline_s: float) -> bool:
    told = (await own.ask(GetTransaction(id_), deadline_s=deadline_s)).value
    reply = msgspec.convert(told, cast(type[Reply], Reply))
    # What is held is remembered: one that is not there is another coordinator's.
    return isinstance(reply, Progress) and reply.decision is not Decision.UNDECIDED
