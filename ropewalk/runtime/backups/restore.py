"""Restoring a backup into an empty engine, either as it was or with a service split into more partitions.

    backup ──► the same records at the same positions               no service code is needed, and nothing is run
           ──► temporary copy ──► messages delivered ──► divided by key ──► as above

Tokens, fencing tokens and the replies to retried requests stay valid. After a split, that holds for the partitions
that keep their number (`ropewalk.runtime.replicas.repartition`).

Promise:    what is restored is what the backup holds; no service starts from a restore that was cut off.
Checked by: tests/runtime/backups/test_backup.py, test_restore_divided.py
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, TypeVar

import msgspec

from ropewalk.core.chain import START, Position
from ropewalk.core.consistent_cut import Reached, check_cut
from ropewalk.core.mailbox import MailCounts
from ropewalk.core.partitioning import log_name
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.retry_loops import retry
from ropewalk.runtime.backups.backup import Backup
from ropewalk.runtime.node.node import open_nodes
from ropewalk.runtime.replicas.partition_count import adopting
from ropewalk.runtime.replicas.repartition import (
    check_divides,
    draining,
    release_locks,
    split_together,
    was_split_online,
)
from ropewalk.runtime.replicas.stored_companions import with_stored_companions
from ropewalk.runtime.service.extensions import ADDED_LEADER_TASKS, LEADER_TASK, MAY_BEGIN_EMPTY, PROCESS_TASK, extend
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.service import Service
from ropewalk.storage.blobs.files import FileBlobs
from ropewalk.storage.local.identity import (
    DataIdentity,
    DataRecord,
    ServiceRecord,
    located,
    new_id,
    register_of,
    update_record,
)
from ropewalk.storage.local.roster import LeasingEngine
from ropewalk.storage.local.sqlite import SqliteEngine, open_folder
from ropewalk.storage.ports.engine import Engine, InspectableEngine, Storage
from ropewalk.storage.ports.log import BulkLog
from ropewalk.storage.ports.snapshots import copy_snapshot, read_stored
from ropewalk.storage.transfer.backup_format import (
    Content,
    End,
    Frame,
    Head,
    Part,
    PartitionAt,
    Piece,
    Records,
    read_frames,
)

F = TypeVar("F", bound=Frame)

Prepare = Callable[[Engine, Head], Awaitable[None]]
"""A hook that runs once the engine is known to be empty, before any data is written to it."""

_DELIVER_S: Final = 60.0
_LOOK_S: Final = 0.02

_UPLOAD_S: Final = 15.0
"""How long a failed upload to the engine is retried. Its servers may have to elect a leader."""

_UPLOAD_AGAIN_S: Final = 1.0

_READ_BYTES: Final = 1_048_576


async def settled(_: Mapping[str, ServiceHandle]) -> None:
    """Do nothing. This is the default `settle` hook: most services need no preparation for a split."""


async def read_backup(file: Path) -> AsyncGenerator[Frame]:
    """Yield the frames of a backup file. Raises Damaged, with the offset, if it is truncated or corrupt."""
    with file.open("rb") as opened:
        for frame in read_frames(iter(partial(opened.read, _READ_BYTES), b""), where=str(file)):
            yield frame


async def restore(
    frames: AsyncIterator[Frame],
    engine: Engine,
    *,
    on_part: Callable[[str], None],
    prepare: Prepare | None = None,
    folder: Path | None = None,
    on_blob: Callable[[], None] = lambda: None,
) -> Head:
    """Restore a backup into an empty engine, and return the backup's header.

    `on_part` is called with the name of each restored log. Raises Rejected if the engine is not empty. Raises Damaged
    if the backup is corrupt: discard the engine then, since no service starts from it.

    The files of a blob store go into the engine's local `folder`, which a SQLite engine knows itself.
    """
    head = await _head(frames)
    folder = _blob_folder(head, engine, folder)
    await _fill(head, frames, engine, on_part=on_part, prepare=prepare, folder=folder, on_blob=on_blob)
    return head


async def _head(frames: AsyncIterator[Frame]) -> Head:
    head = await anext(frames, None)
    if not isinstance(head, Head):
        raise Damaged("The backup has no header.")
    if head.is_step:
        raise Rejected("This file has only the records since an earlier backup. Restore a full backup.")
    check_cut({log: at.reached for log, at in head.partitions.items()})
    return head


def _blob_folder(head: Head, engine: Engine, folder: Path | None) -> Path | None:
    folder = engine.folder if isinstance(engine, SqliteEngine) else folder
    if head.blobs and folder is None:
        raise Rejected(f"The backup has {head.blobs:,} blobs. Restore it into an engine with a local folder.")
    if head.blobs and isinstance(engine, LeasingEngine) and engine.is_ephemeral:
        raise Rejected(f"The backup has {head.blobs:,} blobs, which need a lasting folder. Leave out ephemeral=on.")
    return folder


async def _fill(
    head: Head,
    frames: AsyncIterator[Frame],
    engine: Engine,
    *,
    on_part: Callable[[str], None],
    prepare: Prepare | None = None,
    folder: Path | None = None,
    on_blob: Callable[[], None] = lambda: None,
) -> None:
    storages = await _open_empty(head, engine)
    if (register := register_of(engine)) is not None:
        await update_record(register, lambda record: _with_identities(located(record, register), head))
    if prepare is not None:
        await prepare(engine, head)
    # Before anything else: a log that begins behind its snapshot can't be opened until that is there.
    for log, storage in storages.items():
        if storage.archive is not None:
            # The log is empty, so any checkpoints are those of a deleted log.
            await storage.archive.drop(through=(await storage.archive.catalog()).newest)
        if head.partitions[log].base != START:
            await storage.log.skip(through=head.partitions[log].base)
    incoming = _Incoming(frames)
    if head.blobs and folder is not None:
        blobs = FileBlobs(folder / "blobs")
        for _ in range(head.blobs):
            content = await incoming.take(Content)
            if (await blobs.put(incoming.pieces(content.size), bytes_max=content.size)).address != content.name:
                raise Damaged(f"Blob {content.name} of the backup is damaged.")
            on_blob()
    for _ in storages:
        log = (await incoming.take(Part)).log
        await _restore_part(incoming, storages[log], head.partitions[log])
        on_part(log)
    await incoming.take(End)


def _with_identities(record: DataRecord, head: Head) -> DataRecord:
    """Return a record with a backup's services, each on a new branch. One of 0.9.0 has no identities yet."""
    services = dict(record.services)
    for name in {at.service for at in head.partitions.values()}:
        id_ = head.identities[name].id if name in head.identities else new_id()
        services[name] = ServiceRecord(DataIdentity(id_, new_id()))
    return msgspec.structs.replace(record, services=services)


