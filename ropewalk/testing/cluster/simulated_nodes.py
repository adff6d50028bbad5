"""A cluster in virtual time: nodes of the real runtime, with faults injected while clients run.

    clients ──► node 0 … node 4 ──► logs            any link between them may drop everything for a while
                  │  killed, stopped, with a wrong clock, made to lead at any await

More than three nodes have a roster and share out the replicas. One may be emptied, and the next fault strikes while
it is refilled.

All of a node's I/O passes through `_Network`: its log, its snapshots, and its calls to other nodes. So a node can
die, pause or be cut off at each of these steps. The prover and its verdicts are the same as for real nodes
(`ropewalk.testing.cluster.fault_run`).

Promise:    the same seed gives the same run, so a failure is reproduced by its seed.
Not given:  how NATS servers agree on a log: here a log is one list, and what it has acknowledged stays.
Checked by: tests/testing/cluster/test_simulated_nodes.py, tests/testing/canaries/test_cluster.py
"""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from itertools import count
from random import Random
from typing import Final, cast

import msgspec

from ropewalk.core.chain import START, Position
from ropewalk.core.placement import REPLICAS
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.tasks import background_tasks
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.rpc import Handler, RpcTransport
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.log import LogRecord, SharedLog
from ropewalk.testing.checkers.history import Broken
from ropewalk.testing.cluster.fault_run import FaultListener, Workload, run_on_nodes
from ropewalk.testing.simulation.harness import Activity, Harness
from ropewalk.testing.verdict import COUNTS, Passed, Violation
from ropewalk.testing.virtual_time import virtual_loop

LOGS: Final = -1
"""The simulated network address of the log storage."""

PROVER: Final = -2

_BOUNDS: Final = Bounds(snapshot_log_bytes=4_000)
_LOST_S: Final = 2.0
"""How long a sender waits before it gives up on a lost message."""

_DELAY_S: Final = 0.002
_START_AGAIN_S: Final = 0.5
_BACK_S: Final = 120.0
_LOOK_S: Final = 0.1
_LASTS_S: Final = (0.1, 1.0, 4.0)
_LEADING: Final = 0.8
_SKEW_S: Final = 3_600.0


class Strike(msgspec.Struct, frozen=True):
    """A fault at one step of a simulation: the node at that step is killed, or loses its leadership."""

    step: int
    kind: str


class _Network:
    """The simulated network. `at_step` is called with each step's number and node."""

    def __init__(self, random: Random, at_step: Callable[[int, int], None]) -> None:
        self.cut: set[tuple[int, int]] = set()
        self.dead: set[int] = set()
        self.stopped: dict[int, asyncio.Event] = {}
        self._at_step = at_step
        self._steps = count(1)
        self._random = random

    async def carry(self, sender: int, receiver: int) -> None:
        """Simulate one transmission and return on arrival. Raises OutcomeUnknown if it is lost."""
        self._at_step(next(self._steps), max(sender, receiver))
        for place in (sender, receiver):
            if place in self.dead:
                raise OutcomeUnknown("a process that was killed does nothing more")
            if place in self.stopped:
                await self.stopped[place].wait()
        if (sender, receiver) in self.cut:
            await asyncio.sleep(_LOST_S)
            raise OutcomeUnknown("no answer")
        await asyncio.sleep(self._random.random() * _DELAY_S)

    async def ask_logs(self, node: int) -> None:
        """Simulate a round trip to the log storage. Raises NotAccepted if it is lost."""
        try:
            await self.carry(node, LOGS)
            await self.carry(LOGS, node)
        except OutcomeUnknown as error:
            raise NotAccepted(str(error), retry_after_s=0.05) from error


class _Log:
    """One node's view of a log. Its `last` may be stale, but never older than what the node has seen."""

    def __init__(self, log: SharedLog, node: int, network: _Network, random: Random) -> None:
        self._log = log
        self._node = node
        self._network = network
        self._random = random
        self._known = START

    async def append(self, payload: bytes) -> Position:
        await self._network.carry(self._node, LOGS)
        position = await self._log.append(payload)
        await self._network.carry(LOGS, self._node)
        self._known = max(self._known, position)
        return position

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        await self._ask()
        records = await self._log.read(after=after, limit=limit)
        self._known = max(self._known, after, *(record.position for record in records))
        return records

    async def last(self) -> Position:
        try:
            await self._ask()
        except NotAccepted:
            # A server that was cut off with this node answers from its own state.
            return self._known
        return Position(self._random.randint(self._known, max(self._known, await self._log.last())))

    async def trim(self, *, through: Position) -> None:
        await self._ask()
        await self._log.trim(through=through)

    async def skip(self, *, through: Position) -> None:
        await self._ask()
        await self._log.skip(through=through)

    async def wait(self, *, after: Position, deadline_s: float) -> None:
        await self._log.wait(after=after, deadline_s=deadline_s)

    async def close(self) -> None:
        """Do nothing: the shared log outlives this node."""

    async def _ask(self) -> None:
        await self._network.ask_logs(self._node)


