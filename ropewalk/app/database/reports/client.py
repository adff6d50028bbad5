"""A SQL engine's process as its parent uses it: one user at a time, who may block or let an event loop run.

A user may leave at any wait. Its unsent bytes stay for the next, and replies carry the number of their request. So
a cancelled statement costs no copy.

Checked by: tests/app/reports/test_limits.py
"""

import asyncio
import os
import pickle
import selectors
import socket
import subprocess
import sys
import threading
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from itertools import count, takewhile
from math import inf
from typing import Any, Final, NoReturn, TypeVar, cast

from ropewalk.app.database.limits import SQL_MEMORY_SHARE, SQL_STATEMENT_CHARS_MAX
from ropewalk.app.database.reports.messages import (
    LENGTH_BYTES,
    Cancel,
    Change,
    Chunk,
    DeleteRows,
    ExitCode,
    FindTables,
    Header,
    InsertRows,
    Refusal,
    Reply,
    Request,
    RunStatement,
    TableNames,
    TablePath,
    framed,
)
from ropewalk.app.errors import Refuse
from ropewalk.errors import NotAccepted
from ropewalk.host.memory_limit import memory_bytes_max
from ropewalk.host.suspendable import wait_on_loop

R = TypeVar("R", bound=Reply)

_START: Final = (
    "import sys; numbers = map(int, sys.argv[1:4]); sys.path[:] = sys.argv[4:]; "
    "from ropewalk.app.database.reports.child import main; main(*numbers)"
)
_VARIABLES: Final = (
    "LD_",
    "DYLD_",
    "PYTHONHOME",
    "PYTHONPYCACHEPREFIX",
    "PYTHONDONTWRITEBYTECODE",
    "ROPEWALK_COMPILED",
)
"""The beginnings of the environment variables that the child gets. Others may have secrets."""

_SILENCE_S: Final = 120.0
"""A child that neither takes nor sends a byte for this long, beyond its statement's time limit, is killed."""

_UNKNOWN_MEMORY_BYTES: Final = 4 * 2**30
_RECEIVE_BYTES: Final = 262_144
_NAMES_CACHED: Final = 256


class OutdatedCopy(Refuse):
    """A refusal that a new copy of some tables might avoid. They have left `SqlProcess.tables`."""


class Waiting:
    """The waits of a user that blocks its thread."""

    def for_turn(self, previous: Future[None]) -> None:
        """Wait until the previous user has left."""
        previous.result()

    def for_socket(self, connection: socket.socket, *, to_write: bool, timeout_s: float) -> bool:
        """Wait until a socket can be read, or written if that is asked too. Return False after the timeout."""
        with selectors.DefaultSelector() as selector:
            selector.register(connection, selectors.EVENT_READ | selectors.EVENT_WRITE * to_write)
            return bool(selector.select(None if timeout_s == inf else timeout_s))


class LoopWaiting(Waiting):
    """The waits of a function in `run_suspendable`. Virtual time would jump ahead, so there the loop blocks."""

    def __init__(self, *, is_virtual: bool) -> None:
        self._is_virtual = is_virtual

    def for_turn(self, previous: Future[None]) -> None:
        """Let the loop run until the previous user has left."""
        wait_on_loop(lambda: asyncio.wrap_future(previous))

    def for_socket(self, connection: socket.socket, *, to_write: bool, timeout_s: float) -> bool:
        """Let the loop run until the socket is ready."""
        if self._is_virtual:
            return super().for_socket(connection, to_write=to_write, timeout_s=timeout_s)
        return wait_on_loop(lambda: _is_ready_within(connection.fileno(), timeout_s, to_write=to_write))


