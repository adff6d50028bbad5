"""The reader of all services that a process runs: an online backup, and then steps with the records since.

    snapshots   bank/0  S ─ ─ ─ ┊         A partition is backed up as its newest snapshot, plus the log records
                bank/1     S ─ ─┊─ ─      after it, up to a cut through all partitions. Services that exchange
                chains/0  S ─ ─ ┊ ─       messages with them are in the same cut.
                               cut

So a backup costs the service as much as an ordinary snapshot, and `runtime.backups.restore` needs no service code.
A service with a blob store adds the blobs that its state references (`BACKUP_BLOBS`).

A step (`open_step`) goes from one cut to a later one. It pauses no leader and forces no snapshot, so the archive and
SQL mirrors take several a second.

Promise:    a backup is a consistent state that includes everything acknowledged before it was requested. It has
            every log that a split has begun to fill by then.
Checked by: tests/runtime/backups/test_backup.py, test_steps.py, tests/storage/nats/test_backup.py
"""

import asyncio
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, suppress
from functools import cache, partial
from importlib.metadata import version
from typing import Final, NamedTuple, cast

import msgspec

from ropewalk.core import chain
from ropewalk.core.chain import Position
from ropewalk.core.consistent_cut import Reached, check_cut, missing_logs
from ropewalk.core.partitioning import count_of
from ropewalk.core.schema_fingerprint import has_class
from ropewalk.errors import Damaged, NotAccepted, Rejected, RopewalkError, sentence
from ropewalk.host.system import now_ns
from ropewalk.runtime.calls.placed_partition import PlacedPartition
from ropewalk.runtime.cluster.backup_sources import RemotePart, StoredPart
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.extensions import BACKUP_BLOBS, BACKUP_OMITS, IS_APP
from ropewalk.storage.blobs.port import BlobRef, BlobStore
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.transfer.backup_format import (
    FORMAT,
    FORMAT_WITH_BLOBS,
    PIECE_BYTES,
    Broken,
    Content,
    End,
    Frame,
    FrameWriter,
    Head,
    Part,
    PartitionAt,
    Piece,
    SnapshotsRequest,
    StepRequest,
)

_POLL_S: Final = 0.05
"""How often a waiting step looks for new records."""


class CannotResume(Rejected):
    """A log does not continue from a reader's position. `reason` is "trimmed", or "diverged" for another history."""

    def __init__(self, message: str, *, reason: str = "diverged") -> None:
        super().__init__(message)
        self.reason = reason


class BackupBlobs(NamedTuple):
    """A service's blob store, and a function that lists the blobs which its newest state references.

    Their keys name them in error messages.
    """

    store: BlobStore
    referenced: Callable[[], Awaitable[Mapping[str, BlobRef]]]


class ReferencedBlob(NamedTuple):
    """A file of a blob store that a service's state references."""

    name: str
    ref: BlobRef
    store: BlobStore

    async def pieces(self) -> AsyncIterator[bytes]:
        """Yield the file's content. Raises Damaged if it can't be read."""
        try:
            with await self.store.open(self.ref) as reader:
                start = 0
                while start < self.ref.size:
                    stop = min(await reader.ready(start), start + PIECE_BYTES)
                    yield await reader.read(start, stop)
                    start = stop
        except RopewalkError as error:
            raise Damaged(
                f"{self.name} can't be read. {sentence(error)} If it is lost, replace or remove it."
            ) from error


@asynccontextmanager
async def open_backup(node: Node) -> AsyncIterator[Backup]:
    """Take a consistent cut of all partitions, and pin its data until the block ends.

    Raises NotAccepted if a partition has stopped, or has no leader now, and Rejected if it would lack blobs.
    """
    cluster = node.cluster
    _check_blobs_are_registered(node)
    async with AsyncExitStack() as stack:
        sources: dict[str, StoredPart | RemotePart] = {}
        referenced = stack.enter_context(pinned_blobs(node))
        # A dormant log may have no replica yet. The cut shows whether it is needed.
        logs = cluster.handles.keys() - _dormant_logs(node)
        while True:
            for log in [each for each in cluster.handles if each in logs and each not in sources]:
                sources[log] = await stack.enter_async_context(cluster.backups.pinned(log))
            # Listed on both sides of the cut, since references come and go meanwhile.
            blobs = await referenced()
            # The cut has all writes from before it began, but may lack later ones.
            time_ns = now_ns()
            cut = await complete_cut(node)
            if (logs := set(cut)) <= sources.keys():
                break
        blobs |= await referenced()
        check_cut(cut)
        bases = {log: await source.base(cut[log].position) for log, source in sources.items() if log in cut}
        head = await _with_console(node, _head(node, bases, cut, time_ns, blobs=len(blobs)))
        yield Backup(await _with_keys(node, head), sources, list(blobs.values()))


