"""What callers in a region noticed: how long their calls took, and how long they waited while another was lost."""

import asyncio

import pytest

from ropewalk.storage.local.shared_memory import MemoryRpcTransport
from ropewalk.testing.cluster.clients import Callers, Region, all_answered, region_of
from ropewalk.testing.cluster.timeline import Harm
from ropewalk.testing.virtual_time import run_virtual

LOST = Harm("region", "cut b off", 10.0, 20.0, region="b")


async def callers(name: str, *calls: tuple[float, float]) -> Callers:
    made = Callers(MemoryRpcTransport(), region=name)
    made.begin()
    now_s = asyncio.get_running_loop().time()
    for asked_s, answered_s in calls:
        made.answered(now_s + asked_s, now_s + answered_s)
    return made


def test_only_calls_without_a_fault_count_for_the_usual_time() -> None:
    async def main() -> Region:
        calm = [(second / 100, second / 100 + 0.1) for second in range(198)]
        return region_of(await callers("a", *calm, (3.0, 5.0), (9.0, 12.0), (19.0, 20.5)), [LOST])

    region = run_virtual(main())
    assert (region.answered, region.read_s) == (201, None)
    assert region.usual_s == pytest.approx(0.1)
    assert region.slow_s == pytest.approx(0.1), "one of two hundred may take longer"


def test_the_longest_pause_is_that_of_callers_whose_own_region_was_there() -> None:
    async def main() -> list[float | None]:
        calls = (9.0, 9.5), (10.0, 13.0), (13.0, 14.0), (14.0, 25.0)
        return [region_of(await callers(name, *calls), [LOST]).lost_s for name in ("a", "b")]

    assert run_virtual(main()) == [pytest.approx(6.0), None]


async def answered_within(waiting: asyncio.Task[None]) -> bool:
    """Return True if it ends within a second."""
    done, _ = await asyncio.wait([waiting], timeout=1)
    return bool(done)


def test_an_answer_to_an_earlier_call_does_not_show_that_callers_are_answered() -> None:
    async def main() -> None:
        one, other = await callers("a", (0.0, 0.0)), await callers("c", (0.0, 0.0))
        async with asyncio.TaskGroup() as tasks:
            waiting = tasks.create_task(all_answered([one, other]))
            assert not await answered_within(waiting)
            now_s = asyncio.get_running_loop().time()
            one.answered(now_s, now_s + 1)
            other.answered(now_s - 2, now_s)
            assert not await answered_within(waiting)
            other.answered(now_s, now_s + 1)

    run_virtual(main())
