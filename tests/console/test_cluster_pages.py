"""Any node shows the whole cluster, acts for it, and knows the users of all."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from ropewalk.storage.local.shared_memory import SharedMemory
from tests.console.consoles import Opened, consoled
from tests.console.test_actions import act
from tests.runtime.service.test_handles import COUNTERS


@asynccontextmanager
async def three() -> AsyncIterator[tuple[list[Opened], list[AsyncExitStack]]]:
    """Run three nodes of one cluster, and yield what stops each of them."""
    shared = SharedMemory()
    async with AsyncExitStack() as stack:
        stops = [await stack.enter_async_context(AsyncExitStack()) for _ in range(3)]
        yield [await stop.enter_async_context(consoled(COUNTERS, engine=shared.engine())) for stop in stops], stops


def test_every_node_shows_all_and_drains_any_for_a_user_of_another() -> None:
    async def main() -> None:
        async with three() as (nodes, _):
            for each in nodes:
                found = await each.data("/nodes")
                assert [node["name"] for node in found] == ["member-1", "member-2", "member-3"]
                assert sum(node["leads"] for node in found) == 3
            async with nodes[0].signed_in("ada") as ada:
                # The cookie is for all nodes of a machine: it knows no ports.
                cookies = dict(ada.cookies)
                nodes[2].http.cookies.update(cookies)
                page = await act(nodes[2].http, "/console/act/drain?node=member-1", "new disk")
                assert "Node member-1 is drained: it leads nothing." in page
            await nodes[1].until("/nodes", lambda found: (found[0]["leads"], found[0]["is_drained"]) == (0, True))
            [action, *_] = (await nodes[1].data("/actions"))["actions"]
            assert (action["who"], action["why"]) == ("ada", "new disk")
            page = await act(nodes[2].http, "/console/act/drain?node=member-2", "me too")
            assert "Node member-2 is drained" in page
            page = await act(nodes[2].http, "/console/act/drain?node=member-3", "and me")
            assert "Without member-3, nobody could take writes of counters/0, counters/1 and counters/2." in page
            assert "takes its part again" in await act(nodes[2].http, "/console/act/back?node=member-1")

    asyncio.run(main())


def test_a_node_that_stops_is_told_on_the_others() -> None:
    async def main() -> None:
        async with three() as (nodes, stops):
            await nodes[0].data("")
            await stops[2].aclose()

            def is_told(data: dict[str, Any]) -> bool:
                told = [each["told"] for each in data["changes"]]
                return any("member-3 has stopped" in each or "member-3 stopped answering" in each for each in told)

            await nodes[0].until("", is_told)

    asyncio.run(main())
