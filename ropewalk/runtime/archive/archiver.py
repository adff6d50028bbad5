"""The task that keeps a node's archive current.

    archiver = Archiver("s3://bucket/shop", keep, data_key)
    await archiver.check(["shop"], folder)
    async with open_nodes(…, bounds=Bounds(log_hold=archiver.hold)) as nodes, archiver.running(nodes, engine):

The process that leads the first partition writes. It takes a cut twice a second, also while the archive is down.
The other processes ask it how far it is, and all hold their logs from there.

Promise:    no failure of the archive stops a running node, or the restart of one whose archive has worked.
            Only a `replacement` does, or `outdated_data` that had started in an outage. Held
            data writes no step to the archive.
Checked by: tests/runtime/archive/test_archive.py, tests/cli/test_archive.py, tests/soak/archives.py
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import aclosing, asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Final, NoReturn, cast

import msgspec
from prometheus_client import Gauge

from ropewalk.core.attention import Finding
from ropewalk.core.codec import checksum
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError, invalid, sentence
from ropewalk.host.tasks import background_tasks
from ropewalk.observability.metrics import REGISTRY
from ropewalk.runtime.archive import limits
from ropewalk.runtime.archive.layout import IDENTITY, BaseId, Moment, moment_of
from ropewalk.runtime.archive.log_hold import ArchiveHold
from ropewalk.runtime.archive.other_writers import OtherWriters, has_writer, replacement_warning
from ropewalk.runtime.archive.outdated_data import Stamper, hold_if_outdated
from ropewalk.runtime.archive.probes import check_deletion, try_operations
from ropewalk.runtime.archive.pruning import prune
from ropewalk.runtime.archive.replacement import (
    Replaced,
    Replacement,
    check_claim,
    new_replacement,
    read_replacement,
    write_replacement,
)
from ropewalk.runtime.archive.store import ArchiveStore
from ropewalk.runtime.archive.timeline_writer import TimelineWriter
from ropewalk.runtime.backups.backup import CannotResume, complete_cut, open_backup, open_step
from ropewalk.runtime.calls.placed_partition import PlacedPartition
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.extensions import AFTER_ARCHIVE
from ropewalk.storage.local.identity import RECORD_FILE, ServiceRecord, identify, register_of, update_record
from ropewalk.storage.ports.engine import Engine
from ropewalk.storage.transfer.backup_format import Records
from ropewalk.storage.transfer.buckets import Bucket, BucketUnusable, open_bucket

LOG = logging.getLogger("ropewalk")

_LAG: Final = Gauge(
    "ropewalk_archive_lag_seconds",
    "Age of the newest state that the archive can restore.",
    ["service"],
    registry=REGISTRY,
)

_TOPIC: Final = "archive"
_MARKER: Final = ".archived"
"""The file in which 0.9.0 noted the place of the archive that has worked."""
_FAILURES: Final = (NotAccepted, OutcomeUnknown, TimeoutError, BucketUnusable)
_RETRY_S: Final = 1.0
_POLL_S: Final = 0.02
_BASE_RETRY_MAX_S: Final = 60.0
_PRUNE_S: Final = 3_600.0
_PRUNE_RETRY_S: Final = 300.0
_STEP_MOMENTS: Final = 120
_PENDING_MOMENTS: Final = 2_048
"""In a long outage every other cut is dropped beyond this. A restore finds the times between them in the records."""


class _Progress(msgspec.Struct, frozen=True):
    """The writer's report to the other processes."""

    lag_s: float
    positions: Mapping[str, int]
    failure: str
    is_unusable: bool = False
    findings: Mapping[str, str] = {}
    restorable: Mapping[str, int] = {}


