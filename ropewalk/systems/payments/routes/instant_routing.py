"""Routing of instant payment requests to their shard, and waiting for the payment's other shard.

    command ──► its shard ──► response
                          └─► another shard is involved ──► the event with the outcome ──► response

A caller who learns that money has moved may at once read either shard. So the response waits briefly until the other
shard has posted its half, and its token covers both. A node forwards a message to its shard's leader, which does all
of this, so another region adds one round trip.

A caller that is limited to a bank is only ever routed to that bank's shard, which has its side of every payment.

Promise:    the response reports what was decided; if the caller's deadline passes first, it reports pending.
Checked by: tests/systems/payments/routes/test_instant.py, test_instant_shards.py
"""

from contextlib import AsyncExitStack, suppress
from functools import partial
from http import HTTPStatus
from itertools import chain
from typing import Final, NamedTuple, cast

from msgspec import UNSET, Struct
from msgspec.structs import replace
from starlette.requests import Request as HttpRequest

from ropewalk.access import may_not, verified_caller
from ropewalk.core import NO_ID, NumberedEvent, Request, VectorClock, checksum
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host import now_ns
from ropewalk.http import CallOptions, EncodedRouter, LeaderHandler, Problem, not_found, submit_requests
from ropewalk.net import Priority
from ropewalk.runtime import EventWatch, Reply, ServiceHandle, ask_each
from ropewalk.storage import STRONG
from ropewalk.systems.payments.instant import messages as ask_for
from ropewalk.systems.payments.instant import responses
from ropewalk.systems.payments.instant.messages import (
    Answered,
    AnyQuery,
    Decide,
    DecideRecall,
    NoteDocument,
    PaymentView,
    Take,
    TakeCustomerRecall,
)
from ropewalk.systems.payments.instant.record import WITHOUT_POSTING, Status
from ropewalk.systems.payments.instant.shards import subject_of, uetr_of, unsuited
from ropewalk.systems.payments.iso20022.model import (
    CancellationRequest,
    CreditTransfer,
    PaymentReturn,
    Resolution,
    StatusReport,
    StatusRequest,
)
from ropewalk.systems.payments.routes.ownership import bank_of
from ropewalk.systems.payments.routes.requests import read_terms, write_terms

HALF_WAITS_S: Final = 1.0
"""How long a successful response waits for the other shard to post its half of the payment."""

_UNKNOWN: Final = "There is no payment with the UETR {!r}."

INSTANT: Final = EncodedRouter(
    ask_for.encode_command,
    reply=ask_for.AnyReply,
    key="",
    statuses={"decided": HTTPStatus.CONFLICT, "other_case": HTTPStatus.CONFLICT},
    usual_statuses=True,
)


class Shards(NamedTuple):
    """The shard that handles a command, and the payment's other shard, or the same if it has none."""

    asked: int
    other: int


class _RoutedCommand(Struct, frozen=True):
    """A command that its caller may send, and its shards."""

    command: Take | TakeCustomerRecall | Decide | DecideRecall
    shards: Shards


class _Side(NamedTuple):
    """A payment as one shard has it."""

    shard: int
    key: str
    view: PaymentView


def urgent(http: HttpRequest) -> CallOptions:
    """Return a command's call options, at critical priority since people wait for instant payments."""
    return write_terms(http, usual=Priority.CRITICAL)


async def do(
    service: ServiceHandle,
    http: HttpRequest,
    command: Take | Decide | DecideRecall,
    *,
    author: str = "",
    addressee: str = "",
) -> tuple[StatusReport | Resolution, VectorClock]:
    """Run a command and return its response message. Raises Problem if it is refused.

    `author` and `addressee` are the banks that a pacs.002 or camt.029 names as its sender and its receiver.
    """
    terms = urgent(http)
    shards, command = await _routed(service, http, command, author, addressee)
    if shards is None:
        return _answer_to_unknown(command), VectorClock()
    routed = _RoutedCommand(command, shards)
    if isinstance(command, Take):
        reply = await _COMPLETE.call(service, routed, terms, partition=shards.asked)
    else:
        # A decision is not idempotent: its repeat is refused.
        reply = await _complete(service, routed, terms)
    return cast(StatusReport | Resolution, reply.value), reply.token


