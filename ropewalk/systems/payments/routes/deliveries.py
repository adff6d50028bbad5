"""The routes that list and stream each bank's NACHA files of received entries, joined from all shards' pieces.

Promise:    a file has the same bytes on every request; memory holds one read of it, and the list of its pieces.
Checked by: tests/systems/payments/routes/test_deliveries.py
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from typing import Final

import msgspec
from msgspec.structs import replace
from starlette.requests import Request as HttpRequest
from starlette.responses import Response, StreamingResponse

from ropewalk.errors import Rejected
from ropewalk.http import CallOptions, json_response, not_found
from ropewalk.runtime import JSON, Operation, ServiceHandle
from ropewalk.storage import STRONG
from ropewalk.systems.payments.ach.batches import HASH_MODULUS
from ropewalk.systems.payments.ach.columns import routing_of
from ropewalk.systems.payments.ach.layouts import FILE_CONTROL, PADDING, RECORD_LENGTH
from ropewalk.systems.payments.processing.deliveries import Piece
from ropewalk.systems.payments.processing.limits import (
    DELIVERY_CENTS_MAX,
    DELIVERY_LINES_MAX,
    DELIVERY_READ_LINES,
    PAGE_MAX,
)
from ropewalk.systems.payments.processing.messages import GetPieces, GetWindow, ListPieces, OfBank, encode_query
from ropewalk.systems.payments.processing.return_files import outgoing_header
from ropewalk.systems.payments.processing.views import DeliveryView, WindowView
from ropewalk.systems.payments.routes.ledger_reads import homes_of, read
from ropewalk.systems.payments.routes.ownership import BY_HANDLER, BY_ROUTING, bank_of
from ropewalk.systems.payments.routes.requests import PART, ROUTING, WINDOW, number, read_terms
from ropewalk.systems.payments.routes.shard_routing import one_window

_READ_S: Final = 30.0
"""The deadline of one read, which outlasts a change of leader."""

_PIECES_READ: Final = 64
"""The most pieces in one read. Each may load another file, in about half a millisecond."""

_MODIFIERS_USED: Final = 18
"""Deliveries rotate through the last file id modifiers, and return files begin with the first. So a bank's check for
duplicates can tell the files of one minute apart."""


@dataclass
class _Part:
    """One file of a delivery: its pieces with their shards, and its totals."""

    pieces: list[tuple[int, Piece]] = field(default_factory=list)
    entries: int = 0
    batches: int = 0
    lines: int = 2
    debit_cents: int = 0
    credit_cents: int = 0

    def has_room(self, piece: Piece) -> bool:
        cents = max(self.debit_cents + piece.debit_cents, self.credit_cents + piece.credit_cents)
        return cents <= DELIVERY_CENTS_MAX and self.lines + piece.lines <= DELIVERY_LINES_MAX

    def count(self, piece: Piece) -> None:
        self.entries += piece.entries
        self.batches += piece.batches
        self.lines += piece.lines
        self.debit_cents += piece.debit_cents
        self.credit_cents += piece.credit_cents

    def reads(self, window: int) -> Iterator[tuple[int, GetPieces]]:
        """Yield the shards and queries that return the file's batches, in order."""
        current, query, lines, batch = self.pieces[0][0], GetPieces(window, [], 1), 0, 1
        for shard, piece in self.pieces:
            if shard != current or lines >= DELIVERY_READ_LINES or len(query.keys) == _PIECES_READ:
                yield current, query
                current, query, lines = shard, GetPieces(window, [], batch), 0
            query.keys.append(piece.key)
            lines, batch = lines + piece.lines, batch + piece.batches
        yield current, query

    @property
    def blocks(self) -> int:
        return -(-self.lines // 10)

    def trailer(self) -> bytes:
        """Return the file's control, and the lines that fill its last block."""
        totals = {
            "batch_count": self.batches,
            "block_count": self.blocks,
            "entry_addenda_count": self.lines - 2 - 2 * self.batches,
            "entry_hash": self.pieces[0][1].bank * self.entries % HASH_MODULUS,
            "total_debit_amount": self.debit_cents,
            "total_credit_amount": self.credit_cents,
        }
        return b"\n".join([FILE_CONTROL.write(totals), *[PADDING] * (-self.lines % 10), b""])


async def _list(service: ServiceHandle, http: HttpRequest) -> Response:
    window = number(http.path_params["window"], "window")
    deliveries = await _deliveries(service, ListPieces(window, bank_of(read_terms(http).caller) or ""))
    views = [
        DeliveryView(window, routing_of(bank), place, part.entries, part.debit_cents, part.credit_cents)
        for bank in sorted(deliveries)
        for place, part in enumerate(deliveries[bank])
    ]
    return json_response(views)


async def _download(service: ServiceHandle, http: HttpRequest) -> Response:
    path = http.path_params
    window, routing, place = number(path["window"], "window"), path["routing"], number(path["part"], "part")
    parts = next(iter((await _deliveries(service, ListPieces(window, routing))).values()), [])
    if place >= len(parts):
        raise not_found(f"Window {window} has no part {place} for {routing}. List its deliveries.")
    part = parts[place]
    own = OfBank(routing, GetWindow(window))
    view = one_window([await _ask(service, shard, own, WindowView) for shard in range(homes_of(service))])
    name = next((each.name for each in view.positions if each.routing == routing), "")
    modifier = (window + place) % _MODIFIERS_USED - _MODIFIERS_USED
    head = outgoing_header(routing, name=name, closed_ns=view.closed_ns, modifier=modifier, reference=f"{window}")

    async def content() -> AsyncIterator[bytes]:
        yield head + b"\n"
        for shard, query in part.reads(window):
            yield await _ask(service, shard, query, bytes)
        yield part.trailer()

    headers = {
        # With its length, no client takes an interrupted file for a whole one.
        "content-length": f"{part.blocks * 10 * (RECORD_LENGTH + 1)}",
        "content-disposition": f'attachment; filename="delivery-{window}-{routing}-{place}.ach"',
    }
    return StreamingResponse(content(), headers=headers, media_type="text/plain; charset=us-ascii")


async def _deliveries(service: ServiceHandle, query: ListPieces) -> dict[int, list[_Part]]:
    """Return the files of each bank, by its eight digits. A list for all banks has only their totals."""
    deliveries: dict[int, list[_Part]] = {}
    for shard in range(homes_of(service)):
        after: bytes | None = b""
        while after is not None:
            pieces = await _ask(service, shard, replace(query, after=after), list[Piece])
            for piece in pieces:
                parts = deliveries.setdefault(piece.bank, [])
                if not parts or not parts[-1].has_room(piece):
                    parts.append(_Part())
                parts[-1].count(piece)
                if query.routing:
                    parts[-1].pieces.append((shard, piece))
            after = pieces[-1].key if len(pieces) == PAGE_MAX else None
    return deliveries


async def _ask[T](service: ServiceHandle, shard: int, query: ListPieces | GetPieces | OfBank, kind: type[T]) -> T:
    """Query a shard. Each read has its own deadline, since a download goes at its client's pace."""
    # A local read may not suspend, and a long series of them would hold up all other requests.
    await asyncio.sleep(0)
    try:
        answer, _ = await read(
            service, shard, encode_query(query), terms=CallOptions.within(level=STRONG, deadline_s=_READ_S)
        )
    except Rejected as error:
        raise not_found(str(error)) from error
    return msgspec.msgpack.decode(answer, type=kind)


DELIVERY_OPERATIONS: Final = (
    Operation(
        method="GET",
        path="/windows/{window}/deliveries",
        summary="List the files of the entries that each bank has received in a closed window",
        handler=_list,
        answer={JSON: list[DeliveryView]},
        parameters=(WINDOW,),
        group="ACH",
        needs="read",
        owner=BY_HANDLER,
    ),
    Operation(
        method="GET",
        path="/windows/{window}/deliveries/{routing}/{part}",
        summary="Download a bank's received entries in the NACHA format",
        handler=_download,
        answer={"text/plain": str},
        parameters=(WINDOW, ROUTING, PART),
        group="ACH",
        needs="read",
        owner=BY_ROUTING,
    ),
)
