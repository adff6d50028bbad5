"""Queries get the same responses in a batch on the direct path, through the application, and when forwarded."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass

import msgspec
import pytest

from ropewalk import App, Refuse, open_engine, open_node
from ropewalk.app.callables.registry import APP_CODE
from ropewalk.app.node.spanning_queries.queries import _SpanningQuery
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import Rejected
from ropewalk.http import application
from ropewalk.http.budgets import BUDGETS, CLAIM, Budgets
from ropewalk.http.protocol import direct_batches, direct_requests
from ropewalk.http.protocol.direct_commands import DirectCommands
from ropewalk.http.protocol.direct_requests import DirectRequest
from ropewalk.http.server import serving_application
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.observability import traces
from ropewalk.observability.span_recorder import Sampler
from ropewalk.runtime import Placement
from ropewalk.runtime.calls import leader_protocol as wire
from ropewalk.runtime.calls.rpc_server import RpcServer
from ropewalk.runtime.partition.replica import Replica
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual
from tests.access.secured import problem, secured
from tests.http.test_connections import connected
from tests.http.test_direct_commands import Counted, client_of
from tests.runtime.cluster.test_placement import cluster
from tests.runtime.replicas.test_replicas import passed
from tests.support.waiting import Wait, until

pytestmark = pytest.mark.anyio

RUNS = Counter()


@dataclass
class Member:
    id: str
    points: int = 0


def club(partitions=1):
    app = App("club")
    members = app.table(Member)
    RUNS.clear()

    @app.command
    def join(id: str) -> None:
        members.add(Member(id))

    @app.command
    def earn(id: str) -> None:
        members[id].points += 1

    @app.query
    def points(id: str) -> int:
        return members[id].points

    @app.query
    def total(id: str) -> int:
        return sum(each.points for each in members)

    @app.query
    def text(size: int = 1) -> str:
        RUNS[size] += 1
        if size < 0:
            raise Refuse("negative", "100% wrong", 418)
        return "%" * (size * size // size)

    @app.query(owner={"customer": "level"})
    def floor(level: str) -> str:
        return level

    @app.query
    def who() -> str:
        return app.caller().name

    return app.service(partitions=partitions)


@pytest.fixture(autouse=True)
def no_time_slice(monkeypatch):
    """On a busy machine, any batch may be cut short."""
    monkeypatch.setattr("ropewalk.runtime.partition.local.monotonic", lambda: 0)


def get(target, header="X: y"):
    return f"GET /queries/{target} HTTP/1.1\r\nHost: here\r\n{header}\r\n\r\n".encode()


def post(target, body="", header="X: y"):
    return b"POST" + get(target, f"{header}\r\nContent-Length: {len(body)}")[3:] + body.encode()


DIRECT = [
    post("text"),
    post("text", '{"size": 0}'),
    post("text", '{"size": -1}'),
    post("text?level=stale&max_age_s=50"),
    post("points", '{"id": "nobody"}'),
    get("text?size=2"),
    get("text?size=0"),
    get("text?%73ize=3&level=stale"),
    get("text?%24json=%7B%22size%22:4%7D"),
    get("text", "Ropewalk-Deadline: 50"),
    get("text", 'If-None-Match: "1"'),
    get("points?id=Zo%C3%AB+B"),
    get("text", f"Ropewalk-Token: {VectorClock({'club/0': 1})}"),
    get("floor?level=stale"),
]
DECLINED = [
    get("text?size=20000"),
    post("text", '{"size": 300000}'),
    post("text", "{"),
    post("text", '{"size": "many"}'),
    post("text?size=2"),
    post("text?levle=stale"),
    post("text", header="Origin: http://elsewhere.example"),
    get("text?level=fresh"),
    get("text?sizes=1"),
    get("text?size=1&size=2"),
    get("text?size=2#top"),
    get("text?api_key=k"),
    get("points?id=%FF"),
    get("points"),
    get("text", "Ropewalk-Deadline: never"),
    get("text", "Ropewalk-Stamp: nonsense"),
    get("text", "Ropewalk-Token: nonsense"),
    get("text?size=-1", "Accept: text/event-stream"),
]


def comparable(answer):
    """Return a response without its date and position: a strong read on a shared log writes a record."""
    token = answer.headers.get("ropewalk-token", "")
    body = answer.body.replace(token.encode(), b"")
    same = {"date": "", "content-length": len(body), "ropewalk-token": token.rstrip("0123456789")}
    return answer.status, [(name, same.get(name, value)) for name, value in answer.headers.items()], body


async def responses_of(node, *, is_direct):
    edge, requests = Counted(node), [*DIRECT, *DECLINED] * 2
    RUNS.clear()
    async with AsyncExitStack() as stack:
        routes = edge.direct_routes if is_direct else ()
        url = await stack.enter_async_context(serving_application(edge, port=0, direct_routes=routes))
        clients = [await stack.enter_async_context(connected(int(url.rpartition(":")[2]))) for _ in requests]
        answers = await asyncio.gather(*(client.ask(each) for client, each in zip(clients, requests, strict=True)))
    assert edge.calls == (2 * len(DECLINED) if is_direct else len(requests))
    assert RUNS[20_000] == 2
    return [*map(comparable, answers)]


async def test_right_and_wrong_queries_get_the_same_responses_on_every_path():
    shared = SharedMemory()
    async with open_node(club(), shared.engine()) as leader, open_node(club(), shared.engine()) as follower:
        expected = await responses_of(leader, is_direct=False)
        assert {status for status, *_ in expected} >= {200, 400, 403, 404, 418, 422, 500}
        assert await responses_of(leader, is_direct=True) == expected
        assert await responses_of(follower, is_direct=True) == expected
        await leader.cluster.drain(follower.cluster.name, empty=True)
        await until(lambda: not follower.local_replicas)
        assert await responses_of(follower, is_direct=True) == expected


class Pending(asyncio.Future):
    """A connection without a socket. Its result is an answer, an error's status, or "declined"."""

    client = None

    def scope_for(self, headers):
        return {"type": "http", "headers": headers, BUDGETS: self.budgets}

    def respond(self, status, rest):
        self.set_result(msgspec.json.decode(rest.partition(b"\r\n\r\n")[2]).get("answer", status))

    def decline(self, scope, _):
        if CLAIM in scope:
            asyncio.get_running_loop().call_soon(scope[CLAIM].close)
        self.set_result("declined")


