"""Appends a node's steps and bases to the timeline that its logs continue, or to a new one.

Promise:    a step or base is stored only after all that it references, and only in a timeline with its history.
Checked by: tests/runtime/archive/test_archive.py
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, Self, cast

import msgspec
from msgspec.structs import replace

from ropewalk.core.codec import checksum
from ropewalk.errors import Damaged, NotAccepted, RopewalkError
from ropewalk.runtime.archive.layout import (
    CHUNK_BYTES,
    Base,
    BaseId,
    File,
    Moment,
    Run,
    Step,
    format_time,
    moment_of,
)
from ropewalk.runtime.archive.outdated_data import Stamper
from ropewalk.runtime.archive.store import ArchiveStore, Timeline, compute
from ropewalk.runtime.backups.backup import (
    Backup,
    CannotResume,
    ReferencedBlob,
    has_blob_store,
    open_step,
    pinned_blobs,
)
from ropewalk.runtime.calls.placed_partition import PlacedPartition
from ropewalk.runtime.node.node import Node
from ropewalk.storage.ports.snapshots import blobs_of
from ropewalk.storage.transfer.backup_format import PIECE_BYTES, Content, Frame, Piece, Records, positions_of

LOG = logging.getLogger("ropewalk")

CLOCK_JUMP_NS: Final = 3_600 * 10**9
"""A clock that is set back by more than this begins a new timeline."""

CAUSES: Final = {
    "new": "archiving began",
    "gap": "a gap: the log was trimmed before the archive had it",
    "diverged": "the data was restored, split or replaced",
    "displaced": "a copy of the data took over the earlier timeline",
    "damaged": "the end of an earlier timeline is damaged",
    "retention": "the retention period was shortened",
    "clock": "the clock was set back",
}
"""Why a timeline begins."""

_BASE_RECORDS: Final = 50_000
_BASE_BYTES: Final = 256 * 1_048_576
_BASE_STEPS: Final = 7_200
BASE_NS: Final = 86_400 * 10**9
"""A base is due after any of these. They bound the work of a restore, and how long deleted data stays."""

_OMITTED_MAX: Final = 20_000
"""The most checksums that fit into a request to another node."""


class TimelineWriter:
    """The end of a timeline: `last` is its step number `number`, and `base` its newest base."""

    _keys = b""
    """The API keys that a step of this writer has stored last."""

    def __init__(self, node: Node, timeline: Timeline, number: int, last: Step, stamper: Stamper) -> None:
        self._stamper = stamper
        self._node, self.timeline, self.number, self.last = node, timeline, number, last
        self.base: Base | None = None
        self.listing_s = 0.0
        """How long the last step took to list the referenced blobs."""
        self._base_step = self._bytes_since_base = self._base_bytes = 0
        self._blobs: set[str] = set()
        """The addresses of the blobs that the next step need not upload."""

    @classmethod
    async def open(
        cls,
        node: Node,
        store: ArchiveStore,
        now: Moment,
        stamper: Stamper,
        *,
        keep_ns: int,
        was_archived: bool = False,
    ) -> Self:
        """Continue the newest timeline that has this node's history, or begin one at the moment `now`.

        `was_archived` says that the archive has had this history since the node started.
        """
        timelines, causes = await store.timelines(), []
        for timeline in reversed(timelines):
            if (number := await timeline.last_step()) is None:
                continue
            try:
                last = await timeline.step(number)
                if last.head.time_ns > now.time_ns + CLOCK_JUMP_NS:
                    causes.append("clock")
                    continue
                async with open_step(node, positions_of(last.head)):
                    writer = cls(node, timeline, number, replace(last, keep_ns=keep_ns), stamper)
                if keep_ns < last.keep_ns:
                    # This may be a restored copy, which must not prune the history of its original.
                    causes.append("retention")
                    continue
                await writer._load_base()
            except CannotResume as error:
                is_gap = error.reason == "trimmed" and not _was_split_offline(node, last)
                causes.append("gap" if is_gap else "displaced" if was_archived else "diverged")
            except Damaged as error:
                LOG.warning("%s", error)
                causes.append("damaged")
            else:
                return writer
        timeline = Timeline(store, timelines[-1].number + 1 if timelines else 1)
        here = {log: (at.position, at.checksum) for log, at in now.cut.items()}
        async with open_step(node, here, through=now.cut) as empty:
            first = Step(replace(empty.head, time_ns=now.time_ns), causes[0] if causes else "new", keep_ns)
        writer = cls(node, timeline, -1, first, stamper)
        await writer._commit(first)
        await writer._load_base()
        if causes:
            began = f"Timeline {timeline.number} of {store.where} begins at {format_time(now.time_ns)}"
            LOG.warning("%s (%s).", began, CAUSES[first.cause])
        return writer

    async def _load_base(self) -> None:
        with pinned_blobs(self._node) as referenced:
            # Without a base, the first one will have these.
            self._blobs = set(await referenced())
        if bases := await self.timeline.bases():
            self.base, self._base_step = await self.timeline.base(bases[-1]), bases[-1].step
            if self._blobs:
                self._blobs = set(self.base.blobs)
                async with self.timeline.steps(self._base_step, self.number) as steps:
                    self._blobs |= {address async for step in steps for address in step.blobs}

    async def append(self, moments: Sequence[Moment], take_cut: Callable[[], Awaitable[Moment]]) -> None:
        """Store the records up to the last of `moments` as the next step; with a blob store, up to a new cut.

        Raises NotAccepted if another process has stored that step, and CannotResume if the log was trimmed.
        """
        files, end = _Uploads(self.timeline, self.number + 1), moments[-1]
        addresses, blobs, now_s = self._blobs, {}, asyncio.get_running_loop().time
        if (has_store := has_blob_store(self._node)) and not moment_of(self.last.head).includes(end):
            with pinned_blobs(self._node) as referenced:
                began_s, listed = now_s(), await referenced()
                # Only the present references can be listed, so the cut must lie between two listings.
                if (newer := await take_cut()).includes(end):
                    moments, end = [*moments, newer], newer
                listed |= await referenced()
                addresses, self.listing_s = set(listed), now_s() - began_s
                blobs = {each: await files.blob(listed[each]) for each in sorted(addresses - self._blobs)}
        async with open_step(self._node, positions_of(self.last.head), through=end.cut) as step:
            for log in step.head.partitions:
                await files.partition(step, log)
        head = replace(step.head, time_ns=max(end.time_ns, self.last.head.time_ns), blobs=len(addresses))
        if (keys := await self._present_keys()) != self._keys:
            head = replace(head, keys=keys)
        uncertain_ns = head.time_ns - end.complete_ns
        await self._commit(
            Step(head, self.last.cause, self.last.keep_ns, moments[:-1], files.runs, blobs, has_store, uncertain_ns)
        )
        self._blobs, self._keys = addresses, keys
        self._bytes_since_base += files.record_bytes

    async def _present_keys(self) -> bytes:
        """Return `Head.keys`. While the key store doesn't answer, steps go on without its changes."""
        if (export := self._node.cluster.export_keys) is not None:
            with suppress(RopewalkError):
                return await export(is_newest=False)
        return self._keys

    async def _commit(self, step: Step) -> None:
        step = replace(step, stamp=await self._stamper.stamp(step.head.time_ns))
        if not await self.timeline.store.write(
            self.timeline.step_name(self.number + 1), msgspec.msgpack.encode(step)
        ):
            raise NotAccepted(f"Another process has written to timeline {self.timeline.number}.")
        self.number, self.last = self.number + 1, step

    @property
    def is_base_due(self) -> bool:
        """True if the timeline has no base, or much has happened since its newest."""
        if self.base is None:
            return True
        then, now = self.base.head, self.last.head
        before, after = (sum(at.reached.position for at in each.partitions.values()) for each in (then, now))
        has_grown = after - before >= _BASE_RECORDS or self._bytes_since_base >= _BASE_BYTES
        return (
            (has_grown and self._bytes_since_base >= self._base_bytes // 4)
            or self.number - self._base_step >= _BASE_STEPS
            or now.time_ns - then.time_ns >= min(BASE_NS, self.last.keep_ns)
        )

    async def upload_base(self, backup: Backup, id_: BaseId) -> Base:
        """Upload the files of a backup that the timeline lacks, and return the base to commit."""
        files = _Uploads(self.timeline, id_.step, await self.timeline.chunks())
        checkpoints = {}
        for log in backup.head.partitions:
            earlier = self.base.checkpoints.get(log, ())[:_OMITTED_MAX] if self.base else ()
            omit = frozenset(file.checksum for _, file in earlier if files.find(file.checksum, file.size))
            checkpoints[log] = await files.partition(backup, log, omit)
        self._base_bytes = files.uploaded_bytes
        blobs = {blob.ref.address: await files.blob(blob) for blob in backup.blobs}
        return Base(replace(backup.head, time_ns=id_.time_ns), checkpoints, files.runs, blobs)

    async def commit_base(self, base: Base, id_: BaseId) -> None:
        """Store a base. A step must have passed it, which proves that the timeline has its history."""
        await self.timeline.store.write(self.timeline.base_name(id_), msgspec.msgpack.encode(base))
        self.base, self._base_step, self._bytes_since_base = base, id_.step, 0


def _was_split_offline(node: Node, last: Step) -> bool:
    """Return True if the data was written anew with more partitions since a step, which also trims the logs."""
    return any(
        cast(PlacedPartition, node.cluster.handles[log]).identity.partitions != at.partitions
        for log, at in last.head.partitions.items()
    )


class _Uploads:
    """The runs and files of one step or base. It reuses the files that are complete among `chunks`."""

    def __init__(self, timeline: Timeline, step: int, chunks: Mapping[str, tuple[int, str]] | None = None) -> None:
        self._timeline, self._step = timeline, step
        self._chunks = set(chunks or ())
        self._steps = {name: number for number, name in sorted((chunks or {}).values())}
        self.runs: list[Run] = []
        self.record_bytes = self.uploaded_bytes = 0

    def find(self, digest: bytes, size: int) -> File | None:
        file = File(self._steps.get(self._timeline.store.codec.file_name(digest), self._step), digest, size)
        return file if self._chunks.issuperset(self._timeline.chunk_names(file)) else None

    async def blob(self, blob: ReferencedBlob) -> File:
        # An address is a SHA-256, and a checksum its first half.
        return await self._file(bytes.fromhex(blob.ref.address)[:16], blob.ref.size, blob.pieces())

    async def partition(
        self, backup: Backup, log: str, omit: frozenset[bytes] = frozenset()
    ) -> list[tuple[str, File]]:
        """Add a partition's records to `runs`, and return its checkpoint if it has one."""
        at, frames = backup.head.partitions[log], backup.frames_of(log, omit=omit)
        after, size, payloads = int(at.base), 0, list[bytes]()
        while after < at.reached.position:
            batch = cast(Records, await anext(frames)).payloads
            payloads += batch
            size += sum(map(len, batch))
            if size >= CHUNK_BYTES or after + len(payloads) == at.reached.position:
                self.record_bytes += size
                file = (
                    await self._whole(msgspec.msgpack.encode(payloads)) if self.record_bytes > CHUNK_BYTES else None
                )
                self.runs.append(Run(log, after, () if file else payloads, file))
                after, size, payloads = after + len(payloads), 0, []
        if not isinstance(content := await anext(frames, None), Content):
            return []
        snapshot = b"".join([piece async for piece in _pieces(frames, content.size)])
        digests = {name: (digest, length) for name, length, digest in blobs_of(snapshot)}
        files = {"": await self._whole(snapshot)}
        del snapshot
        # The pieces of a file that is stored already pass through this loop.
        async for frame in frames:
            if isinstance(frame, Content):
                files[frame.name] = await self._file(*digests[frame.name], _pieces(frames, frame.size))
        return [(name, files.get(name) or cast(File, self.find(*digests[name]))) for name in ("", *digests)]

    async def _whole(self, content: bytes) -> File:
        async def pieces() -> AsyncIterator[bytes]:
            for start in range(0, len(content), PIECE_BYTES):
                yield content[start : start + PIECE_BYTES]

        return await self._file(await compute(checksum, content), len(content), pieces())

    async def _file(self, digest: bytes, size: int, pieces: AsyncIterator[bytes]) -> File:
        if (file := self.find(digest, size)) is None:
            await self._timeline.upload(file := File(self._step, digest, size), pieces)
            self._chunks.update(self._timeline.chunk_names(file))
            self.uploaded_bytes += size
        return file


async def _pieces(frames: AsyncIterator[Frame], size: int) -> AsyncIterator[bytes]:
    while size > 0:
        piece = cast(Piece, await anext(frames)).content
        size -= len(piece)
        yield piece
