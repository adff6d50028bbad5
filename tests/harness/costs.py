"""The measured cost of tests, which `pytest --measure` writes to `costs.txt`, and how many cases each tier affords.

    tests/app/embedding/test_web.py                               a file
      test_a_restart_keeps_rows 1.2 0.4 curl python     seconds a case, seconds of shared fixtures, programs

A test that is cheap and starts no process has no line.

Checked by: tests/harness/test_tiers.py
"""

from collections.abc import Mapping
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from tests.harness.programs import FIRST_TIER_PROGRAMS

COSTS = Path("tests/costs.txt")

QUICK_S = 0.2
"""The most that a case of `make quick` may take. Like all these times, with four workers on two cores."""

CHEAP_S = 0.05
"""The first tier runs all cases that take no longer."""

BUDGET_S = 0.8
"""The time that the first tier gives to each other test, for as many of its cases as fit."""

SECOND_BUDGET_S = 0.5
"""The time that the second tier gives to the remaining cases of each test. It runs at least one."""

FIXTURES_S = 3.0
"""The most that the shared fixtures of a test in the first tier may take. Each worker may set them up."""

_HEADER = "# Written by `make costs`. tests/harness/costs.py has the format.\n"


class Cost(NamedTuple):
    """A test's mean time for a case, the time of its shared fixtures, and its programs.

    `python` stands for every process that needs no program of `tests.harness.programs`.
    """

    case_s: float = 0.0
    fixtures_s: float = 0.0
    programs: tuple[str, ...] = ()

    @property
    def is_quick(self) -> bool:
        return self.case_s + self.fixtures_s <= QUICK_S and not self.programs

    def first_tier_cases(self, cases: int) -> int:
        """Return how many of the test's cases the first tier runs."""
        if self.fixtures_s > FIXTURES_S or not {*self.programs} <= {"python", *FIRST_TIER_PROGRAMS}:
            return 0
        return min(cases, int(BUDGET_S / self.case_s)) if self.case_s > CHEAP_S else cases

    def second_tier_cases(self, cases: int) -> int:
        """Return how many of the cases that the first tier has left the second tier runs."""
        if self.case_s <= CHEAP_S:
            return cases
        return min(cases, max(1, int(SECOND_BUDGET_S / self.case_s)))


def read_costs(root: Path) -> dict[str, Cost]:
    """Return the costs by `FILE::TEST`."""
    costs, file = {}, ""
    for line in (root / COSTS).read_text().splitlines():
        if line.startswith(" "):
            test, case_s, fixtures_s, *programs = line.split()
            costs[f"{file}::{test}"] = Cost(float(case_s), float(fixtures_s), tuple(programs))
        else:
            file = line
    return costs


def write_costs(root: Path, costs: Mapping[str, Cost]) -> None:
    """Write the costs of the tests that still exist."""
    lines = [_HEADER]
    for file, names in groupby(sorted(costs), lambda name: name.partition("::")[0]):
        source = (root / file).read_text() if (root / file).exists() else ""
        if tests := [_line(name, costs[name]) for name in names if name.rpartition("::")[2] in source]:
            lines += [f"{file}\n", *tests]
    (root / COSTS).write_text("".join(lines))


def _line(name: str, cost: Cost) -> str:
    times = f"{float(f'{cost.case_s:.2g}'):g} {round(cost.fixtures_s, 1):g}"
    return " ".join([" ", name.partition("::")[2], times, *cost.programs]) + "\n"
