"""Cluster monitoring for the console: each node collects its own metrics, and any node can poll all.

    note ──► every node replies with a `NodeNote`          look ──► a `Picture` of all, at most half a second old

The node that leads the console's own log also records cluster changes there: see `ropewalk.console.cluster`.

Checked by: tests/console/test_monitor.py, test_cluster_pages.py
"""

import asyncio
import logging
import shutil
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from time import monotonic, thread_time
from typing import Final, NamedTuple

import msgspec

from ropewalk.console.cluster import SLOT_S, SLOTS, NodeNote, PartitionNote, Picture, changes_of, merge_worker_notes
from ropewalk.console.limits import GONE_S, SILENT_S
from ropewalk.console.messages import GetSeen, Seen, Tell
from ropewalk.core.release_skew import RELEASE
from ropewalk.errors import RopewalkError
from ropewalk.host.system import now_ns
from ropewalk.host.tasks import open_tasks
from ropewalk.http.companions import ask_as
from ropewalk.observability.metrics import APPEND_SECONDS, Counts, contention_samples, dead_letters
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.cluster import Cluster
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import PartitionHandle
from ropewalk.storage.ports.read_levels import ANY_STALENESS, STRONG

LOG = logging.getLogger("ropewalk")

_ABOUT: Final = "console"

_CPU_SLOTS: Final = 6
_FRESH_S: Final = 0.4
"""How long a cluster snapshot is cached and shared by all pages."""

_ATTEND_S: Final = 1.0
_ANSWER_S: Final = 1.0
_AGAIN_S: Final = 5.0
_REACH_S: Final = 10.0
_WRITE_S: Final = 4.0
_TEXT_CHARS: Final = 300

_PING_SPACING_S: Final = 0.05
"""The average time between the pings of all followers of the console's log, as on three nodes.

Every node has a replica of it, so each pings less often in a larger cluster.
"""

_PING_INTERVAL_MAX_S: Final = 0.5


class _Rate(NamedTuple):
    per_s: int = 0
    slow_ms: int = 0