class _RpcTransport:
    """One node's view of the simulated RPC transport. The first response wins."""

    def __init__(self, cluster: SimulatedCluster, node: int) -> None:
        self._cluster = cluster
        self._node = node

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
        """Call all handlers registered under `name`, and return the first response."""
        first: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        async def ask(node: int, handler: Handler) -> None:
            with suppress(OutcomeUnknown):
                answer = await self._ask(node, handler, request)
                if not first.done():
                    first.set_result(answer)

        there = [*self._cluster.answering.get(name, ())]
        if not there:
            raise Unreachable(f"No node leads {name}.")
        try:
            async with background_tasks(*(ask(*each) for each in there)), asyncio.timeout(deadline_s):
                return await first
        except TimeoutError:
            raise OutcomeUnknown(f"{name} did not answer within {deadline_s:.3g} s.") from None

    async def gather(self, name: str, request: bytes, *, wait_s: float) -> list[bytes]:
        """Return the responses of all handlers registered under `name` that arrive within `wait_s`."""
        answers: list[bytes] = []

        async def ask(node: int, handler: Handler) -> None:
            with suppress(OutcomeUnknown):
                answers.append(await self._ask(node, handler, request))

        async with background_tasks(*(ask(*each) for each in [*self._cluster.answering.get(name, ())])):
            await asyncio.sleep(wait_s)
        return answers

    @asynccontextmanager
    async def answering(self, name: str, handler: Handler) -> AsyncIterator[None]:
        """Register a handler under `name` until the block ends or the node dies."""
        answering, own = self._cluster.answering.setdefault(name, []), (self._node, handler)
        answering.append(own)
        try:
            yield
        finally:
            if own in answering:
                answering.remove(own)

    async def _ask(self, node: int, handler: Handler, request: bytes) -> bytes:
        async def respond() -> bytes:
            return await handler(request)

        await self._cluster.network.carry(self._node, node)
        # What has arrived is answered, though nobody waits for it any more.
        answer: bytes = await asyncio.shield(self._cluster.tasks.create_task(respond()))
        await self._cluster.network.carry(node, self._node)
        return answer


class _Engine:
    """One node's engine, whose data survives restarts of the node."""

    def __init__(self, cluster: SimulatedCluster, node: int) -> None:
        self.member = f"node-{node}"
        self.switchboard: RpcTransport = _RpcTransport(cluster, node)
        self._own = cluster.shared.engine()
        self._own.member = self.member
        self.identity_register = self._own.identity_register
        self._node = node
        self._network = cluster.network
        self._random = cluster.random

    async def open(self, service: str, partition: int) -> Storage:
        """Open this node's storage for a partition, with log access through the simulated network."""
        storage = await self._own.open(service, partition)
        return storage._replace(log=_Log(cast(SharedLog, storage.log), self._node, self._network, self._random))

    async def close(self) -> None:
        """Do nothing: the node's data must survive a restart."""


class _PlacingEngine(_Engine):
    """An engine with a roster, which it reaches through the simulated network."""

    async def read_roster(self) -> Mapping[str, bytes]:
        await self._network.ask_logs(self._node)
        return await self._own.read_roster()

    async def write_roster_entry(self, entry: bytes) -> None:
        await self._network.carry(self._node, LOGS)
        await self._own.write_roster_entry(entry)
        await self._network.carry(LOGS, self._node)

    async def remove_member(self, member: str) -> None:
        await self._network.ask_logs(self._node)
        await self._own.remove_member(member)

    def has_replica(self, service: str, partition: int) -> bool:
        return self._own.has_replica(service, partition)

    async def drop_replica(self, service: str, partition: int) -> None:
        await self._network.ask_logs(self._node)
        await self._own.drop_replica(service, partition)


class _Host:
    """A simulated computer. `node` is None while its node is not running."""

    def __init__(self, cluster: SimulatedCluster, number: int, engine: type[_Engine]) -> None:
        self.number = number
        self.engine = engine(cluster, number)
        self.node: Node | None = None
        self.process: asyncio.Task[None]
        self.skew_ns = 0

    @property
    def leads(self) -> bool:
        """True if its node leads a partition."""
        return self.node is not None and any(each.leads for each in self.node.local_replicas)


