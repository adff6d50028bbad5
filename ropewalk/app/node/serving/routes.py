"""An app's HTTP operations. Arguments are a JSON object, by name.

    POST /commands/move       {"source": "ada", "target": "ben", "amount": "4"}    {"reply": null, "token": …}
    POST /queries/customer    {"id": "ada"}                                        {"answer": {…}, "token": …}
    GET  /queries/customer?id=ada                                                  the same, or live as events

A refusal is a problem (RFC 9457) with its status, and its code in `code` and at the end of `type`.

Checked by: tests/app/node/serving/test_routes.py
"""

import inspect
from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ropewalk.app.callables.calls.functions import Command, Function, Options
from ropewalk.app.callables.calls.watchers import Updates
from ropewalk.app.callables.jobs import QueuedFunction
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.messages import (
    KEY_REUSED,
    LEASE_PARAMETER,
    RUN_PARAMETER,
    Call,
    value_in,
)
from ropewalk.app.database.refusal_classes import subclass_of
from ropewalk.app.database.transactions.step_replies import Run
from ropewalk.app.errors import Refuse
from ropewalk.app.node.dispatcher import send
from ropewalk.app.node.live.event_stream import EVENT_STREAM, stream_response, until_revoked, wants_stream
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.app.node.serving.call_reader import CallReader, level_parameters_of
from ropewalk.app.node.serving.schemas import (
    argument_schema,
    problem_schema,
    request_schema,
    response_schema,
    result_member,
)
from ropewalk.app.node.serving.shown_refusals import subclass_members
from ropewalk.core.callers import Caller
from ropewalk.errors import RopewalkError
from ropewalk.http.authorization import verified_caller
from ropewalk.http.openapi import JsonSchema
from ropewalk.http.problems import REFUSAL, Problem, bad_request, problem_response
from ropewalk.http.protocol.direct_requests import CallHandler
from ropewalk.http.requests import body_of
from ropewalk.http.responses import whole_response
from ropewalk.runtime.calls.placed_partition import relief_of
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.operations import (
    COMMAND_PARAMETERS,
    IN_HANDLER,
    JSON,
    LEVEL_PARAMETERS,
    TOKEN,
    Operation,
    Parameter,
)
lazy from ropewalk.app.callables.calls.migrated_attempts import checked_retry

NO_STORE: Final = b"cache-control", b"no-store"

_TOKEN: Final = TOKEN.lower().encode()


def operations_of(code: Registry) -> list[Operation]:
    """Return the operations of each query, and of each command that callers may send."""
    commands = [command for command in code.commands.values() if not command.is_internal]
    posts = [_operation(code, each) for each in (*commands, *code.queries.values())]
    return [*posts, *(_get_operation(code, each) for each in code.queries.values())]


def path_of(function: Function[Any, Any]) -> str:
    """Return the path of a command, query, job or workflow."""
    if isinstance(function, QueuedFunction):
        return f"/{function.noun}-runs/{function.name}"
    return f"/{'commands' if isinstance(function, Command) else 'queries'}/{function.name}"


def problem_of(refusal: Refuse) -> Problem:
    """Return a refusal as an HTTP problem. An unregistered status is sent as 400, as RFC 9110 reads it."""
    status = next((each for each in HTTPStatus if each == refusal.status), HTTPStatus.BAD_REQUEST)
    problem = Problem(status, refusal.code, refusal.detail, more={REFUSAL: refusal.status, "code": refusal.code})
    if (subclass := subclass_of(refusal)) is not None:
        problem.more_for = partial(subclass_members, subclass)
    return problem


def error_response(error: RopewalkError) -> Response:
    """Return the response for a refusal or another error of a call."""
    return problem_response(problem_of(error) if isinstance(error, Refuse) else error)


async def handle_error(_: Request, error: RopewalkError) -> Response:
    """Return `error_response`, as an exception handler of Starlette and FastAPI."""
    return error_response(error)


def response_of(function: Function[Any, Any], reply: bytes, token: str) -> Response:
    """Return the response for an encoded reply. Raises Refuse or NotAccepted if it holds no result."""
    body = b'{"%b":%b,"token":%b}' % (result_member(function).encode(), value_in(reply), msgspec.json.encode(token))
    response = whole_response(body, JSON)
    response.raw_headers.append((_TOKEN, token.encode("latin-1")))
    return response


async def bodies_of(query: Function[Any, Any], updates: Updates) -> AsyncGenerator[bytes]:
    """Yield the JSON body for each result of a live query. Raises a refusal as Problem."""
    async with aclosing(updates):
        try:
            async for update in updates:
                yield bytes(response_of(query, *update).body)
        except Refuse as refusal:
            raise problem_of(refusal) from None


