"""One ping for all idle partitions that another process leads, so that their replicas can sleep.

    follower's process ── ping: bank/0, bank/3, bank/6? ──► leader's process
                       ◄───────── positions 17, 4, none ───

A follower sleeps once the leader has confirmed its position. It is woken when a shared ping fails, or reports another
position or none. It then reads the log and pings for itself, by the rules of `ropewalk.runtime.partition.election`.

An idle leader sleeps while its process is pinged steadily. After a gap it may have been cut off and replaced, so it
polls its log again. Both are also woken by the log's announcements.

Promise:    a sleeping follower learns of a dead, silent or stopped leader as soon as with pings of its own.
Checked by: tests/runtime/partition/test_leader_watch.py
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf
from typing import Final, Protocol

from ropewalk.core.chain import Position
from ropewalk.core.partition import Partition
from ropewalk.errors import OutcomeUnknown, RopewalkError
from ropewalk.host.tasks import open_tasks
from ropewalk.runtime.partition.election import PING_NS

LEADER_SLEEP_S: Final = 30.0
"""How long an idle leader sleeps before it reads its log anyway: it may have missed its successor's announcement."""

FOLLOWER_SLEEP_S: Final = 60.0

PING_S: Final = PING_NS / 1e9

_GAP_S: Final = 0.4
"""A time without pings that is almost long enough for a takeover."""

_STEADY_S: Final = 2.0
"""How long leaders keep polling after a gap, while the log's servers catch up."""


class PingedLeader(Protocol):
    """A partition's leader in another process."""

    async def ping(self, logs: Sequence[str] = ()) -> Sequence[Position | None]:
        """Return the position of each of `logs` that the leader's process leads, and None for the others.

        Raises NotAccepted if there is no leader, and OutcomeUnknown on timeout.
        """
        ...

    def note_silence(self) -> None:
        """Note that a ping to the leader's process has timed out."""
        ...


@dataclass(slots=True)
class SleepingFollower:
    """A follower that relies on the shared ping."""

    leader: PingedLeader
    position: Position
    wake: Callable[[], None]
    silent_since_s: float | None = None
    """When the shared ping began, if it has timed out."""


class LeaderWatch:
    """Both ends of one process's shared pings. No replica sleeps unless `run` is running."""

    def __init__(self) -> None:
        self.is_running = False
        self._now_s = asyncio.get_running_loop().time
        self._followers: dict[bytes, dict[str, SleepingFollower]] = {}
        """The sleeping followers, by their leader's process and their log."""
        self._led: dict[str, tuple[Partition, Callable[[], None]]] = {}
        self._pinged_s, self._steady_from_s = -inf, inf
        self._is_needed = asyncio.Event()

    async def run(self) -> None:
        """Ping the sleeping followers' leaders, and watch for a gap in the pings of others, until cancelled."""
        self.is_running = True
        try:
            await self._watch()
        finally:
            self.is_running = False
            for followers in self._followers.values():
                for follower in followers.values():
                    follower.wake()

    async def _watch(self) -> None:
        pings: dict[bytes, asyncio.Task[None]] = {}
        async with open_tasks() as tasks:
            while await self._is_needed.wait():
                await asyncio.sleep(PING_S)
                self._check_gap()
                pings = {process: task for process, task in pings.items() if not task.done()}
                for process in self._followers:
                    if process not in pings:
                        pings[process] = tasks.create_task(self._ping(process))
                if not self._followers and self._steady_from_s == inf:
                    self._is_needed.clear()

    # For followers.

    @contextmanager
    def sleeping(self, process: bytes, log_name: str, follower: SleepingFollower) -> Iterator[None]:
        """Include a follower in the pings to its leader's process until the block ends."""
        followers = self._followers.setdefault(process, {})
        followers[log_name] = follower
        self._is_needed.set()
        try:
            yield
        finally:
            del followers[log_name]
            if not followers:
                del self._followers[process]

    async def _ping(self, process: bytes) -> None:
        if not (followers := dict(self._followers.get(process, {}))):
            return
        began_s = self._now_s()
        try:
            positions = await next(iter(followers.values())).leader.ping([*followers])
        except RopewalkError as error:
            for follower in self._followers.get(process, {}).values():
                if isinstance(error, OutcomeUnknown):
                    follower.silent_since_s = began_s
                follower.wake()
            return
        for follower, position in zip(followers.values(), positions, strict=True):
            if position != follower.position:
                follower.wake()

    # For leaders.

    @contextmanager
    def leading(self, log_name: str, partition: Partition, wake: Callable[[], None]) -> Iterator[None]:
        """Report a partition's position to pings until the block ends. `wake` is called after a gap in them."""
        self._led[log_name] = partition, wake
        try:
            yield
        finally:
            del self._led[log_name]

    def answer_ping(self, logs: Sequence[str]) -> list[Position | None]:
        """Return the position of each log that this process leads, and None for the others."""
        self._check_gap()
        self._pinged_s = self._now_s()
        self._steady_from_s = min(self._steady_from_s, self._pinged_s + _STEADY_S)
        self._is_needed.set()
        return [self._led[log][0].applied.position if log in self._led else None for log in logs]

    def is_pinged_steadily(self) -> bool:
        """Return True if this process's idle leaders may sleep."""
        return self.is_running and self._now_s() >= self._steady_from_s

    def _check_gap(self) -> None:
        if self._now_s() - self._pinged_s > _GAP_S:
            if self.is_pinged_steadily():
                for _, wake in self._led.values():
                    wake()
            self._steady_from_s = inf