async def _complete(service: ServiceHandle, routed: _RoutedCommand, terms: CallOptions) -> Reply:
    """Submit a command, and wait for its outcome on both shards."""
    command, shards = routed.command, routed.shards
    has_earlier_events = not (isinstance(command, Take) and isinstance(command.message, CreditTransfer))
    asked, other = (service.partitions[shard] for shard in shards)
    async with AsyncExitStack() as hearings:
        heard = await hearings.enter_async_context(asked.subscribe(subject_of(command)))
        done_there: EventWatch | None = None
        if shards.asked != shards.other:
            # A payment is taken though nobody leads the other shard now, and waits for it.
            with suppress(NotAccepted):
                subscription = other.subscribe(uetr_of(command), catch_up=has_earlier_events)
                done_there = await hearings.enter_async_context(subscription)
        reply = await _submit(service, command, terms, shard=shards.asked)
        answered, token = cast(Answered, reply.value), reply.token
        if answered.is_asking and terms.request_id != NO_ID:
            # The reply to a request that is repeated is the first one, and what it asked may be answered by now. If
            # nobody can say, it is still true that the payment was taken.
            with suppress(NotAccepted, OutcomeUnknown):
                answered, token = await _by_now(service, command, terms, shard=shards.asked)
        told = await _next(heard, wait_s=terms.left_s) if answered.is_asking else None
        if told is None:
            return Reply(answered.message, token)
        message = cast(Answered, ask_for.decode_reply(told.event.data)).message
        token = token.merged(asked.token(heard.position))
        if done_there is None or not _has_moved(message):
            return Reply(message, token)
        if await _next(done_there, wait_s=min(terms.left_s, HALF_WAITS_S)) is not None:
            token = token.merged(other.token(done_there.position))
        return Reply(message, token)


async def _submit(
    service: ServiceHandle, command: Take | Decide | DecideRecall, terms: CallOptions, *, shard: int
) -> Reply:
    """Submit a command, with any XML as a note before it."""
    if not isinstance(command, Take) or not command.document:
        return await INSTANT.submit(service, command, terms, partition=shard)
    plain = replace(command, document=UNSET)
    encoded = ask_for.encode_command(plain)
    note = ask_for.encode_command(NoteDocument(checksum(encoded), command.document))
    requests = [Request(NO_ID, note), Request(terms.request_id, encoded)]
    answer, token = await submit_requests(
        service, shard, requests, deadline_s=terms.left_s, priority=terms.priority, caller=terms.caller
    )
    return Reply(INSTANT.accepted(ask_for.decode_reply(answer)), token)


_COMPLETE: Final = LeaderHandler("payments.instant", _complete, body=_RoutedCommand, answer=StatusReport | Resolution)


async def look[T](
    service: ServiceHandle, http: HttpRequest, query: AnyQuery, *, kind: type[T], shard: int
) -> tuple[T, VectorClock]:
    """Query one shard. Raises Problem (404) if the query names something unknown."""
    return await INSTANT.ask(service, query, read_terms(http), answer=kind, partition=shard)


async def status_of(
    service: ServiceHandle, http: HttpRequest, request: StatusRequest
) -> tuple[StatusReport, VectorClock]:
    """Answer a status request. Another bank's payment is reported as unknown to a limited caller."""
    if sides := await _sides_of(service, http, request.original.uetr):
        return await look(service, http, ask_for.GetReport(sides[0].key), kind=StatusReport, shard=sides[0].shard)
    if _is_narrowed(http):
        return responses.unknown(request.original, time_ns=now_ns()), VectorClock()
    return await look(service, http, ask_for.AskStatus(request), kind=StatusReport, shard=0)


