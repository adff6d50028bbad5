"""A coordination service that is divided among more partitions: what was held is held, and tokens go on growing."""

import asyncio

from ropewalk.coordination.locks.handlers import acquire
from ropewalk.coordination.locks.messages import Claims, GetClaims, Held
from ropewalk.coordination.locks.requests import CallOptions, Claiming
from ropewalk.coordination.locks.routes import GET_CLAIMS
from ropewalk.coordination.locks.service import coordination_of
from ropewalk.core.restores import MOMENT, RESUMED, cursor_of
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.runtime.replicas.repartition import split
from ropewalk.storage.local.memory import MemoryEngine

NAMES = [f"space-{number}/lock" for number in range(12)]


async def tokens(node: Node, session: str) -> list[int]:
    answers = [await acquire(node, Claiming(name, session, ttl_ms=60_000), CallOptions()) for name in NAMES]
    return [answer.token for answer in answers if isinstance(answer, Held)]


def test_what_is_held_stays_held_and_later_tokens_are_larger() -> None:
    async def main() -> None:
        source, target = MemoryEngine(), MemoryEngine()
        async with open_node(coordination_of(1), source, clock_ns=lambda: 1) as node:
            before = await tokens(node, "ada")
        await split(coordination_of(1), source, target, partitions=4, on_part=lambda _: None)
        late_ns = 10**18
        async with open_node(coordination_of(4), target, clock_ns=lambda: 1) as node:
            assert await tokens(node, "ada") == before
            assert await tokens(node, "ben") == []
        async with open_node(coordination_of(4), target, clock_ns=lambda: late_ns) as node:
            after = await tokens(node, "ben")
            assert len(after) == len(NAMES)
            assert min(after) > max(before)
            claims: Claims = await GET_CLAIMS.give(node, GetClaims(NAMES[0]), CallOptions())
            assert [each.session for each in claims.held] == ["ben"]

    asyncio.run(main())


def test_tokens_go_on_growing_after_a_split_of_restored_data() -> None:
    async def main() -> None:
        source, target, restored_ns = MemoryEngine(), MemoryEngine(), 10**18
        async with open_node(coordination_of(1), source, clock_ns=lambda: restored_ns) as node:
            for name in MOMENT, RESUMED:
                await node.partitions[0].deliver(cursor_of(restored_ns, name, restored_ns, "coordination/0"))
            before = await tokens(node, "ada")
        await split(coordination_of(1), source, target, partitions=4, on_part=lambda _: None)
        async with open_node(coordination_of(4), target, clock_ns=lambda: restored_ns + 3_600 * 10**9) as node:
            assert min(await tokens(node, "ben")) > max(before) > restored_ns // 1_000

    asyncio.run(main())
