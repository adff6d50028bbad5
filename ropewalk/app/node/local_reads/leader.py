"""A leader's sessions with local readers. Until the first one begins, it only has a listening socket.

A session ends before any caller learns of a record that changes the schema or begins a split, and when the replica
stops. So a reader needs to know neither migrations nor splits.

Checked by: tests/app/node/local_reads
"""

import asyncio
import logging
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from io import FileIO
from typing import Final, Protocol, cast
from weakref import WeakSet

import msgspec

from ropewalk.app.callables.registry import Registry
from ropewalk.app.node.local_reads.portable_queries import PortableQueries
from ropewalk.app.node.local_reads.protocol import SILENCE_S, Hello, Permit, is_own_users
from ropewalk.app.node.optimistic.store_copy import PublishingStore, slices_of
from ropewalk.app.state_machine.deploys.release_name import installed_packages
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.host.tasks import is_set_within
from ropewalk.net.unix_sockets import FrameStream
from ropewalk.observability.function_meters import CallCounts
from ropewalk.runtime.partition.local import LocalPartition

LOG = logging.getLogger("ropewalk")

READERS_MAX: Final = 64
"""Further readers use the node. Each session has two descriptors, and its beginning stops the leader briefly."""

_ACCEPT_AGAIN_S: Final = 1.0

_NOT_INHERITED: Final[WeakSet[FileIO | socket.socket]] = WeakSet()
"""A child that kept a pipe would make its dead parent seem alive, and a listener would block the next one."""


class Admission(Protocol):
    """The rule for who may read what."""

    async def permit(self, hello: Hello) -> Permit:
        """Return a reader's present rights, without `revocations`. They must hold until its next await."""
        ...


