"""A node: the process that runs and serves all partitions of a service and its companions.

    async with open_node(service, open_engine("sqlite:data")) as node:
        reply = await node.call(Add("visits", 1))
        value = await node.get("visits", level=AtLeast(reply.token))

Checked by: tests/runtime/node/test_node.py, tests/http/test_health.py
"""

import asyncio
import logging
import socket
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, cast

import msgspec

from ropewalk.core.attention import STALLED_S, Finding
from ropewalk.core.callers import Caller
from ropewalk.core.codec import decode_value, encode_message, encode_value
from ropewalk.core.limits import DEADLINE_DEFAULT_S, KEYS_PAGE_DEFAULT, KEYS_PAGE_MAX
from ropewalk.core.machine import NO_ID, Growing, Request
from ropewalk.core.mailbox import Retention
from ropewalk.core.partitioning import Partitioning, partition_of
from ropewalk.core.placement import logs_of
from ropewalk.core.site_messages import REFUSED, check_seen
from ropewalk.errors import NotDeterministic, OutcomeUnknown, Rejected, RopewalkError, invalid, sentence
from ropewalk.host.capacity import descriptor_warnings, disk_warnings
from ropewalk.host.memory_limit import memory_bytes_max
from ropewalk.host.system import now_ns
from ropewalk.host.tasks import background_tasks, open_tasks
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.net.rpc import ListeningRpcTransport, RpcTransport
from ropewalk.runtime.calls.event_readers import pass_on_readers, reader_findings
from ropewalk.runtime.calls.pipeline import Terms, request_for, send_record
from ropewalk.runtime.calls.placed_partition import PlacedPartition, replica_of
from ropewalk.runtime.clocks.clock_watch import ClockWatch
from ropewalk.runtime.clocks.guarded_clock import GuardedClock, guarded
from ropewalk.runtime.cluster import Cluster, Placement
from ropewalk.runtime.cluster.checked_start import start_checked
from ropewalk.runtime.cluster.data_hold import HELD_KINDS
from ropewalk.runtime.cluster.growth import Growth
from ropewalk.runtime.cluster.headroom import report_headroom
from ropewalk.runtime.cluster.rewind import ahead_warnings
from ropewalk.runtime.cluster.risks import report_risks
from ropewalk.runtime.node.memory_notice import memory_notice
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.runtime.partition.findings import replica_findings
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.replicas.older_partitions import (
    check_folder,
    check_position,
    check_shared_logs,
    check_shared_messages,
    stamp_positions,
    stamp_shared_logs,
)
from ropewalk.runtime.replicas.partition_count import as_stored
from ropewalk.runtime.replicas.replica_set import ReplicaSet
from ropewalk.runtime.replicas.restore_records import note_resumption
from ropewalk.runtime.replicas.stored_companions import stored_companions, with_stored_companions
from ropewalk.runtime.replicas.topology import TopologyView
from ropewalk.runtime.replicas.worker import Stage, Worker
from ropewalk.runtime.service.arguments import (
    RequestId,
    as_request_id,
    as_text,
    check_deadline,
    check_level,
    check_whole,
)
from ropewalk.runtime.service.extensions import (
    ADDED_LEADER_TASKS,
    AFTER_PURGE,
    BEFORE_PURGE,
    BEFORE_SERVING,
    BEFORE_START,
    DEFINITIONS,
    DURING_PURGE,
    FOLLOWS_WHILE_HELD,
    HELD_TASK,
    LEADER_TASK,
    MAY_BEGIN_EMPTY,
    NOTE_BACKUP,
    ON_EVERY_NODE,
    PLAN,
    PROCESS_TASK,
    READ_DECIDED,
    RELEASE_TIMERS,
    SITE,
    UPKEEP_TASK,
    WHILE_OPEN,
)
from ropewalk.runtime.service.handles import Answers, Keys, PartitionHandle, Reply, Types
from ropewalk.runtime.service.retained_data import INVENTORY
from ropewalk.runtime.service.retention import retention_warnings
from ropewalk.runtime.service.scatter_gather import ask_each, list_keys, merge_tokens
from ropewalk.runtime.service.service import Companion, NoKey, Service
from ropewalk.storage.local.identity import DataRecord, IdentityRegister, register_of, update_record
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.roster import PlacingEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.storage.local.start_stamps import stamp_start
from ropewalk.storage.ports.engine import Engine, InspectableEngine
from ropewalk.storage.ports.read_levels import STRONG, ReadLevel

