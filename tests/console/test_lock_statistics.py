"""What is usual for a lock comes from how long others like it were held."""

import asyncio
from contextlib import suppress

import msgspec

from ropewalk import open_node
from ropewalk.console.discovery import LONG_LEAST_S, LONG_UNKNOWN_S, Sources, usual_ms
from ropewalk.coordination.locks.client import connected
from ropewalk.coordination.locks.messages import Holder, Released
from ropewalk.coordination.locks.service import coordination_of
from ropewalk.core.machine import Event
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import VirtualLoop, run_virtual


def released(name: str, held_ms: int) -> Event:
    return Event("released", f"lock:{name}", msgspec.msgpack.encode(Released("ada", 1, held_ms)))


async def pass_time(seconds: float) -> None:
    """Let virtual time pass: nobody waits for it."""
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.Event().wait(), seconds)


def test_the_median_of_names_that_differ_in_their_last_part_is_usual() -> None:
    events = [released(f"orders/{number}", 100 * number) for number in range(1, 6)]
    events += [released("jobs", 7)] * 4
    events += [Event("released", "lock:orders/9", msgspec.msgpack.encode(Holder("eve", 1)))] * 9
    assert usual_ms(events) == {"orders": 300}


def test_a_lock_stands_out_when_others_wait_for_it_for_far_longer_than_usual() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        async with (
            open_node(coordination_of(1), MemoryEngine(), clock_ns=loop.now_ns, check=False) as node,
            connected(node) as coordination,
        ):
            sources = Sources({"coordination": node})

            async def long() -> list[tuple[str, int | None]]:
                found = await sources.list_long_locks(loop.now_ns())
                return [(each.claim.name, each.usual_ms) for each in found]

            for number in range(6):
                async with coordination.lock(f"orders/{number}"):
                    await pass_time(2.0)
            async with coordination.lock("orders/42"), coordination.lock("rare"), asyncio.TaskGroup() as tasks:
                waiting = [tasks.create_task(coordination.lease(name, wait_s=None)) for name in ("orders/42", "rare")]
                await pass_time(LONG_LEAST_S / 2)
                assert await long() == []
                await pass_time(LONG_LEAST_S)
                assert await long() == [("orders/42", 2_000)]
                await pass_time(LONG_UNKNOWN_S)
                assert await long() == [("orders/42", 2_000), ("rare", None)]
                for each in waiting:
                    each.cancel()

    run_virtual(main())
