"""Processes end with the one that started them."""

import subprocess
import sys


def test_a_process_ends_though_its_parent_was_killed_before_it_asked() -> None:
    # Its parent is never itself.
    program = "import os; from ropewalk.host.system import end_with_parent; end_with_parent(os.getpid())(); print(1)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (1, b"", b"")
