"""Requests that are forwarded to their leader get the responses that they would get at that leader, and run once."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import count
from types import SimpleNamespace
from urllib.parse import urlencode

import msgspec
import pytest

from ropewalk import App, Refuse
from ropewalk.app.database.key_placement.routing import key_of_text
from ropewalk.core.callers import Caller
from ropewalk.errors import OutcomeUnknown
from ropewalk.http.budgets import BUDGETS, Budgets
from ropewalk.http.protocol.direct_commands import DirectCommands
from ropewalk.http.protocol.direct_requests import DirectRequest
from ropewalk.runtime import Placement
from ropewalk.runtime.calls import leader_protocol as wire
from ropewalk.runtime.calls.rpc_server import RpcServer
from ropewalk.storage.local.shared_memory import MemoryRpcTransport, SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.access.secured import secured
from tests.http.test_direct_commands import Counted, client_of
from tests.runtime.cluster.test_placement import cluster
from tests.runtime.replicas.test_replicas import passed
from tests.support.splitting import split
from tests.support.waiting import Wait, until

NAMES = [f"p{number}" for number in range(24)]


@dataclass
class Player:
    name: str
    score: int = 0


def league(partitions=3):
    app = App("league", partitions=partitions)
    players = app.table(Player, key="name")

    @app.command
    def earn(name: str, points: int = 1) -> int:
        if points < 0:
            raise Refuse("negative", status=418)
        player = players.get(name) or players.add(Player(name))
        player.score += 1 // points
        return player.score

    @app.command
    def sign(name: str) -> str:
        return app.caller().name

    @app.query(owner={"player": "name"})
    def score(name: str, scale: int = 1) -> int:
        return players[name].score // scale

    @app.query
    def viewer(name: str) -> str:
        return app.caller().name

    @app.query
    def total(name: str) -> int:
        return sum(each.score for each in players)

    return app.service()


class Pending(asyncio.Future):
    """A connection without a socket. Its result is a reply or an answer, an error's status, or "declined"."""

    client = None

    def scope_for(self, headers):
        return {"type": "http", "headers": headers, BUDGETS: self.budgets}

    def respond(self, status, rest):
        body = msgspec.json.decode(rest.partition(b"\r\n\r\n")[2])
        self.token = body.get("token")
        self.set_result(body.get("reply", body.get("answer", status)))

    def decline(self, *_):
        self.set_result("declined")


class Entrance:
    """The direct path of a node. The calls of one loop turn are submitted together."""

    def __init__(self, node):
        self.node, self.direct, self.budgets = node, DirectCommands(asyncio.create_task), Budgets()
        self.routes = {(each.method, each.path.split("/")[2]): each for each in Counted(node).direct_routes}

    def __call__(self, function, method="POST", key=b"", **arguments):
        pending, headers = Pending(), {b"idempotency-key": key} if key else {}
        pending.budgets = self.budgets
        texts = (b"", urlencode(arguments).encode()) if method == "GET" else (msgspec.json.encode(arguments), b"")
        self.direct.add(DirectRequest(self.routes[method, function], pending, headers, *texts))
        return pending

    def each(self, function, method="POST", **arguments):
        return asyncio.gather(*(self(function, method, name=name, **arguments) for name in NAMES))

    def partition_of(self, name):
        return self.node.at(key_of_text(name))

    def remote(self, *, has_replica):
        """Return the names of a partition that another node leads."""
        partitions = [each for each in self.node.partitions if not each.leads and bool(each.local) == has_replica]
        return [name for name in NAMES if self.partition_of(name) in partitions[:1]]

    def admit(self, caller):
        guard = SimpleNamespace(identify_cached=lambda _: (caller, None), before_review=set())
        for route in self.routes.values():
            route.guard = guard


@asynccontextmanager
async def three_nodes(replicas=2):
    """Yield nodes that each lead a partition and know the other leaders, and their entrances. All scores are 3."""
    async with cluster(3, league(), placement=Placement(replicas=replicas)) as nodes:
        entrances = [*map(Entrance, nodes.running.values())]
        await until(lambda: all(any(at.leads for at in each.node.partitions) for each in entrances), every_s=0.5)
        for scores, entrance in enumerate(entrances, 1):
            assert await entrance.each("earn") == [scores] * len(NAMES)
        yield nodes, entrances
        assert not any(each.budgets.accounts or each.direct.unanswered for each in entrances)


