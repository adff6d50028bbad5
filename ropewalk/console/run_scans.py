"""Counts and lists of the runs of each workflow. The indexes of runs have only their states, so these are scans.

Promise:    a result that a limit has cut short says so.
Checked by: tests/console/test_many_runs.py
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ropewalk.console.cached_reads import Reads
from ropewalk.console.formatting import number
from ropewalk.console.limits import FAILED_RUNS_LOOKED_MAX, ROWS_PAGE, RUNS_LOOKED_MAX
from ropewalk.coordination.workflows.limits import RUNS_PAGE_MAX
from ropewalk.coordination.workflows.messages import Listed, ListNewest
from ropewalk.coordination.workflows.state import State
from ropewalk.errors import RopewalkError
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.scatter_gather import ask_each


class RunGroup(msgspec.Struct, frozen=True):
    """The stuck, or the retrying, runs of one workflow. There may be others if it `has_more`.

    `oldest` has waited longest, and `latest_ns` is when the last one joined. `by_step` counts them by the function
    of their failed step.
    """

    service: str
    oldest: Listed
    count: int = 1
    latest_ns: int = 0
    by_step: Mapping[str, int] = {}
    has_more: bool = False

    @property
    def counted(self) -> str:
        """The number of runs and their workflow: `120 runs of order`."""
        return f"{number(self.count)}{' or more' * self.has_more} runs of {self.oldest.workflow}"


class RunPage(NamedTuple):
    """Runs, newest first, and the cursor after which more may follow. That is empty at the end."""

    runs: Sequence[Listed]
    next: str = ""


async def run_groups(reads: Reads, service: str, journal: Node, query: ListNewest) -> list[RunGroup]:
    """Return a group for each workflow that has runs among those of a query, the longest waiting first."""

    def grouped(page: RunPage) -> list[RunGroup]:
        workflows: dict[str, list[Listed]] = defaultdict(list)
        for run in sorted(page.runs, key=lambda each: each.since_ns):
            workflows[run.workflow].append(run)
        groups = []
        for runs in workflows.values():
            by_step = Counter(each.failed_function for each in runs)
            groups.append(RunGroup(service, runs[0], len(runs), runs[-1].since_ns, by_step, bool(page.next)))
        return groups

    return await _scan(reads, journal, query, grouped, missing=[])


async def runs_of_workflow(
    reads: Reads, journal: Node, query: ListNewest, workflow: str, *, step: str = "", missing: list[str]
) -> RunPage:
    """Return a page of one workflow's runs among those of a query, optionally those that failed at a `step`."""

    def selected(page: RunPage) -> RunPage:
        runs = [each for each in page.runs if each.workflow == workflow and each.has_failed_at(step)]
        if len(runs) > ROWS_PAGE:
            return RunPage(runs[:ROWS_PAGE], runs[ROWS_PAGE - 1].cursor)
        return RunPage(runs, page.next)

    return await _scan(reads, journal, query, selected, variant=(workflow, step), missing=missing)


async def _scan[R](
    reads: Reads,
    journal: Node,
    query: ListNewest,
    summarize: Callable[[RunPage], R],
    *,
    variant: tuple[str, ...] = (),
    missing: list[str],
) -> R:
    """Summarize all runs of a query, up to a limit. `variant` tells apart the cached summaries of one query."""
    query = replace(query, limit=RUNS_PAGE_MAX)
    looked_max = FAILED_RUNS_LOOKED_MAX if query.retrying or query.state is State.STUCK else RUNS_LOOKED_MAX
    first = await reads.rows(journal, query, Listed, missing)
    if len(first) < query.limit:
        return summarize(RunPage(sorted(first, key=lambda each: each.cursor)))

    async def of_partition(partition: int) -> RunPage:
        runs: list[Listed] = []
        after = query.after
        while len(runs) < looked_max:
            try:
                rows: list[Listed] = await reads.ask(journal, partition, replace(query, after=after), list[Listed])
            except RopewalkError:
                return RunPage(runs, after if runs else "")
            runs += rows
            if len(rows) < query.limit:
                return RunPage(runs)
            after = rows[-1].cursor
            # A read of this node's replica doesn't suspend, and callers are waiting.
            await asyncio.sleep(0)
        return RunPage(runs, after)

    async def of_all() -> R:
        pages = await ask_each(journal.partitions, of_partition)
        # Beyond it, some partition's runs are unknown.
        end = min((page.next for page in pages if page.next), default="")
        runs = [run for page in pages for run in page.runs if not end or run.cursor <= end]
        return summarize(RunPage(sorted(runs, key=lambda each: each.cursor), end))

    return await reads.scan((journal.name, query, variant), of_all)
