"""The commands, flags, metrics and limits that the manual's prose names are those of the code."""

import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from ropewalk.app.database import limits as app
from ropewalk.cli.main import main
from ropewalk.cli_toolkit.groups import Group
from ropewalk.coordination.jobs import limits as jobs
from ropewalk.coordination.sagas import limits as sagas
from ropewalk.coordination.workflows import limits as workflows
from ropewalk.core import limits as core
from ropewalk.events.webhooks import limits as webhooks
from tools.reference.pages import GENERATED

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
COMMAND_LINE = re.compile(r"(?:`|^(?:\$ )?)ropewalk ([^`|;&#\n]+)", re.MULTILINE)
OF_A_PLUG_IN = "up library"
KIB, MIB, GIB, DAY_S = 2**10, 2**20, 2**30, 86_400

LIMITS = [
    (r"([\d,]+)(?: events)? or \d+ MiB (?:in memory|are|a partition, and)", core.EVENTS_KEPT),
    (r"65,536(?: events)? or (\d+) MiB", core.EVENTS_BYTES_KEPT / MIB),
    (r"events of a partition take at most (\d+) GiB", core.EVENTS_BACKLOG_BYTES_MAX / GIB),
    (r"undelivered messages \| ([\d,]+)", core.OUTBOX_MESSAGES_MAX),
    (r"undelivered messages \| [\d,]+ or (\d+) MiB", core.OUTBOX_BYTES_MAX / MIB),
    (r"row (?:has at most|may have|is limited to) (\d+) KiB", app.ROW_BYTES_MAX / KIB),
    (r"(?:A key has at most|and a key) (\d+) KiB", app.KEY_BYTES_MAX / KIB),
    (r"(?:changes and reply are limited to|towards the) (\d+) MiB", app.RESULT_BYTES_MAX / MIB),
    (r"(?:may write|and write) (\d+) MiB(?: to other|, counting)", app.REMOTE_WRITE_BYTES_MAX / MIB),
    (r"may read ([\d,]+) rows", app.REMOTE_READS_MAX),
    (r"(?:in a buffer of|still read \|) (\d+) MiB", app.READ_SNAPSHOT_BYTES_MAX / MIB),
    (r"command has (\d+) seconds", app.COMMAND_TIMEOUT_S),
    (r"up to (\d+) (?:steps of one|for each) function", app.STEP_THREADS_MAX),
    (r"cascade first, and can have up to ([\d,]+) rows", app.CONSOLE_REPAIR_ROWS_MAX),
    (r"Sets the number of attempts, from 1 to (\d+)", jobs.TRIES_MAX),
    (r"(?:cut off for|leases expire, after about) (\d+) seconds", jobs.JOB_LEASE_S),
    (r"may (?:each )?have (\d+) MB", jobs.VALUE_BYTES_MAX / 10**6),
    (r"running jobs \| ([\d,]+)", jobs.RUNNING_MAX),
    (r"run (?:has at most )?([\d,]+) steps", workflows.STEPS_MAX),
    (r"run can have ([\d,]+) unread signals", workflows.SIGNALS_MAX),
    (r"deleted (\d+) days after the key's last run", workflows.HISTORY_KEPT_S / DAY_S),
    (r"at most ([\d,]+) sagas", sagas.SAGAS_MAX),
    (r"has (\d+) waiting messages", webhooks.WAITING_MAX),
    (r"(\d+) endpoints for an app", webhooks.ENDPOINTS_MAX),
]
"""The wording of a limit, on any page, and the number that it must have there."""


@pytest.fixture(scope="module")
def manual() -> dict[str, str]:
    """The text of each written page about today's product."""
    paths = [ROOT / "README.md", *DOCS.rglob("*.md")]
    texts = {str(path.relative_to(ROOT)): path.read_text() for path in paths}
    return {page: text for page, text in texts.items() if not text.startswith(GENERATED)}


def unknown_words(line: str) -> Iterator[str]:
    """Yield the subcommand or flags of a command line that the help doesn't list."""
    command, words = main, line.partition(" -- ")[0].split()
    while isinstance(command, Group) and words and re.fullmatch(r"[a-z][\w-]*", words[0]):
        name = words.pop(0)
        if name not in command.listed():
            yield name
            return
        command = command.get_command(click.Context(command), name)
    if not isinstance(command, Group):
        flags = {"--help", *(flag for each in command.params for flag in [*each.opts, *each.secondary_opts])}
        yield from (flag for word in words for flag in re.findall(r"^--[\w-]+", word) if flag not in flags)


def test_each_command_and_flag_is_one_that_the_help_lists(manual: dict[str, str]) -> None:
    lines = [
        (page, line) for page, text in manual.items() for line in COMMAND_LINE.findall(text) if line != OF_A_PLUG_IN
    ]
    assert [(page, line, word) for page, line in lines for word in unknown_words(line)] == []
    assert len(lines) > 500


@pytest.mark.parametrize(("line", "word"), [("jobs list", "jobs"), ("job lst", "lst"), ("job list --all=1", "--all")])
def test_a_former_name_or_a_misspelling_is_found(line: str, word: str) -> None:
    assert list(unknown_words(line)) == [word]


def test_each_metric_is_in_the_generated_list(manual: dict[str, str]) -> None:
    metrics = set(re.findall(r"`(ropewalk_\w+)`", (DOCS / "reference" / "metrics.md").read_text()))
    named = {name for text in manual.values() for name in re.findall(r"`(ropewalk_\w+_(?:total|seconds))\b", text)}
    assert named
    assert named - metrics == set()


def test_each_page_states_a_limit_as_the_code_has_it(manual: dict[str, str]) -> None:
    prose = " ".join(re.sub(r"\]\([^)]*\)|\[", "", " ".join(manual.values())).split())
    stated = {wording: {int(each.replace(",", "")) for each in re.findall(wording, prose)} for wording, _ in LIMITS}
    assert stated == {wording: {limit} for wording, limit in LIMITS}
