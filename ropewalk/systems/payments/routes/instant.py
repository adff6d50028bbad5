"""Instant payments over HTTP: ISO 20022 messages, and JSON for queries and decisions.

    POST message ─► parse ─► schemas ─► view ─► machine ─► view ─► schemas ─► the response message

A payment's idempotency key is its sender with its UETR or else its message id, and a return's its id. So a message
can be resent as it is.

Promise:    a message that gets a response was read whole; with schemas, it and its response are valid.
Not given:  without a schema folder, validation beyond what `iso20022.reader` checks; each response says which
            applies, in the header Ropewalk-Schemas.
Checked by: tests/systems/payments/routes/test_instant.py, test_instant_shards.py
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from http import HTTPStatus
from typing import Final

import msgspec
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.access import verified_caller
from ropewalk.core import ROWS_DEFAULT, VectorClock
from ropewalk.errors import OutcomeUnknown
from ropewalk.http import (
    CallOptions,
    IgnoredElement,
    Method,
    Problem,
    Router,
    add_warning_headers,
    bad_request,
    body_of,
    check_limit,
    json_response,
    operations_of,
    report_ignored,
)
from ropewalk.net import Priority
from ropewalk.runtime import (
    COMMAND_PARAMETERS,
    JSON,
    LEVEL_PARAMETERS,
    TOKEN,
    Operation,
    Parameter,
    Reply,
    ServiceHandle,
)
from ropewalk.systems.payments.banks.limits import PAGE_MAX
from ropewalk.systems.payments.instant import messages as ask_for
from ropewalk.systems.payments.instant.messages import DocumentKind, InstantSettings, PaymentView, PolicySet
from ropewalk.systems.payments.instant.record import BLOCKED, WITHOUT_POSTING, Status
from ropewalk.systems.payments.instant.shards import uetr_of
from ropewalk.systems.payments.iso20022.assigned_uetrs import is_assigned
from ropewalk.systems.payments.iso20022.documents import pack_document, parse_document, unpack_document
from ropewalk.systems.payments.iso20022.faults import Fault, MessageRefused
from ropewalk.systems.payments.iso20022.ignored import ignored_elements
from ropewalk.systems.payments.iso20022.layouts import BY_VIEW
from ropewalk.systems.payments.iso20022.limits import MESSAGE_BYTES_MAX
from ropewalk.systems.payments.iso20022.model import (
    CancellationRequest,
    CreditTransfer,
    Envelope,
    Header,
    Message,
    PaymentReturn,
    Resolution,
    StatusReport,
    StatusRequest,
)
from ropewalk.systems.payments.iso20022.reader import Parts, read_parts
from ropewalk.systems.payments.iso20022.schemas import Schemas
from ropewalk.systems.payments.iso20022.writer import write
from ropewalk.systems.payments.iso20022.xml_parser import parse
from ropewalk.systems.payments.routes.instant_answers import take_answer
from ropewalk.systems.payments.routes.instant_rejections import rejection_of
from ropewalk.systems.payments.routes.instant_routing import INSTANT, do, locate, look, status_of
from ropewalk.systems.payments.routes.ownership import BY_HANDLER, BY_ROUTING, bank_of, check_message_senders
from ropewalk.systems.payments.routes.requests import ACCOUNT, ROUTING, number, signed_reader
from ropewalk.systems.payments.routes.statements import XML, accepted

_Handler = Callable[[ServiceHandle, HttpRequest], Awaitable[Response]]

SCHEMAS: Final = "Ropewalk-Schemas"
_GROUP: Final = "instant payments"
_UETR: Final = Parameter("uetr", "UETR of a payment.", place="path")
_BANK: Final = Parameter("bank", "Routing number of the bank to act for, if several payments have the UETR.")
_SENDER: Final = Parameter("sender", "Routing number of the debtor's bank, if the request does not identify it.")


class Decision(msgspec.Struct, frozen=True):
    """A decision, with who makes it and why.

    `reason` is an ISO 20022 code. It is required if `accept` is false, and not allowed otherwise.
    """

    accept: bool
    who: str
    why: str = ""
    reason: str = ""


class AccountPolicy(msgspec.Struct, frozen=True, omit_defaults=True):
    """An account's policy for instant payments, and who sets it.

    `arrivals` is accept or ask. `recalls` is ask, accept or refuse. An omitted member keeps its value.
    """

    who: str
    arrivals: str | None = None
    recalls: str | None = None
    why: str = ""
    routing: str = ""
    number: str = ""


class _ListPayments(msgspec.Struct, frozen=True):
    status: str = ""
    limit: int = ROWS_DEFAULT


class Desk:
    """HTTP handlers for ISO 20022 messages, which validate requests and responses if there are schemas."""

    def __init__(self, schemas: Schemas | None) -> None:
        self._schemas = schemas

    def _parse(self, content: bytes, *, sender: str) -> tuple[Parts, Envelope]:
        try:
            parts = Parts(parse(content))
            if self._schemas is not None:
                self._schemas.check(parts)
            return parts, read_parts(parts, sender=sender)
        except MessageRefused as error:
            detail = f"The message was not accepted. Nothing was changed. The first error is on {error}"
            more: dict[str, object] = {"faults": error.faults}
            raise Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "message_refused", detail, more=more) from error

    def answer(self, message: Message, token: VectorClock, *, asked: Header | None = None) -> Response:
        """Build the XML response, addressed to the sender in the request header `asked`.

        Raises OutcomeUnknown if the message violates its schema.
        """
        return self._response(write(Envelope(message, None if asked is None else _header_of(message, asked))), token)

    def _response(self, content: bytes, token: VectorClock) -> Response:
        if self._schemas is not None:
            try:
                self._schemas.check(Parts(parse_document(content)))
            except MessageRefused as error:
                raise OutcomeUnknown(f"The answer does not fit its schema ({error}). Request it as JSON.") from error
        checked = "checked" if self._schemas is not None else "none: only the fields that decide are checked"
        headers = {TOKEN: str(token), SCHEMAS: checked} if token else {SCHEMAS: checked}
        return Response(content, headers=headers, media_type=XML)

    async def take(self, service: ServiceHandle, http: HttpRequest) -> Response:
        """Process a posted message and respond to it."""
        content = await body_of(http, bytes_max=MESSAGE_BYTES_MAX)
        parts, envelope = self._parse(content, sender=http.query_params.get("sender", ""))
        check_message_senders(verified_caller(http), envelope)
        if (rejection := await rejection_of(service, http, parts, envelope.message)) is not None:
            return self.answer(rejection, VectorClock(), asked=envelope.header)
        response = await self._process(service, http, parts, envelope)
        if ignored := ignored_elements(parts, envelope.message):
            # ISO 20022's answers have no place for a warning.
            add_warning_headers(response, [f"{path} was ignored: {effect}." for path, effect in ignored])
            elements = [
                IgnoredElement(parts.definition.name, path, f"Instead, {effect}.") for path, effect in ignored
            ]
            report_ignored(service, elements, source=f"message {envelope.message.message_id!r}")
        return response

    async def _process(self, service: ServiceHandle, http: HttpRequest, parts: Parts, envelope: Envelope) -> Response:
        message = envelope.message
        if isinstance(message, (StatusReport, Resolution)):
            outcome, token = await take_answer(service, http, message, envelope.header)
            response = self.answer(outcome, token, asked=envelope.header)
            if message.status == Status.REJECTED and outcome.status in (Status.ACCEPTED, WITHOUT_POSTING, BLOCKED):
                warning = "The payment has settled, and RJCT moves no money. Return it with a pacs.004."
                add_warning_headers(response, [warning])
            return response
        if not isinstance(message, CreditTransfer) and is_assigned(message.original.uetr):
            await _check_known(service, http, message.original.uetr)
        if isinstance(message, StatusRequest):
            report, token = await status_of(service, http, message)
            return self.answer(report, token, asked=envelope.header)
        is_by_customer = isinstance(message, CancellationRequest) and message.case_customer
        command = ask_for.TakeCustomerRecall(message) if is_by_customer else ask_for.Take(message)
        if not isinstance(message, PaymentReturn):
            command = msgspec.structs.replace(command, document=pack_document(parts, uetr=uetr_of(command)))
        answer, token = await do(service, http, command)
        return self.answer(answer, token, asked=envelope.header)

    async def payment(self, service: ServiceHandle, http: HttpRequest) -> Response:
        """Show a payment as JSON, or as its status report."""
        shard, key = await locate(service, http, http.path_params["uetr"])
        if accepted(http, JSON, XML) == XML:
            report, token = await look(service, http, ask_for.GetReport(key), kind=StatusReport, shard=shard)
            return self.answer(report, token)
        view, token = await look(service, http, ask_for.GetPayment(key), kind=PaymentView, shard=shard)
        return json_response(view, token=token)

    async def credit_transfer(self, service: ServiceHandle, http: HttpRequest) -> Response:
        """Respond with a payment's pacs.008."""
        return await self._fetch(service, http, DocumentKind.PAYMENT)

    async def recall_request(self, service: ServiceHandle, http: HttpRequest) -> Response:
        """Respond with the camt.056 of a payment's newest recall."""
        return await self._fetch(service, http, DocumentKind.RECALL)

    async def _fetch(self, service: ServiceHandle, http: HttpRequest, kind: DocumentKind) -> Response:
        """Respond with a message as it was sent, or else with its stored fields and a warning."""
        shard, key = await locate(service, http, http.path_params["uetr"], as_creditor=True)
        try:
            document, token = await look(service, http, ask_for.GetDocument(key, kind), kind=bytes, shard=shard)
            return self._response(unpack_document(document), token)
        except Problem as problem:
            if problem.status is not HTTPStatus.NOT_FOUND:
                raise
        message: Message
        if kind is DocumentKind.PAYMENT:
            message, token = await look(
                service, http, ask_for.GetCreditTransfer(key), kind=CreditTransfer, shard=shard
            )
        else:
            query = ask_for.GetRecallRequest(key)
            message, token = await look(service, http, query, kind=CancellationRequest, shard=shard)
        response = self.answer(message, token)
        warning = "The message is not retained as it was sent. This one has only its main fields, no addresses."
        add_warning_headers(response, [warning])
        return response

    async def give_back(self, service: ServiceHandle, http: HttpRequest) -> Response:
        """Respond with the pacs.004 message of a payment's return."""
        place = number(http.path_params["number"], "number")
        shard, key = await locate(service, http, http.path_params["uetr"])
        query = ask_for.GetReturn(key, place)
        message, token = await look(service, http, query, kind=PaymentReturn, shard=shard)
        return self.answer(message, token)

    async def recall(self, service: ServiceHandle, http: HttpRequest) -> Response:
        """Respond with the current resolution (camt.029) of a payment's recall."""
        shard, key = await locate(service, http, http.path_params["uetr"])
        query = ask_for.GetRecall(key)
        message, token = await look(service, http, query, kind=Resolution, shard=shard)
        return self.answer(message, token)

    def decision(self, command: type[ask_for.Decide | ask_for.DecideRecall]) -> _Handler:
        """Return a handler that applies a person's decision, and responds with the resulting message."""

        async def handle(service: ServiceHandle, http: HttpRequest) -> Response:
            given = _DECISION(http, await body_of(http))
            asked = command(http.path_params["uetr"], given.accept, given.who, given.why, given.reason)
            answer, token = await do(service, http, asked)
            return self.answer(answer, token)

        return handle


