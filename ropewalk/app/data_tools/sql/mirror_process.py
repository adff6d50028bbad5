"""The child process of `node_mirror`, and the messages between the two.

Its standard input is a Unix socket. For each request it passes the node a new connection over that socket, so
there is no address that another program could connect to.

    request: one line of JSON        response: one line with an error or "" as JSON, then any backup's bytes

Checked by: tests/app/data_tools/sql/test_node_mirror.py
"""

import os
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from threading import Thread
from typing import Final

import msgspec

from ropewalk.app.data_tools.sql.addresses import target_opener
from ropewalk.app.data_tools.sql.changes import ChangeReader
from ropewalk.app.data_tools.sql.mirror_run import MirrorRun
from ropewalk.app.state_machine.execution.mirror_reports import MirrorCondition
from ropewalk.errors import NotAccepted, RopewalkError, sentence
from ropewalk.storage.local.run_folders import run_folder
from ropewalk.storage.transfer.backup_format import PIECE_BYTES, StepRequest

SETTINGS_VARIABLE: Final = "ROPEWALK_MIRROR_SETTINGS"

STOP_S: Final = 2.0
"""The time in which the process may clean up, before it is killed."""

_STEP_TIMEOUT_S: Final = 60.0
"""After this silence the mirror of a frozen node releases its database, for the next leader's."""

_BACKUP_TIMEOUT_S: Final = 600.0
_REFUSED_PAUSE_MAX_S: Final = 60.0
_POLL_S: Final = 0.2


class MirrorSettings(msgspec.Struct, frozen=True):
    """The process's task, in `SETTINGS_VARIABLE`."""

    app: str
    address: str
    with_private: bool
    parent_pid: int


class ReadChanges(msgspec.Struct, frozen=True, tag=True):
    """A request for a step or a backup."""

    step: StepRequest | None


class SetCondition(msgspec.Struct, frozen=True, tag=True):
    """The mirror's condition, as in `NoteCondition`."""

    condition: MirrorCondition | None


class LogNews(msgspec.Struct, frozen=True, tag=True):
    """A message for the node's log."""

    words: str


MirrorRequest = ReadChanges | SetCondition | LogNews


class _ParentNode:
    """The node as a source of changes, and as a `MirrorDisplay`."""

    def __init__(self, control: socket.socket) -> None:
        self._control, self.last_news = control, ""

    @contextmanager
    def download(self, step: StepRequest | None) -> Iterator[Iterator[bytes]]:
        with self._request(ReadChanges(step), _STEP_TIMEOUT_S if step else _BACKUP_TIMEOUT_S) as pieces:
            yield pieces

    def note(self, condition: MirrorCondition | None) -> None:
        # After an error the database is closed. It stays so until the node answers again.
        is_open = condition in (MirrorCondition.FOLLOWING, MirrorCondition.INCOMPLETE)
        with self._request(SetCondition(condition), _STEP_TIMEOUT_S if is_open else None):
            pass

    def news(self, words: str) -> None:
        if words != self.last_news:
            with self._request(LogNews(words), _STEP_TIMEOUT_S):
                self.last_news = words

    def progress(self, activity: str, done: int, total: int | None) -> None:
        """Show nothing: the node reports a long copy as lag."""

    def close(self) -> None:
        """Do nothing, since no progress is shown."""

    @contextmanager
    def _request(self, request: MirrorRequest, timeout_s: float | None) -> Iterator[Iterator[bytes]]:
        ours, theirs = socket.socketpair()
        with ours, ours.makefile("rb") as response:
            with theirs:
                socket.send_fds(self._control, [b"."], [theirs.fileno()])
            ours.settimeout(timeout_s)
            ours.sendall(msgspec.json.encode(request) + b"\n")
            if not (line := response.readline()):
                raise ConnectionResetError("The node has closed the connection.")
            if error := msgspec.json.decode(line, type=str):
                raise NotAccepted(error)
            yield iter(partial(response.read1, PIECE_BYTES), b"")


def main() -> None:
    """Follow the parent's app until SIGTERM, or until the parent has gone."""
    settings = msgspec.json.decode(os.environ[SETTINGS_VARIABLE], type=MirrorSettings)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    Thread(target=_end_with_parent, args=[settings.parent_pid], daemon=True).start()
    with suppress(ConnectionError), socket.socket(fileno=0) as control, run_folder("ropewalk-mirror-") as folder:
        tempfile.tempdir = str(folder)
        _follow(_ParentNode(control), settings)


def _follow(node: _ParentNode, settings: MirrorSettings) -> None:
    """Follow the app, and begin again after a refusal, since its cause may have been removed."""
    pause_s = 0.5
    while True:
        try:
            with closing(ChangeReader(node.download, "this node")) as reader:
                run = MirrorRun(
                    reader, node, node.note, settings.app, with_private=settings.with_private, is_unattended=True
                )
                run.follow(target_opener(settings.address), lambda _: None)
        except RopewalkError as error:
            node.news(f"{sentence(error)} The node starts it again within a minute.")
            node.note(MirrorCondition.FAILED)
            time.sleep(pause_s := min(2 * pause_s, _REFUSED_PAUSE_MAX_S))


def _end_with_parent(parent_pid: int) -> None:
    while os.getppid() == parent_pid:
        time.sleep(_POLL_S)
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(STOP_S)
    os._exit(1)