class SimulatedCluster(Harness):
    """A simulation on several nodes of a service. `harm` injects a fault of one of the `kinds`."""

    def __init__(
        self, service: Service, seed: int, *, nodes: int, kinds: Sequence[str], strike: Strike | None = None
    ) -> None:
        super().__init__(seed)
        self.shared = SharedMemory()
        self.answering: dict[str, list[tuple[int, Handler]]] = {}
        self.network = _Network(self.random, self._look_at)
        self.hosts = [_Host(self, number, _PlacingEngine if nodes > REPLICAS else _Engine) for number in range(nodes)]
        self._service = service
        self._kinds = kinds
        self._strike = strike

    async def start(self) -> None:
        for host in self.hosts:
            self.boot(host)
        await self.recovered()
        await self._settled()

    def boot(self, host: _Host) -> None:
        """Start a node, with what it has on its disk."""
        self.network.dead.discard(host.number)
        host.process = self.tasks.create_task(self._run(host))

    def kill(self, host: _Host) -> None:
        """Kill a node at once. Nothing that it sends while shutting down arrives."""
        self.network.dead.add(host.number)
        for answering in self.answering.values():
            answering[:] = [each for each in answering if each[0] != host.number]
        host.process.cancel()

    async def harm(self, told: FaultListener) -> None:
        """Cause one fault, and return when all nodes have recovered."""
        # Mostly one that leads: the others are missed by nobody.
        kind, leading = self.random.choice(self._kinds), [host for host in self.hosts if host.leads]
        host = self.random.choice(leading if leading and self.random.random() < _LEADING else self.hosts)
        if self._strike is None:
            told(kind, f"{kind} node-{host.number}")
            await self._end(self._begin(kind, host))
        await self.recovered()

    def _begin(self, kind: str, host: _Host) -> End:
        self.note(f"{kind} node-{host.number}")
        return _HARMS[kind](self, host, self.random)

    async def _end(self, end: End) -> None:
        await asyncio.sleep(self.random.random() * self.random.choice(_LASTS_S))
        await end()
        self.note("the fault is over")

    def _look_at(self, step: int, node: int) -> None:
        """Inject the planned fault if `step` is the step it was planned for."""
        if self._strike is None or step != self._strike.step or node < 0:
            return
        there = self.hosts[node]
        others = [host for host in self.hosts if host is not there]
        struck = there if self._strike.kind == "kill" else self.random.choice(others)
        self.tasks.create_task(self._end(self._begin(self._strike.kind, struck)))

    async def are_equal(self) -> bool:
        """Return whether all replicas are equal, as reported by one node."""
        await self._settled()
        [node, *_] = [host.node for host in self.hosts if host.node is not None]
        return all(each.is_equal for each in await node.cluster.verify())

    async def _settled(self) -> None:
        """Wait until the replicas are where the placement wants them. Raises Broken on a timeout."""
        ends_s = self.now_s() + _BACK_S
        while len(self.hosts) > REPLICAS and not self._is_placed():
            if self.now_s() > ends_s:
                raise Broken(f"the replicas reach their placement within {_BACK_S:.0f} s")
            await asyncio.sleep(_LOOK_S)

    def _is_placed(self) -> bool:
        clusters = [host.node.cluster for host in self.hosts if host.node is not None]
        held = {log: [each.name for each in clusters if log in each.partitions] for log in clusters[0].placement}
        return bool(held) and all(each.placement == held for each in clusters)

    async def _run(self, host: _Host) -> None:
        """Run a node, and restart it after NotAccepted or OutcomeUnknown."""
        while True:
            try:
                async with open_node(
                    self._service,
                    host.engine,
                    bounds=_BOUNDS,
                    clock_ns=lambda: virtual_loop().now_ns() + host.skew_ns,
                ) as host.node:
                    await asyncio.Event().wait()
            except (NotAccepted, OutcomeUnknown) as error:
                self.note(f"node-{host.number} can't start: {error}")
            finally:
                host.node = None
            await asyncio.sleep(_START_AGAIN_S)

    async def recovered(self) -> None:
        """Wait until all nodes are running and see each other. Raises NotAccepted on a timeout."""
        ends_s = self.now_s() + _BACK_S
        while self.now_s() < ends_s:
            nodes = [host.node for host in self.hosts if host.node is not None]
            if len(nodes) == len(self.hosts) and len(await nodes[0].cluster.members()) == len(nodes):
                return
            await asyncio.sleep(_LOOK_S)
        raise NotAccepted(f"The nodes did not recover within {_BACK_S:.0f} s.")


