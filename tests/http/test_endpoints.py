"""An offer means the same over HTTP and inside a program, and is described as it is asked."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Annotated

import msgspec
import pytest

from ropewalk import open_engine, open_node
from ropewalk.core.codec import checksum
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.http.application import document_of
from ropewalk.http.clients.client import ServiceClient, connect
from ropewalk.http.endpoints import CallOptions, Endpoint, operation_of, operations_of
from ropewalk.http.problems import Problem, not_found
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.runtime.service.handles import Reply, ServiceHandle
from ropewalk.runtime.service.operations import COMMAND_PARAMETERS
from ropewalk.storage.ports.read_levels import STRONG, AtLeast, Stale
from tests.runtime.served import Add, client_of, counters, with_operations
from tests.support import patient_httpx as httpx


class Raise(msgspec.Struct, frozen=True, tag=True):
    """Raise a counter."""

    counter: str
    amount: Annotated[int, msgspec.Meta(ge=1)] = 1


class Look(msgspec.Struct, frozen=True):
    counter: str
    times: int = 1
    unit: str | None = None


class Nothing(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    pass


class Told(msgspec.Struct, frozen=True):
    """What the service was told of a call."""

    counter: str
    value: int
    request_id: bytes
    level: str
    priority: str


TERMS: list[CallOptions] = []


async def raise_(service: ServiceHandle, asked: Raise, terms: CallOptions) -> Reply:
    if asked.counter == "none":
        raise not_found("there is no such counter")
    TERMS.append(terms)
    assert not await terms.is_gone()
    return await service.call(Add(asked.counter, asked.amount), request_id=terms.request_id)


async def look(service: ServiceHandle, asked: Look, terms: CallOptions) -> list[str]:
    TERMS.append(terms)
    found = (await service.get(asked.counter, level=terms.level)).value
    return [f"{found}{asked.unit or ''}"] * asked.times


async def count(service: ServiceHandle, _: Nothing, __: CallOptions) -> int:
    return len((await service.keys()).keys)


RAISE = Endpoint("POST", "/a/{counter:path}/raise", "Raise", Raise, int, raise_, terms=COMMAND_PARAMETERS)
LOOK = Endpoint("GET", "/a/{counter}", "Look", Look, list[str], look, meanings={"times": "How often it is told."})
COUNT = Endpoint("POST", "/count", "Count", Nothing, int, count, changes=False)

SERVICE = with_operations(counters(partitions=3), *operations_of([RAISE, LOOK, COUNT]))


def everywhere(check: Callable[[ServiceClient], Awaitable[None]]) -> None:
    """Run a check inside a program, at a URL and at several."""

    async def main() -> None:
        async with open_node(SERVICE, open_engine("memory:")) as node, connect(node) as client:
            await check(client)
        async with client_of(SERVICE) as (http, _), connect(str(http.base_url)) as client:
            await check(client)
        async with client_of(SERVICE) as (http, _), connect([str(http.base_url)] * 2) as client:
            await check(client)

    asyncio.run(main())


def test_fields_are_told_wherever_an_offer_is_asked() -> None:
    async def check(client: ServiceClient) -> None:
        assert await client.ask(RAISE, Raise("a/b c?é", 3)) == 3
        assert await client.ask(RAISE, Raise("visits")) == 1
        assert await client.ask(LOOK, Look("visits", times=2, unit=" €&")) == ["1 €&", "1 €&"]
        assert await client.ask(COUNT, Nothing()) == 2

    everywhere(check)


def test_a_repeat_with_the_same_key_gets_the_first_answer() -> None:
    async def check(client: ServiceClient) -> None:
        for _ in range(2):
            assert await client.ask(RAISE, Raise("visits", 2), key="once") == 2
        assert TERMS[-1].request_id == checksum(b"once")
        assert await client.ask(RAISE, Raise("visits", 2)) == 4

    everywhere(check)


def test_the_terms_of_a_call_reach_the_function_that_answers() -> None:
    async def check(client: ServiceClient) -> None:
        await client.ask(RAISE, Raise("visits"), priority=Priority.BULK, deadline_s=3.0)
        assert TERMS[-1].priority == Priority.BULK
        assert 0.0 < TERMS[-1].deadline_s <= 3.0
        await client.ask(LOOK, Look("visits"), level=Stale(2.5))
        assert (TERMS[-1].level, TERMS[-1].priority) == (Stale(2.5), DEFAULT_PRIORITY)
        await client.ask(LOOK, Look("visits"))
        assert TERMS[-1].level == STRONG

    everywhere(check)


def test_a_client_can_read_what_it_has_written() -> None:
    async def check(client: ServiceClient) -> None:
        assert client.seen == AtLeast(VectorClock())
        await client.ask(RAISE, Raise("visits"))
        assert client.seen != AtLeast(VectorClock())
        assert await client.ask(LOOK, Look("visits"), level=client.seen) == ["1"]
        assert TERMS[-1].level == client.seen

    everywhere(check)


def test_a_refusal_is_the_same_error_everywhere() -> None:
    async def check(client: ServiceClient) -> None:
        with pytest.raises(Problem, match="there is no such counter") as raised:
            await client.ask(RAISE, Raise("none"))
        assert (raised.value.status, raised.value.name) == (404, "not_found")

    everywhere(check)


def test_over_http_the_path_the_query_and_the_body_are_checked() -> None:
    async def main() -> None:
        async with client_of(SERVICE) as (http, _):

            async def status(method: str, path: str, body: str | None = None) -> int:
                return (await http.request(method, path, content=body)).status_code

            assert (await http.post("/a/visits/raise", json={"amount": 2})).json() == 2
            assert (await http.post("/a/visits/raise")).json() == 3
            assert await status("POST", "/a/visits/raise", '{"amount": 0}') == 422
            assert await status("POST", "/a/visits/raise", '{"counter": "other"}') == 422
            assert await status("POST", "/a/visits/raise", "{") == 400
            assert await status("GET", "/a/visits?times=many") == 400
            assert await status("POST", "/count", '{"of": 1}') == 422

    asyncio.run(main())


def test_where_something_else_answers_the_client_says_so() -> None:
    other = Endpoint("GET", "/health", "Another service's answer", Nothing, list[int], count)

    async def main() -> None:
        async with client_of(SERVICE) as (http, _), connect(str(http.base_url)) as client:
            with pytest.raises(OutcomeUnknown, match="Check the URL"):
                await client.ask(other, Nothing())
        async with connect("http://127.0.0.1:9", start_with="ropewalk up sales") as client:
            with pytest.raises(NotAccepted, match="Start one with `ropewalk up sales`"):
                await client.ask(COUNT, Nothing())
        with pytest.raises(Rejected, match="Invalid URL"):
            async with connect("sales"):
                pass

    asyncio.run(main())


def test_the_documentation_shows_where_each_field_goes() -> None:
    paths = document_of(SERVICE)["paths"]
    assert isinstance(paths, dict)
    places = {each["name"]: each["in"] for each in paths["/a/{counter}"]["get"]["parameters"]}
    assert places.items() >= {"counter": "path", "times": "query", "unit": "query", "level": "query"}.items()
    raised = paths["/a/{counter}/raise"]["post"]
    assert {each["name"] for each in raised["parameters"]} >= {"counter", "Idempotency-Key", "Ropewalk-Priority"}
    shown = operation_of(RAISE, body=Look).body
    assert list(shown.values()) == [Look]
    assert int(next(iter(raised["responses"]))) == httpx.codes.OK
