"""Servers in processes of their own, and the processor time that they use."""

import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

_ROOT = Path(__file__).parents[2]


@contextmanager
def running(command: Sequence[str], *, stdout: int) -> Iterator[subprocess.Popen[bytes]]:
    """Run a command until the block ends."""
    with subprocess.Popen(command, stdout=stdout, cwd=_ROOT) as process:
        try:
            yield process
        finally:
            process.terminate()


def processor_s(pid: int) -> float:
    """Return the processor time that a process has used."""
    # The clock's id as `clock_getcpuclockid` computes it. /proc counts only in steps of 10 ms.
    return time.clock_gettime(~pid << 3 | 2)


def main_thread_s(pid: int) -> float:
    """Return the processor time of a process's main thread. While that runs, the figure lags by up to a tick."""
    return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e9


def children_of(pid: int) -> list[int]:
    """Return the processes that a process's main thread has started."""
    return [*map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]