class Server:
    """The direct path of a node. The calls of one loop turn are one batch."""

    def __init__(self, node):
        self.routes = {each.path.split("/")[2]: each for each in Counted(node).direct_routes if each.method == "POST"}
        self.direct, self.budgets = DirectCommands(asyncio.create_task), Budgets()

    def __call__(self, name, url=b"", **arguments):
        pending = Pending()
        pending.budgets = self.budgets
        self.direct.add(DirectRequest(self.routes[name], pending, {}, msgspec.json.encode(arguments), url))
        return pending


@asynccontextmanager
async def three_nodes(partitions=1):
    """Yield the nodes, and the servers of Ada's leader and of the others. The last has no replica of her row."""
    async with cluster(3, club(partitions), placement=Placement(replicas=2)) as nodes:
        ordered = sorted(nodes.running.values(), key=lambda at: (not at.at("ada").leads, not at.at("ada").local))
        servers = [*map(Server, ordered)]
        assert await servers[-1]("join", id="ada") == 200
        yield nodes, servers
        assert not any(each.budgets.accounts or each.direct.unanswered for each in servers)


@pytest.fixture
def rpcs(monkeypatch):
    counts, answer = Counter(), RpcServer._answer

    def counted(server, request):
        counts[type(request)] += 1
        return answer(server, request)

    monkeypatch.setattr(RpcServer, "_answer", counted)
    return counts


@pytest.fixture
def gates(monkeypatch):
    """Hold each wait of an app's reads when it has ended, until its event in this list is set."""
    events, reach = [], Replica.reach

    async def held(replica, *arguments, **options):
        await reach(replica, *arguments, **options)
        if replica.identity.service == "club":
            events.append(event := asyncio.Event())
            await event.wait()

    monkeypatch.setattr(Replica, "reach", held)
    return events


def test_a_batch_takes_one_rpc_and_sees_every_acknowledged_command(rpcs):
    async def main():
        async with three_nodes() as (_, (leader, follower, other)):
            ways = (follower, b"", wire.Where), (other, b"", wire.ReadEach), (other, b"level=stale", wire.ReadEach)
            for points, (server, url, rpc) in enumerate(ways, 1):
                await leader("earn", id="ada")
                rpcs.clear()
                batch = [server("text", url, size=0), *(server("points", url, id="ada") for _ in range(20))]
                assert await asyncio.gather(*batch) == [500, *[points] * 20]
                assert (rpcs[rpc], rpcs[wire.Read]) == (1, 0)

    run_virtual(main())


