"""Simulations of gossip: some seeds here, and as many as one likes with `ropewalk prove gossip`."""

import pytest

from ropewalk.testing.gossip.scenarios import run_gossip
from ropewalk.testing.verdict import Violation


@pytest.mark.parametrize("first", range(0, 24, 6))
def test_all_agree_who_is_there(first: int) -> None:
    for seed in range(first, first + 6):
        verdict = run_gossip(seed)
        if isinstance(verdict, Violation):
            shown = "\n".join(verdict.trace)
            pytest.fail(f"{shown}\n{verdict.claim}\nrepeat it with: ropewalk prove gossip --seed {seed}")


def test_a_seed_gives_the_same_simulation() -> None:
    assert run_gossip(3) == run_gossip(3)
