"""Concurrent calls of a connected app share requests, and have the outcomes of single ones."""

import asyncio
from contextlib import asynccontextmanager
from contextvars import ContextVar
from decimal import Decimal

import msgspec
import pytest
from fastapi import Depends, FastAPI
from starlette.responses import Response

from ropewalk import Refuse
from ropewalk.errors import Failed, NotAccepted, OutcomeUnknown
from ropewalk.host.handoff import Handoff
from ropewalk.http.application import Edge
from ropewalk.http.authorization import may_not
from ropewalk.http.problems import problem_response
from ropewalk.http.responses import AT_ONCE
from ropewalk.http.server import serving_application
from ropewalk.runtime.node.node import open_node
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.access.secured import secured
from tests.access.test_apps import credits
from tests.app.bank import bank
from tests.support import patient_httpx as httpx

COMMANDS, QUERIES = "/commands/-/batch", "/queries/-/batch"


class Watched(Edge):
    """Records the paths of requests. An ASGI application `instead` answers in its place."""

    direct_routes, instead = (), None

    async def __call__(self, scope, receive, send):
        self.paths.append(scope["path"])
        await (self.instead or super().__call__)(scope, receive, send)

    async def lose_response(self, scope, receive, send):
        await super().__call__({**scope, AT_ONCE: None}, receive, lambda _: asyncio.sleep(0))
        await Response(status_code=502)(scope, receive, send)


@asynccontextmanager
async def watched(node):
    edge = Watched(node)
    edge.paths, edge.node = [], node
    async with serving_application(edge, port=0) as edge.url:
        yield edge


def connected(story, partitions=1):
    async def main():
        b, served = bank(partitions=partitions), bank(partitions=partitions)
        async with served.app.open("memory:") as node, watched(node) as edge, b.app.connect(edge.url) as b.connection:
            edge.served = served
            await story(b, edge)

    run(main())


def run(main):
    asyncio.run(asyncio.wait_for(main, 120))


async def together(*calls):
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    return [x.code if isinstance(x, Refuse) else type(x) if isinstance(x, Exception) else x for x in outcomes]


def test_concurrent_calls_share_requests_and_a_lone_call_has_its_own():
    async def story(b, edge):
        await b.register.call("ada")
        assert {*edge.paths} == {"/commands/register"}
        ids = [str(number) for number in range(300)]
        made = await together(*map(b.register.call, ids))
        assert [each.id for each in made] == ids
        assert await together(*map(b.account.call, ids)) == made
        assert {COMMANDS, QUERIES} <= {*edge.paths}
        assert max(map(edge.paths.count, ["/commands/register", "/queries/account"])) < len(ids)

    connected(story, partitions=3)


def test_a_bad_call_costs_only_its_caller(caplog):
    async def story(b, _):
        ada = await b.register.call("ada")
        calls = b.crash.call("ada"), b.register.call("ada"), b.account.call("eve"), b.account.call("ada")
        *outcomes, ben = await together(*calls, b.register.call("ben"))
        assert (outcomes, ben.id) == ([Failed, "exists", "not_found", ada], "ben")

    connected(story)
    assert "ZeroDivisionError" in caplog.text


@pytest.mark.parametrize("key", ["plain", ' "quoted" \\ ', "schlüssel"])
def test_results_and_refusals_are_remembered_across_both_routes(key):
    async def story(b, _):
        early, alone, batched = (b.rename.using(key=key * times).call for times in (1, 2, 3))
        assert await together(early("ada")) == ["not_found"]
        await b.register.call("ada")
        first = await alone("ada")
        outcomes = await together(early("ada"), alone("ada"), alone("ben"), batched("ada"))
        assert outcomes == ["not_found", first, "key_reused", await batched("ada")]

    connected(story)


@pytest.mark.parametrize("recovers", [True, False])
def test_the_calls_of_a_lost_batch_take_effect_once_and_never_count_as_not_accepted(recovers):
    async def story(b, edge):
        async def lose(*request):
            edge.instead = None if recovers else problem_response(NotAccepted("Full.", retry_after_s=999))
            await edge.lose_response(*request)

        await b.register.call("ada")
        edge.instead = lose
        outcomes = await together(*(b.pay.call("ada", "ada", Decimal(1), after_s=3600) for _ in range(3)))
        assert all(isinstance(each, str) if recovers else each is OutcomeUnknown for each in outcomes)
        assert (await edge.served.account.call("ada")).balance == 7

    connected(story)


def test_a_partition_that_hangs_holds_only_its_own_callers_until_the_connection_closes():
    async def story(b, edge):
        edge.node.partitions[0].enqueue_each = lambda *_, **__: None
        edge.node.partitions[0].submit = lambda *_, **__: asyncio.wait_for(released.wait(), 120)
        released = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            calls = [tasks.create_task(together(b.register.call(id))) for id in "abcdefgh"]
            done, waiting = await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
            assert all(each.result()[0].balance == 10 for each in done)
            await asyncio.to_thread(b.connection.close)
        assert [OutcomeUnknown] in [each.result() for each in waiting]
        released.set()

    connected(story, partitions=2)