def test_each_query_of_a_batch_is_metered_once_and_its_exception_is_grouped():
    async def main():
        async with three_nodes() as (_, servers):
            meters = APP_CODE.of(servers[0].routes["text"].node.service).meters
            for batches, server in enumerate(servers, 1):
                await asyncio.gather(*(server("text", size=size) for size in (1, 0, -1, 2, 0, 20_000)))
                counts, [group] = meters.of("query", "text").counts(), meters.errors.values()
                assert (counts.returned, counts.refused, counts.raised) == (3 * batches, batches, 2 * batches)
                assert sum(counts.buckets.values()) == 6 * batches
                assert (group.function, group.type, group.count) == ("text", "ZeroDivisionError", 2 * batches)

    run_virtual(main())


@pytest.mark.parametrize("is_direct", [True, False])
async def test_a_sampled_query_is_traced_and_a_failed_one_is_noted(monkeypatch, is_direct):
    spans, notes = [], []
    for module, name in (application, "request_span"), (direct_requests, "start_request_span"):
        start = getattr(traces, name)
        monkeypatch.setattr(module, name, lambda *x, start=start, **y: spans.append(x[:2]) or start(*x, **y))
    for module in application, direct_batches:
        monkeypatch.setattr(module, "note_request", lambda name, failed, **_: failed and notes.append((name, failed)))
    async with open_node(club(), open_engine("memory:")) as node:
        edge = Counted(node)
        edge._samples = Sampler(every_s=3_600, burst=0)
        async with (
            serving_application(edge, port=0, direct_routes=edge.direct_routes if is_direct else ()) as url,
            connected(int(url.rpartition(":")[2])) as client,
        ):
            answers = [await client.ask(post("text", body)) for body in ("{}", "{}", '{"size": 0}')]
    assert ([each.status for each in answers], edge.calls) == ([200, 200, 500], 0 if is_direct else 3)
    assert (spans, notes) == ([("POST", "/queries/text")], [("POST /queries/text", "500")])


async def test_a_query_never_joins_a_wait_that_has_begun(gates):
    async with open_node(club(), open_engine("memory:")) as node:
        server = Server(node)
        early = asyncio.gather(server("text"), server("floor", level="a"))
        await until(lambda: gates)
        late = asyncio.gather(server("text"), server("text"))
        await until(lambda: len(gates) == 2)
        gates[0].set()
        assert (await early, late.done()) == (["%", "a"], False)
        gates[1].set()
        assert await late == ["%", "%"]


def test_a_query_that_waits_for_other_partitions_does_not_delay_its_batch(monkeypatch):
    released, answer = asyncio.Event(), _SpanningQuery.answer

    async def held(query):
        await released.wait()
        return await answer(query)

    monkeypatch.setattr(_SpanningQuery, "answer", held)

    async def main():
        async with three_nodes(partitions=3) as (_, servers):
            await servers[0]("earn", id="ada")
            spanning = [each("total", id="ada") for each in servers]
            assert await asyncio.gather(*(each("points", id="ada") for each in servers)) == [1, 1, 1]
            await passed(2)
            assert not any(each.done() for each in spanning)
            released.set()
            assert await asyncio.gather(*spanning) == [1, 1, 1]

    run_virtual(main())


def test_answers_do_not_wait_for_a_second_slow_query_and_each_runs_once(rpcs, monkeypatch):
    monkeypatch.setattr("ropewalk.runtime.partition.local.monotonic", RUNS.total)

    async def main():
        async with three_nodes() as (_, (*_, other)):
            rpcs.clear()
            batch = [other("text", size=size) for size in (1, 2, 3)]
            assert await asyncio.gather(*batch) == ["%", "%%", "%%%"]
            assert (dict(RUNS), rpcs[wire.Read]) == ({1: 1, 2: 1, 3: 1}, 2)

    run_virtual(main())


