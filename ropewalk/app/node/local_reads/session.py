"""A reader's session with its leader: the copy of the store, and the queries that run on it.

One thread opens and renews a session. Any thread reads, and none waits for another: it asks the node instead.

Checked by: tests/app/node/local_reads
"""

import os
import socket
import threading
from contextlib import suppress
from contextvars import copy_context
from time import monotonic
from typing import Any, Final, TypeVar, cast
from weakref import finalize

import msgspec

from ropewalk.app.callables.calls.functions import Function
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.messages import RESULT, Call, encode_query
from ropewalk.app.node.local_reads.portable_queries import PortableQueries
from ropewalk.app.node.local_reads.protocol import SILENCE_S, Hello, Permit, is_own_users
from ropewalk.app.node.optimistic.shared_memory import ChangeRing, ChangesLost
from ropewalk.app.node.optimistic.store_copy import Slice, StoreCopy
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.app.state_machine.query_pacing import Probe
from ropewalk.core.callers import Caller
from ropewalk.core.lsm.ordered_store import StoreSizes
from ropewalk.core.partitioning import PartitionId
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import Failed, RopewalkError
from ropewalk.host.system import now_ns
from ropewalk.net.unix_sockets import LENGTH_BYTES, framed
from ropewalk.observability.function_meters import FunctionMeters
from ropewalk.storage.local.descriptors import DESCRIPTORS
from ropewalk.storage.local.files import ForeignFiles
from ropewalk.storage.ports.segment_store import SegmentStore, open_store

T = TypeVar("T")

CACHE_BYTES: Final = 16 * 1_048_576
"""Each reader has its own cache, and the files' pages are in the system's anyway."""

_SIZES: Final = StoreSizes(cache_bytes=CACHE_BYTES, recent_blocks=128, caches_rows=True)
_PATH_BYTES_MAX: Final = 4_096

_ARGUMENT_BYTES_MAX: Final = 65_536
"""Larger arguments go to the node, which applies its limits on requests."""


class Declined(Exception):
    """The leader gives this process no session now."""