@asynccontextmanager
async def open_step(
    node: Node,
    since: Mapping[str, tuple[int, bytes]],
    logs: Collection[str] | None = None,
    wait_s: float = 0.0,
    *,
    through: Mapping[str, Reached] | None = None,
) -> AsyncIterator[Backup]:
    """Read the records after `since` (see `positions_of`), up to a new causally closed cut or the cut `through`.

    It has all logs, or only `logs`, and waits up to `wait_s` for a record in one of them. A split's new logs are
    added to a service in `since`, after their parents. Raises CannotResume if the reader must begin again with a
    backup, and NotAccepted if a partition has no leader now.
    """
    cluster = node.cluster
    if (named := {*since, *(logs or ())}) - cluster.handles.keys():
        await _discover_logs(node)
    if unknown := sorted(named - cluster.handles.keys()):
        raise CannotResume(f"This node has no log {', '.join(unknown)}.")
    starts_in = partial(_starts, node, since, logs)
    cut, time_ns = through or await _cut_after(node, starts_in, wait_s), now_ns()
    starts = starts_in(cut)
    async with AsyncExitStack() as stack:
        sources = {}
        for log in _changed(starts, cut):
            sources[log] = await stack.enter_async_context(cluster.backups.pinned(log, is_step=True))
            if (reason := await sources[log].continuity(starts[log], cut[log].position)) != "continues":
                problem = "was trimmed past" if reason == "trimmed" else "has another history at"
                raise CannotResume(f"{log} {problem} position {starts[log].position}.", reason=reason)
        bases = {log: start.position for log, start in starts.items()}
        yield Backup(_head(node, bases, cut, time_ns, is_step=True), sources)


@asynccontextmanager
async def open_step_or_backup(node: Node, step: StepRequest | None) -> AsyncIterator[Backup]:
    """Open a step. Without one, or if the logs don't continue there, open a backup."""
    async with AsyncExitStack() as kept:
        opening = open_backup(node) if step is None else open_step(node, step.since, step.logs, step.wait_s)
        try:
            backup = await kept.enter_async_context(opening)
        except CannotResume as error:
            backup = await kept.enter_async_context(open_backup(node))
            backup.head = msgspec.structs.replace(backup.head, restart=error.reason)
        yield backup


@asynccontextmanager
async def open_snapshots(node: Node, request: SnapshotsRequest) -> AsyncIterator[Backup]:
    """Open the part of a backup that a system's SQL mirror needs. Other services write no snapshot for it.

    The header's `restart` says why the logs don't continue from the request's positions, if they don't.
    """
    restart = ""
    async with AsyncExitStack() as kept:
        if request.since:
            try:
                step = await kept.enter_async_context(open_step(node, request.since, list(request.since)))
            except CannotResume as error:
                restart = error.reason
            else:
                if all(at.base == at.reached.position for at in step.head.partitions.values()):
                    yield step
                    return
        sources = {}
        for log, handle in list(node.cluster.handles.items()):
            if cast(PlacedPartition, handle).identity.service in request.services:
                sources[log] = await kept.enter_async_context(node.cluster.backups.pinned(log))
        cut = await complete_cut(node)
        time_ns = now_ns()
        check_cut(cut)
        bases = {log: await source.base(cut[log].position) for log, source in sources.items() if log in cut}
        head = msgspec.structs.replace(_head(node, bases, cut, time_ns), restart=restart)
        yield Backup(head, sources, omit=request.omit)


