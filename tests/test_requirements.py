"""A test that lacks a program is skipped in plain sight."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PLUGIN = """
from tests.programs import PROGRAMS, Installer, Program

PROGRAMS["absent-program"] = Program(Installer.PIP, "absent-package")
pytest_plugins = ["tests.requirements"]
"""
NEEDING = """
import shutil, subprocess
from tests.requirements import require

def test_looks_it_up(): assert shutil.which("absent-program")
def test_starts_it(): subprocess.run(["absent-program"])
def test_asks_for_it(): require("absent-program")
def test_needs_nothing(): pass
"""
SAMPLES = """
from pathlib import Path
from tests.requirements import require_folder

require_folder(Path("absent-folder"))
"""


def run_pytest(folder: Path, *sources: str, ci: str = "") -> tuple[int, list[str]]:
    (folder / "pytest.ini").touch()
    (folder / "conftest.py").write_text(PLUGIN)
    for number, source in enumerate(sources):
        (folder / f"test_{number}.py").write_text(source)
    environment = os.environ | {"PYTHONPATH": str(ROOT), "CI": ci, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "--continue-on-collection-errors"]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout.splitlines()


def test_a_run_ends_with_the_number_of_skips_and_the_command_that_installs_the_programs(tmp_path: Path) -> None:
    code, lines = run_pytest(tmp_path, NEEDING, SAMPLES)
    assert code == 0, lines
    assert lines[-4:] == [
        "Skipped 3 tests and 1 whole files:",
        "     3  not installed: absent-program",
        "     1  third-party sample files, which are not part of the repository",
        "To install absent-program, run: make programs",
    ]


def test_in_ci_a_skip_is_a_failure(tmp_path: Path) -> None:
    code, lines = run_pytest(tmp_path, NEEDING, SAMPLES, ci="true")
    assert code == 1
    assert lines[-1].startswith("3 failed, 1 passed, 1 error"), lines


def test_in_ci_missing_samples_can_be_declared_optional(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SAMPLES", "optional")
    code, lines = run_pytest(tmp_path, "def test_runs(): assert True", SAMPLES, ci="true")
    assert (code, lines[-2]) == (0, "Skipped 0 tests and 1 whole files:")


def test_in_ci_a_test_that_lacks_a_privilege_is_still_skipped(tmp_path: Path) -> None:
    source = "from tests.requirements import skip_as_impossible\ndef test_mounts(): skip_as_impossible('not root')"
    code, lines = run_pytest(tmp_path, source, ci="true")
    assert (code, lines[-1]) == (0, "     1  impossible here: not root")
