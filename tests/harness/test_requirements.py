"""A test that lacks a program is skipped in plain sight."""

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
PLUGIN = """
from tests.harness.programs import PROGRAMS, Installer, Program

PROGRAMS["absent-program"] = Program(Installer.PIP, "absent-package")
PROGRAMS["sh"] = Program(Installer.APT, "dash")
pytest_plugins = ["tests.harness.requirements", "tests.harness.tiers"]
"""
NEEDING = """
import shutil, subprocess
from tests.harness.requirements import require

def test_looks_it_up(): assert shutil.which("absent-program")
def test_starts_it(): subprocess.run(["absent-program"])
def test_asks_for_it(): require("absent-program")
def test_needs_nothing(): pass
"""
SAMPLES = """
from pathlib import Path
from tests.harness.requirements import require_folder

require_folder(Path("absent-folder"))
"""


def run_pytest(folder: Path, *sources: str, options=(), costs="", **variables: str) -> tuple[int, list[str]]:
    (folder / "pytest.ini").touch()
    (folder / "tests").mkdir()
    (folder / "tests" / "costs.txt").write_text(costs)
    (folder / "conftest.py").write_text(PLUGIN)
    for number, source in enumerate(sources):
        (folder / f"test_{number}.py").write_text(source)
    environment = os.environ | {"PYTHONPATH": str(ROOT), "SKIPS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    environment |= {"SAMPLES": "", "PYTEST_XDIST_WORKER_COUNT": "1", **variables}
    command = [sys.executable, "-m", "pytest", "-q", "--continue-on-collection-errors", *options]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout.splitlines()


def test_a_run_ends_with_the_number_of_skips_and_the_command_that_installs_the_programs(tmp_path: Path) -> None:
    code, lines = run_pytest(tmp_path, NEEDING, SAMPLES, CI="true")
    assert code == 0, lines
    assert lines[-4:] == [
        "Skipped 3 tests and 1 whole files:",
        "     3  not installed: absent-program",
        "     1  third-party sample files, which are not part of the repository",
        "To install absent-program, run: make programs",
    ]


def test_a_variable_makes_a_skip_a_failure(tmp_path: Path) -> None:
    code, lines = run_pytest(tmp_path, NEEDING, SAMPLES, SKIPS="fail")
    assert code == 1
    assert lines[-1].startswith("3 failed, 1 passed, 1 error"), lines


def test_missing_samples_can_be_declared_optional(tmp_path: Path) -> None:
    code, lines = run_pytest(tmp_path, "def test_runs(): assert True", SAMPLES, SKIPS="fail", SAMPLES="optional")
    assert (code, lines[-2]) == (0, "Skipped 0 tests and 1 whole files:")


def test_a_test_that_lacks_a_privilege_is_still_skipped(tmp_path: Path) -> None:
    source = (
        "from tests.harness.requirements import skip_as_impossible\ndef test_mounts(): skip_as_impossible('not root')"
    )
    code, lines = run_pytest(tmp_path, source, SKIPS="fail")
    assert (code, lines[-1]) == (0, "     1  impossible here: not root")


def test_a_case_of_the_first_tier_fails_if_it_needs_a_program_that_make_test_does_not_install(tmp_path: Path) -> None:
    source = (
        NEEDING
        + """
def test_starts_one_that_this_machine_has(): subprocess.run(["sh", "-c", ":"])
def test_measured(): subprocess.run(["sh", "-c", ":"])
"""
    )
    costs = "test_0.py\n  test_measured 0.01 0 sh\n"
    code, lines = run_pytest(tmp_path, source, options=["--tier", "first"], costs=costs)
    assert code == 1
    assert lines[-1].startswith("4 failed, 1 passed, 1 deselected"), lines
    assert any("needs sh, which `make test` doesn't install" in line for line in lines)
