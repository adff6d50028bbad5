"""Barriers that keep due work from overtaking the answers and cancellations of acknowledged commands.

Those leave through outboxes, so after an outage they arrive later than the timers that became due meanwhile.

Promise:    a wait times out only after all answers that were acknowledged before its deadline have arrived. That
            includes the answers of event handlers, within the limits of `event_progress`.
Not given:  that a cancellation arrives before its job starts, if it can't be delivered for `_START_WAIT_S`.
Checked by: tests/app/callables/workflows/test_deadlines.py, tests/app/node/background/test_event_deadlines.py
"""

import asyncio
from collections.abc import Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Final, cast

from msgspec.structs import replace

from ropewalk.app.callables.registry import APP_CODE, Registry
from ropewalk.app.node.background.event_progress import WAIT_MAX_S, source_count, wait_for_events
from ropewalk.app.node.background.link_progress import wait_for_linked_calls
from ropewalk.app.node.background.message_barrier import wait_for_messages
from ropewalk.coordination.workflows.overdue import stall_finding
from ropewalk.errors import RopewalkError
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.replicas.partition_count import is_app
from ropewalk.runtime.service.handles import ServiceHandle

_START_WAIT_S: Final = 5.0
"""Longer than the longest pause between two deliveries. A partition that is down must not prevent a start."""


async def wait_for_answers(node: ServiceHandle, journal: ServiceHandle) -> None:
    """Wait until a journal has all that commands have sent so far. A run's owner may have to relay it."""
    apps = [each for each in cast(Node, node).colocated.values() if is_app(each.service)]
    subscribers = [each for each in apps if source_count(cast(Registry, APP_CODE.of(each.service)))]
    wait_for_mail = partial(wait_for_messages, cast(Node, node), [journal])
    # Partition 0 passes answers on to the journal's shards.
    hops = 2 if len(journal.partitions) == 1 else 3
    if not subscribers:
        await _wait_for_links(apps)
        await wait_for_mail(hops=hops)
        return
    with _reporting_stall(journal):
        # To the wait for events, a partition that is down would look like a backlog.
        await wait_for_mail(hops=1)
        await _wait_for_links(apps)
    await wait_for_events(subscribers)
    with _reporting_stall(journal):
        await wait_for_mail(hops=hops)


async def _wait_for_links(apps: Sequence[Node]) -> None:
    for app in apps:
        await wait_for_linked_calls(app)


def _reporting_stall(journal: ServiceHandle) -> AbstractContextManager[None]:
    """Report a block that stalls. The journal's own finding comes `events_wait_s` later, since it knows no cause."""
    attention = journal.cluster.attention
    finding = replace(stall_finding(journal.name), since_ns=attention.now_ns())
    return attention.watching(lambda: [finding])


def events_wait_s(code: Registry) -> int:
    """Return how long the timeouts of an app may wait for events without any fault."""
    return WAIT_MAX_S if any(map(source_count, [code, *code.colocated.values()])) else 0


async def wait_for_cancellations(node: Node) -> None:
    """Hold a node's start until its jobs and runs have the earlier messages. A split queue passes them on."""
    names = f"{node.name}-jobs", f"{node.name}-workflows"
    with suppress(TimeoutError, RopewalkError):
        async with asyncio.timeout(_START_WAIT_S):
            await wait_for_messages(node, [own for name, own in node.companions.items() if name in names], hops=3)