class _ProvedCluster(SimulatedCluster):
    """A simulated cluster whose clients, faults and checks are the prover's."""

    urls: Sequence[str] = ()

    def __init__(
        self,
        service: Service,
        workload: Workload,
        seed: int,
        *,
        nodes: int,
        seconds: float,
        kinds: Sequence[str],
        strike: Strike | None,
    ) -> None:
        super().__init__(service, seed, nodes=nodes, kinds=kinds, strike=strike)
        self._prove = partial(run_on_nodes, service, workload, seed=seed, seconds=seconds, is_simulated=True)

    def clients(self) -> Iterable[Activity]:
        return [self._run_prover()]

    async def _run_prover(self) -> None:
        """Run the prover, which has its own clients, fault schedule and checks. Then kill all nodes."""
        ran = await self._prove(_Engine(self, PROVER), self, stopped=asyncio.Event(), on_progress=lambda _: None)
        # Also after a violation: a live node's worker would hand its jobs back through a network that has ended.
        for host in self.hosts:
            self.kill(host)
        if isinstance(ran.verdict, Violation):
            raise Broken(ran.verdict.claim)
        self.counts.update({name: getattr(ran.verdict, name) for name in COUNTS})


End = Callable[[], Awaitable[None]]


def _kill(cluster: SimulatedCluster, host: _Host, _: Random) -> End:
    cluster.kill(host)

    async def end() -> None:
        with suppress(asyncio.CancelledError):
            await host.process
        cluster.boot(host)

    return end


def _stop(cluster: SimulatedCluster, host: _Host, _: Random) -> End:
    resumed = cluster.network.stopped[host.number] = asyncio.Event()

    async def end() -> None:
        del cluster.network.stopped[host.number]
        resumed.set()

    return end


def _cut(cluster: SimulatedCluster, host: _Host, random: Random) -> End:
    others = [LOGS, *(each.number for each in cluster.hosts if each is not host)]
    lost = random.choice(([LOGS], others, others[1:]))
    sends, hears = random.choice(((True, True), (True, False), (False, True)))
    links = {(host.number, each) for each in lost if sends} | {(each, host.number) for each in lost if hears}
    cluster.network.cut |= links

    async def end() -> None:
        cluster.network.cut -= links

    return end


def _clock(_: SimulatedCluster, host: _Host, random: Random) -> End:
    host.skew_ns = int(random.uniform(-_SKEW_S, _SKEW_S) * 1e9)

    async def end() -> None:
        host.skew_ns = 0

    return end


def _lead(cluster: SimulatedCluster, host: _Host, random: Random) -> End:
    """Make a node take the leadership of random partitions."""

    async def take(partition: LocalPartition) -> None:
        with suppress(NotAccepted, OutcomeUnknown):
            await partition.take_lead()

    leaders = host.node.local_replicas if host.node is not None else []
    count = random.randint(1, len(leaders)) if leaders else 0
    taking = [cluster.tasks.create_task(take(each)) for each in random.sample(leaders, count)]

    async def end() -> None:
        if taking:
            await asyncio.wait(taking)

    return end


def _empty(cluster: SimulatedCluster, host: _Host, _: Random) -> End:
    """Make a node give up its replicas, and later take its share again."""

    async def drain(*, empty: bool) -> None:
        while True:
            with suppress(NotAccepted, Rejected):
                if host.node is not None:
                    return await host.node.cluster.drain(host.engine.member, drained=empty, empty=empty)
            await asyncio.sleep(_LOOK_S)

    emptying = cluster.tasks.create_task(drain(empty=True))

    async def end() -> None:
        await emptying
        await drain(empty=False)

    return end


_HARMS: Final[Mapping[str, Callable[[SimulatedCluster, _Host, Random], End]]] = {
    "kill": _kill,
    "stop": _stop,
    "cut": _cut,
    "clock": _clock,
    "lead": _lead,
    "empty": _empty,
}


def run_nodes(
    service: Service,
    workload: Workload,
    seed: int,
    *,
    nodes: int,
    seconds: float,
    kinds: Sequence[str] = (),
    strike: Strike | None = None,
) -> Passed | Violation:
    """Run and check the simulation for a seed. Without `kinds` it has all faults, or only `strike`."""
    kinds = kinds or [kind for kind in _HARMS if kind != "empty" or nodes > REPLICAS]
    with seeded_urandom(Random(seed)):
        return _ProvedCluster(service, workload, seed, nodes=nodes, seconds=seconds, kinds=kinds, strike=strike).run()


@contextmanager
def seeded_urandom(random: Random) -> Iterator[None]:
    """Seed `os.urandom` during the block, since nodes' random ids decide which one leads first."""
    urandom = os.urandom
    os.urandom = random.randbytes
    try:
        yield
    finally:
        os.urandom = urandom