async def restore_divided(
    frames: AsyncIterator[Frame],
    engine: Engine,
    service: Service,
    *,
    partitions: int,
    on_part: Callable[[str], None],
    after: Service | None = None,
    settle: Callable[[Mapping[str, ServiceHandle]], Awaitable[None]] = settled,
    prepare: Prepare | None = None,
    folder: Path | None = None,
    on_blob: Callable[[], None] = lambda: None,
) -> Head:
    """Restore as `restore` does, with one service of the backup split into `partitions`.

    Its companions stay as they are, or become those of `after`, the service that will run afterwards. `settle` gets
    all services by name, while they still have their old partitions.

    The data is written twice to the system's temporary folder. Raises Rejected if the service can't be split that
    way, or the backup holds services other than it and its companions.
    """
    head = await _head(frames)
    folder = _blob_folder(head, engine, folder)
    services = _as_backed_up(service, head)
    check_divides(services, partitions=partitions)
    # Blobs belong to no partition, so they go straight to their folder.
    await _check_unused(head, engine)
    with TemporaryDirectory(prefix="ropewalk-restore-") as scratch:
        async with open_folder(Path(scratch, "whole")) as whole:
            await _fill(head, frames, whole, on_part=lambda _: None, folder=folder, on_blob=on_blob)
        await _deliver_all(services, SqliteEngine(Path(scratch, "whole")), settle)
        async with open_folder(Path(scratch, "whole")) as whole, open_folder(Path(scratch, "divided")) as divided:
            await split_together(
                services,
                whole,
                divided,
                partitions=partitions,
                on_part=lambda _: None,
                after=after,
            )
            backup = await _backup_of(divided, head)
            async with aclosing(backup.frames()) as again:
                restored = await restore(again, engine, on_part=on_part, prepare=prepare)
    return msgspec.structs.replace(restored, blobs=head.blobs)


