"""The source of another commit, with today's benchmarks, so that both sides of a comparison get the same load.

Exports stay in `build/against`, with their compiled files. They use the dependencies that are installed today.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[1]
EXPORTS = ROOT / "build" / "against"
BASELINE = "3ca85b60"
"""Release 0.4.0, against which some rows have their targets."""
PREVIOUS = "3e9a859c"
"""Release 0.9.0."""

_HARNESS = ("row_process.py", "measures.py", "driving.py")
_NO_EDITION = "edition: Literal[2027] | None = None"


def resolve(name: str) -> str:
    """Return the short hash of a commit, branch or tag. Raises ValueError if there is none."""
    try:
        return _git("rev-parse", "--verify", "--short=8", "--end-of-options", f"{name}^{{commit}}").decode().strip()
    except (subprocess.CalledProcessError, FileNotFoundError):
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
    return _exported(commit, EXPORTS / commit)


def tree_for(commit: str, module: str) -> tuple[Path, str]:
    """Return a tree in which a row's module runs on a commit, and a note if the module isn't today's."""
    tree = _with_benchmarks(tree_of(commit))
    probe = [sys.executable, "-c", f"import benchmarks.rows.{module}"]
    if subprocess.run(probe, cwd=tree, capture_output=True, check=False).returncode == 0:
        return tree, ""
    tree = _exported(commit, EXPORTS / f"{commit}-own-rows")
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


def _with_benchmarks(tree: Path) -> Path:
    unwanted = shutil.ignore_patterns("__pycache__")
    shutil.copytree(ROOT / "benchmarks", tree / "benchmarks", ignore=unwanted, dirs_exist_ok=True)
    _select_todays_rules(tree / "ropewalk" / "app" / "application.py")
    return tree


def _select_todays_rules(source: Path) -> None:
    """Make the edition the default of a release up to 0.9.0, so that both sides run an app under the same rules."""
    if source.exists() and _NO_EDITION in (text := source.read_text()):
        source.write_text(text.replace(_NO_EDITION, "edition: Literal[2027] | None = 2027"))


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
    compile_tree(tree)
    return tree


def _git(*arguments: str) -> bytes:
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, check=True).stdout