@pytest.fixture
def rpcs(monkeypatch):
    """Count the requests that reach any leader, by their type."""
    counts, begin = Counter(), RpcServer._begin

    def counted(server, question):
        if question:
            counts[type(wire.REQUESTS.decode(question))] += 1
        return begin(server, question)

    monkeypatch.setattr(RpcServer, "_begin", counted)
    return counts


def test_each_leader_gets_one_rpc_for_the_calls_of_a_turn(rpcs):
    async def main():
        async with three_nodes(replicas=1) as (_, (entrance, *_)):
            rpcs.clear()
            assert await entrance.each("earn") == [4] * 24
            assert await entrance.each("score") == await entrance.each("score", "GET") == [4] * 24
            assert [rpcs[each] for each in (wire.SubmitEach, wire.ReadEach, wire.Submit, wire.Read)] == [2, 4, 0, 0]

    run_virtual(main())


def test_every_node_gives_the_leaders_responses(rpcs):
    async def main():
        async with three_nodes() as (_, entrances):
            for entrance in entrances:
                rpcs.clear()
                assert await entrance.each("earn", points=-1) == [418] * 24
                assert await entrance.each("earn", points=0) == await entrance.each("score", scale=0) == [500] * 24
                keyed = [entrance("earn", key=name.encode(), name=name) for name in NAMES]
                assert await asyncio.gather(*keyed) == [4] * 24
                logs = [each.token.rpartition(":")[0] for each in keyed]
                assert logs == [entrance.partition_of(name).log_name for name in NAMES]
                reused = [entrance("earn", key=name.encode(), name=name, points=2) for name in NAMES]
                assert await asyncio.gather(*reused) == [422] * 24
                assert rpcs[wire.SubmitEach] == 8

    run_virtual(main())


@pytest.mark.parametrize(("function", "argument", "result"), [("earn", "points", 4), ("score", "scale", 3)])
def test_an_invalid_request_is_left_to_the_application_and_fails_no_other(function, argument, result):
    async def main():
        async with three_nodes() as (_, (entrance, *_)):
            invalid = entrance.each(function, **{argument: "many"})
            assert await entrance.each(function) == [result] * 24
            assert await invalid == ["declined"] * 24

    run_virtual(main())


def test_a_forwarded_call_keeps_its_caller_and_its_limits():
    async def main():
        async with three_nodes() as (_, (entrance, *_)):
            entrance.admit(Caller("key:ada", ("client",)))
            assert await entrance.each("sign") == await entrance.each("viewer") == ["key:ada"] * 24
            own, other, *_ = entrance.remote(has_replica=False)
            entrance.admit(Caller("key:ben", ("client",), {"player": own}))
            assert await asyncio.gather(entrance("score", name=own), entrance("score", "GET", name=own)) == [3, 3]
            assert await asyncio.gather(entrance("score", name=own), entrance("score", name=other)) == [3, "declined"]

    run_virtual(main())


@pytest.mark.parametrize("fault", ["lost request", "lost response", "late request", "repeated request"])
def test_a_command_without_a_key_takes_effect_once_whatever_happens_to_its_rpc(monkeypatch, fault):
    ask, late, seen = MemoryRpcTransport.ask, [], set()

    async def faulty(transport, name, request, *, deadline_s):
        if not (b"SubmitEach" in request or b"ReadEach" in request) or request in seen:
            return await ask(transport, name, request, deadline_s=deadline_s)
        seen.add(request)
        if fault == "repeated request":
            both = [ask(transport, name, request, deadline_s=deadline_s) for _ in range(2)]
            await asyncio.gather(*both)
            return await ask(transport, name, request, deadline_s=deadline_s)
        if fault == "lost response":
            await ask(transport, name, request, deadline_s=deadline_s)
        elif fault == "late request":
            late.append(ask(transport, name, request, deadline_s=deadline_s))
        raise OutcomeUnknown("Lost.")

    async def main():
        async with three_nodes(replicas=1) as (_, (entrance, *_)):
            monkeypatch.setattr(MemoryRpcTransport, "ask", faulty)
            assert await entrance.each("earn") == [4] * 24
            await asyncio.gather(*late)
            late.clear()
            assert await entrance.each("score") == [4] * 24
            await asyncio.gather(*late)
            assert len(seen) == 4

    run_virtual(main())