if TYPE_CHECKING:
    from ropewalk.net.security.access_folder import AccessFolder
    from ropewalk.runtime.determinism.determinism_check import DeterminismChecker
    from ropewalk.runtime.service.guard import Guard

LOG = logging.getLogger("ropewalk")

_FOLLOW_AGAIN_S = 1.0
_LOOK_S = 0.1

_RUNS_TOPIC = "runs-work"


@asynccontextmanager
async def open_node(
    service: Service,
    engine: Engine,
    *,
    bounds: Bounds | None = None,
    clock_ns: Callable[[], int] = now_ns,
    accept_replay: bool = False,
    check: bool | None = None,
    request_ids: Retention | None = None,
    access: "AccessFolder | None" = None,
    placement: Placement | None = None,
    copy: bool = False,
) -> AsyncIterator["Node"]:
    """Recover and lead all partitions of `service` until the block ends, then close the engine.

    Raises Damaged if the stored data can't be trusted; the message says where, and what to do. Raises
    NotDeterministic if a replay differs from the original results, unless `accept_replay` accepts the new ones.

    With `check`, a second process with another hash seed applies every record too, and a difference raises
    NotDeterministic at once. That is the default with the engine `memory:`, and so in tests.

    `request_ids` (`keep_request_ids`) says how long retries are recognized. The leader's setting counts.
    `access` is as in `open_nodes`. In a cluster, `placement` says on how many nodes each partition is, and where
    this one runs. With `copy`, the data is held like restored data: no job, task of a companion or enqueued command
    of an app runs. Later starts are held too, until `ropewalk resume`.

    A forward jump of the system clock is followed only once it is confirmed: see `runtime.clocks.guarded_clock`. A
    custom `clock_ns` is followed at once, and so is the system clock with the engine `memory:`.
    """
    opening = open_nodes(
        [service],
        engine,
        bounds=bounds,
        clock_ns=clock_ns,
        accept_replay=accept_replay,
        check=check,
        request_ids=request_ids,
        access=access,
        placement=placement,
        copy=copy,
    )
    async with opening as nodes:
        yield nodes[service.name]


