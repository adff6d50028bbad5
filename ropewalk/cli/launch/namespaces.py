"""Helpers to re-run a command in its own network and mount namespaces, with a temporary folder.

Checked by: tests/cli/test_namespaces.py, tests/cli/chaos/test_nodes.py
"""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from types import FrameType
from typing import Final

from ropewalk.cli.launch.supervisor import ROPEWALK
from ropewalk.errors import NotAccepted
from ropewalk.testing.cluster.hosts import begin_apart

_APART: Final = "ROPEWALK_RUNS_APART"
"""The environment variable that is set in the process that has its own namespaces."""


def run_apart(words: Sequence[str]) -> int:
    """Run `ropewalk WORDS` in new network and mount namespaces, and return its exit code.

    Raises NotAccepted if the operating system does not allow it.
    """
    if not sys.platform.startswith("linux"):
        raise NotAccepted("Only Linux has network namespaces.")
    if shutil.which("ip") is None:
        raise NotAccepted("The command `ip` is missing. Debian has it in the package iproute2.")
    try:
        process = subprocess.Popen([*ROPEWALK, *words], env={**os.environ, _APART: "1"}, preexec_fn=begin_apart())
    except (OSError, subprocess.SubprocessError) as error:
        raise NotAccepted("This system allows no network namespaces. Run it as root.") from error

    def pass_on(number: int, _: FrameType | None) -> None:
        process.send_signal(number)

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, pass_on)
    return process.wait()


def runs_apart() -> bool:
    """Return whether this process was started by `run_apart`."""
    return _APART in os.environ
