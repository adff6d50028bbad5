"""Checkout sessions over HTTP: an agent's request is priced, stored by the machine, and completed by a saga.

    POST /checkout-sessions                 PUT /checkout-sessions/{id}
    POST /checkout-sessions/{id}/complete   POST /checkout-sessions/{id}/cancel

Promise:    the same request with the same Idempotency-Key gets the same status and body; a different request with
            that key gets 409. The ids of a checkout and its order can't be computed from the request.
Checked by: tests/systems/commerce/checkout/test_protocol.py, test_checkout_saga.py
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final, cast

import msgspec
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk import Stale
from ropewalk.access import has_local_key, is_owner, verified_caller
from ropewalk.coordination.sagas import (
    NOT_STARTED,
    State,
    StepState,
    Summary,
    answer,
    saga,
    start,
    wait_saga,
    watch_saga,
)
from ropewalk.core import NO_ID, Refused, checksum, utc
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host import now_ns, random_bytes
from ropewalk.http import (
    CallOptions,
    Problem,
    ask_as,
    bad_request,
    body_decoder,
    body_of,
    deadline_s_of,
    not_found,
    refusal,
    report_ignored,
    request_id_of,
    service_url,
    whole_response,
)
from ropewalk.runtime import JSON, ServiceHandle
from ropewalk.systems.commerce.catalogue.messages import GetTaxCodes, GetVariants, Variant
from ropewalk.systems.commerce.checkout import checkout_saga, messages
from ropewalk.systems.commerce.checkout.checkout_saga import Completing, CompletingOutside
from ropewalk.systems.commerce.checkout.discounts import unavailable
from ropewalk.systems.commerce.checkout.documents import (
    Address,
    Asked,
    BilledPayment,
    Checkout,
    Destination,
    Fulfillment,
    Line,
)
from ropewalk.systems.commerce.checkout.ignored import ignored_in_checkout
from ropewalk.systems.commerce.checkout.limits import CHECKOUT_S
from ropewalk.systems.commerce.checkout.machine import COMPLETED, payment_id, reused
from ropewalk.systems.commerce.checkout.messages import Attempt, Attempted, GetCheckout, Outcome, Seen
from ropewalk.systems.commerce.checkout.payments import NO_PAYER, Payer, Paying, open_accounts, payer_of
from ropewalk.systems.commerce.checkout.pricing import INCOMPLETE, READY, amount_of, checkout_of
from ropewalk.systems.commerce.checkout.profile import OWNER, agent_of, is_shop, with_ucp
from ropewalk.systems.commerce.checkout.refusals import refusal_of_payment
from ropewalk.systems.commerce.checkout.tax import taxed_address, with_tax
from ropewalk.systems.commerce.checkout.tax_index import LocalTax, UnclearAddress
from ropewalk.systems.commerce.currencies import USUAL_DECIMALS, decimals_of, repricing_advice
from ropewalk.systems.commerce.stock.messages import GetStock, Policy, Stock

_TRIES: Final = 5
"""Maximum attempts to price and store a checkout that is being changed concurrently."""

_RECENT: Final = Stale(1.0)
"""The read level for advisory reads. The saga makes the binding stock check."""

_ADDRESS_BYTES: Final = 8

_OBJECT: Final = body_decoder(dict[str, Any])
_STATUSES: Final = {
    "unknown_checkout": HTTPStatus.NOT_FOUND,
    "key_reused": HTTPStatus.CONFLICT,
    **dict.fromkeys(
        ("changed", "completed", "canceled", "complete_in_progress", "incomplete", "expired"), HTTPStatus.CONFLICT
    ),
}
_REFUSED: Final = {
    messages.BEGIN: (HTTPStatus.CONFLICT, "not_open", "The checkout can't be completed as it is now. Look at it."),
    messages.DISCOUNT: (
        HTTPStatus.CONFLICT,
        "discount_unavailable",
        "A discount code has ended or is used up. Nothing was charged. Update the checkout to see its new total.",
    ),
    checkout_saga.RESERVE: (
        HTTPStatus.CONFLICT,
        "out_of_stock",
        "Not all items are in stock any more. Nothing was charged. Change the checkout and complete it again.",
    ),
    checkout_saga.APPROVE: (
        HTTPStatus.PAYMENT_REQUIRED,
        "payment_late",
        "The payment was not approved in time. Nothing was charged. Complete the checkout again.",
    ),
    checkout_saga.AUTHORISE: (
        HTTPStatus.PAYMENT_REQUIRED,
        "payment_declined",
        "The payment was declined. Nothing was charged. Complete the checkout again with another instrument.",
    ),
    checkout_saga.CAPTURE: (
        HTTPStatus.PAYMENT_REQUIRED,
        "payment_declined",
        "The payment failed. Nothing was charged. Complete the checkout again with another instrument.",
    ),
    checkout_saga.CLAIM: (
        HTTPStatus.CONFLICT,
        "out_of_stock",
        "The items are no longer held: the payment took too long, or others had them. Nothing was charged. "
        "Complete the checkout again.",
    ),
}
"""The error response for each saga step that can be refused."""


async def create(service: ServiceHandle, http: HttpRequest) -> Response:
    """Handle `POST /checkout-sessions`."""
    agent = agent_of(http)
    asked, asking = await read(http, Asked)
    if not asked.line_items:
        raise _invalid("The checkout has no line_items. Add one.")
    # The id gives access to the buyer's data, so it is random. A retry finds the first answer under its key.
    id_ = f"checkout_{random_bytes(16).hex()}"
    checkout = await _change(service, http, id_, asked, asking, agent=agent, is_new=True)
    if checkout.id != id_:
        # Where agents sign, one that guesses the key and the body of another must not get that checkout.
        seen: Seen = await ask_as(service, messages.Look(b"", checkout.id, ""), Seen, deadline_s=deadline_s_of(http))
        if seen.shop.has_signed_agents and seen.session is not None and seen.session.agent != agent:
            raise key_reused()
        if not is_owner(verified_caller(http), OWNER, seen.session.agent if seen.session else ""):
            raise key_reused()
    return _response(checkout, status=HTTPStatus.CREATED)


async def update(service: ServiceHandle, http: HttpRequest) -> Response:
    """Handle `PUT /checkout-sessions/{id}`."""
    agent = agent_of(http)
    asked, asking = await read(http, Asked)
    if asked.line_items == ():
        raise _invalid("The checkout has no line_items. Keep one, or cancel the checkout.")
    return _response(await _change(service, http, http.path_params["id"], asked, asking, agent=agent, is_new=False))


async def show(service: ServiceHandle, http: HttpRequest) -> Response:
    """Handle `GET /checkout-sessions/{id}`."""
    agent_of(http)
    return _response(await _checkout(service, http.path_params["id"], deadline_s=deadline_s_of(http)))


async def cancel(service: ServiceHandle, http: HttpRequest) -> Response:
    """Handle `POST /checkout-sessions/{id}/cancel`."""
    agent_of(http)
    _, asking = await read(http, dict)
    command = messages.Cancel(http.path_params["id"], asking)
    return _response((await _told(service, command, Outcome, deadline_s=deadline_s_of(http))).checkout)


async def complete(service: ServiceHandle, http: HttpRequest) -> Response:
    """Handle `POST /checkout-sessions/{id}/complete`, and respond when the saga has ended.

    The saga's id is derived from the idempotency key, so a retry starts no new saga and gets the first response. The
    checkout retains that response after the saga is deleted.
    """
    agent_of(http)
    paying, asking = await read(http, Paying)
    id_, deadline_s = http.path_params["id"], deadline_s_of(http)
    key = random_bytes(16) if asking is None else asking.key
    payment, digest = payment_id(id_, key), "" if asking is None else asking.digest.hex()
    payer = (
        await refusal_of_payment(service, id_, paying, deadline_s=deadline_s)
        or await _withdrawn(service, id_, deadline_s=deadline_s)
        or await _payer(service, id_, paying, deadline_s)
    )
    asked = _asked(payment, id_, payer, digest)
    async with watch_saga(service, payment) as ends_within:
        attempted = await _attempted(service, messages.GetAttempt(id_, payment), asked, deadline_s=deadline_s)
        if completed := _completed_before(attempted.before, digest):
            return _response(completed)
        if attempted.before.status == INCOMPLETE:
            raise _incomplete(await _checkout(service, id_, deadline_s=deadline_s))
        if asked is None:
            raise cast(Rejected, payer)
        try:
            if attempted.has_begun:
                ended = await ends_within(deadline_s_of(http))
            else:
                ended = await _run(service, asked, deadline_s=deadline_s)
        except OutcomeUnknown as error:
            detail = f"Checkout {id_} may still be being completed. Send the request again under its key."
            raise OutcomeUnknown(detail) from error
    if ended.state is not State.COMPLETED:
        raise await _refusal(service, ended, id_)
    return _response(await _completed(service, id_, deadline_s=deadline_s))


async def _withdrawn(service: ServiceHandle, id_: str, *, deadline_s: float) -> Problem | None:
    """Return the error to raise if a ready checkout is mispriced or has an item that is no longer on sale.

    Stale reads are enough: a checkout that was changed a moment ago was checked against the catalogue then.
    """
    checkout: Checkout | None = await ask_as(
        service, GetCheckout(id_), Checkout | None, level=_RECENT, deadline_s=deadline_s
    )
    if checkout is None:
        return None
    if decimals_of(checkout.currency) != USUAL_DECIMALS:
        seen: Seen = await ask_as(service, messages.Look(id=id_), Seen, deadline_s=deadline_s)
        if seen.session and seen.session.checkout.status == READY and seen.session.decimals is msgspec.UNSET:
            detail = f"The checkout was priced as if {checkout.currency} had cents. Nothing was charged. Update it."
            return Problem(HTTPStatus.CONFLICT, "mispriced", detail)
    skus = [line.item.id for line in checkout.line_items]
    variants: list[Variant] = await ask_as(
        service.companions["catalogue"], GetVariants(skus), list[Variant], level=_RECENT, deadline_s=deadline_s
    )
    gone = sorted(set(skus) - {variant.sku for variant in variants})
    # A retry of a payment that has begun must get that payment's outcome.
    if not gone or (await _checkout(service, id_, deadline_s=deadline_s)).status != READY:
        return None
    detail = (
        f"Item {gone[0]!r} is no longer on sale. Nothing was charged. Remove it, and complete the checkout again."
    )
    return Problem(HTTPStatus.CONFLICT, "item_unavailable", detail)


def _asked(
    payment: str, id_: str, payer: Payer | messages.Outside | Rejected, digest: str
) -> checkout_saga.Asked | None:
    """Return the checkout saga's input, or None if there is no valid payer."""
    match payer:
        case Payer():
            return Completing(payment, id_, payer, digest)
        case messages.Outside():
            return CompletingOutside(payment, id_, payer, digest)
        case _:
            return None


