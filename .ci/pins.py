"""Prints the part of constraints.txt that an editable install of Ropewalk needs, with the extras that are named.

    python3 .ci/pins.py [EXTRA…] > requirements.txt

It follows the `# via` comments from the dependencies in pyproject.toml, so there is only one lock file.

Checked by: tests/package/test_extras.py
"""

import re
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[1]
BUILD = ("editables", "hatchling", "swagger-ui-bundle")
"""The build dependencies of an editable install without extensions."""


def pins(extras: list[str]) -> str:
    """Return the entries of the packages needed, with their hashes."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    requirements = [*BUILD, *project["dependencies"]]
    for extra in extras:
        requirements += project["optional-dependencies"][extra]
    needed = {_name(requirement) for requirement in requirements}
    entries = re.findall(r"^\w.*\n(?: .*\n)*", (ROOT / "constraints.txt").read_text(encoding="utf-8"), re.M)
    if missing := needed - {_name(entry) for entry in entries}:
        sys.exit(f"constraints.txt lacks {', '.join(sorted(missing))}. Run the command in its first lines.")
    while more := {_name(entry) for entry in entries if _dependents(entry) & needed} - needed:
        needed |= more
    return "".join(entry for entry in entries if _name(entry) in needed)


def _name(requirement: str) -> str:
    return re.sub(r"[-_.]+", "-", re.split(r"[^\w.-]", requirement)[0]).lower()


def _dependents(entry: str) -> set[str]:
    return set(entry.partition("# via")[2].split())


if __name__ == "__main__":
    sys.stdout.write(pins(sys.argv[1:]))