@asynccontextmanager
async def open_nodes(
    services: Sequence[Service],
    engine: Engine,
    *,
    bounds: Bounds | None = None,
    clock_ns: Callable[[], int] = now_ns,
    accept_replay: bool = False,
    check: bool | None = None,
    apart: bool = False,
    request_ids: Retention | None = None,
    access: "AccessFolder | None" = None,
    placement: Placement | None = None,
    worker: Worker | None = None,
    works: bool = True,
    copy: bool = False,
) -> AsyncIterator[Mapping[str, "Node"]]:
    """Run several services in one process, each with its own partitions and companions, and yield them by name.

    They may send each other messages. Everything else is as in `open_node`. Raises Rejected if two services have the
    same name.

    With `apart`, the services are left out of cluster listings, metrics and backups. Their engine is not closed,
    since it may be shared. `access` is set by `ropewalk.access.open_guarded_nodes`.

    `worker` is set by `ropewalk serve --workers`. Without `works`, the companions' `on_every_node` tasks, such as
    jobs, don't run.
    """
    if not hasattr(engine, "open"):
        raise invalid("engine", engine, "an engine, such as `open_engine(url)` returns")
    async with AsyncExitStack() as stack:
        if not apart:
            stack.push_async_callback(engine.close)
        for service in services:
            if not isinstance(service, Service):
                raise invalid("service", service, "a Service, such as `Service.keyed` returns")
        if not callable(clock_ns) or type(clock_ns()) is not int:
            raise invalid("clock_ns", clock_ns, "a function that returns whole nanoseconds, such as time.time_ns")
        if placement is not None and not isinstance(placement, Placement):
            raise invalid("placement", placement, "a Placement")
        if request_ids is not None:
            if not isinstance(request_ids, Retention):
                raise invalid("request_ids", request_ids, "the result of `keep_request_ids`")
            bounds = msgspec.structs.replace(bounds or Bounds(), retention=request_ids)
        if access is not None and isinstance(rpc := getattr(engine, "switchboard", None), ListeningRpcTransport):
            # A command that arrives there is applied without any further check.
            await rpc.require_group_key(partial(access.derived_keys, "node rpc"))
        is_checked = check or (check is None and isinstance(engine, MemoryEngine))
        opinions = _opinions(services, is_requested=bool(check)) if is_checked else {}
        for opinion in opinions.values():
            stack.push_async_exit(partial(_conclude, opinion))
        process = _Process(
            engine,
            stack,
            bounds=bounds or Bounds(),
            now_ns=clock_ns,
            accept_replay=accept_replay,
            opinions=opinions,
            worker=worker,
        )
        process.is_apart = apart
        process.cluster.region = placement.region if placement else ""
        if apart:
            process.cluster.set_apart()
        elif isinstance(engine, PlacingEngine):
            await process.cluster.share_replicas(engine, process.replicas, placement or Placement())
        await stack.enter_async_context(process.replicas.running(is_system=apart))
        roster = {} if process.cluster.mover is None else process.cluster.mover.roster
        # The workers' supervisor has opened the whole node before them.
        folder = engine.folder if isinstance(engine, SqliteEngine) and worker is None and not apart else None
        lost = [] if folder is None else check_folder(folder, services)
        shared = engine if isinstance(engine, InspectableEngine) and not apart else None
        if shared is not None:
            lost = await check_shared_logs(shared, services, roster)
        if worker is None:
            services = [await as_stored(each, engine, roster) for each in services]
            services = with_stored_companions(services, await stored_companions(services, engine))
        everything = [each for service in services for each in service.together()]
        register = None if apart else register_of(engine)
        if register is not None and lost:
            await update_record(register, lambda record: record.without(lost))
        record = await process.load_hold(register, [each.name for each in everything], is_copy=copy)
        if shared is not None and worker is None:
            process.replicas.check_log = partial(check_position, record)
        for service in everything:
            BEFORE_START.of(service)(everything)
        nodes = {each.name: await process.run(each) for each in services}
        if folder is not None:
            stamp_start(folder, process.nodes)
        if shared is not None:
            if not accept_replay:
                await check_shared_messages(process.replicas.local)
            stamp_shared_logs(shared, process.replicas.local.values())
            if register is not None and worker is None:
                await stamp_positions(register, process.replicas.local.values())
        for partition in process.replicas.local.values() if apart else ():
            partition.metrics.hide()
            partition.is_handed_over = False
        coordinators = [each for each in process.nodes.values() if READ_DECIDED.of(each.service) is not None]
        for node in process.nodes.values():
            node.coordinators, node.access, node.siblings = coordinators, access, [*nodes.values()]
            node.colocated = process.nodes
            if (while_open := WHILE_OPEN.of(node.service)) is not None:
                stack.enter_context(while_open(node))
            if (release_timers := RELEASE_TIMERS.of(node.service)) is not None:
                process.cluster.hold.timer_releases.append(partial(release_timers, node))
        if worker is not None and not apart:
            await worker.barrier(Stage.RECOVERED)
        for node in process.nodes.values():
            if node.topology.can_grow:
                await node.topology.poll()
        if not apart:
            stack.enter_context(process.cluster.attention.exported())
            report_risks(process.cluster, engine, access, [each.service for each in process.nodes.values()])
        async with background_tasks(*process.supervisors()), nullcontext() if apart else process.cluster.joined():
            await process.announce_hold()
            for node in () if apart else process.nodes.values():
                if (before_serving := BEFORE_SERVING.of(node.service)) is not None:
                    await before_serving(node)
            async with background_tasks(*(process.workers() if works else ())):
                try:
                    yield nodes
                finally:
                    process.closing.set()
            if worker is not None and not apart:
                await worker.barrier(Stage.IDLE)