async def locate(
    service: ServiceHandle, http: HttpRequest, uetr: str, *, as_creditor: bool = False
) -> tuple[int, str]:
    """Return a payment's shard, the debtor's if both know it, and its key there. Raises Problem (404, 409)."""
    if not (sides := await _sides_of(service, http, uetr, as_creditor=as_creditor)):
        raise not_found(_UNKNOWN.format(uetr))
    return sides[0].shard, sides[0].key


async def payments_of_bank(service: ServiceHandle, http: HttpRequest, uetr: str, *, bank: str) -> list[PaymentView]:
    """Return the payments with a UETR that a bank has sent or received. A limited caller gets only its own bank's."""
    bank = bank_of(verified_caller(http)) or bank
    shards = [service.partition_of(bank)] if bank else range(len(service.partitions))
    views = [side.view for shard in shards for side in await _sides_in(service, http, uetr, shard)]
    return [each for each in views if not bank or bank in (each.debtor_routing, each.creditor_routing)]


async def has_posting_status(
    service: ServiceHandle, http: HttpRequest, uetr: str, *, author: str, addressee: str
) -> bool:
    """Return True if the payment that a pacs.002 means was accepted without posting."""
    sides = await _sides_of(service, http, uetr, as_creditor=True, author=author, addressee=addressee)
    return any(each.view.posting is not None for each in sides)


async def _routed(
    service: ServiceHandle, http: HttpRequest, command: Take | Decide | DecideRecall, author: str, addressee: str
) -> tuple[Shards | None, Take | Decide | DecideRecall]:
    """Return a command's shards, or None if its bank has no such payment, and the command with the payment's key."""
    if isinstance(command, Take) and isinstance(command.message, CreditTransfer):
        ends = (command.message.debtor_agent, command.message.creditor_agent)
        return Shards(*(service.partition_of(agent.routing) for agent in ends)), command
    sides = await _sides_of(
        service, http, uetr_of(command), as_creditor=unsuited(command) == "out", author=author, addressee=addressee
    )
    if not sides:
        return None if author or _is_narrowed(http) else Shards(0, 0), command
    side = next((each for each in sides if each.view.direction != unsuited(command)), sides[0])
    if side.key != uetr_of(command):
        command = replace(command, key=side.key) if isinstance(command, Take) else replace(command, uetr=side.key)
    if (bank := _acting_bank(http, author)) is not None:
        return _shards_of_bank(service, bank, command, side.view), command
    return Shards(side.shard, next((each.shard for each in sides if each is not side), side.shard)), command


def _is_narrowed(http: HttpRequest) -> bool:
    return _acting_bank(http) is not None or bool(http.query_params.get("sender"))


def _acting_bank(http: HttpRequest, author: str = "") -> str | None:
    """Return the bank that the caller is limited to, else the one that the query or the message names, or None."""
    own, named = bank_of(verified_caller(http)), http.query_params.get("bank") or None
    if author and named not in (None, author):
        raise may_not(f"The message is from {author}, and the request acts for another bank.")
    named = author or named
    if own is not None and named not in (None, own):
        raise may_not(f"The caller is limited to {own}, and can't act for another bank.")
    return named if own is None else own


def _shards_of_bank(
    service: ServiceHandle, bank: str, command: Take | Decide | DecideRecall, payment: PaymentView
) -> Shards:
    """Return the shards of a bank's command. Raises Problem (403) if only the payment's other bank may send it."""
    side, sender, other = "creditor's", payment.creditor_routing, payment.debtor_routing
    if isinstance(command, Take) and isinstance(command.message, CancellationRequest):
        side, sender, other = "debtor's", other, sender
    if sender != bank:
        raise may_not(f"Only the {side} bank of the payment may do this, and the caller acts for {bank}.")
    return Shards(service.partition_of(bank), service.partition_of(other or bank))