async def _check_known(service: ServiceHandle, http: HttpRequest, uetr: str) -> None:
    """Raise Problem (422) if no payment has an assigned UETR. RJCT would be wrong for one that had its own."""
    try:
        await locate(service, http, uetr)
    except Problem as problem:
        if problem.status is not HTTPStatus.NOT_FOUND:
            raise
        detail = (
            "No payment without a UETR is known by this OrgnlMsgId and debtor's bank. Nothing was changed. If the "
            "payment had a UETR, add OrgnlUETR. If another bank sent it, add ?sender=ROUTING. If it may not have "
            "arrived, send its pacs.008 again: it is paid once."
        )
        fault = Fault(0, "OrgnlMsgId", "it names no payment that was sent without a UETR", "add OrgnlUETR")
        raise Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "message_refused", detail, more={"faults": [fault]}) from None


def instant_operations(schemas: Schemas | None) -> Sequence[Operation]:
    """Return the HTTP operations of instant payments, which validate messages if `schemas` is given."""
    desk = Desk(schemas)
    return (
        _operation(
            "POST", "/instant/messages",
            "Send a message (pacs.008, pacs.002, pacs.004, pacs.028, camt.056, camt.029), and get its answer",
            desk.take, body={XML: str}, answer={XML: str},
        ),
        _operation(
            "GET", "/instant/payments/{uetr}", "Show a payment with its history, or its newest status report",
            desk.payment, _UETR, answer={JSON: PaymentView, XML: str},
        ),
        _operation(
            "GET", "/instant/payments/{uetr}/message", "Download the message of a payment (pacs.008)",
            desk.credit_transfer, _UETR, answer={XML: str},
        ),
        _operation(
            "GET", "/instant/payments/{uetr}/recall/message", "Download the message of a recall (camt.056)",
            desk.recall_request, _UETR, answer={XML: str},
        ),
        _operation(
            "GET", "/instant/payments/{uetr}/returns/{number}", "Download the message of a return (pacs.004)",
            desk.give_back, _UETR, Parameter("number", "0, 1, …", int, place="path"), answer={XML: str},
        ),
        _operation(
            "GET", "/instant/payments/{uetr}/recall", "Download the present answer to a recall (camt.029)",
            desk.recall, _UETR, answer={XML: str},
        ),
        _operation(
            "POST", "/instant/payments/{uetr}/decision", "Accept or reject a payment that waits for a decision",
            desk.decision(ask_for.Decide), _UETR, body={JSON: Decision}, answer={XML: str},
        ),
        _operation(
            "POST", "/instant/payments/{uetr}/recall/decision", "Accept or reject a recall",
            desk.decision(ask_for.DecideRecall), _UETR, body={JSON: Decision}, answer={XML: str},
        ),
        *operations_of(_ROUTER.endpoints),
    )  # fmt: skip