def _as_backed_up(service: Service, head: Head) -> list[Service]:
    """Return a service and its companions, each with its partition count from the backup."""
    for at in head.partitions.values():
        if at.reached.logs and at.service == service.name:
            raise was_split_online(at.service)
    held = {at.service: at.partitions for at in head.partitions.values()}
    [service] = with_stored_companions([adopting(service, held.get(service.name, 0))], held)
    together = {each.name: each for each in service.together()}
    added = {name: each.partitions for name, each in together.items() if MAY_BEGIN_EMPTY.of(each)}
    if set(added | held) != set(together):
        raise Rejected(
            f"The backup has {', '.join(sorted(held))}, but the program has {', '.join(sorted(together))}. "
            "To divide one of them, name the service that has all others as companions."
        )
    held = added | held
    if service.partitions != held[service.name] and len(together) > 1:
        # What runs beside it was made for that number, and would send messages to where nobody expects them.
        raise Rejected(
            f"{service.name} has {held[service.name]} partitions in the backup, but {service.partitions} "
            "in the program. Use the old program. Change its number of partitions after the restore."
        )
    # Each runs without companions and background tasks, which would need them, or reach the outside.
    idle = LEADER_TASK.to(None), ADDED_LEADER_TASKS.to(()), PROCESS_TASK.to(None)
    return [
        extend(msgspec.structs.replace(each, partitions=held[name], followers=()), *idle)
        for name, each in together.items()
    ]


async def _deliver_all(
    services: Sequence[Service], engine: Engine, settle: Callable[[Mapping[str, ServiceHandle]], Awaitable[None]]
) -> None:
    """Run services until all messages are delivered, then close the engine. No timer fires meanwhile."""
    async with open_nodes([*map(draining, services)], engine, clock_ns=lambda: 0) as nodes:
        await settle(nodes)
        partitions = [leader for node in nodes.values() for leader in node.replicas]
        with suppress(TimeoutError):
            async with asyncio.timeout(_DELIVER_S):
                await release_locks(partitions)
                while any(each.partition.mailbox.waiting for each in partitions):
                    await asyncio.sleep(_LOOK_S)
        if waiting := [each.log_name for each in partitions if each.partition.mailbox.waiting]:
            raise Rejected(
                f"Messages from {', '.join(waiting)} are not accepted by their receivers. Restore the service "
                "without more partitions, and read its log."
            )


async def _backup_of(engine: SqliteEngine, head: Head) -> Backup:
    """Return a backup of just-split services: one snapshot per partition, and no records after it."""
    kept = Counter(service for service, _ in engine.partitions())
    # Job queues that were split off don't count among the partitions that their service was created with.
    created = {**kept, **{at.service: at.partitions for at in head.partitions.values() if at.reached.logs}}
    parts, storages = {}, {}
    for service, partition in engine.partitions():
        log = log_name(service, partition)
        storages[log] = await engine.open(service, partition)
        [position] = await storages[log].snapshots.positions()
        reached = Reached(position, MailCounts({}, {}, {}))
        parts[log] = PartitionAt(service, partition, created[service], position, reached)
    return Backup(msgspec.structs.replace(head, partitions=parts, blobs=0), storages)


async def _check_unused(head: Head, engine: Engine) -> None:
    """Raise Rejected if the engine reports data, without opening a log."""
    if isinstance(engine, SqliteEngine) and (kept := engine.partitions()):
        raise _not_empty({service for service, _ in kept})
    if isinstance(engine, InspectableEngine):
        # Opening a log would join its nodes, and keep them from trimming it.
        for at in head.partitions.values():
            if await engine.has_records(at.service, at.partition):
                raise _not_empty([at.service])


