"""One row in a process of its own, with a bound on its time.

What the row's process starts (a database, a server, a load generator) is in its process group, and ends with it.
"""

import multiprocessing
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection
from pathlib import Path

import msgspec

from benchmarks.harness.commits import ROOT
from benchmarks.measures import FULL, Result, Scale
from benchmarks.rows import Row


class Failure(msgspec.Struct, frozen=True):
    """Why a row has no result."""

    reason: str


class RunningRow:
    """A row's process, which advances one step at a time. Only its steps count towards its bound."""

    def __init__(self, pid: int, connection: Connection, bound_s: float) -> None:
        self._pid, self._connection = pid, connection
        self._bound_s = self._left_s = bound_s

    def step(self) -> str | Result | Failure:
        """Run the row until it reports progress or ends."""
        began = time.monotonic()
        try:
            self._connection.send(None)
            if not self._connection.poll(max(0.0, self._left_s)):
                return Failure(f"it took longer than {self._bound_s:g} s")
            message: str | Result = self._connection.recv()
        except EOFError, ConnectionError:
            return Failure("its process ended without a result: what it said is above")
        self._left_s -= time.monotonic() - began
        return message

    def send_signal(self, number: signal.Signals) -> None:
        """Signal the row's process and those that it has started."""
        with suppress(ProcessLookupError):
            os.killpg(self._pid, number)


def run_row(
    row: Row, scale: Scale, *, folder: Path, tell: Callable[[str], None], tree: Path = ROOT
) -> Result | Failure:
    """Run a row to its end."""
    with started_row(row, scale, folder=folder, tree=tree) as running:
        while isinstance(message := running.step(), str):
            tell(message)
        return message


@contextmanager
def started_row(row: Row, scale: Scale, *, folder: Path, tree: Path) -> Iterator[RunningRow]:
    """Start a row with the source in `tree`, in a new folder below `folder`, which is removed afterwards."""
    # Readable for others, because a database server runs as a user of its own.
    place = Path(tempfile.mkdtemp(prefix="ropewalk-bench-", dir=folder)).resolve()
    place.chmod(0o755)
    ours, theirs = multiprocessing.Pipe()
    with theirs:
        child = subprocess.Popen(
            [sys.executable, "-m", "benchmarks.row_process", str(theirs.fileno())],
            cwd=tree,
            env={**os.environ, "PYTHONPATH": str(tree)},
            pass_fds=[theirs.fileno()],
            start_new_session=True,
        )
    running = RunningRow(child.pid, ours, row.bound_s)
    try:
        ours.send((row.module, row.function, row.options, scale, place))
        yield running
    finally:
        running.send_signal(signal.SIGKILL)
        child.wait()
        ours.close()
        shutil.rmtree(place, ignore_errors=True)


def bounded_for(row: Row, scale: Scale) -> Row:
    """Return the row with a bound that allows for more or longer rounds than usual."""
    factor = max(1, scale.rounds / FULL.rounds) * max(1, scale.seconds / FULL.seconds, scale.share)
    return msgspec.structs.replace(row, bound_s=row.bound_s * factor)
