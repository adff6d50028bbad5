"""The callers of `App.router` under access control.

Of the processes that share a `sqlite:` folder, only the leader has a guard. The others ask it over a Unix socket, for
each request, so revocations and rates hold alike in all.

Checked by: tests/access/test_apps.py
"""

from collections.abc import Awaitable, Callable
from http import HTTPStatus

import msgspec
from starlette.types import Scope

from ropewalk.core.callers import Caller
from ropewalk.http.asgi_tunnel import receive_scope, send_scope
from ropewalk.http.authorization import access_unknown
from ropewalk.http.problems import Problem
from ropewalk.net.unix_sockets import FrameStream
from ropewalk.runtime.service.guard import Guard

Identify = Callable[[Scope, bool], Awaitable[Caller]]
"""A function that returns a request's caller, given whether its route is public."""


async def ask_leader(stream: FrameStream, scope: Scope, is_public: bool) -> Caller:
    """Have the other end of a new connection identify a request's caller, and close the connection."""
    try:
        await send_scope(stream, scope)
        await stream.send(is_public)
        caller, refusal = await stream.receive()
    except ConnectionError as error:
        raise access_unknown("The leading process ended before it verified the credential. Retry.") from error
    finally:
        stream.close()
    if refusal is not None:
        status, name, detail, more, headers = refusal
        raise Problem(HTTPStatus(status), name, detail, more=more, headers=headers)
    return msgspec.convert(caller, Caller)


async def answer_worker(guard: Guard, stream: FrameStream) -> None:
    """Answer `ask_leader`."""
    try:
        caller = await guard.identify(await receive_scope(stream), is_public=await stream.receive())
    except Problem as problem:
        await stream.send((None, (int(problem.status), problem.name, str(problem), problem.more, problem.headers)))
    else:
        await stream.send((caller, None))
