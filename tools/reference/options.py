"""The options of an app's definitions in the manual, from the `Args:` entries of their docstrings.

    tries: Sets the number of attempts.            the effect
        Default: as many as fit into eight hours.  without this line, the default is the signature's
        Example: `@app.job(tries=5)`
        - A job that refuses is not retried.       the exceptions
    needs: Names a permission. See `App.command`.  that function's entry has the rules, and the heading
    partition_by: Has no effect.                   no heading either

A written page gets a function's options between the lines `<!-- options App.job -->` and `<!-- end -->`.

Checked by: tests/manual/test_option_docs.py
"""

import inspect
import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from ropewalk import App, Flow
from ropewalk.app.testing import AppTest
from tools.reference.markdown import one_line, prose


class Home(NamedTuple):
    """A function with options, and the page in docs/reference that shows them."""

    function: Callable[..., object]
    page: str


HOMES: Final = {
    "App": Home(App, "app.md"),
    "App.table": Home(App.table, "tables.md"),
    "App.command": Home(App.command, "commands.md"),
    "App.query": Home(App.query, "commands.md"),
    "App.job": Home(App.job, "jobs.md"),
    "App.schedule": Home(App.schedule, "jobs.md"),
    "App.workflow": Home(App.workflow, "workflows.md"),
    "Flow.do": Home(Flow.do, "workflows.md"),
    "App.subscribe": Home(App.subscribe, "events.md"),
    "App.wsgi": Home(App.wsgi, "web.md"),
    "App.test": Home(App.test, "app.md"),
}

MARKED: Final = re.compile(r"^<!-- options (\S+) -->\n.*?^<!-- end -->$", re.MULTILINE | re.DOTALL)

_ENTRY: Final = re.compile(r"^    \**(\w+): (.*(?:\n {8}.*)*)", re.MULTILINE)
_PART: Final = re.compile(r"\n {8}(?=Default: |Example: |- )")
_REFERRAL: Final = re.compile(r" See `([\w.]+)`\.$")

HARNESS: Final = (
    "advance",
    "now",
    "next_due_in",
    "put",
    "delete",
    "rows",
    "restart",
    "split",
    "receive",
    "receive_message",
    "of",
)
"""The members of `AppTest` that a test uses. The other public ones make the harness a backend of its app."""


class Entry(NamedTuple):
    """A parameter's entry in a docstring. `rules_at` names the function that has its rules, if that is another."""

    name: str
    effect: str
    stated_default: str
    example: str
    exceptions: list[str]
    rules_at: str

    @property
    def has_heading(self) -> bool:
        """Whether this entry has the option's rules."""
        return not self.rules_at and not self.effect.startswith("Has no effect")


def entries_of(function: Callable[..., object]) -> list[Entry]:
    """Return all entries under `Args:` in a function's docstring."""
    arguments = (inspect.getdoc(function) or "").partition("\nArgs:\n")[2]
    return [_entry(name, text) for name, text in _ENTRY.findall(arguments)]


def options_of(function: Callable[..., object]) -> list[Entry]:
    """Return the entries of a function's keyword-only parameters."""
    parameters = inspect.signature(function).parameters
    return [each for each in entries_of(function) if parameters[each.name].kind is inspect.Parameter.KEYWORD_ONLY]


def filled_options(page: str) -> str:
    """Return a page with the options between its markers. Raises KeyError for an unknown function."""
    return MARKED.sub(lambda found: f"<!-- options {found[1]} -->\n\n{_options(found[1])}\n<!-- end -->", page)


def write_options(folder: Path) -> None:
    """Bring the options in a folder's written pages up to date."""
    for path in folder.glob("*.md"):
        if (text := filled_options(path.read_text())) != path.read_text():
            path.write_text(text)


def app_page() -> str:
    """Return the page on `App` and its tests."""
    others = [f"[`{name}`]({home.page})" for name, home in HOMES.items() if home.page != "app.md"]
    [name] = [each.effect for each in entries_of(App) if each.name == "name"]
    parts = [
        "# `App` and its tests\n",
        prose(App),
        f'In `App("shop")`, the first argument is {name[0].lower()}{name[1:]}\n',
        f"Other pages have the options of {', '.join(others[:-1])} and {others[-1]}. The options of `app.open`, "
        "`app.lifespan` and `ropewalk serve` are in [Configuration](configuration.md).\n",
        "## Options of `App`\n",
        _options("App"),
        "## `app.test`\n",
        prose(App.test),
        "[The chapter on testing](../book/testing.md) has examples.\n",
        _options("App.test"),
        "## The test harness\n",
        prose(AppTest),
        *map(_member, HARNESS),
    ]
    return "\n".join(parts)


def _entry(name: str, text: str) -> Entry:
    effect, *parts = map(one_line, _PART.split(text))

    def starting(prefix: str) -> list[str]:
        return [part.removeprefix(prefix) for part in parts if part.startswith(prefix)]

    referral = _REFERRAL.search(effect)
    return Entry(
        name,
        effect=_REFERRAL.sub("", effect),
        stated_default="".join(starting("Default: ")),
        example="".join(starting("Example: ")).strip("`"),
        exceptions=starting("- "),
        rules_at=referral[1] if referral else "",
    )


def _options(name: str) -> str:
    function = HOMES[name].function
    options = options_of(function)
    sections = [_section(function, each) for each in options if each.has_heading]
    lines = "".join(_line(each, HOMES[name].page) for each in options if not each.has_heading)
    if not lines:
        return "\n".join(sections)
    call = name if name == "App" else name[0].lower() + name[1:]
    if not sections:
        return f"### Options of `{call}`\n\n{lines}"
    return "\n".join([f"Besides the options below, `{call}` takes these:\n\n{lines}", *sections])


def _line(option: Entry, page: str) -> str:
    name = f"`{option.name}`"
    if option.rules_at:
        home = HOMES[option.rules_at].page
        name = f"[{name}]({home if home != page else ''}#{option.name})"
    return f"- {name} {option.effect[0].lower()}{option.effect[1:]}\n"


def _section(function: Callable[..., object], option: Entry) -> str:
    default = option.stated_default or _shown(inspect.signature(function).parameters[option.name].default)
    paragraphs = [
        f"### `{option.name}`",
        f"Default: {default}",
        option.effect,
        f"```py\n{option.example}\n```",
        "\n".join(f"- {each}" for each in option.exceptions),
    ]
    return "\n\n".join(filter(None, paragraphs)) + "\n"


def _shown(default: object) -> str:
    if default in (None, (), ""):
        return "none."
    return f"`{json.dumps(default) if isinstance(default, str) else default}`."


def _member(name: str) -> str:
    member = getattr(AppTest, name)
    if isinstance(member, property):
        return f"### `test.{name}`\n\n{prose(member)}"
    _, *parameters = inspect.signature(member).parameters.values()
    untyped = inspect.Signature([each.replace(annotation=each.empty) for each in parameters])
    return f"### `test.{name}`\n\n```py\ntest.{name}{str(untyped).replace('datetime.', '')}\n```\n\n{prose(member)}"
