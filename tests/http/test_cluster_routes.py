"""Any node tells how the cluster is, and moves the lead."""

import asyncio
from contextlib import AsyncExitStack

from ropewalk import open_node
from ropewalk.extensions import why_uncompiled
from ropewalk.http.server import serving
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.runtime.service.test_handles import COUNTERS
from tests.support import patient_httpx as httpx


def test_any_node_tells_who_leads_and_moves_it() -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with AsyncExitStack() as stack, httpx.AsyncClient() as http:
            urls = []
            for _ in range(2):
                node = await stack.enter_async_context(open_node(COUNTERS, shared.engine()))
                urls.append(await stack.enter_async_context(serving(node, port=0)))
            members = (await http.get(f"{urls[1]}/cluster")).json()["members"]
            assert [(each["name"], each["url"]) for each in members] == [("member-1", urls[0]), ("member-2", urls[1])]
            assert (members[0]["compiled"], members[0]["why_uncompiled"]) == (not why_uncompiled(), why_uncompiled())
            moved = await http.post(f"{urls[0]}/cluster/move", json={"partition": "counters/1", "node": "member-2"})
            assert moved.json()["members"][1]["partitions"][1]["leads"]
            drained = await http.post(f"{urls[0]}/cluster/drain", json={"node": "member-2"})
            assert drained.json()["members"][1]["drained"]
            refused = await http.post(f"{urls[0]}/cluster/move", json={"partition": "counters/1", "node": "nobody"})
            assert (refused.status_code, "No node 'nobody' answers" in refused.json()["detail"]) == (422, True)

    asyncio.run(scenario())


def test_a_node_that_has_gone_is_listed_as_silent() -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with AsyncExitStack() as stack, httpx.AsyncClient() as http:
            node = await stack.enter_async_context(open_node(COUNTERS, shared.engine()))
            url = await stack.enter_async_context(serving(node, port=0))
            async with open_node(COUNTERS, shared.engine()) as other, serving(other, port=0) as gone:
                assert (await http.get(f"{url}/cluster")).json()["silent"] == []
            told = (await http.get(f"{url}/cluster")).json()
            assert [each["name"] for each in told["members"]] == ["member-1"]
            assert [(each["name"], each["url"]) for each in told["silent"]] == [("member-2", gone)]

    asyncio.run(scenario())
