"""Finds the copies of a table's rows in unfinished runs and jobs, which a repair doesn't reach.

Not given:  single values that were taken from a row, values without a stamp, and enqueued commands.
Checked by: tests/app/state_machine/repairs/test_copies.py
"""

import asyncio
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, suppress
from typing import Final

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.evolution.labels import Labeller
from ropewalk.app.database.evolution.parts import Record, inside_out, plain
from ropewalk.app.database.evolution.shapes import ARGUMENTS, Catalog
from ropewalk.app.database.evolution.stamps import decoded
from ropewalk.app.database.rows.arguments.codecs import INVALID
from ropewalk.app.database.rows.codec import MARK
from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.rows.serialization.data_keys import opened_json
from ropewalk.app.database.rows.serialization.records import RecordForm
from ropewalk.app.database.store.keys import bounded, encode_key
from ropewalk.app.state_machine.repairs.messages import RowCopies
from ropewalk.coordination.jobs.client import read
from ropewalk.coordination.jobs.messages import GetJob, JobPage, JobState, JobView, ListJobs, Stamped
from ropewalk.coordination.workflows.client import journal_page, workflows
from ropewalk.coordination.workflows.state import State, as_json
from ropewalk.core.json_layouts import decode_exactly
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.runtime.node.node import Node

_SEARCH_S: Final = 5.0


async def find_copies(node: Node, code: Registry, table: TableDefinition) -> RowCopies:
    """Search an app's unfinished work for a few seconds."""
    copies = RowCopies()
    with suppress(TimeoutError, RopewalkError):
        async with asyncio.timeout(_SEARCH_S):
            for search in _run_values, _job_values:
                async with aclosing(search(node, code)) as values:
                    async for id_, value in values:
                        copies.has_work = True
                        for key in _keys_in(value, table):
                            copies.keys.setdefault(id_, set()).add(key)
                        # Local reads never wait, and the node must go on serving.
                        await asyncio.sleep(0)
        copies.is_complete = True
    return copies


async def _run_values(node: Node, code: Registry) -> AsyncGenerator[tuple[str, Stamped]]:
    for state in (State.RUNNING, State.PAUSED, State.STUCK, State.COMPENSATING) if code.workflows else ():
        after = ""
        while runs := await workflows(node, state=state, after=after):
            for run in runs:
                after, cursors = run.id, [""]
                # The run may have ended meanwhile.
                with suppress(Rejected):
                    while cursors:
                        page = await journal_page(node, run.id, before=cursors.pop(), with_backlog=True)
                        cursors += filter(None, [page.next])
                        for entry in page.entries:
                            yield run.id, Stamped(entry.value_stamp and as_json(entry.value), entry.value_stamp)


async def _job_values(node: Node, code: Registry) -> AsyncGenerator[tuple[str, Stamped]]:
    for state in (JobState.WAITING, JobState.RUNNING, JobState.FAILED) if code.jobs else ():
        before: int | None = ListJobs().before
        while before is not None:
            page: JobPage = await read(node, ListJobs(state=state, before=before), JobPage)
            for each in page.items:
                if each.queue in code.jobs and (job := await read(node, GetJob(each.id, each.queue), JobView | None)):
                    yield job.id, Stamped(job.arguments, job.stamp)
            before = page.next
            await asyncio.sleep(0)


def _keys_in(value: Stamped, table: TableDefinition) -> Iterator[bytes]:
    """Yield the encoded key of each row in a value, or an empty one if it can't be read, as after its rename."""
    try:
        if not value.stamp or table.name not in (stamp := decoded(value.stamp)).app.rows.values():
            return
        value = Stamped(opened_json(value.value, ()), value.stamp)
        data, is_input = decode_exactly(value.value), stamp.root == ARGUMENTS
        labeller = Labeller(stamp, Catalog(), "", (), len(value.value), arguments=data if is_input else None)
        root = labeller.label(
            data, stamp.root, stamp.actual, None, stored=value.value.endswith(MARK) and not is_input
        )
        form = next(each for _, each in table.codec.paths if isinstance(each, RecordForm))
        for part in inside_out(root):
            if isinstance(part, Record) and table.name in map(stamp.app.rows.get, part.names):
                key = {
                    name: plain(part.fields[form.row_class.stored_names[name]], by_name=False) for name in table.key
                }
                yield bounded(b"".join(encode_key(form.fields[name].decode(each)) for name, each in key.items()))
    except (LookupError, RopewalkError, *INVALID):
        yield b""
