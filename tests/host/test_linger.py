"""Work lingers only under load, and for a bounded time."""

import pytest

from ropewalk.host.linger import LINGER_MAX_S, Linger, load_of
from ropewalk.testing.virtual_time import run_virtual, virtual_loop


def wait_s(in_progress, *, load):
    async def ask():
        virtual_loop().simulated_load = load
        return Linger().seconds(in_progress)

    return run_virtual(ask())


def test_nothing_lingers_in_an_idle_process_or_for_few_callers():
    assert wait_s(10_000, load=0) == wait_s(1, load=1_000) == wait_s(4, load=1) == 0


def test_the_wait_grows_with_calls_and_load_up_to_its_bound():
    assert 0 < wait_s(32, load=1) < wait_s(64, load=1) < wait_s(64, load=2) < wait_s(10_000, load=1) == LINGER_MAX_S


@pytest.mark.parametrize(
    ("running_s", "queued_s", "load"), [(0, 0, 0), (0.1, 0, 0), (0.01, 0.05, 0), (1, 0, 1), (0.25, 0.75, 4)]
)
def test_waiting_for_a_shared_core_counts_as_load(running_s, queued_s, load):
    assert load_of(elapsed_s=1, running_s=running_s, queued_s=queued_s) == load