class _Process:
    """The services and companions that one process runs, and the messaging between their partitions."""

    def __init__(
        self,
        engine: Engine,
        stack: AsyncExitStack,
        *,
        bounds: Bounds,
        now_ns: Callable[[], int],
        accept_replay: bool,
        opinions: Mapping[str, "DeterminismChecker"],
        worker: Worker | None,
    ) -> None:
        self.nodes: dict[str, Node] = {}
        self._stack = stack
        self._growths: list[Growth] = []
        # Data in memory does not outlive a wrong clock, and tests with it set the time on purpose.
        self._now_ns = now_ns if isinstance(engine, MemoryEngine) else guarded(now_ns)
        self._watches_clock = False
        self.is_apart = False
        self.closing = asyncio.Event()
        self._switchboard: RpcTransport | None = getattr(engine, "switchboard", None)
        self._has_shared_logs = self._switchboard is not None
        if worker is not None and self._switchboard is None:
            self._switchboard = worker.rpc
        name = getattr(engine, "member", None) or socket.gethostname()
        self.cluster = Cluster(
            name, lambda: self.replicas.local, self._switchboard, lambda: self.replicas.handles, worker=worker
        )
        self.replicas: ReplicaSet = ReplicaSet(
            engine,
            bounds=bounds,
            now_ns=self._now_ns,
            accept_replay=accept_replay,
            opinions=opinions,
            prepare_lead=self.cluster.prepare_lead,
            before_writing=self._watch_clock,
            worker=worker,
        )
        self.replicas.nodes = self.nodes
        self.replicas.count_nodes = lambda: self.cluster.size
        report_headroom(self.cluster, engine)
        self.cluster.opened_ns = now_ns()
        self.cluster.unverified = getattr(engine, "unverified", ())
        self.cluster.server = lambda: getattr(engine, "server", "")
        self.cluster.is_throwaway = isinstance(engine, MemoryEngine)
        attention = self.cluster.attention
        attention.now_ns = self._now_ns
        attention.watch(lambda: reader_findings(self.replicas.local.values(), self._now_ns()))
        attention.watch_texts("clock", partial(ahead_warnings, self.cluster))
        attention.watch_texts(
            "request_ids",
            lambda: retention_warnings((log, each.partition) for log, each in self.replicas.local.items()),
        )
        attention.watch(lambda: replica_findings(self.replicas.local.values()))
        attention.watch_texts("storage", lambda: getattr(engine, "warnings", ()))
        attention.watch_texts("node", partial(descriptor_warnings, name))
        memory = partial(memory_notice, name, limit_bytes=memory_bytes_max(), workers=worker.count if worker else 1)
        attention.watch(lambda: memory(self.replicas.local.values()))
        # Jobs start before the archiver does.
        self.cluster.archive.has_archive = bounds.log_hold is not None
        attention.watch(self.cluster.archive.findings)
        if (folder := getattr(engine, "folder", None)) is not None:
            # A single node is named after its host, which changes with each container.
            self.cluster.lock_name = f"{name[:128] if self._has_shared_logs else ''}/{worker.number if worker else 0}"
            attention.watch_texts("storage", partial(disk_warnings, name, folder))

    async def load_hold(
        self, register: IdentityRegister | None, names: Sequence[str], *, is_copy: bool
    ) -> DataRecord:
        """Return the data's record. If the data is held, begin no work. Call it before `run`."""
        hold, attention = self.cluster.hold, self.cluster.attention
        hold.has_archive = self.cluster.archive.has_archive
        record = await hold.load(register, names, is_copy=is_copy)
        if hold.is_held:
            self.replicas.hold_work(hold.refusal)
            attention.watch(hold.findings)
            attention.expected_kinds = HELD_KINDS
            hold.on_release += [
                self.replicas.release_work,
                partial(setattr, attention, "expected_kinds", frozenset()),
            ]
        self.cluster.note(_RUNS_TOPIC, lambda _: b"" if hold.is_held else b"yes")
        return record

    async def announce_hold(self) -> None:
        """Finish a resumption, or store the hold of a copy, and log that the data is held."""
        hold = self.cluster.hold
        await hold.advance()
        # The workers' supervisor has opened the whole node before them.
        if self.cluster.worker is not None:
            return
        # A copy that was given production's URL by mistake must not hold production at its next start.
        if hold.is_copy and not any(await self.cluster.notes(_RUNS_TOPIC, b"")):
            await hold.store_copy()
        for finding in () if hold.is_requested else hold.findings():
            LOG.warning("%s", finding.text)

    async def run(self, service: Service) -> "Node":
        """Start all partitions of a service, and then its companions. A shared companion runs once."""
        running = self.nodes.get(service.name)
        if running is not None:
            if running.service is not service:
                raise Rejected(f"The node would have two services named {service.name!r}. Rename one.")
            return running
        mover = None if is_on_every_node(service) else self.cluster.mover
        worker = self.cluster.worker
        rollout = self.cluster.follow_deploys(service)
        if mover is None:
            view = await self.replicas.start(service, logs=0 if worker is None else worker.logs.get(service.name, 0))
        else:
            logs = logs_of(mover.roster, service.name, service.partitions)
            own = await mover.first_replicas(service)
            # The workers' supervisor has had the whole node checked.
            if rollout is None or worker is not None:
                view = await self.replicas.start(service, own, logs=logs)
            else:
                share = mover.share_of(service)
                view = await start_checked(service, self.replicas, rollout, own=own, logs=logs, share=share)
        node = Node(service, cast("list[LocalPartition]", view.partitions))
        node.cluster, node.topology = self.cluster, view
        if worker is not None:
            node.homes = node.homes or worker.homes.get(service.name, 0)
        for partition in node.local_replicas:
            await self._serve_workers(partition)
        if view.can_grow:
            self._growths.append(Growth(service.name, self.replicas, self.cluster, self._serve_workers))
        if mover is not None:
            node.homes = node.homes or mover.homes_of(service)
            mover.add_service(service, node.homes)
        if (note_backup := NOTE_BACKUP.of(service)) is not None:
            self.cluster.backup_notes.append(partial(note_backup, node))
        self.cluster.purger.inventories[service.name] = INVENTORY.of(service)
        self.cluster.purger.hooks_before += [partial(hook, node) for hook in BEFORE_PURGE.of(service)]
        self.cluster.purger.hooks_during += [partial(hook, node) for hook in DURING_PURGE.of(service)]
        self.cluster.purger.hooks_after += [partial(hook, node) for hook in AFTER_PURGE.of(service)]
        self.nodes[service.name] = node
        # Those that may begin empty come last, since the others' messages show whether they have run before.
        companions = sorted([each.service for each in service.followers], key=MAY_BEGIN_EMPTY.of)
        node.companions = {each.name: await self.run(each) for each in companions}
        for companion in node.companions.values():
            companion.parent = companion.parent or node
            self.cluster.homes.parents[companion.service.name] = companion.parent.service.name
        return node

    async def _serve_workers(self, partition: LocalPartition) -> None:
        """Have a partition that no other process can lead answer the other workers, in any state."""
        if self.cluster.worker is not None and not self._has_shared_logs:
            server = self.replicas.rpc_server(self.replicas.services[partition.identity.service], partition)
            await self._stack.enter_async_context(server.reachable(self.cluster.worker.rpc))

    def supervisors(self) -> Iterator[Coroutine[object, object, None]]:
        """Yield the supervisor coroutines, which run for as long as the process does."""
        if self.cluster.mover is not None or (self._has_shared_logs and self.cluster.worker is not None):
            yield self.replicas.watch_remote_leaders()
        # With a clock of their own, tests let years pass.
        if isinstance(self._now_ns, GuardedClock) and not self.is_apart:
            yield self.cluster.attention.refresh_for_ever()
        for growth in self._growths:
            yield from growth.tasks()
            yield pass_on_readers(self.nodes[growth.service])
        if self.cluster.hold.is_held:
            yield self.cluster.hold.follow()
            yield from (held(node) for node in self.nodes.values() if (held := HELD_TASK.of(node.service)))
        restores = [restore for each in self.replicas.local.values() for restore in each.partition.restores]
        # A node that joins held data has no replicas yet, and may be the only one left at the resumption.
        if self.cluster.hold.is_held or not all(each.resumed_ns for each in restores):
            yield self._note_resumption()
        for node in self.nodes.values():
            for follower in node.service.followers:
                yield _follow(node, follower, self.closing, is_shared=self._switchboard is not None)
            for task in filter(None, (LEADER_TASK.of(node.service), *ADDED_LEADER_TASKS.of(node.service))):
                yield _supervise(node, partial(task, node), self.closing, is_shared=self._switchboard is not None)
            if (own_task := PROCESS_TASK.of(node.service)) is not None:
                yield _supervise(node, partial(own_task, node), self.closing, is_shared=False)
            if (upkeep := UPKEEP_TASK.of(node.service)) is not None:
                yield _supervise(node, partial(upkeep, node), self.closing, is_shared=False, waits_if_held=False)

    async def _note_resumption(self) -> None:
        # A drill is never resumed, and its deadlines must pass.
        if not self.cluster.hold.is_copy:
            await self.cluster.hold.released.wait()
        await note_resumption([each for node in self.nodes.values() for each in node.partitions], self._now_ns)

    def workers(self) -> Iterator[Coroutine[object, object, None]]:
        """Yield the supervised tasks that companions run on every node."""
        for node in self.nodes.values():
            for each in node.service.followers:
                if each.on_every_node is not None:
                    yield _follow(node, Companion(each.service, each.on_every_node), self.closing, is_shared=False)

    async def _watch_clock(self) -> None:
        """Start the clock monitor, which first compares clocks before any record is written."""
        if isinstance(self._now_ns, GuardedClock) and not self._watches_clock:
            self._watches_clock = True
            # By the node's name: its workers have one clock, and must not outvote other machines.
            watch = ClockWatch(self.cluster.node_name, self._now_ns, self._switchboard)
            self.cluster.attention.watch_texts("clock", watch.warnings)
            await self._stack.enter_async_context(watch.running(logs=not self.is_apart))


