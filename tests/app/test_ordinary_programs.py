"""Twenty small programs with the habits of other tools give the same results across restarts and everyday edits.

Each program in `ordinary/` has a story in three parts: `begin`, `meanwhile`, and `end` with its checks. An edit is
deployed after the first part, when runs are waiting. A restart or a revert follows the second.
"""

import ast
import re
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import ModuleType

import pytest

from ropewalk.coordination.workflows.messages import ListRuns, Operate
from ropewalk.coordination.workflows.queries import answer
from ropewalk.coordination.workflows.state import State, What
from ropewalk.errors import Failed
from tests.app.node.effects.journals import state_of
from tests.app.ordinary import world

FOLDER = Path(world.__file__).parent
PROGRAMS = sorted({each.stem for each in FOLDER.glob("*.py")} - {"__init__", "world"})


def reworded(source):
    return source.replace('"Your ', '"Hello! Your ')


def with_a_renamed_local(source):
    return re.sub(r"\bitem\b", "current", source)


def with_optional_fields(source):
    """Add a field to each class that has fields."""
    lines = source.splitlines(keepends=True)
    for node in reversed(ast.parse(source).body):
        if isinstance(node, ast.ClassDef) and isinstance(node.body[-1], ast.AnnAssign):
            lines.insert(node.end_lineno, f"    {node.name.lower()}_note: str | None = None\n")
    return "".join(lines)


def without_an_index(source):
    return re.sub(r"(?m)^\w+\.(index|unique)\(.*\n| = Field\((index|unique)=True\)", "", source)


def with_all_edits(source):
    return reworded(with_a_renamed_local(with_optional_fields(without_an_index(source))))


def as_a_new_release(source):
    return re.sub(r'App\(("\w+")\)', r"App(\1, schema_version=2)", source)


STORIES = {
    "restart": (str, str),
    "reworded": (reworded, reworded),
    "renamed_local": (with_a_renamed_local, with_a_renamed_local),
    "optional_field": (with_optional_fields, with_optional_fields),
    "removed_index": (without_an_index, without_an_index),
    "revert": (with_all_edits, str),
}
"""The edit of the second release, and that of the third."""


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that imports a source as the module `program`."""

    def load(source):
        (path := tmp_path / f"release_{len([*tmp_path.iterdir()])}.py").write_text(source)
        monkeypatch.setitem(sys.modules, "program", module := ModuleType("program"))
        module.__file__ = str(path)
        exec(compile(source, path, "exec"), vars(module))
        return module

    monkeypatch.setattr(world, "REQUESTS", {})
    return load


def advance(test, program, **duration):
    """Let time pass. If a program mails in a loop without keys, an operator accepts the other words."""
    ends = test.now + timedelta(**duration)
    while True:
        try:
            return test.advance(ends - test.now)
        except Failed as error:
            if not (getattr(program, "STUCK_IF_REWORDED", False) and re.search("Step mail.* other arg", str(error))):
                raise
            for run in answer(state_of(test), ListRuns(State.STUCK)):
                test._worker._write_journal(Operate(run.id, What.RETRIED, "ada", accepts=True))


@pytest.mark.parametrize("story", STORIES)
@pytest.mark.parametrize("name", PROGRAMS)
def test_a_program_gives_the_same_results(load, name, story):
    source, (second, third) = (FOLDER / f"{name}.py").read_text(), STORIES[story]
    assert (second(source) == source) == (story == "restart")
    program = load(source)
    if story == "revert" and hasattr(program, "STUCK_IF_REWORDED"):
        # Code that has run before would leave those runs to the newer release.
        third = as_a_new_release
    with program.app.test(now=datetime(2027, 3, 1, 8, tzinfo=UTC)) as test:
        program.begin(test)
        advance(test, program, hours=3)
        test.restart((program := load(second(source))).app)
        program.meanwhile(test)
        advance(test, program, hours=3)
        test.restart((program := load(third(source))).app)
        advance(test, program, days=4)
        program.end(test)