async def _payer(
    service: ServiceHandle, id_: str, paying: Paying, deadline_s: float
) -> Payer | messages.Outside | Rejected:
    """Return the payer, or an error to raise later: an earlier attempt's outcome takes precedence over it."""
    if paying.instrument is None:
        if amount_of(await _checkout(service, id_, deadline_s=deadline_s)) == 0:
            return NO_PAYER
        return _invalid("The request has no payment instrument. Add one to payment.instruments.")
    try:
        return payer_of(paying.instrument)
    except Rejected as error:
        return error


async def _attempted(
    service: ServiceHandle, query: messages.GetAttempt, asked: checkout_saga.Asked | None, *, deadline_s: float
) -> Attempted:
    """Return the state of an attempt to complete a checkout. Start it if it is new and needs no slow approval."""
    if isinstance(asked, Completing):
        await open_accounts(service, deadline_s=deadline_s)
    if asked is None or asked.after_s:
        known: Attempt | None = await ask_as(service, query, Attempt | None, deadline_s=deadline_s)
        if known is None:
            raise _no_checkout(query.id)
        return Attempted(known, has_begun=False)
    try:
        return await _told(service, asked.command, Attempted, deadline_s=deadline_s)
    except Problem as problem:
        if problem.status != HTTPStatus.NOT_FOUND:
            raise
        raise _no_checkout(query.id) from None


