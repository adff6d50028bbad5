"""A forward jump of the system clock is followed only when it has lasted, or when most nodes agree."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from typing import cast

import msgspec
import pytest

from ropewalk import Applied, At, Entry, Service, open_node
from ropewalk.host import system
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.runtime.clocks.guarded_clock import WAIT_MAX_S, GuardedClock, guarded
from ropewalk.runtime.node.node import Node
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import VirtualLoop, run_virtual
from tests.runtime.clocks.test_monotonic_clock import passed

S = 10**9
DAY_S = 86_400
YEAR_S = 365 * DAY_S


class Host:
    """A machine whose uptime passes when a test says so, and whose system clock is `wrong_s` ahead."""

    def __init__(self, wrong_s: int = 0) -> None:
        self.uptime_s, self.wrong_s = 0, wrong_s
        self.clock = GuardedClock(
            lambda: (2 * YEAR_S + self.uptime_s + self.wrong_s) * S, uptime_ns=lambda: self.uptime_s * S
        )

    def error_s(self, *, after_s: int = 0, wrong_s: int | None = None) -> int:
        """Let time pass, set the clock, and return how far the guarded clock is ahead of the right time."""
        self.uptime_s += after_s
        self.wrong_s = self.wrong_s if wrong_s is None else wrong_s
        return self.clock() // S - 2 * YEAR_S - self.uptime_s


def test_a_jump_that_is_undone_changes_no_reading() -> None:
    host = Host()
    assert [host.error_s(wrong_s=YEAR_S), host.error_s(after_s=2), host.error_s(wrong_s=0)] == [0, 0, 0]
    assert (host.error_s(after_s=DAY_S), host.clock.ignored_ns) == (0, 0)


@pytest.mark.parametrize(("jump_s", "wait_s"), [(30, 30), (YEAR_S, WAIT_MAX_S)])
def test_a_jump_is_followed_when_it_has_lasted(jump_s: int, wait_s: int) -> None:
    host = Host()
    host.error_s(wrong_s=jump_s)
    assert [host.error_s(after_s=wait_s - 1), host.error_s(after_s=1)] == [0, jump_s]


def test_a_second_jump_waits_anew() -> None:
    host = Host()
    host.error_s(wrong_s=DAY_S)
    host.error_s(after_s=WAIT_MAX_S - 1, wrong_s=YEAR_S)
    assert host.error_s(after_s=WAIT_MAX_S - 1) == 0


def test_a_suspend_a_small_step_and_a_step_back_are_followed_at_once() -> None:
    host = Host()
    assert [host.error_s(after_s=DAY_S), host.error_s(wrong_s=1), host.error_s(wrong_s=-DAY_S)] == [0, 1, -DAY_S]


@pytest.mark.parametrize(("after_s", "error_s"), [(5, 0), (WAIT_MAX_S, -DAY_S)])
def test_a_clock_that_was_set_back_may_return_at_once_for_a_while(after_s: int, error_s: int) -> None:
    host = Host()
    host.error_s(wrong_s=-DAY_S)
    assert host.error_s(after_s=after_s, wrong_s=0) == error_s


def test_of_two_nodes_that_differ_the_one_that_starts_waits_once() -> None:
    host = Host(YEAR_S)
    host.clock.compare([YEAR_S * S], is_starting=True)
    assert host.error_s(after_s=WAIT_MAX_S - 1) == 0
    host.clock.compare([YEAR_S * S])
    assert host.error_s(after_s=1) == YEAR_S


def test_one_node_that_is_behind_holds_nobody_back() -> None:
    host = Host()
    host.clock.compare([0, YEAR_S * S], is_starting=True)
    assert host.error_s() == 0


def test_only_the_system_clock_gets_a_guard() -> None:
    assert isinstance(guarded(system.now_ns), GuardedClock)
    assert guarded(int) is int


class Remind(msgspec.Struct, tag=True):
    """Set a timer, unless `in_s` is 0. The reply is the service's time."""

    key: str
    in_s: int = 0


class Ring(msgspec.Struct, tag=True):
    key: str


def apply(_: Mapping[str, int], entry: Entry[Remind | Ring]) -> Applied[int]:
    command = entry.command
    if isinstance(command, Ring):
        return Applied(None, {command.key: entry.time_ns})
    timers = [At(entry.time_ns + command.in_s * S, Ring(command.key))] if command.in_s else []
    return Applied(entry.time_ns, effects=timers)


REMINDERS = Service.keyed("reminders", commands=Remind, messages=Ring, value=int, reply=int | None, apply=apply)


class Nodes:
    """A cluster in virtual time. `wrong_s` says how far each node's system clock is ahead."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self.wrong_s: list[int] = []
        self.shared = SharedMemory()
        self.true_ns = cast(VirtualLoop, asyncio.get_running_loop()).now_ns
        self._stack = stack

    async def start(self, wrong_s: int = 0, service: Service = REMINDERS) -> Node:
        number = len(self.wrong_s)
        self.wrong_s.append(wrong_s)
        clock = GuardedClock(lambda: self.true_ns() + self.wrong_s[number] * S, uptime_ns=self.true_ns, wait_max_s=10)
        return await self._stack.enter_async_context(open_node(service, self.shared.engine(), clock_ns=clock))

    async def ahead_s(self, node: Node) -> int:
        """Return how far the time of a new record is ahead of the right time."""
        return round((cast(int, (await node.call(Remind("now"))).value) - self.true_ns()) / S)


def play(story: Callable[[Nodes], Awaitable[None]]) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            await story(Nodes(stack))

    run_virtual(main())


def test_a_leader_s_jump_fires_no_timer_and_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    async def story(nodes: Nodes) -> None:
        leader = await nodes.start()
        await leader.call(Remind("month", 30 * DAY_S))
        nodes.wrong_s[0] = YEAR_S
        await passed(2)
        assert await nodes.ahead_s(leader) == 0
        [warning] = health_of(leader).warnings
        assert warning.startswith("The clock of member-1 is 365 days ahead")
        assert warning in caplog.text
        nodes.wrong_s[0] = 0
        await passed(2)
        assert (await nodes.ahead_s(leader), (await leader.get("month")).value) == (0, None)
        assert not health_of(leader).warnings

    play(story)


def test_a_jump_is_followed_when_most_nodes_agree() -> None:
    async def story(nodes: Nodes) -> None:
        leader, _, _ = [await nodes.start() for _ in range(3)]
        nodes.wrong_s[:2] = [DAY_S, DAY_S]
        await passed(3)
        assert await nodes.ahead_s(leader) == DAY_S

    play(story)


def test_a_node_that_starts_with_a_wrong_clock_leads_by_the_time_of_the_others() -> None:
    async def story(nodes: Nodes) -> None:
        first, _, wrong = await nodes.start(), await nodes.start(), await nodes.start(YEAR_S)
        await first.cluster.move("reminders/0", wrong.cluster.name)
        assert await nodes.ahead_s(wrong) == 0
        await passed(15)
        assert await nodes.ahead_s(wrong) == 0

    play(story)


def test_a_follower_whose_clock_was_ahead_does_not_bring_that_into_its_lead() -> None:
    async def story(nodes: Nodes) -> None:
        first, second = await nodes.start(), await nodes.start(YEAR_S)
        await passed(15)
        await first.call(Remind("now"))
        await passed(1)
        assert not health_of(second).warnings
        nodes.wrong_s[1] = 0
        await first.cluster.move("reminders/0", second.cluster.name)
        assert await nodes.ahead_s(second) == 0

    play(story)