def summary_of(function: Function[Any, Any]) -> str:
    """Return the first line of a function's docstring, or else its name."""
    return (inspect.getdoc(function.function) or function.name).partition("\n")[0]


def _operation(code: Registry, function: Function[Any, Any]) -> Operation:
    reader = CallReader(function, is_get=False)
    is_command = reader.procedure.changes

    async def handle(node: ServiceHandle, http: Request) -> Response:
        try:
            call, options = reader.read(http, await body_of(http), verified_caller(http))
            if is_command and http.scope["query_string"]:
                call, options = await _from_worker(code, node, function, call, options, http)
            sending = partial(send, node, function, call, options)
            if is_command and (relief := relief_of(node.partitions)) is not None:
                reply, token = await relief.give_way(sending, options.deadline_s, options.priority)
            else:
                reply, token = await sending(deadline_s=options.deadline_s)
            return response_of(function, reply, str(token))
        except Refuse as refusal:
            raise problem_of(refusal) from None

    handler = CallHandler(handle, reader.procedure, _result_in, url_names=reader.url_names)
    return Operation(
        method="POST",
        path=path_of(function),
        summary=summary_of(function),
        handler=handler,
        body={JSON: JsonSchema(partial(request_schema, function))},
        answer={JSON: JsonSchema(partial(response_schema, function))},
        problem=JsonSchema(partial(problem_schema, function)),
        parameters=COMMAND_PARAMETERS if is_command else LEVEL_PARAMETERS,
        group="commands" if is_command else "queries",
        changes=is_command,
        needs=function.needs,
        owner=dict.fromkeys(function.owner, IN_HANDLER),
    )


def trusted_run(run: Run | None, caller: Caller | None) -> Run | None:
    """Return the run that a command's request names, if its caller is a worker."""
    return run if caller is None or caller.is_worker else None


async def _from_worker(
    code: Registry, node: ServiceHandle, command: Function[Any, Any], call: Call, options: Options, http: Request
) -> tuple[Call, Options]:
    """Return a call and its options, with the lease and the run that a worker names in its URL."""
    try:
        run = msgspec.json.decode(http.query_params.get(RUN_PARAMETER, "null"), type=Run | None)
    except msgspec.DecodeError as error:
        raise bad_request(f"Invalid {RUN_PARAMETER}: {error}") from error
    if code.queued and (lease := http.query_params.get(LEASE_PARAMETER)):
        call = await checked_retry(node, command, call, lease, options.key, options.caller)
    return call, msgspec.structs.replace(options, run=trusted_run(run, options.caller))


def _result_in(reply: bytes | None, _message: object) -> bytes:
    try:
        return value_in(reply or KEY_REUSED)
    except Refuse as refusal:
        raise problem_of(refusal) from None


def _get_operation(code: Registry, query: Function[Any, Any]) -> Operation:
    names, levels, reader = query.signature.parameters, level_parameters_of(query), CallReader(query, is_get=True)

    async def handle(node: Node, http: Request) -> Response:
        try:
            call, options = reader.read(http, b"", verified_caller(http))
            if wants_stream(http):
                bodies = bodies_of(query, EmbeddedBackend(node).watch(query, call, options))
                if node.guard is None or query.needs != "public":
                    return await stream_response(http, bodies)
                # The guard reviews no public request, but the result may depend on the caller.
                identify = partial(node.guard.identify, is_public=True)
                return await stream_response(http, bodies, partial(until_revoked, identify, http.scope))
            reply, token = await send(node, query, call, options, deadline_s=options.deadline_s)
            response = response_of(query, reply, str(token))
            response.raw_headers.append(NO_STORE)
            return response
        except Refuse as refusal:
            raise problem_of(refusal) from None

    post = _operation(code, query)
    handler = CallHandler(
        handle,
        reader.procedure,
        _result_in,
        reader.arguments_in_url,
        frozenset(each.encode() for each in (*reader.argument_names, *map(quote, reader.argument_names))),
        reader.url_names,
        reader.has_level,
        (NO_STORE,),
    )
    arguments = [
        Parameter(name, "An argument.", JsonSchema(partial(argument_schema, query, name), each.default is each.empty))
        for name, each in names.items()
    ]
    key = [] if "api_key" in names else [Parameter("api_key", "A credential, for clients that can't send headers.")]
    return msgspec.structs.replace(
        post,
        method="GET",
        handler=handler,
        body={},
        answer={**post.answer, EVENT_STREAM: str},
        parameters=[*arguments, *levels, *key],
        waits=True,
        key_in_query=bool(key),
    )
