"""A few seeds of every simulation, one for `make quick`. Other files run more, and `make prove` thousands."""

import pytest

from ropewalk.cli.proving.prove_workloads import NAMES, run_seed
from ropewalk.testing.verdict import Violation

# Some names stand for two simulations, one for odd seeds and one for even ones.
CASES = [
    pytest.param(name, seed, marks=[pytest.mark.quick] if seed == 1 else []) for name in NAMES for seed in (1, 2, 3)
]


@pytest.mark.parametrize(("name", "seed"), CASES)
def test_every_promise_holds(name: str, seed: int) -> None:
    verdict = run_seed(name, seed)
    assert not isinstance(verdict, Violation), f"{verdict.claim}\nrepeat it with: ropewalk prove {name} --seed {seed}"