class Archiver:
    """One process's settings for an archive, and its `hold` on the logs."""

    def __init__(self, where: str | os.PathLike[str], keep: timedelta | None, data_key: bytes | None) -> None:
        if not isinstance(where, str | os.PathLike):
            raise invalid("archive", where, "a folder or s3://BUCKET/PREFIX")
        keep = timedelta(seconds=limits.ARCHIVE_KEPT_S) if keep is None else keep
        if not isinstance(keep, timedelta) or not timedelta(seconds=1) <= keep <= timedelta(days=36_500):
            raise invalid("archive_keep", keep, "a timedelta from one second to 36,500 days")
        self.bucket: Bucket = open_bucket(os.fspath(where))
        self.keep_ns, self.data_key = int(keep.total_seconds()) * 10**9, data_key
        self.hold = ArchiveHold()
        self.has_worked = False
        """True if this archive is known to have had the node's data."""
        self.accepts_loss = False
        """True if data that is older than the archive starts all the same."""
        self._is_compared = False
        self._is_noted = False
        self._services: Collection[str] = ()
        self._folder: Path | None = None
        self._failure: Exception | None = None
        """Why the archive has not answered `check`. A start then doesn't wait for it once more."""
        self._passed: Replacement | None = None
        """The archive's mark, once the data is known to have its claim."""

    async def check(self, services: Collection[str], folder: Path | None = None, *, is_shared: bool = False) -> None:
        """Raise Rejected for another owner's archive, or one that new data can't use. `folder` is the engine's."""
        self._services, self._folder = services, folder
        try:
            async with asyncio.timeout(limits.ARCHIVE_WAIT_MAX_S):
                if (store := await ArchiveStore.open(self.bucket, self.data_key)) is None:
                    await try_operations(self.bucket)
                else:
                    _check_owner(store, dict.fromkeys(services, ""), {})
        except _FAILURES as error:
            self._failure = error
            if not (is_shared or self._has_marker() or (folder and (folder / RECORD_FILE).exists())):
                self._check_has_worked(error)

    async def check_start(self, engine: Engine) -> None:
        """Raise Rejected before a node opens, if the archive has disowned its data, or fails and has never had it.

        Hold the data if it is older than the archive.
        """
        records = await self._read_records(engine)
        self._is_compared = False
        if self._failure is not None:
            self._check_has_worked(self._failure)
        elif not any(each.hold for each in records):
            async with self._starting():
                if not any(each.is_resuming for each in records):
                    await self.check_not_replaced(engine)
                await self._compare(engine)

    async def check_not_outdated(self, engine: Engine) -> None:
        """Raise Replaced before the first upload, if a start in an outage has let outdated data run."""
        if not (self._is_compared or self.hold.archived) and (evidence := await self._compare(engine)):
            raise Replaced(f"This data is a copy, and its next start is held. {evidence}")

    async def _compare(self, engine: Engine) -> str:
        """Hold the data if it is older than the archive, and return the evidence."""
        register, evidence = register_of(engine), ""
        if register is not None and (store := await ArchiveStore.open(self.bucket, self.data_key)) is not None:
            is_shared = hasattr(engine, "switchboard")
            record = await hold_if_outdated(register, store, is_shared=is_shared, accepts_loss=self.accepts_loss)
            evidence = next((each.hold.evidence for each in record.of(self._services) if each.hold), "")
        self._is_compared = not evidence
        return evidence

    async def _read_records(self, engine: Engine) -> list[ServiceRecord]:
        register = register_of(engine)
        records = [] if register is None else (await identify(register, ())).of(self._services)
        self._is_noted = any(each.archived_to == self.bucket.where for each in records)
        is_original = not any(each.identity.branch for each in records)
        self.has_worked = self._is_noted or (is_original and self._has_marker())
        return records

    def _has_marker(self) -> bool:
        with suppress(OSError):
            return self._folder is not None and (self._folder / _MARKER).read_bytes() == os.fsencode(
                self.bucket.where
            )
        return False

    def _check_has_worked(self, error: Exception) -> None:
        if self.has_worked:
            return
        if isinstance(error, BucketUnusable):
            raise error
        raise Rejected(
            f"The archive {self.bucket.where} can't be reached, and has never had this data. "
            f"{sentence(str(error) or 'It does not answer')} Correct its place, or start without --archive."
        ) from error

    async def check_not_replaced(self, engine: Engine) -> None:
        """Raise Replaced if a restore has taken the place of the engine's data."""
        replacement = await read_replacement(self.bucket)
        if replacement is not None and replacement != self._passed:
            await check_claim(engine, replacement, self.bucket.where)
            self._passed = replacement

    @asynccontextmanager
    async def _starting(self) -> AsyncIterator[None]:
        """Let a node start in an outage, and despite a lasting error if its archive has worked before."""
        try:
            with suppress(NotAccepted, OutcomeUnknown, TimeoutError):
                async with asyncio.timeout(limits.ARCHIVE_WAIT_MAX_S):
                    yield
        except BucketUnusable:
            if not self.has_worked:
                raise

    async def note_success(self, engine: Engine) -> None:
        """Store for later starts, also of other nodes, that this archive has had the data."""
        self.has_worked = True
        if not self._is_noted and (register := register_of(engine)) is not None:
            change = partial(msgspec.structs.replace, archived_to=self.bucket.where)
            with suppress(RopewalkError):
                await update_record(register, lambda record: record.changing(self._services, change))
                self._is_noted = True

    def check_outlasts(self, instance_folder: Path) -> None:
        """Raise Rejected if the archive would be a new folder on the disk of an ephemeral instance."""
        folder: Path | None = getattr(self.bucket, "folder", None)
        if folder is not None and not folder.exists() and _device_of(folder) == _device_of(instance_folder):
            raise Rejected(
                f"The archive in {self.bucket.where} would vanish with this ephemeral instance. Use "
                "s3://BUCKET/PREFIX, or an existing folder on a volume that all instances share."
            )

    @asynccontextmanager
    async def running(
        self, nodes: Mapping[str, Node], engine: Engine, *, on_replaced: Callable[[Replaced], None] = lambda _: None
    ) -> AsyncIterator[Archiving]:
        """Archive until the block ends, and then the last records. Raises Rejected if the archive has other data.

        If a restore replaces the data meanwhile, archiving fails from then on, and calls `on_replaced`.
        """
        self.hold.folder = getattr(engine, "folder", None)
        self._services = [*nodes]
        await self._read_records(engine)
        archiving, node = Archiving(self, nodes, engine, on_replaced), next(iter(nodes.values()))
        hold = node.cluster.hold
        hold.mark_archive, hold.ask_original = archiving.take_over, archiving.ask_original
        with suppress(TimeoutError):
            async with asyncio.timeout(limits.ARCHIVE_WAIT_MAX_S):
                await hold.advance()
        if archiving.leads and not hold.is_held:
            async with self._starting():
                await archiving.open_store()
        node.cluster.note(_TOPIC, archiving.report)
        node.cluster.attention.watch(archiving.findings)
        node.cluster.archive_lag_s = archiving.lag_s
        node.cluster.archive_folder = getattr(self.bucket, "folder", None)
        node.cluster.archive.outage_s = archiving.outage_s
        _LAG.labels(node.name).set_function(archiving.lag_s)
        try:
            async with background_tasks(archiving.run(), archiving.announce_for_ever()):
                try:
                    yield archiving
                finally:
                    if not hold.is_held:
                        await archiving.flush()
        finally:
            with suppress(KeyError):
                _LAG.remove(node.name)


