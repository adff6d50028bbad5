"""What a docstring says is checked by something is; what a user can meet is in the reference."""

import ast
import importlib
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from ropewalk import errors
from ropewalk.cli.main import main
from ropewalk.cli_toolkit.groups import Group
from tests.harness.changes import CHECKED_BY, named_in
from tools.reference.pages import is_for_users, limits_of, site_pages
from tools.reference.public_api import listed_names, public_packages

ROOT = Path(__file__).parents[2]
MODULES = sorted((ROOT / "ropewalk").rglob("*.py"))


def relative(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def docstring(path: Path) -> str:
    return ast.get_docstring(ast.parse(path.read_text())) or ""


def missing(docstring: str) -> Iterator[str]:
    """What `Checked by:` names and is not there."""
    for paragraph in CHECKED_BY.findall(docstring):
        paths = list(named_in(paragraph, ROOT))
        yield from (str(path) for path in paths if not (ROOT / path).exists())
        if not paths:
            yield "nothing is named"


@pytest.mark.parametrize("path", MODULES, ids=relative)
def test_what_checks_a_promise_exists(path: Path) -> None:
    text = docstring(path)
    assert list(missing(text)) == []
    assert "Promise:" not in text or "Checked by:" in text


@pytest.mark.parametrize(
    ("text", "absent"),
    [
        ("Checked by: tests/test_no_such.py", ["tests/test_no_such.py"]),
        ("Checked by: tests/core/test_chain.py, test_no_such.py (why)", ["tests/core/test_no_such.py"]),
        ("Checked by: ropewalk.core.chain, ropewalk.no_such", ["ropewalk/no_such.py"]),
        ("Checked by: prayer", ["nothing is named"]),
    ],
)
def test_a_planted_promise_that_nothing_checks_is_found(text: str, absent: list[str]) -> None:
    assert list(missing(text)) == absent


def reference(page: str) -> str:
    return (ROOT / "docs" / "reference" / page).read_text()


def test_every_error_is_in_the_reference() -> None:
    page = reference("errors.md")
    names = [name for name, kind in vars(errors).items() if isinstance(kind, type) and issubclass(kind, Exception)]
    assert [name for name in names if f"`{name}`" not in page] == []


def test_every_limit_has_a_reason_and_those_that_users_meet_are_in_the_reference() -> None:
    page = reference("limits.md")
    limits = [limit for path in MODULES if path.name == "limits.py" for limit in limits_of(path)]
    assert [limit.name for limit in limits if not limit.reason] == []
    assert [each.name for each in limits if is_for_users(each) and f"`{each.name}` {each.value}:" not in page] == []
    assert "`ROW_BYTES_MAX` 524,288:" in page
    assert len(limits) > 20


def commands(command: click.Command, name: str) -> Iterator[tuple[str, click.Command]]:
    yield name, command
    if isinstance(command, Group):
        for child, below in command.members():
            yield from commands(below, f"{name} {child}")


def test_every_command_and_every_option_is_in_the_reference() -> None:
    page = site_pages()["command-line.md"]
    for name, command in commands(main, "ropewalk"):
        assert f"## {name}\n" in page
        options = [option for each in command.params for option in each.opts if isinstance(each, click.Option)]
        assert [option for option in options if f"`{option}" not in page] == []


def test_every_risk_and_every_constant_ignored_element_is_in_the_reference() -> None:
    source = "".join(path.read_text() for path in MODULES)
    risks = re.findall(r'\bRisk\(\s+"(\w+)"', source)
    elements = re.findall(r'(?:\bIgnoredElement\("[^"]+", |\b_(?:ucp|shopify|epcis)\()"([^"]+)"', source)
    assert len(risks) > 5
    assert len(elements) > 15
    assert [each for each in risks if f"`{each}`" not in reference("check.md")] == []
    assert [each for each in elements if each not in reference("ignored-elements.md")] == []


def test_the_api_reference_lists_the_names_that_users_see_and_those_in_their_signatures() -> None:
    listed = listed_names()
    assert {"App", "Flow", "Service"} <= listed["ropewalk"]
    assert "Table" in listed["ropewalk.app"]
    exported = sum(len(importlib.import_module(package).__all__) for package in public_packages())
    assert sum(map(len, listed.values())) < exported * 2 / 3


def test_every_dependency_has_a_reason() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    required = [*project["dependencies"], *project["optional-dependencies"]["dev"]]
    names = [re.split(r"[<>=\[; ]", requirement)[0].removesuffix("-api") for requirement in required]
    reasons = (ROOT / "docs" / "design.md").read_text().lower()
    kinds = {name.split("-")[0] if name.startswith("opentelemetry") else name for name in names}
    assert [name for name in sorted(kinds) if name not in reasons] == []
