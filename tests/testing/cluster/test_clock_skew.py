"""The clock of one process is off, and follows a file. Nobody else's is."""

import subprocess
import sys
import time
from pathlib import Path

from ropewalk.testing.cluster.clock_skew import ClockFile

READS = """
import sys, time
from pathlib import Path
from ropewalk.testing.cluster.clock_skew import turn_clock
from ropewalk.host.system import now_ns
turn_clock(Path(sys.argv[1]))
for _ in sys.stdin:
    print(now_ns(), time.time(), flush=True)
"""
HOUR_S = 3_600


def test_the_clock_of_a_process_follows_a_file(tmp_path: Path) -> None:
    clock = ClockFile(tmp_path / "clock")
    command = [sys.executable, "-c", READS, str(clock.path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        for off_s in (0, HOUR_S, -HOUR_S, 0):
            clock.set(off_s)
            before_s = time.time()
            process.stdin.write("\n")
            process.stdin.flush()
            ns, seconds = process.stdout.readline().split()
            after_s = time.time()
            for told_s in (int(ns) / 1e9, float(seconds)):
                assert before_s - 0.001 <= told_s - off_s <= after_s + 0.001
        process.stdin.close()
