"""One simulated partition: its log, the sites that run its leaders, and its clients' history.

    clients ──► leaders (one, or two at once) ──► faulty log, faulty snapshots ──► what the disk holds

Leaders are killed at any await, stopped, or started concurrently, with skewed clocks and sometimes a wrong partition
count. Appends are lost, late, duplicated or refused. Snapshots fail or are corrupted. A simulation has one such
partition (`ropewalk.testing.simulation.single_partition`) or several that exchange messages
(`ropewalk.testing.simulation.multi_partition`).

Checked by: tests/testing/simulation/test_single_partition.py, test_multi_partition.py, tests/testing/canaries/
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from functools import partial
from random import Random

import msgspec
from opentelemetry import trace

from ropewalk.core.chain import Position
from ropewalk.core.codec import checksum
from ropewalk.core.machine import Machine, Request
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected
from ropewalk.net.transport import Transport
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.runtime.partition.leader import Deposed
from ropewalk.runtime.partition.lifecycle import MachineFailure
from ropewalk.runtime.partition.local import LocalPartition, lead
from ropewalk.runtime.partition.recovery import CannotApply, catch_up, load_snapshot
from ropewalk.runtime.partition.writer import Identity
from ropewalk.storage.failover.failover_log import FailoverLog
from ropewalk.storage.local.memory import MemoryMarker, MemorySegmentStore, MemorySnapshots
from ropewalk.storage.local.shared_memory import CommonLog, SharedMemoryLog
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.log import Log, SharedLog
from ropewalk.storage.ports.read_levels import AtLeast, ReadLevel, Stale, Strong
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.testing.checkers.history import Acknowledged, Broken, History, Seen
from ropewalk.testing.simulation.faults import CALM, FaultyLog, FaultyMarker, FaultySharedLog, FaultySnapshots, Odds
from ropewalk.testing.simulation.harness import SimulationContext
from ropewalk.testing.simulation.instrumentation import shown
from ropewalk.testing.simulation.slow_links import SlowFailoverLog, SlowLog, StreamPair, slow_streams
from ropewalk.testing.virtual_time import virtual_loop

ATTEMPTS_MAX = 300
SITES = 2

_PERSISTENT_ATTEMPTS_MAX = 6_000
"""For a client that never gives up. That lasts a minute: faults can prevent any election for several seconds."""

_BOUNDS = Bounds(batch_requests_max=6, queue_requests_max=12, outbox_messages_max=24, snapshot_log_bytes=4_000)
_CLOCK_SKEW_S = 2.0
_MISLED = 0.1
_TAKES_LEAD = 0.5

SiteLog = FaultyLog | SlowFailoverLog


class Site:
    """A computer with a disk. It runs one process at a time, and its data survives restarts."""

    def __init__(self, number: int, log: SharedLog, *, random: Random, odds: Odds) -> None:
        self.number = number
        self.log = log
        self.kept = MemorySnapshots()
        self.snapshots = FaultySnapshots(self.kept, random, odds)
        self.shelf = MemorySegmentStore()
        self.marker = FaultyMarker(MemoryMarker(), Random(number))
        self.process: asyncio.Task[None] | None = None


class _KeptLog(CommonLog):
    """A log that also retains trimmed records, for the checkers."""

    def __init__(self, on_append: Callable[[Position, bytes], None]) -> None:
        super().__init__()
        self._on_append = on_append
        self.all_payloads: list[bytes] = []

    async def append(self, payload: bytes) -> Position:
        self.all_payloads.append(payload)
        self._on_append(Position(len(self.all_payloads)), payload)
        return await super().append(payload)


class SimulatedPartition:
    """A partition with its leaders, faults and clients. `transport` is its faulty link to the others."""

    def __init__(
        self,
        place: PartitionId,
        machine: Callable[[SegmentStore, PartitionId], Machine],
        context: SimulationContext,
        *,
        transport: Transport | None = None,
        on_append: Callable[[Position, bytes], None] = lambda *_: None,
    ) -> None:
        self.place = place
        self.history = History()
        self.leaders: list[LocalPartition] = []
        self.has_led = False
        self._machine = machine
        self._context = context
        self._random = context.random
        self._transport = transport
        self._log = _KeptLog(on_append)
        self._slow_streams = slow_streams(context.seed)
        self.pair = StreamPair(self._log) if self._slow_streams > 1 else None
        # Without a draw of its own, so that the rest of a run is the same as with a log of one process.
        self.is_shared = bool(context.random.getstate()[1][0] % 2 or self._slow_streams)
        self.sites = [
            Site(
                number,
                SharedMemoryLog(self._log, number),
                random=Random(self._random.random()),
                odds=context.odds,
            )
            for number in range(SITES)
        ]
        if self.pair is not None:
            for site in self.sites:
                site.log = FailoverLog(self.pair.streams, release=partial(self.pair.release, site.number))
        self._pace_s = self._random.choice((0.6, 1.2) if self._slow_streams else (0.05, 0.2, 0.6))

    @property
    def payloads(self) -> list[bytes]:
        """Every record that was ever appended."""
        return self._log.all_payloads

    def new_machine(self, shelf: SegmentStore | None = None) -> Machine:
        """Return a new, empty machine."""
        return self._machine(shelf or MemorySegmentStore(), self.place)

    def any_leader(self) -> LocalPartition | None:
        """Return a random process that believes it leads, or None."""
        return self._random.choice(self.leaders) if self.leaders else None

    # What operators do: start, stop and kill leaders.

    async def operate(self) -> None:
        """Start and kill leaders at random, for ever."""
        self._start(self.sites[0])
        while True:
            await asyncio.sleep(self._random.random() * self._pace_s)
            site = self._random.choice(self.sites)
            if site.process is None or site.process.done():
                self._start(site)
            elif self._random.random() < 0.5:
                self._context.counts["crashes"] += 1
                self._note(site, "is cut off")
                site.process.cancel()

    async def lead_calmly(self) -> None:
        """Run one leader without faults, for ever."""
        [site, *_] = self.sites
        log = self.network(site, CALM)
        await self._lead(site, log, skew_ns=0, lives_s=None)

    def _start(self, site: Site) -> None:
        site.process = self._context.tasks.create_task(self._run(site))

    async def _run(self, site: Site) -> None:
        """Run one process, which leads until its time is up or it fails."""
        skew_ns = int(self._random.uniform(-_CLOCK_SKEW_S, _CLOCK_SKEW_S) * 1e9)
        lives_s = self._random.random() * 4 * self._pace_s
        self._note(site, "starts")
        log = self.network(site, self._context.odds)
        try:
            if self._is_misled():
                await self._be_misled(site, log)
            else:
                await self._lead(site, log, skew_ns=skew_ns, lives_s=lives_s)
        except (NotAccepted, OutcomeUnknown) as error:
            self._note(site, f"can't lead: {error}")
        except Damaged as error:
            if not log.has_damaged:
                raise
            self._note(site, f"stops: {error}")
        self._note(site, "has stopped")

    async def _lead(self, site: Site, log: SiteLog, *, skew_ns: int, lives_s: float | None) -> None:
        async with self.leading(site, log, skew_ns=skew_ns, transport=self._transport) as leader:
            with self.serving(site, leader, log):
                await (asyncio.Event().wait() if lives_s is None else self._live(leader, lives_s))
            self._note(site, "is asked to stop")

    @contextmanager
    def serving(self, site: Site, leader: LocalPartition, log: SiteLog) -> Iterator[None]:
        """Let clients and other partitions reach a leader during the block."""
        self._note(site, f"leads from {leader.partition.applied.position}")
        self.has_led = True
        self.leaders.append(leader)
        try:
            yield
        finally:
            self.leaders.remove(leader)
            self._check_end(leader, log)

    def network(self, site: Site, odds: Odds) -> SiteLog:
        """Return a site's faulty view of the log. In half of the runs it acts as a shared log."""
        random, spawn = Random(self._random.random()), self._context.spawn
        if self.pair is not None:
            return SlowFailoverLog(self.pair, site.number, random, odds, spawn=spawn)
        kind = SlowLog if self._slow_streams else FaultySharedLog if self.is_shared else FaultyLog
        return kind(site.log, random, odds, spawn=spawn)

    async def _live(self, leader: LocalPartition, lives_s: float) -> None:
        """Let a process run for `lives_s`. If it has lost the leadership, it may try to retake it."""
        await asyncio.sleep(lives_s / 2)
        if not leader.leads and self._random.random() < _TAKES_LEAD:
            with suppress(NotAccepted, OutcomeUnknown):
                await leader.take_lead()
                self._context.counts["retaken"] += 1
        await asyncio.sleep(lives_s / 2)

    def _is_misled(self) -> bool:
        """Randomly decide to start this process with a wrong partition count, to test that it is refused."""
        return self.place.partitions > 1 and self.has_led and self._random.random() < _MISLED

    async def _be_misled(self, site: Site, log: SiteLog) -> None:
        partitions = self.place.partitions + self._random.choice((-1, 1))
        self._note(site, f"is told that there are {partitions} partitions")
        self._context.counts["misled"] += 1
        try:
            async with self.leading(site, log, partitions=partitions):
                raise Broken("nobody leads with another number of partitions than the service was created with")
        except Rejected as error:
            self._note(site, f"does not lead: {error}")

    def leading(
        self,
        site: Site,
        log: Log,
        *,
        skew_ns: int = 0,
        partitions: int | None = None,
        transport: Transport | None = None,
    ) -> AbstractAsyncContextManager[LocalPartition]:
        """Return a context manager that runs a leader on a site, over this log and with a skewed clock."""
        identity = Identity(
            self.place.service,
            self.place.partition,
            self._random.randbytes(16),
            partitions or self.place.partitions,
        )
        return lead(
            self.new_machine(site.shelf),
            Storage(log, site.snapshots, site.shelf, mark=None if self.is_shared else site.marker),
            identity,
            now_ns=lambda: virtual_loop().now_ns() + skew_ns,
            bounds=msgspec.structs.replace(_BOUNDS, slow_append_s=0.0),
            transport=transport,
        )

    def _check_end(self, leader: LocalPartition, log: SiteLog) -> None:
        """Raise if a leader stopped for any reason other than deposition, a timeout or injected damage."""
        because = leader.stopped_because
        if isinstance(because, Damaged) and not log.has_damaged:
            raise because
        if isinstance(because, CannotApply | MachineFailure):
            raise Broken(f"no leader stops because of itself: {because}")
        self._context.counts["deposed"] += isinstance(because, Deposed)

    # What clients do: ask, ask again, read.

    async def ask(self, request: Request, *, gives_up: bool) -> None:
        """Retry a request until it is acknowledged. With `gives_up`, the client may stop earlier."""
        asked_s = virtual_loop().time()
        for _ in range(ATTEMPTS_MAX if gives_up else _PERSISTENT_ATTEMPTS_MAX):
            leader = self.any_leader()
            if leader is None:
                await asyncio.sleep(0.01)
                continue
            try:
                with trace.use_span(_span_of(request)):
                    answers = await leader.submit([request], deadline_s=self._random.uniform(0.01, 2.0))
            except NotAccepted:
                await asyncio.sleep(self._random.random() * 0.02)
            except OutcomeUnknown:
                self._context.counts["unknown"] += 1
                if gives_up and self._random.random() < 0.2:
                    return
            else:
                told = Acknowledged(request, answers.replies[0], answers.position, asked_s, virtual_loop().time())
                self.history.acknowledged.append(told)
                what = f"{shown(request.command)} is answered at {answers.position}"
                self._context.note(f"{self.place.log_name} {what}")
                return
        if not gives_up:
            waited = f"{self.place.log_name} gave no answer in {virtual_loop().time() - asked_s:.0f} s"
            raise Broken(f"a request without end is answered in the end [{waited}]")

    async def look(self, leader: LocalPartition, query: bytes) -> None:
        """Read at a random level, and record the result in the history."""
        last = self.history.last_position
        levels: list[tuple[ReadLevel, Position]] = [
            (Strong(), last),
            (AtLeast(leader.token(last)), last),
            (Stale(self._random.random()), Position(0)),
        ]
        level, after = self._random.choice(levels)
        with suppress(NotAccepted):
            read = await leader.read(query, level=level, deadline_s=0.5)
            self.history.seen.append(Seen(query, read.answer, read.position, after))

    # What judges do.

    async def check_replicas(self, digest: bytes) -> None:
        """Check that a replica restored from each retained snapshot reaches the digest of a full replay."""
        for site in self.sites:
            for position in await site.kept.positions():
                await self._check_replica(site, position, digest=digest)

    async def _check_replica(self, site: Site, position: Position, *, digest: bytes) -> None:
        only = MemorySnapshots()
        await only.write(position, [await site.kept.read(position)])
        partition = Partition(self.new_machine(site.shelf))
        recovered = await load_snapshot(partition, Storage(self._log, only, site.shelf))
        if recovered.damaged:
            return
        await catch_up(partition, self._log)
        if partition.traces.error is not None:
            raise Broken(f"trace contexts follow their causes: {partition.traces.error!r}")
        if partition.digest() != digest:
            where = f"site {site.number}'s snapshot at {position}"
            raise Broken(f"a replica of {self.place.log_name} from {where} equals one from the start")

    async def check_sites(self) -> None:
        """Check that a leader can recover on every site."""
        for site in self.sites:
            async with self.leading(site, site.log) as leader:
                leader.partition.machine.check()

    def _note(self, site: Site, what: str) -> None:
        self._context.note(f"{self.place.log_name} site {site.number} {what}")


def _span_of(request: Request) -> trace.Span:
    """Return a sampled span for every second request, since a node traces some by default."""
    ids = checksum(request.id, request.command)
    if ids[0] % 2:
        return trace.INVALID_SPAN
    sampled = trace.TraceFlags(trace.TraceFlags.SAMPLED)
    return trace.NonRecordingSpan(trace.SpanContext(int.from_bytes(ids), int.from_bytes(ids[:8]), True, sampled))
