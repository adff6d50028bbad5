"""Each option of an app has its rules in one docstring, from which the reference is written."""

import ast
import inspect
import re
from pathlib import Path

import pytest

from tools.reference.options import HOMES, MARKED, entries_of, filled_options, options_of

REFERENCE = Path(__file__).parents[2] / "docs" / "reference"

for_each_function = pytest.mark.parametrize("name", HOMES)


@for_each_function
def test_a_docstring_has_an_entry_for_each_parameter_and_no_other(name: str) -> None:
    function = HOMES[name].function
    parameters = inspect.signature(function).parameters.values()
    expected = [each.name for each in parameters if each.name != "self" and each.kind != each.POSITIONAL_ONLY]
    assert [each.name for each in entries_of(function)] == expected


@for_each_function
def test_each_example_is_a_call_of_its_function_that_uses_its_option(name: str) -> None:
    function = HOMES[name].function
    for option in options_of(function):
        if option.has_heading:
            calls = [each for each in ast.walk(ast.parse(option.example.lstrip("@"))) if isinstance(each, ast.Call)]
            [call] = [each for each in calls if ast.unparse(each.func).lower() == name.lower()]
            keywords = dict.fromkeys(each.arg for each in call.keywords)
            assert option.name in keywords
            inspect.signature(function).bind(*([] if name == "App" else ["self"]), *call.args, **keywords)


@for_each_function
def test_a_stated_default_begins_with_that_of_the_signature(name: str) -> None:
    function = HOMES[name].function
    for option in options_of(function):
        default = inspect.signature(function).parameters[option.name].default
        if not option.stated_default or default is None:  # The function resolves None.
            continue
        if default in ((), ""):
            assert option.stated_default.startswith("none"), option.name
        else:
            assert ast.literal_eval(option.stated_default.split("`")[1]) == default, option.name


@for_each_function
def test_an_entry_has_either_the_rules_or_one_sentence_that_refers_to_them(name: str) -> None:
    for option in options_of(HOMES[name].function):
        if not option.has_heading:
            assert ". " not in option.effect, option.name
            assert not any([option.stated_default, option.example, option.exceptions]), option.name
        if option.rules_at:
            [home] = [each for each in options_of(HOMES[option.rules_at].function) if each.name == option.name]
            assert home.has_heading, option.name


@for_each_function
def test_a_docstring_has_no_markup_that_an_editor_shows_as_it_is(name: str) -> None:
    assert not re.search(r"\]\(|^ *\|", inspect.getdoc(HOMES[name].function), re.MULTILINE)


def test_each_function_has_its_marker_on_its_own_page_and_on_no_other() -> None:
    marked = [
        (name, page.name) for page in REFERENCE.parent.rglob("*.md") for name in MARKED.findall(page.read_text())
    ]
    assert sorted(marked) == sorted((name, home.page) for name, home in HOMES.items() if home.page != "app.md")


@for_each_function
def test_an_option_has_one_heading_on_its_page(name: str) -> None:
    function, page = HOMES[name]
    headings = re.findall(r"^#+ `(\w+)`$", filled_options((REFERENCE / page).read_text()), re.MULTILINE)
    assert [each.name for each in options_of(function) if each.has_heading and headings.count(each.name) != 1] == []


def test_the_options_in_the_written_pages_are_fresh() -> None:
    stale = [page.name for page in REFERENCE.glob("*.md") if filled_options(page.read_text()) != page.read_text()]
    assert stale == [], "run `make reference`"


def test_a_marker_is_filled_with_default_effect_example_and_exceptions() -> None:
    page = filled_options("Before.\n<!-- options App.job -->\nOutdated.\n<!-- end -->\nAfter.\n")
    assert re.search(
        r"### `priority`\n\nDefault: `0`\.\n\nLets .*\n\n```py\n@app.job\(priority=10\)\n```\n\n- ", page
    )
    assert "- [`needs`](commands.md#needs) names " in page
    assert page.startswith("Before.\n")
    assert page.endswith("<!-- end -->\nAfter.\n")
    assert "Outdated" not in page
    assert filled_options(page) == page