async def complete_cut(node: Node, *, pauses: bool = True) -> Mapping[str, Reached]:
    """Return a `Cluster.cut` that has no `missing_logs`, even if this node has not heard of a split yet."""
    cluster = node.cluster
    while True:
        count = len(cluster.handles)
        try:
            cut = await cluster.cut(pauses=pauses)
            if missing := ", ".join(missing_logs(cut) or cut.keys() - cluster.handles.keys()):
                raise NotAccepted(f"A split is still creating {missing}. See /health.", retry_after_s=1.0)
        except NotAccepted:
            with suppress(RopewalkError):
                await _discover_logs(node)
            if len(cluster.handles) == count:
                raise
        else:
            return cut


def _dormant_logs(node: Node) -> set[str]:
    return {log.log_name for each in _with_companions(node) for log in each.partitions[count_of(each.partitioning) :]}


async def _discover_logs(node: Node) -> None:
    for each in _with_companions(node):
        await each.refresh_topology()


def _starts(
    node: Node, since: Mapping[str, tuple[int, bytes]], logs: Collection[str] | None, cut: Mapping[str, Reached]
) -> dict[str, chain.Head]:
    """Return the position after which each log of a step begins."""
    if absent := ", ".join(sorted({*since, *(logs or ())} - cut.keys())):
        raise NotAccepted(f"No node leads {absent} now.", retry_after_s=1.0)
    places = {log: cast(PlacedPartition, each).identity for log, each in node.cluster.handles.items()}
    followed = {places[log].service for log in since}
    added = [log for log in cut if (at := places[log]).service in followed and at.partition >= at.partitions]
    ordered = sorted(cut if logs is None else [*logs, *added], key=lambda log: places[log].partition)
    return {log: chain.Head._make(since.get(log, chain.Head())) for log in ordered}


async def _cut_after(
    node: Node, starts_in: Callable[[Mapping[str, Reached]], Mapping[str, chain.Head]], wait_s: float
) -> Mapping[str, Reached]:
    now_s = asyncio.get_running_loop().time
    ends_s = now_s() + wait_s
    while not _changed(starts_in(cut := await complete_cut(node, pauses=False)), cut) and now_s() < ends_s:
        await asyncio.sleep(_POLL_S)
    if any(cut[log].position < start.position for log, start in starts_in(cut).items()):
        # A deposed leader may have answered. A pause proves who leads.
        return await complete_cut(node)
    return cut


def _changed(starts: Mapping[str, chain.Head], cut: Mapping[str, Reached]) -> list[str]:
    return [log for log, start in starts.items() if start != (cut[log].position, cut[log].checksum)]


def _head(
    node: Node,
    bases: Mapping[str, Position],
    cut: Mapping[str, Reached],
    time_ns: int,
    *,
    blobs: int = 0,
    is_step: bool = False,
) -> Head:
    parts = {}
    for log, base in bases.items():
        at = cast(PlacedPartition, node.cluster.handles[log]).identity
        parts[log] = PartitionAt(at.service, at.partition, at.partitions, base, cut[log])
    omitted = tuple(name for each in _with_companions(node) for name in BACKUP_OMITS.of(each.service))
    format_ = FORMAT_WITH_BLOBS if blobs else FORMAT
    apps = tuple(each.name for each in _with_companions(node) if IS_APP.of(each.service))
    head = Head(format_, _release(), time_ns, node.name, parts, _access_of(node), blobs, omitted, is_step, apps=apps)
    return msgspec.structs.replace(head, identities=node.cluster.identities, is_held=node.cluster.hold.is_held)


async def _with_console(node: Node, head: Head) -> Head:
    """Add the console's part to a header. A console that is down must not prevent a backup."""
    if (export := node.cluster.export_console) is None:
        return head
    try:
        return msgspec.structs.replace(head, console=await export())
    except RopewalkError:
        return msgspec.structs.replace(head, omitted=(*head.omitted, "the console's users and actions"))


async def _with_keys(node: Node, head: Head) -> Head:
    """Add the API keys to a header. A key store that is down must not prevent a backup."""
    if (export := node.cluster.export_keys) is None:
        return head
    try:
        return msgspec.structs.replace(head, keys=await export(is_newest=True))
    except RopewalkError:
        return msgspec.structs.replace(head, omitted=(*head.omitted, "the API keys and grants"))