def _completed_before(attempt: Attempt, digest: str) -> Checkout | None:
    """Return the checkout if this request already completed it, else None.

    Raises Problem if the attempt was refused, or its key was reused.
    """
    if attempt.digest not in ("", digest):
        raise key_reused()
    if attempt.refused is not None:
        raise _refused_at(attempt.refused)
    return attempt.completed


def _incomplete(checkout: Checkout) -> Problem:
    errors = [each.content for each in checkout.messages if each.type == "error"]
    # The protocol's conformance suite looks for this sentence.
    usual = ["Fulfillment address and option must be selected."] if checkout.fulfillment or not errors else []
    return Problem(HTTPStatus.BAD_REQUEST, INCOMPLETE, " ".join(dict.fromkeys([*usual, *errors])))


async def _run(service: ServiceHandle, asked: checkout_saga.Asked, *, deadline_s: float) -> Summary:
    """Start or join the checkout's saga, and return its outcome. Used for retries and slow payments."""
    saga_, id_, caller = asked.saga, asked.id, CallOptions(deadline_s=deadline_s)
    try:
        summary = await start(service, saga_, asked, id_=id_, caller=caller)
    except Problem as problem:
        if problem.name != "id_used":
            raise
        raise key_reused() from None
    try:
        if asked.after_s and summary.state is State.RUNNING:
            await asyncio.sleep(asked.after_s)
            # Rejected if the saga does not wait for it: it has turned back before.
            with suppress(Rejected):
                await answer(service, id_, checkout_saga.APPROVE, reply="approved")
        return await wait_saga(service, id_, deadline_s=deadline_s)
    except NotAccepted as error:
        raise OutcomeUnknown(str(error)) from error


