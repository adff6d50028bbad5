"""Routing of instant payment requests to their shard, and waiting for the payment's other shard.

    command ──► its shard ──► response
                          └─► another shard is involved ──► the event with the outcome ──► response

A caller who learns that money has moved may at once read either shard. So the response waits briefly until the other
shard has posted its half, and its token covers both.

A caller that is limited to a bank is only ever routed to that bank's shard, which has its side of every payment.

Promise:    the response reports what was decided; if the caller's deadline passes first, it reports pending.
Checked by: tests/systems/payments/routes/test_instant.py, test_instant_shards.py
"""

from contextlib import AsyncExitStack, suppress
from http import HTTPStatus
from typing import Final, NamedTuple, TypeVar, cast

from msgspec.structs import replace
from starlette.requests import Request as HttpRequest

from ropewalk.access import may_not, verified_caller
from ropewalk.core import NO_ID, NumberedEvent, VectorClock
from ropewalk.errors import NotAccepted
from ropewalk.host import now_ns
from ropewalk.http import CallOptions, EncodedRouter, Problem, not_found
from ropewalk.net import Priority
from ropewalk.runtime import EventWatch, ServiceHandle, ask_each
from ropewalk.storage import STRONG
from ropewalk.systems.payments.instant import messages as ask_for
from ropewalk.systems.payments.instant import responses
from ropewalk.systems.payments.instant.messages import (
    Answered,
    AnyQuery,
    Decide,
    DecideRecall,
    PaymentView,
    Take,
)
from ropewalk.systems.payments.instant.record import Status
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

T = TypeVar("T")

HALF_WAITS_S: Final = 1.0
"""How long a successful response waits for the other shard to post its half of the payment."""

_UNKNOWN: Final = "There is no payment with the UETR {!r}."

INSTANT: Final = EncodedRouter(
    ask_for.encode_command,
    reply=ask_for.AnyReply,
    key="",
    statuses={"decided": HTTPStatus.CONFLICT},
    usual_statuses=True,
)


class Shards(NamedTuple):
    """The shard that handles a command, and the payment's other shard, or the same if it has none."""

    asked: int
    other: int


def urgent(http: HttpRequest) -> CallOptions:
    """Return a command's call options, at critical priority since people wait for instant payments."""
    return write_terms(http, usual=Priority.CRITICAL)


async def do(
    service: ServiceHandle, http: HttpRequest, command: Take | Decide | DecideRecall
) -> tuple[StatusReport | Resolution, VectorClock]:
    """Run a command and return its response message. Raises Problem if it is refused."""
    terms = urgent(http)
    shards = await _shards_of(service, http, command)
    if shards is None:
        return _answer_to_unknown(command), VectorClock()
    asked, other = (service.partitions[shard] for shard in shards)
    async with AsyncExitStack() as hearings:
        heard = await hearings.enter_async_context(asked.subscribe(subject_of(command)))
        done_there: EventWatch | None = None
        if shards.asked != shards.other:
            # A payment is taken though nobody leads the other shard now, and waits for it.
            with suppress(NotAccepted):
                done_there = await hearings.enter_async_context(other.subscribe(uetr_of(command)))
        reply = await INSTANT.submit(service, command, terms, partition=shards.asked)
        answered, token = cast(Answered, reply.value), reply.token
        if answered.is_asking and terms.request_id != NO_ID:
            # The reply to a request that is repeated is the first one, and what it asked may be answered by now. If
            # nobody can say, it is still true that the payment was taken.
            with suppress(NotAccepted):
                answered, token = await _by_now(service, http, command, shard=shards.asked)
        told = await _next(heard, wait_s=terms.left_s) if answered.is_asking else None
        if told is None:
            return answered.message, token
        message = cast(Answered, ask_for.decode_reply(told.event.data)).message
        token = token.merged(asked.token(heard.position))
        if done_there is None or not _has_moved(message):
            return message, token
        if await _next(done_there, wait_s=min(terms.left_s, HALF_WAITS_S)) is not None:
            token = token.merged(other.token(done_there.position))
        return message, token


async def look(
    service: ServiceHandle, http: HttpRequest, query: AnyQuery, *, kind: type[T], shard: int
) -> tuple[T, VectorClock]:
    """Query one shard. Raises Problem (404) if the query names something unknown."""
    return await INSTANT.ask(service, query, read_terms(http), answer=kind, partition=shard)


async def status_of(
    service: ServiceHandle, http: HttpRequest, request: StatusRequest
) -> tuple[StatusReport, VectorClock]:
    """Answer a status request. Another bank's payment is reported as unknown to a limited caller."""
    shard = await _shard_of(service, http, request.original.uetr)
    if shard is None:
        return responses.unknown(request.original, time_ns=now_ns()), VectorClock()
    return await look(service, http, ask_for.AskStatus(request), kind=StatusReport, shard=shard)


