"""The ledger over HTTP: batch creation, lookups, lists, and the history of one account.

Batches are JSON, with ids and amounts as decimal strings, or `application/octet-stream`: the ledger's own rows (128
bytes per account or transfer, 16 per id), for which the response is also rows.

Events are routed to their accounts' shards (`cross_shard`, `ledger_reads`).

Promise:    each event of a batch is answered, in order; a transfer's id is unique for ever, so a repeat is harmless
            with or without an Idempotency-Key.
Checked by: tests/systems/payments/routes/test_ledger.py, test_shards.py
"""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec
import numpy as np
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.access import count_batch
from ropewalk.core import (
    COMMAND_BYTES_MAX,
    ROWS_DEFAULT,
    Page,
    limit_description,
    next_after,
    page_type,
)
from ropewalk.http import (
    CallOptions,
    Endpoint,
    Router,
    bad_request,
    body_decoder,
    body_of,
    check_limit,
    has_media_type,
    json_response,
    not_found,
    operation_of,
)
from ropewalk.runtime import (
    BYTES,
    COMMAND_PARAMETERS,
    JSON,
    LEVEL_PARAMETERS,
    TOKEN,
    Operation,
    Parameter,
    Reply,
    ServiceHandle,
)
from ropewalk.systems.payments.banks.addresses import shard_of
from ropewalk.systems.payments.ledger import commands as ledger
from ropewalk.systems.payments.ledger.commands import Operation as Asked
from ropewalk.systems.payments.ledger.layout import (
    ACCOUNT_FILTER,
    QUERY_FILTER,
    TRANSFER,
    AccountFilterFlags,
    QueryFilterFlags,
    Rows,
    ids_of,
    put,
)
from ropewalk.systems.payments.ledger.limits import ROWS_MAX
from ropewalk.systems.payments.ledger.records import (
    Account,
    Balance,
    Decimal,
    Result,
    Transfer,
    account_rows,
    accounts_of,
    balances_of,
    results_of,
    transfer_rows,
    transfers_of,
)
from ropewalk.systems.payments.ledger.statuses import AccountStatus, Meaning, TransferStatus
from ropewalk.systems.payments.routes.cross_shard import create, create_together
from ropewalk.systems.payments.routes.ledger_reads import list_rows, look_up, place_of, read
from ropewalk.systems.payments.routes.requests import number, read_terms, write_terms
from ropewalk.systems.payments.shards.statuses import ShardStatus

_GROUP: Final = "ledger"
_JSON_BYTES_MAX: Final = 8 * COMMAND_BYTES_MAX
"""The largest JSON batch. A transfer takes about 500 bytes."""

_FIELDS: Final = {"ledger": 32, "code": 16, "user_data_128": 128, "user_data_64": 64, "user_data_32": 32}
_ROUTER: Final = Router(
    read_needs="read",
    group=_GROUP,
    meanings={
        **dict.fromkeys(_FIELDS, "Only rows with this value. 0 means any."),
        "id": "Id, as a decimal number.",
        "limit": limit_description(ROWS_MAX),
        "order": "oldest (the default) or newest first.",
        "side": "debits, credits, or both (the default).",
    },
)
_SIDES: Final = {
    "both": AccountFilterFlags.DEBITS | AccountFilterFlags.CREDITS,
    "debits": AccountFilterFlags.DEBITS,
    "credits": AccountFilterFlags.CREDITS,
}


class Results(msgspec.Struct, frozen=True):
    """The result for each account or transfer of a batch, in order."""

    results: Sequence[Result]


class GetTransfer(msgspec.Struct, frozen=True):
    """A transfer, or a ledger account, by its id: a decimal number."""

    id: str


class _ListRows(msgspec.Struct, frozen=True):
    ledger: str = "0"
    code: str = "0"
    user_data_128: str = "0"
    user_data_64: str = "0"
    user_data_32: str = "0"
    after: str = ""
    limit: int = ROWS_DEFAULT
    order: str = "oldest"


class _GetHistory(msgspec.Struct, frozen=True):
    id: str
    side: str = "both"
    after: str = ""
    limit: int = ROWS_DEFAULT
    order: str = "oldest"