async def _refusal(service: ServiceHandle, ended: Summary, id_: str) -> Problem:
    """Return the Problem that explains why a saga did not complete a checkout."""
    if ended.state is State.STUCK:
        detail = (
            f"Checkout {id_} waits for the shop: a step can't be undone. `ropewalk saga show {ended.id}` says why."
        )
        return Problem(HTTPStatus.CONFLICT, "stuck", detail)
    if ended.version == NOT_STARTED:
        raise NotAccepted(ended.why, retry_after_s=1.0)
    steps = (await saga(service, ended.id)).steps
    refused = next((step.name for step in steps if step.state in (StepState.REFUSED, StepState.LATE)), "")
    if refused == messages.BEGIN:
        seen: Seen = await ask_as(service, messages.Look(id=id_), Seen)
        checkout = seen.session.checkout if seen.session else None
        if checkout and checkout.status == READY and unavailable(checkout, seen.shop, seen.used_up, now_ns()):
            refused = messages.DISCOUNT
    return _refused_at(checkout_saga.CAPTURE if refused == checkout_saga.CONFIRM else refused)


def _refused_at(step: str) -> Problem:
    return Problem(
        *_REFUSED.get(step, (HTTPStatus.CONFLICT, "revoked", "The order was revoked, and the payment given back."))
    )


async def _change(
    service: ServiceHandle,
    http: HttpRequest,
    id_: str,
    asked: Asked,
    asking: messages.Asking | None,
    *,
    agent: str,
    is_new: bool,
) -> Checkout:
    """Price the requested checkout and store it. Retry if it was changed concurrently."""
    deadline_s = deadline_s_of(http)
    look = messages.Look(b"" if asking is None else asking.key, id_, "" if asked.buyer is None else asked.buyer.email)
    # Anybody can name any buyer, so only the shop's own programs see and add to a buyer's stored addresses.
    is_limited = not (is_shop(verified_caller(http)) or has_local_key(http))
    for _ in range(_TRIES):
        seen: Seen = await ask_as(service, look, Seen, deadline_s=deadline_s)
        if seen.answered is not None:
            if asking is None or seen.answered.digest != asking.digest:
                raise key_reused()
            return seen.answered.checkout
        before = seen.session
        if before is None and not is_new:
            raise _no_checkout(id_)
        lines = asked.line_items or (before.checkout.line_items if before else ())
        known = _destinations_in(before) if is_limited else seen.addresses
        named, fresh = _named(asked, known)
        expires_at = before.checkout.expires_at if before else utc(now_ns() + CHECKOUT_S * 10**9)
        checkout = checkout_of(
            id_,
            named,
            before.checkout if before else None,
            goods=await _goods(service, lines, seen.shop.currency, deadline_s=deadline_s),
            shop=seen.shop,
            known=known,
            expires_at=expires_at,
            time_ns=now_ns(),
            used_up=seen.used_up,
        )
        ignored = list(ignored_in_checkout(asked, checkout))
        if ignored:
            warnings = [each.note for each in ignored]
            checkout = msgspec.structs.replace(checkout, messages=(*checkout.messages, *warnings))
        url = "" if before else seen.shop.url or base_url(http)
        version = before.version if before else 0
        decimals = decimals_of(checkout.currency)
        put = messages.Put(
            checkout, version, url, agent, asking, msgspec.UNSET if decimals == USUAL_DECIMALS else decimals
        )
        if seen.shop.tax:
            billing = _billing_address(named, before) if checkout.fulfillment is None else None
            put = await _taxed(service, put, billing, deadline_s=deadline_s)
        email = checkout.buyer.email if checkout.buyer else ""
        if fresh and email and not is_limited:
            await service.call(messages.Remember(email, fresh), deadline_s=deadline_s)
        try:
            answered = await _told(service, put, Outcome, deadline_s=deadline_s)
        except Problem as problem:
            if problem.name != "changed":
                raise
            continue
        report_ignored(service, [each.element for each in ignored], source=f"a checkout of {agent!r}")
        return answered.checkout
    raise NotAccepted(f"Checkout {id_} is changed by others all the time. Send the change again.")