def _opinions(services: Sequence[Service], *, is_requested: bool) -> Mapping[str, "DeterminismChecker"]:
    """Start a determinism checker for each service, shared with its companions."""
    # Imported where it is needed: it starts processes.
    from ropewalk.runtime.determinism.determinism_check import DeterminismChecker

    opinions: dict[str, DeterminismChecker] = {}
    for service in services:
        for definition in DEFINITIONS.of(service) if is_requested else ():
            opinion = DeterminismChecker(definition, is_requested=True)
            for each in (service if definition.site else definition.service).together():
                opinions.setdefault(each.name, opinion)
        if unchecked := [each.name for each in service.together() if each.name not in opinions]:
            opinions |= dict.fromkeys(unchecked, DeterminismChecker(service, is_requested=is_requested))
    return opinions


async def _conclude(opinion: "DeterminismChecker", _: object, error: BaseException | None, __: object) -> None:
    """Wait for the determinism check to finish. Raises NotDeterministic if it found a difference."""
    difference = opinion.close()
    if difference is not None and error is None:
        raise NotDeterministic(str(difference))


async def _follow(node: "Node", companion: Companion, closing: asyncio.Event, *, is_shared: bool) -> None:
    own = node.companions[companion.service.name]
    await _supervise(own, partial(companion.follow, node, own), closing, is_shared=is_shared)


