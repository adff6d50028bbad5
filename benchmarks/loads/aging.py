"""The harness of the `age-*` rows: a system under a steady load and a moved clock, at ten times an age against once.

A row describes its load as a `Workload`, and returns `compare_ages(setting, workload)`:

    @asynccontextmanager
    async def _open(folder: Path, clock_ns: Callable[[], int]) -> AsyncIterator[Step]:
        async with open_node(service, open_engine(f"sqlite:{folder}"), clock_ns=clock_ns) as node:
            yield partial(_place_orders, node)

The system runs for ten ages without a restart, with a limit of 256 descriptors. Caches and logs fill and empty, so
each age counts with the peak of its samples. A second system then runs for one age. Both are restarted in turn, to
time their starts and some more steps. Times are processor time, which other programs disturb little.

Checked by: tests/benchmarks/test_aging.py
"""

import asyncio
import ctypes
import gc
import os
import resource
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple
from unittest.mock import patch

import msgspec

from benchmarks.harness.environment import resident_mb
from benchmarks.measures import Measure, Result, Setting

_AGES: Final = 10
_DESCRIPTORS_MAX: Final = 256
_SAMPLES_PER_AGE: Final = 4
_GROWTH_MAX: Final = 1.5
_DISK_GROWTH_MAX: Final = 1.2
"""The peak of the last five ages against that of the first five. Data that is never deleted gives 2."""

_system_ns: Final = time.time_ns

Step = Callable[[int], Awaitable[object]]
"""A function that does the step with this number, and raises if the system refuses it. Step 0 also does any setup."""


class Workload(msgspec.Struct, frozen=True, kw_only=True):
    """A system and its steady load."""

    system: str
    unit: str
    """The operations, in the plural: "orders"."""
    open: Callable[[Path, Callable[[], int]], AbstractAsyncContextManager[Step]]
    """Starts the system in this process, with all its data in a folder, and with a clock for `open_node`."""
    steps: int
    """The steps of one age."""
    operations_per_step: int = 1
    step_s: float
    """How far the clock moves before each step. `time.time` and `time.time_ns` move too; asyncio's clock doesn't."""
    has_retention: bool = False
    """True if a retention period is set, so that the disk must stay level."""


class _Usage(NamedTuple):
    descriptors: float
    maps: float
    memory_mb: float
    disk_mb: float


class _Instance:
    """One data folder of the system, with its own clock and its timings."""

    def __init__(self, workload: Workload, folder: Path) -> None:
        folder.mkdir()
        self._workload, self._folder, self._steps_done = workload, folder.resolve(), 0
        self.starts_ms: list[float] = []
        self.operations_ms: list[float] = []

    async def age(self, ages: int, steps: int, tell: Callable[[str], None]) -> list[_Usage]:
        """Run for some ages, and return the peak usage of each."""
        peaks = []
        with self._moved_clock():
            async with self._workload.open(self._folder, self._now_ns) as step:
                for age in range(1, ages + 1):
                    samples = []
                    for sample in range(_SAMPLES_PER_AGE):
                        await self._run(step, (steps + sample) // _SAMPLES_PER_AGE)
                        samples.append(_usage(self._folder))
                    peaks.append(_peak(samples))
                    tell(f"age {age} of {ages}: {peaks[-1]}")
        return peaks

    async def time_restart(self, steps: int) -> None:
        """Time a start, and some more steps after one that warms up."""
        gc.collect()
        with self._moved_clock():
            began_s = time.process_time()
            async with self._workload.open(self._folder, self._now_ns) as step:
                self.starts_ms.append((time.process_time() - began_s) * 1e3)
                await self._run(step, 1)
                began_s = time.process_time()
                await self._run(step, steps)
                operations = steps * self._workload.operations_per_step
                self.operations_ms.append((time.process_time() - began_s) * 1e3 / operations)

    async def _run(self, step: Step, count: int) -> None:
        for _ in range(count):
            self._steps_done += 1
            await step(self._steps_done - 1)

    def _now_ns(self) -> int:
        return _system_ns() + round(self._steps_done * self._workload.step_s * 1e9)

    @contextmanager
    def _moved_clock(self) -> Iterator[None]:
        with patch("time.time_ns", self._now_ns), patch("time.time", lambda: self._now_ns() / 1e9):
            yield


def compare_ages(setting: Setting, workload: Workload) -> Result:
    """Measure descriptors, memory maps, memory, the start, one more operation and the disk."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (_DESCRIPTORS_MAX, limits[1]))
    try:
        return Result(asyncio.run(_measures(setting, workload)))
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


async def _measures(setting: Setting, workload: Workload) -> list[Measure]:
    steps = setting.scale.count(workload.steps)
    young, old = (_Instance(workload, setting.folder / name) for name in ("young", "old"))
    peaks = await old.age(_AGES, steps, setting.tell)
    await young.age(1, steps, setting.tell)
    for _ in range(setting.scale.rounds):
        for instance in (young, old):
            await instance.time_restart(max(1, steps // 20))
    first, last = peaks[0], peaks[-1]
    title = f"{workload.system} after {_AGES * workload.steps * workload.operations_per_step:,} {workload.unit}"

    def growth(what: str, once: float, tenfold: float) -> Measure:
        details = {"at a tenth": once, "at the end": tenfold}
        return Measure(f"{title}: {what}, against a tenth", "more", tenfold - once, False, 0, details=details)

    def slowdown(what: str, once: Sequence[float], tenfold: Sequence[float]) -> Measure:
        details = {"ms at a tenth": median(once), "ms at the end": median(tenfold)}
        ratio = median(tenfold) / median(once)
        return Measure(f"{title}: {what}, against a tenth", "times", ratio, False, _GROWTH_MAX, details=details)

    return [
        growth("descriptors", first.descriptors, last.descriptors),
        growth("memory maps of data files", first.maps, last.maps),
        Measure(
            f"{title}: memory, against a tenth",
            "times",
            last.memory_mb / first.memory_mb,
            more_is_better=False,
            must=_GROWTH_MAX,
            details={"MB at a tenth": first.memory_mb, "MB at the end": last.memory_mb},
        ),
        slowdown("processor time of a start", young.starts_ms, old.starts_ms),
        slowdown("processor time of one more", young.operations_ms, old.operations_ms),
        Measure(
            f"{title}: disk, against the first half",
            "times",
            _peak(peaks[_AGES // 2 :]).disk_mb / _peak(peaks[: _AGES // 2]).disk_mb,
            more_is_better=False,
            must=_DISK_GROWTH_MAX if workload.has_retention else None,
            details={"MB at a tenth": first.disk_mb, "MB at the end": last.disk_mb},
            note="with a retention period" if workload.has_retention else "without a retention period",
        ),
    ]


def _peak(samples: Sequence[_Usage]) -> _Usage:
    return _Usage(*map(max, zip(*samples, strict=True)))


def _usage(folder: Path) -> _Usage:
    gc.collect()
    # glibc keeps freed memory, which would count as used.
    with suppress(AttributeError):
        ctypes.CDLL(None).malloc_trim(0)
    disk_bytes = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                disk_bytes += Path(parent, name).stat().st_size
    maps = Path("/proc/self/maps").read_text().count(f"{folder}/")
    return _Usage(len(os.listdir("/proc/self/fd")), maps, resident_mb()["anonymous_mb"], disk_bytes / 1e6)