async def _open_empty(head: Head, engine: Engine) -> Mapping[str, Storage]:
    """Open the storage of each partition. Raises Rejected if any of them already has data."""
    await _check_unused(head, engine)
    storages = {}
    # The first partitions of all services first, so that no others are made beside what is there.
    for log, at in sorted(head.partitions.items(), key=lambda part: part[1].partition):
        storages[log] = await engine.open(at.service, at.partition)
        if await storages[log].log.last() != START or await storages[log].snapshots.positions():
            raise _not_empty([at.service])
    return storages


def _not_empty(services: Sequence[str] | set[str]) -> Rejected:
    return Rejected(
        f"The engine already has data of {', '.join(sorted(services))}. Nothing was changed. Restore "
        "into an empty engine: a new folder, or on a server a new namespace=NAME in the URL."
    )


async def _restore_part(incoming: _Incoming, storage: Storage, at: PartitionAt) -> None:
    position = at.base
    while position < at.reached.position:
        payloads = await incoming.records(at.reached.position - position)
        if isinstance(storage.log, BulkLog):
            # An fsync for each record would take as long as the original writes did.
            position = Position(position + len(payloads))
            await _stored_at(position, storage.log.extend(payloads))
            continue
        for payload in payloads:
            position = Position(position + 1)
            await _stored_at(position, storage.log.append(payload))
    storage.mark.write(position, at.reached.results)
    if at.base == START:
        return  # The partition is younger than an archive's checkpoint, and has its whole log.
    await copy_snapshot(incoming, at.base, storage.snapshots, storage.shelf, reuses_blobs=False)
    if storage.archive is not None:
        upload = partial(
            storage.archive.upload, at.base, *await read_stored(storage.snapshots, at.base), storage.shelf
        )
        await retry(upload, pause_s=_UPLOAD_AGAIN_S, within_s=_UPLOAD_S)


async def _stored_at(position: Position, append: Awaitable[Position]) -> None:
    """Await an append. Raises NotAccepted unless it is known to end at `position`."""
    try:
        appended = await append
    except OutcomeUnknown as error:
        raise NotAccepted(f"The record at position {position} may or may not be restored: {error}") from error
    if appended != position:
        raise NotAccepted(
            f"The record at position {position} was stored at position {appended}. Another process writes there."
        )


class _Incoming:
    """A `SnapshotSource` over a backup's frames. It must be read in the order of the file."""

    def __init__(self, frames: AsyncIterator[Frame]) -> None:
        self._frames = frames

    async def take(self, kind: type[F]) -> F:
        """Return the next frame. Raises Damaged if it is not of that kind."""
        frame = await anext(self._frames, None)
        if not isinstance(frame, kind):
            raise Damaged(f"The backup has {type(frame).__name__} where {kind.__name__} should be.")
        return frame

    async def positions(self) -> Sequence[Position]:
        """Return an empty sequence, since the backup's header gives the snapshot's position."""
        return ()

    async def read(self, position: Position) -> bytes:
        """Return the current partition's snapshot."""
        del position
        return await self._content("")

    async def blob(self, name: str) -> bytes:
        """Return the next blob."""
        return await self._content(name)

    async def _content(self, name: str) -> bytes:
        begins = await self.take(Content)
        if begins.name != name:
            raise Damaged(f"The backup has blob {begins.name!r} where {name!r} should be.")
        return b"".join([piece async for piece in self.pieces(begins.size)])

    async def records(self, remaining: int) -> list[bytes]:
        """Return about a megabyte of a log's `remaining` records. An archive's frames may have one each."""
        payloads: list[bytes] = []
        size = 0
        while len(payloads) < remaining and size < _READ_BYTES:
            more = (await self.take(Records)).payloads
            payloads += more
            size += sum(map(len, more))
        return payloads

    async def pieces(self, size: int) -> AsyncIterator[bytes]:
        """Yield the next pieces, until they have `size` bytes."""
        while size > 0:
            piece = (await self.take(Piece)).content
            size -= len(piece)
            yield piece
