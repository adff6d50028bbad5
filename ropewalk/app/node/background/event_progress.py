"""The progress of an app's subscriptions, for timeouts that must not overtake the events that wait at a source.

A timeout asks whether all events that were published before it have been handled. The subscription then reads the
ends of its source's logs, and waits for them. Timers ask through `event_catch_up`, and only while the subscription
may be behind.

Promise:    timeouts wait at most `WAIT_MAX_S` for a backlog, and `_SILENCE_MAX_S` for a source that doesn't answer.
Not given:  a wait for a log whose delivery is refused, or for an event that is a dead letter.
Checked by: tests/app/node/background/test_event_deadlines.py
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final, NoReturn, cast
from weakref import WeakKeyDictionary

from ropewalk.app.callables.registry import Registry
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.errors import RopewalkError
from ropewalk.events.messages import Ends
from ropewalk.host.retry_loops import schedule
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition

LOG: Final = logging.getLogger("ropewalk")

WAIT_MAX_S: Final = 120

_SILENCE_MAX_S: Final = 10.0
"""After an outage of both, the source may start a little later than its subscriber."""

_CURRENT_S: Final = 5.0
"""A subscription that reaches its source's ends this quickly has no backlog."""

_SLOW_PAGE_S: Final = 0.5
_AGAIN_S: Final = 1.0
_PAUSES_S: Final = (0.002, 0.01, 0.05, 0.2)


class EventProgress:
    """One subscription's answer to timeouts. All times are the event loop's."""

    def __init__(self, app: str, source: str, may_be_behind: asyncio.Event) -> None:
        self._app, self._source, self._may_be_behind = app, source, may_be_behind
        self._now_s = asyncio.get_running_loop().time
        self._is_asked = asyncio.Event()
        self._current_s = -math.inf
        """The events that were published before this time have been handled."""
        self._silent_s: float | None = self._now_s()
        """Since when an answer of the source is outstanding, or None if none is."""
        self._behind_s: float | None = None
        """The time at which timeouts began to wait for a backlog, or None without a backlog."""
        self._has_warned = False

    def may_time_out(self, began_s: float) -> bool:
        """Return True if the events from before a time are handled, or are no longer waited for."""
        if self._current_s >= began_s:
            return True
        self._is_asked.set()
        if self._silent_s is not None and self._now_s() - self._silent_s >= _SILENCE_MAX_S:
            self._warn("doesn't answer")
        elif self._behind_s is not None and self._now_s() - self._behind_s >= WAIT_MAX_S:
            self._warn(f"has had a backlog for {WAIT_MAX_S} s")
        else:
            return False
        return True

    def note_backlog(self) -> None:
        """Take note that the subscription may no longer be current."""
        self._may_be_behind.set()

    @contextmanager
    def handling(self) -> Iterator[None]:
        """Note a backlog if the block, which waits for a page's handlers, takes long."""
        timer = asyncio.get_running_loop().call_later(_SLOW_PAGE_S, self.note_backlog)
        try:
            yield
        finally:
            timer.cancel()

    async def run(
        self, read_ends: Callable[[], Awaitable[Ends]], handle: Callable[[Ends], Awaitable[None]]
    ) -> NoReturn:
        """Catch up whenever a timeout asks, for as long as the source is connected."""
        self._note_answer()
        self.note_backlog()
        try:
            while True:
                await self._is_asked.wait()
                self._is_asked.clear()
                if not await self._catch_up(read_ends, handle):
                    self._is_asked.set()
                    await asyncio.sleep(_AGAIN_S)
        finally:
            self._note_silence()
            self.note_backlog()

    async def _catch_up(
        self, read_ends: Callable[[], Awaitable[Ends]], handle: Callable[[Ends], Awaitable[None]]
    ) -> bool:
        """Wait for the events that the source has now. Return True if that has left no backlog."""
        began_s = self._now_s()
        self._note_silence()
        # The delivery reports the errors.
        with suppress(RopewalkError):
            ends = await read_ends()
            self._note_answer()
            if self._behind_s is None:
                self._behind_s = self._now_s()
            await handle(ends)
            self._current_s = began_s
            if self._now_s() - began_s < _CURRENT_S:
                self._behind_s, self._has_warned = None, False
                return True
        return False

    def _note_silence(self) -> None:
        if self._silent_s is None:
            self._silent_s = self._now_s()

    def _note_answer(self) -> None:
        if self._silent_s is not None and self._now_s() - self._silent_s >= _SILENCE_MAX_S:
            # The source is back, and its backlog gets the whole wait.
            self._behind_s = None
        self._silent_s = None

    def _warn(self, reason: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            LOG.warning(
                "%s: timeouts no longer wait for the events of %s, which %s.", self._app, self._source, reason
            )


_PROGRESS: Final = WeakKeyDictionary[LocalPartition, list[EventProgress]]()
"""The subscriptions that run on the leader of an app's first partition."""

_BACKLOGS: Final = WeakKeyDictionary[Node, asyncio.Event]()


def backlog_signal(node: Node) -> asyncio.Event:
    """Return the event that is set when one of an app's subscriptions may have fallen behind."""
    return _BACKLOGS.setdefault(node, asyncio.Event())


@contextmanager
def tracking_progress(node: Node, source: str) -> Iterator[EventProgress]:
    """Yield the progress of a subscription, for which timeouts wait until the block ends."""
    replica = replica_of(node.partitions[0])
    running = [] if replica is None else _PROGRESS.setdefault(replica, [])
    running.append(progress := EventProgress(node.name, source, backlog_signal(node)))
    try:
        yield progress
    finally:
        running.remove(progress)


def source_count(code: Registry) -> int:
    """Return the number of an app's subscriptions for which timeouts wait."""
    return len(code.sources) + len(code.topics)


async def wait_for_events(apps: Sequence[Node]) -> bool:
    """Wait until some apps have handled the events that their sources have, and return False if that takes too long.

    Raises NotAccepted without a leader.
    """
    now_s = asyncio.get_running_loop().time
    began_s = now_s()
    for app in apps:
        pauses_s = schedule(_PAUSES_S)
        while (waited_s := now_s() - began_s) < WAIT_MAX_S:
            if await _MAY_TIME_OUT.of(app.partitions[0], waited_s, on_leader=True):
                break
            await asyncio.sleep(next(pauses_s))
    return now_s() - began_s < WAIT_MAX_S


async def _may_time_out(replica: LocalPartition, waited_s: float) -> bool:
    running, began_s = _PROGRESS.get(replica, []), asyncio.get_running_loop().time() - waited_s
    # Each one is asked, so that all catch up at once. A new leader starts its subscriptions a little later.
    answers = [each.may_time_out(began_s) for each in running]
    return all(answers) and len(running) >= source_count(cast(AppMachine, replica.partition.machine).code)


_MAY_TIME_OUT: Final = Inspection("app.may_time_out", _may_time_out, question=float, result=bool)