class Session:
    """A session for the `portable` queries, on a socket that its owner closes. Raises Declined or OSError."""

    def __init__(self, code: Registry, connection: socket.socket, hello: Hello, portable: PortableQueries) -> None:
        self._portable = portable
        self._connection, self._lock, self._context = connection, threading.Lock(), copy_context()
        self._permit = Permit()
        """Its `for_s` counts from the beginning of `monotonic`."""
        self._meters = FunctionMeters()
        self._token = -1, ""
        self._exchange_descriptors()
        connection.sendall(framed(hello))
        if objection := self._receive(str):
            raise Declined(objection)
        files = cast(SegmentStore, ForeignFiles(self._folder))
        self._store = StoreCopy.like(open_store(files, "app", _SIZES), self._ring)
        while not self._store.epoch:
            self._store.add_slice(self._receive(Slice))
        self._machine = AppMachine(code, self._store, PartitionId(code.name), now_ns=now_ns)
        self._machine.read_settled_copy()

    def _exchange_descriptors(self) -> None:
        connection = self._connection
        connection.settimeout(SILENCE_S)
        if not is_own_users(connection):
            raise Declined("The leader is this process, or another user's.")
        self._folder = os.fsdecode(connection.recv(_PATH_BYTES_MAX))
        if not self._folder:
            raise Declined("The app is being migrated, split or held, or has too many local readers.")
        folder = os.open(self._folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            socket.send_fds(connection, [b"\0"], [folder])
        finally:
            os.close(folder)
        descriptors = socket.recv_fds(connection, 1, 2)[1]
        for each in descriptors:
            # Not before the last reader has left: its number might be used again.
            finalize(self, os.close, each).atexit = False
            os.set_inheritable(each, False)
        if not descriptors[1:]:
            raise Declined("The leader has ended the connection.")
        self._ring, self._pipe = ChangeRing.of_leader(descriptors[0]), descriptors[1]
        os.set_blocking(self._pipe, False)

    def read(
        self, function: Function[Any, Any], call: Call, caller: Caller | None = None
    ) -> tuple[bytes, str] | None:
        """Return the result and token of a query whose caller was checked, or None if the node must answer it."""
        return self._read(function, call, caller, self._permit)

    def read_as_sent(self, function: Function[Any, Any], call: Call) -> tuple[bytes, str] | None:
        """Do as `read` does with a connected app's call, which it validates and checks as the node's route would."""
        permit, arguments = self._permit, function.arguments
        if function.name not in permit.queries or len(call.arguments) > _ARGUMENT_BYTES_MAX:
            return None
        try:
            if (sent := arguments.for_server(call.arguments)) is not call.arguments:
                call = function.call_from(arguments.with_described_types(sent, call.arguments))
            elif not arguments.has_only_data:
                call = function.call_from(sent)
            if permit.caller is not None and permit.caller.only:
                function.check_caller(permit.caller, call)
        except RopewalkError:
            return None
        return self._read(function, call, permit.caller, permit)

    def _read(
        self, function: Function[Any, Any], call: Call, caller: Caller | None, permit: Permit
    ) -> tuple[bytes, str] | None:
        began_s, name = monotonic(), function.name
        if name not in permit.queries or began_s >= permit.for_s or self._lock.locked():
            return None
        with self._lock:
            try:
                self._store.catch_up()
                self._machine.time_ns = self._store.time_ns
                reply = self._run(encode_query(call, caller))
            except ChangesLost, RopewalkError:
                # It may be long, or fail only here. The next permit has it again.
                permit.queries.discard(name)
                return None
            if not reply.startswith(RESULT) or self._machine.queries.uncertain_ns:
                return None
            if self._token[0] != (position := self._store.head.position):
                self._token = position, str(VectorClock({self._machine.place.log_name: position}))
            token = self._token[1]
        # Only now, since the copy may have had a record that has ended the session.
        if self._ring.revocations != permit.revocations or not self._is_open():
            return None
        meter = self._meters.of("query", name)
        meter.returned += 1
        meter.time(monotonic() - began_s)
        return reply, token

    def _run(self, query: bytes, *, is_repeat: bool = False) -> bytes:
        queries = self._machine.queries
        queries.next_pacer = Probe(monotonic)
        try:
            # As on the node, it sees none of its caller's context variables, and sets none.
            return self._context.copy().run(queries.read_at, None, query)
        except Failed as error:
            if is_repeat:
                raise
            cause = error.__cause__ or error
        # A query fails again on the same state. Otherwise a signal handler has raised that, as for a time limit.
        self._run(query, is_repeat=True)
        raise cause

    def _is_open(self) -> bool:
        try:
            os.read(self._pipe, 1)
        except BlockingIOError:
            return True
        return False

    def renew(self) -> int:
        """Report the reads since the last call, and return their number. Raises ChangesLost too."""
        with self._lock:
            # So an idle reader stays within the ring, and soon drops the rows and files that a purge has removed.
            self._store.catch_up()
            DESCRIPTORS.close_under(self._folder)
        counts = {name: each for (_, name), each in self._meters.take_counts().items()}
        sent_s = monotonic()
        self._connection.sendall(framed(counts))
        permit = self._receive(Permit)
        if not self._portable.is_current:
            raise Declined("A name in its queries has got another value.")
        if not permit.queries:
            raise Declined("Its credential has ended, or the node must check each of its requests.")
        self._permit = msgspec.structs.replace(
            permit, queries=permit.queries & self._portable.names, for_s=sent_s + permit.for_s
        )
        return sum(each.returned for each in counts.values())

    def close(self, *, is_forked: bool = False) -> None:
        """Free the copy. In a process that `is_forked`, the lock's holder doesn't exist."""
        self._permit = Permit()
        if is_forked:
            self._lock = threading.Lock()
        with self._lock, suppress(RopewalkError):
            self._store.close()
        DESCRIPTORS.close_under(self._folder)

    def _receive(self, kind: type[T]) -> T:
        length = int.from_bytes(self._receive_exactly(LENGTH_BYTES))
        return msgspec.msgpack.decode(self._receive_exactly(length), type=kind)

    def _receive_exactly(self, size: int) -> bytearray:
        rest = memoryview(data := bytearray(size))
        while rest:
            if not (count := self._connection.recv_into(rest)):
                raise ConnectionResetError("The leader has ended the session.")
            rest = rest[count:]
        return data
