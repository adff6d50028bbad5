"""Client functions to run a transaction, and to read several keys consistently.

    progress = await transact(node, Move("m1", "ada", "ben", 5))
    ada, ben = await read_settled(node, ["ada", "ben"])

Promise:    a commit or abort that `transact` returns is final, and every later Strong read shows it; `read_settled`
            shows all or nothing of each transaction.
Not given:  that `read_settled` succeeds while its keys keep changing, or that it notices a value that changed and
            changed back between its two reads.
Checked by: tests/coordination/transactions/test_service.py
"""

import asyncio
from collections.abc import Sequence
from typing import cast

import msgspec

from ropewalk.coordination.transactions.limits import TRANSACTIONS_PAGE_MAX
from ropewalk.coordination.transactions.messages import (
    GetTransaction,
    Identified,
    ListTransactions,
    Progress,
    Reply,
)
from ropewalk.coordination.two_phase_commit import Decision
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.core.machine import NO_ID
from ropewalk.core.transaction_parts import SUFFIX
from ropewalk.errors import NotAccepted, OutcomeUnknown, invalid
from ropewalk.http.companions import ANYBODY, call_companion, check_caller, companion_of, list_by_id, not_refused
from ropewalk.http.endpoints import CallOptions
from ropewalk.runtime.service.arguments import as_text, check_deadline
from ropewalk.runtime.service.handles import EventWatch, ServiceHandle


async def transact(node: ServiceHandle, command: msgspec.Struct, *, caller: CallOptions = ANYBODY) -> Progress:
    """Run a command as a transaction, and return when all its parts are committed or aborted.

    A retry with the same transaction id or request id returns the current state, for as long after the end as
    request ids are kept. If the deadline passes after the decision, the decision is returned.

    Rejected        nothing happened: the command is not a valid transaction, or its id was used for another
    NotAccepted     nothing happened this time
    OutcomeUnknown  it is not decided yet: retry with the same id
    """
    own = _own(node)
    check_caller(caller)
    if not hasattr(command, "id"):
        raise invalid("transaction", command, "one of the `commands` of `with_transactions`, which have an `id`")
    id_ = as_text("id", cast(Identified, command).id)
    ends_s = asyncio.get_running_loop().time() + caller.deadline_s
    async with own.at(id_).subscribe(id_) as heard:
        reply = cast(Reply, await call_companion(own, command, caller))
        progress = not_refused(reply, caller.request_id)
        if caller.request_id != NO_ID and not progress.has_ended:
            # Perhaps it was answered so long ago that it has ended since, and no event about it will come.
            progress = await transaction(node, id_)
        return await _ended(heard, progress, ends_s=ends_s)


async def transaction(node: ServiceHandle, id_: str) -> Progress:
    """Return the state of a transaction. Raises Rejected if none with this id is remembered."""
    own = _own(node)
    answered = (await own.ask(GetTransaction(id_))).value
    return not_refused(msgspec.convert(answered, cast(type[Reply], Reply)))


async def transactions(
    node: ServiceHandle, *, is_open: bool = True, after: str = "", limit: int = 100
) -> list[Progress]:
    """List open transactions, or all if `is_open` is false, in id order, starting after `after`."""
    own = _own(node)
    query = ListTransactions(is_open, after, min(limit, TRANSACTIONS_PAGE_MAX))
    return await list_by_id(own, query, Progress, limit=limit)


async def read_settled(
    node: ServiceHandle, keys: Sequence[str], *, deadline_s: float = DEADLINE_DEFAULT_S
) -> list[object]:
    """Return a consistent snapshot of `keys`, with all or nothing of each transaction.

    Reads them until two consecutive reads agree. Raises NotAccepted if that takes longer than `deadline_s`.
    """
    if isinstance(keys, str):
        raise invalid("keys", keys, "a list of keys")
    check_deadline(deadline_s)
    try:
        async with asyncio.timeout(deadline_s):
            seen, values = None, await _look(node, keys)
            while values != seen:
                seen, values = values, await _look(node, keys)
            return values
    except TimeoutError:
        raise NotAccepted(f"{', '.join(keys)} kept changing for {deadline_s} s. Read them again.") from None


def _own(node: ServiceHandle) -> ServiceHandle:
    return companion_of(node, SUFFIX, made_by="with_transactions")


async def _look(node: ServiceHandle, keys: Sequence[str]) -> list[object]:
    return [(await node.get(key)).value for key in keys]


async def _ended(heard: EventWatch, progress: Progress, *, ends_s: float) -> Progress:
    while not progress.has_ended:
        left_s = ends_s - asyncio.get_running_loop().time()
        try:
            event = await heard.event(deadline_s=left_s)
        except NotAccepted as error:
            if progress.decision is not Decision.UNDECIDED:
                return progress
            raise OutcomeUnknown(f"{progress.id} is not decided yet ({error}). Ask again with the same id.") from None
        progress = msgspec.msgpack.decode(event.event.data, type=Progress)
    return progress
