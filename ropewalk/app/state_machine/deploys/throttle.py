"""The pauses between the steps of a background pass, which leave the event loop to callers.

Without them each record would carry a step, and a command that spans partitions would wait for many. Pauses begin
so short that writing the step's record fills them. They grow while the loop is nearly saturated, where calls would
queue without bound, and shrink again while it has time left.

Checked by: tests/app/state_machine/deploys/test_large_deploys.py
"""

import asyncio
from collections.abc import Callable
from math import inf
from time import monotonic, thread_time
from typing import Final

from ropewalk.app.database.store.schema import Schema, TableSchema
from ropewalk.observability.function_meters import FunctionMeters

_PAUSE_FACTOR: Final = 2
"""A pause in multiples of its step. Applying the step's record takes a part of it."""

_PAUSE_MAX_S: Final = 0.05
"""A pause also delays timers. So backoff repeats a pause, with a record in between."""

_UTILIZATION_MAX: Final = 0.85
"""The share of time that the loop's thread may use before pauses grow. Below it, they shrink."""

_SATURATED: Final = 0.95
"""The share above which callers fill all pauses. Those double, until they have their length without backoff."""

_WINDOW_S: Final = 0.1
"""The time over which utilization is measured, for each change by `_BACKOFF_STEP`."""

_BACKOFF_STEP: Final = 1.25

_BACKOFF_MIN: Final = 1 / 8
"""The first backoff, and the least. A call takes several turns of the loop, which should not each wait for a step."""

_BACKOFF_MAX: Final = 8.0
"""The limit on the growth of pauses, so that a pass ends under any load."""

_BUSY_S: Final = 0.05
"""An app counts as idle if no call has ended for this long."""

PARTITIONS_PER_LOOP: Final = 4
"""At most this many partitions are assumed to share an event loop."""


class PassThrottle:
    """One partition's pauses. An idle app has none."""

    def __init__(
        self,
        meters: FunctionMeters,
        clock: Callable[[], float] = monotonic,
        cpu_clock: Callable[[], float] = thread_time,
    ) -> None:
        self._meters = meters
        self._clock = clock
        self._cpu_clock = cpu_clock
        self._backoff = _BACKOFF_MIN
        self._window: tuple[float, float] | None = None
        """Both clocks at the start of the current measurement."""
        self._steps_s = self._steps_cpu_s = 0.0
        """The time of the steps in that measurement, by both clocks."""
        self._calls = 0
        self._called_s = -inf
        self._began_s = self._began_cpu_s = 0.0
        self._pause_s = 0.0
        self._resumes_s = 0.0

    @property
    def pause_ns(self) -> int:
        """The remaining pause, up to its length without backoff. It is 0 if a step may begin."""
        return max(0, round(min(self._resumes_s - self._clock(), self._pause_s) * 1e9))

    def begin_step(self) -> None:
        """Start timing a step."""
        self._began_s = self._clock()
        self._began_cpu_s = self._cpu_clock()

    def end_step(self, schema: Schema, table: str, partitions: int, *, is_awaited: bool = False) -> None:
        """Begin a pause, unless callers may be waiting for one of the table's indexes.

        A pass that `is_awaited`, such as by a split, doesn't back off.
        """
        now_s = self._clock()
        calls = sum(each.returned + each.refused for each in self._meters.by_key.copy().values())
        if calls != self._calls:
            self._calls = calls
            self._called_s = now_s
        pauses = now_s - self._called_s < _BUSY_S and _has_ready_indexes(schema.tables[table])
        if not pauses:
            self._backoff = _BACKOFF_MIN
            self._window = None
            return
        self._adjust_backoff(now_s)
        # Tables are migrated one after another, so this pass also delays the others.
        if is_awaited or any(map(_may_block_calls, schema.tables.values())):
            self._backoff = min(self._backoff, 1.0)
        pause_s = (now_s - self._began_s) * _PAUSE_FACTOR * min(partitions, PARTITIONS_PER_LOOP)
        self._pause_s = min(pause_s, _PAUSE_MAX_S)
        self._resumes_s = now_s + self._pause_s * self._backoff

    def _adjust_backoff(self, now_s: float) -> None:
        cpu_s = self._cpu_clock()
        self._steps_s += now_s - self._began_s
        self._steps_cpu_s += cpu_s - self._began_cpu_s
        if self._window is not None:
            began_s, began_cpu_s = self._window
            if now_s - began_s < _WINDOW_S:
                return
            utilization = (cpu_s - began_cpu_s) / (now_s - began_s)
            # Under a CPU quota, or beside other threads, the loop can't use more of a core than its steps get.
            has_room = utilization * self._steps_s < _UTILIZATION_MAX * self._steps_cpu_s
            if utilization > _SATURATED and self._backoff < 1:
                self._backoff = min(self._backoff * 2, 1.0)
            elif utilization > _UTILIZATION_MAX:
                self._backoff = min(self._backoff * _BACKOFF_STEP, _BACKOFF_MAX)
            elif has_room or self._backoff > 1:
                self._backoff = max(self._backoff / _BACKOFF_STEP, _BACKOFF_MIN)
            else:
                self._backoff = min(self._backoff * _BACKOFF_STEP, 1.0)
        self._window = now_s, cpu_s
        self._steps_s = self._steps_cpu_s = 0.0


def _has_ready_indexes(table: TableSchema) -> bool:
    return all(each.is_ready for each in table.indexes.values())


def _may_block_calls(table: TableSchema) -> bool:
    """Return True if some calls must wait for the end of a table's pass."""
    backfill = table.backfill
    if backfill is None or backfill.retry_ns is not None or table.is_unknown:
        return False
    migrates_history = backfill.migrates and table.history is not None
    return migrates_history or backfill.varies or table.is_moving or not _has_ready_indexes(table)


def is_on_real_loop() -> bool:
    """Return True if callers can be waiting for this thread. In virtual time, the real clock must affect no run."""
    try:
        return not hasattr(asyncio.get_running_loop(), "now_ns")
    except RuntimeError:
        return False