async def _taxed(
    service: ServiceHandle, put: messages.Put, billing: Address | None, *, deadline_s: float
) -> messages.Put:
    query = GetTaxCodes([line.item.id for line in put.checkout.line_items])
    codes: dict[str, str] = await ask_as(
        service.companions["catalogue"], query, dict[str, str], level=_RECENT, deadline_s=deadline_s
    )
    checkout, tax = put.checkout, None
    if address := taxed_address(checkout, codes, billing):
        local: LocalTax | UnclearAddress = await ask_as(
            service, messages.GetLocalTax(address), LocalTax | UnclearAddress, deadline_s=deadline_s
        )
        checkout, tax = with_tax(checkout, address, local, codes)
    return msgspec.structs.replace(put, checkout=checkout, tax=tax or msgspec.UNSET, billing=billing or msgspec.UNSET)


def _billing_address(asked: Asked, before: messages.Session | None) -> Address | None:
    """Return the request's billing address, else its selected destination, else the checkout's earlier address."""
    try:
        address = msgspec.convert(asked.payment or {}, BilledPayment).address
    except msgspec.ValidationError as error:
        raise _invalid(f"Invalid payment: {error}") from error
    for method in asked.fulfillment.methods if asked.fulfillment else ():
        if address is None and method.selected is not None:
            address = method.selected.address
    if address is None and before is not None:
        return before.billing or None
    return address


def _destinations_in(session: messages.Session | None) -> Sequence[Destination]:
    fulfillment = session.checkout.fulfillment if session else None
    return [each for method in (fulfillment.methods if fulfillment else ()) for each in method.destinations]


async def _goods(
    service: ServiceHandle, lines: Sequence[Line], currency: str, *, deadline_s: float
) -> Mapping[str, Variant]:
    """Return the variants of lines by SKU. Raises Problem if one is unknown (404), mispriced or sold out (409)."""
    wanted: dict[str, int] = {}
    for line in lines:
        wanted[line.item.id] = wanted.get(line.item.id, 0) + line.quantity
    if len({line.id for line in lines if line.id}) < sum(bool(line.id) for line in lines):
        raise _invalid("Two line_items have the same id. Give each its own, or none.")
    catalogue, stock = service.companions["catalogue"], service.companions["stock"]
    found: list[Variant] = await ask_as(
        catalogue, GetVariants(list(wanted)), list[Variant], level=_RECENT, deadline_s=deadline_s
    )
    goods = {variant.sku: variant for variant in found}
    for sku, quantity in wanted.items():
        if sku not in goods:
            detail = f"Item {sku!r} was not found in the catalogue."
            raise Problem(HTTPStatus.NOT_FOUND, "not_found", detail, more={"code": "item_unavailable"})
        if goods[sku].decimals != decimals_of(currency):
            detail = f"The price of {sku!r} was imported with {goods[sku].decimals} decimal places, but"
            more: dict[str, object] = {"code": "item_unavailable"}
            raise Problem(HTTPStatus.CONFLICT, "mispriced", f"{detail} {repricing_advice(currency)}", more=more)
        counted: Stock | None = await ask_as(stock, GetStock(sku), Stock | None, level=_RECENT, deadline_s=deadline_s)
        available = 0 if counted is None else max(counted.available, 0)
        if quantity > available and (counted is None or counted.policy is Policy.DENY):
            detail = f"{available} of {goods[sku].title!r} ({sku}) are in stock, and {quantity} were asked for."
            raise Problem(HTTPStatus.CONFLICT, "out_of_stock", detail)
    return goods


