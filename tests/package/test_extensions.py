"""Extensions run only in place of the very source that they were built from, and a build works without them.

The tests use the real build and loader in a small project, where `counter` cimports the twin of `loops`.
"""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from zipfile import ZipFile

import pytest

from ropewalk.extensions import FOLDER, MANIFEST, SWITCH, is_compiled
from tests.harness.requirements import require, require_extensions
from tools.compile import modules_of, read_sources

ROOT = Path(__file__).parents[2]
COPIED = """
pyproject.toml README.md LICENSE SECURITY.md examples/story/*.py tools/*.py ropewalk/*.py
"""
SOURCES = {
    "__init__.py": "",
    "loops.py": "def twice(number): return 2 * number\n",
    "loops.pyx": "cpdef long twice(long number): return 2 * number\n",
    "loops.pxd": "cpdef long twice(long number)\n",
    "counter.py": "def size(text: str) -> int:\n    return len(text)\n",
    "counter.pxd": "from ropewalk.core.loops cimport twice\n",
}
PROBE = """
import inspect
from ropewalk.core import counter, loops
from ropewalk.extensions import why_uncompiled
assert loops.twice(counter.size("abc")) == 6
print(*["source" if inspect.isfunction(each) else "C" for each in (counter.size, loops.twice)], why_uncompiled())
"""
WHEEL = ("-m", "hatchling", "build", "-t", "wheel")


def python(project: Path, *arguments: str, fails: bool = False, **variables: str) -> str:
    env = os.environ | {SWITCH: "", "CFLAGS": "-O0", "XDG_CACHE_HOME": str(project / ".cache")} | variables
    done = subprocess.run([sys.executable, *arguments], cwd=project, env=env, capture_output=True, text=True)
    assert bool(done.returncode) == fails, done.stderr
    return (done.stdout + done.stderr).strip()


def append(file: Path, text: str) -> None:
    file.write_text(file.read_text() + text)


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    require("gcc")
    folder = tmp_path_factory.mktemp("built")
    for file in [file for pattern in COPIED.split() for file in ROOT.glob(pattern)]:
        (copy := folder / file.relative_to(ROOT)).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, copy)
    (folder / "ropewalk/core").mkdir()
    for name, text in SOURCES.items():
        (folder / "ropewalk/core" / name).write_text(text)
    python(folder, "-m", "tools.compile")
    return folder


@pytest.fixture
def project(built: Path, tmp_path: Path) -> Path:
    return shutil.copytree(built, tmp_path / "a project")


def test_ci_runs_this_clone_compiled() -> None:
    require_extensions()
    modules = [".".join(path.relative_to(ROOT).with_suffix("").parts) for path in ROOT.glob("ropewalk/**/*.pxd")]
    assert [name for name in modules if not is_compiled(name)] == []


def test_ruff_keeps_each_compiled_module_to_the_syntax_that_cython_knows() -> None:
    targets = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["ruff"]["per-file-target-version"]
    assert {targets.get(str(each)) for each in modules_of(read_sources()) if each.suffix == ".py"} == {"py311"}


def test_extensions_run_unless_they_are_switched_off(built: Path) -> None:
    assert python(built, "-c", PROBE) == python(built, "-c", PROBE, ROPEWALK_COMPILED="1") == "C C"
    assert python(built, "-c", PROBE, ROPEWALK_COMPILED="0") == "source source ROPEWALK_COMPILED=0"
    assert "Use 0 for plain Python" in python(built, "-c", PROBE, ROPEWALK_COMPILED="off", fails=True)


@pytest.mark.parametrize("name", [name for name in SOURCES if name != "__init__.py"])
def test_after_any_edit_all_modules_run_as_source(project: Path, name: str) -> None:
    append(project / "ropewalk/core" / name, "# edited\n")
    reason = f"ropewalk/core/{name} has changed since it was compiled"
    assert python(project, "-c", PROBE) == f"source source {reason}"
    assert reason in python(project, "-c", PROBE, ROPEWALK_COMPILED="1", fails=True)


@pytest.mark.parametrize("pattern", ["loops-*", "counter-*", MANIFEST])
def test_an_unreadable_file_disables_all_extensions_until_the_next_build(project: Path, pattern: str) -> None:
    [file] = (project / FOLDER).glob(pattern)
    file.write_bytes(b"damaged")
    assert python(project, "-c", PROBE).startswith("source source ")
    assert python(project, "-m", "tools.compile") == "", "the cache has both"
    assert python(project, "-c", PROBE) == "C C"


def test_changed_c_types_rebuild_the_modules_that_cimport_them_and_no_others(project: Path) -> None:
    for name, rebuilt in ("counter.pxd", 1), ("loops.pxd", 2):
        append(project / "ropewalk/core" / name, "# edited\n")
        assert python(project, "-m", "tools.compile").count("Compiled") == rebuilt
    assert python(project, "-c", PROBE) == "C C"
    assert len([*(project / FOLDER).glob("*.so")]) == 2


def test_a_compiled_module_accepts_subclasses_and_keeps_its_source(project: Path) -> None:
    program = """
import http, traceback
from ropewalk.extensions import OWN_FILES
assert counter.size(http.HTTPMethod.GET) == 3
assert inspect.getsource(counter).startswith("def size")
try:
    counter.size(3)
except TypeError as error:
    frame = traceback.extract_tb(error.__traceback__)[-1]
    print(frame.filename.startswith(OWN_FILES), frame.line)
"""
    assert python(project, "-c", PROBE + program).splitlines() == ["C C ", "True return len(text)"]


@pytest.mark.parametrize(("compiler", "runs"), [("", "C C"), ("absent", "source source"), ("false", "source source")])
def test_a_wheel_is_compiled_if_possible_and_works_either_way(project: Path, compiler: str, runs: str) -> None:
    output = python(project, *WHEEL, CC=compiler)
    [file] = project.glob("dist/*.whl")
    assert file.name.endswith("-none-any.whl") == ("will run as plain Python" in output) == bool(compiler)
    with ZipFile(file) as wheel:
        wheel.extractall(project / "installed")
    assert python(project / "installed", "-c", PROBE).startswith(runs)


def test_a_build_that_must_compile_fails_without_a_compiler(project: Path) -> None:
    assert "There is no C compiler" in python(project, *WHEEL, CC="absent", ROPEWALK_COMPILED="1", fails=True)