def _answer_to_unknown(command: Take | Decide | DecideRecall) -> StatusReport | Resolution:
    """Answer a return or a recall of an unknown payment. Raises Problem (404) for a decision about one."""
    match command:
        case Take(PaymentReturn() as message):
            return responses.return_report(message, "AG09", time_ns=now_ns())
        case Take(CancellationRequest() as request):
            return responses.recall_rejection(request, "NOOR", time_ns=now_ns())
        case _:
            raise Problem(HTTPStatus.NOT_FOUND, "unpayments_of_bank", _UNKNOWN.format(uetr_of(command)))


async def _sides_of(
    service: ServiceHandle,
    http: HttpRequest,
    uetr: str,
    *,
    as_creditor: bool = False,
    author: str = "",
    addressee: str = "",
) -> list[_Side]:
    """Return the sides of the payment that a request means, the debtor's first.

    Several banks may have used the UETR. Payments in which the acting bank has the other role then give way, next
    those that an answer's `addressee` didn't send, and next the rejected ones. Raises Problem (409) if several
    remain.
    """
    bank, sender = _acting_bank(http, author), http.query_params.get("sender")
    if bank is None:
        sides = [*chain(*await ask_each(service.partitions, partial(_sides_in, service, http, uetr)))]
    else:
        sides = await _sides_in(service, http, uetr, service.partition_of(bank))
    sides = [each for each in sides if not sender or each.view.debtor_routing == sender]
    if bank is not None:
        sent = [each for each in sides if each.view.debtor_routing == bank]
        received = [each for each in sides if each.view.creditor_routing == bank]
        sides = (received or sent) if as_creditor else (sent or received)
    if addressee:
        sides = [each for each in sides if each.view.debtor_routing == addressee] or sides
    sides.sort(key=lambda each: each.view.direction == "in")
    banks = sorted({each.view.debtor_routing for each in sides if each.view.status != Status.REJECTED} - {""})
    if len(banks) > 1:
        detail = (
            f"The banks {', '.join(banks)} each sent a payment with this UETR. Name one with ?sender=ROUTING, or the "
            "bank that you act for with ?bank=ROUTING."
        )
        raise Problem(HTTPStatus.CONFLICT, "several", detail)
    return [each for each in sides if not banks or each.view.debtor_routing in ("", *banks)]


async def _sides_in(service: ServiceHandle, http: HttpRequest, uetr: str, shard: int) -> list[_Side]:
    terms = read_terms(http) if http.method != "POST" else replace(read_terms(http), level=STRONG)
    query = ask_for.FindPayments(uetr)
    views, _ = await INSTANT.ask(service, query, terms, answer=dict[str, PaymentView], partition=shard)
    return [_Side(shard, *each) for each in views.items()]


async def _by_now(
    service: ServiceHandle, command: Take | Decide | DecideRecall, terms: CallOptions, *, shard: int
) -> tuple[Answered, VectorClock]:
    """Return the current ISO 20022 response to a retried command, rather than its stored first reply."""
    match command:
        case Take():
            reply = await _submit(service, command, replace(terms, request_id=NO_ID), shard=shard)
            return cast(Answered, reply.value), reply.token
        case Decide(uetr):
            report, token = await INSTANT.ask(
                service, ask_for.GetReport(uetr), terms, answer=StatusReport, partition=shard
            )
            return Answered(report, is_asking=report.status == Status.PENDING), token
        case DecideRecall(uetr):
            answer, token = await INSTANT.ask(
                service, ask_for.GetRecall(uetr), terms, answer=Resolution, partition=shard
            )
            return Answered(answer, is_asking=answer.confirmation == "PDCR"), token


async def _next(heard: EventWatch, *, wait_s: float) -> NumberedEvent | None:
    """Return the next event; None if it does not come in time."""
    try:
        return await heard.event(deadline_s=wait_s)
    except NotAccepted:
        return None


def _has_moved(message: StatusReport | Resolution) -> bool:
    """Return True if a response reports that money has moved."""
    said = message.status if isinstance(message, StatusReport) else message.confirmation
    return said in (Status.ACCEPTED, Status.SETTLED, WITHOUT_POSTING, "IPAY", responses.PARTLY_ACCEPTED)
