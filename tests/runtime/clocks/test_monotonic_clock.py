"""Time that goes on when the system's clock is set back: on its own, and for what waits in a partition."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client import generate_latest

from ropewalk import open_node
from ropewalk.coordination.locks.client import Coordination, connected
from ropewalk.coordination.locks.service import coordination
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.observability.metrics import REGISTRY
from ropewalk.runtime.clocks.monotonic_clock import SteadyClock
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import VirtualLoop, run_virtual

HOUR_S = 3_600


class Clocks:
    """The system's clock, which is set, and the monotonic one, which is not; both in seconds."""

    def __init__(self) -> None:
        self.system_s = 1_000_000.0
        self.monotonic_s = 5.0
        self.steady = SteadyClock(lambda: int(self.system_s * 1e9), now_s=lambda: self.monotonic_s)

    def pass_time(self, seconds: float) -> None:
        self.system_s += seconds
        self.monotonic_s += seconds

    @property
    def now_s(self) -> float:
        return self.steady.now_ns() / 1e9


def test_a_clock_that_is_set_back_is_left_behind_and_catches_up() -> None:
    clocks = Clocks()
    assert clocks.now_s == 1_000_000
    clocks.system_s -= HOUR_S
    assert clocks.now_s == 1_000_000
    clocks.pass_time(16)
    assert clocks.now_s == 1_000_015
    assert clocks.steady.behind_s == HOUR_S - 1
    clocks.pass_time(16 * HOUR_S)
    assert clocks.now_s == clocks.system_s
    assert clocks.steady.behind_s == 0


def test_time_begins_where_a_partition_stands_and_a_clock_that_is_ahead_is_followed() -> None:
    clocks = Clocks()
    assert clocks.steady.now_ns(least_ns=2_000_000 * 10**9) == 2_000_000 * 10**9
    clocks.pass_time(160)
    assert clocks.now_s == 2_000_150
    clocks.system_s = 3_000_000.0
    assert clocks.now_s == 3_000_000


def test_a_clock_that_a_test_holds_stands_still_and_one_that_says_0_does_so_wherever_a_partition_is() -> None:
    monotonic = iter(range(100))
    held = SteadyClock(lambda: 7, now_s=lambda: next(monotonic))
    assert [held.now_ns() for _ in range(3)] == [7, 7, 7]
    none = SteadyClock(lambda: 0, now_s=lambda: next(monotonic))
    assert [none.now_ns(least_ns=9) for _ in range(3)] == [9, 9, 9]


@given(st.lists(st.tuples(st.floats(-1e5, 1e5), st.floats(0, 1e5))))
def test_a_reading_is_never_lower_than_one_before(steps: list[tuple[float, float]]) -> None:
    clocks = Clocks()
    before_s, passed_s = clocks.now_s, 0.0
    for set_by_s, seconds in steps:
        clocks.system_s = max(1.0, clocks.system_s + set_by_s)
        after_s = clocks.now_s
        assert after_s >= before_s
        clocks.pass_time(seconds)
        before_s, passed_s = clocks.now_s, seconds
        assert before_s - after_s >= passed_s * 15 / 16 - 1e-3


class SetClock:
    """A system's clock in virtual time, which a test sets."""

    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        self._loop = loop
        self.set_by_s = 0

    def __call__(self) -> int:
        return self._loop.now_ns() + self.set_by_s * 10**9


async def passed(seconds: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await asyncio.Event().wait()


def play(story: Callable[[SetClock, MemoryEngine], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        await story(SetClock(), MemoryEngine())

    run_virtual(main())


async def hold_and_die(together: Coordination) -> None:
    """Leave a lock that nobody keeps alive."""
    await together.lease("jobs/a", ttl_s=10)


def test_the_lock_of_a_dead_holder_is_free_in_time_though_the_clock_was_set_back(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.WARNING)

    async def story(clock: SetClock, engine: MemoryEngine) -> None:
        async with open_node(coordination, engine, clock_ns=clock) as node, connected(node) as together:
            await hold_and_die(together)
            await passed(5)
            clock.set_by_s = -HOUR_S
            began_s = asyncio.get_running_loop().time()
            async with together.lock("jobs/a"):
                assert 5 <= asyncio.get_running_loop().time() - began_s < 7
            [health] = health_of(node).partitions
            assert HOUR_S - 10 < health.clock_behind_s <= HOUR_S
            shown = generate_latest(REGISTRY).decode()
            assert 'ropewalk_clock_behind_seconds{partition="0",service="coordination"} 35' in shown
        assert "the system's clock is 3600 s behind the time of coordination/0" in caplog.text

    play(story)


def test_time_goes_on_over_a_restart_and_for_a_leader_whose_clock_was_never_ahead() -> None:
    async def story(clock: SetClock, engine: MemoryEngine) -> None:
        clock.set_by_s = HOUR_S
        async with open_node(coordination, engine, clock_ns=clock) as node, connected(node) as together:
            await hold_and_die(together)
        clock.set_by_s = 0
        async with open_node(coordination, engine, clock_ns=clock) as node, connected(node) as together:
            began_s = asyncio.get_running_loop().time()
            async with together.lock("jobs/a"):
                assert 9 < asyncio.get_running_loop().time() - began_s < 12

    play(story)
