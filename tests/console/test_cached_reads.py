"""Pages read from a node's own copy, and no more often than it changes."""

import asyncio

from ropewalk import open_node
from ropewalk.console.cached_reads import Reads
from ropewalk.storage.local.memory import MemoryEngine
from tests.runtime.served import Add, Top, counters
from tests.support.waiting import Wait


def test_an_answer_is_kept_until_the_partition_changes() -> None:
    async def main() -> None:
        async with open_node(counters(), MemoryEngine(), check=False) as node:
            reads = Reads()
            asked = []
            machine = node.replicas[0].partition.machine
            read = machine.read
            machine.read = lambda query: asked.append(query) or read(query)  # type: ignore[method-assign, func-returns-value]
            await node.call(Add("a", 1))
            assert [await reads.ask(node, 0, Top(5), list[str]) for _ in range(3)] == [["a"]] * 3
            assert len(asked) == 1
            await node.call(Add("b", 1))
            wait = Wait()
            while await reads.ask(node, 0, Top(5), list[str]) == ["a"]:
                await wait.pause(0)
            assert len(asked) == 2
            reads.forget()
            assert await reads.ask(node, 0, Top(5), list[str]) == ["a", "b"]
            assert len(asked) == 3

    asyncio.run(main())
