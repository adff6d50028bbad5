"""Adds atomic transactions across keys in different partitions to a service.

    bank = with_transactions(bank, commands=Move, parts=parts_of)
    POST /transactions/Move {"id": "m1", "source": "ada", …}

Transactions have logs of their own, `bank-transactions`, on the same engine.

Checked by: tests/coordination/transactions/test_service.py, tests/coordination/transactions/test_routes.py
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial, reduce
from operator import or_
from typing import Final, Union, cast

import msgspec

from ropewalk.coordination.admin_routes import ID, ById, restricted
from ropewalk.coordination.transactions.client import transact, transaction, transactions
from ropewalk.coordination.transactions.limits import TRANSACTION_TIMEOUT_S, TRANSACTIONS_PAGE_MAX
from ropewalk.coordination.transactions.machine import VERSION, WAITS_FOR_RESUME, Rules, answer, apply, check, planned
from ropewalk.coordination.transactions.messages import (
    Ask,
    Expire,
    Forget,
    Identified,
    Part,
    Planned,
    Progress,
    Query,
    Reply,
    Transaction,
)
from ropewalk.coordination.transactions.strong_reads import read_decided
from ropewalk.core.callers import Permission
from ropewalk.core.codec import decode_value, encode_message
from ropewalk.core.effects import Replied
from ropewalk.core.pagination import Page, next_after, page_type
from ropewalk.core.transaction_parts import SUFFIX
from ropewalk.errors import Rejected
from ropewalk.http.companions import neighbours_of, with_companions
from ropewalk.http.endpoints import CallOptions, operations_of
from ropewalk.http.router import Router, check_limit
from ropewalk.http.typed_routes import members
from ropewalk.runtime.replicas.features import refuse_apps
from ropewalk.runtime.service.arguments import check_whole
from ropewalk.runtime.service.definitions import SECONDS_MAX, check_functions
from ropewalk.runtime.service.extensions import PLAN, READ_DECIDED, extend
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.operations import WRITE_PARAMETERS, Operation
from ropewalk.runtime.service.retained_data import INVENTORY, expiring_values
from ropewalk.runtime.service.service import Service
from ropewalk.storage.indexes.event_history import UNTIL_READ

_S: Final = 10**9


def with_transactions[T: Identified](
    service: Service,
    *,
    commands: object,
    parts: Callable[[T], Sequence[Part]],
    timeout_s: int = TRANSACTION_TIMEOUT_S,
    others: Sequence[Service] = (),
    partitions: int | None = None,
    needs: Permission | None = None,
) -> Service:
    """Return the service with a transaction coordinator as a companion, and routes under /transactions.

    `commands` are the transaction commands, each with an `id`. `parts` splits a command into parts, at most one per
    key; otherwise the transaction is refused. `others` are further participating services, which run as companions.
    `timeout_s` limits the wait for votes. `partitions` is the coordinator's partition count, by default the
    service's. After splitting the service, pass the original count.

    Under access control, `needs` is the permission to start one. It defaults to `write`, or to the
    service's `needs` if that closes all its commands to clients.

    Raises Rejected if a participant has no `held_by`, because a Strong read could then show half a transaction.
    """
    refuse_apps("Use a plain command: it is atomic across partitions.", service, *others, as_services=True)
    for each in (service, *others):
        if not each.has_holds:
            raise Rejected(f"{each.name} needs `held_by`, which names the transactions that hold a value.")
    check_functions(f"the transactions of {service.name}", parts=parts)
    check_whole("timeout_s", timeout_s, least=0, most=SECONDS_MAX)
    rules = Rules(service.name, parts, neighbours_of([service, *others]), timeout_s * _S)
    readable = {
        name: reduce(or_, [kind for kind in each.kinds if kind is not Replied])
        for name, each in rules.neighbours.items()
        if each.kinds
    }
    kinds = tuple(kind for _, kind in members(commands))

    def plan(command: T) -> Planned | None:
        # What is no transaction is refused by who reads it.
        if not isinstance(command, kinds):
            return None
        try:
            command = decode_value(encode_message(command), type(command))
        except ValueError, RecursionError:
            return None
        found = planned(command, rules)
        why_not = _unreadable(found, readable)
        return Planned(found.id, found.request, (), why_not) if why_not else found

    own = Service.keyed(
        f"{service.name}{SUFFIX}",
        commands=Union[cast(type, commands), Planned],  # noqa: UP007
        messages=Ask | Expire | Forget,
        value=Transaction,
        reply=Reply,
        queries=Query,
        apply=partial(apply, rules=rules),
        answer=answer,
        check=check,
        rewound=_rewound,
        version=VERSION,
        holds_timers_from=WAITS_FOR_RESUME,
        events_kept=UNTIL_READ,
        key=lambda message: cast(Identified, message).id,
        partitions=partitions or service.partitions,
    )
    inventory = expiring_values("finished transactions", timer=Forget, value=Transaction)
    own = extend(own, INVENTORY.to(inventory), PLAN.to(plan), READ_DECIDED.to(read_decided))
    operations = restricted(transaction_operations(commands), [service, *others], needs)
    return extend(with_companions(service, *others, own), operations=operations)


def _rewound(transaction: Transaction, by_ns: int) -> Transaction:
    commit = msgspec.structs.replace(transaction.commit, deadline_ns=max(0, transaction.commit.deadline_ns - by_ns))
    return msgspec.structs.replace(transaction, commit=commit)


def _unreadable(plan: Planned, readable: Mapping[str, object]) -> str:
    """Return why a participant can't decode its part's commands, or an empty string if all can.

    This is checked in advance, because after the decision an undecodable command would stop the participant.
    """
    for part in plan.parts:
        if part.service not in readable:
            continue
        try:
            for command in (part.hold, part.commit, part.abort):
                decode_value(command, readable[part.service])
        except (ValueError, RecursionError) as error:
            return f"{part.service} can't read a command that `parts` returned for {part.key!r}: {error}"
    return ""


# The HTTP routes of transactions.
#
#     POST /transactions/Move {"id": "m1", …}    run one; the response has the decision, and why it aborted
#     GET  /transactions/m1                      get its state
#     GET  /transactions?open=true&after=&limit= list open transactions, or all that are retained

_MEANINGS: Final = {
    **ID,
    "open": "true (the default) lists only those that have not ended.",
    "after": "List only ids after this one.",
    "limit": f"How many to list, up to {TRANSACTIONS_PAGE_MAX}.",
}


class _Filter(msgspec.Struct, frozen=True):
    open: bool = True
    after: str = ""
    limit: int = 100


def transaction_operations(commands: object) -> Iterator[Operation]:
    """Yield the HTTP operations of transactions: one POST per command, and two GETs."""
    router = Router(
        meanings=_MEANINGS,
        read_terms=(),
        write_terms=WRITE_PARAMETERS,
        empty_body=b"",
        read_needs="read",
        write_needs="write",
    )
    for name, kind in members(commands):
        summary = f"Do all parts of {name}, or none: once for each id"
        router.endpoint(f"/transactions/{name}", summary, kind, handler=_begin, method="POST")
    router.endpoint("/transactions/{id:path}", "The state of a transaction", handler=_show)
    summary = "List transactions that have not ended, or all that are remembered"
    router.endpoint("/transactions", summary, answer=page_type(Progress, "TransactionPage"), handler=_list)
    yield from operations_of(router.endpoints)


async def _begin(node: ServiceHandle, command: msgspec.Struct, terms: CallOptions) -> Progress:
    return await transact(node, command, caller=terms)


async def _show(node: ServiceHandle, body: ById, _: CallOptions) -> Progress:
    return await transaction(node, body.id)


async def _list(node: ServiceHandle, body: _Filter, _: CallOptions) -> Page[Progress]:
    check_limit(body.limit, most=TRANSACTIONS_PAGE_MAX)
    items = await transactions(node, is_open=body.open, after=body.after, limit=body.limit)
    return Page(items, next_after(items, body.limit, cursor="id"))
