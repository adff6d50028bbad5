"""A leader gives way to its followers only while it is saturated, and several of them have calls."""

import asyncio

import pytest

from ropewalk.runtime.partition.relief import CROWD, LeaderRelief
from ropewalk.testing.virtual_time import run_virtual, virtual_loop


@pytest.mark.parametrize(
    ("load", "followers", "silent_s", "is_delayed"),
    [(1, 2, 0, True), (0, 2, 0, False), (1, 1, 0, False), (1, 2, 1, False)],
)
def test_the_leaders_own_callers_wait_only_for_a_reason(load, followers, silent_s, is_delayed):
    async def delay_s():
        virtual_loop().simulated_load, relief = load, LeaderRelief()
        for number in range(followers):
            relief.note_follower(b"%d" % number, 10_000)
        await asyncio.sleep(silent_s)
        return relief.delay_s()

    assert run_virtual(delay_s()) == (0.1 if is_delayed else 0)


def test_a_saturated_leader_is_crowded_for_a_while_after_many_calls_at_once():
    async def scenario():
        virtual_loop().simulated_load, relief = 1, LeaderRelief()
        relief.note_calls(1)
        assert not relief.is_crowded
        relief.note_calls(CROWD)
        await asyncio.sleep(1)
        assert relief.is_crowded
        await asyncio.sleep(10)
        virtual_loop().simulated_load = 0.5
        relief.note_calls(CROWD)
        assert not relief.is_crowded

    run_virtual(scenario())