@cache
def _release() -> str:
    return version("ropewalk")


@contextmanager
def pinned_blobs(node: Node) -> Iterator[Callable[[], Awaitable[dict[str, ReferencedBlob]]]]:
    """Pin the blob stores until the block ends, and yield a function that lists the referenced files by address."""
    with ExitStack() as stack:
        pins = [pin(each) for each in _with_companions(node) if (pin := BACKUP_BLOBS.of(each.service))]
        yield partial(_referenced, [stack.enter_context(pin) for pin in pins])


def _check_blobs_are_registered(node: Node) -> None:
    if has_blob_store(node):
        return
    for service in (each.service for each in _with_companions(node)):
        if service.types and not BACKUP_OMITS.of(service) and has_class(service.types.value, BlobRef):
            raise Rejected(
                f"The values of {service.name} refer to blobs, which a backup would lack. Register them with "
                "BACKUP_BLOBS. If you back them up yourself, name them in BACKUP_OMITS."
            )


def has_blob_store(node: Node) -> bool:
    """Return True if a backup of the node can have blobs."""
    return any(BACKUP_BLOBS.of(each.service) for each in _with_companions(node))


def _with_companions(node: Node) -> list[Node]:
    """Return all services that run together with one."""
    while node.parent is not None:
        node = node.parent
    nodes = [*node.siblings] or [node]
    for each in nodes:
        nodes += [companion for companion in each.companions.values() if companion not in nodes]
    return nodes


async def _referenced(stores: Sequence[BackupBlobs]) -> dict[str, ReferencedBlob]:
    return {
        ref.address: ReferencedBlob(name, ref, each.store)
        for each in stores
        for name, ref in (await each.referenced()).items()
    }


def _access_of(node: Node) -> str:
    if node.access is None:
        return node.cluster.stored_access
    return "secured"


class Backup:
    """A backup or step in progress: its header, and the source of each partition. See `open_backup`."""

    def __init__(
        self,
        head: Head,
        storages: Mapping[str, Storage | StoredPart | RemotePart],
        blobs: Sequence[ReferencedBlob] = (),
        *,
        omit: frozenset[bytes] = frozenset(),
    ) -> None:
        self._omit = omit
        self.blobs = blobs
        self.head = head
        self._sources = {
            log: each if isinstance(each, StoredPart | RemotePart) else StoredPart(log, each)
            for log, each in storages.items()
        }

    async def pieces(self, *, is_over: Callable[[], bool] = lambda: False) -> AsyncIterator[bytes]:
        """Yield the encoded backup in chunks.

        An error, or `is_over` becoming true, ends it with a `Broken` frame.
        """
        writer = FrameWriter()
        try:
            async for frame in self.frames():
                if is_over():
                    yield writer.encode(Broken("The node was shutting down."))
                    return
                # Not in a thread: a piece takes a millisecond, and beside a busy loop a thread may wait a second.
                yield writer.encode(frame)
                await asyncio.sleep(0)
        except RopewalkError as error:
            yield writer.encode(Broken(str(error)))

    async def frames(self) -> AsyncGenerator[Frame]:
        """Yield the frames of the backup. Raises Damaged if stored data is corrupt."""
        yield self.head
        # First, so that no service starts from a restore that was cut off among them.
        for blob in self.blobs:
            yield Content(blob.ref.address, blob.ref.size)
            async for piece in blob.pieces():
                yield Piece(piece)
        for log in self.head.partitions:
            yield Part(log)
            async for frame in self.frames_of(log, omit=self._omit):
                yield frame
        yield End()

    async def frames_of(self, log: str, *, omit: frozenset[bytes] = frozenset()) -> AsyncIterator[Frame]:
        """Yield one partition's frames. Checkpoint files whose checksum is in `omit` may be left out."""
        if (source := self._sources.get(log)) is not None:
            at = self.head.partitions[log]
            async for frame in source.frames(at.base, at.reached.position, omit):
                yield frame