class SqlProcess:
    """A child process. `tables` has its users' notes about each copy. Use all but `close` only within a `turn`.

    Its methods raise Refuse for a statement that fails, and NotAccepted if the process has ended.
    """

    def __init__(self, *, memory_bytes: int = 0) -> None:
        memory_bytes = memory_bytes or int((memory_bytes_max() or _UNKNOWN_MEMORY_BYTES) * SQL_MEMORY_SHARE)
        self._parent_pid, self.memory_bytes = os.getpid(), memory_bytes
        numbers = self._parent_pid, max(1, (os.cpu_count() or 1) // 2), memory_bytes
        self._connection, theirs = socket.socketpair()
        try:
            with theirs:
                self._process = subprocess.Popen(
                    [sys.executable, "-P", "-c", _START, *map(str, numbers), *map(str, sys.path)],
                    stdin=theirs.fileno(),
                    stdout=subprocess.DEVNULL,
                    env={name: value for name, value in os.environ.items() if name.startswith(_VARIABLES)},
                    # Ctrl-C reaches only the parent.
                    process_group=0,
                )
        except OSError as error:
            self._connection.close()
            raise NotAccepted(f"The process for SQL can't start: {error.strerror}.", retry_after_s=1.0) from error
        self._connection.setblocking(False)
        self.pid = self._process.pid
        self.tables: dict[str, Any] = {}
        self._salts = os.urandom(8), os.urandom(8)
        self._unsent, self._received = bytearray(), bytearray()
        self._number = 0
        self._names: dict[str, TableNames] = {}
        self._waiting = Waiting()
        self._lock, self._last_turn = threading.Lock(), Future[None]()
        self._last_turn.set_result(None)

    @property
    def is_running(self) -> bool:
        """False once it has ended, and in a fork of its parent."""
        return os.getpid() == self._parent_pid and self._process.poll() is None

    @contextmanager
    def turn(self, waiting: Waiting) -> Iterator[None]:
        """Wait for the earlier users, and keep out later ones until the block ends."""
        own = Future[None]()
        # A waiter that is cancelled must not cancel it.
        own.set_running_or_notify_cancel()
        with self._lock:
            previous, self._last_turn = self._last_turn, own
        try:
            if not previous.done():
                waiting.for_turn(previous)
            self._waiting = waiting
            yield
        finally:
            previous.add_done_callback(lambda _: own.set_result(None))

    def change(self, request: Change) -> None:
        """Queue a change. It is sure to precede later statements, even if its user leaves before `flush`."""
        self._queue(request)

    def delete(self, table: str, keys: Collection[bytes]) -> None:
        """Queue the deletion of some rows, if they exist."""
        self._queue(DeleteRows(table, self._ids_of(keys)))

    def insert(self, table: str, partition: int, keys: Collection[bytes], rows: bytes) -> None:
        """Queue new rows, which are JSON objects between commas."""
        if keys:
            self._queue(InsertRows(table, partition, self._ids_of(keys), rows))

    def flush(self) -> None:
        """Send all queued changes."""
        while self._exchange() or self._unsent:
            if self._unsent:
                self._wait(_SILENCE_S)

    def find_tables(self, statement: str, known: Collection[TablePath]) -> list[TablePath]:
        """Return the tables among the `known` that a statement may read. It must name no others."""
        if len(statement) > SQL_STATEMENT_CHARS_MAX:
            raise Refuse(
                "too_large", f"The statement is over the limit of {SQL_STATEMENT_CHARS_MAX} characters.", 413
            )
        if "\0" in statement or (
            not statement.isascii() and statement.encode(errors="replace").decode() != statement
        ):
            raise Refuse(
                "invalid_sql", "The statement has NUL or invalid Unicode. Pass such text as a parameter.", 422
            )
        if (names := self._names.get(statement)) is None:
            self._number += 1
            self._queue(FindTables(self._number, statement))
            names = self._reply(TableNames, _SILENCE_S)
            if len(self._names) >= _NAMES_CACHED:
                self._names.clear()
            self._names[statement] = names
        used = []
        for path in names.paths:
            matches = [each for each in known if tuple(map(str.lower, each)) == path]
            if len(matches) > 1:
                raise Refuse("invalid_sql", f"SQL ignores case, and can't tell apart the tables {path[-1]}.", 422)
            if not matches and (len(path) > 1 or path[0] not in names.subqueries):
                alike = [each for each in known if each[-1].lower() == path[-1]]
                listed = ", ".join(sorted(".".join(each) for each in alike or known))
                remedy = f"Use one of {listed}." if listed else "There are none."
                raise Refuse("invalid_sql", f"There is no table {'.'.join(path)[:100]}. {remedy}", 422)
            used += matches
        return used

    @contextmanager
    def result(
        self, statement: str, parameters: Sequence[Any], *, timeout_s: float, bytes_max: float, is_outside: bool
    ) -> Iterator[tuple[Header, Iterator[Chunk]]]:
        """Run a statement, and yield its header and its rows in chunks. Leaving the block early ends it."""
        self._number += 1
        self._queue(RunStatement(self._number, statement, list(parameters), timeout_s, bytes_max, is_outside))
        try:
            header = self._reply(Header, timeout_s + _SILENCE_S)
            chunks = (self._reply(Chunk, timeout_s + _SILENCE_S) for _ in count())
            yield header, takewhile(lambda chunk: chunk.count, chunks)
        finally:
            self._queue(Cancel(self._number))
            with suppress(OSError):
                del self._unsent[: self._connection.send(self._unsent)]

    def close(self) -> None:
        """Kill the process. Its present user gets NotAccepted."""
        if os.getpid() == self._parent_pid:
            self._process.kill()
            self._process.wait()
        with self._lock:
            # An event loop may be watching the socket until then.
            self._last_turn.add_done_callback(lambda _: self._connection.close())

    def _ids_of(self, keys: Collection[bytes]) -> tuple[list[int], list[int]]:
        """Return a hash of 128 bits for each key. It is faster to search than the key, which may also be private."""
        high, low = self._salts
        return [hash(high + key) for key in keys], [hash(low + key) for key in keys]

    def _queue(self, request: Request) -> None:
        self._unsent += framed(request)

    def _reply(self, kind: type[R], silence_s: float) -> R:
        """Return the next reply to the last request."""
        del kind
        while True:
            end = LENGTH_BYTES + int.from_bytes(self._received[:LENGTH_BYTES])
            if len(self._received) < end:
                if not self._exchange():
                    self._wait(silence_s)
                continue
            number, reply = pickle.loads(self._received[LENGTH_BYTES:end])
            del self._received[:end]
            if isinstance(reply, Refusal):
                for table in reply.reload:
                    self.tables.pop(table, None)
            if number != self._number:
                continue
            if isinstance(reply, Refusal):
                error = OutdatedCopy if reply.reload and reply.code == "invalid_sql" else Refuse
                cause = ValueError(reply.with_values) if reply.with_values else None
                raise error(reply.code, reply.detail, 413 if reply.code == "too_large" else 422) from cause
            return cast(R, reply)

    def _exchange(self) -> bool:
        """Send and receive what the socket allows without a wait. Return True if anything was received."""
        try:
            with suppress(BlockingIOError):
                if self._unsent:
                    del self._unsent[: self._connection.send(self._unsent)]
            received = self._connection.recv(_RECEIVE_BYTES)
        except BlockingIOError:
            return False
        except OSError:
            self._raise_end()
        if not received:
            self._raise_end()
        self._received += received
        return True

    def _wait(self, silence_s: float) -> None:
        if not self._waiting.for_socket(self._connection, to_write=bool(self._unsent), timeout_s=silence_s):
            self._raise_end()

    def _raise_end(self) -> NoReturn:
        self.close()
        match self._process.returncode:
            case ExitCode.OUT_OF_MEMORY:
                limit = f"the limit of {self.memory_bytes // 10**6} MB of memory"
                raise Refuse("too_large", f"The statement and its tables need more than {limit}. Select less.", 413)
            case ExitCode.OUT_OF_TIME:
                raise Refuse("timeout", "The statement exceeded its time limit.", 422)
        raise NotAccepted(f"The process for SQL has ended with the code {self._process.returncode}. Retry.")


class SqlProcesses:
    """The processes of one app, each for its own purpose. One starts with its first user."""

    def __init__(self) -> None:
        self.running: dict[str, SqlProcess] = {}
        self.memory_bytes = 0
        """The limit of each, or 0 for a share of the machine's memory."""

    def get(self, purpose: str) -> SqlProcess:
        """Return a running process."""
        process = self.running.get(purpose)
        if process is None or not process.is_running:
            if process is not None:
                process.close()
            process = self.running[purpose] = SqlProcess(memory_bytes=self.memory_bytes)
        return process

    def close(self) -> None:
        """End all processes, and with them their copies."""
        running, self.running = self.running, {}
        for process in running.values():
            process.close()


async def _is_ready_within(descriptor: int, timeout_s: float, *, to_write: bool) -> bool:
    loop, is_ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(descriptor, is_ready.set)
    if to_write:
        loop.add_writer(descriptor, is_ready.set)
    try:
        with suppress(TimeoutError):
            await asyncio.wait_for(is_ready.wait(), None if timeout_s == inf else timeout_s)
    finally:
        loop.remove_reader(descriptor)
        loop.remove_writer(descriptor)
    return is_ready.is_set()
