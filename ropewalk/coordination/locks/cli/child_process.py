"""Runs a command under a claim, together with any child processes, such as those of `sh -c`.

    ropewalk ──► COMMAND and its children, in their own process group

The claim covers the whole group. Termination signals go to the group, and the claim is released only when all of it
has exited. A process that leaves the group (`setsid`) is not part of the command.

A terminal lets only its foreground group read, and stops any other that tries. When the command is stopped for that
reason, it is made the foreground group, as a shell would do. Ctrl-C and Ctrl-Z reach it either way.

Promise:    once `run_command` has returned or been cancelled, no process of the command's group is running.
Checked by: tests/systems/payments/cli/test_held_files.py
"""

import asyncio
import os
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from subprocess import Popen
from typing import Final

from ropewalk.cli_toolkit.terminal import say
from ropewalk.host.signals import SIGNALLED, ending

_END_S: Final = 10.0
"""How long a command gets to exit after SIGTERM, before it is killed."""

_UNKNOWN_CODE: Final = 255

_LOOK_S: Final = 0.02
_STOPPED_S: Final = 0.1

_PASSED_ON: Final = (signal.SIGINT, signal.SIGTSTP, signal.SIGCONT)
_ASKS_FOR_TERMINAL: Final = (signal.SIGTTIN, signal.SIGTTOU)


async def run_command(command: Sequence[str], environment: Mapping[str, str]) -> int:
    """Run a command, and return its exit code as a shell reports it. Raises OSError if it can't start."""
    group = _Group(Popen(command, env=environment, process_group=0))
    with group.signalled():
        try:
            code = await group.wait()
            if group.is_running:
                say(f"{command[0]} has ended. What it has left running is ended too.", err=True)
        finally:
            await group.end()
    return code if code >= 0 else SIGNALLED - code


class _Group:
    """The process group of a command and its children.

    It reaps the command itself. asyncio would not report its stops.
    """

    def __init__(self, process: Popen[bytes]) -> None:
        self._process = process
        self._has_exited = asyncio.Event()
        self._terminal = _Terminal()
        self._loop = asyncio.get_running_loop()

    @property
    def is_running(self) -> bool:
        """True if any process in the group is running."""
        if self._process.returncode is not None:
            # As the first process of a container this one has to see to what others leave.
            with suppress(ChildProcessError):
                os.waitpid(-self._process.pid, os.WNOHANG)
        return self._send(0)

    @contextmanager
    def signalled(self) -> Iterator[None]:
        """Forward signals to the group for the duration of the block."""
        before, ends = signal.getsignal(signal.SIGINT), ending()
        for number in ends:
            self._loop.add_signal_handler(number, self._send, signal.SIGTERM)
        for number in _PASSED_ON:
            self._loop.add_signal_handler(number, self._send, number)
        self._loop.add_signal_handler(signal.SIGCHLD, self._look)
        # It may have stopped or ended before anybody looked.
        self._look()
        try:
            yield
        finally:
            for number in (*_PASSED_ON, signal.SIGCHLD):
                self._loop.remove_signal_handler(number)
            for number in ends:
                # It has ended. What is left is to say so to the service, and that is brief.
                self._loop.add_signal_handler(number, _pass_over)
            signal.signal(signal.SIGINT, before)
            self._terminal.take_back()

    async def wait(self) -> int:
        """Return the command's exit code, or the negative number of its signal. Call it while `signalled`."""
        await self._has_exited.wait()
        return self._process.returncode

    async def end(self) -> None:
        """Terminate any remaining processes of the group, because the claim is lost or no longer needed."""
        self._send(signal.SIGTERM)
        self._send(signal.SIGCONT)
        with suppress(TimeoutError):
            async with asyncio.timeout(_END_S):
                while self.is_running:
                    await asyncio.sleep(_LOOK_S)
        self._send(signal.SIGKILL)
        await self.wait()

    def _send(self, number: int) -> bool:
        """Send a signal to the group, and return True if the group still has any process."""
        try:
            os.killpg(self._process.pid, number)
        except ProcessLookupError:
            return False
        except PermissionError:
            # Of several some got it: one has another user's rights.
            return True
        return True

    def _look(self) -> None:
        """Handle the command's exit, or its stop by Ctrl-Z or for terminal access."""
        if self._has_exited.is_set():
            return
        try:
            pid, status = os.waitpid(self._process.pid, os.WUNTRACED | os.WNOHANG)
        except ChildProcessError:
            # It ended at once, while this process still ignored SIGCHLD as its parent did.
            self._note_exit(_UNKNOWN_CODE)
            return
        if not pid:
            return
        if not os.WIFSTOPPED(status):
            self._note_exit(os.waitstatus_to_exitcode(status))
        elif os.WSTOPSIG(status) in _ASKS_FOR_TERMINAL and self._terminal.give(pid):
            self._send(signal.SIGCONT)
        elif os.WSTOPSIG(status) == signal.SIGTSTP:
            self._stop_too()

    def _note_exit(self, code: int) -> None:
        self._process.returncode = code
        self._has_exited.set()

    def _stop_too(self) -> None:
        """Suspend this process too, since Ctrl-Z applies to both. The shell resumes them."""
        self._terminal.take_back()
        self._loop.remove_signal_handler(signal.SIGTSTP)
        os.killpg(os.getpgrp(), signal.SIGTSTP)

        def go_on() -> None:
            self._loop.add_signal_handler(signal.SIGTSTP, self._send, signal.SIGTSTP)
            self._send(signal.SIGCONT)

        # Where no shell could have this go on, the system doesn't stop it, and nobody says when to go on.
        self._loop.call_later(_STOPPED_S, go_on)


def _pass_over() -> None:
    """Ignore a signal."""


class _Terminal:
    """Control over the foreground process group of this process's terminal, if it has one."""

    def __init__(self) -> None:
        self._is_given = False

    def give(self, group: int) -> bool:
        """Make `group` the foreground group if this process's group is now. Return whether that succeeded."""
        self._is_given = self._set(group, had_by=os.getpgrp())
        return self._is_given

    def take_back(self) -> None:
        """Make this process's group the foreground group again, if the terminal was handed over."""
        if self._is_given:
            self._set(os.getpgrp())
            self._is_given = False

    def _set(self, group: int, *, had_by: int | None = None) -> bool:
        try:
            terminal = os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY)
        except OSError:
            return False
        # Who has not the terminal and takes it is stopped, unless it says that it knows.
        before = signal.signal(signal.SIGTTOU, signal.SIG_IGN)
        try:
            if had_by is not None and os.tcgetpgrp(terminal) != had_by:
                return False
            os.tcsetpgrp(terminal, group)
        except OSError:
            return False
        finally:
            signal.signal(signal.SIGTTOU, before)
            os.close(terminal)
        return True
