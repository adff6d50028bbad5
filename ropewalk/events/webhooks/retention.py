"""Registers webhook endpoints as readers, so that their events are retained. A receiver never slows the source.

Checked by: tests/events/test_readers.py
"""

from collections.abc import Sequence

from ropewalk.core.event_readers import ReaderMode
from ropewalk.events.webhooks.messages import State
from ropewalk.host.tasks import open_tasks
from ropewalk.runtime.calls.event_readers import (
    WEBHOOK,
    commit_cursor,
    commit_unless_forgotten,
    forget_reader,
    list_readers,
)
from ropewalk.runtime.service.handles import ServiceHandle


async def commit_endpoints(source: ServiceHandle, states: Sequence[State]) -> None:
    """Make a service's webhook readers agree with its endpoints. A disabled one that was forgotten stays so."""
    endpoints = {WEBHOOK + each.endpoint.endpoint: each for each in states}
    for partition in source.partitions:
        known = [each.reader for each in await list_readers(partition) if each.reader.startswith(WEBHOOK)]
        async with open_tasks() as tasks:
            for name in known:
                if name not in endpoints:
                    tasks.create_task(forget_reader(partition, name))
            for name, state in endpoints.items():
                through, mode = state.progress.after.get(partition.log_name, 0), ReaderMode.RETAINS
                if state.endpoint.disabled_because:
                    tasks.create_task(commit_unless_forgotten(partition, name, through, mode=mode))
                else:
                    tasks.create_task(commit_cursor(partition, name, through, mode=mode, rewinds=True))
