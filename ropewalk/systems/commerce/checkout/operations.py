"""A shop's Universal Commerce Protocol routes, as a table of operations.

The protocol has its own rules for idempotency keys, versions and responses, so these are raw operations instead of
typed endpoints.

Checked by: tests/systems/commerce/checkout/test_protocol.py
"""

from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import Any, Final

import msgspec
from msgspec.structs import replace
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.access import IN_HANDLER, Permission, check_local_key, verified_caller
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.http import Problem, ask_as, deadline_s_of, json_response, not_found, operation_of, problem_response
from ropewalk.runtime import DEADLINE_PARAMETER, JSON, WRITE_PARAMETERS, Operation, Parameter, ServiceHandle
from ropewalk.systems.commerce.checkout import orders, sessions
from ropewalk.systems.commerce.checkout.documents import VERSION, Asked, AskedOrder, Checkout, Order
from ropewalk.systems.commerce.checkout.messages import GetOwner, Look
from ropewalk.systems.commerce.checkout.payments import Paying
from ropewalk.systems.commerce.checkout.profile import OWNER, is_shop, own_agent, shop_profile
from ropewalk.systems.commerce.checkout.signatures.events import public_keys
from ropewalk.systems.commerce.checkout.signatures.limits import PROFILE_AGE_S
from ropewalk.systems.commerce.checkout.signatures.requests import Handler, signed, signer_of

_AGENT: Final = Parameter(
    "UCP-Agent",
    'Who asks: profile="URL of the agent\'s profile". A request without it is served too, unless agents must sign.',
    place="header",
)

_CODES: Final = {"payment_declined": "payment_failed", "payment_late": "payment_failed", "incomplete": "missing"}
"""The protocol's error codes for the problems that have another name here."""

_FINAL: Final = ("not_found", "completed", "canceled", "expired", "revoked", "version_unsupported")
"""The codes after which no change to the checkout helps."""


_OF_ACCESS: Final = ("not_signed_in", "bad_credential", "may_not", "foreign_host", "too_many", "access_unknown")
"""The problems of access control, which are raised before a handler runs."""


def _for_agents(handler: Handler) -> Handler:
    """Wrap a handler to check signatures, and to add the protocol's `ucp` and `messages` to its refusals."""
    return signed(_within_limit(handler))


def _for_shop(handler: Handler) -> Handler:
    """Wrap a handler as `_for_agents` does, but ask no signature of a verified caller who is not an agent."""
    unsigned, checked = _within_limit(handler), _for_agents(handler)

    async def handle(service: ServiceHandle, http: HttpRequest) -> Response:
        return await (unsigned if is_shop(verified_caller(http)) else checked)(service, http)

    return handle


def _within_limit(handler: Handler) -> Handler:
    """Wrap a handler to hide other agents' objects from a limited caller, and to add the envelope to refusals."""

    async def handle(service: ServiceHandle, http: HttpRequest) -> Response:
        try:
            if (agent := own_agent(verified_caller(http))) is not None:
                await _check_own(service, http, agent)
            return await handler(service, http)
        except Problem as problem:
            raise _with_envelope(problem, http) from problem
        except Rejected as error:
            if type(error) is not Rejected:
                raise
            raise _with_envelope(Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "rejected", str(error)), http) from error

    return handle


async def _check_own(service: ServiceHandle, http: HttpRequest, agent: str) -> None:
    """Raise Problem (404) if the checkout or order in the path is another agent's, or absent."""
    id_ = http.path_params.get("id")
    if id_ and await ask_as(service, GetOwner(id_), str | None, deadline_s=deadline_s_of(http)) != agent:
        raise not_found(f"There is no {'order' if '/orders/' in http.scope['path'] else 'checkout'} {id_}.")


def _error_response(error: RopewalkError) -> Response:
    """Return a problem with `code` and `content`, which the protocol's REST binding asks of errors."""
    if isinstance(error, Problem) and error.name in _OF_ACCESS and "ucp" not in error.more:
        error = _with_envelope(error, None)
    response = problem_response(error)
    body = msgspec.json.decode(response.body)
    code = body["messages"][0]["code"] if "messages" in body else body["type"].rpartition(":")[2]
    response.body = msgspec.json.encode({"code": code, "content": body["detail"], **body})
    response.headers["content-length"] = str(len(response.body))
    return response


