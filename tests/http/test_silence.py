"""Connections that fall silent while new ones would work: all who ask get an answer, and each write happens once."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import msgspec
import pytest

from ropewalk import open_engine, open_node
from ropewalk.errors import OutcomeUnknown
from ropewalk.http.clients import transport as over_http
from ropewalk.http.clients.transport import HttpRequest, HttpTarget, call, keys, open_client, service_at
from ropewalk.http.server import serving
from ropewalk.net.resilience.deadlines import deadline_in
from tests.runtime.served import Add, counters
from tests.support import patient_httpx as httpx
from tests.support.relay import Relay, relaying

Story = Callable[[Relay], Awaitable[None]]


@pytest.fixture(autouse=True)
def _soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(over_http, "_SILENT_S", 0.1)


@asynccontextmanager
async def relayed() -> AsyncIterator[Relay]:
    async with (
        open_node(counters(), open_engine("memory:")) as node,
        serving(node, port=0) as url,
        relaying(url) as relay,
    ):
        yield relay


async def add(service: HttpTarget, *, key: str = "", within_s: float = 30.0) -> int:
    body = msgspec.json.encode({"counter": "a", "amount": 1})
    deadline = deadline_in(within_s, now_s=asyncio.get_running_loop().time())
    answer = await service.send(HttpRequest("POST", "/commands/Add", body=body, key=key), deadline=deadline)
    return int(answer.json()["reply"])


def test_what_can_be_repeated_is_answered_over_a_new_connection_and_happens_once() -> None:
    async def main() -> None:
        async with relayed() as relay, service_at(relay.url) as service:
            await asyncio.gather(*[add(service, key=f"first {number}") for number in range(5)])
            for number in range(6, 9):
                relay.fall_silent()
                assert await add(service, key=f"{number}") == number

    asyncio.run(main())


def test_one_silent_connection_makes_the_others_that_are_idle_untrusted() -> None:
    async def main() -> None:
        async with relayed() as relay, service_at(relay.url) as service:
            await asyncio.gather(*[add(service, key=f"first {number}") for number in range(5)])
            before = relay.connections
            assert before > 1
            relay.fall_silent()
            for number in range(5):
                await add(service, key=f"then {number}")
            assert relay.connections == before + 1

    asyncio.run(main())


def test_what_can_not_be_repeated_is_sent_once_and_over_no_connection_that_was_idle(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with relayed() as relay, service_at(relay.url) as service:
            assert await add(service) == 1
            relay.fall_silent()
            with pytest.raises(OutcomeUnknown, match="may have taken effect"):
                await add(service, within_s=0.3)
            assert await add(service) == 2
            relay.fall_silent()
            monkeypatch.setattr("ropewalk.http.clients.connection_pool._TRUSTED_S", 0.0)
            assert await add(service) == 3

    asyncio.run(main())


def test_calls_questions_and_lists_go_on() -> None:
    async def main() -> None:
        async with relayed() as relay, open_client("counters", [relay.url]) as client:
            assert (await call(client, Add("a", 1), reply=int)).reply == 1
            relay.fall_silent()
            assert (await call(client, Add("a", 1), reply=int)).reply == 2
            relay.fall_silent()
            assert (await keys(client)).keys == ["a"]

    asyncio.run(main())


def test_a_slow_answer_is_waited_for_and_not_lost_to_a_later_attempt() -> None:
    """Each attempt is slower than the silence that is allowed, and the first is still the one that answers."""

    async def main() -> None:
        begun: list[int] = []
        first_may_end = asyncio.Event()

        async def slow(_: httpx.Request) -> httpx.Response:
            begun.append(len(begun))
            if len(begun) > 1:
                first_may_end.set()
                await asyncio.Event().wait()
            await first_may_end.wait()
            return httpx.Response(200, json={"reply": 7})

        transport = httpx.MockTransport(slow)
        service = HttpTarget("there", lambda: httpx.AsyncClient(base_url="http://there", transport=transport))
        assert await add(service, key="k") == 7
        assert begun == [0, 1]
        await service.close()

    asyncio.run(main())