def _named(asked: Asked, known: Sequence[Destination]) -> tuple[Asked, tuple[Destination, ...]]:
    """Give each address in the request an id. Return the request, and the addresses that are new to the buyer."""
    if asked.fulfillment is None or not asked.fulfillment.methods:
        return asked, ()
    (method,) = asked.fulfillment.methods
    if method.type != "shipping":
        raise _invalid("The shop has no pickup. Use a method of type shipping.")
    ids = {each.address: each.id for each in known}
    named = tuple(
        [
            each if each.id else msgspec.structs.replace(each, id=ids.get(each.address) or _id_of(each.address))
            for each in method.destinations
        ]
    )
    fresh = tuple(
        [new for new, old in zip(named, method.destinations, strict=True) if not old.id and new.address not in ids]
    )
    method = msgspec.structs.replace(method, destinations=named)
    return msgspec.structs.replace(asked, fulfillment=Fulfillment((method,))), fresh


def _id_of(address: Address) -> str:
    """Derive an id for a new address from its content."""
    return f"addr_{checksum(msgspec.json.encode(address))[:_ADDRESS_BYTES].hex()}"


async def _checkout(service: ServiceHandle, id_: str, *, deadline_s: float) -> Checkout:
    found: Checkout | None = await ask_as(service, GetCheckout(id_), Checkout | None, deadline_s=deadline_s)
    if found is None:
        raise _no_checkout(id_)
    return found


def _no_checkout(id_: str) -> Problem:
    return not_found(f"There is no checkout {id_}.")


async def _completed(service: ServiceHandle, id_: str, *, deadline_s: float) -> Checkout:
    """Return a completed checkout, trying a stale read first, since it no longer changes."""
    recent: Checkout | None = await ask_as(
        service, GetCheckout(id_), Checkout | None, level=_RECENT, deadline_s=deadline_s
    )
    if recent is not None and recent.status == COMPLETED:
        return recent
    return await _checkout(service, id_, deadline_s=deadline_s)


async def _told[T](service: ServiceHandle, command: msgspec.Struct, kind: type[T], *, deadline_s: float) -> T:
    """Submit a command, and return its reply as `kind`. Raises Problem if it is refused."""
    reply = (await service.call(command, deadline_s=deadline_s)).value
    if isinstance(reply, Refused):
        raise refusal(reply, _STATUSES)
    return msgspec.convert(reply, kind)


async def read[T](http: HttpRequest, kind: type[T]) -> tuple[T, messages.Asking | None]:
    """Return a request's parsed body, and its idempotency key and digest, or None without a key.

    Null members are treated as absent, since many clients send null for missing values.
    """
    body = await body_of(http)
    said = _OBJECT(body) if body else {}
    try:
        asked = msgspec.convert(_without_nulls(said) if b"null" in body else said, kind)
        content = msgspec.json.encode(said, order="sorted")
    except msgspec.ValidationError as error:
        raise _invalid(f"Invalid body: {error}") from error
    except RecursionError as error:
        raise bad_request("The body is nested too deep.") from error
    key = request_id_of(http)
    return asked, None if key == NO_ID else messages.Asking(
        key, checksum(f"{http.method} {http.scope['path']} ".encode(), content)
    )


def base_url(http: HttpRequest) -> str:
    """Return the shop's URL as the caller sees it."""
    return service_url(http.scope)


def _without_nulls(said: Any) -> Any:
    if isinstance(said, dict):
        return {name: _without_nulls(value) for name, value in said.items() if value is not None}
    return [_without_nulls(each) for each in said] if isinstance(said, list) else said


def _invalid(detail: str) -> Problem:
    return Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "invalid_body", detail)


def key_reused() -> Problem:
    """Return the 409 error for an idempotency key that was already used with a different request."""
    return refusal(reused(), _STATUSES)


def _response(checkout: Checkout, *, status: HTTPStatus = HTTPStatus.OK) -> Response:
    return whole_response(with_ucp(checkout), JSON, status=status)
