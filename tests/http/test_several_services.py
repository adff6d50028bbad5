"""Several services on one port: each is asked below its name, by every client that takes a URL."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import msgspec
import pytest

from ropewalk import Service
from ropewalk.coordination.locks.client import connected
from ropewalk.coordination.locks.service import coordination_of
from ropewalk.coordination.sagas.client import start, wait_saga
from ropewalk.coordination.sagas.messages import TaskView
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.sagas.worker import working
from ropewalk.errors import Rejected
from ropewalk.events.subscriptions import following
from ropewalk.http.application import SharedEdge, edge_of
from ropewalk.http.clients.transport import call, open_client
from ropewalk.http.server import serving
from ropewalk.runtime.node.node import Node, open_nodes
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.workloads.travel_services import Stock, Trip, travel
from tests.events.test_subscriptions import Sell, counting, sales, wait_for
from tests.runtime.served import Add, counters, problem
from tests.support import patient_httpx as httpx


@asynccontextmanager
async def node_of(*services: Service) -> AsyncIterator[tuple[str, Mapping[str, Node], httpx.AsyncClient]]:
    """The URL of a node that runs some services, their handles, and a plain client."""
    async with (
        open_nodes(services, MemoryEngine(), check=False) as nodes,
        serving(nodes, port=0) as url,
        httpx.AsyncClient(base_url=url, timeout=20.0) as http,
    ):
        yield url, nodes, http


def test_each_service_has_the_paths_below_its_name_and_its_own_state() -> None:
    async def main() -> None:
        async with node_of(counters(), sales(2)) as (_, __, http):
            done = await http.post("/counters/commands/Add", json={"counter": "a", "amount": 2})
            assert done.json()["reply"] == 2
            assert (await http.get("/counters/state/a")).json()["value"] == 2
            assert (await http.get("/sales/state/a")).json()["value"] is None
            assert len((await http.get("/sales/events")).json()["partitions"]) == 2

    asyncio.run(main())


def test_a_service_alone_has_the_paths_for_itself() -> None:
    async def main() -> None:
        async with node_of(counters()) as (_, __, http):
            assert (await http.get("/health")).json()["service"] == "counters"
            assert (await http.post("/commands/Add", json={"counter": "a", "amount": 2})).json()["reply"] == 2

    asyncio.run(main())


def test_health_is_of_the_whole_node_and_of_each_service() -> None:
    async def main() -> None:
        async with node_of(counters(), sales(2)) as (_, __, http):
            health = (await http.get("/health")).json()
            assert [(each["service"], each["serves"]) for each in health["services"]] == [
                ("counters", True),
                ("sales", True),
            ]
            await http.post("/counters/commands/Break", json={"counter": "a"})
            whole, own, other = [await http.get(f"{below}/health") for below in ("", "/counters", "/sales")]
            assert (whole.status_code, own.status_code, other.status_code) == (503, 503, 200)
            assert (whole.json()["serves"], whole.json()["services"]) == (False, [own.json(), other.json()])

    asyncio.run(main())


def test_the_documentation_leads_to_that_of_each_service() -> None:
    async def main() -> None:
        async with node_of(counters(), sales(2)) as (url, _, http):
            for path in ("/", "/docs"):
                page = await http.get(path)
                assert '<a href="counters/docs">' in page.text
                assert '<a href="sales/docs">' in page.text
            assert 'url: "openapi.json"' in (await http.get("/sales/docs")).text
            document = (await http.get("/sales/openapi.json")).json()
            assert document["servers"] == [{"url": "/sales"}]
            assert "/commands/Sell" in document["paths"]
            moved = await http.get("/sales")
            assert moved.next_request is not None
            assert moved.next_request.url == f"{url}/sales/"
            assert "<h1>sales</h1>" in (await http.send(moved.next_request)).text
            assert "ropewalk_" in (await http.get("/metrics")).text
            [member] = (await http.get("/cluster")).json()["members"]
            assert (member["url"], len(member["partitions"])) == (url, 3)

    asyncio.run(main())


def test_a_path_of_no_service_is_told_with_the_names() -> None:
    async def main() -> None:
        async with node_of(counters(), sales(2)) as (_, __, http):
            absent = problem(await http.post("/commands/Add", json={}))
            assert absent["status"] == 404
            assert absent["detail"].endswith("Their paths begin with /counters or /sales.")
            below = problem(await http.get("/sales/nothing"))
            assert below["detail"] == "The service has no path /sales/nothing. All paths are listed at /sales/docs."
            assert problem(await http.delete("/sales/health"))["detail"] == "/sales/health accepts GET, not DELETE."

    asyncio.run(main())


@pytest.mark.parametrize("name", ["health", "metrics", "docs", "cluster"])
def test_a_service_named_as_a_path_of_the_node_runs_alone_only(name: str) -> None:
    async def main() -> None:
        named = msgspec.structs.replace(counters(), name=name)
        async with open_nodes([named, sales(1)], MemoryEngine(), check=False) as nodes:
            with pytest.raises(Rejected, match=f"/{name} is a path of the whole node"):
                SharedEdge(nodes)
            edge_of({name: nodes[name]})

    asyncio.run(main())


def test_every_client_takes_the_path_of_a_service_for_its_url() -> None:
    """Typed calls, coordination, subscribers and saga workers, all of one node."""
    trips = travel()

    async def charge(_: TaskView) -> str:
        return "charged"

    async def main() -> None:
        services = (counters(), sales(2), coordination_of(1), trips)
        async with node_of(*services) as (url, nodes, _):
            async with open_client("counters", [f"{url}/counters"]) as client:
                assert (await call(client, Add("a", 3), reply=int)).reply == 3
            async with connected(f"{url}/coordination") as together, together.lock("jobs/a") as token:
                assert token > 0
            await nodes["sales"].call(Sell("rope", 7))
            async with (
                open_nodes([counting()], MemoryEngine(), check=False) as own,
                following(own["totals"], "sales", at=f"{url}/sales/"),
            ):
                await wait_for(own["totals"], 7)
            node = nodes[trips.name]
            async with working(f"{url}/{trips.name}", {"charge": charge}):
                await node.call(Stock("F-1", 1))
                await start(node, "paid_trip", Trip("1", "F-1", ""), id_="1")
                assert (await wait_saga(node, "1")).state is State.COMPLETED

    asyncio.run(main())
