"""`--reload`: runs a command in a child process, and restarts it when a Python file changes.

Promise:    the old process has ended before the new one starts. One that fails is started again at the next change.
Checked by: tests/cli/test_reloader.py
"""

import asyncio
import functools
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path
from typing import Final

import click

from ropewalk.cli.launch.nodes import words_of
from ropewalk.cli.launch.processes import stop_signal
from ropewalk.cli_toolkit.terminal import reporting, say
from ropewalk.host.system import end_with_parent
from ropewalk.host.tasks import is_set_within
from ropewalk.net.security.local_key import share_key

_POLL_S: Final = 0.3
_SKIPPED: Final = frozenset({"__pycache__", "node_modules"})


def reloading(command: Callable[..., None]) -> Callable[..., None]:
    """Add `--reload` to a serving command."""

    @functools.wraps(command)
    def run(*, reload: bool, **options: object) -> None:
        if not reload:
            command(**options)
        elif options["nodes"] != 1:
            raise click.UsageError("--reload restarts one node. Leave out --nodes, or --reload.")
        elif options["workers"] != 1:
            raise click.UsageError("--reload restarts one process. Leave out --workers, or --reload.")
        else:
            with reporting():
                share_key()
            asyncio.run(_supervise(words_of(click.get_current_context(), but={"reload"})(0), Path.cwd()))

    help_ = (
        "For development: restart when a Python file in the current folder changes, except in hidden folders and "
        "virtual environments. It can't be combined with --nodes or --workers."
    )
    return click.option("--reload", is_flag=True, help=help_)(run)


async def _supervise(words: Sequence[str], folder: Path) -> None:
    stopped = stop_signal()
    sources = _sources_in(folder)
    while not stopped.is_set():
        child = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "ropewalk", *words, preexec_fn=end_with_parent()
        )
        changed: list[str] = []
        is_running = True
        try:
            while not changed and not await is_set_within(stopped, _POLL_S):
                if is_running and child.returncode is not None:
                    is_running = False
                    say(f"Ended with code {child.returncode}. Waiting for a file to change.", err=True)
                before, sources = sources, _sources_in(folder)
                changed = sorted({path for path, _ in before.items() ^ sources.items()})
            if changed:
                say(f"{os.path.relpath(changed[0], folder)} has changed. Restarting.", err=True)
        finally:
            with suppress(ProcessLookupError):
                child.terminate()
            await child.wait()
        for path in changed:
            # Python's cache misses an edit that keeps the file's size and the second of its last change.
            with suppress(OSError):
                os.unlink(cache_from_source(path))


def _sources_in(folder: Path) -> dict[str, tuple[int, int]]:
    """Return the time and size of each Python file, except in hidden folders and virtual environments."""
    sources = {}
    for parent, folders, files in os.walk(folder):
        folders[:] = [
            name
            for name in folders
            if name[0] != "." and name not in _SKIPPED and not os.path.exists(f"{parent}/{name}/pyvenv.cfg")
        ]
        for path in (f"{parent}/{name}" for name in files if name.endswith(".py") and name[0] != "."):
            with suppress(OSError):
                status = os.stat(path)
                sources[path] = status.st_mtime_ns, status.st_size
    return sources
