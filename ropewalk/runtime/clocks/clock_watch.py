"""Monitoring of a node's clock, which compares it with other nodes' clocks and reports jumps.

Clocks are compared before the node leads anything, every second while it ignores a jump, and otherwise twice a
minute.

Checked by: tests/runtime/clocks/test_guarded_clock.py
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import count
from typing import Final

import msgspec

from ropewalk.errors import RopewalkError
from ropewalk.host.tasks import background_tasks
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.clocks.guarded_clock import GuardedClock

LOG = logging.getLogger("ropewalk")

_CLOCKS: Final = "clocks"
_CHECK_S: Final = 1.0
_CHECKS_A_COMPARISON: Final = 30

_ANSWER_S: Final = 0.15
"""How long to wait for other nodes' clock readings.

It delays every start, and exceeds the latency between regions.
"""


class ClockWatch:
    """The clock monitor of one node. Without an RPC transport, it compares with no other nodes."""

    def __init__(self, name: str, clock: GuardedClock, switchboard: RpcTransport | None) -> None:
        self._name = name
        self._clock = clock
        self._switchboard = switchboard

    def warnings(self) -> Iterator[str]:
        """Yield a warning while a jump of the system clock is being ignored."""
        self._clock()
        if self._clock.ignored_ns:
            yield (
                f"The clock of {self._name} is {duration_text(self._clock.ignored_ns)} ahead, and the node ignores "
                "that. Check the machine's clock and NTP. The node follows the clock when most nodes have the same "
                f"time, or after at most {self._clock.wait_max_s} s unless most nodes have an earlier time."
            )

    @asynccontextmanager
    async def running(self, *, logs: bool = True) -> AsyncIterator[None]:
        """Compare the clocks, then keep monitoring until the block ends.

        Set `logs` on only one monitor per process.
        """
        async with AsyncExitStack() as stack:
            if self._switchboard is not None:
                await stack.enter_async_context(self._switchboard.answering(_CLOCKS, self._answer))
            await self._compare(is_starting=True)
            async with background_tasks(self._watch(logs=logs)):
                yield

    async def _watch(self, *, logs: bool) -> None:
        was_ignored = False
        for checks in count():
            warning = next(self.warnings(), None)
            if logs and warning is not None and not was_ignored:
                LOG.warning("%s", warning)
            elif logs and warning is None and was_ignored:
                LOG.warning("%s follows its clock again: the jump was undone or confirmed.", self._name)
            was_ignored = warning is not None
            await asyncio.sleep(_CHECK_S)
            # A node that was too busy to answer at the start is asked again at once.
            if was_ignored or checks % _CHECKS_A_COMPARISON == 0:
                await self._compare()

    async def _compare(self, *, is_starting: bool = False) -> None:
        if self._switchboard is None:
            return
        with suppress(RopewalkError):
            leads_ns = await clock_leads_ns(self._name, self._clock, self._switchboard, wait_s=_ANSWER_S)
            self._clock.compare(list(leads_ns.values()), is_starting=is_starting)

    async def _answer(self, _: bytes) -> bytes:
        return msgspec.json.encode((self._name, self._clock.system_ns()))


async def clock_leads_ns(
    name: str, clock: GuardedClock, switchboard: RpcTransport, *, wait_s: float
) -> Mapping[str, int]:
    """Return a lower bound on how far the system clock is ahead of each other node's.

    The result is empty if the system clock was set during the measurement.
    """
    loop = asyncio.get_running_loop()
    before_ns, before_s = clock.system_ns(), loop.time()
    answers = await switchboard.gather(_CLOCKS, b"", wait_s=wait_s)
    if abs((clock.system_ns() - before_ns) / 1e9 - (loop.time() - before_s)) > 1:
        return {}
    times_ns = dict(msgspec.json.decode(each, type=tuple[str, int]) for each in answers)
    return {other: before_ns - time_ns for other, time_ns in times_ns.items() if other != name}


def duration_text(duration_ns: int) -> str:
    """Format a duration in days, hours, minutes or seconds: the largest unit that gives at least 2."""
    seconds = duration_ns / 1e9
    for unit, unit_s in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * unit_s:
            return f"{seconds / unit_s:.0f} {unit}"
    return f"{seconds:.0f} s"
