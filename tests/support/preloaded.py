"""Runs commands of Ropewalk in processes of their own that are forked, so that the program is loaded once.

    these tests ── a server, which has loaded the program and runs nothing
                     └── a keeper for each command: tells its number, and how it ended
                           └── the command, as `python -m ropewalk` runs it

To load it takes each command half a second of a processor, and payments two seconds. Tests of how a command starts,
and those that give it another environment, start it as users do.

Not given:  another order of sets in each command, unless each has its own `server`. `test_determinism.py` has
            that, and so have the nodes of `--nodes`, which are always started anew.
Checked by: tests/cli/test_main.py
"""

import atexit
import gc
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from types import TracebackType
from typing import IO, Any, NamedTuple, NoReturn

ROOT = Path(__file__).parents[2]

SERVICES = {
    "clinical": "ropewalk.systems.clinical.service",
    "commerce": "ropewalk.systems.commerce.service",
    "coordination": "ropewalk.coordination.locks.service",
    "logistics": "ropewalk.systems.logistics.service",
    "media": "ropewalk.systems.media.cli.up",
    "payments": "ropewalk.systems.payments.service",
}
"""What `ropewalk up` imports when it knows which system is meant."""

COMPILED = ("commerce", "payments")
"""Systems with a ledger, whose compiled code is loaded too."""


class Forked:
    """A command that runs, with what tests use of `subprocess.Popen`."""

    def __init__(
        self,
        words: Sequence[str],
        folder: Path,
        files: Sequence[int],
        stdout: IO[str] | None = None,
        *,
        environment: Mapping[str, str] = os.environ,
        server: socket.socket | None = None,
    ) -> None:
        self.args = words
        self.stdout = stdout
        self.returncode: int | None = None
        self._waiting = threading.RLock()
        self._told, theirs = socket.socketpair()
        asked = json.dumps([words, str(folder), dict(environment)]).encode()
        # Several processes share the server's stream, so a message is one byte. macOS has no SOCK_SEQPACKET.
        with theirs, tempfile.TemporaryFile() as request:
            request.write(asked)
            request.seek(0)
            socket.send_fds(server or fork_server(), [b"."], [request.fileno(), *files, theirs.fileno()])
        self.pid = self._number()

    def __enter__(self) -> Forked:
        return self

    def __exit__(self, _: type[BaseException] | None, __: BaseException | None, ___: TracebackType | None) -> None:
        if self.stdout is not None:
            self.stdout.close()
        self.wait()

    def wait(self, timeout: float | None = None) -> int:
        """Return how it ended: the number of a signal is negative."""
        with self._waiting:
            if self.returncode is None:
                self._told.settimeout(timeout)
                try:
                    self.returncode = self._number()
                except TimeoutError as error:
                    raise subprocess.TimeoutExpired(self.args, timeout or 0.0) from error
                # Until now nobody else can have got its number.
                self._told.close()
        return self.returncode

    def poll(self) -> int | None:
        """Return how it ended; None if it runs, or if another thread is waiting for it."""
        if self._waiting.acquire(blocking=False):
            try:
                with suppress(subprocess.TimeoutExpired, BlockingIOError):
                    self.wait(0.0)
            finally:
                self._waiting.release()
        return self.returncode

    def send_signal(self, number: int) -> None:
        """Send a signal, if it has not ended."""
        if self.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        """Ask it to end."""
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """End it."""
        self.send_signal(signal.SIGKILL)

    def _number(self) -> int:
        told = self._told.recv(4)
        assert told, "the server of commands is gone"
        return int.from_bytes(told, signed=True)


@cache
def fork_server(name: str = "") -> socket.socket:
    """Start a server for the commands of this process. Each name has its own, with its own hash seed."""
    ours, theirs = socket.socketpair()
    command = [sys.executable, "-m", __name__, str(theirs.fileno())]
    nothing = subprocess.DEVNULL
    with theirs:
        server = subprocess.Popen(command, cwd=ROOT, stdin=nothing, stdout=nothing, pass_fds=[theirs.fileno()])

    def stop() -> None:
        # A process that a script has left behind may still hold this end.
        ours.shutdown(socket.SHUT_WR)
        ours.close()
        server.wait()

    atexit.register(stop)
    return ours


