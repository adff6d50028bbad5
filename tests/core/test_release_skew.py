"""Releases of Ropewalk run together only if they are at most one apart."""

import tomllib
from pathlib import Path

import pytest

from ropewalk.core.release_skew import PREVIOUS_RELEASE, RELEASE, UNREPORTED_RELEASE, skew_problem

MAJOR, MINOR = map(int, RELEASE.split("."))
NEXT, TOO_NEW, TOO_OLD = (f"{MAJOR}.{MINOR + step}" for step in (1, 2, -2))


def test_the_package_has_this_release_or_the_one_that_it_follows():
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    assert project["version"].rpartition(".")[0] in (RELEASE, PREVIOUS_RELEASE)


@pytest.mark.parametrize("release", [PREVIOUS_RELEASE, RELEASE, NEXT, f"{MAJOR + 1}.0"])
def test_neighbouring_releases_are_accepted(release):
    assert skew_problem(release, "b", "a") == ""


@pytest.mark.parametrize("release", [TOO_OLD, UNREPORTED_RELEASE, "0.2", "nonsense"])
def test_an_older_process_is_told_to_take_the_step_between(release):
    assert f"b runs {release}, and a runs {RELEASE}. Upgrade b to {PREVIOUS_RELEASE} first" in skew_problem(
        release, "b", "a"
    )


def test_a_process_that_is_itself_too_old_is_told_to_upgrade():
    assert skew_problem(TOO_NEW, "b", "a").endswith(f"Upgrade a to {TOO_NEW}.")
