"""The requests that imports, exports and stocktakes send to the services of a shop.

Checked by: tests/systems/commerce/catalogue/test_csv_routes.py, test_reimports.py
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from ropewalk.core import NO_ID, Refused, Request, VectorClock, checksum, encode_message
from ropewalk.errors import NotAccepted, OutcomeUnknown, invariant
from ropewalk.http import CallOptions, ask_as, refusal, submit_requests
from ropewalk.net import Priority
from ropewalk.runtime import Queries, ServiceHandle, merge_tokens
from ropewalk.storage import STRONG, ReadLevel
from ropewalk.systems.commerce.stock.messages import (
    CountAll,
    Counted,
    GetReservation,
    GetSales,
    GetStock,
    Owed,
    Preview,
    Reservation,
    ReservationState,
    Sales,
    Stock,
)


class BulkWriter:
    """The sender of the commands for one imported file. In a dry run it only previews their replies."""

    def __init__(self, terms: CallOptions, *, dry_run: bool) -> None:
        self.dry_run = dry_run
        self._terms = terms
        self._tokens: dict[str, VectorClock] = {}

    @property
    def token(self) -> VectorClock:
        """A consistency token that covers all writes so far."""
        return merge_tokens(self._tokens.values())

    async def send(
        self,
        service: ServiceHandle,
        partition: int,
        command: msgspec.Struct,
        kind: Any,
        *,
        step: int,
        preview: msgspec.Struct | None = None,
        note: msgspec.Struct | None = None,
    ) -> Any:
        """Return the reply to a command as `kind`. Raises Problem if it is refused.

        `step` is unique among the file's commands to this partition. `preview` is the query for a dry run.
        `note` is a command that precedes it in the same record, and may differ in a retry.
        """
        if self.dry_run:
            invariant(preview is not None, "a dry run sends no command")
            (reply,) = await _read(service, partition, [preview or command], STRONG)
        else:
            id_ = self._terms.request_id
            if id_ != NO_ID:
                # A repeat of the request repeats its steps, and each gets its first answer.
                id_ = checksum(id_, step.to_bytes(8, "little", signed=True))
            notes = [] if note is None else [Request(NO_ID, encode_message(note))]
            reply = await self._submit(service, partition, [*notes, Request(id_, encode_message(command))])
        answer = msgspec.msgpack.decode(reply, type=kind | Refused)
        if isinstance(answer, Refused):
            raise refusal(answer, {})
        return answer

    async def _submit(self, service: ServiceHandle, partition: int, requests: Sequence[Request]) -> bytes:
        """Submit requests and return the last reply, retrying on NotAccepted until the caller's deadline."""
        while True:
            try:
                reply, token = await submit_requests(
                    service,
                    partition,
                    requests,
                    deadline_s=self._terms.left_s,
                    priority=Priority.BULK,
                    caller=self._terms.caller,
                )
            except NotAccepted as error:
                if error.retry_after_s >= self._terms.left_s:
                    detail = f"Only a part of the file was imported ({error})."
                    raise OutcomeUnknown(detail) if self._tokens else error from error
                await asyncio.sleep(error.retry_after_s)
                continue
            log = service.partitions[partition].log_name
            self._tokens[log] = self._tokens.get(log, VectorClock()).merged(token)
            return reply


class _GetSettings(msgspec.Struct, frozen=True, tag="Look"):
    """The checkout's query `Look`. It is declared again, because the checkout imports the catalogue."""


async def currency_of(shop: ServiceHandle, *, level: ReadLevel = STRONG, deadline_s: float) -> str:
    """Return the currency in a shop's settings."""
    seen: dict[str, Any] = await ask_as(shop, _GetSettings(), dict[str, Any], level=level, deadline_s=deadline_s)
    return str(seen["shop"]["currency"])


def by_partition[T](stock: ServiceHandle, values: Mapping[str, T]) -> Mapping[int, dict[str, T]]:
    """Divide a mapping whose keys are SKUs by their partitions."""
    if values and len(stock.partitions) == 1:
        return {0: {**values}}
    parts: dict[int, dict[str, T]] = {}
    for sku, value in values.items():
        parts.setdefault(stock.partition_of(sku), {})[sku] = value
    return parts


async def stock_levels(stock: ServiceHandle, skus: Sequence[str], level: ReadLevel) -> Mapping[str, Stock]:
    """Return the stock levels of the SKUs that exist."""
    levels: dict[str, Stock] = {}
    for partition, part in by_partition(stock, dict.fromkeys(skus)).items():
        replies = await _read(stock, partition, [GetStock(sku) for sku in part], level)
        known = [msgspec.msgpack.decode(each, type=Stock | None) for each in replies]
        levels.update({each.sku: each for each in known if each is not None})
    return levels


async def preview_counts(
    stock: ServiceHandle, partition: int, units: dict[str, int], owed: dict[str, Owed]
) -> dict[str, int]:
    """Return by how many units a stocktake would change each SKU that it changes."""
    (reply,) = await _read(stock, partition, [Preview(CountAll(units), owed)], STRONG)
    recounts = msgspec.msgpack.decode(reply, type=Counted).recounts
    return {each.sku: each.after - each.before for each in recounts if each.after != each.before}


async def sales_of(stock: ServiceHandle, skus: Iterable[str]) -> dict[str, tuple[int, str]]:
    """Return the units ever claimed, and the successor, of the SKUs that exist."""
    sales: dict[str, tuple[int, str]] = {}
    for partition, part in by_partition(stock, dict.fromkeys(skus)).items():
        (reply,) = await _read(stock, partition, [GetSales(list(part))], STRONG)
        sales |= msgspec.msgpack.decode(reply, type=dict[str, tuple[int, str]])
    return sales


async def sales_and_claims(
    stock: ServiceHandle, partition: int, skus: Iterable[str], ids: Iterable[str], counted_ns: int
) -> tuple[dict[str, Sales], list[Reservation]]:
    """Return the totals of SKUs, and the claimed reservations among `ids`, from one state."""
    queries = [GetSales(list(skus), counted_ns), *map(GetReservation, ids)]
    sales, *replies = await _read(stock, partition, queries, STRONG)
    totals = msgspec.msgpack.decode(sales, type=dict[str, Sales])
    held = [msgspec.msgpack.decode(each, type=Reservation | Refused | None) for each in replies]
    claims = [each for each in held if isinstance(each, Reservation) and each.state is ReservationState.CLAIMED]
    return totals, claims


async def _read(
    service: ServiceHandle, partition: int, queries: Sequence[msgspec.Struct], level: ReadLevel
) -> list[bytes]:
    encoded = [encode_message(query) for query in queries]
    answers, _ = await service.partitions[partition].read_snapshot(Queries(encoded), level=level)
    return answers
