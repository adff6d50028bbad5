"""The source of another commit, with today's benchmarks, so that both sides of a comparison get the same load.

Exports stay in `build/against`, with their compiled files. A comparison of speed runs both sides on today's Python
and libraries if it can. A test of an upgrade runs the old side as its users do, with `installed`.

Checked by: tests/app/state_machine/deploys/test_last_release.py
"""

import fcntl
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
EXPORTS = ROOT / "build" / "against"
BASELINE = "3ca85b60"
"""Release 0.4.0, against which some rows have their targets."""
PREVIOUS = "3e9a859c"
"""Release 0.9.0."""
RELEASE_0_11 = "0474d4ae"
"""The last release without stems and serializers' samples, and the last whose clients had local reads and frames."""
LAST_RELEASE = "344f9429"
"""Release 0.12.0, from which users upgrade."""

_HARNESS = ("row_process.py", "measures.py", "driving.py")
_NO_EDITION = "edition: Literal[2027] | None = None"
_EXTRAS = "fast,nats,postgresql"
_TEST_PACKAGES = ("pydantic", "pytest")
"""The further imports of the programs that tests run on an earlier release."""


class Installation(NamedTuple):
    """A source of Ropewalk, and the Python that runs it. Start that in the `tree`, or with it as PYTHONPATH."""

    tree: Path
    python: Path


CHECKOUT = Installation(ROOT, Path(sys.executable))


def resolve(name: str) -> str:
    """Return the short hash of a commit, branch or tag. Raises ValueError if there is none."""
    try:
        return _git("rev-parse", "--verify", "--short=8", "--end-of-options", f"{name}^{{commit}}").decode().strip()
    except subprocess.CalledProcessError, FileNotFoundError:
        raise ValueError(f"{name!r} is not a commit of this repository.") from None


def current() -> str:
    """Return the working tree's commit, with `-dirty` if the source has changed since. Empty outside a clone."""
    try:
        commit = resolve("HEAD")
    except ValueError:
        return ""
    figures = (
        ":!benchmarks/results.json",
        ":!ropewalk/runtime/cluster/scale_out.json",
        ":!ropewalk/systems/*/measured.json",
    )
    changes = _git("status", "--porcelain", "--", "ropewalk", "benchmarks", *figures)
    return f"{commit}-dirty" if changes else commit


def tree_of(commit: str) -> Path:
    """Return a folder with the source of a commit."""
    tree = _exported(commit, EXPORTS / commit)
    compile_tree(tree)
    return tree


def installed(commit: str) -> Installation:
    """Return a commit on the oldest Python that it supports, with the libraries of its own `constraints.txt`.

    The first call fetches them, that Python with micromamba. Other processes wait for it. Nothing is compiled.
    """
    tree, environment = _exported(commit, EXPORTS / commit), EXPORTS / f"{commit}-venv"
    python = environment / "bin" / "python"
    with _locked(environment):
        if not (python.exists() and (environment / "ready").exists()):
            _install(commit, environment)
            (environment / "ready").touch()
    return Installation(tree, python)


def tree_for(commit: str, module: str) -> tuple[Path, str]:
    """Return a tree in which a row's module runs on a commit, and a note if the module isn't today's."""
    tree = _with_benchmarks(tree_of(commit))
    probe = [sys.executable, "-c", f"import benchmarks.rows.{module}"]
    if subprocess.run(probe, cwd=tree, capture_output=True, check=False).returncode == 0:
        return tree, ""
    tree = _exported(commit, EXPORTS / f"{commit}-own-rows")
    compile_tree(tree)
    for name in _HARNESS:
        shutil.copy(ROOT / "benchmarks" / name, tree / "benchmarks")
    return tree, f"{commit} can't import today's row, and ran its own: git diff {commit} benchmarks/rows/{module}.py"


def compile_tree(tree: Path) -> None:
    """Build a tree's extensions with its own tool, if it has one. A failure is raised: it would skew a comparison."""
    if (tree / "tools" / "compile.py").exists() and os.environ.get("ROPEWALK_COMPILED") != "0":
        subprocess.run([sys.executable, "-m", "tools.compile"], cwd=tree, check=True)


def baseline_tree(commit: str = BASELINE) -> Path:
    """Return a folder with the source of a release, and today's benchmarks."""
    return _with_benchmarks(tree_of(commit))


def select_todays_rules(tree: Path) -> None:
    """Make the edition the default of a release up to 0.9.0, so that both sides run an app under the same rules."""
    source = tree / "ropewalk" / "app" / "application.py"
    if source.exists() and _NO_EDITION in (text := source.read_text()):
        # Another process may be importing it.
        edited = source.with_suffix(f".{os.getpid()}")
        edited.write_text(text.replace(_NO_EDITION, "edition: Literal[2027] | None = 2027"))
        edited.replace(source)


def _with_benchmarks(tree: Path) -> Path:
    unwanted = shutil.ignore_patterns("__pycache__")
    shutil.copytree(ROOT / "benchmarks", tree / "benchmarks", ignore=unwanted, dirs_exist_ok=True)
    select_todays_rules(tree)
    return tree


def _exported(commit: str, tree: Path) -> Path:
    if not tree.exists():
        tree.parent.mkdir(parents=True, exist_ok=True)
        partial = Path(tempfile.mkdtemp(dir=tree.parent))
        partial.chmod(0o755)
        folders = _git("ls-tree", "--name-only", commit, "ropewalk", "benchmarks", "examples", "tools")
        archive = _git("archive", commit, *folders.decode().split())
        subprocess.run(["tar", "-x", "-C", partial], input=archive, check=True)
        try:
            partial.rename(tree)
        except OSError:
            # Another process may have exported it meanwhile.
            shutil.rmtree(partial)
            if not tree.exists():
                raise
    return tree


def _install(commit: str, environment: Path) -> None:
    settings = tomllib.loads(_git("show", f"{commit}:pyproject.toml").decode())
    python = _conda_python(settings["project"]["requires-python"].removeprefix(">="))
    subprocess.run([python, "-m", "venv", "--clear", environment], check=True)
    # With their hashes, pip would want every package pinned in the command too.
    pins = re.findall(r"(?m)^\w[^\\\n]*", _git("show", f"{commit}:constraints.txt").decode())
    (constraints := environment / "constraints.txt").write_text("\n".join(pins))
    (source := environment / "ropewalk.tar").write_bytes(_git("archive", "--prefix=ropewalk/", commit))
    pip = [environment / "bin" / "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
    pip += ["--no-build-isolation", "--constraint", constraints]
    for packages in [*settings["build-system"]["requires"], *_TEST_PACKAGES], [f"{source}[{_EXTRAS}]"]:
        subprocess.run([*pip, *packages], env=os.environ | {"ROPEWALK_COMPILED": "0"}, check=True)
    source.unlink()


def _conda_python(version: str) -> Path:
    prefix = EXPORTS / f"python{version}"
    with _locked(prefix):
        if not (prefix / "ready").exists():
            shutil.rmtree(prefix, ignore_errors=True)
            options = ["--yes", "--quiet", "--prefix", str(prefix), "--channel", "conda-forge"]
            subprocess.run(["micromamba", "create", *options, f"python={version}"], check=True)
            (prefix / "ready").touch()
    return prefix / "bin" / "python"


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    folder.parent.mkdir(parents=True, exist_ok=True)
    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _git(*arguments: str) -> bytes:
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, check=True).stdout
