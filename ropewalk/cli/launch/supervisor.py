"""Ropewalk subprocesses: starting and stopping one, and restarting it when it exits.

Checked by: tests/cli/test_nodes.py, tests/replication/sites/test_cli.py
"""

import asyncio
import json
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from ropewalk.cli_toolkit.terminal import say
from ropewalk.errors import NotAccepted
from ropewalk.host.system import end_with_parent

ROPEWALK: Final[Sequence[str]] = (sys.executable, "-m", "ropewalk")
"""The start of a command line that runs Ropewalk."""

_START_AGAIN_S: Final = 3.0
_STOP_S: Final = 60.0
_LOG_SHOWN: Final = 2_000


class Running(msgspec.Struct):
    """A supervised server process. `pid` is 0 while it is down. It has a console if `console` is set."""

    name: str
    url: str
    pid: int = 0
    console: str = ""
    console_link: str = ""

    def send(self, sent: signal.Signals) -> None:
        """Send a signal to the process, if there is one."""
        # To the system, 0 is the group of the process that sends: it would end itself.
        if self.pid:
            with suppress(ProcessLookupError):
                os.kill(self.pid, sent)


class _Ready(msgspec.Struct):
    """The fields read from the JSON line that a process prints when it is ready."""

    console: str = ""
    console_link: str = ""


async def keep_running(
    node: Running,
    command: Sequence[str],
    log: Path,
    ready: asyncio.Event,
    stopped: asyncio.Event,
    *,
    as_json: bool,
    enter: Callable[[], None] | None = None,
) -> None:
    """Run a node until `stopped` is set, restarting it whenever it exits.

    With `as_json`, each restart is reported on standard output. The child process calls `enter` before it runs the
    node; the default makes it exit with this process.
    """
    while not stopped.is_set():
        process = await spawn(command, log, enter=enter)
        node.pid = process.pid
        said_ready = process.stdout is not None and await process.stdout.readline()
        if not said_ready and not ready.is_set() and not stopped.is_set():
            await process.wait()
            raise NotAccepted(f"{node.name} did not start: {last_words(log)}")
        with suppress(msgspec.DecodeError):
            said = msgspec.json.decode(said_ready or b"{}", type=_Ready)
            node.console, node.console_link = said.console, said.console_link
        if ready.is_set() and as_json:
            say(msgspec.json.encode({"event": "node", **msgspec.structs.asdict(node)}))
        ready.set()
        async with asyncio.TaskGroup() as tasks:
            stopping = tasks.create_task(_stop_when(stopped, process))
            copying = tasks.create_task(copy_output(process, log))
            await process.wait()
            stopping.cancel()
            copying.cancel()
        node.pid = 0
        if not stopped.is_set():
            with suppress(TimeoutError):
                await asyncio.wait_for(stopped.wait(), _START_AGAIN_S)
    # It may never have started. Its waiters must stop too.
    ready.set()


@asynccontextmanager
async def run_once(
    name: str, words: Sequence[str], log: Path, *, environment: Mapping[str, str] = {}, abort_s: float | None = None
) -> AsyncIterator[tuple[dict[str, Any], asyncio.subprocess.Process]]:
    """Run `ropewalk WORDS --json` until the block ends, and yield its startup message and its process.

    If the block ends with an error, the process is killed unless it exits within `abort_s`.
    """
    log.write_bytes(b"")
    process = await spawn([*ROPEWALK, *words, "--json"], log, environment=environment)
    try:
        line = await process.stdout.readline() if process.stdout else b""
        if not line:
            raise NotAccepted(f"{name} did not start: {last_words(log)}")
        yield json.loads(line), process
        abort_s = None
    finally:
        await _stop(process, abort_s)


def last_words(log: Path) -> str:
    """Return why a Ropewalk process exited: the last error in its log, or else the log's tail."""
    said = log.read_text("utf-8", "replace").strip()
    _, found, error = f"\n{said}".rpartition("\nError: ")
    return error if found else said[-_LOG_SHOWN:] or f"see {log}"


async def spawn(
    command: Sequence[str],
    log: Path,
    *,
    environment: Mapping[str, str] = {},
    enter: Callable[[], None] | None = None,
    pipes_errors: bool = False,
) -> asyncio.subprocess.Process:
    """Start a process with a pipe for its output. Its errors go to the log, or with `pipes_errors` to the pipe."""
    with log.open("ab") as errors:
        return await asyncio.create_subprocess_exec(
            *command,
            env={**os.environ, **environment},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT if pipes_errors else errors,
            start_new_session=True,
            preexec_fn=enter or end_with_parent(),
        )


async def copy_output(process: asyncio.subprocess.Process, log: Path, *, until: bytes = b"") -> bool:
    """Append what a process prints to its log, until it ends, or has printed `until`. Return True for the latter.

    Once the pipe is full, a job's `print` would block a node.
    """
    recent = b""
    while process.stdout is not None and (output := await process.stdout.read(2**16)):
        with suppress(OSError), log.open("ab") as file:
            file.write(output)
        if until:
            recent = recent[-len(until) :] + output
            if until in recent:
                return True
    return False


async def _stop_when(stopped: asyncio.Event, process: asyncio.subprocess.Process) -> None:
    await stopped.wait()
    await _stop(process, _STOP_S)


async def _stop(process: asyncio.subprocess.Process, within_s: float | None) -> None:
    """Terminate a process, and kill it if it hasn't exited after `within_s`."""
    with suppress(ProcessLookupError):
        process.terminate()
        try:
            await asyncio.wait_for(process.wait(), within_s)
        except TimeoutError:
            process.kill()
    await process.wait()
