"""During and after an online split, no call fails, takes effect twice or answers wrongly."""

import asyncio
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass
from datetime import timedelta
from itertools import count
from random import Random
from types import SimpleNamespace

import msgspec
import pytest
from fastapi import FastAPI

from ropewalk import App, Flow
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.database.key_placement.placement import owner_of
from ropewalk.app.database.key_placement.routing import RoutingRule
from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.node.admin import table_views
from ropewalk.app.node.admin.repair_calls import send_repair
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.app.node.serving.call_batch_routes import CallOutcomes
from ropewalk.app.state_machine.execution.repairs import Repair
from ropewalk.errors import NotAccepted
from ropewalk.http.application import Edge
from ropewalk.http.server import serving_application
from ropewalk.runtime.cluster import Placement
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.runtime.replicas.replica_set import ReplicaSet
from ropewalk.runtime.replicas.topology import TopologyView
from ropewalk.storage.local.memory import MemoryEngine, MemoryLog
from ropewalk.storage.local.shared_memory import MemoryRpcTransport, SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.http.test_direct_commands import Counted
from tests.http.test_direct_queries import Server
from tests.runtime.replicas.test_replicas import passed
from tests.support import patient_httpx as httpx
from tests.support.splitting import split

IDS = range(12)
SEED = 1


@dataclass
class Account:
    id: int
    balance: int = 0
    visits: int = 0


def bank(partitions=1, *, has_jobs=False):
    app = App("bank", partitions=partitions)
    accounts = app.table(Account, history=timedelta(days=1))
    by_balance = accounts.index("balance")

    @app.command
    def register() -> None:
        for id_ in IDS:
            accounts.add(Account(id_))

    @app.command(partition_by="id")
    def visit(id: int) -> int:
        accounts[id].visits += 1
        return accounts[id].visits

    @app.command
    def visit_other(id: int, other: int) -> int:
        accounts[other].visits += 1 // (id >= 0)
        return accounts[other].visits

    @app.command
    def pay(id: int, other: int) -> None:
        accounts[id].balance -= 1
        accounts[other].balance += 1

    @app.query(partition_by="id")
    def visits(id: int) -> int:
        return accounts[id].visits

    @app.query(partition_by="id")
    def scanned(id: int) -> list[int]:
        return [each.visits for each in accounts if each.id == id]

    @app.query
    def totals(id: int) -> list[int]:
        return [sum(each.balance for each in accounts), len(list(by_balance.find())), len(accounts)]

    @app.query
    def page(after: str | None) -> tuple[list[int], str | None]:
        rows = by_balance.find().page(after=after, limit=7)
        return [each.id for each in rows.items], rows.next

    if has_jobs:

        @app.job
        async def visit_in_job(id: int) -> int:
            return await visit.call(id)

        @app.workflow
        async def visit_in_flow(flow: Flow, id: int) -> int:
            return await flow.do(visit, id)

        @app.command
        def start(id: int) -> str:
            return visit_in_flow.enqueue(id)

    return SimpleNamespace(**locals())


@pytest.fixture
def network(monkeypatch):
    """Logs, requests and deliveries take random times, so that replicas switch far apart."""
    draw = Random(SEED).choice

    def delay(owner, name, *times_s):
        function = getattr(owner, name)

        async def run(*arguments, **options):
            await passed(draw(times_s))
            return await function(*arguments, **options)

        monkeypatch.setattr(owner, name, run)

    delay(MemoryLog, "append", 0.001, 0.005)
    delay(MemoryLog, "read", 0.0002, 0.0002, 0.02)
    delay(MemoryRpcTransport, "ask", 0.0002, 0.003)
    delay(ReplicaSet, "deliver", 0.001, 0.01, 0.04)


def uninformed(node):
    """Return a node that uses another's partitions, but learns of a split only when it asks."""
    front = Node(node.service, list(node.partitions[: node.service.partitions]), node.companions)
    front.topology = TopologyView(node.service, front.partitions, node.partitions.__getitem__)
    return front


