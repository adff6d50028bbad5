"""Subprocesses, temporary folders and stop signals for demonstrations.

Checked by: tests/cli/test_processes.py, tests/systems/commerce/test_demo.py, tests/systems/logistics/test_demo.py
"""

import asyncio
import os
import shutil
import signal
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, Final

from ropewalk.cli.launch.supervisor import run_once
from ropewalk.errors import NotAccepted
from ropewalk.host.signals import cancelled_by, unhandled
from ropewalk.host.tasks import background_tasks
from ropewalk.storage.local.run_folders import run_folder

_AS_HERE: Final[Mapping[str, str]] = {}

_NEEDED_MB: Final = 300
"""Free disk space required to start a demonstration, sized for payments, which writes the most."""

_LEFT_MB: Final = 20
"""Minimum free disk space while running. Below it, a service may fail to write its next record."""

_LOOK_S: Final = 1.0

_BROKEN_OFF_S: Final = 3.0
"""How long a service gets to stop after its demonstration is interrupted.

Without a limit, it would wait for abandoned requests, only to save data that is then deleted.
"""


def check_room() -> None:
    """Raise NotAccepted if the temporary folder has too little disk space for a demonstration."""
    try:
        folder = Path(tempfile.gettempdir())
    except FileNotFoundError as error:
        raise NotAccepted("No folder for temporary files can be written to. Set TMPDIR to one that can.") from error
    _check_room(folder, _NEEDED_MB)


@asynccontextmanager
async def demo_folder() -> AsyncIterator[Path]:
    """Yield a temporary folder for a demonstration's data, and delete it when the block ends.

    SIGTERM or a closed terminal also ends the block. After `kill -9`, a later demonstration deletes the folder.
    Raises NotAccepted if the disk fills up, because services and their callers would otherwise hang.
    """
    with cancelled_by(unhandled(), once=True), run_folder("ropewalk-demo-") as folder:
        async with background_tasks(_watch_room(folder)):
            yield folder


async def _watch_room(folder: Path) -> None:
    while True:
        await asyncio.sleep(_LOOK_S)
        _check_room(folder.parent, _LEFT_MB)


def _check_room(folder: Path, needed_mb: int) -> None:
    if (free_mb := shutil.disk_usage(folder).free // 1_000_000) < needed_mb:
        raise NotAccepted(
            f"The disk of {folder} has {free_mb} MB left, and the demonstration needs {needed_mb} MB. Free some, or "
            "set TMPDIR to a folder on another disk."
        )


@contextmanager
def without_proxies() -> Iterator[None]:
    """Disable proxies for this process and its children during the block: a proxy can't reach localhost."""
    before = {name: os.environ.get(name) for name in ("NO_PROXY", "no_proxy")}
    os.environ.update(dict.fromkeys(before, "*"))
    try:
        yield
    finally:
        for name, value in before.items():
            del os.environ[name]
            if value is not None:
                os.environ[name] = value


@asynccontextmanager
async def start_process(
    folder: Path, name: str, *words: str, port: int = 0, environment: Mapping[str, str] = _AS_HERE
) -> AsyncIterator[tuple[str, asyncio.subprocess.Process]]:
    """Run `ropewalk WORDS` during the block, logging to `folder`, and yield its URL and process."""
    async with start_process_with_info(folder, name, *words, port=port, environment=environment) as (told, process):
        yield told["url"], process


@asynccontextmanager
async def start_process_with_info(
    folder: Path, name: str, *words: str, port: int = 0, environment: Mapping[str, str] = _AS_HERE
) -> AsyncIterator[tuple[dict[str, Any], asyncio.subprocess.Process]]:
    """Run a command as `start_process` does, but yield its whole startup message instead of its URL."""
    words, log = (*words, "--port", str(port)), folder / f"{name}.log"
    async with run_once(name, words, log, environment=environment, abort_s=_BROKEN_OFF_S) as started:
        yield started


def stop_signal() -> asyncio.Event:
    """Return an event that Ctrl-C and SIGTERM set from now on, instead of interrupting the program."""
    stopped = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stopped.set)
    return stopped
