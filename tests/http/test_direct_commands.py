"""The direct path of a single command answers as the application does."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace
from opentelemetry.trace import INVALID_SPAN
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from ropewalk import App, Applied, Entry, Refuse, Service, open_engine, open_node
from ropewalk.core.callers import Caller
from ropewalk.core.earlier_ids import AMBIGUOUS
from ropewalk.core.request_ids import request_id_for
from ropewalk.errors import Rejected
from ropewalk.http.application import Edge
from ropewalk.http.problems import Problem
from ropewalk.http.protocol import direct_requests
from ropewalk.http.protocol.direct_batches import DirectBatch
from ropewalk.http.protocol.direct_commands import DirectCommands
from ropewalk.http.protocol.direct_requests import DirectRequest
from ropewalk.http.requests import parse_key, request_id_of, with_body
from ropewalk.http.server import serving_application
from ropewalk.observability.rpc_metrics import RPC_COUNTS
from ropewalk.observability.span_recorder import Sampler
from ropewalk.runtime import Placement
from ropewalk.runtime.calls import pipeline
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.access.secured import problem, secured
from tests.http.test_connections import GET, Answer, Client, connected
from tests.runtime.cluster.test_placement import cluster
from tests.runtime.replicas.test_replicas import passed
from tests.support import patient_httpx as httpx
from tests.support.earlier_leaders import earlier_leaders  # noqa: F401
from tests.support.waiting import Wait, until

pytestmark = pytest.mark.anyio


class Add(msgspec.Struct, frozen=True, tag=True):
    counter: str
    amount: int


def _apply(state: Mapping[str, int], entry: Entry[Add]) -> Applied[int]:
    total = state.get(entry.command.counter, 0) + 12 // entry.command.amount
    return Applied(total, {entry.command.counter: total})


def _vet(command: Add) -> None:
    if command.amount < 0:
        raise Rejected("The amount is negative.")


def keyed() -> Service:
    return Service.keyed("counters", commands=Add, value=int, reply=int, apply=_apply, vet=_vet)


def app() -> Service:
    made = App("counters")

    @made.command
    def Add(counter: str, amount: int) -> int:
        if amount < 0:
            raise Refuse("negative")
        return 12 // amount

    return made.service()


def post(amount: object, headers: str = "") -> bytes:
    body = msgspec.json.encode({"counter": "a", "amount": amount})
    return (
        f"POST /commands/Add HTTP/1.1\r\nHost: here\r\n{headers}Content-Length: {len(body)}\r\n\r\n".encode() + body
    )


class Counted(Edge):
    """An application that counts the requests that reach it."""

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self.calls = 0
        # Another test may have turned tracing on, and traced requests leave their batch.
        self._samples, self._is_tracing = None, False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        self.calls += 1
        await super().__call__(scope, receive, send)


@asynccontextmanager
async def served(service: Service, *, is_direct: bool = True) -> AsyncIterator[tuple[Client, Counted, Node]]:
    async with open_node(service, open_engine("memory:")) as node:
        edge = Counted(node)
        async with (
            serving_application(edge, port=0, direct_routes=edge.direct_routes if is_direct else ()) as url,
            connected(int(url.rpartition(":")[2])) as client,
        ):
            yield client, edge, node


def comparable(answer: Answer) -> object:
    """Return an answer without its date. The token is left out too: an app writes records of its own."""
    body = {**msgspec.json.decode(answer.body), "token": None}
    return answer.status, list(answer.headers), answer.headers["content-type"], body


DIRECT = [
    post(1),
    post(2, 'Idempotency-Key: "k"\r\n'),
    post(2, "Idempotency-Key: k\r\n"),
    post(3, "Idempotency-Key: k\r\n"),
    post(1, "Ropewalk-Deadline: 50\r\nRopewalk-Priority: bulk\r\n"),
    post(0),
    post(-1),
]
DECLINED = [
    post("many"),
    post(1, 'Idempotency-Key: "\r\n'),
    post(1, "Idempotency-Key: a\r\nIdempotency-Key: b\r\n"),
    post(1, "Ropewalk-Deadline: never\r\n"),
    post(1, "Ropewalk-Priority: first\r\n"),
    post(1, "Origin: http://elsewhere.example\r\n"),
    post(1).replace(b"POST", b"PUT"),
]


@pytest.mark.parametrize("make", [keyed, app])
async def test_both_paths_give_the_same_responses(make: Callable[[], Service]) -> None:
    answers = {}
    for is_direct in (True, False):
        async with served(make(), is_direct=is_direct) as (client, edge, _):
            answers[is_direct] = [comparable(await client.ask(each)) for each in [*DIRECT, *DECLINED, post(1)]]
            assert edge.calls == (len(DECLINED) if is_direct else len(answers[is_direct]))
    assert answers[True] == answers[False]


async def test_a_body_may_follow_its_headers_in_pieces() -> None:
    async with served(keyed()) as (client, edge, _):
        for byte in post(1):
            client.writer.write(bytes([byte]))
            await asyncio.sleep(0)
        assert (await client.answer()).status == 200
        assert edge.calls == 0


async def test_pipelined_requests_are_answered_in_order() -> None:
    async with served(keyed()) as (client, _, _):
        client.writer.write(post(1) + post(2) + GET + post(3) + b"nonsense\r\n\r\n")
        answers = [await client.answer() for _ in range(5)]
        assert [msgspec.json.decode(each.body).get("reply") for each in answers] == [12, 18, None, 22, None]
        assert answers[-1].status == 400


async def test_a_client_that_has_stopped_sending_gets_its_answer() -> None:
    async with served(keyed()) as (client, _, _):
        client.writer.write(post(1))
        client.writer.write_eof()
        assert (await client.answer()).status == 200
        assert await client.ends()


@pytest.mark.parametrize(
    "key", [b"k", b'"k"', b'"a b"', b"a b", b'"a\\"b"', b"a\\b", b'a"', b'"a', b'""', b"", b"\xe9"]
)
def test_both_paths_give_a_key_the_same_request_id(key: bytes) -> None:
    try:
        expected = request_id_of(with_body({"type": "http", "headers": [(b"idempotency-key", key)]}, b""))
    except Problem:
        with pytest.raises(Problem):
            request_id_for(parse_key(key), None)
    else:
        assert request_id_for(parse_key(key), None) == expected


@asynccontextmanager
async def client_of(node: Node) -> AsyncIterator[tuple[httpx.AsyncClient, Counted]]:
    edge = Counted(node)
    async with (
        serving_application(edge, port=0, direct_routes=edge.direct_routes) as url,
        httpx.AsyncClient(base_url=url) as http,
    ):
        yield http, edge


ONE = {"counter": "a", "amount": 12}


async def test_a_follower_forwards_a_direct_command() -> None:
    shared = SharedMemory()
    async with open_node(keyed(), shared.engine()) as one, open_node(keyed(), shared.engine()) as other:
        for total, node in enumerate((one, other), 1):
            async with client_of(node) as (http, edge):
                assert (await http.post("/commands/Add", json=ONE)).json()["reply"] == total
                assert edge.calls == 0


async def test_a_direct_command_needs_its_permission_and_has_its_callers_own_keys(tmp_path: Path) -> None:
    async with secured(keyed(), tmp_path) as at, client_of(at.node) as (http, edge):
        ada, ben, guest = await at.key("ada", "client"), await at.key("ben", "client"), await at.key("eve", "guest")
        for total, caller in enumerate((ada, ben), 1):
            # The first request puts the credential into the cache.
            for _ in range(3):
                response = await http.post("/commands/Add", json=ONE, headers={**caller, "idempotency-key": "k"})
                assert response.json()["reply"] == total
        for _ in range(2):
            assert problem(await http.post("/commands/Add", json=ONE, headers=guest)) == (403, "may_not")
            assert problem(await http.post("/commands/Add", json=ONE)) == (401, "not_signed_in")
        assert edge.calls < 10
        assert not at.node.guard.open_requests


@pytest.mark.parametrize("rule", [{"needs": "operate"}, {"owner": {"customer": "customer"}}])
async def test_a_rule_that_a_program_adds_to_an_operation_holds_on_the_direct_path(tmp_path, rule) -> None:
    made = App("counters")

    @made.command(owner={"customer": "counter"})
    def Add(counter: str, amount: int) -> int:
        return amount

    service = made.service()
    stricter = [replace(each, **rule) if each.path == "/commands/Add" else each for each in service.operations]
    async with secured(replace(service, operations=stricter), tmp_path) as at, client_of(at.node) as (http, _):
        ada = await at.key("ada", "client", only={"customer": "a"})
        await at.node.guard._directory.confirm()
        for _ in range(3):
            assert problem(await http.post("/commands/Add", json=ONE, headers=ada)) == (403, "may_not")


async def test_the_guard_can_abort_a_direct_command_that_waits(tmp_path: Path) -> None:
    async with secured(keyed(), tmp_path) as at, client_of(at.node) as (http, edge):
        await http.post("/commands/Add", json=ONE, headers=at.admin)
        paused, requests = at.node.replicas[0].pause(for_s=600), at.node.guard.open_requests
        await paused.began()
        async with asyncio.TaskGroup() as tasks:
            headers = {**at.admin, "ropewalk-deadline": "50"}
            waiting = tasks.create_task(http.post("/commands/Add", json=ONE, headers=headers))
            await until(lambda: at.node.replicas[0].waiting and requests)
            [(_, abort)] = requests.values()
            abort(Rejected("The key was revoked."))
        await paused.end()
        assert problem(waiting.result()) == (504, "outcome_unknown")
        assert (edge.calls, requests, (await at.node.get("a")).value) == (1, {}, 1)


class Responses(list):
    """A connection without a socket, for virtual time."""

    client = None

    def scope_for(self, headers):
        return {"type": "http", "headers": headers}

    def respond(self, status, rest):
        self.append(Response(rest.partition(b"\r\n\r\n")[2], status))

    def decline(self, *_):
        self.append(Response(b"{}", 400))


@pytest.mark.parametrize("make", [keyed, app])
async def test_a_bad_request_in_a_batch_costs_only_its_caller(make) -> None:
    async with open_node(make(), open_engine("memory:")) as node:
        [route], commands = Counted(node).direct_routes, DirectCommands(asyncio.create_task)
        callers = {amount: Responses() for amount in (1, 0, 2, "many", -1, 3)}
        for amount, caller in callers.items():
            commands.add(DirectRequest(route, caller, {}, msgspec.json.encode({"counter": "a", "amount": amount})))
        await until(lambda: all(callers.values()))
        assert [response.status_code // 100 for [response] in callers.values()] == [2, 5, 2, 4, 4, 2]
        assert len({msgspec.json.decode(callers[amount][0].body)["token"] for amount in (1, 2, 3)}) == 1


@pytest.mark.usefixtures("earlier_leaders")
async def test_a_key_that_may_have_been_another_tenants_refuses_only_its_own_call_of_a_batch() -> None:
    async with open_node(keyed(), open_engine("memory:")) as node:
        [route], terms, outcomes = Counted(node).direct_routes, pipeline.Terms(), {}

        def call_of(caller):
            return pipeline.prepare(node, route.handler.procedure, Add("a", 12), caller, terms, b"key")

        await pipeline.send(node, call_of(Caller("jwt:ada")), terms)
        calls = [call_of(Caller(name, only={"customer": "A"})) for name in ("jwt:ben", "jwt:ada", "jwt:cy")]
        pipeline.submit(node, calls, terms, outcomes.update, asyncio.create_task, clients=[None] * 3)
        await until(lambda: len(outcomes) == 3)
        errors = {number: str(each) for number, each in outcomes.items() if isinstance(each, Exception)}
        assert (errors, (await node.get("a")).value) == ({1: AMBIGUOUS}, 3)


def test_a_command_that_gives_way_to_followers_keeps_its_deadline(monkeypatch) -> None:
    async def main() -> None:
        async with open_node(keyed(), SharedMemory().engine(), clock_ns=virtual_loop().now_ns) as node:
            [route], responses = Counted(node).direct_routes, Responses()
            paused = node.replicas[0].pause(for_s=600)
            await paused.began()
            request = DirectRequest(route, responses, {b"ropewalk-deadline": b"7"}, msgspec.json.encode(ONE))
            DirectCommands(asyncio.create_task).add(request)
            await passed(7.3)
            await paused.end()
            await until(lambda: responses)
            assert responses[0].status_code == 503

    monkeypatch.setattr(DirectBatch, "_delay_s", lambda _: 0.7)
    run_virtual(main())


@pytest.mark.parametrize(("callers", "traced"), [(1, 12), (100, 2)])
async def test_a_crowd_is_traced_once_in_a_thousand_requests(callers, traced, monkeypatch) -> None:
    spans = []
    monkeypatch.setattr(direct_requests, "start_request_span", lambda *x, **_: spans.append(x) or INVALID_SPAN)
    async with open_node(keyed(), open_engine("memory:")) as node:
        [route], commands, responses = Counted(node).direct_routes, DirectCommands(asyncio.create_task), Responses()
        route.samples = Sampler()
        for wave in range(1, 13):
            for _ in range(callers):
                commands.add(DirectRequest(route, responses, {}, msgspec.json.encode(ONE)))
            await until(lambda sent=wave * callers: len(responses) == sent)
        assert ({each.status_code for each in responses}, len(spans)) == ({200}, traced)


async def test_a_batch_that_does_not_fit_is_refused_only_in_part_and_at_once() -> None:
    async with open_node(keyed(), open_engine("memory:"), bounds=Bounds(queue_requests_max=3)) as node:
        [route], commands, responses = Counted(node).direct_routes, DirectCommands(asyncio.create_task), Responses()
        paused = node.replicas[0].pause(for_s=600)
        await paused.began()
        for _ in range(5):
            commands.add(DirectRequest(route, responses, {}, msgspec.json.encode(ONE)))
        await asyncio.sleep(0)
        assert [each.status_code for each in responses] == [503, 503]
        await paused.end()
        await until(lambda: len(responses) >= 5)
        assert (await node.get("a")).value == 3


async def test_a_declined_request_is_answered_before_those_behind_it() -> None:
    async with served(keyed()) as (client, _, _):
        client.writer.write(post("many") + post(2) + b"nonsense\r\n\r\n")
        assert [(await client.answer()).status // 100 for _ in range(3)] == [4, 2, 4]


@pytest.mark.parametrize("replicas", [2, 1], ids=["deposed", "dropped"])
def test_each_direct_command_takes_effect_once_while_its_node_loses_the_partition(replicas: int) -> None:
    async def main() -> None:
        async with cluster(2, keyed(), placement=Placement(replicas=replicas)) as nodes, asyncio.TaskGroup() as tasks:
            [leader] = [node for node in nodes.running.values() if node.partitions[0].leads]
            [route], responses, sent = Counted(leader).direct_routes, Responses(), 0
            [other] = [node for node in nodes.running.values() if node is not leader]
            move = (
                other.replicas[0].take_lead()
                if replicas == 2
                else leader.cluster.drain(leader.cluster.name, empty=True)
            )
            moving, commands = tasks.create_task(move), DirectCommands(asyncio.create_task)
            wait = Wait()
            while not moving.done() or leader.partitions[0].leads or len(leader.local_replicas) == replicas:
                # One in each turn of the event loop, so that some wait at every step.
                for _ in range(5):
                    commands.add(DirectRequest(route, responses, {}, msgspec.json.encode(ONE)))
                    sent += 1
                    await asyncio.sleep(0)
                await wait.pause(0.02)
            await moving
            await passed(30)
            assert Counter(each.status_code for each in responses) == {200: sent}
            assert sorted(msgspec.json.decode(each.body)["reply"] for each in responses) == [*range(1, sent + 1)]
            assert (await other.get("a")).value == sent

    run_virtual(main())


async def test_a_shutdown_answers_the_direct_command_that_waits() -> None:
    async with open_node(keyed(), open_engine("memory:")) as node, AsyncExitStack() as server:
        edge, paused = Counted(node), node.replicas[0].pause(for_s=600)
        url = await server.enter_async_context(serving_application(edge, port=0, direct_routes=edge.direct_routes))
        port = int(url.rpartition(":")[2])
        await paused.began()
        async with connected(port) as client, connected(port) as idle, asyncio.TaskGroup() as tasks:
            await idle.ask(GET)
            client.writer.write(post(1, "Ropewalk-Deadline: 50\r\n"))
            await until(lambda: node.replicas[0].waiting)

            async def resume() -> None:
                assert await idle.ends()
                await paused.end()

            tasks.create_task(resume())
            await server.aclose()
            answer = await client.answer()
        assert (answer.status, answer.headers["connection"]) == (200, "close")


@asynccontextmanager
async def forwarding(**options):
    """Yield a leader's replica, a function that gives its follower a command, and the responses."""
    shared, options = SharedMemory(), {"clock_ns": virtual_loop().now_ns, **options}
    async with (
        open_node(keyed(), shared.engine(), **options) as one,
        open_node(keyed(), shared.engine(), **options) as other,
    ):
        await other.call(Add("b", 1))
        [route], commands, responses = Counted(other).direct_routes, DirectCommands(asyncio.create_task), Responses()
        yield (
            one.replicas[0],
            lambda: commands.add(DirectRequest(route, responses, {}, msgspec.json.encode(ONE))),
            responses,
        )


