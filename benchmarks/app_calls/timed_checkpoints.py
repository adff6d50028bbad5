"""`app_calls.credits`, served by a process that notes its checkpoints in the file that BENCH_CHECKPOINTS names.

Each line has a checkpoint's beginning and end by `perf_counter`, which all processes of a machine share.
"""

import os
from collections.abc import Coroutine
from pathlib import Path
from time import perf_counter
from typing import Any

from benchmarks.app_calls.credits import app
from ropewalk.core.partition import Partition
from ropewalk.runtime.partition.checkpoints import Checkpoints

__all__ = ["app"]

_FILE = Path(os.environ["BENCH_CHECKPOINTS"])
_save = Checkpoints.save


def _timed_save(checkpoints: Checkpoints, partition: Partition) -> Coroutine[object, object, None]:
    began_s = perf_counter()
    writing = _save(checkpoints, partition)

    async def write() -> None:
        await writing
        with _FILE.open("a") as file:
            file.write(f"{began_s} {perf_counter()}\n")

    return write()


_patched: Any = Checkpoints
_patched.save = _timed_save
