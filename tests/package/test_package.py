"""What is installed holds its licence, how to report a vulnerability, its types, and the story that it can tell."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path
from zipfile import ZipFile

import pytest

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("wheel")
    command = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(folder)]
    subprocess.run(command, cwd=ROOT, check=True, capture_output=True)
    [wheel] = folder.glob("*.whl")
    return wheel


def test_the_wheel_holds_the_licence_and_how_to_report_a_vulnerability(built: Path) -> None:
    with ZipFile(built) as wheel:
        held = {Path(name).name: wheel.read(name) for name in wheel.namelist()}
    assert held["LICENSE"] == (ROOT / "LICENSE").read_bytes()
    assert b"Apache License" in held["LICENSE"]
    assert held["SECURITY.md"] == (ROOT / "SECURITY.md").read_bytes()
    assert "py.typed" in held


def test_the_story_is_told_from_the_wheel_alone(built: Path, tmp_path: Path) -> None:
    with ZipFile(built) as wheel:
        wheel.extractall(tmp_path)
    program = "from ropewalk.systems.story import telling; print(telling().__file__)"
    ran = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ran.stdout.strip() == str(tmp_path / "ropewalk" / "systems" / "story_example" / "telling.py"), ran.stderr


def test_the_wheel_serves_its_own_copy_of_swagger_ui_with_the_licence(built: Path, tmp_path: Path) -> None:
    with ZipFile(built) as wheel:
        wheel.extractall(tmp_path)
    program = (
        "from ropewalk.http.builtin_routes.swagger_ui import _FILES, _files_folder; print(_files_folder(), *_FILES)"
    )
    folder, *served = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True).split()
    assert Path(folder).is_relative_to(tmp_path)
    assert {each.name for each in Path(folder).iterdir()} == {"LICENSE", *served}


def test_an_older_python_is_told_which_one_it_needs(tmp_path):
    program = (
        "import sys, hatchling.cli, hatchling.builders.wheel; sys.version_info = 3, 11, 7; hatchling.cli.hatchling()"
    )
    command = [sys.executable, "-c", program, "build", "-t", "wheel", "-d", tmp_path]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ran.returncode == 1
    assert "Ropewalk needs Python >=3.15, and this is 3.11.7." in ran.stdout + ran.stderr


def test_the_release_has_the_same_version_everywhere() -> None:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    sections = re.findall(r"^## (.+)$", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    # The next release's section comes before the version is raised.
    assert version in sections[:2]
    assert sections == sorted(set(sections), key=lambda each: [*map(int, each.split("."))], reverse=True)
    assert f"\nversion: {version}\n" in (ROOT / "deploy" / "helm" / "Chart.yaml").read_text()
