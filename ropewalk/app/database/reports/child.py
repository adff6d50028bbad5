"""The SQL engine's process. Its standard input is a socket to its parent, and it ends with that parent.

One thread receives requests, the main one handles them in order, and a third watches time and memory. DuckDB's own
limits miss some functions, so the process ends itself if a statement doesn't stop.

Checked by: tests/app/reports/test_limits.py
"""

import gc
import os
import pickle
import socket
import time
from collections.abc import Iterator
from contextlib import suppress
from math import inf
from pathlib import Path
from queue import Queue
from threading import Lock, Thread
from typing import Final, NoReturn

import duckdb

from ropewalk.app.database.reports.engine import SqlEngine
from ropewalk.app.database.reports.messages import (
    LENGTH_BYTES,
    Cancel,
    Change,
    Chunk,
    ExitCode,
    FindTables,
    Header,
    Refusal,
    RunStatement,
    framed,
)
from ropewalk.app.database.reports.syntax import InvalidStatement
from ropewalk.host.memory_limit import private_bytes

_NICENESS: Final = 5
"""Where cores are scarce, commands get three times the share of a report. More would starve it on a busy machine."""

_WAITING_MAX: Final = 16
"""Requests that are received ahead, so that the parent reads rows while this process inserts others."""

_TICK_S: Final = 0.05
_GRACE_S: Final = 5.0
"""The time in which an interrupted statement must end."""

_OWN_BYTES: Final = 256 * 1_048_576
"""Memory beyond DuckDB's limit and a half: for Python, a batch of rows, and a chunk of a result."""

_ERRORS: Final = (duckdb.Error, InvalidStatement, MemoryError, RecursionError, ArithmeticError, ValueError)


class _Server:
    def __init__(self, connection: socket.socket, parent_pid: int, threads: int, memory_bytes_max: int) -> None:
        self._connection, self._parent_pid = connection, parent_pid
        self._resident_bytes_max = memory_bytes_max * 3 // 2 + _OWN_BYTES
        self._engine = SqlEngine(threads=threads, memory_bytes_max=memory_bytes_max)
        self._requests = Queue[Change | FindTables | RunStatement](_WAITING_MAX)
        self._cancelled = 0
        self._lock = Lock()
        self._running: tuple[int, float] | None = None
        """The number and the deadline of the statement that DuckDB is working on."""

    def serve(self) -> NoReturn:
        Thread(target=self._receive, daemon=True).start()
        Thread(target=self._watch, daemon=True).start()
        while True:
            match request := self._requests.get():
                case FindTables():
                    try:
                        self._send(framed((request.number, self._engine.table_names(request.statement))))
                    except _ERRORS as error:
                        self._send(framed((request.number, self._engine.refusal_for(error))))
                case RunStatement():
                    self._engine.flush()
                    self._run(request)
                case _:
                    self._engine.change(request)

    def _run(self, request: RunStatement) -> None:
        number, ends_s, size = request.number, time.monotonic() + request.timeout_s, 0
        replies = self._engine.run(request)
        try:
            while self._cancelled < number and (reply := self._next(replies, number, ends_s)) is not None:
                size += len(frame := framed((number, reply)))
                if size > request.result_bytes_max:
                    limit = f"The result is over the limit of {request.result_bytes_max} bytes."
                    self._send(framed((number, Refusal("too_large", f"{limit} Add a LIMIT, or aggregate it."))))
                    return
                self._send(frame)
        except _ERRORS as error:
            refusal = self._engine.refusal_for(error)
            if request.is_outside and refusal.with_values:
                refusal = Refusal(refusal.code, refusal.with_values, refusal.reload)
            if time.monotonic() >= ends_s:
                detail = f"The statement exceeded its time limit of {request.timeout_s:.3g} s."
                refusal = Refusal("timeout", detail, refusal.reload)
            self._send(framed((number, refusal)))

    def _next(self, replies: Iterator[Header | Chunk], number: int, ends_s: float) -> Header | Chunk | None:
        self._running = number, ends_s
        try:
            return next(replies, None)
        finally:
            # No interrupt must reach the next change of a table.
            with self._lock:
                self._running = None

    def _send(self, frame: bytes) -> None:
        try:
            self._connection.sendall(frame)
        except OSError:
            os._exit(0)

    def _receive(self) -> NoReturn:
        with suppress(OSError, EOFError, pickle.UnpicklingError), self._connection.makefile("rb") as stream:
            while size := int.from_bytes(stream.read(LENGTH_BYTES)):
                if isinstance(request := pickle.loads(stream.read(size)), Cancel):
                    self._cancelled = request.number
                else:
                    self._requests.put(request)
        os._exit(0)

    def _watch(self) -> NoReturn:
        interrupted, interrupted_s = 0, inf
        # A fork of the parent may keep the socket open.
        while os.getppid() == self._parent_pid:
            time.sleep(_TICK_S)
            if private_bytes() > self._resident_bytes_max:
                os._exit(ExitCode.OUT_OF_MEMORY)
            with self._lock:
                if self._running is None:
                    continue
                (number, ends_s), now_s = self._running, time.monotonic()
                if now_s >= ends_s or number <= self._cancelled:
                    if number != interrupted:
                        interrupted, interrupted_s = number, now_s
                    if now_s > interrupted_s + _GRACE_S:
                        os._exit(ExitCode.OUT_OF_TIME if now_s >= ends_s else 0)
                    self._engine.interrupt()
        os._exit(0)


def main(parent_pid: int, threads: int, memory_bytes_max: int) -> NoReturn:
    """Serve the parent until it has gone."""
    with suppress(OSError):
        os.nice(_NICENESS)
    with suppress(OSError):
        # If the machine runs out of memory, Linux ends this process first.
        Path("/proc/self/oom_score_adj").write_text("1000")
    # A batch of rows has no cycles, and would be searched for them many times.
    gc.set_threshold(1_000_000)
    _Server(socket.socket(fileno=0), parent_pid, threads, memory_bytes_max).serve()