def write_shim(folder: Path) -> int:
    """Write a `ropewalk` for shell scripts into a folder, and return the descriptor that the shell must inherit."""
    descriptor = fork_server().fileno()
    program = f"import sys; sys.path.append({str(ROOT)!r}); from {__name__} import shim; shim({descriptor})"
    (folder / "ropewalk").write_text(f"#!{sys.executable} -IS\n{program}\n")
    (folder / "ropewalk").chmod(0o755)
    return descriptor


def shim(descriptor: int) -> NoReturn:
    """Run this process's arguments as a forked command, and exit as it does.

    A shell's background job, which ignores Ctrl-C, starts anew, because scripts kill and suspend it by its own id.
    """
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN or not Path(f"/dev/fd/{descriptor}").is_socket():
        installed = Path(sys.executable).with_name("ropewalk")
        with suppress(OSError):
            os.close(descriptor)
        os.execv(installed, [installed, *sys.argv[1:]])
    command = Forked(sys.argv[1:], Path.cwd(), [0, 1, 2], server=socket.socket(fileno=descriptor))
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda number, _: command.send_signal(number))
    code = command.wait()
    sys.exit(code if code >= 0 else 128 - code)


class _Asked(NamedTuple):
    """A command, and where it runs."""

    words: list[str]
    folder: str
    environment: dict[str, str]


def _next_command(connection: socket.socket) -> _Asked | None:
    """Return, in each process that is to run a command, which one; None in the server when nobody is left to ask."""
    while True:
        content, files, _, _ = socket.recv_fds(connection, 1, 5)
        if not content:
            return None
        with open(files.pop(0), "rb") as request:
            asked = _Asked(*json.load(request))
        # What can't be imported, the command itself will say, as it does to users.
        with suppress(Exception):
            _load(asked.words)
        # What is never looked at stays shared.
        gc.freeze()
        if not os.fork():
            # Otherwise nobody would notice the end of the server while a command runs.
            connection.close()
            _become_command(files)
            return asked
        for file in files:
            os.close(file)
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass


def _load(words: Sequence[str]) -> None:
    """Import what a command needs, so that it and all later ones have it."""
    import click

    from ropewalk.cli.main import main

    command: click.Command | None = main
    with click.Context(main) as context:
        for word in words:
            if not isinstance(command, click.Group):
                break
            command = command.get_command(context, word)
    match words:
        case ["serve" | "work", *_]:
            import_module("ropewalk.app.application")
        case ["up", system, *_] if system in SERVICES:
            import_module(SERVICES[system])
            if system in COMPILED:
                from ropewalk.systems.payments.warmup import warm_up_payments

                warm_up_payments()


def _become_command(files: Sequence[int]) -> None:
    """Begin the process of the command, and return in it. Its keeper never returns."""
    *streams, told = files
    command = os.fork()
    if not command:
        for number, file in enumerate(streams):
            os.dup2(file, number)
        for file in files:
            os.close(file)
        return
    try:
        # Whoever breaks off the tests means the command.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        for file in streams:
            os.close(file)
        with socket.socket(fileno=told) as caller:
            caller.sendall(command.to_bytes(4))
            caller.sendall(_exit_code(command).to_bytes(4, signed=True))
            caller.recv(1)
        os.waitpid(command, 0)
    finally:
        os._exit(0)


def _exit_code(command: int) -> int:
    """Wait for a command's end. Its id stays reserved."""
    ended: Any = os.waitid(os.P_PID, command, os.WEXITED | os.WNOWAIT)
    return ended.si_status if ended.si_code == os.CLD_EXITED else -ended.si_status


def _run(asked: _Asked) -> None:
    """Run a command as `python -m ropewalk` does."""
    os.chdir(asked.folder)
    os.environ.clear()
    os.environ.update(asked.environment)
    tempfile.tempdir = None
    sys.path[0] = asked.folder
    sys.argv = ["ropewalk", *asked.words]
    runpy.run_module("ropewalk", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    found = _next_command(socket.socket(fileno=int(sys.argv[1])))
    if found is not None:
        _run(found)
