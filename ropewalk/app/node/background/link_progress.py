"""The progress of a link's relay, for timeouts that must not overtake the calls in its outbox.

Not given:  a wait for a link that has stalled, or for a transaction that is still open.
Checked by: tests/app/data_tools/link/test_deadlines.py
"""

import asyncio
import math
from contextlib import suppress
from typing import Final, cast
from weakref import WeakKeyDictionary

from ropewalk.app.callables.registry import APP_CODE, Registry
from ropewalk.app.node.background.event_delivery import wait_for_inbox
from ropewalk.app.state_machine.followed_tables.messages import stored_link
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition

_STALLED_S: Final = 30.0
_POLL_S: Final = 0.02


class RelayProgress:
    """Times of the event loop: all entries from before `current_s` are delivered, the last at `progressed_s`."""

    def __init__(self) -> None:
        self.current_s, self.progressed_s = -math.inf, asyncio.get_running_loop().time()

    def note(self) -> None:
        """Take note of progress."""
        self.progressed_s = asyncio.get_running_loop().time()

    @property
    def has_stalled(self) -> bool:
        """True if deadlines no longer wait for the link."""
        return asyncio.get_running_loop().time() >= self.progressed_s + _STALLED_S


_PROGRESS: Final = WeakKeyDictionary[LocalPartition, RelayProgress]()


def begin_progress(node: Node) -> RelayProgress:
    """Return the progress for a relay that starts on the leader of an app's first partition."""
    progress = RelayProgress()
    if (replica := replica_of(node.partitions[0])) is not None:
        _PROGRESS[replica] = progress
    return progress


async def wait_for_linked_calls(node: Node) -> None:
    """Wait until the commands that are in an app's outbox now have run. Raises NotAccepted without a leader."""
    now_s = asyncio.get_running_loop().time
    began_s = now_s()
    while True:
        waited_s = now_s() - began_s
        try:
            lag_s = await _LAG.of(node.partitions[0], None, on_leader=True)
        except NotAccepted as error:
            if isinstance(error.__cause__, Rejected):
                # The leader lacks the inspection if it runs without a link.
                return
            raise
        if lag_s is None:
            return
        if lag_s <= waited_s:
            break
        await asyncio.sleep(_POLL_S)
    if names := [*cast(Registry, APP_CODE.of(node.service)).commands]:
        # A command may wait for an index for long.
        with suppress(NotAccepted):
            await wait_for_inbox(node, names, poll_s=_POLL_S)


async def _lag_s(replica: LocalPartition, _: None) -> float | None:
    """Return the age from which all entries are delivered, or None if there is no link, or it has stalled."""
    link = stored_link(cast(AppMachine, replica.partition.machine).store)
    if not link.cursor.token or link.has_ended:
        return None
    progress, now_s = _PROGRESS.setdefault(replica, RelayProgress()), asyncio.get_running_loop().time()
    return None if progress.has_stalled else now_s - progress.current_s


_LAG: Final = Inspection("app.link_lag", _lag_s, question=None, result=float | None)