def test_a_router_gets_single_calls_and_runs_its_dependencies():
    async def story(b, edge):
        checks, edge.instead = [], FastAPI()
        router = edge.served.app.router(edge.served.register, dependencies=[Depends(lambda: checks.append(1))])
        edge.instead.include_router(router)
        for ids in "abc", "def":
            edge.paths.clear()
            assert [each.id for each in await together(*map(b.register.call, ids))] == [*ids]
        assert len(checks) >= 6
        assert COMMANDS not in edge.paths

    connected(story)


def test_a_batch_declines_what_is_internal_invalid_or_wrapped_by_the_program():
    async def deny(*_):
        raise may_not("No.")

    async def main():
        service, replace = bank().app.service(), msgspec.structs.replace
        own = [replace(x, handler=deny) if x.path == "/commands/rename" else x for x in service.operations]
        async with (
            open_node(replace(service, operations=own), SharedMemory().engine()) as node,
            watched(node) as edge,
            httpx.AsyncClient(base_url=edge.url) as http,
        ):
            calls = [{"name": name, "arguments": {"id": "ada"}} for name in ("rename", "pay", "none", "account")]
            calls.append({"name": "credit", "arguments": {"id": "ada", "amount": 1}})
            calls.append({"name": "register", "arguments": {"id": "ada"}, "key": "\n"})
            assert (await http.post(COMMANDS, json=calls)).json()["outcomes"] == [{}] * 6
            for body, headers in ([], {}), (calls * 22, {}), ({}, {}), (calls, {"idempotency-key": "all"}):
                assert (await http.post(COMMANDS, json=body, headers=headers)).status_code in (400, 422)

    run(main())


def test_each_call_is_checked_for_its_own_caller(tmp_path):
    c, key = credits(), ContextVar("key")

    async def call_as(headers, function, *arguments):
        key.set(next(iter(headers.values())).split()[1])
        return await function.call(*arguments)

    async def main():
        async with (
            secured(credits().app.service(), tmp_path, SharedMemory().engine()) as site,
            c.app.connect(site.url, api_key=key.get, ca=tmp_path / "ca.pem"),
        ):
            ada, bob = await site.key("ada", "client", only={"customer": "ada"}), await site.key("bob", "client")
            batch = [{"name": "move", "arguments": {"source": "ada"}, "key": "1"}]
            assert (await site.http.post(COMMANDS, json=batch, headers=ada)).json()["outcomes"][0]["result"] == 1
            move = c.move.using(key="1")
            calls = (ada, move, "ada"), (ada, c.move, "bob"), (bob, move, "ada"), (ada, c.authors), (ada, c.me)
            *outcomes, me = await together(*(call_as(*each) for each in calls))
            assert (outcomes, me.name) == ([1, "may_not", 2, "may_not"], "key:ada")
            assert await together(call_as(bob, c.close), call_as(bob, move, "ada")) == ["may_not", 2]
            assert await call_as(bob, c.authors) == ["key:ada", "key:bob"]

    run(main())


def test_calls_go_to_the_leader_and_elsewhere_if_it_is_out_of_reach(tmp_path):
    async def main():
        b, engine = bank(), f"sqlite:{tmp_path}"
        async with (
            bank().app.open(engine) as first,
            bank().app.open(engine) as second,
            watched(first) as one,
            watched(second) as other,
            b.app.connect(one.url, other.url),
        ):
            await b.register.call("ada")
            streak = 0
            while streak < 5:
                leader, follower = (one, other) if first.partitions[0].leads else (other, one)
                follower.paths.clear()
                # Each deadline has its own batch, which a balancer alone would spread.
                await asyncio.gather(*(b.rename.using(deadline_s=60 + n // 2).call("ada") for n in range(24)))
                streak = 0 if follower.paths else streak + 1
            leader.instead = Response(status_code=502)
            assert [each.id for each in await together(*map(b.register.call, "bc"))] == ["b", "c"]

    run(main())


def test_work_that_is_cancelled_before_its_handoff_is_dropped():
    async def main():
        handoff = Handoff(lambda items: handoff.settle((each, len(items)) for each in items), OutcomeUnknown)
        async with asyncio.TaskGroup() as tasks:
            cancelled, *others = [tasks.create_task(handoff.ask(each)) for each in "abc"]
            await asyncio.sleep(0)
            cancelled.cancel()
        assert await together(*others) == [2, 2]
        handoff.close()
        assert await together(handoff.ask("d"), asyncio.to_thread(handoff.ask_sync, "e")) == [OutcomeUnknown] * 2

    run(main())