async def _supervise(
    own: "Node",
    task: Callable[[], Coroutine[object, object, None]],
    closing: asyncio.Event,
    *,
    is_shared: bool,
    waits_if_held: bool = True,
) -> None:
    """Supervise a service's task: log its errors and restart it, without affecting anything else.

    If several processes run the service, only the leader of its first partition runs the task. It begins
    once the data is not held, unless the service has `FOLLOWS_WHILE_HELD`.
    """
    if waits_if_held and not FOLLOWS_WHILE_HELD.of(own.service):
        await own.cluster.hold.released.wait()
    name, loop, attention = own.name, asyncio.get_running_loop(), own.cluster.attention
    failing_since_ns: int | None = None
    with attention.reporting() as reporter:
        while True:
            recovery = loop.call_later(STALLED_S, reporter.clear)
            try:
                if not is_shared:
                    return await task()
                await _act_while_leading(lambda: cast(LocalPartition, own.partitions[0]).leads, task)
                reason = ""
            except RopewalkError as error:
                LOG.warning("%s: %s (trying again in %s s)", name, error, _FOLLOW_AGAIN_S)
                reason = sentence(error)
            except Exception as error:
                LOG.exception("%s failed. Trying again in %s s.", name, _FOLLOW_AGAIN_S)
                reason = f"It raises {type(error).__name__}."
            finally:
                recovery.cancel()
            if closing.is_set():
                # An error in the task's cleanup may have replaced its cancellation.
                return None
            if failing_since_ns is None or not reason or loop.time() > recovery.when():
                failing_since_ns = attention.now_ns() if reason else None
            elif attention.now_ns() - failing_since_ns >= STALLED_S * 1e9:
                problem = f"A background task of {name} keeps failing."
                reporter.report(Finding("task", name, problem, reason, "See the node's log.", failing_since_ns))
            await asyncio.sleep(_FOLLOW_AGAIN_S)


async def _act_while_leading(leads: Callable[[], bool], act: Callable[[], Coroutine[object, object, None]]) -> None:
    """Wait until this process leads a partition, then run `act` until it loses leadership."""
    while not leads():
        await asyncio.sleep(_LOOK_S)
    async with open_tasks() as tasks:
        acting = tasks.create_task(act())
        while leads():
            await asyncio.sleep(_LOOK_S)
        acting.cancel()