def test_batches_are_answered_while_their_leader_gives_up_its_replica():
    async def main():
        async with three_nodes() as (nodes, servers), asyncio.TaskGroup() as tasks:
            [leader], sent = [each for each in nodes.running.values() if each.partitions[0].leads], []
            tasks.create_task(leader.cluster.drain(leader.cluster.name, empty=True))

            def has_moved():
                sent.extend(each("points", id="ada") for each in servers * 2)
                return not leader.local_replicas

            await until(has_moved)
            assert set(await asyncio.gather(*sent)) == {0}

    run_virtual(main())


def test_without_a_leader_a_stale_batch_goes_to_a_follower_and_a_strong_one_is_refused(monkeypatch):
    async def unreachable(*_, **__):
        raise Unreachable("No node leads.")

    async def main():
        async with three_nodes() as (_, (*_, other)):
            await passed(1)
            with monkeypatch.context() as patch:
                for name in "_exchange", "ping":
                    patch.setattr(other.routes["points"].node.partitions[0].remote, name, unreachable)
                batch = [other("points", url, id="ada") for url in (b"level=stale", b"") * 2]
                assert await asyncio.gather(*batch) == [0, 503] * 2

    run_virtual(main())


async def test_waiting_queries_count_in_the_budget(gates):
    async with open_node(club(), open_engine("memory:")) as node:
        server = Server(node)
        server.budgets.connections_max = 20
        waiting = asyncio.gather(*(server("text") for _ in range(10)), server("text", size="many"))
        await until(lambda: gates)
        assert server.budgets.accounts[0].requests == 10
        assert await asyncio.gather(*(server("text") for _ in range(10))) == ["declined"] * 10
        gates[0].set()
        assert (await waiting, server.budgets.accounts) == ([*"%" * 10, "declined"], {})


async def test_large_answers_beyond_the_budget_are_dropped_at_once():
    async with open_node(club(), open_engine("memory:")) as node:
        server = Server(node)
        server.budgets.bytes_max = 1_000_000
        outcomes = Counter(await asyncio.gather(*(server("text", size=300_000) for _ in range(10))))
        assert outcomes.keys() == {"declined", 503}
        assert outcomes["declined"] <= 4
        await until(lambda: not server.budgets.accounts)


async def rounds_until_direct(edge, *, declined):
    """Yield until only so many requests of a round reach the application. A new key soon empties the cache."""
    wait = Wait()
    while True:
        edge.calls = 0
        yield
        if edge.calls == declined:
            return
        await wait.pause(0.02)


@pytest.mark.parametrize("method", ["GET", "POST"])
async def test_a_direct_query_needs_its_permission_and_sees_its_own_caller(tmp_path, method):
    async with secured(club(), tmp_path) as at, client_of(at.node) as (http, edge):
        keys = {name: await at.key(name, "client") for name in ("ada", "ben")}
        guest = await at.key("eve", "guest")
        async for _ in rounds_until_direct(edge, declined=2):
            sent = [http.request(method, "/queries/who", headers=each) for each in (*keys.values(), guest, {})]
            ada, ben, *refused = await asyncio.gather(*sent)
            assert [each.json()["answer"][-3:] for each in (ada, ben)] == [*keys]
            assert [*map(problem, refused)] == [(403, "may_not"), (401, "not_signed_in")]
        assert not at.node.guard.open_requests


async def test_a_limited_caller_reads_only_its_own_on_the_direct_path(tmp_path):
    async with secured(club(), tmp_path) as at, client_of(at.node) as (http, edge):
        ada = await at.key("ada", "client", only={"customer": "a"})
        async for _ in rounds_until_direct(edge, declined=2):
            sent = [http.get(f"/queries/{each}", headers=ada) for each in ("floor?level=a", "floor?level=b", "text")]
            assert [each.status_code for each in await asyncio.gather(*sent)] == [200, 403, 403]


async def test_the_guard_can_abort_a_direct_query_that_waits(tmp_path, gates):
    async with secured(club(), tmp_path) as at, client_of(at.node) as (http, edge):
        await http.post("/commands/join", json={"id": "ada"}, headers=at.admin)
        async with asyncio.TaskGroup() as tasks:
            waiting = tasks.create_task(http.get("/queries/text", headers=at.admin))
            await until(lambda: gates and at.node.guard.open_requests)
            [(_, abort)] = at.node.guard.open_requests.values()
            abort(Rejected("The key was revoked."))
        assert waiting.result().json()["detail"] == "The key was revoked."
        assert (edge.calls, at.node.guard.open_requests, RUNS) == (1, {}, {})
