"""Finds an app's jobs, runs and failed timers by the key that `using(key=…)` gave them.

Not given:  work that a verified caller has started directly, unless it is recent, stuck or failed. Its id also has
            the caller's name, so it can't be looked up.
Checked by: tests/console/test_app_pages.py
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from ropewalk.app.callables.calls.functions import Options, key_text
from ropewalk.app.callables.registry import apps_among
from ropewalk.app.data_tools.console.row_lists import key_names
from ropewalk.app.data_tools.console.timer_summaries import timer_result
from ropewalk.app.node.admin.failed_timers import TimerFilter, failed_timers
from ropewalk.app.node.admin.table_views import row_page
from ropewalk.console.limits import ROWS_PAGE
from ropewalk.console.pages.request import Desk
from ropewalk.console.pages.search_results import Found, work_with_id
from ropewalk.coordination.jobs.messages import JobPage, JobState, ListJobs
from ropewalk.coordination.workflows.state import State

_WORD: Final = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[^\W_A-Z]+")


class SharedKey(NamedTuple):
    """The other `tables` that have a row with some key, and the `work` that may belong to those rows."""

    tables: list[str]
    work: list[Found]


async def work_of_row(desk: Desk, app: str, table: str, key: str) -> tuple[list[Found], SharedKey]:
    """Return the work with a row's key: its own, and that which may belong to another table's row.

    A key doesn't name its table. If several have it, work counts as this row's only if its function or a parameter
    is named after this table, and after none of the others.
    """
    work = await work_with_key(desk, app, key)
    code, node = apps_among(desk.sources.services)[app], desk.sources.services[app]
    others = []
    for name, definition in code.tables.items() if work else ():
        has_plain_key = len(definition.key) == 1 and not set(key_names(definition)).intersection(
            definition.private_names
        )
        if name != table and has_plain_key and (await row_page(node, name, "", [key], start=b"", limit=1)).rows:
            others.append(name)
    if not others:
        return work, SharedKey([], [])

    def is_own(found: Found) -> bool:
        function = code.queued.get(found.function) or code.commands.get(found.function)
        names = [found.function, *(function.signature.parameters if function else ())]
        return [each for each in (table, *others) if _mentions(names, each)] == [table]

    return [each for each in work if is_own(each)], SharedKey(others, [each for each in work if not is_own(each)])


def spellings_of(table: str) -> Iterator[list[str]]:
    """Yield the lower-case words of a table's name, in the singular and in its possible plurals."""
    *first, last = _words(table) or [table]
    for each in last, f"{last}s", f"{last}es", f"{last.removesuffix('y')}ies":
        yield [*first, each]


def _mentions(names: list[str], table: str) -> bool:
    text = f" {' | '.join(' '.join(_words(name)) for name in names)} "
    return any(f" {' '.join(words)} " in text for words in spellings_of(table))


def _words(name: str) -> list[str]:
    return [each.lower() for each in _WORD.findall(name)]


async def work_with_key(desk: Desk, app: str, key: str) -> list[Found]:
    """Return all work with a key, the failed work first."""
    work = [*await timers_with_key(desk, app, key), *await _jobs_and_runs(desk, app, key)]
    return sorted(work, key=lambda each: not each.has_failed)


async def timers_with_key(desk: Desk, app: str, key: str, *, command: str = "") -> list[Found]:
    """Return the failed timers with a key, of one command or of all."""
    if not key:
        return []
    failed = await failed_timers(desk.sources.services[app], TimerFilter(command, key, limit=ROWS_PAGE))
    return [timer_result(app, each) for each in failed.items]


async def _jobs_and_runs(desk: Desk, app: str, key: str) -> list[Found]:
    """Return the jobs and runs with a key, also of functions that a rollback has removed."""
    sources = desk.sources
    if not key or app not in sources.jobs:
        return []
    ids = [each.id_for(Options(key=key)) for each in apps_among(sources.services)[app].queued.values()]
    for job_state, run_state in (None, None), (JobState.FAILED, State.STUCK):
        jobs = (await sources.ask_jobs(app, ListJobs(state=job_state), JobPage)).items
        runs = await sources.list_runs(app, state=run_state, after="", missing=[])
        ids += [each.id for each in (*runs, *jobs) if each.id.partition(":")[2] == key_text(key)]
    return [each for id_ in dict.fromkeys(ids) for each in await work_with_id(desk, app, id_)]
