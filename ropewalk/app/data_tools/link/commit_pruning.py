"""Pruning of the rows of `once_in`, by the node that runs the link.

    at a row's `check_at`, its run     the row
    can still make an attempt          is checked again in a day
    can't, for the first time          is checked again in 30 days, since a restore may bring the run back
    can't, for the second time         is deleted

Promise:    only an app whose link is delivering prunes. An empty one with the same URL would find all runs ended.
Checked by: tests/app/node/once_in/test_nodes.py
"""

import asyncio
import logging
from collections.abc import Mapping
from typing import Final, cast

from ropewalk.app.callables.calls.outbox_writers import link_schema
from ropewalk.app.callables.registry import APP_CODE, Registry
from ropewalk.app.data_tools.link.database import LinkedDatabase, open_database
from ropewalk.app.node.background.link_progress import RelayProgress
from ropewalk.coordination.jobs.client import read
from ropewalk.coordination.jobs.messages import GetJob, JobState, JobView
from ropewalk.coordination.jobs.shard_marks import shard_of, unmarked
from ropewalk.coordination.workflows.client import SUFFIX
from ropewalk.coordination.workflows.messages import FindUnfinishedRuns, GetJournal, JournalPage
from ropewalk.errors import RopewalkError, sentence
from ropewalk.host.tasks import open_tasks
from ropewalk.http.companions import ask_as, companion_of, list_all
from ropewalk.runtime.node.node import Node

LOG = logging.getLogger("ropewalk")

_EVERY_S: Final = 300.0
_LAG_MAX_S: Final = 30.0
_PAGE_ROWS: Final = 100
_PAST_ALL_ENTRIES: Final = 2**62

_DUE: Final = """
SELECT id, run, incarnation, is_workflow FROM {table} WHERE check_at <= now() ORDER BY check_at LIMIT %(limit)s"""

# Another node may have checked these rows meanwhile.
_SETTLE: Final = """
DELETE FROM {table} WHERE id = ANY (%(ended)s) AND check_at <= now() AND has_ended;
UPDATE {table} SET has_ended = true, check_at = now() + interval '30 days'
WHERE id = ANY (%(ended)s) AND check_at <= now();
UPDATE {table} SET has_ended = false, check_at = now() + interval '1 day' WHERE id = ANY (%(retryable)s)"""


async def prune_commits(url: str, node: Node, link: RelayProgress) -> None:
    """Prune at intervals until this is cancelled."""
    table = f"{link_schema(node.name)}.commits"

    def is_linked() -> bool:
        return asyncio.get_running_loop().time() - link.current_s < _LAG_MAX_S

    while True:
        await asyncio.sleep(_EVERY_S)
        if not is_linked():
            continue
        try:
            async with open_database(url) as database:
                [[has_more]] = await database.run(f"SELECT to_regclass('{table}') IS NOT NULL")
                while has_more and is_linked():
                    has_more = await _check_page(database, table, node)
        except RopewalkError as error:
            LOG.warning("The link of %s can't prune %s, and will try again. %s", node.name, table, sentence(error))


async def _check_page(database: LinkedDatabase, table: str, node: Node) -> bool:
    """Check some due rows, and return True if there may be more."""
    rows = await database.run(_DUE.format(table=table), limit=_PAGE_ROWS)
    async with open_tasks() as tasks:
        answers = {
            id_: tasks.create_task((_can_run_continue if is_workflow else _can_job_run)(node, run, incarnation))
            for id_, run, incarnation, is_workflow in rows
        }
    if rows:
        retryable = [id_ for id_, each in answers.items() if each.result()]
        gone = {id_: (run, incarnation) for id_, run, incarnation, is_workflow in rows if is_workflow}
        retryable += await _repeated_elsewhere(node, {id_: gone[id_] for id_ in gone.keys() - retryable})
        await database.run(_SETTLE.format(table=table), retryable=retryable, ended=[*answers.keys() - retryable])
    return len(rows) == _PAGE_ROWS


async def _can_job_run(node: Node, id_: str, incarnation: int) -> bool:
    # Code without jobs doesn't open the queue, but a later deploy may.
    if not cast(Registry, APP_CODE.of(node.service)).has_queue:
        return True
    job = await read(node, GetJob(id_), JobView | None)
    # An operator can retry a job in any other state.
    return job is not None and job.state is not JobState.DONE and _may_be_same(incarnation, job.incarnation)


async def _can_run_continue(node: Node, id_: str, incarnation: int) -> bool:
    if not cast(Registry, APP_CODE.of(node.service)).workflows:
        return True
    journal = companion_of(node, SUFFIX, made_by="with_workflows")
    run = await ask_as(journal, GetJournal(id_, after=_PAST_ALL_ENTRIES), JournalPage | None)
    # An operator can retry an ended run for as long as it is kept.
    return run is not None and _may_be_same(incarnation, run.incarnation)


async def _repeated_elsewhere(node: Node, rows: Mapping[bytes, tuple[str, int]]) -> list[bytes]:
    """Return the rows whose run is unfinished in another shard. After a restore, it has the rows of the lost one."""
    if not rows:
        return []
    journal = companion_of(node, SUFFIX, made_by="with_workflows")
    # The backup may be from before the shards.
    if len(journal.partitions) == 1 and not any(shard_of(run) for run, _ in rows.values()):
        return []
    query = FindUnfinishedRuns([*{unmarked(run) for run, _ in rows.values()}])
    found = await list_all(journal, query, tuple[str, int])
    return [
        id_
        for id_, (run, stored) in rows.items()
        if any(other == unmarked(run) and _may_be_same(stored, current) for other, current in found)
    ]


def _may_be_same(stored: int, current: int | None) -> bool:
    return current is None or stored in (0, current)