def client_of(application):
    return httpx.AsyncClient(transport=httpx.ASGITransport(application), base_url="http://localhost")


async def post(node, path, body, **options):
    """Send a request once, without a key."""
    async with client_of(Edge(node)) as http:
        response = await http.post(path, json=body, **options)
    assert response.status_code == 200, response.text
    return response.json()


def on_nodes(*counts, **options):
    """Run a test on the bank, in one process or in a cluster whose nodes lack some replicas."""

    def decorate(test):
        async def main(size):
            b, shared = bank(**options), SharedMemory()
            async with AsyncExitStack() as stack, asyncio.timeout(120):
                b.nodes = []
                for _ in range(size):
                    engine, placement = (
                        (shared.engine(), Placement(replicas=2)) if size > 1 else (MemoryEngine(), None)
                    )
                    opening = open_node(
                        b.app.service(), engine, clock_ns=virtual_loop().now_ns, check=False, placement=placement
                    )
                    b.nodes.append(await stack.enter_async_context(opening))
                b.node, b.draw = b.nodes[-1], Random(SEED).choice
                with b.app.using_backend(EmbeddedBackend(b.node)):
                    await b.register.call()
                    await passed(1)
                    await test(b)

        @pytest.mark.parametrize("size", counts)
        def run(size, network):
            run_virtual(main(size))

        return run

    return decorate


async def while_splitting(b, *steps):
    """Repeat each step, which gets its number of runs, during two splits and once after them."""

    async def splits():
        await split(b.node, partitions=4)
        await split(b.node, partitions=7)

    async def repeat(step):
        for number in count(1):
            is_last = splitting.done()
            await step(number)
            if is_last:
                return
            await passed(0.015)

    async with asyncio.TaskGroup() as tasks:
        splitting = tasks.create_task(splits())
        for step in steps:
            tasks.create_task(repeat(step))


@on_nodes(1, 3)
async def test_commands_take_effect_once_on_every_path(b):
    api = FastAPI()
    api.include_router(b.app.router(b.visit))

    async def embedded(number):
        for key in number, number, 1:
            assert await b.visit_other.using(key=str(key)).call(key, 0) == key

    async def plain(number):
        body = {"id": b.draw(IDS), "other": 1}
        assert (await post(b.draw(b.nodes), "/commands/visit_other", body))["reply"] == number

    async def routed(number):
        async with client_of(api) as http:
            assert (await http.post("/commands/visit", json={"id": 2})).json()["reply"] == number

    async def batched(number):
        for group, name in ("commands", "visit"), ("queries", "visits"):
            calls = [{"name": name, "arguments": {"id": id_}} for id_ in IDS[3:]]
            outcomes = (await post(b.draw(b.nodes), f"/{group}/-/batch", calls))["outcomes"]
            assert [each.get("result", each) for each in outcomes] == [number] * len(calls)

    await while_splitting(b, embedded, plain, routed, batched)


@on_nodes(1, has_jobs=True)
async def test_jobs_and_workflows_run_their_commands_once(b):
    async def job(number):
        assert await (await b.visit_in_job.start(1)).result() == number

    async def workflow(number):
        assert await b.visit_in_flow.run_with_id(await b.start.call(2)).result() == number

    await while_splitting(b, job, workflow)
    for id_ in IDS[3:]:
        run = await b.start.call(id_)
        b.app._backend.node = uninformed(b.node)
        assert await b.visit_in_flow.run_with_id(run).result() == 1


def import_batch(number, other, *, raising=None):
    arguments = [{"id": -1 if id_ == raising else id_, "other": other} for id_ in IDS]
    return [{"name": "visit_other", "arguments": each, "key": f"{number} {each}"} for each in arguments]