@pytest.mark.parametrize(("load", "rpcs"), [(0, range(61, 62)), (20, range(4, 20))])
def test_commands_gather_before_forwarding_only_under_load_and_never_for_a_lone_caller(load, rpcs) -> None:
    async def main() -> None:
        async with forwarding() as (leader, send, responses):
            paused = leader.pause(for_s=600)
            await paused.began()
            virtual_loop().simulated_load, before = load, RPC_COUNTS.forwarding_rpcs
            for _ in range(61):
                send()
                await passed(0.001)
            await passed(0.1)
            assert (leader.waiting, RPC_COUNTS.forwarding_rpcs - before in rpcs) == (61, True)
            await paused.end()
            for total in range(61, 70):
                await until(lambda total=total: len(responses) == total)
                before = RPC_COUNTS.forwarding_rpcs
                send()
                await asyncio.sleep(0)
                assert RPC_COUNTS.forwarding_rpcs == before + 1
            await passed(1)
            assert [msgspec.json.decode(each.body)["reply"] for each in responses] == [*range(1, 71)]

    run_virtual(main())


def test_a_forwarded_command_that_is_shed_gets_no_task_of_its_own(monkeypatch) -> None:
    async def main() -> None:
        async with forwarding(bounds=Bounds(queue_requests_max=100)) as (_, send, responses):
            monkeypatch.delattr("ropewalk.runtime.calls.dispatch.Dispatch._continue")
            for _ in range(200):
                send()
            await passed(0.1)
            assert (len(responses), {each.status_code for each in responses}) == (200, {200, 503})

    run_virtual(main())