class Monitor:
    """A collector of this node's metrics and of the other nodes' status reports.

    `folder` is this node's data folder, if it has one. `own` is the console's own service, or None if it could not be
    opened.
    """

    def __init__(
        self, cluster: Cluster, *, folder: Path | None, own: Node | None, clock_ns: Callable[[], int] = now_ns
    ) -> None:
        self._cluster = cluster
        self.folder = folder
        self._own = own
        self._clock_ns = clock_ns
        self._began_ns = clock_ns()
        self._counts: dict[str, Counts] = {}
        self._rates: dict[str, _Rate] = {}
        self._writes: deque[int] = deque(maxlen=SLOTS)
        self._slow_ms: deque[int] = deque(maxlen=SLOTS)
        self._heard: dict[str, tuple[float, NodeNote]] = {}
        self._picture: Picture | None = None
        self._looked_s = 0.0
        self._asked_s = 0.0
        self._looking = asyncio.Lock()
        cluster.note(_ABOUT, lambda _: msgspec.msgpack.encode(self.note()))
        self._cpu = deque([(monotonic(), thread_time())], maxlen=_CPU_SLOTS)

    async def run(self, *tasks: Callable[[], Awaitable[None]]) -> None:
        """Collect metrics, record cluster changes and run further tasks, for as long as the node runs."""
        async with open_tasks() as group:
            for each in (self._count, self._attend, self._reach, *tasks):
                group.create_task(_kept_up(each))

    async def _count(self) -> None:
        while True:
            self.count()
            await asyncio.sleep(SLOT_S)

    async def _reach(self) -> None:
        while True:
            await asyncio.sleep(_REACH_S)
            await self.reach_logs()

    async def reach_logs(self) -> None:
        """Probe idle partitions, so that they notice when their servers have lost quorum.

        All logs are on the same servers, so the others are probed only if the console's own log can't be written to.
        """
        if self._own is not None and not await _can_write(self._own.partitions[0]):
            await asyncio.gather(*[_can_write(each) for each in self._cluster.partitions.values() if each.leads])

    async def _attend(self) -> None:
        """Record cluster changes periodically, while this node leads the console's log."""
        while True:
            await asyncio.sleep(_ATTEND_S)
            if self._own is None or (local := replica_of(self._own.partitions[0])) is None:
                continue
            local.idle_wait_s = min(_PING_SPACING_S * (self._cluster.size - 1), _PING_INTERVAL_MAX_S)
            if local.leads:
                await self.note_changes()

    async def note_changes(self) -> None:
        """Compare the cluster with its last recorded state, and record any difference."""
        if self._own is None:
            return
        before = await ask_as(self._own, GetSeen(), Seen, level=ANY_STALENESS)
        seen, changes = changes_of(before, await self.look())
        if seen != before:
            await self._own.call(Tell(seen, changes))

    def count(self) -> None:
        """Add a point to each chart, covering the activity since the previous point."""
        self._cpu.append((monotonic(), thread_time()))
        slots: list[Counts] = []
        self._rates = {}
        # A replica that comes back counts from zero.
        self._counts = {log: counts for log, counts in self._counts.items() if log in self._cluster.partitions}
        for log, partition in self._cluster.partitions.items():
            if partition.leads:
                counts = partition.metrics.counts()
                slots.append(_since(self._counts.get(log), counts))
                self._counts[log] = counts
                self._rates[log] = _Rate(slots[-1].answered // SLOT_S, slow_ms_of(slots[-1].appends))
        self._writes.append(sum(each.answered for each in slots) // SLOT_S)
        self._slow_ms.append(slow_ms_of([sum(each) for each in zip(*[slot.appends for slot in slots], strict=True)]))

    def note(self) -> NodeNote:
        """Return this node's status report."""
        total, free = self._disk()
        own, mover, worker = self._cluster.partitions, self._cluster.mover, self._cluster.worker
        attention, notices = self._cluster.attention.report()
        return NodeNote(
            self._cluster.name,
            self._cluster.url or "",
            self._cluster.is_drained,
            self._began_ns,
            total,
            free,
            [self._partition(each) for each in self._cluster.partitions.values()],
            dead_letters(),
            self._clock_ns() // 10**9 // SLOT_S,
            list(self._writes),
            list(self._slow_ms),
            region=self._cluster.region,
            warnings=[each.text for each in attention],
            attention=attention,
            notices=notices,
            adding=[log for log in mover.moves.missing if log not in own] if mover else (),
            surplus=[log for log in mover.moves.surplus if log in own] if mover else (),
            is_emptied=mover is not None and mover.is_emptied,
            has_events=any(each.partition.feed.last for each in own.values()),
            node="" if worker is None else self._cluster.node_name,
            workers=1 if worker is None else worker.count,
            contention=contention_samples(),
            release=RELEASE,
        )

    async def gather(self, topic: str, question: bytes) -> Sequence[bytes]:
        """Return the reports on a topic of all processes that answer in time."""
        reports: Sequence[bytes] = ()
        with suppress(RopewalkError, TimeoutError):
            async with asyncio.timeout(_ANSWER_S):
                reports = await self._cluster.notes(topic, question)
        return reports

    def cpu_share(self) -> float:
        """Return the share of a core that this process's event loop has used lately."""
        since_s, used_s = self._cpu[0]
        return min(1.0, (thread_time() - used_s) / max(SLOT_S, monotonic() - since_s))

    def _disk(self) -> tuple[int, int]:
        """Return the total and free bytes of this node's data disk, or zeros if they are unknown."""
        if self.folder is None:
            return 0, 0
        try:
            disk = shutil.disk_usage(self.folder)
        except OSError:
            return 0, 0
        return disk.total, disk.free

    async def look(self) -> Picture:
        """Return a current snapshot of all nodes. A node that hangs is shown as silent, not waited for."""
        async with self._looking:
            now_s = asyncio.get_running_loop().time()
            if self._picture is None or now_s - self._looked_s > _FRESH_S:
                self._picture = await self._asked()
                self._looked_s = asyncio.get_running_loop().time()
            return self._picture

    def forget(self) -> None:
        """Drop the cached snapshot, so that a change just made is visible."""
        self._picture = None

    async def _asked(self) -> Picture:
        try:
            async with asyncio.timeout(_ANSWER_S):
                told = await self._cluster.notes(_ABOUT, b"")
            notes = [msgspec.msgpack.decode(each, type=NodeNote) for each in told]
        except RopewalkError, TimeoutError:
            # The servers of the cluster don't answer. This node still knows itself.
            notes = []
        now_s = asyncio.get_running_loop().time()
        for name, (heard_s, note) in self._heard.items():
            # One that answered the last time may have done so until a moment ago: nobody has asked since.
            if heard_s == self._asked_s:
                self._heard[name] = max(heard_s, now_s - SILENT_S), note
        for note in merge_worker_notes(notes or [self.note()]):
            self._heard[note.name] = now_s, note
        self._asked_s = now_s
        if self._own is not None:
            seen = Seen()
            with suppress(RopewalkError):
                seen = await ask_as(self._own, GetSeen(), Seen, level=ANY_STALENESS)
            for name, node in seen.nodes.items():
                silent_s = (self._clock_ns() - node.silent_ns) / 10**9 if node.silent_ns else 0.0
                heard_s, note = self._heard.get(name, (now_s, NodeNote(name, node.url, node.is_drained, release="")))
                if name not in self._heard and silent_s < GONE_S:
                    self._heard[name] = now_s - silent_s, note
                elif silent_s and heard_s < now_s:
                    # The node that leads the console's log asks all the time.
                    self._heard[name] = min(heard_s, now_s - silent_s), note
        placed = self._cluster.placement
        placement = {log: placed.get(log, ()) for log in self._cluster.handles}
        return Picture(self._cluster.node_name, self._clock_ns(), self._nodes(now_s), placement)

    def _nodes(self, now_s: float) -> list[NodeNote]:
        """Return each node's report with how long it has been unresponsive, and drop nodes that are gone."""
        for name, (heard_s, note) in list(self._heard.items()):
            silent_s = now_s - heard_s
            if silent_s > (SILENT_S if note.is_drained else GONE_S):
                del self._heard[name]
        return [
            msgspec.structs.replace(note, silent_s=int(now_s - heard_s) if now_s - heard_s >= SILENT_S else 0)
            for _, (heard_s, note) in sorted(self._heard.items())
        ]

    def _partition(self, partition: LocalPartition) -> PartitionNote:
        rate = self._rates.get(partition.log_name, _Rate())
        has_stopped = partition.stopped_because is not None and not partition.leads and partition.has_ended
        return PartitionNote(
            partition.identity.service,
            partition.identity.partition,
            partition.leads,
            partition.partition.term,
            partition.partition.applied.position,
            partition.waiting,
            partition.partition.mailbox.waiting,
            len(partition.partition.aside),
            rate.per_s,
            rate.slow_ms,
            _text(partition.stopped_because) if has_stopped or partition.only_shows else "",
            _text(partition.write_failure) if partition.leads else "",
            _text(partition.snapshot_failure),
            partition.only_shows,
        )


async def _can_write(partition: PartitionHandle) -> bool:
    """Return True if a strong read succeeds, which in a cluster requires appending a record."""
    try:
        async with asyncio.timeout(_WRITE_S):
            await partition.read_snapshot(lambda _, __: None, level=STRONG)
    except RopewalkError, TimeoutError:
        return False
    return True


async def _kept_up(run: Callable[[], Awaitable[None]]) -> None:
    """Run a task forever, restarting it after errors, so that a console failure stops nothing else."""
    while True:
        try:
            await run()
        except RopewalkError as error:
            LOG.info("The console can't note what changes: %s", error)
        except Exception:
            LOG.exception("The console failed. Trying again in %s s.", _AGAIN_S)
        await asyncio.sleep(_AGAIN_S)


def slow_ms_of(appends: Sequence[int]) -> int:
    """Estimate the p99 append latency in milliseconds from cumulative counts for `APPEND_SECONDS`."""
    total = appends[-1] if appends else 0
    if not total:
        return 0
    before = 0
    least_s = 0.0
    for most_s, count in zip(APPEND_SECONDS, appends, strict=True):
        if count * 100 >= total * 99:
            if most_s == APPEND_SECONDS[-1]:
                return round(1000 * least_s)
            share = (total * 0.99 - before) / max(1, count - before)
            return max(1, round(1000 * (least_s + (most_s - least_s) * share)))
        before, least_s = count, most_s
    return round(1000 * least_s)


def _since(before: Counts | None, now: Counts) -> Counts:
    """Return the difference between two samples of counters, or zeros if there is no earlier sample."""
    if before is None:
        return Counts(0, [0] * len(now.appends))
    return Counts(
        now.answered - before.answered, [new - old for old, new in zip(before.appends, now.appends, strict=True)]
    )


def _text(error: Exception | None) -> str:
    return "" if error is None else str(error)[:_TEXT_CHARS]
