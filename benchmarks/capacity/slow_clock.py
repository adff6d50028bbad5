"""The clock of the measured processes, and the counters that they share with the benchmark in the same file."""

import mmap
import os
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path

from benchmarks.servers.debian import program

_SINCE_NS, _FACTOR, _CHECKPOINTS, _FIRST_COUNTER = range(4)
_COUNTERS = 1 << 22
"""One for each possible process id. The file is sparse."""


class SlowClock:
    """A shared file. Processes with its `environment` run on the real clock until `slow_down`."""

    def __init__(self, path: Path) -> None:
        with path.open("r+b") as file:
            self._cells = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        self.environment = {"SLOW_CLOCK": str(path), "LD_PRELOAD": str(path.with_suffix(".so"))}

    @classmethod
    def create(cls, folder: Path) -> SlowClock:
        """Create the file, and compile the library that reads it."""
        path, source = folder / "clock", Path(__file__).with_suffix(".c")
        compiler = program("cc", package="gcc")
        subprocess.run([compiler, "-O2", "-shared", "-fPIC", "-o", path.with_suffix(".so"), source], check=True)
        with path.open("wb") as file:
            file.truncate(8 * (_FIRST_COUNTER + _COUNTERS))
        return cls(path)

    @property
    def factor(self) -> int:
        """The real seconds in a second of this clock."""
        return self._cells[_FACTOR] or 1

    def slow_down(self, factor: int) -> None:
        """Set the factor, once."""
        self._cells[_FACTOR] = factor
        self._cells[_SINCE_NS] = time.monotonic_ns()

    @property
    def checkpoints(self) -> int:
        """The number of checkpoints that were requested of every replica."""
        return self._cells[_CHECKPOINTS]

    def request_checkpoints(self) -> None:
        """Have every replica write a checkpoint after its next record."""
        self._cells[_CHECKPOINTS] += 1

    def count_end(self) -> None:
        """Count a job, a run or a client's call that has ended in this process."""
        self._cells[_FIRST_COUNTER + os.getpid()] += 1

    def ends_in(self, pids: Iterable[int]) -> int:
        """Return the sum of these processes' counts."""
        return sum(self._cells[_FIRST_COUNTER + pid] for pid in pids)


def inherited_clock() -> SlowClock | None:
    """Return the clock that this process was started on, if any."""
    path = os.environ.get("SLOW_CLOCK")
    return SlowClock(Path(path)) if path else None
