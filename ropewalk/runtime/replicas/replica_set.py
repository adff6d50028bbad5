"""The replicas that one process runs: it recovers them, restarts them after failures, adds and drops them.

Promise:    no partition of a new service takes a request before all have opened their first term; a replica is never
            added on a log that has been lost.
Checked by: tests/runtime/node/test_node.py, tests/runtime/cluster/test_placement.py
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Final, cast
from weakref import WeakSet

from msgspec.structs import replace

from ropewalk.core.chain import START, BrokenChain
from ropewalk.core.machine import IncompatibleCode, Interlocked, Machine, Resharding
from ropewalk.core.mailbox import Delivery
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import count_of, log_name
from ropewalk.core.proposal import Evaluating, is_code_refusal
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected, RopewalkError, described, sentence
from ropewalk.host.retry_loops import schedule
from ropewalk.host.system import new_writer
from ropewalk.host.tasks import Tasks, background_tasks, open_tasks
from ropewalk.host.time_slices import run_in_slices
from ropewalk.net.heartbeat_channel import HeartbeatChannel
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.calls.offloading import TO_FOLLOWERS, TO_WORKERS, Offloading
from ropewalk.runtime.calls.placed_partition import PlacedPartition
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.calls.rpc_server import RpcServer
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.runtime.partition.checkpoint_uploader import finish_uploads
from ropewalk.runtime.partition.heartbeats import Heartbeats
from ropewalk.runtime.partition.leader_watch import LeaderWatch
from ropewalk.runtime.partition.lifecycle import Resuming
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.partition.recovery import (
    SnapshotReplaced,
    check_count,
    check_none_empty,
    check_none_lost,
    created_with,
    recover,
)
from ropewalk.runtime.partition.writer import Identity
from ropewalk.runtime.replicas.older_partitions import check_messages
from ropewalk.runtime.replicas.partition_count import has_records
from ropewalk.runtime.replicas.topology import HAS_WRITTEN, TopologyView, proves_written
from ropewalk.runtime.replicas.worker import Worker
from ropewalk.runtime.service.extensions import (
    MAY_BEGIN_EMPTY,
    NEW_COMPANIONS,
    QUERY_RUNNER,
    START_CHECK,
)
from ropewalk.runtime.service.handles import PartitionHandle, ServiceHandle
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.roster import PlacingEngine
from ropewalk.storage.ports.engine import Engine, Storage
from ropewalk.storage.ports.log import Log

if TYPE_CHECKING:
    from ropewalk.runtime.determinism.determinism_check import DeterminismChecker

LOG = logging.getLogger("ropewalk")

_RESTART_S: Final = (0.1, 0.5, 2.0, 5.0, 15.0)
"""Delays between attempts to restart a stopped partition. The last delay repeats."""

_WATCH_S: Final = 0.1
"""How often a node checks on the leaders of partitions that it lacks, while calls to them are pending."""

_DRAIN_PAUSES_S: Final = (0.002,) * 10 + (0.02,) * 50
"""The pauses of a stopping node, while commands still need several partitions."""

_DETECTORS: Final[dict[int, tuple[bytes, Heartbeats, LeaderWatch]]] = {}
"""The writer id, heartbeats and pings of each running node, by the `id` of its engine."""


class ReplicaSet:
    """One process's replicas of all its services. It also carries the messages between partitions.

    `prepare_lead` gets each partition once it is loaded, and returns True if an older node could lead it.
    `before_writing` is awaited before the first record can be written. A `worker` runs only its own partitions.
    """

    def __init__(
        self,
        engine: Engine,
        *,
        bounds: Bounds,
        now_ns: Callable[[], int],
        accept_replay: bool,
        opinions: Mapping[str, DeterminismChecker],
        prepare_lead: Callable[[LocalPartition], Awaitable[bool]],
        before_writing: Callable[[], Awaitable[None]],
        worker: Worker | None = None,
    ) -> None:
        self.local: dict[str, LocalPartition] = {}
        """The replicas that run here, by log name."""
        self.handles: dict[str, PartitionHandle] = {}
        """The handles of all partitions, by log name. They stay valid when replicas move."""
        self.services: dict[str, Service] = {}
        self.nodes: Mapping[str, ServiceHandle] = {}
        """The services that have started, for the handlers that run on a leader."""
        self.views: dict[str, TopologyView] = {}
        self.refusals: dict[str, str] = {}
        """Why this running process's code was refused for a partition, by log name."""
        self.reload_listeners: list[Callable[[], None]] = []
        """Functions that are called when a replica has become read-only, or has resumed."""
        self.may_lead = True
        """False if replicas that are added must take no leadership."""
        self.check_log: Callable[[str, int, Log], Awaitable[None]] | None = None
        """A function that may refuse a start. It gets the service's name, and a partition's number and log."""
        self.count_nodes: Callable[[], int] = lambda: 1
        self.engine = engine
        self._holds_work = False
        self._held_machines = WeakSet[Interlocked]()
        self._bounds, self._now_ns, self._accept_replay, self._opinions = bounds, now_ns, accept_replay, opinions
        self._prepare_lead, self._before_writing = prepare_lead, before_writing
        self._switchboard: RpcTransport | None = getattr(engine, "switchboard", None)
        self._heartbeats = Heartbeats(engine if isinstance(engine, HeartbeatChannel) else None)
        self._leader_watch = LeaderWatch()
        self._worker = worker
        self._writer = new_writer()
        self._has_older_data = False
        self._new_services: set[str] = set()
        self._supervisors: dict[LocalPartition, asyncio.Task[None]] = {}
        self._stopping: set[LocalPartition] = set()
        self._tasks: Tasks

    def hold_work(self, write_refusal: Callable[[], str]) -> None:
        """Keep the machines that begin work by themselves, as an app's does, from it. Call it before `start`."""
        self._holds_work = True
        self._bounds = replace(self._bounds, write_refusal=write_refusal)

    def release_work(self) -> None:
        """End `hold_work`. A machine whose work is due keeps asking for records, so none needs to be woken."""
        self._holds_work = False
        for machine in self._held_machines:
            machine.is_draining = False

    @asynccontextmanager
    async def running(self, *, is_system: bool = False) -> AsyncIterator[None]:
        """Run replicas until the block ends. They then answer what they have accepted, and save their state.

        An error or cancellation in the block stops them as a crash would.
        """
        async with self._detecting_failures(is_system=is_system), open_tasks() as self._tasks:
            try:
                yield
                await self._finish_spanning_commands()
            finally:
                for handle in self.handles.values():
                    if isinstance(handle, PlacedPartition):
                        handle.remote.close()
            self._stopping.update(self._supervisors)
            for partition in reversed([*self._supervisors]):
                await self._stop(partition)
            if ephemeral := [each for each in self.local.values() if each.replica.storage.ephemeral]:
                intact = [each for each in ephemeral if not isinstance(each.stopped_because, BrokenChain)]
                await finish_uploads(each.uploader for each in intact if each.uploader is not None)

    async def _finish_spanning_commands(self) -> None:
        """Give apps with several partitions a moment to answer their calls and release their locks."""
        replicas = [
            each
            for each in self.local.values()
            if self.views[each.identity.service].logs > 1 and each.partition.evaluating
        ]
        for pause_s in _DRAIN_PAUSES_S:
            leaders = {each.log_name: each for each in replicas if each.leads}
            has_mail = any(
                sender.partition.mailbox.sent(receiver) > leaders[receiver].partition.mailbox.taken_in(name)
                for name, sender in leaders.items()
                for receiver in leaders.keys() & sender.partition.mailbox.receivers()
            )
            if not has_mail and not any(each.waiting for each in leaders.values()):
                return
            await asyncio.sleep(pause_s)

    @asynccontextmanager
    async def _detecting_failures(self, *, is_system: bool) -> AsyncIterator[None]:
        """Run heartbeats and pings during the block. A system service uses those of the node that it runs in."""
        key = id(self.engine)
        if is_system and key in _DETECTORS:
            self._writer, self._heartbeats, self._leader_watch = _DETECTORS[key]
            yield
            return
        async with self._heartbeats.running(), AsyncExitStack() as stack:
            if self._switchboard is not None:
                await stack.enter_async_context(background_tasks(self._leader_watch.run()))
                if not is_system:
                    _DETECTORS[key] = self._writer, self._heartbeats, self._leader_watch
                    stack.callback(_DETECTORS.pop, key, None)
            yield

    async def start(self, service: Service, numbers: Collection[int] | None = None, *, logs: int = 0) -> TopologyView:
        """Recover and run a service's partitions, and return the view that has the handles of all.

        With `numbers`, only those get a replica now, and replicas can be added and dropped later. `logs` is the
        number of logs after online splits, as far as other processes know it.
        """

        def is_wanted(number: int) -> bool:
            return (numbers is None or number in numbers) and self.is_mine(log_name(service.name, number))

        created, place = range(service.partitions), partial(self._placed, service)
        is_placed = numbers is not None or self._worker is not None
        view = self.views[service.name] = TopologyView(
            service, [*map(place, created)] if is_placed else [], place if is_placed else None
        )
        view.learn(logs)
        partitions = [await self._open(service, self._identity(service, each)) for each in created if is_wanted(each)]
        if view.can_grow and (
            logs > service.partitions
            or (self._worker is None and await has_records(self.engine, service.name, service.partitions))
        ):
            await _check_written(partitions)
        if len(partitions) == service.partitions:
            may_be_empty = MAY_BEGIN_EMPTY.of(service) or service.name in self._new_services
            await check_none_lost(
                service.name,
                [each.replica.storage for each in partitions],
                beside=[each.partition for each in self.local.values()],
                has_older_data=self._has_older_data and not may_be_empty,
            )
        else:
            await check_none_empty({each.log_name: each.replica.storage for each in partitions})
        if self.check_log is not None:
            for partition in partitions:
                await self.check_log(service.name, partition.identity.partition, partition.replica.storage.log)
        await self._before_writing()
        for partition in partitions:
            await self._recover(service, partition)
        await self._recover_grown(service, partitions, is_wanted)
        if self._switchboard is None and self._worker is None and not self._accept_replay:
            # A replica without the code that wrote its log has not sent the same messages.
            recovered = [each for each in (*self.local.values(), *partitions) if not each.partition.only_shows]
            check_messages({each.log_name: each.partition.mailbox.counts() for each in recovered})
        # The workers' supervisor has had the whole node checked.
        if self._worker is None and (check_start := START_CHECK.of(service)) is not None:
            active = [each for each in partitions if each.identity.partition < count_of(view.partitioning)]
            running = [each.partition for each in self.local.values()]
            await check_start([each.partition for each in active], self.engine, running)
        if partitions:
            self._new_services.update(NEW_COMPANIONS.of(service)([each.partition for each in partitions]))
        # Before they lead: an app writes its schema at once, which is no sign of an earlier run.
        self._has_older_data |= any(each.partition.applied.position > 1 for each in partitions)
        self.services[service.name] = service
        for partition in partitions:
            await self._run(service, partition)
        return view

    async def _recover_grown(
        self, service: Service, recovered: list[LocalPartition], is_wanted: Callable[[int], bool]
    ) -> None:
        """Recover the wanted partitions that online splits have added, and append them to `recovered`."""
        view = self.views[service.name]
        for number in filter(is_wanted, range(service.partitions, view.logs)):
            is_written = any(proves_written(each, number) for each in recovered)
            try:
                partition = await self._open(service, self._identity(service, number))
            except RopewalkError, OSError:
                if is_written:
                    raise
                # The node must start even if a split can't go on. `add` tries again, and reports the cause.
                return
            if is_written:
                await _check_written([partition])
            elif len(recovered) < number and await partition.replica.storage.log.last() == START:
                # Only other processes know whether it is new or lost. `add` asks them.
                await self._discard(partition.identity, partition)
                continue
            await self._recover(service, partition)
            recovered.append(partition)

    def is_mine(self, log: str) -> bool:
        """Return False if a partition belongs to another worker of this node."""
        service, _, number = log.rpartition("/")
        return self._worker is None or self._worker.owns(service, int(number))

    async def try_add(self, log: str) -> str | None:
        """Add a replica. Return the cause if that fails, else None."""
        try:
            await self.add(log)
        except Exception as error:  # noqa: BLE001
            if is_code_refusal(error):
                self.refusals[log] = str(error)
            # Whatever a machine raises while it is loaded must not stop the node's other partitions.
            return str(error) if isinstance(error, RopewalkError | OSError) else described(error)
        self.refusals.pop(log, None)
        return None

    async def check_copy(self, service: Service, number: int) -> None:
        """Load a partition before its service starts, and delete it again. Raises as `start` does."""
        identity = self._identity(service, number)
        try:
            storage = await self.engine.open(service.name, number)
            copy = Partition(service.machine(storage.shelf, identity.place))
            with _named(identity.log_name):
                await recover(copy, storage, identity.place)
                await run_in_slices(cast(Evaluating, copy.machine).check_start())
        finally:
            await self.discard_copy(service, number)

    async def discard_copy(self, service: Service, number: int) -> None:
        """Delete a replica that was loaded only for the check of a start."""
        await self._discard(self._identity(service, number), None)

    def remote_leader(self, log: str) -> RemotePartition:
        """Return a new handle on a partition's leader in another process."""
        return RemotePartition(log, self._switchboard or cast(Worker, self._worker).rpc)

    async def add(self, log: str) -> None:
        """Load a replica of a partition, and use it for calls once it has caught up."""
        name, _, number = log.rpartition("/")
        service = self.services[name]
        identity, partition = self._identity(service, int(number)), None
        try:
            partition = await self._open(service, identity)
            if identity.partition < service.partitions:
                await check_none_empty({log: partition.replica.storage})
            elif await partition.replica.storage.log.last() == START and await self._has_written(identity):
                await _check_written([partition])
            partition.may_lead = self.may_lead
            await self._recover(service, partition)
        except Exception:
            await self._discard(identity, partition)
            raise
        await self._run(service, partition)
        # The node may have been drained meanwhile.
        partition.may_lead = self.may_lead

    async def _has_written(self, grown: Identity) -> bool:
        """Return True if a partition that a split has added must have records by now."""
        witnesses = [each for each in self.local.values() if each.identity.service == grown.service]
        if any(proves_written(each, grown.partition) for each in witnesses):
            return True
        return await HAS_WRITTEN.of(self.views[grown.service].partitions[0], grown.partition)

    async def _discard(self, identity: Identity, partition: LocalPartition | None) -> None:
        """Give up a replica that was opened, but never ran."""
        if partition is not None:
            partition.metrics.hide()
        if isinstance(self.engine, PlacingEngine):
            # Or its hold would keep the log from being trimmed.
            await self.engine.drop_replica(identity.service, identity.partition)

    async def drop(self, log: str) -> None:
        """Send a partition's calls to its leader from now on, and delete its replica here."""
        placed, partition = cast(PlacedPartition, self.handles[log]), self.local.pop(log)
        placed.local = None
        placed.remote.missed = lambda: None
        self._stopping.add(partition)
        await self._stop(partition, saves=False)
        self._stopping.discard(partition)
        partition.metrics.hide()
        await cast(PlacingEngine, self.engine).drop_replica(placed.identity.service, placed.identity.partition)

    async def deliver(self, delivery: Delivery) -> int:
        """Pass messages to their partition: see `ropewalk.net.transport.Transport`."""
        return await self._handle(delivery.receiver).deliver(delivery)

    def _handle(self, log: str) -> PartitionHandle:
        if (partition := self.handles.get(log)) is None:
            raise NotAccepted(f"This node does not lead {log}.")
        return partition

    async def watch_remote_leaders(self) -> None:
        """Release the calls that wait for a dead leader of a partition without a replica here, until cancelled.

        A follower does this with its own pings.
        """

        async def ping(remote: RemotePartition) -> None:
            with suppress(NotAccepted, OutcomeUnknown):
                await remote.ping()

        pings: dict[str, asyncio.Task[None]] = {}
        async with open_tasks() as tasks:
            while True:
                await asyncio.sleep(_WATCH_S if len(self.local) < len(self.handles) else 10 * _WATCH_S)
                for log, handle in self.handles.items():
                    is_due = isinstance(handle, PlacedPartition) and handle.local is None and handle.remote.is_slow()
                    if is_due and (log not in pings or pings[log].done()):
                        pings[log] = tasks.create_task(ping(cast(PlacedPartition, handle).remote))

    def _identity(self, service: Service, number: int) -> Identity:
        return Identity(service.name, number, self._writer, service.partitions)

    def _placed(self, service: Service, number: int) -> PlacedPartition:
        identity = self._identity(service, number)
        placed = PlacedPartition(identity, self._remote_partition(service, identity), self._now_ns)
        placed.takes_remote_writes = QUERY_RUNNER.of(service) is not None
        self._add_handle(placed)
        return placed

    def _offloading(self, service: Service, identity: Identity) -> Offloading | None:
        if service.partitions > 1 or identity.partition > 0:
            return None
        if self._switchboard is not None:
            return TO_FOLLOWERS.of(service)
        return None if self._worker is None else TO_WORKERS.of(service)

    def _remote_partition(self, service: Service, identity: Identity) -> RemotePartition:
        log, worker = identity.log_name, self._worker
        if (offloading := self._offloading(service, identity)) is None:
            return self.remote_leader(log)
        transport = self._switchboard or cast(Worker, worker).rpc
        return offloading.remote_partition(
            log, transport, partial(self.local.get, log), worker.number if worker else 0
        )

    def rpc_server(self, service: Service, partition: LocalPartition) -> RpcServer:
        """Return a new server for other processes' calls of a partition that is led here."""
        if (offloading := self._offloading(service, partition.identity)) is None:
            return RpcServer(partition, self.nodes)
        return offloading.rpc_server(partition, self.nodes)

    def _add_handle(self, handle: PartitionHandle) -> None:
        # A new dictionary, because other tasks may be iterating over the present one.
        self.handles = {**self.handles, handle.log_name: handle}

    async def _open(self, service: Service, identity: Identity) -> LocalPartition:
        machine, storage = await self._open_storage(service, identity)
        placed, rpc = self.handles.get(identity.log_name), self._switchboard
        if rpc is not None and isinstance(placed, PlacedPartition):
            elsewhere: RemotePartition | None = placed.remote
        else:
            elsewhere = None if rpc is None else self._remote_partition(service, identity)
        offloading = self._offloading(service, identity)
        partition = LocalPartition(
            machine,
            storage,
            identity,
            now_ns=self._now_ns,
            bounds=self._bounds,
            transport=self,
            accept_replay=self._accept_replay,
            elsewhere=elsewhere,
            announced=None if rpc is None else lambda led: self.rpc_server(service, led).reachable(rpc),
            events_kept=service.events_kept,
            heartbeats=self._heartbeats,
            leader_watch=self._leader_watch,
            sequencer=None if offloading is None else offloading.sequencer,
        )
        if rpc is not None and partition.partition.evaluating is not None:
            partition.before_reload = partial(self._route_calls, partition, to_leader=True)
        partition.second_opinion = self._opinions.get(service.name)
        return partition

    def _route_calls(self, partition: LocalPartition, *, to_leader: bool) -> None:
        """Send calls past a replica while it reloads, or to it again."""
        placed = self.handles.get(partition.log_name)
        if isinstance(placed, PlacedPartition) and self.local.get(partition.log_name) is partition:
            placed.local = None if to_leader else partition

    def _span_queries(self, service: Service, partition: LocalPartition) -> None:
        """Let a replica's queries read other partitions, wait for a record, and give way."""
        if partition.run_query is None and (runner := QUERY_RUNNER.of(service)) is not None:
            partition.run_query = runner(partition, lambda number: self._handle(log_name(service.name, number)))

    async def _open_storage(self, service: Service, identity: Identity) -> tuple[Machine, Storage]:
        storage = await self.engine.open(service.name, identity.partition)
        machine = self._machine(service, storage, identity)
        if identity.partition == 0 and service.partitions > 1:
            # Before a place is made for a partition that the service was not created with.
            with _named(identity.log_name):
                check_count(await created_with(storage), machine, identity.place)
        return machine, storage

    def _machine(self, service: Service, storage: Storage, identity: Identity) -> Machine:
        machine = service.machine(storage.shelf, identity.place)
        if isinstance(machine, Evaluating):
            machine.count_nodes = self.count_nodes
            machine.replica_of = partial(self._machine_of, service.name)
        if self._holds_work and isinstance(machine, Interlocked) and not machine.is_draining:
            machine.is_draining = True
            self._held_machines.add(machine)
        if isinstance(machine, Resharding):
            machine.on_topology = partial(self._note_topology, service, machine)
        return machine

    def _note_topology(self, service: Service, machine: Resharding) -> None:
        self.views[service.name].learn(machine.topology.logs, machine.topology.partitioning)
        if (first := self.local.get(log_name(service.name, 0))) is not None:
            self._span_queries(service, first)

    def _machine_of(self, service: str, number: int) -> Machine | None:
        replica = self.local.get(f"{service}/{number}")
        return None if replica is None or replica.has_ended else replica.partition.machine

    async def _recover(self, service: Service, partition: LocalPartition) -> None:
        """Recover a partition. If this program lacks code that its log was written with, make it read-only."""
        prepare_lead = partial(self._prepare_lead, partition)
        with _named(partition.log_name):
            try:
                try:
                    await partition.recover(prepare_lead=prepare_lead)
                except SnapshotReplaced:
                    partition.reset(self._machine(service, partition.replica.storage, partition.identity))
                    await partition.recover(prepare_lead=prepare_lead)
            except IncompatibleCode as error:
                if not await self._show(service, partition, error):
                    raise

    async def _show(self, service: Service, partition: LocalPartition, lacks: IncompatibleCode) -> bool:
        """Switch a partition to read-only mode with a new machine. Return False if it does not support that."""
        return await partition.show(self._machine(service, partition.replica.storage, partition.identity), lacks)

    async def _run(self, service: Service, partition: LocalPartition) -> None:
        """Start a recovered partition, and send calls to it once it is ready."""
        self._span_queries(service, partition)
        self._supervisors[partition] = self._tasks.create_task(self._supervise(service, partition))
        await partition.wait_ready()
        self.local[partition.log_name] = partition
        if isinstance(handle := self.handles.get(partition.log_name), PlacedPartition):
            handle.local = partition
        else:
            self._add_handle(partition)
            self.views[service.name].partitions.append(partition)
            self.views[service.name].notify()

    async def _stop(self, partition: LocalPartition, *, saves: bool = True) -> None:
        supervisor = self._supervisors[partition]
        if partition.has_ended:
            await partition.wait_stopped()
            supervisor.cancel()
        else:
            await partition.stop(saves=saves)
        await asyncio.wait([supervisor])
        del self._supervisors[partition]

    async def _supervise(self, service: Service, partition: LocalPartition) -> None:
        """Run a partition, and restart it whenever it stops for a reason that may be temporary."""
        while True:
            async with open_tasks() as tasks:
                tasks.create_task(partition.run(tasks))
            if partition in self._stopping or not partition.may_come_back:
                break
            if not await self._recover_again(service, partition):
                break
        ephemeral = partition.replica.storage.ephemeral
        if ephemeral is not None and isinstance(partition.stopped_because, BrokenChain):
            # Another instance has written over lost records, before this one could see that the log was shorter.
            ephemeral.on_loss(f"{partition.log_name}: {partition.stopped_because}")

    async def _recover_again(self, service: Service, partition: LocalPartition) -> bool:
        """Recover a partition, retrying as often as necessary. Return False if damage prevents it."""
        name = partition.log_name
        # What only this program can't do, others go on with meanwhile.
        first_s = (0.0,) if isinstance(partition.stopped_because, IncompatibleCode | Resuming) else ()
        was_outdated = partition.only_shows
        for pause_s in schedule([*first_s, *_RESTART_S]):
            await asyncio.sleep(pause_s)
            try:
                if isinstance(partition.stopped_because, IncompatibleCode):
                    return await self._show(service, partition, partition.stopped_because)
                await self._reload(service, partition)
            except Damaged as error:
                LOG.error("%s stays stopped: %s", name, error)
                partition.stopped_because = error
                return False
            except (RopewalkError, OSError) as error:
                LOG.warning("%s can't start again yet: %s", name, error)
                partition.restart_failure = sentence(error)
            else:
                LOG.log(logging.INFO if was_outdated else logging.WARNING, "%s has started again", name)
                return True
            finally:
                # Also after a failure, which /health must show.
                self._route_calls(partition, to_leader=False)
                if partition.only_shows or was_outdated:
                    for listener in self.reload_listeners:
                        listener()
        raise AssertionError("the last pause repeats for ever")

    async def _reload(self, service: Service, partition: LocalPartition) -> None:
        """Recover a stopped partition. If other nodes have deployed code that rules this one out, only follow it."""
        machine, storage = await self._open_storage(service, partition.identity)
        try:
            await partition.recover_again(machine, storage)
        except (Rejected, IncompatibleCode) as error:
            is_ruled_out = is_code_refusal(error) or isinstance(error, IncompatibleCode)
            if not is_ruled_out or self._switchboard is None or not isinstance(machine, Evaluating):
                raise
            self.refusals[partition.log_name] = str(error)
            machine = self._machine(service, storage, partition.identity)
            await partition.show(machine, IncompatibleCode(str(error)), storage)
        else:
            self.refusals.pop(partition.log_name, None)


async def _check_written(partitions: Sequence[LocalPartition]) -> None:
    """Raise Damaged if one of these partitions is empty. Other partitions of their app prove that they were not."""
    storages = {each.log_name: each.replica.storage for each in partitions}
    await check_none_empty(storages, evidence="other partitions show that it had data")


@contextmanager
def _named(log: str) -> Iterator[None]:
    """Prefix errors with the partition's name."""
    try:
        yield
    except RopewalkError as error:
        error.args = (f"{log}: {error}",)
        raise
