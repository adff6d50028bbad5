"""A node that several processes share on SQLite or PostgreSQL, such as the workers of a web server.

    async with open_shared_node(service, "sqlite:data") as node:      in each process
        await node.call(Add("visits", 1))

    FOLDER/.workers/            only the folder's user can enter it
        leader/lock             its holder opens the node; the others try to get it when their connection ends
        next/lock               held while taking that lock, so a process that keeps it leads next
        rpc                     the leader's socket, over which the others use its partitions

A process compares its code with the leader's whenever it connects:

    the same code                                     it forwards its calls
    other code, and a newer worker of the same server it takes the lead: this is a rolling restart
    other code, and an older one                      it logs a warning, and forwards until it is replaced
    anything else                                     it waits for the leader to end, and fails to open if it doesn't

The last row also applies if their releases of Ropewalk are more than one apart.

On PostgreSQL the node is one member of a cluster, and only its leader connects to the database. With `ephemeral=on`,
only workers of the same server with the same code have the same folder. Any other process is another instance.

Promise:    a call in flight when the leader dies is retried under one request id, and takes effect once. No call is
            run by older code than its caller's, or by another program's different code. In a cluster, the rules
            of deploys decide that instead.
Not given:  fencing of a leader that is frozen: calls time out until it goes on, or is killed.
Checked by: tests/runtime/node/test_shared_node.py, tests/app/embedding/test_workers.py,
            tests/startup/test_shared_postgresql.py
"""

import asyncio
import logging
import os
import socket
import sys
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext, suppress
from hashlib import sha256
from importlib.metadata import version
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

import msgspec

from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.partitioning import Partitioning, log_name
from ropewalk.core.release_skew import RELEASE, UNREPORTED_RELEASE, skew_problem
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError, invalid, reason_of
from ropewalk.host.system import now_ns
from ropewalk.host.tasks import background_tasks, is_set_within, open_tasks
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.net.unix_rpc import UnixRpc, connect_rpc
from ropewalk.runtime.calls.leader_proxy import LeaderProxy
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.calls.rpc_server import RpcServer
from ropewalk.runtime.cluster import Cluster
from ropewalk.runtime.determinism.code_fingerprint import code_fingerprint
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.partition.recovery import check_count
from ropewalk.runtime.replicas.partition_count import adopting, is_app, with_partitions
from ropewalk.runtime.replicas.topology import TopologyView
from ropewalk.runtime.service.arguments import as_priority, as_requests, check_deadline
from ropewalk.runtime.service.extensions import READ_DECIDED
from ropewalk.runtime.service.handles import Answers, PartitionHandle
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.files import FolderInUse, FolderLock, usable
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.storage.ports.engine import Engine
from ropewalk.storage.postgresql.instances import held_instance
from ropewalk.storage.urls import folder_of, is_shared, open_engine

if TYPE_CHECKING:
    from ropewalk.net.security.access_folder import AccessFolder

LOG = logging.getLogger("ropewalk")

WAIT_S: Final = 10.0
"""How long opening waits for a process that has the folder and can't share it, such as one that is shutting down."""

_POLL_S: Final = 0.02
_RETRY_S: Final = 2.0
"""The pause after a failed takeover. Another process may succeed meanwhile."""

_DEFER_S: Final = 0.5
"""How long a process with outdated code leaves the lead to others."""

_TOPOLOGY_S: Final = 0.25
"""How often a follower asks the leader whether the app was split."""

_ID_BYTES: Final = 16
_DESCRIBE: Final = "describe"
_HAND_OVER: Final = "hand over"

_LIBPQ_VARIABLES: Final = ("PGHOST", "PGHOSTADDR", "PGPORT", "PGDATABASE", "PGUSER", "PGSERVICE", "PGSERVICEFILE")

WhileLeading = Callable[[Node, Engine], AbstractAsyncContextManager[object]]
"""A context manager that is open while this process leads, given the node that it runs and its engine."""

Opener = Callable[[Service, Engine], AbstractAsyncContextManager[Node]]
"""A function that runs a node and then closes its engine, as `open_node` does."""


