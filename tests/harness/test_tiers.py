"""Measured costs divide the cases between the tiers, and no case is lost or runs twice."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.costs import COSTS, Cost, read_costs, write_costs
from tests.harness.programs import FIRST_TIER_PROGRAMS, PROGRAMS

TESTS = """
import pytest

@pytest.mark.parametrize("case", [1, 2])
def test_new(case): pass
@pytest.mark.parametrize("case", [1, 2, 3, 4])
def test_seeds(case): pass
@pytest.mark.parametrize("case", [pytest.param(1, marks=pytest.mark.quick), 2])
def test_long(case): pass
@pytest.mark.first_tier
def test_story(): pass
def test_process(): pass
def test_browser(): pass
def test_cluster(): pass
@pytest.mark.parametrize("case", [pytest.param(1, marks=pytest.mark.second_tier), 2, 3, 4, 5, 6])
def test_sizes(case): pass
@pytest.mark.third_tier
def test_campaign(): pass
"""
MEASURED = {
    "test_all.py::test_seeds": Cost(0.3),
    "test_all.py::test_long": Cost(20.0),
    "test_all.py::test_story": Cost(9.0, 0.0, ("initdb",)),
    "test_all.py::test_process": Cost(0.1, 0.0, ("python",)),
    "test_all.py::test_browser": Cost(0.1, 0.0, ("chromium",)),
    "test_all.py::test_cluster": Cost(0.1, 9.0),
    "test_all.py::test_sizes": Cost(0.7, 9.0),
}
TIMED = """
import subprocess, sys, time, pytest

def pass_time(seconds):
    clock = time.monotonic
    time.monotonic = lambda: clock() + seconds

@pytest.fixture(scope="module")
def server():
    subprocess.run([sys.executable, "-V"])
    pass_time(7000)

def test_first_user(server): pass
def test_second_user(server): pass
@pytest.mark.parametrize("seconds", [2000, 4000])
def test_long(seconds): pass_time(seconds)
def test_not_selected(): pass
"""


def passed(folder, source, costs, *options):
    (folder / "tests").mkdir()
    (folder / "pytest.ini").touch()
    (folder / "test_all.py").write_text(source)
    write_costs(folder, costs)
    with (folder / COSTS).open("a") as file:
        file.write("  test_deleted 5 0\n")
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
    environment |= {"PYTHONPATH": str(Path(__file__).parents[2]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-rp",
        "-p",
        "tests.harness.requirements",
        "-p",
        "tests.harness.tiers",
        *options,
    ]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=True)
    return " ".join(re.findall(r"^PASSED \S+::test_(\S+)", done.stdout, re.MULTILINE))


@pytest.mark.parametrize(
    ("tier", "cases"),
    [
        ("first", "new[1] new[2] seeds[2] seeds[4] long[1] story process"),
        ("second", "seeds[3] long[2] browser cluster sizes[1] sizes[3]"),
        ("third", "seeds[1] sizes[2] sizes[4] sizes[5] sizes[6] campaign"),
        ("quick", "new[2] long[1]"),
        ("unit", "new[1] new[2] seeds[1] seeds[2] seeds[3] seeds[4] long[1]"),
    ],
)
def test_a_tier_runs_the_cases_that_it_can_afford(tmp_path, tier, cases):
    assert passed(tmp_path, TESTS, MEASURED, "--tier", tier) == cases


def test_a_measurement_replaces_the_costs_of_the_tests_that_ran_and_drops_deleted_tests(tmp_path):
    before = {"test_all.py::test_long": Cost(1.0), "test_all.py::test_not_selected": Cost(5.0)}
    passed(tmp_path, TIMED, before, "--measure", "-k", "not selected", "-p", "xdist", "-n", "1")
    costs = {name.partition("::test_")[2]: cost for name, cost in read_costs(tmp_path).items()}
    user = (pytest.approx(0, abs=100), pytest.approx(7000, abs=100), ("python",))
    assert costs == {"first_user": user, "second_user": user, "long": Cost(3000.0), "not_selected": Cost(5.0)}


def test_the_stored_costs_name_only_known_programs():
    used = {name for cost in read_costs(Path(__file__).parents[2]).values() for name in cost.programs}
    assert {*FIRST_TIER_PROGRAMS, *used} <= {"python", *PROGRAMS}