def _with_envelope(problem: Problem, http: HttpRequest | None) -> Problem:
    code = problem.more.get("code") or _CODES.get(problem.name, problem.name)
    severity = "recoverable" if http and "id" in http.path_params and code not in _FINAL else "unrecoverable"
    message = {"type": "error", "code": code, "content": str(problem), "severity": severity}
    if "path" in problem.more:
        message["path"] = problem.more["path"]
    more = {**problem.more, "ucp": {"version": VERSION, "status": "error"}, "messages": [message]}
    return Problem(problem.status, problem.name, str(problem), more=more)


async def _profile(service: ServiceHandle, http: HttpRequest) -> Response:
    seen: Any = (await service.ask(Look())).value
    keys = await public_keys(service, deadline_s=deadline_s_of(http))
    response = json_response(shop_profile(seen["shop"]["url"] or sessions.base_url(http), keys))
    response.headers["cache-control"] = f"public, max-age={PROFILE_AGE_S}"
    return response


def _operation(
    method: str,
    path: str,
    summary: str,
    handler: Callable[[ServiceHandle, HttpRequest], Awaitable[Response]],
    answer: type,
    *,
    body: type | None = None,
    status: HTTPStatus = HTTPStatus.OK,
    needs: Permission | None = None,
) -> Operation:
    """Return an operation for agents, or for the callers with the permission `needs` if that is given."""
    named = [Parameter("id", "Id of the checkout or the order.", place="path")] if "{id}" in path else []
    terms = (DEADLINE_PARAMETER,) if method == "GET" else WRITE_PARAMETERS
    bodies: Mapping[str, object] = {} if body is None else {JSON: body}
    return Operation(
        method=method,
        path=path,
        summary=summary,
        handler=handler,
        body=bodies,
        answer={JSON: answer},
        parameters=(*named, _AGENT, *terms),
        group="checkout",
        status=status,
        errors=_error_response,
        needs=needs or ("read" if method == "GET" else "write"),
        owner={} if needs else {OWNER: IN_HANDLER},
        credential=None if needs else signer_of,
    )


_LIST_ORDERS: Final = operation_of(orders.LIST_ORDERS)


async def _list_orders(service: ServiceHandle, http: HttpRequest) -> Response:
    # An id opens its order, and a proxy for `/orders/ID` passes this path on too.
    check_local_key(http)
    response: Response = await _LIST_ORDERS.handler(service, http)
    return response


CHECKOUT_OPERATIONS: Final = (
    _operation("GET", "/.well-known/ucp", "Show the shop's profile for agents", _profile, dict, needs="public"),
    _operation(
        "POST",
        "/checkout-sessions",
        "Begin a checkout",
        _for_agents(sessions.create),
        Checkout,
        body=Asked,
        status=HTTPStatus.CREATED,
    ),
    _operation("GET", "/checkout-sessions/{id}", "Show a checkout", _for_agents(sessions.show), Checkout),
    _operation(
        "PUT", "/checkout-sessions/{id}", "Change a checkout", _for_agents(sessions.update), Checkout, body=Asked
    ),
    _operation(
        "POST",
        "/checkout-sessions/{id}/complete",
        "Pay, and make a checkout an order",
        _for_agents(sessions.complete),
        Checkout,
        body=Paying,
    ),
    _operation(
        "POST", "/checkout-sessions/{id}/cancel", "Give up a checkout", _for_agents(sessions.cancel), Checkout
    ),
    _operation("GET", "/orders/{id}", "Show an order", _for_agents(orders.show_order), Order),
    _operation(
        "PUT",
        "/orders/{id}",
        "Set the events and adjustments of an order",
        _for_shop(orders.change_order),
        Order,
        body=AskedOrder,
    ),
    _operation(
        "POST",
        "/testing/simulate-shipping/{id}",
        "Say that an order is on its way, in tests",
        orders.simulate_shipping,
        Order,
        needs="operate",
    ),
    replace(_LIST_ORDERS, handler=_list_orders, credential=signer_of),
)