@asynccontextmanager
async def open_shared_node(
    service: Service,
    engine: str,
    *,
    wait_s: float = WAIT_S,
    code: Sequence[object] = (),
    while_leading: WhileLeading | None = None,
    **options: Any,
) -> AsyncIterator[Node]:
    """Open a node as `open_node` does with `options`, but let several processes do so with one folder.

    One of them leads, the others forward their calls to it, and one takes over when it ends. With an engine
    other than `sqlite:` and `postgresql://`, each process runs a node of its own.

    Raises Rejected if, after `wait_s` seconds, the folder is still used by a process that doesn't share it, or by
    another program with other code. `code` adds objects to that comparison, such as settings.
    """
    if not isinstance(service, Service):
        raise invalid("service", service, "a Service, such as `Service.keyed` returns")
    if not isinstance(engine, str):
        raise invalid("engine", engine, 'an engine\'s URL, such as "sqlite:data"')

    @asynccontextmanager
    async def lead(service: Service, engine: Engine) -> AsyncIterator[Node]:
        async with (
            open_node(service, engine, **options) as node,
            nullcontext() if while_leading is None else while_leading(node, engine),
        ):
            yield node

    compared = [with_partitions(service, 1), *code]
    async with share_node(service, engine, lead, wait_s=wait_s, code=compared, access=options.get("access")) as node:
        yield node


@asynccontextmanager
async def share_node(
    service: Service,
    engine: str,
    opener: Opener,
    *,
    wait_s: float,
    code: Sequence[object],
    access: AccessFolder | None,
) -> AsyncIterator[Node]:
    """Do as `open_shared_node` does, with an `opener` that this process calls whenever it takes the lead.

    Only `code` is compared, and not the service.
    """
    if not can_share(engine):
        async with opener(service, open_engine(engine)) as node:
            yield node
        return
    check_deadline(wait_s)
    fingerprint = code_fingerprint(version("ropewalk"), *code)
    server = os.getppid(), os.getpgrp(), sys.argv
    database = _database_of(engine)
    program = _Program(service.name, fingerprint, server, now_ns(), os.getpid(), database=database, release=RELEASE)
    # Containers that share a volume may have the same process ids.
    with held_instance(engine, shared_by=ascii((socket.gethostname(), server, fingerprint, database))) as url:
        worker = _Worker(service, url, program, opener, wait_s=wait_s, access=access)
        async with open_tasks() as tasks:
            running = tasks.create_task(worker.run())
            await worker.is_open.wait()
            try:
                yield worker.node
            finally:
                # Not cancelled: a leader answers what it has accepted, and saves its state.
                worker.stop()
                await asyncio.wait([running])


def _database_of(engine: str) -> str:
    """Return a hash of all that selects the database. libpq takes what a URL omits from the environment."""
    if not is_shared(engine):
        return ""
    defaults = [os.environ.get(name) for name in _LIBPQ_VARIABLES]
    return sha256(ascii((engine, defaults)).encode()).hexdigest()


def can_share(engine: str) -> bool:
    """Return True if processes that open this engine's URL share one node."""
    return engine.startswith(("sqlite:", "postgresql:", "postgres:")) and folder_of(engine) is not None


def sockets_in(folder: Path) -> Path:
    """Return the private folder for a data folder's sockets. No service can have its name."""
    return folder / ".workers"