class Archiving:
    """The running tasks of an `Archiver`."""

    def __init__(
        self, settings: Archiver, nodes: Mapping[str, Node], engine: Engine, on_replaced: Callable[[Replaced], None]
    ) -> None:
        self._engine, self._on_replaced = engine, on_replaced
        self._settings, self._nodes, self._node = settings, nodes, next(iter(nodes.values()))
        self._first = cast(PlacedPartition, nodes[min(nodes)].partitions[0])
        self._now_s = asyncio.get_running_loop().time
        self._writer: TimelineWriter | None = None
        self._origins: dict[str, str] = {}
        self._owners = {name: each.id for name, each in self._node.cluster.identities.items() if name in nodes}
        self._stamper = Stamper(register_of(engine), [*self._node.cluster.identities])
        self._identity = b""
        self._pending: list[tuple[float, Moment]] = []
        """The cuts that are not archived yet, each with the loop's time before it was taken."""
        self._has_pending, self._cutting = asyncio.Event(), asyncio.Lock()
        self._progress, self._has_advanced = self._node.cluster.archive, asyncio.Event()
        self._archived_s = self._restorable_s = self._now_s()
        self._failures: dict[str, Exception] = {}
        self._findings: dict[str, str] = {}
        """Problems that don't delay the archive, by topic: pruning, writers and replaced."""

    @property
    def leads(self) -> bool:
        """True if this process is the one to write."""
        return self._first.leads

    def lag_s(self) -> float:
        """Return the age of the newest state that the archive is known to restore, at most since this start."""
        return round(self._now_s() - self._restorable_s, 3)

    def outage_s(self) -> float:
        """Return the lag if the archive is failing or stalled, and otherwise 0."""
        lag_s = self.lag_s()
        return lag_s if lag_s >= (2 * _RETRY_S if self._failures else limits.ARCHIVE_STALLED_S) else 0.0

    def findings(self) -> Iterator[Finding]:
        """Yield findings if the archive fails or lags, keeps expired data, or has a second writer."""
        if self._is_unusable or self.lag_s() >= limits.ARCHIVE_LAG_WARNING_S or "bases" in self._failures:
            problem = "The archive can't be written." if self._is_unusable else "The archive is behind."
            reason = self._failure or "An upload is still running, or the first partition's leader has no --archive."
            yield Finding("archive", "uploads", problem, reason, "Check the archive's place. The node keeps trying.")
        for topic, text in self._findings.items():
            finding = Finding.from_text("archive", topic, text)
            if topic == "pruning":
                action = "Check that the node may list and delete in the archive."
                finding = msgspec.structs.replace(finding, reason=finding.action, action=action)
            yield finding

    def warnings(self) -> list[str]:
        """Return the texts of the `findings`."""
        return [each.text for each in self.findings()]

    def report(self, _: bytes) -> bytes:
        """Return the encoded progress if this process writes."""
        positions = self._settings.hold.archived
        progress = _Progress(
            self.lag_s(), positions, self._failure, self._is_unusable, self._findings, self._progress.restorable
        )
        return msgspec.msgpack.encode(progress) if self.leads else b""

    @property
    def _failure(self) -> str:
        return next(map(sentence, self._failures.values()), "")

    @property
    def _is_unusable(self) -> bool:
        return any(isinstance(each, BucketUnusable) for each in self._failures.values())

    def _note(self, topic: str, finding: str) -> None:
        """Set a finding and log it once, or clear it with an empty text."""
        if not finding:
            self._findings.pop(topic, None)
            return
        if topic not in self._findings:
            LOG.warning("%s", finding)
        self._findings[topic] = finding

    async def open_store(self) -> ArchiveStore:
        """Open or create the archive. Raises Rejected if it has other data."""
        if self._identity:
            # If somebody has emptied the place, the objects written since must not pass for a stranger's.
            await self._settings.bucket.put(IDENTITY, self._identity)
        store = await ArchiveStore.create(self._settings.bucket, self._settings.data_key, await self._read_origins())
        _check_owner(store, self._origins, self._owners)
        identity = msgspec.structs.replace(store.identity, owners={**store.identity.owners, **self._owners})
        self._identity = msgspec.json.encode(identity)
        if identity != store.identity:
            await store.bucket.put(IDENTITY, self._identity, replaces=True)
        return store

    async def ask_original(self) -> bool:
        """Return True if another deployment still writes to the archive. Raises Rejected if that has other data."""
        if (store := await ArchiveStore.open(self._settings.bucket, self._settings.data_key)) is None:
            return False
        _check_owner(store, await self._read_origins(), self._owners)
        return await has_writer(store)

    async def take_over(self, claim: str) -> None:
        """Make the archive disown all data without a claim. Raises Rejected if it has other data."""
        bucket = self._settings.bucket
        if (store := await ArchiveStore.open(bucket, self._settings.data_key)) is not None:
            _check_owner(store, await self._read_origins(), self._owners)
            if (mark := await read_replacement(bucket)) is None or mark.id != claim:
                await write_replacement(bucket, new_replacement(claim))

    async def _read_origins(self) -> dict[str, str]:
        self._origins = self._origins or {name: await _origin(node) for name, node in self._nodes.items()}
        return self._origins

    async def run(self) -> NoReturn:
        """Write while this process leads, and otherwise follow the writer's progress."""
        await self._node.cluster.hold.released.wait()
        while True:
            while not self.leads:
                await self._attempt("progress", self._ask_writer)
                await asyncio.sleep(_RETRY_S)
            self._failures.clear()
            async with background_tasks(self._write_for_ever()):
                while self.leads:
                    await asyncio.sleep(
                        max(limits.ARCHIVE_STEP_S, 10 * self._writer.listing_s if self._writer else 0)
                    )
                    await self._attempt("cuts", self._take_cut)
            self._pending.clear()
            self._failures.clear()

    async def announce_for_ever(self) -> NoReturn:
        """Call the `AFTER_ARCHIVE` hooks of the partitions that this process leads."""
        announced: dict[str, int] = {}
        hooks = [(node, hook) for node in self._node.colocated.values() if (hook := AFTER_ARCHIVE.of(node.service))]
        while True:
            await self._has_advanced.wait()
            self._has_advanced.clear()
            if self._progress.restorable:
                await self._settings.note_success(self._engine)
            for node, hook in hooks:
                for replica in node.local_replicas:
                    position = self._progress.restorable.get(replica.log_name, 0)
                    if replica.leads and position > announced.get(replica.log_name, 0):
                        with suppress(RopewalkError):
                            await hook(replica, position)
                            announced[replica.log_name] = position

    def _note_restorable(self, positions: Mapping[str, int]) -> None:
        self._progress.restorable = dict(positions)
        self._has_advanced.set()

    async def flush(self) -> None:
        """Wait until the archive can restore the present state, or warn that it can't."""
        began_s = self._now_s()
        try:
            async with asyncio.timeout(limits.ARCHIVE_WAIT_MAX_S):
                if self.leads:
                    await self._take_cut(is_needed=True)
                while self.leads and self._restorable_s < began_s:
                    await asyncio.sleep(_POLL_S)
                if self._progress.restorable:
                    await self._settings.note_success(self._engine)
        except (TimeoutError, RopewalkError) as error:
            LOG.warning(
                "The archive lacks the last %.0f s until a node runs again. %s", self.lag_s(), self._failure or error
            )

    async def _attempt(self, task: str, work: Callable[[], Awaitable[object]]) -> bool:
        """Run `work`, and return False if it fails. The first failure in a row is logged."""
        try:
            await work()
        except Exception as error:
            if task not in self._failures:
                LOG.warning(
                    "Archiving failed, and is retried: %s", error, exc_info=not isinstance(error, RopewalkError)
                )
            self._failures[task] = error
            return False
        self._failures.pop(task, None)
        return True

    async def _ask_writer(self) -> None:
        asked_s = self._now_s()
        for encoded in await self._node.cluster.notes(_TOPIC, b""):
            progress = msgspec.msgpack.decode(encoded, type=_Progress)
            self._restorable_s = asked_s - progress.lag_s
            self._settings.hold.archived.update(progress.positions)
            self._note_restorable(progress.restorable)
            kind = BucketUnusable if progress.is_unusable else NotAccepted
            self._failures = {"writer": kind(progress.failure)} if progress.failure else {}
            self._findings = dict(progress.findings)

    def _time_ns(self) -> int:
        """Return the time, rounded up to the microseconds in which users give it."""
        return -(-self._first.clock_ns() // 1_000) * 1_000

    async def _moment(self) -> Moment:
        began_ns = self._time_ns()
        cut = await complete_cut(self._node, pauses=False)
        time_ns = self._time_ns()
        # A process that is alone reads all its partitions at once.
        is_instant = self._node.cluster.switchboard is None
        return Moment(time_ns, cut, 0 if is_instant else max(0, time_ns - began_ns))

    async def _take_cut(self, *, is_needed: bool = False) -> Moment:
        """Take a cut, and queue it unless the archive has just got the same."""
        async with self._cutting:
            began_s, moment = self._now_s(), await self._moment()
        if self._writer is not None and not self._pending and not is_needed:
            last = moment_of(self._writer.last.head)
            if last.includes(moment) and moment.time_ns - last.time_ns < limits.ARCHIVE_IDLE_STEP_S * 10**9:
                self._advance(self._writer, began_s)
                return moment
        if len(self._pending) >= _PENDING_MOMENTS:
            del self._pending[::2]
        self._pending.append((began_s, moment))
        self._has_pending.set()
        return moment

    def _advance(self, writer: TimelineWriter, archived_s: float) -> None:
        self._archived_s = archived_s
        self._settings.hold.archived = {log: at.reached.position for log, at in writer.last.head.partitions.items()}
        if writer.base is not None:
            self._restorable_s = archived_s
            self._note_restorable(self._settings.hold.archived)

    async def _write_for_ever(self) -> NoReturn:
        while True:
            await self._attempt("steps", self._write)
            await asyncio.sleep(_RETRY_S)

    async def _write(self) -> None:
        """Find the timeline's end, and append to it until that fails."""
        await self._check_not_replaced()
        store = await self.open_store()
        now = await self._take_cut()
        was_archived = bool(self._settings.hold.archived)
        self._writer = writer = await TimelineWriter.open(
            self._node, store, now, self._stamper, keep_ns=self._settings.keep_ns, was_archived=was_archived
        )
        try:
            is_start = not self._settings.hold.archived
            if is_start and (warning := await replacement_warning(writer, was_archived=self._settings.has_worked)):
                self._note("replaced", warning)
            async with background_tasks(self._maintain(writer), self._watch(writer)):
                while True:
                    if not self._pending:
                        self._has_pending.clear()
                        await self._has_pending.wait()
                    await self._append(writer)
        finally:
            self._writer = None

    async def _check_not_replaced(self) -> None:
        try:
            await self._settings.check_not_replaced(self._engine)
            await self._settings.check_not_outdated(self._engine)
        except Replaced as error:
            self._on_replaced(error)
            raise

    async def _append(self, writer: TimelineWriter) -> None:
        taken = self._pending[:_STEP_MOMENTS]
        moments = [moment_of(writer.last.head)]
        for _, moment in taken:
            if moment.includes(moments[-1]):
                moments.append(moment)
        if moments[1:]:
            await writer.append(moments[1:], self._moment)
            self._failures.pop("steps", None)
        if moments[1:] or moments[0].includes(taken[-1][1]):
            self._advance(writer, taken[-1][0])
        done = {id(each) for each in taken}
        self._pending = [each for each in self._pending if id(each) not in done]

    async def _maintain(self, writer: TimelineWriter) -> NoReturn:
        """Write bases and prune, beside the steps. Raises NotAccepted if the bases have been deleted."""
        keep_ns, pause_s = self._settings.keep_ns, _RETRY_S
        prune_s = verify_s = self._now_s()
        while True:
            if writer.is_base_due:
                is_done = await self._attempt("bases", lambda: self._write_base(writer))
                pause_s = _RETRY_S if is_done else min(2 * pause_s, _BASE_RETRY_MAX_S)
            if writer.base is not None and self._now_s() >= verify_s:
                verify_s = self._now_s() + limits.ARCHIVE_IDLE_STEP_S
                if not await writer.timeline.bases():
                    raise NotAccepted(f"Timeline {writer.timeline.number} was deleted.")
            if writer.base is not None and self._now_s() >= prune_s:
                began_s, is_pruned = self._now_s(), await self._prune(writer)
                prune_s = began_s + min(_PRUNE_S if is_pruned else _PRUNE_RETRY_S, keep_ns / 4e9)
            await asyncio.sleep(pause_s)

    async def _prune(self, writer: TimelineWriter) -> bool:
        try:
            await prune(writer.timeline, now_ns=self._time_ns(), keep_ns=self._settings.keep_ns)
            await check_deletion(self._settings.bucket)
        except Exception as error:  # noqa: BLE001 - it is reported, and must not stop the steps
            self._note("pruning", f"The archive keeps expired and purged data. {sentence(error)}")
            return False
        self._note("pruning", "")
        return True

    async def _watch(self, writer: TimelineWriter) -> NoReturn:
        others = OtherWriters(writer)
        while True:
            # The steps and the pruning meet the same errors, and report them.
            with suppress(NotAccepted, OutcomeUnknown, BucketUnusable):
                await self._check_not_replaced()
            with suppress(RopewalkError):
                if await others.is_asked() or await others.poll(self._now_s()):
                    await self._take_cut(is_needed=True)
            warning = (
                f"Another deployment writes to the archive, in timeline {min(others.active, default=0)}. This one "
                f"has timeline {writer.timeline.number}. Run a trial copy without --archive, or with another place."
            )
            self._note("writers", warning if others.active else "")
            await asyncio.sleep(limits.ARCHIVE_WATCH_S)

    async def _write_base(self, writer: TimelineWriter) -> None:
        step, logs = writer.number + 1, writer.last.head.partitions.keys()
        began_ns = self._time_ns()
        async with open_backup(self._node) as backup:
            if absent := ", ".join(sorted(logs - backup.head.partitions.keys())):
                raise NotAccepted(f"No node leads {absent} now.")
            id_ = BaseId(max(self._time_ns(), writer.last.head.time_ns), step)
            base = await writer.upload_base(backup, id_)
        base = msgspec.structs.replace(base, uncertain_ns=max(0, id_.time_ns - began_ns))
        await self._take_cut(is_needed=True)
        while writer.number < step or not moment_of(writer.last.head).includes(moment_of(base.head)):
            await asyncio.sleep(_POLL_S)
        await writer.commit_base(base, id_)
        self._advance(writer, self._archived_s)


async def _origin(node: Node) -> str:
    """Return the checksum of a service's very first record. Restored and older data no longer has it."""
    with suppress(CannotResume):
        async with open_step(node, {}, [node.partitions[0].log_name]) as step, aclosing(step.frames()) as frames:
            async for frame in frames:
                if isinstance(frame, Records):
                    return checksum(frame.payloads[0]).hex()
    return ""


def _device_of(path: Path) -> int:
    return next(each for each in (path.absolute(), *path.absolute().parents) if each.exists()).stat().st_dev


def _check_owner(store: ArchiveStore, origins: Mapping[str, str], owners: Mapping[str, str]) -> None:
    known = store.identity.origins
    if known.keys().isdisjoint(origins):
        raise Rejected(
            f"{store.where} is the archive of {', '.join(known)}, not of {', '.join(origins)}. Use another place."
        )
    for name, origin in origins.items():
        if origin and known.get(name, origin) != origin:
            other_cause = "" if known[name] else ", or has its data from before a restore or split"
            raise Rejected(
                f"{store.where} has other data of {name}: this node began empty{other_cause}. Check the folder or "
                "URL in --engine. If that data is lost, run `ropewalk restore` into a new folder or namespace. To "
                "start over, archive to another place."
            )
        # A common first record proves more: copies of data of 0.9.0 get different identities.
        is_related = bool(origin) and known.get(name) == origin
        if name in owners and store.identity.owners.get(name, owners[name]) != owners[name] and not is_related:
            raise Rejected(
                f"{store.where} has other data of {name}. To get that data back, run `ropewalk restore` into a new "
                "folder or namespace. To go on with this data, archive to another place."
            )