def test_a_command_that_outlasts_its_first_attempt_gets_its_reply():
    async def main():
        async with three_nodes() as (_, (entrance, other, _)):
            [paused] = [each.local.pause(for_s=600) for each in other.node.partitions if each.leads]
            await paused.began()
            sent = entrance.each("earn")
            await passed(3)
            await paused.end()
            assert await sent == [4] * 24

    run_virtual(main())


@pytest.mark.parametrize("load", [0, 1])
@pytest.mark.parametrize("change", ["move", "drain", "split"])
def test_no_call_fails_or_reads_an_old_score_while_the_leaders_change(rpcs, change, load):
    async def main():
        async with three_nodes(replicas=3) as (_, entrances):
            virtual_loop().simulated_load, node = load, entrances[1].node
            if change == "move":
                work = next(each for each in node.replicas if not each.leads).take_lead()
            else:
                work = split(node, partitions=5) if change == "split" else node.cluster.drain(node.cluster.name)
            scores = count(4)

            async def play():
                score = next(scores)
                assert await entrances[score % 3].each("earn") == [score] * 24
                assert await entrances[score // 3 % 3].each("score") == [score] * 24
                await passed(0.02)

            async with asyncio.TaskGroup() as tasks:
                changing = tasks.create_task(work)
                while not changing.done():
                    await play()
            rpcs.clear()
            for _ in range(6):
                await play()
            assert rpcs[wire.SubmitEach]

    run_virtual(main())


@pytest.mark.parametrize("has_replica", [True, False])
def test_a_query_that_needs_other_partitions_continues_on_a_replica_here_or_else_at_its_leader(rpcs, has_replica):
    async def main():
        async with three_nodes() as (_, entrances):
            entrance = next(each for each in entrances if each.remote(has_replica=has_replica))
            names = entrance.remote(has_replica=has_replica)[:2]
            rpcs.clear()
            for _ in range(2):
                assert await asyncio.gather(*(entrance("total", name=name) for name in names)) == [72, 72]
            assert (rpcs[wire.ReadEach], rpcs[wire.Read]) == ((0, 0) if has_replica else (2, 4))

    run_virtual(main())


def test_a_leader_that_cannot_write_answers_no_strong_query():
    async def main():
        async with three_nodes() as (_, (entrance, *others)):
            names = entrance.remote(has_replica=False)
            [leader] = [at.local for each in others if (at := each.partition_of(names[0])).leads]
            paused = leader.pause(for_s=600)
            await paused.began()
            sent = [entrance("score", name=name) for name in names]
            await passed(3)
            assert not any(each.done() for each in sent)
            await paused.end()
            assert await asyncio.gather(*sent) == [3] * len(names)

    run_virtual(main())


@pytest.mark.anyio
async def test_keys_and_their_limits_hold_on_every_node(tmp_path, rpcs):
    shared = SharedMemory()
    async with (
        secured(league(2), tmp_path, shared.engine()) as first,
        secured(league(2), tmp_path, shared.engine()) as second,
    ):
        # The first still counts as the leader of both until it has read its successor's record.
        await until(lambda: all(sum(each.leads for each in at.node.partitions) == 1 for at in (first, second)))
        own, other = [name for name in NAMES if first.node.at(key_of_text(name)).leads][:2]
        ada, ben = await first.key("ada", "client"), await first.key("ben", "client", only={"player": own})
        async with client_of(second.node) as (http, _):
            for name in own, other:
                await first.http.post("/commands/earn", json={"name": name}, headers=ada)
            wait = Wait()
            # A node checks a credential in full, and so off the direct path, until it has cached it.
            while rpcs[wire.SubmitEach] < 3:
                sent = [http.get(f"/queries/score?name={name}", headers=ben) for name in (own, other)]
                sent += [http.post("/commands/sign", json={"name": own}, headers=each) for each in (ada, ben, {})]
                responses = await asyncio.gather(*sent)
                assert [each.status_code for each in responses] == [200, 403, 200, 403, 401]
                assert (responses[0].json()["answer"], responses[2].json()["reply"]) == (1, "key:ada")
                await wait.pause(0.02)