class ReaderSessions:
    """The sessions of one app's only partition, whose files are in `folder`."""

    def __init__(self, code: Registry, partition: LocalPartition, folder: str, admission: Admission) -> None:
        self._code, self._partition, self._folder, self._admission = code, partition, folder, admission
        # Another folder may take this one's path, and a deploy may replace the packages.
        self._folder_status, self._packages = os.stat(folder), installed_packages()
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()
        self._pipes: set[FileIO] = set()
        self._publishing = ExitStack()
        self._portable: PortableQueries | None = None
        self._inspecting = asyncio.Lock()
        self._store: PublishingStore | None = None
        """Set while there are sessions."""

    @contextmanager
    def listening(self, address: str) -> Iterator[None]:
        """Accept readers until the block ends. Raises OSError."""
        with socket.socket(socket.AF_UNIX) as listener:
            _NOT_INHERITED.add(listener)
            listener.setblocking(False)
            listener.bind(address)
            listener.listen(READERS_MAX)
            self._watch(listener)
            try:
                yield
            finally:
                self._loop.remove_reader(listener.fileno())
                self._end_all()
                for task in self._tasks:
                    task.cancel()

    def revoke(self) -> None:
        """Make all permits invalid at once. Their readers ask for new ones."""
        if self._store is not None:
            self._store.ring.count_revocation()

    def _watch(self, listener: socket.socket) -> None:
        if listener.fileno() >= 0:
            self._loop.add_reader(listener.fileno(), self._accept, listener)

    def _accept(self, listener: socket.socket) -> None:
        try:
            connection, _ = listener.accept()
        except BlockingIOError:
            return
        except OSError:
            # Without a free descriptor, the listener stays readable.
            self._loop.remove_reader(listener.fileno())
            self._loop.call_later(_ACCEPT_AGAIN_S, self._watch, listener)
            return
        if len(self._tasks) >= READERS_MAX or not is_own_users(connection):
            connection.close()
            return
        connection.setblocking(False)
        self._tasks.add(task := self._loop.create_task(self._serve(connection)))
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: connection.close())

    async def _serve(self, connection: socket.socket) -> None:
        try:
            with suppress(OSError, msgspec.MsgspecError):
                if self._is_readable and await self._can_read_folder(connection) and self._is_readable:
                    with self._session(connection) as (store, pipe):
                        # The stream closes its own descriptor, which the loop may still watch.
                        streams = await asyncio.open_unix_connection(sock=connection.dup())
                        with closing(FrameStream(*streams)) as stream:
                            await self._converse(stream, store, lambda: not pipe.closed)
        except Exception:
            # The supervisor: one session's error stops no other.
            LOG.exception("The session of a local reader of %s failed.", self._code.name)

    @property
    def _machine(self) -> AppMachine:
        return cast(AppMachine, self._partition.partition.machine)

    @property
    def _is_readable(self) -> bool:
        return self._partition.leads and self._machine.is_settled

    async def _can_read_folder(self, connection: socket.socket) -> bool:
        """Return True if the peer can open the folder. A container may have this user's id, but not its files."""
        connection.send(os.fsencode(self._folder))
        self._loop.add_reader(descriptor := connection.fileno(), (arrived := asyncio.Event()).set)
        try:
            await is_set_within(arrived, SILENCE_S)
        finally:
            self._loop.remove_reader(descriptor)
        with ExitStack() as stack:
            opened = socket.recv_fds(connection, 1, 1)[1]
            for each in opened:
                stack.callback(os.close, each)
            if not opened or not os.path.samestat(os.fstat(opened[0]), self._folder_status):
                return False
            # This raises for a descriptor with O_PATH, which needs no permission to read.
            os.lseek(opened[0], 0, os.SEEK_CUR)
            return True

    @contextmanager
    def _session(self, connection: socket.socket) -> Iterator[tuple[PublishingStore, FileIO]]:
        """Send the ring and a pipe, and yield the store and this end of the pipe, whose closing ends the session."""
        reading, writing = os.pipe()
        with FileIO(writing, "w") as pipe:
            _NOT_INHERITED.add(pipe)
            self._pipes.add(pipe)
            try:
                with FileIO(reading):
                    store = self._store = self._store or self._begin_publishing()
                    socket.send_fds(connection, [b"\0"], [store.ring.descriptor, reading])
                yield store, pipe
            finally:
                self._pipes.discard(pipe)
                if not self._pipes:
                    self._end_all()

    def _begin_publishing(self) -> PublishingStore:
        replica, machine = self._partition.replica, self._machine
        store, schema = cast(PublishingStore, machine.store), machine.schema

        def check() -> None:
            if machine.schema is not schema or machine.is_split:
                self._end_all()
            # Its command, or the job that has sent that, may have assigned to a name.
            self._check_code()

        self._publishing.enter_context(store.with_ring())
        # In front: a reader may apply the record as soon as another hook has marked its end.
        replica.after_apply.insert(0, check)
        self._publishing.callback(replica.after_apply.remove, check)
        replica.on_close.append(self._end_all)
        self._publishing.callback(replica.on_close.remove, self._end_all)
        return store

    def _end_all(self) -> None:
        while self._pipes:
            self._pipes.pop().close()
        self._store = None
        self._publishing.close()

    async def _converse(self, stream: FrameStream, store: PublishingStore, is_open: Callable[[], bool]) -> None:
        async with asyncio.timeout(SILENCE_S):
            hello = msgspec.convert(await stream.receive(), Hello)
            objection = await self._objection_to(hello)
            await stream.send(objection)
        if objection or not is_open():
            return
        for part in slices_of(self._partition.replica):
            async with asyncio.timeout(SILENCE_S):
                await stream.send(part)
            await asyncio.sleep(0)
            if not is_open() or part.epoch != store.epoch:
                return
        while True:
            async with asyncio.timeout(SILENCE_S):
                for name, counts in msgspec.convert(await stream.receive(), dict[str, CallCounts]).items():
                    self._code.meters.of("query", name).add(counts)
                permit = await self._admission.permit(hello)
                if not (is_open() and self._check_code()):
                    return
                await stream.send(msgspec.structs.replace(permit, revocations=store.ring.revocations))

    async def _objection_to(self, hello: Hello) -> str:
        if not (await self._admission.permit(hello)).queries:
            return "Its requests have another address, or the node must check each of them."
        async with self._inspecting:
            if self._portable is None or not self._check_code():
                # A large app takes a second.
                self._portable = await asyncio.to_thread(PortableQueries, self._code, self._packages)
        if hello.fingerprint != self._portable.fingerprint:
            return "Its queries, tables, packages or settings may differ from the node's."
        return ""

    def _check_code(self) -> bool:
        """End all sessions and return False if a name in their queries has got another value."""
        if self._portable is None or self._portable.is_current:
            return True
        self._end_all()
        return False


def _after_fork() -> None:
    for each in [*_NOT_INHERITED]:
        each.close()


os.register_at_fork(after_in_child=_after_fork)