class SharedNode(Node):
    """A node whose partitions are in this process while it `leads`, and otherwise in the leader's.

    `sockets` is the private folder of the leader's sockets. `has_leader` is set while calls can be answered.
    """

    def __init__(self, service: Service, rpc: UnixRpc, sockets: Path) -> None:
        self._rpc, self._forwarded = rpc, list[LocalPartition]()
        self._local: Node | None = None
        self._shared = {each.service.name: SharedNode(each.service, rpc, sockets) for each in service.followers}
        super().__init__(service, self._forwarded, self._shared)
        self.resize(service)
        self.sockets = sockets
        self.has_leader = asyncio.Event()
        self.use(None)

    @property
    def leads(self) -> bool:
        """True while this process runs the partitions."""
        return self.partitions is not self._forwarded

    @property
    def apps(self) -> list[SharedNode]:
        """The companions that are apps. They too adopt their data's number of partitions, and may be split."""
        return [each for each in self._shared.values() if is_app(each.service)]

    def resize(self, service: Service) -> None:
        """Take the service with the number of partitions that its data has."""
        if not self._forwarded or service.partitions != self.service.partitions:
            handles = cast("list[PartitionHandle]", self._forwarded)
            handles[:] = map(self._forwarding, range(service.partitions))
            self.topology = TopologyView(service, handles, self._forwarding)
        self.service = service

    async def refresh_topology(self, *, deadline_s: float = DEADLINE_DEFAULT_S) -> None:
        """Make `partitions` and `partitioning` current. Raises NotAccepted if no leader answers in time."""
        await (self._local or self).topology.refresh(deadline_s=deadline_s)

    def _forwarding(self, number: int) -> PartitionHandle:
        return _ForwardedPartition(log_name(self.name, number), self._rpc)

    def _copy_topology(self) -> None:
        if self._local is not None:
            self.topology.learn(len(self._local.partitions), self._local.topology.partitioning)

    def use(self, local: Node | None) -> None:
        """Send further calls to the partitions of a node in this process, or with None to the leader's."""
        self.partitions = self._forwarded if local is None else local.partitions
        self.guard = None if local is None else local.guard
        self.parent = None if local is None else local.parent
        self.siblings = () if local is None else local.siblings
        self.cluster = Cluster("", dict, None) if local is None else local.cluster
        self._local = local
        if local is not None:
            local.topology.listeners.append(self._copy_topology)
            self._copy_topology()
        for name, companion in self._shared.items():
            companion.use(None if local is None else local.companions[name])


class _ForwardedPartition(RemotePartition):
    """A partition of the leader. Every request gets an id, so that the next leader recognizes its retry."""

    async def submit(
        self,
        requests: Sequence[Request],
        *,
        deadline_s: float = DEADLINE_DEFAULT_S,
        priority: Priority = DEFAULT_PRIORITY,
        is_gated: bool = True,
    ) -> Answers:
        check_deadline(deadline_s)
        identified = [
            msgspec.structs.replace(each, id=os.urandom(_ID_BYTES)) if each.id == NO_ID else each
            for each in as_requests(requests)
        ]
        return await super().submit(
            identified, deadline_s=deadline_s, priority=as_priority(priority), is_gated=is_gated
        )


class _Program(msgspec.Struct, frozen=True):
    """What a process runs. Workers of one `server` have the same parent, process group and command line."""

    service: str
    fingerprint: str
    server: tuple[int, int, list[str]]
    opened_ns: int
    pid: int
    partitions: int = 0
    topology: tuple[int, Partitioning] = (0, 1)
    """The leader's number of logs, and its map."""
    apps: dict[str, tuple[int, int, Partitioning]] = {}
    """The same three for each companion that is an app."""
    database: str = ""
    """A hash of the engine's URL, if the logs are not in the folder."""
    release: str = UNREPORTED_RELEASE