@on_nodes(1, 3)
async def test_an_import_keeps_its_order_and_resumes(b):
    def importer(other, raising):
        async def step(number):
            size, batch = len(IDS) - (raising is not None), import_batch(number, other, raising=raising)
            for repeat in {}, {"is_repeat": True}:
                results = (await post(b.draw(b.nodes), "/commands", batch))["results"]
                if raising is not None:
                    assert results.pop(raising)["refused"]["code"] == "internal_error"
                assert results == [{"reply": (number - 1) * size + at + 1, **repeat} for at in range(size)]

        return step

    await while_splitting(b, importer(0, None), importer(1, None), importer(2, 4))
    resumed = (await post(uninformed(b.node), "/commands", import_batch(1, 0)))["results"]
    assert resumed == [{"reply": at + 1, "is_repeat": True} for at in IDS]


@on_nodes(1)
async def test_an_import_keeps_its_order_at_a_node_that_still_knows_one_partition(b):
    await split(b.node, partitions=2)
    results = (await post(uninformed(b.node), "/commands", import_batch(1, 0)))["results"]
    assert results == [{"reply": at + 1} for at in IDS]


@on_nodes(1)
async def test_a_call_batch_waits_for_its_rerouted_calls(b):
    async def late_refresh():
        if virtual_loop().time() > learns_s:
            await Node.refresh_topology(front)

    await split(b.node, partitions=2)
    front, learns_s = uninformed(b.node), virtual_loop().time() + 1
    front.refresh_topology = late_refresh
    response = await post(front, "/commands/-/batch", [{"name": "visit", "arguments": {"id": id_}} for id_ in IDS])
    assert [each.get("result") for each in response["outcomes"]] == [1] * len(IDS)


@on_nodes(1, 3)
async def test_queries_see_each_row_once_and_their_tokens_hold(b):
    async def pay(_):
        await b.pay.call(b.draw(IDS), b.draw(IDS))

    async def totals(number):
        level = {"level": "stale", "max_age_s": "1e9"} if number % 2 else {}
        response = await post(b.draw(b.nodes), "/queries/totals", {"id": b.draw(IDS)}, params=level)
        assert response["answer"] == [0, len(IDS), len(IDS)]

    async def own_writes(_):
        response = written = await post(b.draw(b.nodes), "/commands/visit", body := {"id": b.draw(IDS)})
        for node in uninformed(b.draw(b.nodes)), *b.nodes:
            response = await post(node, "/queries/visits", body, headers={"ropewalk-token": response["token"]})
            assert response["answer"] == written["reply"]

    async def console(_):
        node = b.draw(b.nodes)
        assert (await table_views.table_sizes(node))["Account"].rows == len(IDS)
        rows, _ = await table_views.row_page(node, "Account", "", [], start=b"", limit=50)
        assert [each["id"] for each in rows] == [*IDS]
        assert (await table_views.row_history(node, "Account", encode_key(b.draw(IDS)))).versions

    await while_splitting(b, pay, totals, totals, own_writes, console)


@on_nodes(1, 3)
async def test_live_queries_miss_no_change_and_repeat_none(b):
    async with AsyncExitStack() as stack:
        streams = []
        for id_ in IDS:
            query, node = b.visits if id_ % 3 else b.scanned, b.draw(b.nodes)
            # The backend's own stream, as over HTTP, which doesn't subscribe again.
            backend = EmbeddedBackend(uninformed(node) if id_ % 2 else node)
            updates = backend.watch(query, query.call_from(b'{"id":%d}' % id_), Options())
            streams.append(await stack.enter_async_context(aclosing(updates)))
            await anext(updates)

        async def change(number):
            visits = await b.visit.call(id_ := number % len(IDS))
            assert int((await anext(streams[id_]))[0].strip(b"=[]")) == visits

        await while_splitting(b, change)
        for id_ in IDS:
            await change(id_)


@on_nodes(1, partitions=2)
async def test_a_scan_finds_a_row_during_and_after_its_move(b):
    async def scan(_):
        for id_ in IDS:
            assert await b.scanned.call(id_) == [0]

    await while_splitting(b, scan)
    for id_ in IDS:
        assert (await post(uninformed(b.node), "/queries/scanned", {"id": id_}))["answer"] == [0]