def _operation(
    method: Method,
    path: str,
    summary: str,
    handler: _Handler,
    *parameters: Parameter,
    answer: Mapping[str, object],
    body: Mapping[str, object] | None = None,
) -> Operation:
    """Build an instant payments operation, adding the standard parameters for its HTTP method."""
    return Operation(
        method=method, path=path, summary=summary, handler=handler, body=body or {}, answer=answer,
        parameters=(*parameters, _BANK, _SENDER, *(LEVEL_PARAMETERS if method == "GET" else COMMAND_PARAMETERS)),
        group=_GROUP, needs="read" if method == "GET" else "write", owner=BY_HANDLER,
    )  # fmt: skip


async def _payments(service: ServiceHandle, body: _ListPayments, terms: CallOptions) -> Reply:
    if body.status and body.status not in _PAYMENT_STATUSES:
        raise bad_request(f"Invalid status {body.status!r}. Use one of {', '.join(_PAYMENT_STATUSES)}.")
    check_limit(body.limit, most=PAGE_MAX)
    if (bank := bank_of(terms.caller)) is not None:
        own, shard = ask_for.ListPaymentsOf(body.status, body.limit, bank), service.partition_of(bank)
        return Reply(*await INSTANT.ask(service, own, terms, answer=list[PaymentView], partition=shard))
    query = ask_for.ListPayments(body.status, body.limit)
    listed, token = await INSTANT.ask_all(service, query, terms, answer=list[PaymentView])
    # What two shards keep is shown as the debtor's has it.
    sent = {view.uetr for views in listed for view in views if view.direction == "out"}
    shown = [view for views in listed for view in views if view.direction != "in" or view.uetr not in sent]
    newest = sorted(shown, key=lambda view: -view.taken_ns)
    return Reply(newest[: query.limit], token)


