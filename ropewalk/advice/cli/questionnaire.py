"""The questions of `ropewalk advise`: at most fourteen, and only those whose answer can still change the advice.

Checked by: tests/advice/cli/test_advise.py
"""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import click

from ropewalk.advice.advisor import design_of
from ropewalk.advice.profile import Profile
from ropewalk.advice.quantities import quantity_text
from ropewalk.advice.rules import CONTRADICTIONS, HOSTING, Case, first
from ropewalk.advice.workload import HARMS, NEEDS, NUMBERS, Number
from ropewalk.advice.workload_file import WrongAnswer, checked, to_toml, workload_of
from ropewalk.cli_toolkit.terminal import say

NAME: Final = "Your workload"

_ALWAYS: Final = ("write_pause_s", "writes_per_s", "write_regions")

_NEVER: Final = (
    "cache_hit",
    "peak_over_mean",
    "region_ms",
    "code_ms",
    "spanning_share",
    "job_share",
    "workflow_share",
)
"""Keys that only a file or --set gives, which keeps the questions to fourteen."""

_FLAGS: Final = {
    "checks": "It checks a value that must be right, such as a balance or a free seat",
    "merges": "A program can merge two changes that were made at once",
    "follows": "Others may see it only after what it follows, as an answer after its question",
    "own": "Its author must see it at once",
}

_LARGE: Final = 1e9
"""A value above every threshold, used to test whether an answer can change the advice."""


def ask(profile: Profile, given: Mapping[str, float] | None = None) -> dict[str, Any]:
    """Prompt on the terminal, and return the answers by key. An empty answer means the default.

    Keys in `given` are not asked for.
    """
    say("Press Enter for the value in brackets. You can type units, as in 5 minutes or 2 TB.\n", err=True)
    answers: dict[str, Any] = dict(given or {})
    for number, key in enumerate(_order(answers, profile), start=1):
        begin = f"{number}. "
        if key == "operations":
            answers[key] = list(_operations(begin))
        elif key == "needs":
            what = "What do you need that no provider offers?"
            if needs := _several(f"{begin}{what} {', '.join(NEEDS)}", NEEDS):
                answers[key] = needs
        elif (value := _number(NUMBERS[key], begin, answers)) is not None:
            answers[key] = value
    return answers


def save(answers: Mapping[str, Any]) -> None:
    """Offer to write the answers to a file."""
    while typed := click.prompt("\nSave the answers as (Enter: don't)", default="", show_default=False, err=True):
        path = Path(typed)
        try:
            with path.open("x", encoding="utf-8") as file:
                file.write(to_toml(answers))
        except OSError as error:
            say(f"{path} can't be written: {error.strerror}.", err=True)
        else:
            say(f"Saved. Ask again with: ropewalk advise {path}", err=True)
            return


def _order(answers: Mapping[str, Any], profile: Profile) -> Iterator[str]:
    """Yield the keys to prompt for, skipping those that earlier answers have made irrelevant."""
    # The operations come first, because the defaults of the others depend on them.
    yield "operations"
    for key in NUMBERS:
        if key not in (*answers, *_NEVER) and (key in _ALWAYS or _matters(key, answers, profile)):
            yield key
        if key == "hottest_key" and _matters("needs", answers, profile):
            yield "needs"


def _matters(key: str, answers: Mapping[str, Any], profile: Profile) -> bool:
    """Return whether the answer to the question `key` can still change the advice."""
    if key == "needs":
        extremes: Sequence[object] = ([], list(NEEDS))
    elif NUMBERS[key].unit == "flag":
        extremes = (False, True)
    else:
        asked = NUMBERS[key]
        extremes = (asked.least, min(asked.most, _LARGE))
    outcomes = set()
    for extreme in extremes:
        case = Case(workload_of({**answers, key: extreme}, name=NAME), profile)
        design = design_of(case)
        conflicts = [rule.name for rule in CONTRADICTIONS if rule.holds(case)]
        outcomes.add((design.command, design.partitions, design.nodes, first(HOSTING, case).advice, *conflicts))
    return len(outcomes) > 1


def _number(asked: Number, begin: str, answers: Mapping[str, Any]) -> float | None:
    """Prompt for a number. Return None for the default, which may depend on earlier answers."""
    usual = quantity_text(getattr(workload_of(answers, name=NAME), asked.key), asked.unit)
    while typed := click.prompt(f"{begin}{asked.question} [{usual}]", default="", show_default=False, err=True):
        try:
            return checked(asked, typed)
        except WrongAnswer:
            say(f"{typed!r} can't be used. Type {asked.allowed}.", err=True)
    return None


def _operations(begin: str) -> Iterator[dict[str, Any]]:
    """Prompt for operations, and yield each until the user enters an empty name."""
    say(f"{begin}What do people do with it? Name each operation, for example: reserve a seat.", err=True)
    is_first = True
    while True:
        more = "" if is_first else " (Enter: no more)"
        name = click.prompt(f"   Operation{more}", default="", show_default=False, err=True).strip()
        if name:
            for flag, meaning in _FLAGS.items() if is_first else ():
                say(f"     {flag}: {meaning}", err=True)
            flags = _several(f"     Which of these hold? {', '.join(_FLAGS)}", tuple(_FLAGS))
            harm = click.prompt(
                "     What is the harm of an old or lost value?", type=click.Choice(HARMS), default=HARMS[0], err=True
            )
            yield {"name": name, **dict.fromkeys(flags, True), "harm": harm}
            is_first = False
        elif not is_first:
            return


def _several(question: str, allowed: Sequence[str]) -> list[str]:
    """Prompt for any number of the `allowed` words, and return them in the order of `allowed`."""
    while True:
        typed = click.prompt(f"{question} [none]", default="", show_default=False, err=True)
        words = set(typed.replace(",", " ").lower().split()) - {"none"}
        if words <= set(allowed):
            return [each for each in allowed if each in words]
        say(f"{typed!r} can't be used. Type some of these, with spaces between them: {', '.join(allowed)}.", err=True)
