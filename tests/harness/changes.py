"""The files that have changed since a commit, and the tests that check them.

Checked by: tests/harness/test_phases.py
"""

import ast
import re
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path

CHECKED_BY = re.compile(r"^Checked by:(.*?)(?:\n\s*\n|\n\S|\Z)", re.MULTILINE | re.DOTALL)
NAMED = re.compile(r"tests/[\w/]+\.(?:py|txt)|tests/[\w/]+/|ropewalk(?:\.\w+)+|\btest_\w+\.py")

PAGE_TEST = "tests/manual/test_docs.py::test_what_a_page_shows_runs_and_prints_what_it_says"


def changed_files(root: Path, base: str) -> list[Path]:
    """Return the files that differ from those of a commit, whether they are committed or not."""
    commands = [
        ["diff", "--name-only", "--no-renames", "-z", base],
        ["ls-files", "--others", "--exclude-standard", "-z"],
    ]
    outputs = [subprocess.check_output(["git", *command], cwd=root, text=True) for command in commands]
    return [Path(name) for name in "".join(outputs).split("\0") if name]


def affected_tests(root: Path, changed: Iterable[Path]) -> tuple[str, ...]:
    """Return the prefixes of the ids of the cases that check these files."""
    prefixes = set()
    pending, seen = [*changed], set()
    while pending:
        path = pending.pop()
        if path in seen:
            continue
        seen.add(path)
        if path.parts[0] == "tests":
            prefixes.update(_tests_at(root, path))
        elif path.suffix == ".md":
            prefixes.add(f"{PAGE_TEST}[{path.as_posix()}]")
        else:
            # A module may be checked by another, such as a conformance suite, which has tests of its own.
            pending += _checks_of(root, path)
    return tuple(sorted(prefixes))


def _tests_at(root: Path, path: Path) -> list[str]:
    """Return the prefixes for a folder of tests, a test file, or a helper, which stands for the files beside it."""
    if (root / path).is_dir():
        return [f"{path.as_posix()}/"]
    if path.match("test_*.py"):
        return [f"{path.as_posix()}::"]
    # All tests use `conftest.py` and `support/`. The rotation is their sample.
    for folder in path.parents[:-2]:
        if files := [*(root / folder).glob("test_*.py")]:
            return [f"{file.relative_to(root).as_posix()}::" for file in files]
    return []


def _checks_of(root: Path, path: Path) -> list[Path]:
    """Return the paths under a module's `Checked by:`. Without that line, return the nearest folder of tests."""
    module = root / path.with_suffix(".py")
    if module.is_file():
        docstring = ast.get_docstring(ast.parse(module.read_text())) or ""
        if named := [each for paragraph in CHECKED_BY.findall(docstring) for each in named_in(paragraph, root)]:
            return named
    parts = path.parts[1:] if path.parts[0] == "ropewalk" else path.parts
    folders = [Path("tests", *parts[:depth]) for depth in range(len(parts), 0, -1)]
    return [folder for folder in folders if (root / folder).is_dir()][:1]


def named_in(paragraph: str, root: Path) -> Iterator[Path]:
    """Yield the files of modules and tests. A bare name is in the folder of the test before it."""
    folder = Path("tests")
    for name in NAMED.findall(paragraph):
        path = Path(name)
        if name.startswith("ropewalk."):
            path = Path(name.replace(".", "/"))
            yield path if (root / path).is_dir() else path.with_suffix(".py")
        else:
            path = path if "/" in name else folder / name
            folder = path.parent
            yield path
