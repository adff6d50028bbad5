"""Each option of an app has one section in the reference, and an entry in its docstring for an editor's hover."""

import ast
import inspect
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from ropewalk import App, Flow

REFERENCE = Path(__file__).parents[1] / "docs" / "reference"
PAGES = {
    App: "app.md",
    App.table: "tables.md",
    App.command: "commands.md",
    App.query: "commands.md",
    App.job: "jobs.md",
    App.schedule: "schedules.md",
    App.workflow: "workflows.md",
    App.subscribe: "events.md",
    App.wsgi: "django.md",
    Flow.do: "workflows.md",
}
"""The page that has a heading for each of a function's options, or links to that heading."""

NOT_FOR_NEW_CODE = {App: {"edition"}, App.table: {"renamed", "dropped", "upgrade"}}
"""Options that have no effect, or only finish a migration. The upgrade steps describe them."""

for_each_function = pytest.mark.parametrize("function", PAGES, ids=lambda function: function.__qualname__)


def options_of(function: Callable[..., object]) -> list[str]:
    parameters = inspect.signature(function).parameters.values()
    options = [each.name for each in parameters if each.kind is each.KEYWORD_ONLY]
    return [each for each in options if each not in NOT_FOR_NEW_CODE.get(function, ())]


def sections_of(option: str, page: str) -> list[str]:
    """Return the sections under an option's heading on a page, or else on the pages that it links to for that."""
    section = re.compile(rf"^#+ `{option}`\n\n(.*?)(?=^##|\Z)", re.MULTILINE | re.DOTALL)
    text = (REFERENCE / page).read_text()
    if own := section.findall(text):
        return own
    linked = set(re.findall(rf"\[`{option}`\]\(([\w-]+\.md)#{option}\)", text))
    return [each for other in linked for each in section.findall((REFERENCE / other).read_text())]


def keywords_in_examples(section: str) -> set[str | None]:
    examples = re.findall(r"^```py[^\n]*\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    return {node.arg for each in examples for node in ast.walk(ast.parse(each)) if isinstance(node, ast.keyword)}


@for_each_function
def test_each_option_has_one_section_with_its_default_and_an_example(function: Callable[..., object]) -> None:
    assert options_of(function)
    for option in options_of(function):
        sections = sections_of(option, PAGES[function])
        assert len(sections) == 1, f"{PAGES[function]} needs one heading `{option}`, or a link to one"
        assert sections[0].startswith("Default: "), option
        assert option in keywords_in_examples(sections[0])


@for_each_function
def test_a_section_begins_with_the_default_of_the_signature(function: Callable[..., object]) -> None:
    parameters = inspect.signature(function).parameters
    for option in options_of(function):
        default, [section] = parameters[option].default, sections_of(option, PAGES[function])
        # The function resolves None.
        if default is not None and (stated := re.match(r"Default: `([^`]+)`", section)):
            assert ast.literal_eval(stated[1]) == default, option


@for_each_function
def test_a_docstring_has_an_entry_for_each_parameter_and_no_other(function: Callable[..., object]) -> None:
    arguments = inspect.getdoc(function).partition("\nArgs:\n")[2]
    entries = re.findall(r"^    \**(\w+): ", arguments, re.MULTILINE)
    parameters = inspect.signature(function).parameters.values()
    assert entries == [each.name for each in parameters if each.name != "self" and each.kind != each.POSITIONAL_ONLY]