class _Worker:
    """This process's part in sharing a folder: it leads or follows, in turn, until it is stopped."""

    def __init__(
        self,
        service: Service,
        engine: str,
        program: _Program,
        opener: Opener,
        *,
        wait_s: float,
        access: AccessFolder | None,
    ) -> None:
        self._program = program
        self._opener = opener
        self._folder = cast(Path, folder_of(engine)).absolute()
        self._is_in_cluster = is_shared(engine)
        self._engine = engine if self._is_in_cluster else f"sqlite:{self._folder}"
        self._private = sockets_in(self._folder)
        self._rpc = UnixRpc()
        self.node = SharedNode(service, self._rpc, self._private)
        nodes = list(_together(self.node))
        coordinators = {each.name: each for each in nodes if READ_DECIDED.of(each.service) is not None}
        for each in nodes:
            each.coordinators, each.access = list(coordinators.values()), access
            each.colocated = {other.name: other for other in nodes}
        self.is_open = asyncio.Event()
        self._is_stopped = asyncio.Event()
        self._role_ends = asyncio.Event()
        self._now_s = asyncio.get_running_loop().time
        self._gives_up_s = self._now_s() + wait_s
        self._defers_until_s = 0.0
        self._claim: FolderLock | None = None
        """The lock `next`, while this process waits for the leader to hand over."""
        self._reported = ""
        self._opening: asyncio.Timeout | None = None
        """The means to abandon a takeover in progress."""

    def stop(self) -> None:
        """Make `run` return."""
        if self._opening is not None and self._is_in_cluster:
            # A server stops all its workers at once, and this one would join the cluster only to leave it.
            self._opening.reschedule(self._now_s())
        self._is_stopped.set()
        self._role_ends.set()

    async def run(self) -> None:
        """Lead or follow until stopped. Raises if the first opening fails; later failures are logged and retried."""
        with usable(self._private):
            self._private.chmod(0o700)
        try:
            while not self._is_stopped.is_set():
                self._role_ends.clear()
                await is_set_within(self._is_stopped, await self._take_role())
        finally:
            self._release_claim()

    async def _take_role(self) -> float:
        """Lead or follow for as long as that lasts, and return the seconds to pause afterwards."""
        try:
            lock = self._leader_lock()
            await (self._follow() if lock is None else self._lead(lock))
        except FolderInUse as error:
            if not self.is_open.is_set() and self._now_s() >= self._gives_up_s:
                raise
            self._report(logging.WARNING, f"{self.node.name} waits for its folder: {error}")
            return _POLL_S * 5
        except RopewalkError as error:
            if not self.is_open.is_set() or self._is_stopped.is_set():
                raise
            self._report(logging.ERROR, f"This process can't take over {self.node.name}, and keeps trying: {error}")
            return _RETRY_S
        return _POLL_S

    def _leader_lock(self) -> FolderLock | None:
        """Take the leader's lock, unless another process has it or is to get it next."""
        if self._now_s() < self._defers_until_s:
            return None
        is_claimed = self._claim is not None
        self._claim = self._claim or _try_lock(self._private / "next")
        lock = None if self._claim is None else _try_lock(self._private / "leader")
        if lock is not None or not is_claimed:
            self._release_claim()
        return lock

    def _release_claim(self) -> None:
        if self._claim is not None:
            self._claim.release()
            self._claim = None

    async def _lead(self, lock: FolderLock) -> None:
        async with AsyncExitStack() as stack:
            stack.callback(lock.release)
            local = await self._open_unless_stopped(stack)
            if local is None:
                return
            nodes = {each.name: each for each in _together(local)}
            homes = {name: each.homes for name, each in nodes.items()}

            async def describe(_: bytes) -> bytes:
                topology = len(local.partitions), local.topology.partitioning
                apps = {
                    name: (each.service.partitions, len(each.partitions), each.topology.partitioning)
                    for name, each in local.companions.items()
                    if is_app(each.service)
                }
                program = msgspec.structs.replace(
                    self._program, partitions=local.service.partitions, topology=topology, apps=apps
                )
                return msgspec.msgpack.encode((program, homes))

            async def hand_over(_: bytes) -> bytes:
                self._defers_until_s = self._now_s() + _DEFER_S
                self._role_ends.set()
                return b""

            try:
                await stack.enter_async_context(self._rpc.serving(self._private / "rpc"))
            except OSError as error:
                LOG.warning(
                    "No other process can share %s: it can't hold a socket (%s).", self._folder, reason_of(error)
                )
            for node in nodes.values():
                await stack.enter_async_context(self._serving(node))
            await stack.enter_async_context(self._rpc.answering(_DESCRIBE, describe))
            await stack.enter_async_context(self._rpc.answering(_HAND_OVER, hand_over))
            for each in self.node, *self.node.apps:
                each.resize(nodes[each.name].service)
            self.node.use(local)
            stack.callback(self.node.use, None)
            LOG.info("Process %d leads %s.", self._program.pid, self.node.name)
            await self._answer_calls(homes)

    async def _open_unless_stopped(self, stack: AsyncExitStack) -> Node | None:
        opening = asyncio.timeout(None)
        try:
            async with opening as self._opening:
                return await stack.enter_async_context(self._opener(self.node.service, open_engine(self._engine)))
        except TimeoutError:
            if not opening.expired():
                raise
            return None
        finally:
            self._opening = None

    @asynccontextmanager
    async def _serving(self, node: Node) -> AsyncIterator[None]:
        """Serve a node's partitions to the followers until the block ends, also those that a split adds."""

        async def serve(number: int) -> None:
            await node.wait_for_partitions(number)
            partition = node.partitions[number]
            if self._is_in_cluster:
                partition = cast(PartitionHandle, LeaderProxy(partition))
            await servers.enter_async_context(RpcServer(partition).reachable(self._rpc))

        async def serve_from(first: int) -> None:
            for number in count(first):
                await serve(number)

        async with AsyncExitStack() as servers:
            for number in range(present := len(node.partitions)):
                await serve(number)
            async with background_tasks(serve_from(present)):
                yield

    async def _follow(self) -> None:
        try:
            connection = await connect_rpc(self._private / "rpc")
        except OSError:
            # The leader is recovering, which may take long, or closing.
            if not self.is_open.is_set() and self._now_s() >= self._gives_up_s:
                self._report(logging.WARNING, f"{self.node.name} waits for the process that has {self._folder}.")
            return

        async def receive() -> None:
            await connection.keep_open()
            self._role_ends.set()

        async with background_tasks(receive()):
            with suppress(NotAccepted, OutcomeUnknown):
                described = await connection.ask(_DESCRIBE, b"", deadline_s=_RETRY_S)
                leader, homes = msgspec.msgpack.decode(described, type=tuple[_Program, dict[str, int]])
                if leader.database != self._program.database:
                    self._release_claim()
                    raise FolderInUse(
                        f"{self._folder} is in use by process {leader.pid}, whose engine has another URL or other "
                        "PG* variables. Stop that program first, or use another folder."
                    )
                if problem := skew_problem(leader.release, f"process {leader.pid}", "this process"):
                    self._release_claim()
                    raise FolderInUse(f"{self._folder} is in use. {problem}")
                if leader.service == self.node.name:
                    _adopt(self.node, leader.partitions, *leader.topology)
                    for each in self.node.apps:
                        if each.name in leader.apps:
                            _adopt(each, *leader.apps[each.name])
                is_outdated = leader.fingerprint != self._program.fingerprint
                if is_outdated and self._replaces(leader):
                    self._claim = self._claim or _try_lock(self._private / "next")
                    if self._claim is not None:
                        await connection.ask(_HAND_OVER, b"", deadline_s=_RETRY_S)
                    return
                self._release_claim()
                if is_outdated:
                    newer = f"Process {leader.pid} leads {leader.service} with newer code"
                    self._report(logging.WARNING, f"{newer}, which now runs the calls of this process. Restart it.")
                self._rpc.connection = connection
                try:
                    polls = [each.topology.poll_every(_TOPOLOGY_S) for each in (self.node, *self.node.apps)]
                    async with background_tasks(*polls):
                        await self._answer_calls(homes)
                finally:
                    self._rpc.connection = None
                    self._defers_until_s = self._now_s() + (_DEFER_S if is_outdated else 0.0)

    def _replaces(self, leader: _Program) -> bool:
        """Return True if this process is newer than a leader with other code.

        Raises FolderInUse unless both are workers of one server, and run the same service.
        """
        own = self._program
        if (leader.service, leader.server) == (own.service, own.server):
            return (own.opened_ns, own.pid) > (leader.opened_ns, leader.pid)
        self._release_claim()
        is_same = leader.service == own.service
        runs = f"other code of {own.service}" if is_same else f"{leader.service}, not {own.service}"
        raise FolderInUse(
            f"{self._folder} is in use by process {leader.pid}, which runs {runs}. Stop that program first, or use "
            "another folder."
        )

    async def _answer_calls(self, homes: dict[str, int]) -> None:
        """Open the node to this process's callers until the present role ends."""
        for each in _together(self.node):
            each.homes = homes.get(each.name, 0)
        self.is_open.set()
        self.node.has_leader.set()
        try:
            await self._role_ends.wait()
        finally:
            self.node.has_leader.clear()

    def _report(self, level: int, message: str) -> None:
        """Log a message, unless it repeats the last."""
        if message != self._reported:
            self._reported = message
            LOG.log(level, "%s", message)


def _adopt(node: SharedNode, partitions: int, logs: int, partitioning: Partitioning) -> None:
    """Take the leader's number of partitions. Raises Rejected if this process was given another."""
    service = adopting(node.service, partitions, logs)
    if partitions != service.partitions:
        check_count(partitions, service.machine(MemorySegmentStore(), service.places[0]), service.places[0])
    node.resize(service)
    node.topology.learn(logs, partitioning)


def _together(node: Node) -> Iterator[Node]:
    """Yield a node and all its companions, recursively."""
    yield node
    for companion in node.companions.values():
        yield from _together(companion)


def _try_lock(folder: Path) -> FolderLock | None:
    try:
        return FolderLock(folder)
    except FolderInUse:
        return None
