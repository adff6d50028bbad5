"""`offer_for` of earlier releases: a typed endpoint that calls a raw operation with a made-up HTTP request.

Checked by: tests/compat/test_old_members.py
"""

from collections.abc import Iterable
from typing import Any, TypeVar, cast

import httpx
import msgspec
from starlette.requests import Request

from ropewalk.core.vector_clock import VectorClock
from ropewalk.http.clients.client import question_of
from ropewalk.http.endpoints import CallOptions, Endpoint, Method, deadline_after
from ropewalk.http.request_coalescing import CoalescingRule
from ropewalk.http.requests import ENDS, REQUEST_ID, with_body
from ropewalk.runtime.handles import Reply, ServiceHandle
from ropewalk.runtime.operations import TOKEN, Operation

A = TypeVar("A")
B = TypeVar("B", bound=msgspec.Struct)


def offer_for(
    operations: Iterable[Operation],
    name: str,
    body: type[B],
    *,
    answer: type[A],
    content: str = "",
    joins: CoalescingRule[B, A] | None = None,
) -> Endpoint[B, A]:
    """Return an endpoint for the operation in `operations` whose method and path are `name`."""
    operation = {f"{each.method} {each.path}": each for each in operations}[name]

    async def give(service: ServiceHandle, asked: B, terms: CallOptions) -> Reply:
        response = await operation.handler(service, _request(offer, asked, terms))
        value = msgspec.json.decode(response.body, type=answer)
        return Reply(value, VectorClock.parse(response.headers.get(TOKEN, "")))

    method = cast(Method, operation.method)
    offer: Endpoint[B, A] = Endpoint(
        method, operation.path, operation.summary, body, answer, give, content=content, joins=joins
    )
    return offer


def _request(offer: Endpoint[Any, Any], asked: msgspec.Struct, terms: CallOptions) -> Request:
    """Build the request that an HTTP client of this endpoint would send."""
    question = question_of(offer, asked, level=terms.level, priority=terms.priority)
    scope = {
        "type": "http",
        "method": question.method,
        "path": question.path,
        "path_params": {name: str(getattr(asked, name)) for name in offer.in_path},
        "query_string": str(httpx.QueryParams(question.params)).encode(),
        "headers": [(name.lower().encode(), value.encode()) for name, value in question.headers.items()],
        REQUEST_ID: terms.request_id,
        ENDS: deadline_after(terms.left_s),
    }

    return with_body(scope, question.body or b"")