class Creation:
    """The HTTP handlers that create ledger accounts or transfers in batches, with one result for each."""

    def __init__(
        self, asked: Asked, kind: type, rows_of: Callable[..., Rows], statuses: Sequence[type[Meaning]]
    ) -> None:
        self._asked = asked
        self._kinds = list[kind]  # type: ignore[valid-type]
        self._read: Callable[[bytes], object] = body_decoder(self._kinds)
        self._rows_of = rows_of
        self._statuses = statuses

    async def from_json(self, service: ServiceHandle, body: bytes, terms: CallOptions, *, together: bool) -> Reply:
        """Create the rows of a JSON array. Raises Problem if it is invalid."""
        return await self._from_rows(service, self._rows_of(self._read(body)), terms, together=together)

    async def _from_rows(self, service: ServiceHandle, rows: Rows, terms: CallOptions, *, together: bool) -> Reply:
        command = ledger.encode(self._asked, rows)
        results, token = await (create_together if together else create)(service, command, terms)
        return Reply(Results(results_of(results, self._statuses)), token)

    def operation(self, path: str, *parameters: Parameter) -> Operation:
        """Return the operation that takes a batch as JSON, or as the ledger's own rows."""

        async def handle(service: ServiceHandle, http: HttpRequest) -> Response:
            together = self._asked is Asked.CREATE_TRANSFERS and _is_together(http)
            if has_media_type(http, BYTES):
                command = bytes([self._asked]) + await body_of(http)
                count_batch(http, len(command) // TRANSFER.itemsize)  # An account has the same size.
                results, token = await (create_together if together else create)(service, command, write_terms(http))
                return Response(results.tobytes(), headers={TOKEN: str(token)}, media_type=BYTES)
            rows = self._rows_of(self._read(await body_of(http, bytes_max=_JSON_BYTES_MAX)))
            count_batch(http, len(rows))
            reply = await self._from_rows(service, rows, write_terms(http), together=together)
            return json_response(reply.value, token=reply.token)

        return Operation(
            method="POST",
            path=path,
            summary=f"Create up to {ROWS_MAX:,} {path.rpartition('/')[2]}, each with its own result",
            handler=handle,
            body={JSON: self._kinds, BYTES: bytes},
            answer={JSON: Results, BYTES: bytes},
            parameters=(*parameters, *COMMAND_PARAMETERS),
            group=_GROUP,
            needs="write",
        )


def _is_together(http: HttpRequest) -> bool:
    # Most requests have no query, and to read one takes longer than to apply a transfer.
    given = http.query_params.get("together", "false") if http.scope["query_string"] else "false"
    if given not in ("true", "false"):
        raise bad_request(f"Invalid together {given!r}. Use true or false.")
    return given == "true"


def _look_up(path: str, asked: Asked, *, kind: type, records_of: Callable[[Rows], Sequence[object]]) -> Operation:
    """Return the HTTP operation that looks up accounts or transfers by id, omitting unknown ones."""
    read_ids = body_decoder(list[Decimal])

    async def handle(service: ServiceHandle, http: HttpRequest) -> Response:
        if has_media_type(http, BYTES):
            ids = ledger.decode_rows(asked, await body_of(http))
            found, token = await look_up(service, asked, ids, terms=read_terms(http))
            return Response(found.tobytes(), headers={TOKEN: str(token)}, media_type=BYTES)
        ids = ids_of([number(each, "id", bits=128) for each in read_ids(await body_of(http))])
        found, token = await look_up(service, asked, ids, terms=read_terms(http))
        return json_response(records_of(found), token=token)

    return Operation(
        method="POST",
        path=path,
        summary=f"Look up to {ROWS_MAX:,} rows by id; missing ones are left out",
        handler=handle,
        body={JSON: list[Decimal], BYTES: bytes},
        answer={JSON: list[kind], BYTES: bytes},  # type: ignore[valid-type]
        parameters=LEVEL_PARAMETERS,
        group=_GROUP,
        needs="read",
    )


def _one[R](
    path: str, asked: Asked, *, kind: type[R], records_of: Callable[[Rows], Sequence[R]]
) -> Endpoint[GetTransfer, R]:
    """Return the endpoint that shows one row by its id."""

    async def show(service: ServiceHandle, body: GetTransfer, terms: CallOptions) -> Reply:
        wanted = number(str(body.id), "id", bits=128)
        rows, token = await look_up(service, asked, ids_of([wanted]), terms=terms)
        if not rows.size:
            raise not_found(f"There is no {kind.__name__.lower()} {wanted}.")
        return Reply(records_of(rows)[0], token)

    return _ROUTER.endpoint(path, f"Show one {kind.__name__.lower()}", answer=kind, handler=show)


def _list(path: str, asked: Asked, *, kind: type, records_of: Callable[[Rows], Sequence[object]]) -> Operation:
    """Return the HTTP operation that lists accounts or transfers, optionally filtered by fields."""

    async def handle(service: ServiceHandle, body: _ListRows, terms: CallOptions) -> Reply:
        chosen = _filter_of(QUERY_FILTER, body, reversed_flag=QueryFilterFlags.REVERSED)
        for field, bits in _FIELDS.items():
            put(chosen[0], field, number(getattr(body, field), field, bits=bits))
        rows, token = await list_rows(service, asked, chosen, terms=terms)
        return Reply(_page(records_of(rows), body.limit), token)

    summary = f"List all {path.rpartition('/')[2]}, or those with the given fields, by time"
    return operation_of(_ROUTER.endpoint(path, summary, answer=page_type(kind), handler=handle))


def _history(path: str, asked: Asked, *, kind: type, records_of: Callable[[Rows], Sequence[object]]) -> Operation:
    """Return the operation that lists the transfers or balances of one account."""

    async def handle(service: ServiceHandle, body: _GetHistory, terms: CallOptions) -> Reply:
        chosen = _filter_of(ACCOUNT_FILTER, body, reversed_flag=AccountFilterFlags.REVERSED)
        account = number(body.id, "id", bits=128)
        put(chosen[0], "account_id", account)
        if body.side not in _SIDES:
            raise bad_request(f"Invalid side {body.side!r}. Use debits, credits or both.")
        chosen["flags"] |= int(_SIDES[body.side])
        shard, query = shard_of(account, place_of(service)), ledger.encode(asked, chosen)
        answer, token = await read(service, max(shard, 0), query, terms=terms, accounts=ids_of([account]))
        return Reply(_page(records_of(ledger.decode_reply(asked, answer)), body.limit), token)

    summary, page_name = f"List the {path.rpartition('/')[2]} of an account by time", f"Account{kind.__name__}Page"
    return operation_of(_ROUTER.endpoint(path, summary, answer=page_type(kind, page_name), handler=handle))


def _page[R](rows: Sequence[R], limit: int) -> Page[R]:
    return Page(rows, next_after(rows, limit, cursor="timestamp"))


def _filter_of(layout: np.dtype[np.void], body: _ListRows | _GetHistory, *, reversed_flag: int) -> Rows:
    """Return a ledger filter for the requested page and order. Raises Problem (400) if they are invalid."""
    check_limit(body.limit, most=ROWS_MAX)
    if body.order not in ("oldest", "newest"):
        raise bad_request(f"Invalid order {body.order!r}. Use oldest or newest.")
    chosen = np.zeros(1, layout)
    chosen["limit"] = body.limit
    if body.order == "newest":
        chosen["flags"] = reversed_flag
        if body.after:
            chosen["timestamp_max"] = max(number(body.after, "after") - 1, 1)
    elif body.after:
        chosen["timestamp_min"] = number(body.after, "after") + 1
    return chosen


ACCOUNT_CREATION: Final = Creation(Asked.CREATE_ACCOUNTS, Account, account_rows, [AccountStatus])
TRANSFER_CREATION: Final = Creation(Asked.CREATE_TRANSFERS, Transfer, transfer_rows, [TransferStatus, ShardStatus])
GET_TRANSFER: Final = _one("/ledger/transfers/{id}", Asked.LOOKUP_TRANSFERS, kind=Transfer, records_of=transfers_of)

LEDGER_OPERATIONS: Final = (
    ACCOUNT_CREATION.operation("/ledger/accounts"),
    TRANSFER_CREATION.operation(
        "/ledger/transfers", Parameter("together", "true: create all of them, or none.", bool)
    ),
    _look_up("/ledger/accounts/lookup", Asked.LOOKUP_ACCOUNTS, kind=Account, records_of=accounts_of),
    _look_up("/ledger/transfers/lookup", Asked.LOOKUP_TRANSFERS, kind=Transfer, records_of=transfers_of),
    _list("/ledger/accounts", Asked.QUERY_ACCOUNTS, kind=Account, records_of=accounts_of),
    _list("/ledger/transfers", Asked.QUERY_TRANSFERS, kind=Transfer, records_of=transfers_of),
    operation_of(_one("/ledger/accounts/{id}", Asked.LOOKUP_ACCOUNTS, kind=Account, records_of=accounts_of)),
    operation_of(GET_TRANSFER),
    _history("/ledger/accounts/{id}/transfers", Asked.GET_ACCOUNT_TRANSFERS, kind=Transfer, records_of=transfers_of),
    _history("/ledger/accounts/{id}/balances", Asked.GET_ACCOUNT_BALANCES, kind=Balance, records_of=balances_of),
)
