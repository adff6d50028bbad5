"""Functions of earlier releases whose successors are called differently work as they did."""

import asyncio
from importlib import import_module

from ropewalk import open_node
from ropewalk.console.discovery import UsualTimes
from ropewalk.coordination.sagas.client import SUFFIX
from ropewalk.storage.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import virtual_loop
from ropewalk.testing.workloads.travel_services import travel
from tests.console.consoles import consoled
from tests.console.test_tables import hotel
from tests.coordination.sagas.test_tasks import begin
from tests.runtime.test_handles import COUNTERS, Add
from tests.runtime.test_placement import virtual


@virtual
async def test_the_consoles_searches_are_synchronous():
    events = import_module("ropewalk.console.pages.events")
    async with open_node(COUNTERS, SharedMemory().engine(), clock_ns=virtual_loop().now_ns) as node:
        await node.call(Add("a", 1))
        assert [each.subject for each in events.newest_about(node, "a")] == ["a"]
        assert [events.has_events_about(node, key) for key in "ab"] == [True, False]
        assert UsualTimes().of(node, "a") is None


def test_an_app_s_rows_and_timers_can_be_read_synchronously():
    views = import_module("ropewalk.app.table_views")

    async def main():
        async with consoled(hotel()) as opened:
            arrivals = [{"name": "arrive", "arguments": {"id": n, "mail_address": "x"}} for n in range(3)]
            (await opened.http.post("/commands", json=arrivals)).raise_for_status()
            machines = views.machines_of(opened.nodes["hotel"])
            guests = views.TableView(machines, "Guest")
            page = guests.page(None, [], start=b"", limit=2)
            assert (guests.count, [row["id"] for row in page.rows], page.next is None) == (3, [0, 1], False)
            timers, _ = views.timers_of(machines, start=b"", limit=5)
            assert [each.arguments["id"] for each in timers] == [2, 1, 0]

    asyncio.run(main())


@virtual
async def test_the_dispatcher_and_the_router_of_tasks_share_leases():
    async def stays():
        return False

    options = {"limit": 5, "lease_s": 20.0, "wait_s": 5.0, "is_gone": stays}
    async with open_node(travel(), SharedMemory().engine(), clock_ns=virtual_loop().now_ns) as node:
        own = node.companions[f"{node.name}{SUFFIX}"]
        dispatcher = import_module("ropewalk.services.sagas.dispatching").dispatcher_of(own)
        router = import_module("ropewalk.services.sagas.sharing").shared_tasks(own)
        await begin(node, "t1")
        [task] = await dispatcher.take(["charge"], **options)
        assert await router.take(["charge"], **options) == []
        router.extend([task.name], lease_s=0.0)
        await router.tell()
        assert [each.name for each in await router.take(["charge"], **options)] == [task.name]
