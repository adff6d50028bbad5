"""The relay of operations when its owner is slow, absent or lost."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from starlette.requests import Request
from starlette.responses import Response

from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host import is_set_within
from ropewalk.http import Download, OperationRelay, with_body
from ropewalk.runtime import Operation
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual


@asynccontextmanager
async def relayed(
    handler: Callable[..., Awaitable[Response]], method: str = "GET", *, access: object = None
) -> AsyncIterator[tuple[Callable[..., Awaitable[Response]], asyncio.Task[None]]]:
    """Yield a function that sends a request to a node that is not the owner, and the owner's task."""
    cluster = SimpleNamespace(switchboard=SharedMemory().engine().switchboard)
    operation = Operation(method=method, path="/it", summary="Do it", handler=handler)
    owner, wrapped = OperationRelay("test"), OperationRelay("test").wrap(operation)
    owner.register(operation)
    scope = {"type": "http", "method": method, "path": "/it", "headers": [(b"authorization", b"Bearer key")]}
    front = SimpleNamespace(name="shop", cluster=cluster, role="front")
    async with asyncio.timeout(3_600), asyncio.TaskGroup() as tasks:
        node = SimpleNamespace(name="shop", cluster=cluster, role="owner", access=access)
        serving = tasks.create_task(owner.serve(node))
        yield lambda body=b"": wrapped.handler(front, with_body(scope, body)), serving
        serving.cancel()


async def pass_virtual_time(seconds: float) -> None:
    await is_set_within(asyncio.Event(), seconds)


async def echo_slowly(node: SimpleNamespace, request: Request) -> Response:
    body = await request.body()
    await pass_virtual_time(300)
    return Response(body, 201, {"role": node.role, "key": request.headers.get("authorization", "")})


def test_a_slow_owner_gets_and_returns_a_large_body_but_no_credential() -> None:
    async def main() -> None:
        async with relayed(echo_slowly, "POST") as (send, _):
            response = await send(body := bytes(range(251)) * 4_000)
            assert (response.status_code, response.headers["role"], response.headers["key"]) == (201, "owner", "")
            assert response.body == body

    run_virtual(main())


def test_a_secured_owner_does_not_act_for_an_open_node() -> None:
    async def main() -> None:
        async with relayed(echo_slowly, access=object()) as (send, _):
            assert (await send()).headers["role"] == "front"

    run_virtual(main())


@pytest.mark.parametrize(("method", "error"), [("GET", NotAccepted), ("POST", OutcomeUnknown)])
def test_a_request_whose_owner_stops_is_not_run_again(method: str, error: type[Exception]) -> None:
    async def main() -> None:
        async with relayed(echo_slowly, method) as (send, serving):
            asyncio.get_running_loop().call_later(10, serving.cancel)
            with pytest.raises(error, match="stopped answering"):
                await send()

    run_virtual(main())


@pytest.mark.parametrize("fault", ["", "fails", "abandoned"])
def test_a_download_is_ended_only_if_it_is_whole(fault: str) -> None:
    sent = []

    async def chunks() -> AsyncIterator[bytes]:
        yield b"chunk"
        if fault == "fails":
            raise NotAccepted("It was cancelled.")

    async def download(*_: object) -> Response:
        return Download(chunks())

    async def collect(message: dict) -> None:
        sent.append(message)

    async def main() -> None:
        async with relayed(download) as (send, _):
            response = await send()
            await pass_virtual_time(600 if fault == "abandoned" else 0)
            await response.stream_response(collect)

    run_virtual(main())
    assert sent[-1]["more_body"] == bool(fault)