async def shard_of(service: ServiceHandle, http: HttpRequest, uetr: str) -> int:
    """Return a shard that knows a payment: the debtor's if both do, and the first shard if none does.

    Raises Problem (404) if the caller is limited to a bank that has no such payment.
    """
    shard = await _shard_of(service, http, uetr)
    if shard is None:
        raise not_found(_UNKNOWN.format(uetr))
    return shard


async def _shard_of(service: ServiceHandle, http: HttpRequest, uetr: str) -> int | None:
    if (bank := _acting_bank(http)) is not None:
        return None if await _own_payment(service, http, bank, uetr) is None else service.partition_of(bank)
    seen = await _directions(service, http, uetr)
    return next((shard for direction, shard in seen.items() if direction != "in"), seen.get("in", 0))


async def _shards_of(
    service: ServiceHandle, http: HttpRequest, command: Take | Decide | DecideRecall
) -> Shards | None:
    """Return a command's shards, or None if the caller is limited to a bank that has no such payment."""
    if isinstance(command, Take) and isinstance(command.message, CreditTransfer):
        ends = (command.message.debtor_agent, command.message.creditor_agent)
        return Shards(*(service.partition_of(agent.routing) for agent in ends))
    if (bank := _acting_bank(http)) is not None:
        payment = await _own_payment(service, http, bank, uetr_of(command))
        return None if payment is None else _shards_of_bank(service, bank, command, payment)
    seen = await _directions(service, http, uetr_of(command))
    suited = [shard for direction, shard in seen.items() if direction != unsuited(command)]
    asked = suited[0] if suited else 0
    return Shards(asked, next((shard for shard in seen.values() if shard != asked), asked))


def _acting_bank(http: HttpRequest) -> str | None:
    """Return the bank that the caller is limited to, else the one that the query names, or None."""
    own, named = bank_of(verified_caller(http)), http.query_params.get("bank") or None
    if own is not None and named not in (None, own):
        raise may_not(f"The caller is limited to {own}, and can't act for another bank.")
    return named if own is None else own


async def _own_payment(service: ServiceHandle, http: HttpRequest, bank: str, uetr: str) -> PaymentView | None:
    """Return a payment that the bank has sent or received, or None."""
    terms = read_terms(http) if http.method != "POST" else replace(read_terms(http), level=STRONG)
    query, shard = ask_for.GetPayment(uetr), service.partition_of(bank)
    try:
        payment, _ = await INSTANT.ask(service, query, terms, answer=PaymentView, partition=shard)
    except Problem as problem:
        if problem.status is not HTTPStatus.NOT_FOUND:
            raise
        return None
    return payment if bank in (payment.debtor_routing, payment.creditor_routing) else None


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
            raise Problem(HTTPStatus.NOT_FOUND, "unknown_payment", _UNKNOWN.format(uetr_of(command)))


async def _directions(service: ServiceHandle, http: HttpRequest, uetr: str) -> dict[str, int]:
    """Return the shards that know a payment, keyed by its direction there: in, out or within.

    Shards don't share their UETRs, so several payments may have this one. A rejected one then gives way to the
    others. Raises Problem (409) if several remain.
    """
    if len(service.partitions) == 1:
        return {"within": 0}

    async def seen_in(shard: int) -> PaymentView | None:
        try:
            view, _ = await look(service, http, ask_for.GetPayment(uetr), kind=PaymentView, shard=shard)
        except Problem as problem:
            if problem.status is not HTTPStatus.NOT_FOUND:
                raise
            return None
        return view

    views = {shard: view for shard, view in enumerate(await ask_each(service.partitions, seen_in)) if view}
    debtors = [view for view in views.values() if view.direction != "in"]
    banks = [view.debtor_routing for view in debtors if view.status != Status.REJECTED]
    if len(banks) > 1:
        detail = (
            f"The banks {', '.join(banks)} each sent a payment with this UETR. Name the bank that you act for with "
            "?bank=ROUTING: for a return or a decision, the creditor's."
        )
        raise Problem(HTTPStatus.CONFLICT, "several", detail)
    if banks and len(debtors) > 1:
        views = {shard: view for shard, view in views.items() if view.status != Status.REJECTED}
    directions: dict[str, int] = {}
    for shard, view in views.items():
        directions.setdefault(view.direction, shard)
    return directions


async def _by_now(
    service: ServiceHandle, http: HttpRequest, command: Take | Decide | DecideRecall, *, shard: int
) -> tuple[Answered, VectorClock]:
    """Return the current ISO 20022 response to a retried command, rather than its stored first reply."""
    match command:
        case Take():
            reply = await INSTANT.submit(service, command, replace(urgent(http), request_id=NO_ID), partition=shard)
            return cast(Answered, reply.value), reply.token
        case Decide(uetr):
            report, token = await look(service, http, ask_for.GetReport(uetr), kind=StatusReport, shard=shard)
            return Answered(report, is_asking=report.status == Status.PENDING), token
        case DecideRecall(uetr):
            answer, token = await look(service, http, ask_for.GetRecall(uetr), kind=Resolution, shard=shard)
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
    return said in (Status.ACCEPTED, Status.SETTLED, "IPAY")