class Node:
    """A running service with its companions, from `open_node`.

    See `runtime.service.handles.ServiceHandle`. `coordinators` are the companions that decide transactions. `homes`
    is the number of partitions that hold keys if the service grew without moving them, else 0.

    Under access control, `access` has the process's settings and keys, and `guard` identifies the callers of a
    service that is not a companion.
    """

    access: "AccessFolder | None" = None
    guard: "Guard | None" = None
    record_action: Callable[..., Coroutine[object, object, None]] | None = None
    """Set by the console: records an operator's name, action, subject and result, then any reason and request id."""

    def __init__(
        self, service: Service, replicas: list[LocalPartition], companions: Mapping[str, "Node"] | None = None
    ) -> None:
        self.service = service
        self._plan = PLAN.of(service)
        self.partitions: Sequence[PartitionHandle] = replicas
        """The service's partitions, indexed by number. The handles stay valid when replicas move.

        An online split appends to this list. The new partitions hold no keys until `partitioning` includes them.
        """
        self.topology = TopologyView(service, cast("list[PartitionHandle]", replicas))
        self.companions = companions or {}
        self.parent: Node | None = None
        """The first service that has this one as a companion."""
        self.siblings: Sequence[Node] = ()
        """The services that this process was opened with, without their companions."""
        self.colocated: Mapping[str, Node] = {}
        """All services and companions of this process by name, including this one."""
        self.coordinators: Sequence[Node] = ()
        self.homes = _homes_of(self.local_replicas)
        self.cluster = Cluster("", lambda: {each.log_name: each for each in replicas}, None)

    @property
    def name(self) -> str:
        """The service's name."""
        return self.service.name

    @property
    def types(self) -> Types | None:
        """Return the service's message types, or None if it decodes its own bytes."""
        return self.service.types

    @property
    def partitioning(self) -> Partitioning:
        """The newest map from keys to partitions that this process knows."""
        return self.homes or self.topology.partitioning

    async def refresh_topology(self, *, deadline_s: float = DEADLINE_DEFAULT_S) -> None:
        """Make `partitions` and `partitioning` current. Raises NotAccepted if partition 0 doesn't answer in time."""
        await self.topology.refresh(deadline_s=deadline_s)

    async def wait_for_partitions(self, more_than: int) -> None:
        """Wait until an online split has made `partitions` longer than `more_than`."""
        await self.topology.wait_until(lambda: len(self.partitions) > more_than)

    @property
    def replicas(self) -> list[LocalPartition]:
        """The replicas, indexed by number. Where this node has none, the element raises `NoReplica` for any state."""
        if not any(isinstance(each, PlacedPartition) for each in self.partitions):
            return cast("list[LocalPartition]", self.partitions)
        return [replica_of(each) or cast(LocalPartition, each) for each in self.partitions]

    @replicas.setter
    def replicas(self, replicas: list[LocalPartition]) -> None:
        self.partitions = replicas

    @property
    def local_replicas(self) -> list[LocalPartition]:
        """The replicas that this process has now. In a cluster of more than three nodes, those are only some."""
        return [local for each in self.partitions if (local := replica_of(each)) is not None]

    def partition_of(self, key: str) -> int:
        """Return the number of the partition that holds `key`."""
        key = key if type(key) is str else as_text("key", key)
        if self.service.types is not None:
            return self.service.partition_of(key)
        return partition_of(key, self.partitioning)

    def partition_about(self, message: object) -> int:
        """Return the partition number of a command, query or message. Raises NoKey if it has no key."""
        return self.service.partition_about(message)

    def at(self, key: str) -> PartitionHandle:
        """Return the partition of a key."""
        return self.partitions[self.partition_of(key)]

    def requests_of(
        self, command: msgspec.Struct, *, request_id: RequestId = NO_ID, caller: Caller | None = None
    ) -> list[Request]:
        """Encode a command as the requests of one log record, preceded by the service's `plan` for it, if any."""
        request = request_for(as_request_id(request_id), encode_message(command), caller)
        plan = self._plan(command)
        return [request] if plan is None else [Request(NO_ID, encode_message(plan)), request]

    async def call(
        self,
        command: msgspec.Struct,
        *,
        request_id: RequestId = NO_ID,
        deadline_s: float = DEADLINE_DEFAULT_S,
        priority: Priority = DEFAULT_PRIORITY,
        caller: Caller | None = None,
    ) -> Reply:
        """Apply a command once, and return its reply.

        A retry with the same `request_id` (a string, a UUID or 16 bytes) gets the original reply. A string is the
        same id as the Idempotency-Key with that value. `caller` becomes `entry.caller`; nothing checks its rights.

            Rejected        an argument is invalid, or the id was used before with another command
            NotAccepted     nothing happened this time
            OutcomeUnknown  the command may have been applied: retry with the same id
        """
        reply_type = self._types.reply
        partition = self.partitions[self.service.partition_about(command)]
        requests = self.requests_of(command, request_id=request_id, caller=caller)
        reply, token = await send_record(partition, requests, None, Terms(deadline_s, priority))
        if reply is None:
            shown = request_id.hex() if isinstance(request_id, bytes) else repr(str(request_id))
            raise Rejected(f"The request id {shown} was used before with another command. Use a new one.")
        if reply.startswith(REFUSED):
            check_seen(reply)
        try:
            return Reply(decode_value(reply, reply_type), token)
        except (ValueError, TypeError, RecursionError) as error:
            raise OutcomeUnknown(
                f"The command was applied, but its reply is not of the type in `reply=` of {self.name} ({error})."
            ) from error

    async def get(self, key: str, *, level: ReadLevel = STRONG, deadline_s: float = DEADLINE_DEFAULT_S) -> Reply:
        """Return a key's value, or None.

        A Strong read includes decided transactions: see `transactions.strong_reads`.
        """
        key = key if type(key) is str else as_text("key", key)
        partition = self.service.partition_of(key)
        return await self._read(partition, key, type_=self._types.value, level=level, deadline_s=deadline_s)

    async def ask(
        self, query: msgspec.Struct, *, level: ReadLevel = STRONG, deadline_s: float = DEADLINE_DEFAULT_S
    ) -> Reply:
        """Run one of the service's queries on the partition of its key.

        A query without a key goes to all partitions, and the service's `join` combines the responses. Raises Rejected
        if it has no `join`.
        """

        async def ask(partition: int) -> Reply:
            return await self._read(partition, query, type_=object, level=level, deadline_s=deadline_s)

        try:
            return await ask(self.service.partition_about(query))
        except NoKey as error:
            if self.service.join is None:
                raise Rejected(f"{error} Add that field to the query, or `join` to the service.") from error
        answers = await ask_each(self.partitions, ask)
        token = merge_tokens(answer.token for answer in answers)
        return Reply(self.service.join(query, [answer.value for answer in answers]), token)

    async def keys(
        self,
        *,
        after: str | None = None,
        limit: int = KEYS_PAGE_DEFAULT,
        level: ReadLevel = STRONG,
        deadline_s: float = DEADLINE_DEFAULT_S,
    ) -> Keys:
        """Return a page of the keys of all partitions, in order, starting after `after` if it is given."""
        after = None if after is None else as_text("after", after)
        check_whole("limit", limit, least=1, most=KEYS_PAGE_MAX)
        check_level(level)
        check_deadline(deadline_s)
        return await list_keys(self.partitions, after=after, limit=limit, level=level, deadline_s=deadline_s)

    async def submit(
        self,
        requests: Sequence[Request],
        *,
        partition: int = 0,
        deadline_s: float = DEADLINE_DEFAULT_S,
        priority: Priority = DEFAULT_PRIORITY,
    ) -> Answers:
        """Write encoded requests into one record of a partition, for bulk writes or untyped machines."""
        check_whole("partition", partition, least=0, most=len(self.partitions) - 1)
        return await self.partitions[partition].submit(requests, deadline_s=deadline_s, priority=priority)

    @property
    def _types(self) -> Types:
        if self.service.types is None:
            raise Rejected(f"{self.service.name} accepts encoded requests only. Use `submit`.")
        return self.service.types

    async def _read(
        self, partition: int, query: object, *, type_: object, level: ReadLevel, deadline_s: float
    ) -> Reply:
        check_level(level)
        check_deadline(deadline_s)
        leader = self.partitions[partition]
        takes_part = self.service.has_holds and self.coordinators
        read_decided = READ_DECIDED.of(self.coordinators[0].service) if takes_part else None
        if level == STRONG and read_decided is not None:
            read = await read_decided(
                leader, encode_message(query), coordinators=self.coordinators, deadline_s=deadline_s
            )
        else:
            read = await leader.read(encode_message(query), level=level, deadline_s=deadline_s)
        if read.answer == _NONE:
            return Reply(None, leader.token(read.position))
        return Reply(decode_value(read.answer, type_), leader.token(read.position))


def is_on_every_node(service: Service) -> bool:
    """Return True if each node of a cluster needs its own replicas of a service."""
    return ON_EVERY_NODE.of(service) or bool(SITE.of(service))


def _homes_of(replicas: Sequence[LocalPartition]) -> int:
    machine = replicas[0].partition.machine if replicas else None
    return machine.homes if isinstance(machine, Growing) else 0


_NONE = encode_value(None)
