"""The mirror that a node runs for `--mirror`: it feeds and supervises a `mirror_process`.

A thread would take the interpreter's lock from commands, and couldn't be stopped while a database hangs.

Promise:    leadership only decides which mirror tries. The target's lock and stored state admit one writer.
            Findings quote no error, which might have a row or an address. The node's log does.
Checked by: tests/app/data_tools/sql/test_node_mirror.py
"""

import asyncio
import logging
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Final

import msgspec

from ropewalk.app.data_tools.sql.addresses import id_and_name
from ropewalk.app.data_tools.sql.mirror_process import (
    SETTINGS_VARIABLE,
    STOP_S,
    LogNews,
    MirrorRequest,
    MirrorSettings,
    ReadChanges,
    SetCondition,
)
from ropewalk.app.node.admin.repair_calls import send_mirror_report
from ropewalk.app.state_machine.execution.mirror_reports import REPORT_INTERVAL_S, MirrorCondition, MirrorReport
from ropewalk.core.attention import STALLED_S, Finding
from ropewalk.errors import RopewalkError, sentence
from ropewalk.host.tasks import background_tasks, is_set_within, open_tasks
from ropewalk.runtime.backups.backup import open_step_or_backup
from ropewalk.runtime.node.node import Node
from ropewalk.storage.transfer.backup_format import StepRequest

LOG = logging.getLogger("ropewalk")

_START: Final = (
    "import sys; sys.path[:] = sys.argv[1:]; from ropewalk.app.data_tools.sql.mirror_process import main; main()"
)
_RESTART_S: Final = 5.0
_POLL_S: Final = 0.01
_REQUESTS: Final = msgspec.json.Decoder(MirrorRequest)
_ACCEPTED: Final = b'""\n'

_PROBLEMS: Final = {
    MirrorCondition.STALLED: ("has stopped following the app.", "Its database or the app's data is unavailable."),
    MirrorCondition.FAILED: ("has failed.", "A change was refused, the database has other data, or it crashed."),
}


async def run_mirror(address: str, node: Node, *, with_private: bool) -> None:
    """Keep an app's tables in a database until this is cancelled."""
    supervisor = _MirrorSupervisor(node, MirrorSettings(node.name, address, with_private, os.getpid()))
    with node.cluster.attention.watching(supervisor.findings):
        async with background_tasks(supervisor.report()):
            await supervisor.run()


class _MirrorSupervisor:
    def __init__(self, node: Node, settings: MirrorSettings) -> None:
        self._node, self._settings = node, settings
        self._id, self._name = id_and_name(settings.address)
        self._title = f"The mirror of {node.name} in {self._name}"
        self._condition: MirrorCondition | None = MirrorCondition.STOPPED
        self._current_ns = node.cluster.attention.now_ns()
        self._is_report_due = asyncio.Event()

    def findings(self) -> Iterator[Finding]:
        subject, action = f"{self._node.name}/{self._name}", "See the node's log. It keeps trying."
        if self._condition is None:
            problem, reason, action = "is waiting.", "Another mirror is writing there.", "Stop one of them."
        else:
            problem, reason = _PROBLEMS.get(
                self._condition, ("is behind.", "It is copying, or its database is slow.")
            )
        patience_s = 0 if self._condition in _PROBLEMS else STALLED_S
        yield Finding("mirror", subject, f"{self._title} {problem}", reason, action, self._current_ns, patience_s)

    async def report(self) -> None:
        """Store reports once the mirror has worked, so that the app notices if a later leader runs none."""
        await self._is_report_due.wait()
        while True:
            self._is_report_due.clear()
            # `findings` has the other conditions.
            lacks_values = self._condition is MirrorCondition.INCOMPLETE
            condition = MirrorCondition.INCOMPLETE if lacks_values else MirrorCondition.FOLLOWING
            with suppress(RopewalkError):
                await send_mirror_report(self._node, MirrorReport(self._id, self._name, condition))
            await is_set_within(self._is_report_due, REPORT_INTERVAL_S)

    async def run(self) -> None:
        while True:
            async with _open_process(self._settings) as control, open_tasks() as tasks:
                while connection := await _accept(control):
                    answering = tasks.create_task(self._answer(connection))
                    # A task that is cancelled before it begins runs no cleanup.
                    answering.add_done_callback(partial(_close, connection))
            self._condition = MirrorCondition.FAILED
            LOG.warning("%s has crashed. Starting it again in %s s.", self._title, _RESTART_S)
            await asyncio.sleep(_RESTART_S)

    async def _answer(self, connection: socket.socket) -> None:
        loop, line = asyncio.get_running_loop(), b""
        # The mirror closes a backup of which it needs only the header.
        with suppress(ConnectionError):
            while not line.endswith(b"\n"):
                if not (received := await loop.sock_recv(connection, 65_536)):
                    return
                line += received
            match _REQUESTS.decode(line):
                case ReadChanges(step):
                    await self._send_changes(connection, step)
                    return
                case SetCondition(condition):
                    self._note(condition)
                case LogNews(words):
                    LOG.warning("%s: %s", self._title, words)
            await loop.sock_sendall(connection, _ACCEPTED)

    async def _send_changes(self, connection: socket.socket, step: StepRequest | None) -> None:
        send = partial(asyncio.get_running_loop().sock_sendall, connection)
        async with AsyncExitStack() as stack:
            try:
                backup = await stack.enter_async_context(open_step_or_backup(self._node, step))
            except RopewalkError as error:
                await send(msgspec.json.encode(sentence(error)) + b"\n")
                return
            await send(_ACCEPTED)
            async for piece in backup.pieces():
                await send(piece)

    def _note(self, condition: MirrorCondition | None) -> None:
        if condition in (MirrorCondition.FOLLOWING, MirrorCondition.INCOMPLETE):
            self._current_ns = self._node.cluster.attention.now_ns()
            if condition is not self._condition:
                self._is_report_due.set()
        self._condition = condition


@asynccontextmanager
async def _open_process(settings: MirrorSettings) -> AsyncIterator[socket.socket]:
    """Run the mirror's process until the block ends, and yield the socket over which it passes connections."""
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            process = _spawn(settings, theirs)
        try:
            yield ours
        finally:
            process.terminate()
            ours.close()
            try:
                for _ in range(int(STOP_S / _POLL_S)):
                    if process.poll() is not None:
                        break
                    await asyncio.sleep(_POLL_S)
            finally:
                process.kill()
                process.wait()


def _spawn(settings: MirrorSettings, control: socket.socket) -> subprocess.Popen[bytes]:
    # In a session of its own, so that Ctrl-C reaches only the node.
    return subprocess.Popen(
        [sys.executable, "-c", _START, *map(str, sys.path)],
        stdin=control.fileno(),
        stdout=subprocess.DEVNULL,
        env={**os.environ, SETTINGS_VARIABLE: msgspec.json.encode(settings).decode()},
        start_new_session=True,
    )


async def _accept(control: socket.socket) -> socket.socket | None:
    """Return the process's next connection, or None once it has ended."""
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(control.fileno(), is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(control.fileno())
    if not (descriptors := socket.recv_fds(control, 1, 1)[1]):
        return None
    connection = socket.socket(fileno=descriptors[0])
    connection.set_inheritable(False)
    connection.setblocking(False)
    return connection


def _close(connection: socket.socket, _: object) -> None:
    # A fork of this process may have a copy of the descriptor.
    with connection, suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