async def _set_policy(service: ServiceHandle, body: AccountPolicy, terms: CallOptions) -> Reply:
    command = ask_for.SetPolicy(body.routing, body.number, body.arrivals, body.recalls, body.who, body.why)
    return await INSTANT.submit(service, command, terms, partition=service.partition_of(command.routing))


async def _waiting(service: ServiceHandle, query: ask_for.ListWaiting, terms: CallOptions) -> Reply:
    shard = service.partition_of(query.routing)
    return Reply(*await INSTANT.ask(service, query, terms, answer=list[PaymentView], partition=shard))


async def _get_settings(service: ServiceHandle, query: ask_for.GetInstantSettings, terms: CallOptions) -> Reply:
    shard = service.partition_of(query.routing)
    return Reply(*await INSTANT.ask(service, query, terms, answer=InstantSettings, partition=shard))


async def _set_settings(service: ServiceHandle, body: InstantSettings, terms: CallOptions) -> Reply:
    command = ask_for.SetInstantSettings(body.routing, body.omnibus)
    return await INSTANT.submit(service, command, terms, partition=service.partition_of(body.routing))


_ROUTER: Final = Router(
    group=_GROUP,
    meanings={
        "routing": ROUTING.summary,
        "number": ACCOUNT.summary,
        "status": "Only payments with this status: PDNG, ACCC or RJCT.",
        "limit": "How many to return.",
    },
)
LIST_PAYMENTS: Final = _ROUTER.endpoint(
    "/instant/payments",
    "List payments, newest first",
    answer=list[PaymentView],
    handler=_payments,
    needs="read",
    owner=BY_HANDLER,
)
SET_POLICY: Final = _ROUTER.endpoint(
    "/institutions/{routing}/accounts/{number}/instant-policy",
    "Set what happens to payments that arrive at an account, and to recalls",
    answer=PolicySet, handler=_set_policy, method="PUT", priority=Priority.CRITICAL,
    needs="operate", owner=BY_ROUTING,
)  # fmt: skip
LIST_WAITING: Final = _ROUTER.endpoint(
    "/institutions/{routing}/instant-inbox", "List the payments and recalls that wait for a bank's answer",
    answer=list[PaymentView], handler=_waiting, needs="read", owner=BY_ROUTING,
)  # fmt: skip
GET_INSTANT_SETTINGS: Final = _ROUTER.endpoint(
    "/institutions/{routing}/instant-settings", "Show whether a bank's customers are mapped to OMNIBUS",
    answer=InstantSettings, handler=_get_settings, needs="read", owner=BY_ROUTING,
)  # fmt: skip
SET_INSTANT_SETTINGS: Final = _ROUTER.endpoint(
    "/institutions/{routing}/instant-settings", "Map the customers of a bank with its own books to OMNIBUS",
    answer=PolicySet, handler=_set_settings, method="PUT", needs="operate", owner=BY_ROUTING,
)  # fmt: skip

_DECISION: Final = signed_reader(Decision)
_PAYMENT_STATUSES: Final = (Status.PENDING, Status.ACCEPTED, Status.REJECTED)


def _header_of(message: Message, asked: Header) -> Header:
    """Build a response's header, with the request's sender and receiver swapped."""
    return Header(
        sender=asked.receiver,
        receiver=asked.sender,
        message_id=message.message_id,
        definition=BY_VIEW[type(message)].name,
        created=message.created,
        market_practice=asked.market_practice,
        registry=asked.registry,
    )
