"""The endpoints of stock, for HTTP and Python clients.

    POST /reservations {"lines": [{"sku": "ROSES", "quantity": 2}], "ttl_s": 600}    201, or 409 if they are not there
    POST /reservations/{id}/claim

Promise:    a returned reservation is reserved; reusing its id returns the same reservation; a retry of the request
            gets its first reply, even if that was a refusal.
Checked by: tests/systems/commerce/stock/test_routes.py, tests/systems/commerce/stock/test_partitions.py
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from http import HTTPStatus
from itertools import count
from typing import Final, cast

import msgspec

from ropewalk.core import NO_ID, Refused
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host import random_bytes
from ropewalk.http import CallOptions, Router
from ropewalk.runtime import Reply, ServiceHandle
from ropewalk.systems.commerce.stock.messages import (
    TTL_DEFAULT_S,
    Answer,
    Claim,
    GetReservation,
    GetStock,
    Kind,
    Line,
    Move,
    Policy,
    Release,
    Reservation,
    Reserve,
    State,
    Stock,
)
from ropewalk.systems.commerce.stock.service import NAME
from ropewalk.systems.commerce.stock.settlement import wait_until_settled

_AGAINST: Final = ("out_of_stock", "reserved", "id_used", State.PENDING, State.CLAIMED, State.RELEASED, State.EXPIRED)
_ROUTER: Final = Router(
    statuses=dict.fromkeys(_AGAINST, HTTPStatus.CONFLICT),
    group="stock",
    companion=NAME,
    usual_statuses=True,
    read_needs="read",
    write_needs="write",
)

_NS: Final = 10**9


class Movement(msgspec.Struct, frozen=True, gc=False):
    """A stock movement: units that are received or returned, or an adjustment after a recount."""

    sku: str
    kind: Kind
    quantity: int
    reason: str = ""


class Reserving(msgspec.Struct, frozen=True, gc=False):
    """Reserve the units in `lines` for `ttl_s` seconds."""

    lines: tuple[Line, ...]
    ttl_s: int = TTL_DEFAULT_S


class Units(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A SKU's stock levels: the units on hand, and how many of them are reserved and available.

    A SKU with the `policy` `continue` or `untracked` is sold even if none is available.
    """

    on_hand: int
    reserved: int
    available: int
    policy: Policy = Policy.DENY


class Reserved(msgspec.Struct, frozen=True, gc=False):
    """A stock reservation: its state, its lines, and when it expires."""

    id: str
    state: State
    lines: tuple[Line, ...]
    expires_at: datetime


async def _reserve(service: ServiceHandle, asked: Reserving, terms: CallOptions) -> Reply:
    id_ = new_id(service, asked.lines) if terms.request_id == NO_ID else terms.request_id.hex()
    command = Reserve(id_, asked.lines, asked.ttl_s)
    reply = await reserve(service, command, terms, interface=_ROUTER)
    return Reply(_reserved(cast(Reservation, reply.value)), reply.token)


async def _release(service: ServiceHandle, asked: Release, terms: CallOptions) -> Reply:
    reply = await _ROUTER.submit(service, asked, terms)
    released = cast(Reservation, reply.value)
    await wait_until_settled(service, asked.id, [line.sku for line in released.lines], terms)
    return Reply(_reserved(released), reply.token)


def _units(found: Stock) -> Units:
    return Units(found.on_hand, found.reserved, found.available, found.policy)


def _reserved(found: Reservation) -> Reserved:
    return Reserved(found.id, found.state, found.lines, datetime.fromtimestamp(found.expires_ns // _NS, UTC))


GET_STOCK: Final = _ROUTER.query(
    "/stock/{sku:path}",
    "Show the stock of a SKU",
    GetStock,
    answer=Units,
    found=Stock,
    to_response=_units,
    missing="There is no SKU {sku!r}.",
)
MOVE: Final = _ROUTER.command(
    "/stock/{sku:path}/movements",
    "Receive, return or adjust units",
    Movement,
    answer=Units,
    to_command=Move,
    to_response=_units,
)
RESERVE: Final = _ROUTER.endpoint(
    "/reservations",
    "Hold units for a time: all lines or none",
    answer=Reserved,
    handler=_reserve,
    method="POST",
    status=HTTPStatus.CREATED,
)
GET_RESERVATION: Final = _ROUTER.query(
    "/reservations/{id}",
    "Show a reservation",
    GetReservation,
    answer=Reserved,
    found=Reservation | Refused,
    to_response=_reserved,
    missing="There is no reservation {id!r}.",
)
CLAIM: Final = _ROUTER.command(
    "/reservations/{id}/claim", "Sell what is reserved", Claim, answer=Reserved, to_response=_reserved
)
RELEASE: Final = _ROUTER.endpoint(
    "/reservations/{id}/release", "Give up a reservation", answer=Reserved, handler=_release, method="POST"
)

# The first path that fits answers, and a SKU may have a slash.
STOCK_OFFERS: Final = (MOVE, GET_STOCK, RESERVE, GET_RESERVATION, CLAIM, RELEASE)


# A client for reservations, which waits for the decision however many partitions have the lines.
#
#     held = (await reserve(stock, Reserve(new_id(stock, lines), lines), terms)).value


def new_id(stock: ServiceHandle, lines: Sequence[Line]) -> str:
    """Return a new reservation id on the first line's partition, so that most reservations take one record."""
    begin = random_bytes(16).hex()
    if len(stock.partitions) == 1 or not lines:
        return begin
    home = stock.partition_of(lines[0].sku)
    return next(id_ for number in count() if stock.partition_of(id_ := f"{begin}-{number}") == home)


async def reserve(stock: ServiceHandle, command: Reserve, terms: CallOptions, *, interface: Router) -> Reply:
    """Reserve stock, and return the reservation.

    Raises Problem if it is refused, and OutcomeUnknown if it is not decided in time. With a request id, the
    reservation's id must be derived from it, so that a retry goes to the same partition.
    """
    if len(stock.partitions) == 1:
        return await interface.submit(stock, command, terms)
    async with stock.at(command.id).subscribe(command.id) as heard:
        reply = await interface.submit(stock, command, terms)
        try:
            if _is_pending(reply) and terms.request_id != NO_ID:
                # A repeat is answered like this too, though it may have been decided since.
                found = await stock.ask(GetReservation(command.id), deadline_s=terms.left_s)
                reply = Reply(interface.accepted(_first_answer(command.id, found.value)), found.token)
            while _is_pending(reply):
                event = await heard.event(deadline_s=terms.left_s)
                reply = Reply(interface.accepted(msgspec.msgpack.decode(event.event.data, type=Answer)), reply.token)
        except NotAccepted as error:
            raise OutcomeUnknown(f"Reservation {command.id} is not decided yet ({error}).") from error
        return reply


def _is_pending(reply: Reply) -> bool:
    return isinstance(reply.value, Reservation) and reply.value.state is State.PENDING


def _first_answer(id_: str, found: object) -> Reservation | Refused:
    """Reconstruct the original reply to a reservation request, for a retry, from its current state."""
    if found is None:
        return Refused("expired", f"Reservation {id_!r} ended long ago. Use a new Idempotency-Key for another.")
    answer = msgspec.convert(found, Reservation | Refused)
    if isinstance(answer, Refused) or answer.state is State.PENDING:
        return answer
    return msgspec.structs.replace(answer, state=State.RESERVED)