@on_nodes(1)
async def test_cursors_and_repairs_carry_on_at_a_node_that_has_missed_the_split(b):
    first, cursor = await b.page.call(None)
    etags = [(await table_views.row_history(b.node, "Account", encode_key(id_))).etag for id_ in IDS]
    await split(b.node, partitions=4)
    assert first + (await b.page.call(cursor))[0] == [*IDS]
    assert (await table_views.table_sizes(uninformed(b.node)))["Account"].rows == len(IDS)
    for id_ in IDS:
        repair = Repair("Account", encode_key(id_), etags[id_], "ada", "a test", f'{{"id":{id_},"visits":5}}')
        for node in uninformed(b.node), b.node:
            await send_repair(node, repair, request_id=bytes([id_ + 1]) * 16, caller=None)
        assert len((await table_views.row_history(uninformed(b.node), "Account", repair.key, limit=9)).versions) == 2


@on_nodes(1)
async def test_a_call_that_finds_no_partition_in_time_is_not_accepted(b):
    async def unreachable():
        raise NotAccepted("Partition 0 is down.")

    await split(b.node, partitions=2)
    front, moved = uninformed(b.node), next(id_ for id_ in IDS if owner_of(encode_key(id_), b.node.partitioning))
    front.refresh_topology = unreachable
    async with client_of(Edge(front)) as http:
        response = await http.post("/commands/visit", json={"id": moved}, headers={"ropewalk-deadline": "1"})
    assert (response.status_code, await b.visits.call(moved)) == (503, 0)


@on_nodes(1)
async def test_a_node_with_another_routing_rule_is_served_right_after_a_split(b):
    await split(b.node, partitions=2)
    deployed = bank()
    deployed.visit_other._routing_rule = lambda: RoutingRule("other", "int")
    with deployed.app.using_backend(EmbeddedBackend(b.node)):
        for id_ in IDS:
            for code in deployed, deployed, b:
                assert await code.visit_other.using(key=str(id_)).call(id_ + 1, id_) == 1


@pytest.mark.anyio
@pytest.mark.parametrize("partitions", [1, 2])
async def test_live_queries_follow_a_split_in_an_app_test(partitions):
    with (b := bank(partitions)).app.test() as test:
        await b.register.call()
        async with AsyncExitStack() as stack, asyncio.timeout(60):
            streams = [await stack.enter_async_context(aclosing(b.scanned.watch(id_))) for id_ in IDS]
            assert [await anext(each) for each in streams] == [[0]] * len(IDS)
            test.split(partitions=4)
            for id_ in IDS:
                assert [await b.visit.call(id_)] == await anext(streams[id_])


@pytest.mark.anyio
async def test_the_direct_path_reroutes_a_command():
    async with (b := bank()).app.open("memory:", check=False) as node:
        await b.register.call()
        await split(node, partitions=2)
        edge = Counted(uninformed(node))
        async with (
            serving_application(edge, port=0, direct_routes=edge.direct_routes) as url,
            httpx.AsyncClient(base_url=url) as http,
        ):
            replies = [(await http.post("/commands/visit", json={"id": id_})).json()["reply"] for id_ in IDS]
            batch = await http.post("/queries/-/batch", json=[{"name": "visits", "arguments": {"id": 0}}])
        assert (replies, edge.calls) == ([1] * len(IDS), 1)
        assert msgspec.json.decode(batch.content, type=CallOutcomes).partition_map == node.partitioning


@pytest.mark.anyio
async def test_the_direct_path_reroutes_the_queries_of_a_batch():
    async with (b := bank()).app.open("memory:", check=False) as node:
        await b.register.call()
        await split(node, partitions=2)
        server = Server(uninformed(node))
        assert await asyncio.gather(*(server("scanned", id=id_) for id_ in IDS)) == [[0]] * len(IDS)
