"""`make quick` runs a sample of the tests, and every other tier all of them."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

TESTS = """
import time, pytest

@pytest.mark.parametrize("case", [pytest.param(1, marks=pytest.mark.quick), 2, 3])
def test_cases(case): pass
@pytest.mark.slow
def test_slow(): pass
def test_heavy():
    end_s = time.process_time() + 0.3
    while time.process_time() < end_s: pass
"""


def passed(folder, *options):
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-v", "-p", "tests.sampling", *options]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=True)
    return re.findall(r"::test_(\S+) PASSED", done.stdout)


def test_a_sample_omits_slow_tests_heavy_tests_and_unmarked_cases(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = slow\n  quick\n")
    (tmp_path / "test_all.py").write_text(TESTS)
    assert passed(tmp_path, "--sample", "--find-heavy") == ["cases[1]", "cases[3]", "heavy"]
    assert "test_all.py::test_heavy\n" in (tmp_path / "tests/heavy.txt").read_text()

    (tmp_path / "tests/heavy.txt").write_text("test_all.py::test_heavy\n")
    assert passed(tmp_path, "--sample") == ["cases[1]", "cases[3]"]
    assert passed(tmp_path) == ["cases[1]", "cases[2]", "cases[3]", "slow", "heavy"]
