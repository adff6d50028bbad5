"""The console of a node without replicas shows what any other shows, and where the replicas are."""

import asyncio
import re
from contextlib import asynccontextmanager

from msgspec.structs import replace

from ropewalk.console.alerts import Facts
from ropewalk.console.cluster import NodeNote, PartitionNote, Picture, merge_worker_notes
from ropewalk.console.replica_map import replica_map
from ropewalk.coordination.locks.client import connected
from ropewalk.coordination.locks.service import coordination_of
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.workloads.travel_services import travel
from tests.console.consoles import consoled, stick
from tests.console.test_actions import act
from tests.console.test_tables import hotel
from tests.runtime.empty_nodes import emptied_engine


@asynccontextmanager
async def full_and_empty(service):
    shared = SharedMemory()
    async with (
        consoled(service, engine=shared.engine()) as full,
        consoled(service, engine=await emptied_engine(shared)) as empty,
    ):
        yield full, empty


async def check_pages(console, *paths):
    for path in paths:
        page = await console.http.get(f"/console{path}", follow_redirects=True)
        assert page.status_code == 200, (path, page.text)
        assert "can't be read" not in page.text


def test_an_apps_batches_tables_and_timers_need_no_replica():
    async def main():
        async with full_and_empty(hotel()) as (full, empty):
            arrivals = [
                {"name": "arrive", "arguments": {"id": n, "mail_address": f"{n}@example.org"}, "key": f"k{n}"}
                for n in range(9)
            ]
            for is_repeat in (False, True):
                results = (await empty.http.post("/commands", json=arrivals)).json()["results"]
                assert [each.get("is_repeat", False) for each in results] == [is_repeat] * 9
            assert [row["id"] for row in (await empty.data("/tables/hotel/Guest"))["rows"]] == [*range(9)]
            by_day = {"index": "by_day_id", "v0": "2026-01-02"}
            for path, query in [("/tables", {}), ("/timers", {}), ("/tables/hotel/Guest", by_day)]:
                assert await empty.data(path, **query) == await full.data(path, **query)
            await check_pages(empty, "", "/services/hotel", "/tables", "/timers", "/nodes", "/find?q=7")

    asyncio.run(main())


def test_sagas_jobs_and_events_are_shown_and_acted_on_without_a_replica():
    async def main():
        async with full_and_empty(travel()) as (full, empty):
            await stick(empty.http)
            await empty.until("", lambda data: "Saga t1 is stuck" in [each["title"] for each in data["needs"]])
            own = f"{next(iter(empty.nodes))}-sagas"
            events = (await empty.data("/events", service=own, key="t1"))["events"]
            assert events == (await full.data("/events", service=own, key="t1"))["events"]
            first = f"/events/{own}/{events[0]['partition']}/{events[0]['number']}"
            assert await empty.data(first) == await full.data(first)
            await check_pages(empty, "/sagas", "/sagas/t1", "/jobs", "/events", first, "/traces", "/find?q=t1")
            async with empty.signed_in("ada") as ada:
                address = f"/console/act/retry?service={next(iter(empty.nodes))}&saga=t1"
                assert "Saga t1 was retried" in await act(ada, address)

    asyncio.run(main())


def test_locks_are_shown_while_an_operator_moves_all_replicas_to_the_other_node():
    async def main():
        async with (
            full_and_empty(coordination_of(2)) as (full, empty),
            connected(empty.nodes["coordination"]) as coordination,
            coordination.lock("orders/1"),
            empty.signed_in("ada") as ada,
        ):
            assert "Nothing was changed" in await act(ada, "/console/act/empty?node=member-1")
            assert "takes its part again" in await act(ada, "/console/act/back?node=member-2")
            assert "is being emptied" in await act(ada, "/console/act/empty?node=member-1")
            while [each["copies"] for each in await full.data("/nodes")] != [0, 2]:
                await check_pages(full, "/services")
            for console in (full, empty):
                assert "orders/1" in (await console.http.get("/console/locks")).text
            assert "coordination/1: leader" in (await full.http.get("/console/nodes")).text

    asyncio.run(main())


def test_the_next_page_of_a_table_with_private_fields_opens_on_another_node():
    async def main():
        async with full_and_empty(hotel()) as (full, empty):
            arrivals = [{"name": "arrive", "arguments": {"id": n, "mail_address": "a"}} for n in range(101)]
            (await empty.http.post("/commands", json=arrivals)).raise_for_status()
            after = (await full.data("/tables/hotel/Guest"))["next"]
            assert [row["id"] for row in (await empty.data("/tables/hotel/Guest", after=after))["rows"]] == [100]

    asyncio.run(main())


def test_a_nodes_workers_are_shown_as_one_node():
    first, second = (PartitionNote("bank", n, leads=True, term=1, position=1) for n in range(2))
    [node] = merge_worker_notes(
        [
            NodeNote("a_1", partitions=[second], writes=[5], slow_ms=[9], node="a", workers=3),
            NodeNote("a", partitions=[first], writes=[1, 2], slow_ms=[3, 4], node="a", workers=3),
        ]
    )
    assert (node.name, {*node.partitions}, node.writes, node.slow_ms) == ("a", {first, second}, [1, 7], [3, 9])
    assert node.warnings == ["Only 2 of the 3 workers of a answer. See its log."]


def moving():
    """Return four nodes, of which `d` takes bank/0 from `a`. Nobody reports bank/1."""
    follower = PartitionNote("bank", 0, leads=False, term=1, position=9)
    nodes = [
        NodeNote("a", partitions=[follower], surplus=["bank/0"], is_emptied=True),
        NodeNote("b", partitions=[replace(follower, leads=True)]),
        NodeNote("c", partitions=[follower]),
        NodeNote("d", adding=["bank/0"]),
    ]
    return Picture("a", 0, nodes, {"bank/0": ["b", "c", "d"], "bank/1": ["b", "c", "d"]})


def test_the_map_gives_each_node_its_role():
    roles = re.findall("<title>bank/0: ([a-z ]+)", replica_map(moving()))
    assert roles == ["surplus", "leader", "follower", "being added"]


def test_a_partition_that_no_node_reports_raises_alerts():
    titles = [need.title for needs in Facts(moving()).needs.values() for need in needs]
    assert titles == ["Partition bank/1 accepts no writes", "Partition bank/1 has 0 of its 3 replicas"]
