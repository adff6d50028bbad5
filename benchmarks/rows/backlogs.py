"""The memory of an app with each kind of backlog, at a usual size and at ten times that."""

import shutil
import subprocess
import sys
from typing import Final

from benchmarks.measures import Measure, Result, Setting

_USUAL: Final = {
    "rows": 50_000,
    "timers": 20_000,
    "dead letters": 10_000,
    "waiting jobs": 10_000,
    "failed jobs": 3_000,
    "waiting runs": 2_000,
}


def run(setting: Setting) -> Result:
    """Pile up each backlog in one process, and start on its data in another."""
    measures = []
    for kind, usual in _USUAL.items():
        count = setting.scale.count(usual)
        (_, few_mb), (running_mb, many_mb) = (_sizes_mb(setting, kind, each) for each in (count, 10 * count))
        name = f"memory after a start with {10 * count:,} {kind}, against {count:,}"
        details = {"few_mb": few_mb, "many_mb": many_mb, "before_restart_mb": running_mb}
        measures.append(Measure(name, "times", many_mb / few_mb, False, must=2, details=details))
    return Result(measures)


def _sizes_mb(setting: Setting, kind: str, count: int) -> tuple[float, float]:
    """Return the memory of the process that has added the items, and that of the next one."""
    setting.tell(f"{count:,} {kind}")
    folder = setting.folder / "data"
    command = [sys.executable, "-m", "benchmarks.events.backlogs", str(folder), kind]
    running, started = (int(subprocess.check_output([*command, str(each)])) / 1e6 for each in (count, 0))
    shutil.rmtree(folder)
    return running, started
